//! The orderer without its disk: nothing commits before it is durable, restarts go on, and a term
//! that ends leaves nothing but what is in the log.

mod group;

use super::*;
use crate::base::CoreId;
use crate::base::record::Record;
use crate::base::{LeaseId, Sub};
use crate::wire::call::CallId;

fn config() -> GroupConfig {
    GroupConfig {
        member: MemberId(7),
        voters: vec![MemberId(7)],
        learners: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 1,
        shards: ShardSet::all(2),
        tail_bytes: 0,
        excess_bytes: 0,
        seed: 1,
    }
}

/// A lone member whose disk is moved by hand.
struct Rig {
    orderer: Orderer,
    proposals: Proposals,
    /// Entries that were handed to the disk.
    disk: Vec<Entry>,
    out: OrdererOutput,
    /// Answers that rest on nothing in the log.
    settled: Vec<Prepared>,
}

impl Rig {
    fn recover(disk: Vec<Entry>, hard_state: HardState) -> Rig {
        let place = |key: &[u8]| ShardId(u16::from(key[0] % 2));
        let orderer = Orderer::recover(&config(), hard_state, Base::START, disk.clone(), place);
        let mut rig = Rig {
            orderer: orderer.expect("well-formed entries"),
            proposals: Proposals::new(Revision::EMPTY, EntrySizes::default()),
            disk,
            out: OrdererOutput::default(),
            settled: Vec::new(),
        };
        rig.orderer.campaign(&mut rig.out);
        rig
    }

    /// A member that leads over an empty store and has written its first entry.
    fn opened() -> Rig {
        let mut rig = Rig::recover(Vec::new(), HardState::default());
        assert_eq!(rig.write(), 1);
        assert!(rig.disk[0].chunks.is_empty(), "a new leader's entry");
        let hard_state = rig.orderer.hard_state();
        assert_eq!((hard_state.term, hard_state.vote), (Term(2), 7));
        assert!(rig.out.committed.is_empty());
        rig.persist(1);
        assert_eq!(rig.out.committed.drain(..).count(), 1);
        rig
    }

    /// Hands all that waits to the disk. The index of the last entry.
    fn write(&mut self) -> u64 {
        let mut unchanged = Vec::new();
        while let Some(draft) = self.proposals.next(&mut unchanged) {
            self.settled.extend(self.orderer.attach(std::mem::take(&mut unchanged)));
            self.orderer.propose(draft, &mut self.out).expect("raft takes it");
        }
        self.settled.extend(self.orderer.attach(unchanged));
        self.disk.extend(std::iter::from_fn(|| self.orderer.unwritten().take()));
        self.disk.last().map_or(0, |last| last.index.0)
    }

    fn persist(&mut self, index: u64) {
        let hard_state = self.orderer.hard_state();
        self.orderer.persisted(RaftIndex(index), &hard_state, &mut self.out);
    }
}

fn put(revision: i64, key: &[u8]) -> Proposal {
    let record = Record::tombstone(key, Revision(revision), Sub(0));
    let effect = placed(Effect::Record(Arc::new(record)), |key| ShardId(u16::from(key[0] % 2)));
    let bytes = effect.effect.log_len();
    let (place, effects) = (LogOrder::At(Revision(revision)), vec![effect]);
    let answer = Some(answer(revision as u32));
    Proposal { place, effects, bytes, credit: 10, answer }
}

fn answer(call: u32) -> Prepared {
    let call = CallId { connection: 0, call };
    Prepared {
        reply_to: ReplyTo::Client { core: CoreId(0), call },
        reply: Err(Reject::KeyNotFound),
        pruned: None,
    }
}

fn barrier(call: u32) -> Proposal {
    Proposal::barrier(answer(call), Revision(0))
}

fn calls(answers: &[Prepared]) -> Vec<u32> {
    let number = |prepared: &Prepared| match prepared.reply_to {
        ReplyTo::Client { call, .. } => call.call,
        other => panic!("{other:?} is no client"),
    };
    answers.iter().map(number).collect()
}

#[test]
fn what_waits_becomes_one_entry_and_commits_once_durable() {
    let mut rig = Rig::opened();
    for revision in [3, 2, 4] {
        rig.proposals.offer(put(revision, b"a"));
    }
    assert_eq!((rig.write(), rig.disk[1].chunks.len()), (2, 4));
    rig.orderer.tick(&mut rig.out);
    assert!(rig.out.committed.is_empty(), "committed before it was durable");
    rig.persist(2);
    let batch = &rig.out.committed[0].batch;
    assert_eq!((batch.before, batch.last), (Revision(1), Revision(4)));
    assert_eq!(batch.effects.len(), 3);
}

#[test]
fn several_entries_in_flight_commit_by_the_durable_prefix() {
    let mut rig = Rig::opened();
    for revision in 2..6 {
        rig.proposals.offer(put(revision, b"b"));
        rig.write();
    }
    rig.persist(3);
    assert_eq!(rig.out.committed.len(), 2);
    rig.persist(5);
    let revisions: Vec<i64> = rig.out.committed.iter().map(|one| one.batch.last.0).collect();
    assert_eq!(revisions, [2, 3, 4, 5]);
}

