//! Random lives of groups of members, each from a seed.
//!
//! ```text
//! cargo test --test sim group::                                  the seeds of every commit
//! SEED=7 cargo test --test sim group::seeds -- --nocapture       one seed, with its trace
//! SEEDS=1..10001 cargo test --profile seeds --test sim group::   many seeds, optimised
//! ```

#![expect(clippy::print_stdout, reason = "what the seeds reached, and the trace of one")]

use std::ops::Range;

use ringbolt::sim::group::{self, GroupReport};

mod bad_days;
mod forks;
mod interleavings;
mod invalid_messages;
mod overload;
mod quota;
mod takeovers;

use crate::seeds;

const SEEDS: Range<u64> = 1..41;

#[test]
fn seeds_keep_members_in_agreement() {
    if let Ok(seed) = std::env::var("SEED") {
        let report = group::run(seed.parse().expect("a number"), Some(|line| println!("{line}")));
        println!("{report:?}");
        return;
    }
    let begun = seeds::cpu_s();
    let all = seeds::chosen_and_known(SEEDS, include_str!("group_seeds.txt"));
    let (failed, reports) = seeds::run_all(all, |seed| group::run(seed, None));
    let cpu_s = seeds::cpu_s() - begun;
    let sum = |count: fn(&GroupReport) -> usize| reports.iter().map(count).sum::<usize>();
    // What happened, how often, and how often it has to in 200 seeds.
    let counts = [
        ("writes answered", sum(|report| report.written), 5_000),
        ("writes refused", sum(|report| report.refused), 10),
        ("reads", sum(|report| report.read), 3_000),
        ("leases expired", sum(|report| report.expired), 50),
        ("terms", sum(|report| report.terms), 500),
        ("crashes", sum(|report| report.crashes), 300),
        ("disks wiped", sum(|report| report.wiped), 10),
        ("disks full", sum(|report| report.full), 5),
        ("entries replaced", sum(|report| report.replaced), 50),
        ("stores copied", sum(|report| report.copies), 50),
        ("stores set aside", sum(|report| report.set_aside), 1),
        ("members added", sum(|report| report.added), 50),
        ("members removed", sum(|report| report.removed), 30),
        ("hashes compared", sum(|report| report.compared), 100),
        ("stores damaged", sum(|report| report.damaged), 30),
        ("logs damaged", sum(|report| report.damaged_logs), 5),
        ("stores cut for a copy", sum(|report| report.cut), 1),
        ("addresses changed", sum(|report| report.moved), 5),
        ("clones", sum(|report| report.clones), 5),
        ("founders rejoined", sum(|report| report.rejoined), 3),
        ("handshakes refused", sum(|report| report.refused_peers), 50),
        ("leaders stalled", sum(|report| report.stalled_leaders), 10),
        ("token lists sent", sum(|report| report.tokens_shared), 100),
        ("entries read from files", sum(|report| report.entries_from_files as usize), 100),
        ("checks that writes resume", sum(|report| report.resumed), 200),
    ];
    let told = counts.map(|(what, count, _)| format!("{count} {what}")).join(", ");
    println!("{} seeds in {cpu_s:.0} s of CPU: {told}", reports.len());
    assert!(failed.is_empty(), "seeds that fail: {failed:?}");
    for (what, count, least) in counts {
        assert!(reports.len() < 200 || count >= least, "the seeds reach too few {what}");
    }
}

#[test]
fn a_seed_is_a_run() {
    for seed in 1..4 {
        assert_eq!(group::run(seed, None), group::run(seed, None), "seed {seed}");
    }
}
