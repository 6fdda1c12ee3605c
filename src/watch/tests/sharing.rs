//! What catching up costs: watchers share their passes, and large revisions take small steps.

use super::rules::{put, watch};
use super::*;
use crate::base::limits::RING_BATCHES;

const WATCHERS: u32 = 300;
/// Revisions of history, and changes in a window.
const HISTORY: i64 = 3 * RING_BATCHES as i64;
const WINDOW: usize = 100;

fn call(connection: u32) -> CallId {
    CallId { connection, call: 1 }
}

fn quiet_key(number: u32) -> String {
    format!("q{number:03}/")
}

/// Many changes of `busy`. The keys of the watchers change once, at revision `HISTORY / 2`.
fn with_long_history() -> Rig {
    let mut rig = Rig::new(1, |_| {});
    let keys: Vec<String> = (0..WATCHERS).map(quiet_key).collect();
    while rig.store.revision().0 < HISTORY {
        match rig.store.revision().next().0 == HISTORY / 2 {
            true => rig.store.write(&[keys.iter().map(|it| (&it[..], Some(&b"1"[..]))).collect()]),
            false => rig.store.write(&[put("busy", "1")]),
        }
        rig.advance();
    }
    rig
}

/// A watcher of one key or of a prefix, with or without previous versions.
fn watch_quiet_key(rig: &mut Rig, number: u32, start: i64) {
    let end = if number.is_multiple_of(2) { String::new() } else { format!("q{number:03}0") };
    let options: &[&str] = if number.is_multiple_of(3) { &["prev"] } else { &[] };
    rig.send(call(number), watch(&quiet_key(number), &end, start, options));
}

/// One step of the hub. Then the shard takes 1 ms for each ask. Returns how many there were.
fn step(rig: &mut Rig, events: &mut BTreeMap<u32, usize>) -> usize {
    rig.advance();
    let asks = rig.asks();
    for ask in &asks {
        rig.now = rig.now.plus_ms(1);
        let window = rig.store.answer(ask, ShardId(0), WINDOW);
        rig.answer(ask.id, 0, window);
    }
    for (call, message) in rig.messages() {
        *events.entry(call.connection).or_default() += message.events();
    }
    asks.len()
}

fn windows_until_live(rig: &mut Rig, events: &mut BTreeMap<u32, usize>) -> usize {
    let mut windows = 0;
    for _ in 0..10_000 {
        windows += step(rig, events);
        if rig.metrics.slow.value() == 0 {
            return windows;
        }
        rig.now = rig.now.plus_ms(1);
    }
    panic!("watchers do not catch up");
}

fn windows_of_one_pass() -> usize {
    let mut rig = with_long_history();
    watch_quiet_key(&mut rig, 0, 2);
    windows_until_live(&mut rig, &mut BTreeMap::new())
}

#[test]
fn watchers_that_resume_from_different_revisions_share_a_pass() {
    let (mut rig, mut events) = (with_long_history(), BTreeMap::new());
    (0..WATCHERS).for_each(|number| watch_quiet_key(&mut rig, number, 2 + 5 * i64::from(number)));
    let windows = windows_until_live(&mut rig, &mut events);
    assert!(windows <= 2 * windows_of_one_pass() + 2, "{windows} windows");
    assert!(events.len() == WATCHERS as usize && events.values().all(|count| *count == 1));
}

#[test]
fn watchers_that_arrive_one_by_one_leave_the_shard_mostly_idle() {
    let (mut rig, mut events) = (with_long_history(), BTreeMap::new());
    let mut busy_ms = 0;
    for number in 0..WATCHERS {
        watch_quiet_key(&mut rig, number, 2);
        let next = rig.now.plus_ms(10);
        while rig.now < next {
            let asks = step(&mut rig, &mut events);
            busy_ms += asks;
            rig.now = rig.now.plus_ms(u64::from(asks == 0));
        }
    }
    assert!(busy_ms < 10 * WATCHERS as usize / 3, "busy for {busy_ms} ms");
    windows_until_live(&mut rig, &mut events);
    assert!(events.values().all(|count| *count == 1));
}

#[test]
fn a_watcher_that_is_less_behind_does_not_wait_for_the_sweep() {
    let (mut rig, mut events) = (with_long_history(), BTreeMap::new());
    (0..10).for_each(|number| watch_quiet_key(&mut rig, number, 2 + i64::from(number)));
    watch_quiet_key(&mut rig, 10, HISTORY / 2 - 1);
    for _ in 0..8 {
        step(&mut rig, &mut events);
    }
    assert_eq!((events[&10], events[&0]), (1, 0));
}

