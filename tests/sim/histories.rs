//! The rule that decides which history a member follows, under seeded restores, forced starts,
//! rollbacks and empty disks.

use std::panic::catch_unwind;

use ringbolt::base::canary::{Canary, plant};
use ringbolt::sim::histories::{HistoriesReport, run};

use crate::seeds::{chosen, run_all};

#[test]
fn seeds_follow_the_right_history() {
    let (failed, reports) = run_all(chosen(1..101), run);
    assert!(failed.is_empty(), "{} seeds fail: {failed:#?}", failed.len());
    let counts: [fn(&HistoriesReport) -> usize; 4] =
        [|it| it.rolled_back, |it| it.second_clusters, |it| it.other_ids, |it| it.refused];
    let totals = counts.map(|count| reports.iter().map(count).sum::<usize>());
    assert!(reports.len() < 100 || !totals.contains(&0), "a case is never drawn: {totals:?}");
}

#[test]
fn seeds_find_each_planted_bug_of_the_rule() {
    for canary in [
        Canary::OlderStoreYields,
        Canary::LeftoverStopsRestored,
        Canary::RollbackUnnoticed,
        Canary::HistoriesMix,
    ] {
        plant(Some(canary));
        let is_found = (1..101).any(|seed| catch_unwind(|| run(seed)).is_err());
        plant(None);
        assert!(is_found, "no seed finds {canary:?}");
    }
}
