//! A store at its quota: what it still takes, when it frees space, and when its alarm ends.

use ringbolt::base::effect::MOVE_BACK_ALARM;
use ringbolt::base::format::StorageFormat;
use ringbolt::base::prng::Prng;
use ringbolt::node::reserve_bytes;
use ringbolt::sim::disk::CrashKind;
use ringbolt::wire::etcdserverpb::alarm_request::AlarmAction;

use super::*;

const QUOTA: u64 = 2 << 20;
const LEASE: Bytes = Bytes::from_static(b"/cluster-7/leases/kube-node-lease/a");
const COMPACT_REV: Bytes = Bytes::from_static(b"compact_rev_key");

fn plan() -> MachinePlan {
    let mut plan = MachinePlan::new(2, 2, 1);
    plan.node.quota_bytes = Some(QUOTA);
    plan.node.initial_format = StorageFormat::Separated;
    plan.layout.segment_bytes = 2 << 20;
    plan
}

/// A put of a value that does not compress.
fn noise(key: &Bytes, bytes: usize, seed: u64) -> Request {
    let mut prng = Prng::new(seed);
    let value = (0..bytes).map(|_| prng.next_u64() as u8).collect();
    Request::Put(pb::PutRequest { key: key.clone(), value, ..pb::PutRequest::default() })
}

/// Updates one key so many times with 50 KB. The first refusal, if there is one.
fn churn(rig: &mut Rig, times: u64) -> Option<Reject> {
    (0..times).find_map(|seed| rig.ask(0, noise(&"hot".into(), 50_000, seed)).err())
}

/// A member with a node's lease, whose quota has raised the alarm.
fn full() -> Rig {
    let mut rig = Rig::new(plan());
    assert!(rig.ask(0, put(&LEASE, "first")).is_ok());
    assert_eq!(churn(&mut rig, 100), Some(Reject::NoSpace));
    rig
}

fn compaction(rig: &Rig) -> Request {
    let revision = rig.machine.shared.ring.visible().revision.0;
    Request::Compact(pb::CompactionRequest { revision, physical: false })
}

fn compact(rig: &mut Rig) {
    let request = compaction(rig);
    assert!(rig.ask(0, request).is_ok());
}

fn alarm(rig: &mut Rig, action: AlarmAction, member_id: u64, kind: pb::AlarmType) -> usize {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
    match rig.ask(0, Request::Alarm(request)) {
        Ok(Answer::Alarm { alarms, .. }) => alarms.len(),
        other => panic!("{other:?}"),
    }
}

/// How many alarms are on after so many more seconds.
fn alarms_after(rig: &mut Rig, seconds: u64) -> usize {
    for _ in 0..seconds {
        rig.pass(1_000);
        rig.run();
    }
    alarm(rig, AlarmAction::Get, 0, pb::AlarmType::None)
}

fn restart(mut rig: Rig, plan: MachinePlan) -> Rig {
    rig.disk.crash(CrashKind::Killed, &mut Prng::new(1));
    rig.pages.crash(CrashKind::Killed, &mut Prng::new(1));
    Rig::open(plan, rig.disk, rig.pages, true)
}

fn in_use(rig: &Rig) -> u64 {
    rig.machine.shared.store.bytes_in_use()
}

#[test]
fn a_full_store_renews_leases_that_exist_and_takes_nothing_else() {
    let mut rig = full();
    let renewal = if_version(&LEASE, 1, Op::RequestPut(put_of(&LEASE, "second", 0)));
    assert!(matches!(rig.ask(1, renewal), Ok(Answer::Txn(txn)) if txn.succeeded));
    let new = Bytes::from("/cluster-7/leases/kube-node-lease/b");
    let creation = if_version(&new, 0, Op::RequestPut(put_of(&new, "first", 0)));
    for request in [creation, put(&new, "first"), put(&"hot".into(), "small"), grant(7)] {
        assert_eq!(rig.ask(1, request).err(), Some(Reject::NoSpace));
    }
}

