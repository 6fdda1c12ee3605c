//! A cluster at its quota: all members free their space, and the leader ends the alarm.

use ringbolt::base::prng::Prng;
use ringbolt::base::reject::Reject;
use ringbolt::sim::group::Script;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::wire::call::{Answer, Request};
use ringbolt::wire::etcdserverpb as pb;

const QUOTA: u64 = 1 << 20;
const LEASE: &str = "/registry/leases/kube-node-lease/a";

fn small(plan: &mut MachinePlan) {
    plan.node.quota_bytes = Some(QUOTA);
}

/// Puts a value that does not compress, and that no other put has.
fn put(group: &mut Script, at: usize, key: &str, bytes: usize) -> Result<(), Reject> {
    let mut prng = Prng::new(group.last_index(at).0 ^ (at as u64) << 32);
    let value = (0..bytes).map(|_| prng.next_u64() as u8).collect();
    let request = pb::PutRequest { key: key.to_owned().into(), value, ..Default::default() };
    group.ask(at, Request::Put(request)).map(drop)
}

/// Three members with 300 KB of live data, whose history has filled the leader's quota.
fn full(change: fn(&mut MachinePlan)) -> Script {
    let mut group = Script::planned(3, change);
    put(&mut group, 0, LEASE, 100).expect("room");
    (0..6).for_each(|nth| put(&mut group, 0, &format!("live/{nth}"), 50_000).expect("room"));
    assert_eq!(
        (0..50).find_map(|_| put(&mut group, 1, "hot", 50_000).err()),
        Some(Reject::NoSpace)
    );
    group
}

fn compact(group: &mut Script, at: usize) {
    let request = pb::CompactionRequest { revision: group.revision(at).0, physical: false };
    group.ask(at, Request::Compact(request)).expect("a compaction");
}

fn has_alarm_after(group: &mut Script, seconds: u64) -> bool {
    group.run(seconds * 1_000);
    !group.replica(1).metrics().alarms().is_empty()
}

fn in_use(group: &mut Script, at: usize) -> u64 {
    let Ok(Answer::Status(status)) = group.ask(at, Request::Status) else { panic!("no status") };
    status.db_bytes_in_use
}

#[test]
fn every_member_frees_its_space_and_the_next_leader_ends_the_alarm() {
    let mut group = full(small);
    put(&mut group, 2, LEASE, 100).expect("a renewal through a follower");
    put(&mut group, 2, "compact_rev_key", 8).expect("the announcement of a compaction");
    compact(&mut group, 2);
    assert!(has_alarm_after(&mut group, 1));
    assert!((0..3).all(|at| in_use(&mut group, at) < QUOTA / 2));
    group.move_leader(1);
    put(&mut group, 0, LEASE, 100).expect("a renewal under the next leader");
    assert!(has_alarm_after(&mut group, 28));
    assert!(!has_alarm_after(&mut group, 3));
    assert_eq!(group.replica(1).metrics().cleared_alarms.value(), 1);
    put(&mut group, 2, "hot", 50_000).expect("room");
}

#[test]
fn a_member_above_its_own_quota_holds_the_alarm_only_while_it_is_reachable() {
    let mut group = full(|plan| {
        plan.node.quota_bytes = Some(if plan.node.member.0 == 3 { QUOTA / 4 } else { QUOTA });
    });
    compact(&mut group, 0);
    assert!(has_alarm_after(&mut group, 40));
    group.kill(2);
    assert!(has_alarm_after(&mut group, 29));
    assert!(!has_alarm_after(&mut group, 4));
}

#[test]
fn the_alarm_of_a_member_that_is_down_ends_and_it_frees_its_space_when_it_returns() {
    let mut group = full(small);
    group.kill(0);
    let leader = group.leader_among(&[1, 2]).expect("a leader");
    compact(&mut group, leader);
    assert!(!has_alarm_after(&mut group, 33));
    group.start(0);
    group.settle();
    group.move_leader(0);
    put(&mut group, 0, "hot", 50_000).expect("room");
}

#[test]
fn pages_that_are_held_for_a_copy_do_not_count() {
    let mut group = Script::planned(3, small);
    let write_all = |group: &mut Script| {
        for nth in 0..12 {
            put(group, 0, &format!("live/{nth}"), 50_000).expect("room");
            compact(group, 0);
        }
    };
    write_all(&mut group);
    group.hold_copy(2, true);
    group.damage(2);
    group.run(3_000);
    assert_eq!(group.awaited(2), Some("a copy of another member's store"));
    write_all(&mut group);
    let Ok(Answer::Status(status)) = group.ask(0, Request::Status) else { panic!("no status") };
    assert!(status.db_bytes > QUOTA && status.db_bytes_in_use < QUOTA / 10 * 8, "{status:?}");
}
