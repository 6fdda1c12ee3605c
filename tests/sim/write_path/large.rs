//! Operations on many keys: they take many steps, and other calls come in between.

use ringbolt::base::answers::Reservation;
use ringbolt::base::format::StorageFormat;
use ringbolt::base::memory::MemoryBudget;
use ringbolt::base::prng::Prng;
use ringbolt::sim::disk::CrashKind;
use ringbolt::sim::model::{Model, shown};
use ringbolt::sim::requests::Requests;

use super::*;

const SLICE: usize = 10;
const KEYS: usize = 400;

fn plan() -> MachinePlan {
    let mut plan = MachinePlan::new(1, 2, 1);
    plan.node.read_slice_records = SLICE;
    plan.node.entry_sizes.entry_effects_max = 100;
    plan
}

fn name(number: usize) -> Bytes {
    format!("many/{number:04}").into()
}

fn range() -> pb::RangeRequest {
    pb::RangeRequest { key: "many/".into(), range_end: "many0".into(), ..Default::default() }
}

fn delete_many() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: range().key, range_end: range().range_end, prev_kv: false }
}

fn fill(rig: &mut Rig, numbers: std::ops::Range<usize>, value: &str, lease: i64) {
    let puts = numbers.map(|number| Op::RequestPut(put_of(&name(number), value, lease)));
    rig.ask(0, txn(puts.collect())).expect("the keys are put");
}

/// A member with `KEYS` keys on lease 7, at revision 2.
fn filled() -> Rig {
    let mut rig = Rig::new(plan());
    rig.ask(0, grant(7)).expect("a lease");
    fill(&mut rig, 0..KEYS, "v", 7);
    rig
}

/// One step, after all disk operations have ended.
fn step(rig: &mut Rig) {
    rig.sync();
    rig.step_once(0);
}

/// Steps until a call is answered. Returns the answer and the number of steps.
fn await_reply(rig: &mut Rig, call: CallId) -> (Reply, usize) {
    let mut replies = (1..10_000).filter_map(|steps| {
        step(rig);
        Some((rig.reply(call)?, steps))
    });
    replies.next().expect("an answer")
}

fn ask(rig: &mut Rig, request: Request) -> Reply {
    let call = rig.call(0, request);
    await_reply(rig, call).0
}

fn live(rig: &mut Rig) -> Vec<Bytes> {
    let Ok(Answer::Range(found)) = rig.ask(0, Request::Range(range())) else { panic!("a list") };
    found.records.iter().map(|record| record.key_bytes()).collect()
}

fn deleted(reply: Reply) -> (i64, u64) {
    let Ok(Answer::DeleteRange(delete)) = reply else { panic!("{reply:?}") };
    (delete.revision.0, delete.deleted)
}

#[test]
fn each_large_operation_takes_a_step_for_each_slice() {
    let all_new = (KEYS..2 * KEYS).map(|number| Op::RequestPut(put_of(&name(number), "v", 0)));
    let all_gets = (0..KEYS).map(|number| Op::RequestRange(get(&name(number), 0)));
    let compare = pb::Compare {
        key: range().key,
        range_end: range().range_end,
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..Default::default()
    };
    let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put_of(&name(0), "w", 0))) }];
    let guarded = pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    // The passes that go through all keys. Both shards read side by side.
    for (request, passes) in [
        (Request::DeleteRange(delete_many()), 1.5),
        (txn(vec![Op::RequestDeleteRange(delete_many())]), 1.5),
        (Request::LeaseRevoke(LeaseId(7)), 1.5),
        (txn(all_new.collect()), 1.5),
        (txn(all_gets.collect()), 0.5),
        (Request::Txn(guarded), 0.5),
        (Request::LeaseTimeToLive { id: LeaseId(7), keys: true }, 0.5),
    ] {
        let mut rig = filled();
        let call = rig.call(0, request);
        let (reply, steps) = await_reply(&mut rig, call);
        let expected = passes * (KEYS / SLICE) as f64;
        assert!((0.8 * expected..3.0 * expected).contains(&(steps as f64)), "{steps}: {reply:?}");
        rig.run();
        assert_eq!(rig.machine.held(), []);
    }
}

