//! A flood of writes that comes through a follower.

use ringbolt::base::reject::Reject;
use ringbolt::peers::Channel::Load;
use ringbolt::sim::group::Script;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::wire::auth::Caller;
use ringbolt::wire::call::{Answer, CallId};

use super::interleavings::{is_answered, put};

/// Three members whose windows hold one write.
fn narrow_group() -> Script {
    Script::planned(3, |plan| {
        (plan.node.write_window_bytes, plan.node.writes_waiting_max) = (1, 50);
        plan.node.kubernetes_prefix = "/registry".into();
    })
}

fn flood(group: &mut Script, count: usize) -> Vec<CallId> {
    let event = |at| put(&format!("/registry/events/ci/{at}"));
    (0..count).map(|at| group.call(1, Caller::Anonymous, event(at))).collect()
}

#[test]
fn a_lease_passes_a_flood_at_a_follower_whose_link_is_slow() {
    let mut group = narrow_group();
    let before = group.revision(0);
    group.hold(1, 0, Load);
    let flood = flood(&mut group, 51);
    group.run(5);
    let lease = group.call(1, Caller::Anonymous, put("/registry/leases/nodes/a"));
    group.run(5);
    let mut replies: Vec<_> = flood.iter().map(|call| group.reply(*call, 0)).collect();
    replies.retain(Option::is_some);
    assert!(matches!(replies[..], [Some(Err(Reject::TooManyRequests))]), "{replies:?}");
    group.release(1, 0, Load);
    let Some(Ok(Answer::Put(renewed))) = group.reply(lease, 1_000) else { panic!("no renewal") };
    assert!(renewed.revision.0 <= before.0 + 3, "{renewed:?} after {before}");
}

#[test]
fn events_leave_most_of_a_followers_window_to_other_writes() {
    let mut group = Script::planned(3, |plan| {
        (plan.node.write_window_bytes, plan.node.writes_waiting_max) = (16 << 10, 50);
        plan.node.kubernetes_prefix = "/registry".into();
    });
    let before = group.revision(0);
    group.hold(1, 0, Load);
    flood(&mut group, 40);
    group.run(5);
    let pod = group.call(1, Caller::Anonymous, put("/registry/pods/web/a"));
    group.run(5);
    group.release(1, 0, Load);
    let Some(Ok(Answer::Put(written))) = group.reply(pod, 1_000) else { panic!("no answer") };
    assert!(written.revision.0 <= before.0 + 5, "{written:?} after {before}");
}

#[test]
fn writes_that_wait_at_a_follower_go_to_the_next_leader() {
    let mut group = narrow_group();
    group.hold(1, 0, Load);
    let flood = flood(&mut group, 10);
    group.run(5);
    group.kill(0);
    let answered = flood.iter().filter(|call| is_answered(group.reply(**call, 5_000)));
    assert_eq!(answered.count(), 9, "only the write that was sent may be lost");
}

#[test]
fn a_lease_passes_at_a_follower_while_the_leader_waits_for_its_checkpoint() {
    let mut group = Script::planned(3, |plan| {
        (plan.node.write_window_bytes, plan.node.memtable_bytes) = (4 << 10, 300_000);
        plan.node.kubernetes_prefix = "/registry".into();
    });
    group.stall_pages(0);
    let flood = flood(&mut group, 150);
    group.run(300);
    let lease = group.call(1, Caller::Anonymous, put("/registry/leases/nodes/a"));
    assert!(is_answered(group.reply(lease, 50)));
    assert!(group.reply(flood[149], 0).is_none(), "the leader holds nothing back");
}

/// Ten writes arrive one by one while the followers get no entries. Returns the entries they take.
fn entries_of_ten_writes(mut group: Script) -> u64 {
    let before = group.last_index(0);
    [1, 2].into_iter().for_each(|follower| group.hold(0, follower, Load));
    let calls = Vec::from_iter((0..10).map(|number| {
        group.run(3);
        group.call(0, Caller::Anonymous, put(&format!("key-{number}")))
    }));
    group.run(3);
    group.release(0, 1, Load);
    assert!(calls.into_iter().all(|call| is_answered(group.reply(call, 1_000))));
    group.last_index(0).0 - before.0
}

#[test]
fn writes_gather_while_near_followers_are_busy_but_not_for_distant_ones() {
    fn apart(plan: &mut MachinePlan, round_trip_ns: u64) {
        (plan.round_trip_ns, plan.node.entry_sizes) = (round_trip_ns, Default::default());
    }
    assert_eq!(entries_of_ten_writes(Script::planned(3, |plan| apart(plan, 200_000))), 2);
    assert_eq!(entries_of_ten_writes(Script::planned(3, |plan| apart(plan, 30_000_000))), 10);
}