#[test]
fn the_compaction_passes_beyond_the_reserve_and_makes_room_for_leases_again() {
    let mut rig = full();
    let refusal = (0..10_000).find_map(|seed| rig.ask(0, noise(&LEASE, 4_000, seed)).err());
    assert_eq!(refusal, Some(Reject::NoSpace));
    assert!(in_use(&rig).abs_diff(QUOTA + reserve_bytes(QUOTA)) < 10_000, "{}", in_use(&rig));
    let announcement = if_version(&COMPACT_REV, 0, Op::RequestPut(put_of(&COMPACT_REV, "0", 0)));
    assert!(matches!(rig.ask(1, announcement), Ok(Answer::Txn(txn)) if txn.succeeded));
    compact(&mut rig);
    assert!(rig.ask(1, noise(&LEASE, 4_000, 0)).is_ok());
}

#[test]
fn nothing_passes_a_corrupt_store_or_a_move_back() {
    for member in [1, MOVE_BACK_ALARM.0.0] {
        let mut rig = full();
        alarm(&mut rig, AlarmAction::Activate, member, pb::AlarmType::Corrupt);
        for key in [LEASE, COMPACT_REV] {
            assert_eq!(rig.ask(1, put(&key, "1")).err(), Some(Reject::Corrupt));
        }
    }
}

#[test]
fn nothing_passes_a_full_disk_and_its_alarm_stays() {
    let mut plan = plan();
    (plan.node.quota_bytes, plan.layout.segment_bytes) = (Some(100_000), 256 << 10);
    let mut rig = Rig::new(plan);
    assert!(rig.ask(0, put(&LEASE, "first")).is_ok());
    assert_eq!(churn(&mut rig, 10), Some(Reject::NoSpace));
    (rig.is_full, rig.pages_wait) = (true, true);
    let refusal = (0..1_000).find_map(|_| {
        rig.now = rig.now.plus_ms(limits::LOG_SPACE_RETRY_MS);
        rig.ask(0, put(&LEASE, "again")).err()
    });
    assert_eq!(refusal, Some(Reject::NoSpace));
    assert_eq!(rig.ask(0, put(&COMPACT_REV, "1")).err(), Some(Reject::NoSpace));
    (rig.is_full, rig.pages_wait) = (false, false);
    assert!(rig.ask(0, Request::DeleteRange(delete_all())).is_ok());
    compact(&mut rig);
    assert_eq!(alarms_after(&mut rig, 40), 1);
    assert!(in_use(&rig) < 90_000, "{}", in_use(&rig));
}

#[test]
fn the_alarm_of_the_quota_ends_30_s_after_the_store_has_room_even_across_restarts() {
    for restarts in [false, true] {
        let mut rig = full();
        assert_eq!(alarms_after(&mut rig, 40), 1, "the store is still full");
        // The first start reads the alarm from the log, and the second from the pages.
        rig = if restarts { restart(rig, plan()) } else { rig };
        compact(&mut rig);
        rig = if restarts { restart(rig, plan()) } else { rig };
        assert!(in_use(&rig) < QUOTA / 10, "{}", in_use(&rig));
        assert_eq!(alarms_after(&mut rig, 29), 1);
        assert_eq!(alarms_after(&mut rig, 3), 0);
        assert_eq!(churn(&mut rig, 10), None);
    }
}

#[test]
fn the_30_s_begin_anew_if_the_store_fills_again() {
    let mut rig = full();
    compact(&mut rig);
    assert_eq!(alarms_after(&mut rig, 20), 1);
    for seed in 0..500 {
        assert!(rig.ask(0, noise(&LEASE, 4_000, seed)).is_ok());
    }
    assert_eq!(alarms_after(&mut rig, 1), 1);
    compact(&mut rig);
    assert_eq!(alarms_after(&mut rig, 29), 1);
    assert_eq!(alarms_after(&mut rig, 3), 0);
}

