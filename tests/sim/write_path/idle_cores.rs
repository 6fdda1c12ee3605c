//! A core that a write does not concern is not woken by it, and holds nothing back.

use super::*;

const CORES: u16 = 32;

fn watch_key(key: Bytes, start_revision: i64) -> Request {
    let create = pb::WatchCreateRequest { key, start_revision, ..Default::default() };
    let request = pb::watch_request::RequestUnion::CreateRequest(create);
    Request::Watch(pb::WatchRequest { request_union: Some(request) })
}

/// Runs only these cores until they rest. No other core may get mail.
#[track_caller]
fn run_only(rig: &mut Rig, cores: &[u16]) {
    loop {
        cores.iter().for_each(|core| rig.step(*core));
        let paths = rig.post.waiting();
        if paths.is_empty() && rig.disk.pending().is_empty() && rig.pages.pending().is_empty() {
            return;
        }
        rig.sync();
        for (from, to) in paths {
            assert!(cores.contains(&to.0), "core {from} wakes core {to}");
            rig.deliver(from.0, to.0, |_| false);
        }
    }
}

#[test]
fn writes_and_compactions_go_on_while_unconcerned_cores_are_paused() {
    let mut rig = Rig::new(MachinePlan::new(CORES, 2, 1));
    let (hot, cold) = (rig.key(0, 0), rig.key(1, 0));
    for core in 0..CORES {
        rig.call(core, watch_key(cold.clone(), 0));
        rig.ask(core, Request::Range(get(&hot, 0))).expect("a read");
    }
    rig.call(9, watch_key(hot.clone(), 0));
    rig.run();
    let events = |rig: &mut Rig| rig.told.drain(..).map(|(_, told)| told.events()).sum::<usize>();

    // The ring wraps several times. Core 1 has the hot key's shard, and core 2 the other one.
    for expected in 2..302 {
        let call = rig.call(0, put(&hot, "value"));
        run_only(&mut rig, &[0, 1, 9]);
        assert_eq!(revision(rig.reply(call)), expected);
    }
    assert_eq!(events(&mut rig), 300);
    let compact = pb::CompactionRequest { revision: 300, physical: true };
    let call = rig.call(0, Request::Compact(compact));
    run_only(&mut rig, &[0, 1, 2]);
    rig.reply(call).expect("the history is pruned").expect("a compaction");

    rig.ask(0, put(&cold, "value")).expect("a put");
    assert_eq!(events(&mut rig), usize::from(CORES));
}

#[test]
fn hubs_take_turns_at_reading_history_and_none_waits_for_one_whose_client_has_left() {
    let mut rig = Rig::new(MachinePlan::new(CORES, 1, 1));
    let key = rig.key(0, 0);
    for _ in 0..100 {
        rig.ask(0, put(&key, "value")).expect("a put");
    }
    let cores: Vec<u16> = (2..CORES).collect();
    for core in &cores {
        let call = rig.call(*core, watch_key(key.clone(), 2));
        rig.step(*core);
        if *core == 12 {
            rig.machine.give(CoreId(12), Input::Gone(call));
        }
    }
    assert_eq!(rig.post.waiting().len(), limits::CATCH_UP_WINDOWS_MAX, "hubs that ask");
    // Only a core with input runs, so each one in line has to be woken.
    while let Some((from, to)) = rig.post.waiting().first().copied() {
        rig.deliver(from.0, to.0, |_| false);
        rig.step(to.0);
    }
    let events: usize = rig.told.iter().map(|(_, told)| told.events()).sum();
    assert_eq!(events, 100 * (cores.len() - 1));
}