#[test]
fn a_delete_takes_the_keys_that_were_written_while_it_gathered() {
    let mut rig = filled();
    let call = rig
        .call(0, Request::DeleteRange(pb::DeleteRangeRequest { prev_kv: true, ..delete_many() }));
    (0..3).for_each(|_| step(&mut rig));
    // The walk has passed these keys. The first two writes are applied, the others stay in flight.
    let gone = |number| {
        Request::DeleteRange(pb::DeleteRangeRequest { key: name(number), ..Default::default() })
    };
    assert_eq!(revision(Some(ask(&mut rig, put(&"many/0000+".into(), "new")))), 3);
    assert_eq!(deleted(ask(&mut rig, gone(1))), (4, 1));
    for request in [put(&"many/0002+".into(), "new"), put(&name(0), "changed"), gone(3)] {
        rig.call(0, request);
    }
    rig.step(0);
    rig.run();
    let Some(Ok(Answer::DeleteRange(delete))) = rig.reply(call) else { panic!("a delete") };
    assert_eq!((delete.revision.0, delete.deleted), (8, KEYS as u64));
    let first = delete.previous.iter().take(5).map(|it| (it.key_bytes(), it.value().to_vec()));
    let expected =
        [("0000", "changed"), ("0000+", "new"), ("0002", "v"), ("0002+", "new"), ("0004", "v")];
    assert!(first.eq(expected.map(|(key, value)| (format!("many/{key}").into(), value.into()))));
    assert!(live(&mut rig).is_empty());
}

#[test]
fn a_revocation_takes_the_keys_that_are_on_the_lease_at_its_revision() {
    let mut rig = filled();
    let call = rig.call(0, Request::LeaseRevoke(LeaseId(7)));
    (0..3).for_each(|_| step(&mut rig));
    let attach = |key: &'static str| Request::Put(put_of(&key.into(), "v", 7));
    ask(&mut rig, put(&name(0), "detached")).expect("a put");
    ask(&mut rig, attach("many/applied")).expect("a put");
    for request in [put(&name(1), "detached"), attach("many/in flight")] {
        rig.call(0, request);
    }
    rig.step(0);
    rig.run();
    assert_eq!(revision(rig.reply(call)), 7);
    assert_eq!(live(&mut rig), [name(0), name(1)]);
}

#[test]
fn no_read_sees_a_part_of_a_delete_and_reads_of_other_keys_pass_it() {
    let mut rig = filled();
    let other = Bytes::from("other");
    rig.ask(0, put(&other, "v")).expect("a put");
    let call = rig.call(0, Request::DeleteRange(delete_many()));
    while rig.machine.shared.ring.committed().revision < Revision(4) {
        step(&mut rig);
    }
    let inside = [0, KEYS - 1].map(|number| rig.call(0, Request::Range(get(&name(number), 0))));
    let Ok(Answer::Range(found)) = ask(&mut rig, Request::Range(get(&other, 0))) else { panic!() };
    assert_eq!((found.revision, found.count), (Revision(4), 1));
    assert_eq!(
        rig.machine.shared.ring.visible().revision,
        Revision(3),
        "it is still being applied"
    );
    rig.run();
    assert_eq!(deleted(rig.reply(call).expect("an answer")), (4, KEYS as u64));
    for read in inside {
        let Some(Ok(Answer::Range(found))) = rig.reply(read) else { panic!("an answer") };
        assert_eq!((found.revision, found.count), (Revision(4), 0));
    }
}

#[test]
fn a_delete_takes_effect_once_or_not_at_all_whenever_its_term_ends() {
    let mut outcomes = [0, 0];
    for steps in (1..90).step_by(2) {
        let mut rig = filled();
        let call = rig.call(0, Request::DeleteRange(delete_many()));
        (0..steps).for_each(|_| step(&mut rig));
        terms::change_term(&mut rig);
        let reply = rig.reply(call).expect("an answer");
        outcomes[usize::from(reply.is_ok())] += 1;
        match reply {
            Err(reject) => {
                assert_eq!((reject, live(&mut rig).len()), (Reject::LeaderChanged, KEYS))
            }
            reply => assert_eq!((deleted(reply), live(&mut rig).len()), ((3, KEYS as u64), 0)),
        }
        assert_eq!(rig.machine.held(), [], "after {steps} steps");
    }
    assert!(outcomes[1] > 30, "only a delete that is partly in the log is refused: {outcomes:?}");
}

