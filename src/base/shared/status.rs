//! This member's place in its cluster, as the orderer's core last stated it.
//!
//! Invariant: each value stands alone. A reader must not rely on two of them changing together.

use std::sync::Arc;

use crate::base::members::{MemberRole, Members};
use crate::base::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::base::sync::{Mutex, lock};
use crate::base::{MemberId, Term};

/// What the other cores know of the cluster.
#[derive(Debug, Default)]
pub struct SharedStatus {
    members: Mutex<Arc<Members>>,
    has_others: AtomicBool,
    is_learner: AtomicBool,
    term: AtomicU64,
    has_leader: AtomicBool,
    is_lagging: AtomicBool,
    is_lost: AtomicBool,
    is_copying: AtomicBool,
    round_trip_ns: AtomicU64,
}

impl SharedStatus {
    /// The members of the group.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&lock(&self.members))
    }

    /// The members have changed. `own` is the ID of this one.
    pub fn set_members(&self, members: Arc<Members>, own: MemberId) {
        self.has_others.store(members.voters().any(|id| id != own), Ordering::SeqCst);
        let is_learner = members.get(own).is_some_and(|member| member.role == MemberRole::Learner);
        self.is_learner.store(is_learner, Ordering::SeqCst);
        *lock(&self.members) = members;
    }

    /// Whether other members vote.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.has_others.load(Ordering::Acquire)
    }

    /// Whether this member has no vote until an operator promotes it.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    /// Sets the current term and whether a leader is known.
    pub fn set_term(&self, term: Term, has_leader: bool) {
        self.term.store(term.0, Ordering::Relaxed);
        self.has_leader.store(has_leader, Ordering::Relaxed);
    }

    /// Whether a leader is known.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.has_leader.load(Ordering::Relaxed)
    }

    /// Says whether this member cannot apply what the cluster commits.
    pub fn set_lagging(&self, is_lagging: bool) {
        self.is_lagging.store(is_lagging, Ordering::Relaxed);
    }

    /// Whether this member cannot apply what the cluster commits. It sends its clients away then.
    #[must_use]
    pub fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Whether calls that require a leader can be served here.
    #[must_use]
    pub fn follows_leader(&self) -> bool {
        self.has_leader() && !self.is_lagging()
    }

    /// Says whether the member may have forgotten what it acknowledged.
    pub fn set_lost(&self, is_lost: bool) {
        self.is_lost.store(is_lost, Ordering::Relaxed);
    }

    /// Whether the member may have forgotten what it acknowledged.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Says whether the member copies the store of another one.
    pub fn set_copying(&self, is_copying: bool) {
        self.is_copying.store(is_copying, Ordering::Relaxed);
    }

    /// Whether the member copies the store of another one.
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.is_copying.load(Ordering::Relaxed)
    }

    /// The round trip to the farthest member, as measured without queues.
    #[must_use]
    pub fn round_trip_ns(&self) -> u64 {
        self.round_trip_ns.load(Ordering::Relaxed)
    }

    /// Sets the round trip.
    pub fn set_round_trip_ns(&self, ns: u64) {
        self.round_trip_ns.store(ns, Ordering::Relaxed);
    }
}