#[test]
fn a_client_that_does_not_read_holds_up_no_other() {
    let (mut rig, mut events) = (with_long_history(), BTreeMap::new());
    rig.hub.streams.stream_bytes = 1_000;
    rig.send(call(WATCHERS), watch("", "\0", 2, &["prev"]));
    (0..WATCHERS).for_each(|number| watch_quiet_key(&mut rig, number, 2));
    let windows: usize = (0..200).map(|_| step(&mut rig, &mut events)).sum();
    assert_eq!((rig.metrics.slow.value(), windows), (1, windows_of_one_pass()));
    assert!((0..WATCHERS).all(|number| events[&number] == 1) && events[&WATCHERS] <= WINDOW);
}

#[test]
fn previous_versions_are_asked_only_for_the_watchers_that_want_them() {
    let mut rig = with_long_history();
    (0..2).for_each(|number| watch_quiet_key(&mut rig, number, 2));
    rig.advance();
    let filter = rig.asks().remove(0).filter;
    let wanted = ["q000/", "q001/", "busy"]
        .map(|key| filter.wants(key.as_bytes(), (Revision(9), Sub(0)), &mut Vec::new()));
    assert_eq!(wanted, [Wanted::WithPrevious, Wanted::Record, Wanted::No]);
}

#[test]
fn a_large_revision_takes_many_steps_and_arrives_whole() {
    const KEYS: usize = 20_000;
    const SLICE: usize = 500;
    let keys: Vec<String> = (0..KEYS).map(|number| format!("k{number:05}")).collect();
    for way in ["live", "from the ring", "from the shards"] {
        let mut rig =
            Rig::new(2, |settings| (settings.slice, settings.stream_bytes) = (SLICE, 999));
        let create = |rig: &mut Rig| {
            // The second watcher finds the stream full when its revision is complete.
            (0..2).for_each(|_| rig.send(CALL, watch("k", "l", 2, &[])));
            rig.send(call(2), watch("z", "", 2, &[]));
        };
        if way == "live" {
            create(&mut rig);
            rig.settle();
        }
        let deletes = keys.iter().map(|key| (key.as_str(), None)).collect();
        rig.store.write(&[deletes, put("z", "1")]);
        if way == "from the shards" {
            (0..RING_BATCHES).for_each(|_| rig.store.write(&[Vec::new()]));
        }
        if way != "live" {
            create(&mut rig);
        }
        let (mut steps, mut told) = (0, Vec::new());
        while told.len() < 3 {
            rig.advance();
            steps += 1;
            assert!(steps < 8 * KEYS / SLICE, "{way}: it is gone through more than once");
            for ask in rig.asks() {
                for shard in 0..2 {
                    let window = rig.store.answer(&ask, ShardId(shard), 2_000);
                    rig.answer(ask.id, shard, window);
                }
            }
            for (call, message) in rig.messages() {
                rig.hub.on_drained(call, message.bytes());
                if let WatchBody::Events { events: pieces, .. } = &message.body {
                    told.push((events(&message).len(), pieces.len(), pieces[0].as_ptr()));
                }
            }
        }
        assert!(steps >= KEYS / SLICE, "{way}: {steps} steps");
        told.sort_unstable();
        assert!(told[0].0 == 1 && told[1].0 == KEYS && told[1].1 < KEYS / 100, "{way}: {told:?}");
        assert_eq!(told[1], told[2], "{way}: the watchers share their memory");
    }
}

#[test]
fn a_watcher_joins_the_hub_in_the_middle_of_a_revision() {
    let mut rig = Rig::new(1, |settings| (settings.slice, settings.stream_bytes) = (50, 200));
    rig.send(CALL, watch("k", "l", 0, &[]));
    for _ in 0..20 {
        rig.send(call(2), watch("k", "l", 0, &["noput"]));
        rig.settle();
    }
    (0..4).for_each(|_| rig.store.write(&[put("k", "1")]));
    while rig.advance() == More::Yes {}
    let keys: Vec<String> = (0..500).map(|number| format!("k{number:03}")).collect();
    rig.store.write(&[keys.iter().map(|key| (key.as_str(), Some(&b"1"[..]))).collect()]);
    (0..20).for_each(|_| assert_eq!(rig.advance(), More::Yes));
    assert_eq!(rig.metrics.slow.value(), 1);
    rig.messages().iter().for_each(|(call, message)| rig.hub.on_drained(*call, message.bytes()));
    (0..20).for_each(|_| assert_eq!(rig.advance(), More::Yes));
    assert_eq!((rig.metrics.slow.value(), rig.hub.revision()), (0, Revision(5)));
    let told = rig.settle();
    assert_eq!(told.last().map(|(_, message)| events(message).len()), Some(500));
}
