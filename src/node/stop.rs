//! Why a member ends its present run.

use super::marks::{Damage, StoreCopy};
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Revision};
use crate::shard::disk::REMEDY;

/// One reason. The runtime carries it out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A fault of the machine, in a sentence.
    Fault(String),
    /// Its pages are damaged. A member of a cluster starts again without them.
    Damaged(String, Damage),
    /// At this revision its store differs from the stores of the others.
    Differs(Revision),
    /// It does not belong to the cluster any more.
    Removed,
    /// It starts again to switch to a copied store, or to make room for one.
    Switch(Box<StoreCopy>),
    /// It starts again as an empty member of another member's cluster.
    Rejoin(Rejoin),
}

/// The cluster that a member rejoins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejoin {
    /// A member of that cluster.
    pub member: MemberId,
    /// Where that member is reached.
    pub peer_urls: Vec<String>,
    /// Names the snapshot that the cluster was restored from; 0: none.
    pub birth: u64,
    /// Whether this member has data of its own, which is set aside.
    pub has_data: bool,
}

impl Stop {
    /// A committed entry cannot be applied.
    pub(super) fn invalid_entry(index: RaftIndex, Malformed(what): Malformed) -> Stop {
        Stop::Fault(format!("entry {index} holds {what}: {REMEDY}"))
    }

    /// The fault, if the member must answer no call any more.
    #[must_use]
    pub fn fault(&self) -> Option<&str> {
        match self {
            Stop::Fault(why) | Stop::Damaged(why, _) => Some(why),
            Stop::Differs(_) | Stop::Removed | Stop::Switch(_) | Stop::Rejoin(_) => None,
        }
    }

    /// Keeps the first reason, unless only the later one is a fault.
    pub fn add_to(self, known: &mut Option<Stop>) {
        if known.as_ref().is_none_or(|known| known.fault().is_none() && self.fault().is_some()) {
            *known = Some(self);
        }
    }
}
