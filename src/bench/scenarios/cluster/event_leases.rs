//! The leases that events share, and how long each lives so that as many events expire as are new.

use std::collections::{BTreeSet, VecDeque};

use crate::base::Tick;

pub(super) const EVENTS_PER_LEASE: u64 = 1_000;
/// Leases are granted for the events of so many seconds ahead, so that no event waits for one.
const AHEAD_S: f64 = 10.0;
/// A lease that has outlived its time by so much is overdue.
const OVERDUE_MS: u64 = 2_000;

pub(super) struct EventLeases {
    held: u64,
    per_second: f64,
    /// Leases that take more events, each with the number that it takes.
    open: VecDeque<(i64, u64)>,
    /// Grants under way.
    pub(super) asked: u64,
    /// When each lease is overdue.
    ends: BTreeSet<(Tick, i64)>,
}

impl EventLeases {
    pub(super) fn new(held: u64, per_second: f64) -> EventLeases {
        EventLeases { held, per_second, open: VecDeque::new(), asked: 0, ends: BTreeSet::new() }
    }

    /// Leases of the fill.
    pub(super) fn held(&self) -> u64 {
        self.held.div_ceil(EVENTS_PER_LEASE)
    }

    /// Events that the open leases and those under way will take.
    pub(super) fn room(&self) -> u64 {
        self.open.iter().map(|(_, room)| room).sum::<u64>() + self.asked * EVENTS_PER_LEASE
    }

    /// Seconds for the lease of the fill that follows `granted` others, `elapsed_s` into the fill.
    /// The last lease expires first. So each also gets the time that the rest of the fill takes.
    pub(super) fn fill_ttl_s(&self, granted: u64, elapsed_s: f64) -> f64 {
        let each_s = EVENTS_PER_LEASE as f64 / self.per_second + elapsed_s / granted.max(1) as f64;
        (self.held() - 1 - granted) as f64 * each_s
    }

    /// Seconds for the next lease of the load, if it is time to ask for it.
    pub(super) fn next_ttl_s(&self) -> Option<f64> {
        let unused_s = self.room() as f64 / self.per_second;
        // At the smallest scales, too, a lease has to outlive its use.
        let life_s = self.held.max(2 * EVENTS_PER_LEASE) as f64 / self.per_second;
        (unused_s < AHEAD_S).then_some(unused_s + life_s)
    }

    pub(super) fn granted(&mut self, lease: i64, ends: Tick) {
        self.open.push_back((lease, EVENTS_PER_LEASE));
        self.ends.insert((ends.plus_ms(OVERDUE_MS), lease));
    }

    /// The lease for so many more events. Their number divides that of a lease.
    pub(super) fn take(&mut self, events: u64) -> Option<i64> {
        let (lease, room) = self.open.pop_front()?;
        if room > events {
            self.open.push_front((lease, room - events));
        }
        Some(lease)
    }

    /// The leases so far take no more events.
    pub(super) fn close_all(&mut self) {
        self.open.clear();
    }

    pub(super) fn take_overdue(&mut self, now: Tick) -> Option<i64> {
        self.ends.first().filter(|(at, _)| *at <= now)?;
        self.ends.pop_first().map(|(_, lease)| lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filled_events_expire_as_fast_as_new_ones_come() {
        let leases = EventLeases::new(8_300_000, 4_500.0);
        // The fill takes 20 ms for each lease, and 166 s in all.
        let end_s = |at: u64| at as f64 * 0.02 + leases.fill_ttl_s(at, at as f64 * 0.02);
        let before = |second| (0..leases.held()).filter(|at| end_s(*at) < second).count();
        assert_eq!([165.9, 265.9, 1_165.9].map(before), [0, 450, 4_500]);
        assert_eq!(leases.next_ttl_s().map(f64::round), Some(1_844.0));
    }

    #[test]
    fn a_lease_takes_a_thousand_events() {
        let mut leases = EventLeases::new(83_000, 45.0);
        leases.granted(7, Tick(0));
        assert_eq!(leases.next_ttl_s(), None);
        assert_eq!(std::iter::from_fn(|| leases.take(1)).count(), 1_000);
        let overdue = [1_999, 2_000, 2_001].map(|ms| leases.take_overdue(Tick(0).plus_ms(ms)));
        assert_eq!(overdue, [None, Some(7), None]);
    }
}