#[test]
fn writes_pass_between_the_leases_that_expire_together() {
    let mut rig = Rig::new(plan());
    for (id, first) in (1..).zip((0..KEYS).step_by(40)) {
        rig.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 2, id })).expect("a lease");
        fill(&mut rig, first..first + 40, "v", id);
    }
    rig.pass(1_900);
    rig.now = rig.now.plus_ms(200);
    let mut revisions = vec![11];
    while rig.machine.shared.store.keys() != 1 {
        revisions.push(revision(Some(ask(&mut rig, put(&"node".into(), "alive")))));
    }
    let longest = revisions.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert_eq!(longest, Some(2), "one lease at most ends between two writes: {revisions:?}");
}

#[test]
fn a_delete_or_a_revocation_reads_no_large_value() {
    let single = |number| {
        Op::RequestDeleteRange(pb::DeleteRangeRequest { key: name(number), ..Default::default() })
    };
    for request in [
        Request::DeleteRange(delete_many()),
        Request::LeaseRevoke(LeaseId(7)),
        txn((0..40).map(single).collect()),
    ] {
        let mut plan = plan();
        plan.layout.segment_bytes = 8 << 20;
        plan.node.checkpoint_behind = (1, u64::MAX);
        plan.node.initial_format = StorageFormat::Separated;
        let mut rig = Rig::new(plan.clone());
        rig.ask(0, grant(7)).expect("a lease");
        fill(&mut rig, 0..40, &"value".repeat(10_000), 7);
        rig.pass(1_000);
        rig.run();
        rig.disk.crash(CrashKind::Killed, &mut Prng::new(1));
        rig.pages.crash(CrashKind::Killed, &mut Prng::new(1));
        let mut rig = Rig::open(plan, rig.disk, rig.pages, true);
        // The keys are read now. Any further page could only hold values.
        rig.ask(0, Request::Range(pb::RangeRequest { keys_only: true, ..range() })).expect("keys");
        rig.ask(0, Request::LeaseTimeToLive { id: LeaseId(7), keys: true }).expect("keys");
        rig.pages_wait = true;
        assert_eq!(revision(Some(rig.ask(0, request))), 3);
        assert_eq!(rig.machine.shared.store.keys(), 0);
    }
}

/// A member with 40 values of 60 KB, and little room for answers.
fn filled_with_large_values() -> (Rig, Reservation) {
    let mut plan = plan();
    plan.reshard(1);
    plan.layout.segment_bytes = 8 << 20;
    let mut rig = Rig::new(plan);
    fill(&mut rig, 0..40, &"v".repeat(60_000), 0);
    let mut unread = Reservation::new(&rig.machine.shared.answers);
    unread.set(MemoryBudget::AMPLE.write_answers_bytes() - 1);
    (rig, unread)
}

#[test]
fn a_transaction_that_reads_its_own_changes_keeps_to_its_limit() {
    let (mut rig, _unread) = filled_with_large_values();
    let gone = pb::DeleteRangeRequest { key: name(0), ..Default::default() };
    let reply = rig.ask(
        0,
        txn(vec![
            Op::RequestDeleteRange(gone),
            Op::RequestPut(put_of(&name(1), "changed", 0)),
            Op::RequestPut(put_of(&name(50), "new", 0)),
            Op::RequestPut(put_of(&name(51), "new", 0)),
            Op::RequestRange(pb::RangeRequest { limit: 2, ..range() }),
        ]),
    );
    let Ok(Answer::Txn(answer)) = reply else { panic!("{reply:?}") };
    let Some(OpAnswer::Range(found)) = answer.ops.last() else { panic!("a range") };
    let shown: Vec<_> = found.records.iter().map(|it| (it.key_bytes(), it.value().len())).collect();
    assert_eq!(shown, [(name(1), 7), (name(2), 60_000)]);
    assert_eq!((found.count, found.more), (41, true));
}

