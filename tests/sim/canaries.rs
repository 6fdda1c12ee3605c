//! Planted bugs that the simulator has to find. `canaries.txt` has a seed for each, which runs with
//! every test, and what was found.
//!
//! A change of the simulator may make such a seed find nothing. Then look for another one:
//!
//! `CANARIES=1..5001 cargo test --profile seeds --test sim canaries -- --nocapture` prints all
//! lines, `CANARIES=1..5001 CANARY=PatchIgnored cargo test ...` one of them.

#![expect(clippy::print_stdout, reason = "the lines for canaries.txt")]

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ringbolt::base::canary::{Canary, plant};
use ringbolt::sim::{group, world};

use crate::seeds::first_line;

const CANARIES: [Canary; 23] = [
    Canary::AcknowledgedBeforeSync,
    Canary::SuperblockBeforePages,
    Canary::LogReleasedEarly,
    Canary::VoidOperationKept,
    Canary::DirectoryNotSynced,
    Canary::VisibleBeforeLastShard,
    Canary::ExpiryUnchecked,
    Canary::GatheredKeysUnchecked,
    Canary::PatchIgnored,
    Canary::ValueFreedEarly,
    Canary::WindowIgnored,
    Canary::MovedWatcherSkipsAhead,
    Canary::AcknowledgementOvertakesEntry,
    Canary::VoteBeforeDurable,
    Canary::ReplacedEntryAnswered,
    Canary::CopyingMemberDoesNotVote,
    Canary::CopyDropsLog,
    Canary::HistoriesMix,
    Canary::AdmittedMemberDoesNotVote,
    Canary::StalledLeaderStays,
    Canary::CloneCounts,
    Canary::DigestIgnoresEffects,
    Canary::AuditIgnoresValues,
];

/// Runs a seed of the simulation that can find this bug.
fn run(canary: Canary, seed: u64) {
    match canary {
        Canary::AcknowledgementOvertakesEntry
        | Canary::VoteBeforeDurable
        | Canary::ReplacedEntryAnswered
        | Canary::CopyingMemberDoesNotVote
        | Canary::CopyDropsLog
        | Canary::HistoriesMix
        | Canary::AdmittedMemberDoesNotVote
        | Canary::StalledLeaderStays
        | Canary::CloneCounts => drop(group::run(seed, None)),
        Canary::DigestIgnoresEffects | Canary::AuditIgnoresValues => {
            drop(group::forks::run(seed, None));
        }
        _ => drop(world::run(seed, None)),
    }
}

/// What a seed finds wrong with this bug planted, or with none.
fn found(canary: Canary, is_planted: bool, seed: u64) -> Option<String> {
    plant(is_planted.then_some(canary));
    let ended = catch_unwind(AssertUnwindSafe(|| run(canary, seed)));
    plant(None);
    ended.err().map(|why| first_line(&*why))
}

/// The first of these seeds that finds it, and what that says.
fn search(canary: Canary, seeds: &Range<u64>) -> Option<(u64, String)> {
    let (next, best) = (AtomicU64::new(seeds.start), Mutex::new(None::<(u64, String)>));
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let look = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= seeds.end || best.lock().expect("no panic").is_some() {
            return;
        }
        if let Some(what) = found(canary, true, seed) {
            let mut best = best.lock().expect("no panic");
            if best.as_ref().is_none_or(|(other, _)| seed < *other) {
                *best = Some((seed, what));
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(look))));
    best.into_inner().expect("no panic")
}

#[test]
fn canaries_are_found() {
    if let Ok(seeds) = std::env::var("CANARIES") {
        let (from, to) = seeds.split_once("..").expect("CANARIES is a..b");
        let seeds = from.parse().expect("a number")..to.parse().expect("a number");
        let only = std::env::var("CANARY").ok();
        let is_meant =
            |canary: &Canary| only.as_ref().is_none_or(|it| *it == format!("{canary:?}"));
        let meant: Vec<Canary> = CANARIES.into_iter().filter(is_meant).collect();
        assert!(!meant.is_empty(), "CANARY names no planted bug");
        let mut missed = Vec::new();
        for canary in meant {
            match search(canary, &seeds) {
                Some((seed, what)) => println!("{canary:?} {seed} {what}"),
                None => missed.push(canary),
            }
        }
        assert!(missed.is_empty(), "these seeds do not find {missed:?}");
        return;
    }
    let known = include_str!("canaries.txt").lines().filter(|line| !line.starts_with('#'));
    let mut known = known.map(|line| line.splitn(3, ' ').collect::<Vec<_>>());
    for canary in CANARIES {
        let line = known.next().expect("a line for each canary");
        assert_eq!(line[0], format!("{canary:?}"), "canaries.txt has them in this order");
        let seed = line[1].parse().expect("a seed");
        assert_eq!(found(canary, false, seed), None, "seed {seed} fails without {canary:?}");
        assert!(found(canary, true, seed).is_some(), "seed {seed} does not find {canary:?}");
    }
}