#[test]
fn an_alarm_that_a_client_has_raised_stays() {
    for (member, disarms_first) in [(1, false), (1, true), (9, false)] {
        let mut rig = full();
        if disarms_first {
            alarm(&mut rig, AlarmAction::Deactivate, 1, pb::AlarmType::Nospace);
        }
        assert_eq!(alarm(&mut rig, AlarmAction::Activate, member, pb::AlarmType::Nospace), 1);
        compact(&mut rig);
        let mut rig = restart(rig, plan());
        assert_eq!(alarms_after(&mut rig, 40), 1);
        assert_eq!(churn(&mut rig, 1), Some(Reject::NoSpace));
        assert!(rig.ask(0, put(&LEASE, "second")).is_ok());
    }
}

#[test]
fn a_write_waits_for_compacted_space_instead_of_raising_the_alarm() {
    let mut rig = Rig::new(plan());
    assert_eq!(churn(&mut rig, 30), None);
    rig.pages_wait = true;
    compact(&mut rig);
    let keys = [rig.key(0, 0), rig.key(1, 0)];
    let large = "v".repeat(700_000);
    let calls = [put(&keys[1], &large), puts(&[&keys[0], &keys[1]], &large[..350_000])];
    let calls = calls.map(|request| rig.call(1, request));
    assert_eq!(alarms_after(&mut rig, 2), 0);
    assert!(calls.iter().all(|call| rig.reply(*call).is_none()));
    rig.pages_wait = false;
    assert_eq!(alarms_after(&mut rig, 1), 0);
    assert!(calls.iter().all(|call| matches!(rig.reply(*call), Some(Ok(_)))));
}

#[test]
fn a_write_waits_no_longer_than_its_client_and_returns_to_the_next_term() {
    let mut rig = Rig::new(plan());
    assert_eq!(churn(&mut rig, 30), None);
    rig.pages_wait = true;
    compact(&mut rig);
    let late = rig.call(1, noise(&"late".into(), 700_000, 1));
    assert_eq!(alarms_after(&mut rig, 9), 0);
    assert_eq!(refused(rig.reply(late)), Reject::TooManyRequests);
    let call = rig.call(1, noise(&"next".into(), 700_000, 2));
    rig.run();
    rig.machine.step_down(rig.now);
    rig.pages_wait = false;
    assert_eq!(alarms_after(&mut rig, 3), 0);
    assert!(matches!(rig.reply(call), Some(Ok(_))));
}

#[test]
fn space_that_was_compacted_long_before_is_freed_before_anything_is_refused() {
    let mut rig = Rig::new(plan());
    assert_eq!(churn(&mut rig, 15), None);
    compact(&mut rig);
    assert!(in_use(&rig) > 700_000, "far from the quota no checkpoint follows");
    let mut rig = restart(rig, plan());
    assert!(rig.ask(0, noise(&"large".into(), 1_500_000, 1)).is_ok());
}

#[test]
fn near_the_quota_a_page_is_cleaned_however_little_of_it_is_unneeded() {
    let mut rig = Rig::new(plan());
    let keys: Vec<Bytes> = (0..400).map(|nth| format!("key/{nth:03}").into()).collect();
    for (seed, key) in (0..).zip(&keys) {
        assert!(rig.ask(0, noise(key, 4_500, seed)).is_ok());
    }
    assert!(rig.ask(0, Request::Defragment).is_ok());
    for key in keys.iter().step_by(4) {
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        assert!(rig.ask(0, Request::DeleteRange(delete)).is_ok());
    }
    let before = in_use(&rig);
    assert!(before > QUOTA / 10 * 9, "{before}");
    compact(&mut rig);
    assert!(in_use(&rig) < before - 400_000, "{} of {before}", in_use(&rig));
}

#[test]
fn the_pages_of_an_unfinished_checkpoint_do_not_count() {
    let mut rig = Rig::new(plan());
    assert_eq!(churn(&mut rig, 30), None);
    rig.pages_wait = true;
    let _ = rig.call(0, Request::Defragment);
    assert_eq!(alarms_after(&mut rig, 1), 0);
    assert_eq!(churn(&mut rig, 5), None);
    assert!(rig.machine.shared.store.file_bytes() > QUOTA, "the changes are there twice");
}
