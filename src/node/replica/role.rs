//! The member's part in the present term.
//!
//! ```text
//!            wins an election          its first entry is applied          hands over
//! Follower ------------------> Elected --------------------------> Leader ----------> Transferring
//!     ^                           |                                   |                    |
//!     '---------------------------+------------ the term ends --------+--------------------'
//! ```

use crate::base::shared::RingIndex;
use crate::base::{MemberId, Term, Tick};
use crate::node::leadership::Leadership;
use crate::orderer::Proposals;

#[derive(Debug)]
pub(super) enum TermRole {
    /// Another member leads, or none does.
    Follower {
        /// The leader, if this member is connected to it.
        leader: Option<MemberId>,
    },
    /// This member leads, and evaluates nothing yet.
    Elected {
        term: Term,
        /// Place in the ring of the term's first entry, once it is published.
        first_entry: Option<RingIndex>,
    },
    /// The term is open.
    Leader(Box<Leadership>),
    /// This member evaluates nothing more, so that another one can take over.
    Transferring {
        term: Term,
        since: Tick,
        /// Evaluated operations that still go into the log. `None`: raft hands over.
        proposals: Option<Box<Proposals>>,
    },
}

impl TermRole {
    /// The term that this member leads.
    pub(super) fn term(&self) -> Option<Term> {
        match self {
            TermRole::Follower { .. } => None,
            TermRole::Elected { term, .. } | TermRole::Transferring { term, .. } => Some(*term),
            TermRole::Leader(leadership) => Some(leadership.term()),
        }
    }

    /// The other member that leads, if this one is connected to it.
    pub(super) fn followed(&self) -> Option<MemberId> {
        match self {
            TermRole::Follower { leader } => *leader,
            _ => None,
        }
    }

    /// The open term.
    pub(super) fn leadership(&self) -> Option<&Leadership> {
        match self {
            TermRole::Leader(leadership) => Some(leadership),
            _ => None,
        }
    }

    pub(super) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match self {
            TermRole::Leader(leadership) => Some(leadership),
            _ => None,
        }
    }

    /// Where evaluated operations wait for the log, if their term still takes any.
    pub(super) fn proposals(&mut self) -> Option<&mut Proposals> {
        match self {
            TermRole::Leader(leadership) => Some(&mut leadership.proposals),
            TermRole::Transferring { proposals, .. } => proposals.as_deref_mut(),
            TermRole::Follower { .. } | TermRole::Elected { .. } => None,
        }
    }
}
