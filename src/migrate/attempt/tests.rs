//! What the operator is told. `sim/migration/` has the faults.

use super::*;
use crate::base::members::Member;

/// Three members with a log that all of them read at once, and shells that answer at once.
struct Movers {
    all: Vec<MoveAttempt>,
    now: Tick,
    index: u64,
    /// The digest with which each prepares. `None`: it never gets there.
    digests: [Option<u64>; 3],
    rehearsals: [Result<(), String>; 3],
    peer_stage: PeerStage,
    /// The members that run.
    running: usize,
    /// Whether an operator waits on the first member.
    is_requested: bool,
    refusal: Option<String>,
    switched: usize,
}

fn attempt(id: u64, attempt: u64) -> MoveAttempt {
    let member = |id| (MemberId(id), Member { name: format!("m{id}"), ..Member::default() });
    let (own, members) = (MemberId(id), Members::founding([1, 2, 3].map(member)));
    let etcd_version = "3.6.1".to_owned();
    MoveAttempt::new(
        Tick(1),
        AttemptSettings { own, attempt, members, etcd_version, election_ms: 1 },
    )
}

impl Movers {
    fn new() -> Movers {
        let mut movers = Movers {
            all: (1..=3).map(|id| attempt(id, 10 * id)).collect(),
            now: Tick(1),
            index: 0,
            digests: [Some(7); 3],
            rehearsals: [Ok(()), Ok(()), Ok(())],
            peer_stage: PeerStage::Etcd,
            running: 3,
            is_requested: false,
            refusal: None,
            switched: 0,
        };
        movers.run(2);
        movers
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..4 * seconds {
            self.now = self.now.plus_ms(250);
            for at in 0..self.running {
                self.feed(at, AttemptInput::Tick { is_requested: self.is_requested && at == 0 });
            }
        }
    }

    fn feed(&mut self, at: usize, input: AttemptInput) {
        let (mut out, index, revision) = (Vec::new(), RaftIndex(self.index), Revision(5));
        self.all[at].step(self.now, input, &mut out);
        for output in out {
            let answer = match output {
                AttemptOutput::WriteNote(note) => {
                    self.index += 1;
                    for reader in 0..self.running {
                        let note = Note::read(&note.key()).expect("a note");
                        let at = RaftIndex(self.index);
                        self.feed(reader, AttemptInput::NoteTranslated { at, revision, note });
                    }
                    AttemptInput::NoteWritten { number: note.number, revision: Ok(revision) }
                }
                AttemptOutput::Work(StoreWork::Import) => AttemptInput::Imported,
                AttemptOutput::Work(StoreWork::Compare) => {
                    AttemptInput::Compared(MoveComparison::Equal)
                }
                AttemptOutput::Work(StoreWork::Prepare) => match self.digests[at] {
                    Some(digest) => AttemptInput::Prepared { at: index, digest },
                    None => continue,
                },
                AttemptOutput::Rehearse => AttemptInput::Rehearsed(self.rehearsals[at].clone()),
                AttemptOutput::Probe(id, _) => AttemptInput::Probed(id, self.peer_stage.clone()),
                AttemptOutput::Claim => AttemptInput::Claimed(self.is_requested),
                other => {
                    self.switched += usize::from(other == AttemptOutput::Work(StoreWork::Switch));
                    if let (AttemptOutput::Refuse(why), 0) = (other, at) {
                        (self.refusal, self.is_requested) = (Some(why), false);
                    }
                    continue;
                }
            };
            self.feed(at, answer);
        }
    }

    /// Asks for the switch. Returns why it has not happened within this time.
    fn switch(&mut self, seconds: u64) -> Option<String> {
        self.is_requested = true;
        self.run(seconds);
        assert_eq!(self.switched, if self.refusal.is_some() { 0 } else { 3 });
        self.refusal.take()
    }

    fn status(&self) -> String {
        self.all[0].report(self.now).to_string()
    }
}

#[test]
fn all_switch_when_the_operator_asks_one_and_not_before() {
    let mut movers = Movers::new();
    movers.run(100);
    let ready = "etcd 3.6.1 serves; all members are ready for --switch\n  m1  ready, lag 0.0 s\n";
    assert!(movers.status().starts_with(ready) && movers.switched == 0, "{}", movers.status());
    assert_eq!(movers.switch(3), None);
}

#[test]
fn a_silent_member_is_told_from_a_dead_one() {
    let mut movers = Movers::new();
    movers.running = 2;
    movers.run(13);
    assert!(movers.status().contains("m3  reports nothing: swap it"), "{}", movers.status());
    assert_eq!(movers.switch(11).as_deref(), Some("not ready: m3"));
    movers.peer_stage = PeerStage::Absent("refused".to_owned());
    movers.run(31);
    assert!(movers.status().contains("m3  does not answer: refused"), "{}", movers.status());
    let blocked = "m1  cannot switch: Ringbolt cannot reach m2 at its peer URL: refused";
    assert!(movers.status().contains(blocked), "{}", movers.status());
}

#[test]
fn a_member_that_was_probed_during_its_swap_is_not_called_unreachable() {
    let mut movers = Movers::new();
    (movers.running, movers.peer_stage) = (2, PeerStage::Absent("refused".to_owned()));
    movers.run(13);
    let refused = AttemptInput::Probed(MemberId(3), movers.peer_stage.clone());
    movers.peer_stage = PeerStage::Etcd;
    movers.run(31);
    movers.feed(0, refused);
    (movers.all[2], movers.running) = (attempt(3, 31), 3);
    movers.feed(2, AttemptInput::Tick { is_requested: false });
    assert!(!movers.status().contains("cannot switch"), "{}", movers.status());
}

#[test]
fn a_late_or_different_member_ends_the_round_and_the_next_one_can_succeed() {
    for (digest, expected) in [(None, "within a minute: m3"), (Some(8), "m3 have different data")] {
        let mut movers = Movers::new();
        movers.digests[2] = digest;
        assert!(movers.switch(62).expect("a refusal").contains(expected));
        movers.digests[2] = Some(7);
        assert_eq!(movers.switch(3), None);
    }
}

#[test]
fn a_failed_rehearsal_ends_the_round_and_shows_on_all_members() {
    let mut movers = Movers::new();
    movers.rehearsals[2] = Err("no hard links\x1b".to_owned());
    assert_eq!(movers.switch(3).as_deref(), Some("m3 has given up: see its log"));
    assert!(movers.status().ends_with("m3  cannot switch: no hard links\n"), "{}", movers.status());
    movers.rehearsals[2] = Ok(());
    assert_eq!(movers.switch(6), None);
}

#[test]
fn orders_for_an_earlier_attempt_have_no_effect() {
    let mut movers = Movers::new();
    movers.all[2] = attempt(3, 31);
    assert_eq!(movers.switch(2).as_deref(), Some("m3 has begun again"));
}

#[test]
fn notes_of_the_last_release_are_read() {
    let key = br#"/ringbolt/move/{"member":1,"attempt":2,"number":3,"stage":"Ready","order":null}"#;
    assert_eq!(Note::read(key).map(|note| (note.stage, note.lag)), Some((MoveStage::Ready, None)));
}
