//! Random lives of a member, each from a seed.
//!
//! ```text
//! cargo test --test sim member::                                  the seeds of every commit
//! SEED=7 cargo test --test sim member::seeds -- --nocapture       one seed, with its trace
//! SEEDS=1..10001 cargo test --profile seeds --test sim member::   many seeds, optimised
//! ```

#![expect(clippy::print_stdout, reason = "the line that replays a failing seed")]

use std::ops::Range;

use ringbolt::sim::world::{self, WorldReport};

use crate::seeds;

const SEEDS: Range<u64> = 1..31;

#[test]
fn seeds_give_the_answers_of_the_model() {
    if let Ok(seed) = std::env::var("SEED") {
        let report = world::run(seed.parse().expect("a number"), Some(|line| println!("{line}")));
        println!("{report:?}");
        return;
    }
    let all = seeds::chosen_and_known(SEEDS, include_str!("seeds.txt"));
    let begun = seeds::cpu_s();
    let (failed, reports) = seeds::run_all(all, |seed| world::run(seed, None));
    let cpu_s = seeds::cpu_s() - begun;
    let sum = |count: fn(&WorldReport) -> usize| reports.iter().map(count).sum::<usize>();
    println!(
        "{} seeds in {cpu_s:.0} s of CPU: {} answers judged, {:.0} per second, {} watch events, \
         {} fragments, {} crashes, {} of them within a start, {} torn logs, {} halts, {} terms \
         cut short, {} starts from a checkpoint, {} from shards apart, {} snapshots, \
         {} page reads, {} full disks, {} reshards, {} cut short, {} watchers moved",
        reports.len(),
        sum(|report| report.judged),
        sum(|report| report.judged) as f64 / cpu_s,
        sum(|report| report.events),
        sum(|report| report.fragments),
        sum(|report| report.crashes),
        sum(|report| report.cut_starts),
        sum(|report| report.torn),
        sum(|report| report.halts),
        sum(|report| report.deposed),
        sum(|report| report.checkpointed),
        sum(|report| report.apart),
        sum(|report| report.snapshots),
        sum(|report| report.page_reads),
        sum(|report| report.full),
        sum(|report| report.resharded),
        sum(|report| report.reshards_cut),
        sum(|report| report.moved_watchers),
    );
    assert!(failed.is_empty(), "seeds that fail: {failed:?}");
    if reports.len() >= 120 {
        let reached = sum(|report| report.judged) > 10_000
            && sum(|report| report.events) > 10_000
            && sum(|report| report.fragments) > 50
            && sum(|report| report.cut_starts) > 3
            && sum(|report| report.torn) > 3
            && sum(|report| report.halts) > 3
            && sum(|report| report.deposed) > 50
            && sum(|report| report.checkpointed) > 50
            && sum(|report| report.apart) > 5
            && sum(|report| report.snapshots) > 20
            && sum(|report| report.page_reads) > 500
            && sum(|report| report.full) > 0
            && sum(|report| report.resharded) > 30
            && sum(|report| report.reshards_cut) > 10
            && sum(|report| report.moved_watchers) > 1_000;
        assert!(reached, "the seeds reach too little");
    }
}

#[test]
fn a_seed_is_a_run() {
    for seed in [1, 2, 3, 5, 8] {
        assert_eq!(world::run(seed, None), world::run(seed, None), "seed {seed}");
    }
}
