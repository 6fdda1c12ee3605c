//! The lease table: TTLs on every member, deadlines on the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::shared_deadline::after;
use super::{Cause, LeaseMetrics, Renewal, SharedDeadline};
use crate::base::audit::hash_numbers;
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::LEASES_MOVED_PER_PASS;
use crate::base::{LeaseId, Tick};

/// Leases that a new leader lets expire within a second; the surplus of a pile-up gets more time.
const LEASE_EXPIRIES_PER_S: usize = 750;
/// Leases that one slice of a prolongation looks at. Each has two turns.
const PROLONGED_PER_SLICE: usize = 4_096;

/// What remains, in seconds, of a lease without a deadline: as much as a signed count of
/// nanoseconds can say.
const REMAINING_FOREVER_S: i64 = i64::MAX / 1_000_000_000;

#[derive(Debug)]
struct Lease {
    /// Has the deadline, on the leader, until the lease is going.
    line: Arc<SharedDeadline>,
    /// Where it stands among the deadlines: there a renewal is found out about.
    queued: Option<Tick>,
    /// Why, and the deadline that it had.
    going: Option<(Cause, Option<Tick>)>,
}

impl Lease {
    fn deadline(&self) -> Option<Tick> {
        self.going.map_or_else(|| self.line.deadline(), |(_, deadline)| deadline)
    }
}

/// Gives all leases their whole TTL, in slices. No lease expires meanwhile.
#[derive(Debug, Default)]
struct Prolongation {
    /// When the TTLs begin.
    from: Tick,
    /// The next lease to be put in order; `None` after the last.
    next: Option<LeaseId>,
    /// The leases that have yet to get their deadline.
    order: BTreeSet<(Tick, LeaseId)>,
    /// The last `LEASE_EXPIRIES_PER_S` deadlines that were given.
    given: VecDeque<Tick>,
}

/// The leases of the store as far as they are applied. `grant` and `revoke` follow the log, on
/// every member; the rest is for the leader.
#[derive(Debug)]
pub struct LeaseTable {
    leases: BTreeMap<LeaseId, Lease>,
    /// The sum of their IDs and TTLs, for audits.
    sum: u64,
    /// Deadlines of the leases that are not going, as they were last looked at: one entry each.
    /// A renewal does not move it, which is done when its time has come.
    deadlines: BTreeSet<(Tick, LeaseId)>,
    leading: bool,
    prolongation: Option<Prolongation>,
    metrics: Arc<LeaseMetrics>,
}

impl LeaseTable {
    /// No leases, on a member that does not lead.
    #[must_use]
    pub fn new(metrics: Arc<LeaseMetrics>) -> LeaseTable {
        LeaseTable {
            leases: BTreeMap::new(),
            sum: 0,
            deadlines: BTreeSet::new(),
            leading: false,
            prolongation: None,
            metrics,
        }
    }

    // --- what the log says ----------------------------------------------------------------

    /// A grant is applied.
    pub fn grant(&mut self, id: LeaseId, ttl_s: i64, now: Tick) {
        assert!(id != LeaseId::NONE && ttl_s > 0, "a grant names a lease and a time to live");
        let queued = self.leading.then(|| after(now, ttl_s));
        let line = Arc::new(SharedDeadline::new(ttl_s));
        line.set(queued);
        let before = self.leases.insert(id, Lease { line, queued, going: None });
        assert!(before.is_none(), "a lease is granted once");
        self.sum = self.sum.wrapping_add(hash_lease(id, ttl_s));
        self.deadlines.extend(queued.map(|deadline| (deadline, id)));
        self.metrics.granted.one();
        self.metrics.ttl.observe_ns(ttl_s.unsigned_abs().saturating_mul(1_000_000_000));
    }

