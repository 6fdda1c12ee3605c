//! A lease's deadline as one word, so that any core can renew the lease without asking another.
//!
//! Invariant: if a renewal and an expiry race, exactly one of them succeeds.

use crate::base::Tick;
use crate::base::sync::atomic::{AtomicU64, Ordering};

/// This member does not lead.
const NONE: u64 = 0;
/// The lease is going, or gone.
const ENDING: u64 = u64::MAX;

/// What a keep-alive comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease lives on for this TTL in seconds.
    Renewed(i64),
    /// There is no such lease.
    Missing,
    /// The lease is about to end: wait for the outcome and ask again.
    Going,
    /// This member does not lead and has no deadlines: ask the leader.
    NotLeading,
}

/// What all cores share of a lease. The table alone starts and ends it; everyone moves it on.
#[derive(Debug)]
pub struct SharedDeadline {
    ttl_s: i64,
    deadline: AtomicU64,
}

impl SharedDeadline {
    pub(super) fn new(ttl_s: i64) -> SharedDeadline {
        SharedDeadline { ttl_s, deadline: AtomicU64::new(NONE) }
    }

    /// The TTL as granted, in seconds.
    #[must_use]
    pub fn ttl_s(&self) -> i64 {
        self.ttl_s
    }

    /// A keep-alive: a whole TTL from now on, unless more was promised. Once that is said, no
    /// expiry of an earlier deadline can begin.
    pub fn renew(&self, now: Tick) -> Renewal {
        let until = after(now, self.ttl_s).0;
        let mut known = self.deadline.load(Ordering::Acquire);
        loop {
            match known {
                NONE => return Renewal::NotLeading,
                ENDING => return Renewal::Going,
                later if later >= until => return Renewal::Renewed(self.ttl_s),
                _ => {}
            }
            let swapped = self.deadline.compare_exchange_weak(
                known,
                until,
                Ordering::AcqRel,
                Ordering::Acquire,
            );
            match swapped {
                Ok(_) => return Renewal::Renewed(self.ttl_s),
                Err(newer) => known = newer,
            }
        }
    }

    /// The deadline; none while this member does not lead, and once the lease is going.
    pub(super) fn deadline(&self) -> Option<Tick> {
        let deadline = self.deadline.load(Ordering::Acquire);
        (deadline != NONE && deadline != ENDING).then_some(Tick(deadline))
    }

    pub(super) fn set(&self, deadline: Option<Tick>) {
        let word = deadline.map_or(NONE, |at| at.0.clamp(NONE + 1, ENDING - 1));
        self.deadline.store(word, Ordering::Release);
    }

    /// Gives it a deadline, unless it has a later one or is going.
    pub(super) fn extend(&self, until: Tick) {
        self.deadline.fetch_max(until.0.clamp(NONE + 1, ENDING - 1), Ordering::AcqRel);
    }

    /// From here on nothing renews it.
    pub(super) fn end(&self) {
        // A store would do, but loom does not order one against a concurrent compare-and-swap.
        self.deadline.swap(ENDING, Ordering::AcqRel);
    }

    /// The same, unless a renewal was faster. True if it ended.
    pub(super) fn end_if_due(&self, now: Tick) -> bool {
        let due = |known| (known != NONE && known <= now.0).then_some(ENDING);
        self.deadline.fetch_update(Ordering::AcqRel, Ordering::Acquire, due).is_ok()
    }
}

pub(super) fn after(now: Tick, ttl_s: i64) -> Tick {
    now.plus_ms(ttl_s.unsigned_abs().saturating_mul(1_000))
}