#[test]
fn a_list_after_the_delete_of_a_range_keeps_to_its_limit() {
    let (mut rig, _unread) = filled_with_large_values();
    let gone = pb::DeleteRangeRequest { key: name(1), range_end: name(30), prev_kv: false };
    let list = pb::RangeRequest { limit: 2, ..range() };
    let reply = rig.ask(0, txn(vec![Op::RequestDeleteRange(gone), Op::RequestRange(list)]));
    let Ok(Answer::Txn(answer)) = reply else { panic!("{reply:?}") };
    let Some(OpAnswer::Range(found)) = answer.ops.last() else { panic!("a range") };
    assert!(found.records.iter().map(|it| it.key_bytes()).eq([name(0), name(30)]));
    assert_eq!((found.count, found.more), (11, true));
}

#[test]
fn a_write_whose_list_finds_no_room_is_refused_and_changes_nothing() {
    let (mut rig, unread) = filled_with_large_values();
    let request =
        txn(vec![Op::RequestPut(put_of(&"other".into(), "v", 0)), Op::RequestRange(range())]);
    assert_eq!(refused(Some(rig.ask(0, request.clone()))), Reject::NoRoom);
    drop(unread);
    assert_eq!(revision(Some(rig.ask(0, request))), 3);
    assert_eq!((rig.machine.held(), rig.machine.shared.answers.held()), (Vec::new(), 0));
}

#[test]
fn a_delete_whose_previous_versions_find_no_room_is_refused_if_its_branch_runs() {
    let (mut rig, mut unread) = filled_with_large_values();
    let delete = pb::DeleteRangeRequest { prev_kv: true, ..delete_many() };
    assert_eq!(refused(Some(rig.ask(0, Request::DeleteRange(delete.clone())))), Reject::NoRoom);
    let first_two = pb::DeleteRangeRequest { range_end: name(2), ..delete.clone() };
    let [success, failure] = [first_two, delete.clone()]
        .map(|delete| vec![pb::RequestOp { request: Some(Op::RequestDeleteRange(delete)) }]);
    rig.ask(0, Request::Txn(pb::TxnRequest { compare: Vec::new(), success, failure }))
        .expect("room");
    // A write may exceed the room that reads have.
    unread.set(limits::ANSWERS_BYTES_MAX);
    assert_eq!(deleted(rig.ask(0, Request::DeleteRange(delete))), (4, 38));
    drop(unread);
    assert_eq!((rig.machine.held(), rig.machine.shared.answers.held()), (Vec::new(), 0));
}

/// A member beside the model.
struct Modelled {
    rig: Rig,
    model: Model,
}

impl Modelled {
    fn new(slice: usize) -> Modelled {
        let mut plan = MachinePlan::new(1, 2, 1);
        (plan.node.read_slice_records, plan.layout.segment_bytes) = (slice, 8 << 20);
        let mut model = Model::new();
        model.txn_ops_max = usize::MAX;
        Modelled { rig: Rig::new(plan), model }
    }

    /// Checks the answer to a request. Returns its number of steps.
    fn check(&mut self, request: Request) -> usize {
        let expected = shown(&self.model.execute(&request));
        let call = self.rig.call(0, request);
        let (reply, steps) = await_reply(&mut self.rig, call);
        assert_eq!(shown(&reply), expected);
        steps
    }
}

fn many_puts(count: usize, lease: i64) -> Vec<Op> {
    let put = |number| put_of(&name(number), &(number * 7 % 100).to_string(), lease);
    (0..count).map(put).map(Op::RequestPut).collect()
}

#[test]
fn a_transaction_is_planned_in_slices() {
    let mut member = Modelled::new(1 << 20);
    let gets = (0..3_000).map(|number| Op::RequestRange(get(&name(number), 0)));
    for request in [txn(many_puts(3_000, 0)), txn(gets.collect())] {
        let steps = member.check(request);
        assert!((12..30).contains(&steps), "two passes of two stages take {steps} steps");
    }
    let mut late_refusal = many_puts(1_500, 0);
    late_refusal.push(Op::RequestPut(put_of(&"other".into(), "v", 9)));
    member.check(txn(late_refusal));
    member.rig.run();
    assert_eq!(member.rig.machine.held(), []);
}

