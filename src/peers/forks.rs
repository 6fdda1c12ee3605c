//! The part of a handshake that compares the two logs.
//!
//! Each member sends milestones of its log, and compares those of the other with all that it knows.
//! The member that finds a fork says so in its answer. A member of an earlier release sends none,
//! and passes. `node/replica/divergence.rs` decides what follows from a fork.

use super::history::{cluster_of, contents};
use super::{Handshake, Hello, Verdict};
use crate::base::{MemberId, RaftIndex, Term};
use crate::node::{Dispute, RejoinCause};

impl Handshake<'_> {
    /// The verdict, if the two logs have forked or one of the members waits to rejoin.
    pub(super) fn dispute(&self, own: &Hello, theirs: &Hello) -> Option<Verdict> {
        // A member that has founded a cluster of its own has its own rule, and has applied it.
        if theirs.history == 0 && theirs.voters == [theirs.from] && !theirs.refusal.is_empty() {
            return None;
        }
        let replica = self.core?.replica()?;
        let is_expelled = own.standing.as_ref().is_some_and(|standing| standing.wants_rejoin);
        let standing = theirs.standing.clone().unwrap_or_default();
        let forked_at = replica.fork_with(theirs.sender(), &standing);
        let sizes = || format!("Member {}, and member {}", contents(own), contents(theirs));
        let why = match forked_at {
            Some(index) => format!(
                "the logs have forked at entry {index} or before it, perhaps because machines were \
                 rolled back. {}. Both keep their data, and a member that a quorum contradicts \
                 sets its data aside and rejoins. Without such a quorum, stop both and compare \
                 them with `ringbolt utl diff`. Then move the data of one side aside; on member \
                 {:x} the command is `{}`. If the members that you keep are no quorum, start one \
                 of them with --force-new-cluster",
                sizes(),
                own.from,
                self.set_aside
            ),
            None if is_expelled || standing.wants_rejoin => format!(
                "the data of member {:x} differs from that of a quorum, so it waits for its turn \
                 to set its data aside and rejoin. {}",
                if is_expelled { own.from } else { theirs.from },
                sizes()
            ),
            None if replica.remembers_fork(theirs.sender(), theirs.life) => {
                format!("the logs were found to differ a moment ago. {}", sizes())
            }
            None => return None,
        };
        let leader = MemberId::from_field(standing.leader);
        let dispute = Dispute {
            member: theirs.sender(),
            life: theirs.life,
            forked_at,
            last: RaftIndex(standing.last.map_or(u64::MAX, |last| last.index)),
            is_dialed: true,
            leader: leader.map(|leader| (leader, Term(standing.term))),
            wants_rejoin: standing.wants_rejoin,
            grant: cluster_of(theirs, RejoinCause::Diverged).filter(|_| standing.grants_rejoin),
            store_bytes: standing.store_bytes,
        };
        Some(Verdict::Dispute(why, Box::new(dispute)))
    }

    /// Tells a member that calls how its log compares.
    pub(super) fn add_comparison(&self, own: &mut Hello, theirs: &Hello, verdict: &Verdict) {
        let Some(standing) = &mut own.standing else { return };
        if let Verdict::Dispute(_, dispute) = verdict {
            standing.forked_at = dispute.forked_at.map(|index| index.0);
        }
        let replica = self.core.and_then(|core| core.replica());
        if let Some((replica, theirs)) = replica.zip(theirs.standing.as_ref()) {
            standing.agreed = replica.agreed_with(theirs).0;
        }
    }
}
