//! The move from etcd and back, under seeded faults.

use std::panic::catch_unwind;

use ringbolt::base::canary::{Canary, plant};
use ringbolt::sim::migration::{MigrationReport, run};

use crate::seeds::{chosen, first_line, run_all};

#[test]
fn seeds_move_a_cluster_and_back() {
    let (failed, reports) = run_all(chosen(1..201), run);
    assert!(failed.is_empty(), "{} seeds fail: {failed:#?}", failed.len());
    let counts: [fn(&MigrationReport) -> usize; 5] = [
        |it| it.called_off,
        |it| it.failed_switches,
        |it| it.finished_fences,
        |it| it.takeovers,
        |it| it.undone_ways_back,
    ];
    let totals = counts.map(|count| reports.iter().map(count).sum::<usize>());
    assert!(reports.len() < 200 || !totals.contains(&0), "a case is never drawn: {totals:?}");
}

#[test]
fn seeds_find_each_planted_bug_of_the_switch() {
    for (canary, expected) in [
        (Canary::WithdrawnSwitchGoesOn, "a member switches against the operator's will"),
        (Canary::FencedStoreDiscarded, "a member has no store that starts"),
    ] {
        plant(Some(canary));
        let found = (1..101).find_map(|seed| catch_unwind(|| run(seed)).err());
        plant(None);
        assert_eq!(found.map(|why| first_line(&*why)).as_deref(), Some(expected), "{canary:?}");
    }
}