#[test]
fn a_slice_of_a_plan_may_end_anywhere_in_nested_transactions() {
    let (mut member, mut requests) = (Modelled::new(1_000), Requests::new(3));
    for round in 0..300 {
        let Request::Txn(nested) = requests.write(&member.model) else { continue };
        // The frontend would have refused some of them.
        if member.model.would_say(&Request::Txn(nested.clone())).is_err() {
            continue;
        }
        // The slice ends while the nested branches are chosen, or while they are checked.
        let before = [limits::TXN_SLICE_OPS, limits::TXN_SLICE_OPS / 2][round % 2] - round % 9;
        let mut ops = vec![Op::RequestRange(range()); before];
        ops.push(Op::RequestTxn(nested));
        member.check(txn(ops));
    }
    assert!(member.model.revision() > Revision(10));
}

#[test]
fn a_transaction_that_is_planned_when_its_term_ends_is_carried_out_in_the_next() {
    for steps in 1..6 {
        let mut rig = Modelled::new(1_000).rig;
        let call = rig.call(0, txn(many_puts(1_500, 0)));
        (0..steps).for_each(|_| step(&mut rig));
        terms::change_term(&mut rig);
        assert_eq!((revision(rig.reply(call)), rig.machine.held()), (2, Vec::new()));
    }
}

#[test]
fn long_lists_of_a_transaction_are_put_in_order_in_slices() {
    use pb::range_request::{SortOrder, SortTarget};
    let (by_value, descend) = (SortTarget::Value.into(), SortOrder::Descend.into());
    let mut member = Modelled::new(1 << 20);
    member.check(txn(many_puts(3_000, 0)));
    assert!(member.check(txn(vec![Op::RequestRange(range())])) > 3);
    let mut member = Modelled::new(500);
    member.check(txn(many_puts(1_500, 0)));
    let lists = [
        range(),
        pb::RangeRequest { sort_order: descend, limit: 1_200, ..range() },
        pb::RangeRequest { sort_target: by_value, limit: 1_200, keys_only: true, ..range() },
        pb::RangeRequest { sort_target: by_value, sort_order: descend, ..range() },
        pb::RangeRequest { min_mod_revision: 3, ..range() },
        pb::RangeRequest { count_only: true, ..range() },
    ];
    let put = |number| Op::RequestPut(put_of(&name(number), "own", 0));
    let delete =
        Op::RequestDeleteRange(pb::DeleteRangeRequest { range_end: name(50), ..delete_many() });
    for mut ops in [Vec::new(), vec![put(70), put(2_000)], vec![delete, put(80), put(2_001)]] {
        ops.extend(lists.clone().map(Op::RequestRange));
        member.check(txn(ops));
    }
}

#[test]
fn many_keys_of_a_lease_and_many_leases_are_put_in_order_in_slices() {
    let mut rig = Modelled::new(1 << 20).rig;
    for id in 1..=2_500 {
        rig.call(0, Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 5_000 - id, id }));
    }
    rig.ask(0, txn(many_puts(2_500, 7))).expect("the keys are put");
    let call = rig.call(0, Request::LeaseTimeToLive { id: LeaseId(7), keys: true });
    let (Ok(Answer::LeaseTimeToLive { keys, .. }), _) = await_reply(&mut rig, call) else {
        panic!()
    };
    assert!(keys.into_iter().eq((0..2_500).map(name)));
    let call = rig.call(0, Request::LeaseLeases);
    let (Ok(Answer::LeaseLeases { ids, .. }), steps) = await_reply(&mut rig, call) else {
        panic!()
    };
    assert!(steps > 1 && ids.into_iter().eq((1..=2_500).rev().map(LeaseId)));
}

#[test]
fn only_the_slices_of_a_large_operation_stop_the_clock_for_lag() {
    let mut rig = Modelled::new(1_000).rig;
    for (keys, is_large) in [(100, false), (limits::ENTRY_EFFECTS_MAX + 1, true)] {
        ask(&mut rig, txn(many_puts(keys, 0))).expect("the keys are put");
        assert_eq!(rig.machine.shared.store.take_large_slice(), is_large);
    }
}
