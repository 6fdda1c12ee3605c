//! What was written goes to pages, and is what it was.

use prost::Message;

use ringbolt::base::prng::Prng;
use ringbolt::sim::disk::CrashKind;
use ringbolt::wire::mvccpb;

use super::*;

#[test]
fn a_watcher_without_previous_values_catches_up_without_the_value_that_was_replaced() {
    let mut plan = MachinePlan::new(1, 1, 1);
    plan.node.checkpoint_behind = (1, u64::MAX);
    plan.node.initial_format = ringbolt::base::format::StorageFormat::Separated;
    let mut rig = Rig::new(plan.clone());
    let key = rig.key(0, 0);
    assert!(rig.ask(0, put(&key, &"old".repeat(1_000))).is_ok());
    rig.pass(1_000);
    rig.disk.crash(CrashKind::Killed, &mut Prng::new(1));
    rig.pages.crash(CrashKind::Killed, &mut Prng::new(1));
    let mut rig = Rig::open(plan, rig.disk, rig.pages, true);
    let keys = pb::RangeRequest { keys_only: true, range_end: "\0".into(), ..get(&key, 0) };
    assert!(rig.ask(0, Request::Range(keys)).is_ok());
    rig.pages_wait = true;
    let _ = rig.call(0, put(&key, "new"));
    rig.run();
    let create = pb::WatchCreateRequest { key, start_revision: 3, ..Default::default() };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    let _ = rig.call(0, Request::Watch(pb::WatchRequest { request_union: Some(union) }));
    rig.run();
    assert_eq!(told(&rig), [(3, some("new"), None)]);
}

/// A member that makes a checkpoint after every write and keeps few pages in memory.
fn paged() -> Rig {
    let mut plan = MachinePlan::new(2, 2, 1);
    plan.node.checkpoint_behind = (1, u64::MAX);
    plan.node.page_cache_bytes = 4 << 10;
    Rig::new(plan)
}

fn watch(key: &Bytes, start_revision: i64) -> Request {
    let create = pb::WatchCreateRequest {
        key: key.clone(),
        start_revision,
        prev_kv: true,
        ..pb::WatchCreateRequest::default()
    };
    let union = pb::watch_request::RequestUnion::CreateRequest(create);
    Request::Watch(pb::WatchRequest { request_union: Some(union) })
}

fn compact(revision: i64) -> Request {
    Request::Compact(pb::CompactionRequest { revision, physical: true })
}

fn delete(key: &Bytes) -> Request {
    let key = key.clone();
    Request::DeleteRange(pb::DeleteRangeRequest { key, ..pb::DeleteRangeRequest::default() })
}