    /// A revoke is applied.
    pub fn revoke(&mut self, id: LeaseId) {
        let lease = self.leases.remove(&id);
        let lease = lease.expect("a revoke is of a lease that exists");
        self.sum = self.sum.wrapping_sub(hash_lease(id, lease.line.ttl_s()));
        // Other cores may still have it.
        lease.line.end();
        self.unqueue(id, lease.queued);
        self.metrics.revoked.one();
        if matches!(lease.going, Some((Cause::Expired, _))) {
            self.metrics.expired.one();
        }
    }

    // --- terms ----------------------------------------------------------------------------

    /// This member leads, and its term is open: every lease has its whole TTL and `extend_ms`
    /// from now on. Where too many would end within a second, some get longer.
    pub fn lead(&mut self, now: Tick, extend_ms: u64) {
        self.leading = true;
        self.leases.values_mut().for_each(|lease| lease.going = None);
        self.prolong(now, extend_ms);
    }

    /// No client could renew a lease for some time: every lease that is not going has its whole
    /// TTL and `extend_ms` from now on, and keeps a later deadline. If there are many, the next
    /// calls of [`Self::due`] finish that.
    pub fn prolong(&mut self, now: Tick, extend_ms: u64) {
        let (from, next) = (now.plus_ms(extend_ms), Some(LeaseId(i64::MIN)));
        self.prolongation = Some(Prolongation { from, next, ..Prolongation::default() });
        self.prolong_slice();
    }

    fn prolong_slice(&mut self) {
        let Some(mut work) = self.prolongation.take() else { return };
        let mut budget = PROLONGED_PER_SLICE;
        if let Some(next) = work.next {
            let mut leases = self.leases.range(next..);
            for (id, lease) in leases.by_ref().take(budget) {
                lease.line.extend(after(work.from, lease.line.ttl_s()));
                work.order.extend(lease.line.deadline().map(|deadline| (deadline, *id)));
                budget -= 1;
            }
            work.next = leases.next().map(|(id, _)| *id);
        }
        for _ in 0..budget {
            let Some((mut deadline, id)) = work.order.pop_first() else { return };
            let staying = self.leases.get_mut(&id).filter(|lease| lease.going.is_none());
            let Some(lease) = staying else { continue };
            if work.given.len() == LEASE_EXPIRIES_PER_S
                && let Some(earlier) = work.given.pop_front()
            {
                deadline = deadline.max(earlier.plus_ms(1_000));
            }
            work.given.push_back(deadline);
            lease.line.extend(deadline);
            let queued = lease.queued.replace(deadline);
            self.unqueue(id, queued);
            self.deadlines.insert((deadline, id));
        }
        self.prolongation = Some(work);
    }

    /// A lease that has its whole TTL, also if a prolongation has not come to it yet.
    fn prolonged(&self, id: LeaseId) -> Option<&Lease> {
        let lease = self.leases.get(&id)?;
        if let Some(work) = &self.prolongation {
            lease.line.extend(after(work.from, lease.line.ttl_s()));
        }
        Some(lease)
    }

    /// This member leads no more: nothing is due here, and what was going may stay.
    pub fn follow(&mut self) {
        self.leading = false;
        self.prolongation = None;
        self.deadlines.clear();
        for lease in self.leases.values_mut() {
            lease.line.set(None);
            lease.queued = None;
            lease.going = None;
        }
    }

    // --- the leader's part ----------------------------------------------------------------

    /// A keep-alive.
    pub fn renew(&mut self, id: LeaseId, now: Tick) -> Renewal {
        if !self.leading {
            return Renewal::NotLeading;
        }
        self.prolonged(id).map_or(Renewal::Missing, |lease| lease.line.renew(now))
    }

    /// With this every core renews the lease by itself, until it is going or the term ends.
    #[must_use]
    pub fn shared_deadline(&self, id: LeaseId) -> Option<Arc<SharedDeadline>> {
        self.leases.get(&id).map(|lease| Arc::clone(&lease.line))
    }

