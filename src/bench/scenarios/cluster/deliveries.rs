//! Checks that each API server gets an event for every put that was acknowledged.

use std::collections::BTreeMap;

use super::model::API_SERVERS;

#[derive(Default)]
struct EventDelivery {
    is_acknowledged: bool,
    is_seen: [bool; API_SERVERS],
}

/// The revisions of one resource that some API server has not passed yet.
#[derive(Default)]
pub(super) struct EventDeliveries {
    open: BTreeMap<i64, EventDelivery>,
    /// Revisions up to here are settled. An answer that comes later than that is not checked.
    settled: i64,
    /// Each API server needs no event up to the revision of its last list.
    pub(super) listed: [i64; API_SERVERS],
}

impl EventDeliveries {
    pub(super) fn acknowledged(&mut self, revision: i64) {
        if revision > self.settled {
            self.open.entry(revision).or_default().is_acknowledged = true;
        }
    }

    pub(super) fn seen(&mut self, server: usize, revision: i64) {
        self.open.entry(revision).or_default().is_seen[server] = true;
    }

    /// All API servers have passed a revision. Returns how many more events they have missed.
    pub(super) fn settle(&mut self, passed: i64) -> u64 {
        self.settled = self.settled.max(passed);
        let mut lost = 0;
        while let Some(first) = self.open.first_entry().filter(|it| *it.key() <= self.settled) {
            let (revision, delivery) = first.remove_entry();
            for (is_seen, listed) in delivery.is_seen.into_iter().zip(self.listed) {
                lost += u64::from(delivery.is_acknowledged && !is_seen && revision > listed);
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_lost_if_a_watch_passes_it_and_no_list_covers_it() {
        let mut deliveries = EventDeliveries::default();
        for revision in 1..=3 {
            (1..API_SERVERS).for_each(|server| deliveries.seen(server, revision));
            deliveries.acknowledged(revision);
        }
        deliveries.listed[0] = 1;
        deliveries.seen(0, 2);
        assert_eq!([2, 4].map(|passed| deliveries.settle(passed)), [0, 1]);
        deliveries.acknowledged(4);
        assert_eq!(deliveries.settle(5), 0, "its events may have come before its answer");
    }
}
