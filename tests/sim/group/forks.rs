//! Groups whose members come to disagree, each from a seed.
//!
//! ```text
//! SEED=7 cargo test --test sim forks::seeds -- --nocapture       one seed, with its trace
//! SEEDS=1..10001 cargo test --profile seeds --test sim forks::   many seeds, optimised
//! ```

use std::ops::Range;

use ringbolt::peers::Channel;
use ringbolt::sim::group::{GroupReport, Script, forks};
use ringbolt::wire::call::Request;
use ringbolt::wire::etcdserverpb as pb;

use crate::seeds;

const SEEDS: Range<u64> = 1..31;

#[test]
fn seeds_find_members_that_disagree() {
    if let Ok(seed) = std::env::var("SEED") {
        let report = forks::run(seed.parse().expect("a number"), Some(|line| println!("{line}")));
        println!("{report:?}");
        return;
    }
    let begun = seeds::cpu_s();
    let all = seeds::chosen_and_known(SEEDS, include_str!("fork_seeds.txt"));
    let (failed, reports) = seeds::run_all(all, |seed| forks::run(seed, None));
    let cpu_s = seeds::cpu_s() - begun;
    let sum = |count: fn(&GroupReport) -> usize| reports.iter().map(count).sum::<usize>();
    // What happened, how often, and how often it has to in 200 seeds.
    let counts = [
        ("rollbacks", sum(|report| report.rollbacks), 200),
        ("forks found", sum(|report| report.forks_found), 100),
        ("audits that differed", sum(|report| report.audits_differed), 50),
        ("suspects", sum(|report| report.suspects), 50),
        ("suspects cleared", sum(|report| report.cleared), 3),
        ("members rejoined", sum(|report| report.rejoined), 20),
        ("members stayed stopped", sum(|report| report.stayed_stopped), 3),
        ("groups undecided", sum(|report| report.undecided), 1),
    ];
    let told = counts.map(|(what, count, _)| format!("{count} {what}")).join(", ");
    println!("{} seeds in {cpu_s:.0} s of CPU: {told}", reports.len());
    assert!(failed.is_empty(), "seeds that fail: {failed:?}");
    for (what, count, least) in counts {
        assert!(reports.len() < 200 || count >= least, "the seeds reach too few {what}");
    }
}

#[test]
fn an_audit_does_not_wait_for_an_answer_whose_connection_has_ended() {
    let mut group = Script::planned(3, |plan| {
        plan.node.audit.interval_ms = 500;
        plan.node.audit.span_ns = 1_000_000;
    });
    let spans = |group: &Script| group.replica(0).metrics().audited_spans.value();
    group.hold(0, 2, Channel::Load);
    group.run(3_000);
    let before = spans(&group);
    group.partition(&[2]);
    group.partition(&[]);
    group.release(0, 2, Channel::Load);
    group.run(3_000);
    assert!(spans(&group) > before);
}

#[test]
fn a_copy_is_no_witness_until_another_store_has_agreed_with_it() {
    let mut group = Script::planned(3, |plan| {
        plan.node.audit.interval_ms = 20_000;
        plan.node.audit.span_ns = 1_000_000;
    });
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    group.ask(0, Request::Put(put)).expect("a write");
    group.damage(2);
    group.run(5_000);
    let source = Some(group.id(0));
    assert_eq!(group.replica(2).copy_of(), source);
    group.kill(1);
    group.kill(2);
    group.start(2);
    group.run(40_000);
    assert_eq!(group.replica(2).copy_of(), source, "only its source has agreed");
    group.start(1);
    group.run(40_000);
    assert_eq!(group.replica(2).copy_of(), None);
}