    /// Leases whose deadline has come, soonest first, `max` at most. Each stays due until it is
    /// marked as going or renewed. Those that were renewed take their new place; at
    /// `LEASES_MOVED_PER_PASS` the rest of them waits for the next call, which is due at once.
    #[must_use]
    pub fn due(&mut self, now: Tick, max: usize) -> Vec<LeaseId> {
        if self.prolongation.is_some() {
            self.prolong_slice();
            return Vec::new();
        }
        let (mut due, mut moved) = (Vec::new(), Vec::new());
        for (queued, id) in self.deadlines.iter().take_while(|(queued, _)| *queued <= now) {
            if due.len() >= max || moved.len() >= LEASES_MOVED_PER_PASS {
                break;
            }
            let deadline = self.leases.get(id).and_then(Lease::deadline).unwrap_or(*queued);
            match deadline <= now {
                true => due.push((deadline, *id)),
                false => moved.push((*queued, deadline, *id)),
            }
        }
        for (queued, deadline, id) in moved {
            self.unqueue(id, Some(queued));
            self.deadlines.insert((deadline, id));
            if let Some(lease) = self.leases.get_mut(&id) {
                lease.queued = Some(deadline);
            }
        }
        due.sort_unstable();
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// When to look for leases that are due: not later than the next one is.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        match self.prolongation {
            Some(_) => Some(Tick(0)),
            None => self.deadlines.first().map(|(deadline, _)| *deadline),
        }
    }

    /// The end of the lease is decided and on its way: no renewal until the outcome is known.
    /// False if it was to expire and is not due, as when another core has just renewed it, or a
    /// lease of its name is only on its way: then it stays.
    #[must_use]
    pub fn mark_going(&mut self, id: LeaseId, cause: Cause, now: Tick) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return cause == Cause::Revoked };
        assert!(lease.going.is_none(), "a lease ends once");
        let deadline = lease.line.deadline();
        match cause {
            Cause::Expired if is_planted(Canary::ExpiryUnchecked) => lease.line.end(),
            Cause::Expired if self.prolongation.is_some() => return false,
            Cause::Expired if !lease.line.end_if_due(now) => return false,
            Cause::Expired => {}
            Cause::Revoked => lease.line.end(),
        }
        lease.going = Some((cause, deadline));
        let queued = lease.queued.take();
        self.unqueue(id, queued);
        true
    }

    /// Whether the lease exists.
    #[must_use]
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// The TTL as granted, in seconds.
    #[must_use]
    pub fn granted_s(&self, id: LeaseId) -> Option<i64> {
        self.leases.get(&id).map(|lease| lease.line.ttl_s())
    }

    /// Whole seconds left. A lease that is due and still exists has 0 left: -1 would say that
    /// there is none. One without a deadline lasts for ever as far as this member knows.
    #[must_use]
    pub fn remaining_s(&self, id: LeaseId, now: Tick) -> Option<i64> {
        let lease = self.prolonged(id)?;
        let Some(deadline) = lease.deadline() else {
            return Some(REMAINING_FOREVER_S);
        };
        Some(i64::try_from(deadline.since(now) / 1_000_000_000).unwrap_or(REMAINING_FOREVER_S))
    }

    /// The sum of all leases, for audits.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// Name and TTL in seconds of every lease, by name.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, i64)> {
        self.leases.iter().map(|(id, lease)| (*id, lease.line.ttl_s()))
    }

    /// All leases with their deadlines, by name. One without a deadline has the latest there is.
    #[must_use]
    pub fn deadlines(&self) -> Vec<(Tick, LeaseId)> {
        let never = Tick(u64::MAX);
        self.leases.iter().map(|(id, lease)| (lease.deadline().unwrap_or(never), *id)).collect()
    }

    fn unqueue(&mut self, id: LeaseId, queued: Option<Tick>) {
        if let Some(deadline) = queued {
            let was = self.deadlines.remove(&(deadline, id));
            assert!(was, "a lease stands among the deadlines where it says");
        }
    }
}

fn hash_lease(id: LeaseId, ttl_s: i64) -> u64 {
    hash_numbers([id.0, ttl_s].map(i64::cast_unsigned))
}

#[cfg(test)]
mod tests;