/// What the watches were told: each event's revision, its value or that it is a deletion, and
/// the value before it.
fn told(rig: &Rig) -> Vec<(i64, Option<String>, Option<String>)> {
    let text = |kv: &mvccpb::KeyValue| String::from_utf8_lossy(&kv.value).into_owned();
    let mut found = Vec::new();
    for (_, message) in &rig.told {
        let WatchBody::Events { events, .. } = &message.body else { continue };
        let bytes: Vec<u8> = events.iter().flatten().copied().collect();
        for event in pb::WatchResponse::decode(&bytes[..]).expect("events that decode").events {
            let is_put = event.r#type() == mvccpb::event::EventType::Put;
            let kv = event.kv.as_ref().expect("a key");
            let value = is_put.then(|| text(kv));
            found.push((kv.mod_revision, value, event.prev_kv.as_ref().map(text)));
        }
    }
    found
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

/// A key that is put, put again, deleted and put: revisions 2 to 5.
fn lived(rig: &mut Rig) -> Bytes {
    let key = rig.key(1, 0);
    for write in [put(&key, "one"), put(&key, "two"), delete(&key), put(&key, "three")] {
        assert!(rig.ask(0, write).is_ok());
    }
    key
}

#[test]
fn old_revisions_are_read_back_from_pages() {
    let mut rig = paged();
    let key = lived(&mut rig);
    let expected = [(1, None), (2, some("one")), (3, some("two")), (4, None), (5, some("three"))];
    for (revision, value) in expected {
        let Ok(Answer::Range(found)) = rig.ask(1, Request::Range(get(&key, revision))) else {
            panic!("a range at {revision}")
        };
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let found = found.records.first().map(|record| text(record.value()));
        assert_eq!(found, value, "at {revision}");
    }
}

#[test]
fn a_watch_of_the_past_is_shown_what_lies_in_pages() {
    let mut rig = paged();
    let key = lived(&mut rig);
    let _ = rig.call(0, watch(&key, 2));
    rig.run();
    let expected = [
        (2, some("one"), None),
        (3, some("two"), some("one")),
        (4, None, some("two")),
        (5, some("three"), None),
    ];
    assert_eq!(told(&rig), expected);
}

#[test]
fn a_catch_up_goes_on_across_a_checkpoint() {
    let mut rig = paged();
    let key = lived(&mut rig);
    let _ = rig.call(0, watch(&key, 2));
    // The shard has begun to read and waits for a page when it is to checkpoint.
    rig.step(0);
    rig.deliver(0, 1, |_| false);
    rig.step(1);
    let write = rig.call(1, put(&key, "four"));
    rig.run();
    assert_eq!(revision(rig.reply(write)), 6);
    let revisions: Vec<i64> = told(&rig).iter().map(|event| event.0).collect();
    assert_eq!(revisions, [2, 3, 4, 5, 6]);
    assert_eq!(told(&rig).last(), Some(&(6, some("four"), some("three"))));
}

#[test]
fn a_watch_from_a_compacted_delete_is_shown_it_and_not_what_it_deleted() {
    let mut rig = paged();
    let key = lived(&mut rig);
    assert!(rig.ask(0, compact(4)).is_ok());
    let _ = rig.call(0, watch(&key, 4));
    rig.run();
    assert_eq!(told(&rig), [(4, None, None), (5, some("three"), None)]);
    assert_eq!(refused(Some(rig.ask(0, Request::Range(get(&key, 3))))), Reject::Compacted);
}

/// Answers a call while the page file of the second shard does nothing.
fn ask_beside_a_stuck_shard(rig: &mut Rig, request: Request) -> Reply {
    let call = rig.call(0, request);
    for _ in 0..1_000 {
        rig.step(0);
        for token in rig.disk.pending() {
            rig.disk.finish(token);
            rig.machine.give(CoreId(0), Input::Disk(token, Ok(())));
        }
        for (shard, token) in rig.pages.pending().into_iter().filter(|(shard, _)| shard.0 == 0) {
            let answer = rig.pages.finish(shard, token);
            rig.machine.give(CoreId(0), answer);
        }
        if let Some(reply) = rig.reply(call) {
            return reply;
        }
    }
    panic!("no answer");
}

#[test]
fn a_start_from_shards_apart_makes_no_checkpoint_that_is_older_than_one_of_them() {
    let mut plan = MachinePlan::new(1, 2, 1);
    plan.layout.segment_bytes = 4 << 20;
    plan.node.checkpoint_behind = (100, u64::MAX);
    let mut rig = Rig::new(plan.clone());
    let keys = [rig.key(0, 0), rig.key(1, 0)];
    for number in 0..150 {
        let write = put(&keys[number % 2], &number.to_string());
        assert_eq!(revision(Some(ask_beside_a_stuck_shard(&mut rig, write))), number as i64 + 2);
    }
    // From here on they begin earlier, and the ring shows little of the log at a time.
    plan.node.checkpoint_behind = (20, u64::MAX);
    plan.ring = 32;
    let mut prng = Prng::new(1);
    for life in 0..3 {
        rig.pages.crash(CrashKind::Killed, &mut prng);
        rig.disk.crash(CrashKind::Killed, &mut prng);
        rig = Rig::open(plan.clone(), rig.disk, rig.pages, true);
        assert!(life > 0 || rig.machine.is_apart, "one shard has a checkpoint and one has none");
        for number in 0..150 {
            let request = Request::Range(get(&keys[number % 2], number as i64 + 2));
            let Ok(Answer::Range(found)) = rig.ask(0, request) else { panic!("{number}") };
            let found = found.records.first().map(|record| record.value().to_vec());
            assert_eq!(found, Some(number.to_string().into_bytes()), "life {life}");
        }
    }
}

#[test]
fn what_a_checkpoint_covers_too_late_counts_as_log_ahead_of_it() {
    let mut plan = MachinePlan::new(1, 2, 1);
    plan.node.checkpoint_behind = (100, u64::MAX);
    let mut rig = Rig::new(plan);
    let key = rig.key(0, 0);
    for number in 0..260 {
        assert!(ask_beside_a_stuck_shard(&mut rig, put(&key, &number.to_string())).is_ok());
    }
    assert_eq!(rig.machine.shared.store.log_ahead(), 1600, "the first one has not ended");
    rig.run();
    assert_eq!(rig.machine.shared.store.log_ahead(), 600, "the second one began with 160 records");
}

#[test]
fn a_defragmentation_is_answered_after_its_checkpoint_or_after_four_seconds() {
    let mut plan = MachinePlan::new(1, 2, 1);
    plan.node.checkpoint_behind = (100, u64::MAX);
    let mut rig = Rig::new(plan);
    let key = rig.key(0, 0);
    for number in 0..10 {
        assert!(rig.ask(0, put(&key, &number.to_string())).is_ok());
    }
    assert_eq!(rig.machine.shared.store.log_ahead(), 100, "ten records that no checkpoint covers");
    assert!(rig.ask(0, Request::Defragment).is_ok());
    assert_eq!(rig.machine.shared.store.log_ahead(), 0);
    rig.pages_wait = true;
    let call = rig.call(0, Request::Defragment);
    rig.run();
    rig.pass(3_000);
    assert!(rig.reply(call).is_none() && rig.machine.shared.store.is_checkpoint_awaited());
    rig.pass(1_600);
    assert!(rig.reply(call).is_some_and(|reply| reply.is_ok()));
    assert!(!rig.machine.shared.store.is_checkpoint_awaited());
}

#[test]
fn a_checkpoint_knows_who_has_waited_for_a_compaction_for_long() {
    let mut rig = rig();
    let key = lived(&mut rig);
    rig.pages_wait = true;
    let call = rig.call(0, compact(4));
    rig.run();
    assert!(rig.reply(call).is_none() && !rig.machine.shared.store.is_checkpoint_awaited());
    rig.now = rig.now.plus_ns(limits::COMPACTION_PATIENCE_NS);
    rig.run();
    assert!(rig.machine.shared.store.is_checkpoint_awaited());
    rig.pages_wait = false;
    rig.run();
    assert!(rig.reply(call).is_some_and(|reply| reply.is_ok()));
    assert!(rig.ask(0, put(&key, "four")).is_ok());
    assert!(!rig.machine.shared.store.is_checkpoint_awaited());
}

#[test]
fn the_size_falls_after_a_compaction_though_nothing_else_is_written() {
    let mut plan = MachinePlan::new(2, 2, 1);
    plan.node.checkpoint_behind = (1, u64::MAX);
    let mut rig = Rig::new(plan);
    let keys: Vec<Bytes> = (0..20).map(|nth| rig.key(1, nth)).collect();
    let mut prng = Prng::new(1);
    for key in &keys {
        let value = (0..20_000).map(|_| char::from(b' ' + prng.below(90) as u8));
        assert!(rig.ask(0, put(key, &value.collect::<String>())).is_ok());
        assert!(rig.ask(0, delete(key)).is_ok());
    }
    rig.run();
    let before = rig.machine.shared.store.bytes_in_use();
    assert!(rig.ask(0, compact(41)).is_ok());
    rig.run();
    let after = rig.machine.shared.store.bytes_in_use();
    assert!(after * 4 < before, "{before} B in use before, {after} after it");
}

#[test]
fn pages_larger_than_the_cache_are_read_and_merged_all_the_same() {
    let mut plan = MachinePlan::new(2, 2, 1);
    plan.node.checkpoint_behind = (1, u64::MAX);
    plan.node.page_cache_bytes = 4 << 10;
    plan.node.page_cache_pages = limits::CACHE_PAGES_MIN;
    let mut rig = Rig::new(plan);
    let keys: Vec<Bytes> = (0..60).map(|nth| rig.key(1, nth)).collect();
    let mut prng = Prng::new(1);
    for _ in 0..3 {
        for key in &keys {
            let value = (0..20_000).map(|_| char::from(b' ' + prng.below(90) as u8));
            assert!(rig.ask(0, put(key, &value.collect::<String>())).is_ok());
        }
    }
    let revisions = [0, 61, 121].into_iter();
    let reads = revisions.flat_map(|at| keys.iter().map(move |key| Request::Range(get(key, at))));
    let calls: Vec<_> = reads.map(|read| rig.call(0, read)).collect();
    rig.run();
    for call in calls {
        let Some(Ok(Answer::Range(found))) = rig.reply(call) else { panic!("no range") };
        assert_eq!(found.records.len(), 1);
    }
}

#[test]
fn what_needs_more_pages_than_the_cache_holds_comes_to_an_end() {
    let mut plan = MachinePlan::new(1, 1, 1);
    plan.node.checkpoint_behind = (1, u64::MAX);
    plan.node.page_cache_bytes = 4 << 10;
    plan.node.page_cache_pages = 6;
    let mut rig = Rig::new(plan);
    let keys: Vec<Bytes> = (0..40).map(|nth| rig.key(0, nth)).collect();
    let mut prng = Prng::new(1);
    assert!(rig.ask(0, grant(7)).is_ok());
    for key in &keys {
        let value = (0..20_000).map(|_| char::from(b' ' + prng.below(90) as u8));
        let write = Request::Put(put_of(key, &value.collect::<String>(), 7));
        assert!(rig.ask(0, write).is_ok());
    }
    let all: Vec<&Bytes> = keys.iter().collect();
    assert!(rig.ask(0, puts(&all[..30], "short")).is_ok());
    assert!(rig.ask(0, Request::LeaseRevoke(LeaseId(7))).is_ok());
    let Ok(Answer::Range(found)) = rig.ask(0, Request::Range(get(&keys[35], 0))) else { panic!() };
    assert!(found.records.is_empty());
}

/// Deletes everything in one operation of several entries, and kills the process once the first of
/// them are on disk.
fn die_within_a_delete(mut rig: Rig, plan: &MachinePlan) -> Rig {
    let _ = rig.call(0, Request::DeleteRange(delete_all()));
    let mut writes = 0;
    while writes < 2 {
        rig.step(0);
        writes += rig.disk.pending().iter().filter(|token| rig.disk.is_write(**token)).count();
        rig.sync();
    }
    rig.disk.crash(CrashKind::Killed, &mut Prng::new(1));
    rig.pages.crash(CrashKind::Killed, &mut Prng::new(1));
    Rig::open(plan.clone(), rig.disk, rig.pages, true)
}

#[test]
fn what_crashes_void_is_released_by_a_checkpoint() {
    let mut plan = MachinePlan::new(1, 1, 1);
    plan.layout.segment_bytes = 4 << 20;
    plan.node.checkpoint_behind = (u64::MAX, 16 << 20);
    let mut rig = Rig::new(plan.clone());
    let long = "k".repeat(10_000);
    let keys = 500;
    for nth in 0..keys {
        assert!(rig.ask(0, put(&Bytes::from(format!("{long}{nth}")), "")).is_ok());
    }
    // Each crash voids more than 1 MiB, and all of them together more than twice what is allowed.
    let mut longest = 0;
    for _ in 0..30 {
        rig = die_within_a_delete(rig, &plan);
        longest = longest.max(rig.machine.log_bytes);
        let Ok(Answer::Range(left)) = rig.ask(0, Request::Range(everything())) else { panic!() };
        assert_eq!(left.count, keys, "an operation cut short has no effect");
    }
    assert!(rig.machine.base.0 > 0, "no checkpoint was made over {longest} B of log");
    assert!(longest < 24 << 20, "a start had {longest} B of log to read");
}

#[test]
fn a_put_reads_the_large_value_that_it_replaces_only_for_a_watcher_of_previous_values() {
    for is_watched in [false, true] {
        let mut plan = MachinePlan::new(1, 1, 1);
        plan.node.checkpoint_behind = (1, u64::MAX);
        plan.node.initial_format = ringbolt::base::format::StorageFormat::Separated;
        let mut rig = Rig::new(plan.clone());
        let (key, old) = (rig.key(0, 0), "old".repeat(1_000));
        assert!(rig.ask(0, put(&key, &old)).is_ok());
        rig.pass(1_000);
        // After a start no page is cached. This read brings the key's leaf, and not the value's.
        rig.disk.crash(CrashKind::Killed, &mut Prng::new(1));
        rig.pages.crash(CrashKind::Killed, &mut Prng::new(1));
        let mut rig = Rig::open(plan, rig.disk, rig.pages, true);
        let keys = pb::RangeRequest { keys_only: true, range_end: "\0".into(), ..get(&key, 0) };
        assert!(rig.ask(0, Request::Range(keys)).is_ok());
        if is_watched {
            let _ = rig.call(0, watch(&key, 0));
            rig.run();
        }
        rig.pages_wait = true;
        let write = rig.call(0, if_version(&key, 1, Op::RequestPut(put_of(&key, "new", 0))));
        rig.run();
        assert_eq!(rig.reply(write).is_some(), !is_watched);

        // A watcher that comes too late for that finds the value in the history.
        rig.pages_wait = false;
        if !is_watched {
            let _ = rig.call(0, watch(&key, 3));
        }
        rig.run();
        assert_eq!(told(&rig), [(3, some("new"), Some(old))]);
    }
}
