//! A log without space for another segment.

use super::*;

fn alarm(rig: &mut Rig, action: pb::alarm_request::AlarmAction) -> usize {
    let member_id = u64::from(action != pb::alarm_request::AlarmAction::Get);
    let (action, alarm) = (action.into(), pb::AlarmType::Nospace.into());
    let request = Request::Alarm(pb::AlarmRequest { action, member_id, alarm });
    match rig.ask(0, request) {
        Ok(Answer::Alarm { alarms, .. }) => alarms.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_alarm_that_is_disarmed_while_the_log_waits_for_its_checkpoint_stays_so() {
    use pb::alarm_request::AlarmAction::{Deactivate, Get};
    let mut plan = MachinePlan::new(1, 1, 1);
    // With room for the alarm after what fills it.
    plan.layout.segment_bytes = 8 << 20;
    let mut rig = Rig::new(plan);
    let value = "x".repeat(1 << 20);
    let key = rig.key(0, 0);
    (rig.is_full, rig.pages_wait) = (true, true);
    let refused = |rig: &mut Rig| {
        let puts = (0..100).map(|_| {
            rig.now = rig.now.plus_ms(limits::LOG_SPACE_RETRY_MS);
            rig.ask(0, put(&key, &value))
        });
        puts.filter_map(Result::err).next()
    };
    assert_eq!(refused(&mut rig), Some(Reject::NoSpace));
    assert_eq!((alarm(&mut rig, Get), alarm(&mut rig, Deactivate)), (1, 1));
    for _ in 0..5 {
        rig.now = rig.now.plus_ms(limits::LOG_SPACE_RETRY_MS);
        rig.run();
        assert_eq!(alarm(&mut rig, Get), 0, "nothing has changed since it was disarmed");
    }
    // The checkpoint makes segments free. When they are full again, that is new.
    rig.pages_wait = false;
    for _ in 0..3 {
        rig.now = rig.now.plus_ms(limits::LOG_SPACE_RETRY_MS);
        rig.run();
    }
    assert!(rig.ask(0, put(&key, "small")).is_ok());
    assert_eq!(alarm(&mut rig, Get), 0);
    rig.pages_wait = true;
    assert_eq!(refused(&mut rig), Some(Reject::NoSpace));
}

#[test]
fn an_operation_that_fills_the_log_goes_on_when_there_is_space_again() {
    let mut plan = MachinePlan::new(1, 1, 1);
    plan.layout.segment_bytes = 8 * 4096;
    plan.node.entry_sizes.entry_effects_max = 1;
    let mut rig = Rig::new(plan);
    let keys: Vec<Bytes> = (0..100).map(|number| rig.key(0, number)).collect();
    rig.is_full = true;
    let call = rig.call(0, puts(&keys.iter().collect::<Vec<_>>(), "v"));
    rig.run();
    // No checkpoint makes a segment free: the operation is not whole.
    rig.pass(1_500);
    rig.run();
    rig.is_full = false;
    for _ in 0..5 {
        rig.pass(1_000);
        rig.run();
    }
    assert_eq!(rig.machine.halted, None);
    assert_eq!(revision(rig.reply(call)), 2);
}
