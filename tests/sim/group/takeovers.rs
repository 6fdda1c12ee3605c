//! Members start from translated logs with different checkpoints, ends, terms and votes.

use std::panic::catch_unwind;

use ringbolt::base::prng::Prng;
use ringbolt::migrate::translate::TranslatedLog;
use ringbolt::sim::group::Script;
use ringbolt::wire::auth::Caller;
use ringbolt::wire::call::Request;

use super::interleavings::{expect_kept, put, write};
use super::seeds::first_line;

/// The first member ends with an entry that is replaced. The others end with one that is
/// acknowledged, and do not know that it is committed.
fn take_over(seed: u64, spoil: fn(&mut TranslatedLog)) {
    let (mut group, mut prng) = (Script::new(3), Prng::new(seed));
    for round in 0..6 {
        for number in 0..=prng.below(4) {
            write(&mut group, prng.below(3) as usize, &format!("k{round}-{number}"));
        }
        if round < 3 || prng.percent(50) {
            group.run(200);
            group.ask(round % 3, Request::Defragment).expect("a checkpoint");
        }
    }
    group.partition(&[0]);
    group.call(0, Caller::Anonymous, put("replaced"));
    let leader = group.leader_among(&[1, 2]).expect("a new leader");
    write(&mut group, leader, "acknowledged");
    (0..3).for_each(|at| group.kill(at));
    (0..3).for_each(|at| group.take_over(at, spoil));
    group.partition(&[]);
    let late = prng.below(3) as usize;
    (0..3).filter(|at| *at != late).for_each(|at| group.start(at));
    group.run(prng.below(5_000));
    expect_kept(&mut group, "acknowledged");
}

#[test]
fn no_acknowledged_write_is_lost() {
    (0..20).for_each(|seed| take_over(seed, |_| ()));
}

#[test]
fn the_translation_has_to_keep_entries_uncommitted_and_to_keep_the_vote() {
    let expect_failure = |spoil: fn(&mut TranslatedLog), failure: &str| {
        let ended = catch_unwind(|| take_over(0, spoil));
        let said = first_line(&*ended.expect_err("the bug is not found"));
        assert!(said.contains(failure), "it fails for another reason: {said}");
    };
    let drop_uncommitted = |log: &mut TranslatedLog| {
        let commit = log.hard_state.commit;
        log.entries.retain(|entry| entry.index <= commit);
    };
    expect_failure(drop_uncommitted, "committed another entry");
    expect_failure(|log| log.hard_state.commit = log.last(), "a replaced entry for committed");
    expect_failure(|log| log.hard_state.vote = 0, "has forgotten its vote");
}
