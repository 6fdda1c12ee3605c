use super::*;
use crate::base::members::Member;

/// Three members, and a log that all of them read at once.
struct Movers {
    all: Vec<LiveMove>,
    now: Tick,
    index: u64,
    /// The digest with which each prepares. `None`: it never gets there.
    digests: [Option<u64>; 3],
    /// The members that write notes.
    writers: usize,
}

fn ready(id: u64, attempt: u64) -> LiveMove {
    let member = |id| (MemberId(id), Member { name: format!("m{id}"), ..Member::default() });
    let mut plan = LiveMove::new(MemberId(id), attempt, Members::founding([1, 2, 3].map(member)));
    plan.set_stage(MoveStage::Ready);
    plan
}

impl Movers {
    fn new() -> Movers {
        let all = (1..=3).map(|id| ready(id, 10 * id)).collect();
        let mut movers = Movers { all, now: Tick(1), index: 0, digests: [Some(7); 3], writers: 3 };
        movers.run(1);
        movers
    }

    /// Returns which members switch.
    fn run(&mut self, seconds: u64) -> Vec<bool> {
        for _ in 0..4 * seconds {
            self.now = self.now.plus_ms(250);
            for writer in 0..self.writers {
                let key = self.all[writer].next_note(self.now).key();
                self.index += 1;
                for (plan, digest) in self.all.iter_mut().zip(self.digests) {
                    let (note, at) = (Note::read(&key).expect("a note"), RaftIndex(self.index));
                    plan.on_note((at, Revision(5)), note, self.now).expect("equal revisions");
                    plan.round_at().zip(digest).inspect(|(at, it)| plan.on_prepared(*at, *it));
                }
            }
        }
        self.all.iter().map(LiveMove::is_switching).collect()
    }

    fn failure(&mut self) -> String {
        self.all[0].take_failure().expect("a failure")
    }
}

#[test]
fn all_switch_when_the_operator_asks_one_and_not_before() {
    let mut movers = Movers::new();
    assert_eq!(movers.run(100), [false; 3]);
    assert_eq!(movers.all[1].status(movers.now).waits_for, [""; 0]);
    movers.all[1].ask();
    assert_eq!(movers.run(2), [true; 3]);
}

#[test]
fn a_silent_member_is_named_and_the_request_does_not_wait_for_it() {
    let mut movers = Movers::new();
    movers.writers = 2;
    movers.run(11);
    assert_eq!(movers.all[0].status(movers.now).waits_for, ["m3"]);
    assert_eq!(movers.all[0].silent(), [MemberId(3)]);
    movers.all[0].ask();
    movers.run(1);
    assert_eq!(movers.failure(), "not ready: m3");
    movers.writers = 3;
    assert_eq!(movers.run(20), [false; 3]);
}

#[test]
fn a_late_or_different_member_ends_the_round_and_the_next_one_can_succeed() {
    for (digest, expected) in [(None, "within a minute: m3"), (Some(8), "m3 have different data")] {
        let mut movers = Movers::new();
        movers.digests[2] = digest;
        movers.all[0].ask();
        assert_eq!(movers.run(75), [false; 3]);
        assert!(movers.failure().contains(expected));
        movers.digests[2] = Some(7);
        movers.all[0].ask();
        assert_eq!(movers.run(2), [true; 3]);
    }
}

#[test]
fn orders_for_an_earlier_attempt_have_no_effect() {
    let mut movers = Movers::new();
    movers.all[0].ask();
    movers.all[2] = ready(3, 31);
    assert_eq!(movers.run(2), [false; 3]);
    assert_eq!((movers.failure(), movers.all[2].round_at()), ("m3 has begun again".into(), None));
}

#[test]
fn the_rest_follows_a_member_that_has_crossed_but_only_together() {
    let mut movers = Movers::new();
    movers.writers = 1;
    movers.run(11);
    movers.all[..2].iter_mut().for_each(|plan| plan.on_crossed(MemberId(3)));
    assert_eq!(movers.run(100), [false; 3]);
    movers.writers = 2;
    assert_eq!(movers.run(2), [true, true, false]);
}

#[test]
fn another_revision_than_etcds_is_noticed_in_either_order() {
    let (mut plan, at) = (ready(1, 1), (RaftIndex(1), Revision(5)));
    let [first, second] = [(); 2].map(|()| plan.next_note(Tick(1)));
    assert_eq!(plan.on_revision(0, Revision(6)), Ok(()));
    assert!(plan.on_note(at, first, Tick(2)).is_err());
    assert_eq!(plan.on_note(at, second, Tick(2)), Ok(()));
    assert!(plan.on_revision(1, Revision(6)).is_err());
}