#[test]
fn barriers_ride_with_the_newest_entry_or_settle_at_once() {
    let mut rig = Rig::opened();
    rig.proposals.offer(barrier(1));
    rig.write();
    assert_eq!(calls(&rig.settled), [1], "nothing is in flight");
    rig.proposals.offer(put(2, b"a"));
    rig.write();
    rig.proposals.offer(barrier(3));
    rig.write();
    assert_eq!(rig.settled.len(), 1, "the barrier waits for the write");
    rig.persist(2);
    assert_eq!(calls(&rig.out.committed[0].answers), [2, 3]);
}

#[test]
fn an_operation_larger_than_an_entry_takes_effect_with_its_last_piece() {
    let mut rig = Rig::opened();
    let key = vec![b'a'; 1 << 19];
    let mut big = put(2, &key);
    for sub in 1..7 {
        let record = Record::tombstone(&key, Revision(2), Sub(sub));
        big.effects.push(placed(Effect::Record(Arc::new(record)), |_| ShardId(0)));
    }
    big.bytes = big.effects.iter().map(|placed| placed.effect.log_len()).sum();
    rig.proposals.offer(put(3, b"b"));
    rig.proposals.offer(big);
    let last = rig.write();
    assert!(last > 4, "{last}");
    for index in 2..last - 1 {
        rig.persist(index);
        assert!(rig.out.committed.is_empty());
    }
    rig.persist(last);
    assert_eq!(rig.out.committed.len(), 2);
    assert_eq!(rig.out.committed[0].batch.effects.len(), 7);
    assert_eq!(rig.out.committed[1].batch.last, Revision(3));
}

#[test]
fn a_restart_commits_the_durable_log_and_leads_a_new_term() {
    let mut rig = Rig::opened();
    rig.proposals.offer(put(2, b"a"));
    rig.write();
    let grant = placed(Effect::Grant { id: LeaseId(5), ttl_s: 9 }, |_| ShardId(0));
    let (place, effects) = (LogOrder::After(Revision(2)), vec![grant]);
    rig.proposals.offer(Proposal { place, bytes: 17, credit: 0, effects, answer: None });
    rig.write();
    let mut again = Rig::recover(rig.disk, rig.orderer.hard_state());
    assert_eq!(again.orderer.term(), Term(3));
    assert!(again.out.committed.len() <= 1, "nothing but what the log proves is committed");
    assert_eq!(again.write(), 4);
    again.persist(4);
    let shapes: Vec<(u64, usize, i64)> = again
        .out
        .committed
        .iter()
        .map(|one| (one.batch.index.0, one.batch.effects.len(), one.batch.last.0))
        .collect();
    assert_eq!(shapes, [(1, 0, 1), (2, 1, 2), (3, 1, 2), (4, 0, 2)]);
    assert_eq!(again.out.committed[2].batch.shards, ShardSet::all(2));
}

#[test]
fn a_term_that_ends_loses_what_is_not_in_the_log_and_nothing_else() {
    let mut rig = Rig::opened();
    rig.proposals.offer(put(2, b"a"));
    rig.write();
    rig.proposals.offer(barrier(100));
    rig.write();
    rig.proposals.offer(put(3, b"a"));
    // Revision 4 has not arrived.
    rig.proposals.offer(put(5, b"a"));
    rig.orderer.step_down(&mut rig.out);
    assert_eq!(rig.orderer.leading(), None);
    rig.orderer.abandon_unchanged(&mut rig.out);
    assert_eq!(calls(&rig.out.refused), [100], "it read what may never be committed");
    let proposals =
        std::mem::replace(&mut rig.proposals, Proposals::new(Revision(2), EntrySizes::default()));
    let (lost, credit) = proposals.abandon(&Default::default());
    assert_eq!((calls(&lost), credit), (vec![3, 5], 20));
    // A lone voter campaigns once its log is durable, not before.
    rig.orderer.campaign(&mut rig.out);
    (0..50).for_each(|_| rig.orderer.tick(&mut rig.out));
    rig.orderer.campaign_if_due(false, &mut rig.out);
    assert_eq!(rig.orderer.leading(), None);
    rig.persist(2);
    assert!(rig.out.committed.is_empty(), "no leader has committed it");
    (0..50).for_each(|_| rig.orderer.tick(&mut rig.out));
    rig.orderer.campaign_if_due(false, &mut rig.out);
    assert_eq!(rig.orderer.leading(), Some(Term(3)));
    assert_eq!(rig.write(), 3);
    rig.persist(3);
    let answers: Vec<u32> =
        rig.out.committed.iter().flat_map(|committed| calls(&committed.answers)).collect();
    assert_eq!((rig.out.committed.len(), answers), (2, vec![2]));
}

#[test]
fn recovery_refuses_a_state_that_cannot_be_replayed() {
    let mut rig = Rig::opened();
    rig.proposals.offer(put(2, b"a"));
    let stored = HardState { commit: RaftIndex(rig.write()), ..rig.orderer.hard_state() };
    let recovers = |config: GroupConfig, hard_state, base| {
        Orderer::recover(&config, hard_state, base, rig.disk.clone(), |_| ShardId(0)).is_ok()
    };
    assert!(recovers(config(), stored, Base::START));
    assert!(!recovers(config(), stored, Base { revision: Revision(5), ..Base::START }));
    assert!(!recovers(config(), HardState { term: Term(u64::MAX), ..stored }, Base::START));
    let no_voter = GroupConfig { voters: Vec::new(), learners: vec![MemberId(7)], ..config() };
    assert!(!recovers(no_voter, stored, Base::START));
}
