//! The continuous backup, under seeded faults.

use std::panic::catch_unwind;

use ringbolt::base::canary::{Canary, plant};
use ringbolt::sim::backup::{BackupReport, run};

use crate::seeds::{first_line, run_all};

/// Long enough for segments to be merged and to expire.
const HOURS: u64 = 4;
const SEEDS: u64 = 16;

/// `BACKUP_SEEDS=20 BACKUP_HOURS=500` runs so many seeds for three weeks each.
#[test]
fn seeds_restore_what_is_listed_and_keep_what_is_promised() {
    let number =
        |name, usual| std::env::var(name).map_or(usual, |it| it.parse().expect("a number"));
    let (seeds, hours) = (number("BACKUP_SEEDS", SEEDS), number("BACKUP_HOURS", HOURS));
    let (failed, reports) = run_all(1..1 + seeds, |seed| run(seed, hours));
    assert!(failed.is_empty(), "{} seeds fail: {failed:#?}", failed.len());
    let counts: [fn(&BackupReport) -> usize; 6] = [
        |it| it.restores,
        |it| it.gaps,
        |it| it.joins,
        |it| it.expired,
        |it| it.merged,
        |it| it.untimed,
    ];
    let totals = counts.map(|count| reports.iter().map(count).sum::<usize>());
    assert!(seeds < SEEDS || !totals.contains(&0), "a case is never drawn: {totals:?}");
}

#[test]
fn seeds_find_each_planted_bug_of_the_backup() {
    for (canary, expected) in [
        (Canary::ForkUnnoticed, "a state is restored that never was"),
        (Canary::RetentionTrustsTheClock, "retention has deleted what is promised"),
    ] {
        plant(Some(canary));
        let failures = (1..101).filter_map(|seed| catch_unwind(|| run(seed, HOURS)).err());
        let is_found = failures.take(10).any(|why| first_line(&*why) == expected);
        plant(None);
        assert!(is_found, "{canary:?}");
    }
}
