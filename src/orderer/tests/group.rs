//! Several members whose disks and messages are moved by hand: interleavings that a rule of the log
//! forbids. Each test fails without its rule.

use std::collections::BTreeMap;

use super::super::*;
use super::{answer, calls, put};
use crate::base::MemberId;

/// A member with its disk.
struct Member {
    orderer: Orderer,
    proposals: Proposals,
    out: OrdererOutput,
    /// Writes that are not done: the last entry of each, and the hard state that it carries.
    writing: VecDeque<(RaftIndex, HardState)>,
    durable: (RaftIndex, HardState),
}

struct Group {
    members: BTreeMap<u64, Member>,
}

impl Group {
    /// A group whose first member leads and has written one put, answered as call 2.
    fn new(count: u64) -> Group {
        let voters: Vec<u64> = (1..=count).collect();
        let member = |id: u64| {
            let config = GroupConfig {
                member: MemberId(id),
                voters: voters.iter().copied().map(MemberId).collect(),
                learners: Vec::new(),
                tail_bytes: 1 << 20,
                excess_bytes: 64 << 20,
                seed: id,
                ..super::config()
            };
            let place = |_: &[u8]| ShardId(0);
            let orderer =
                Orderer::recover(&config, HardState::default(), Base::START, Vec::new(), place);
            let member = Member {
                orderer: orderer.expect("an empty log"),
                proposals: Proposals::new(Revision::EMPTY, EntrySizes::default()),
                out: OrdererOutput::default(),
                writing: VecDeque::new(),
                durable: (RaftIndex(0), HardState::default()),
            };
            (id, member)
        };
        let mut group = Group { members: voters.iter().map(|id| member(*id)).collect() };
        group.elect(1, &voters);
        group.write(1, 2);
        group.lead(1, &voters);
        assert_eq!(group.answered(1), [2]);
        group
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    /// Evaluates a put at a leader and hands it to the disk.
    fn write(&mut self, id: u64, revision: i64) {
        let member = self.member(id);
        member.proposals.offer(put(revision, b"a"));
        let draft = member.proposals.next(&mut Vec::new()).expect("a put");
        member.orderer.propose(draft, &mut member.out).expect("raft takes it");
        self.begin_write(id);
    }

    /// Hands all that waits to the disk.
    fn begin_write(&mut self, id: u64) {
        let member = self.member(id);
        let mut last = None;
        while let Some(entry) = member.orderer.unwritten().take() {
            last = Some(entry.index);
            // The log truncates when it seals an entry that replaces others.
            member.durable.0 = member.durable.0.min(RaftIndex(entry.index.0 - 1));
        }
        let hard_state = member.orderer.hard_state();
        let carried = member.writing.back().map_or(member.durable.1, |(_, carried)| *carried);
        if last.is_some() || !carried.covers(&hard_state) {
            member.writing.push_back((last.unwrap_or(RaftIndex(0)), hard_state));
        }
    }

    /// Ends the oldest write.
    fn end_write(&mut self, id: u64) {
        let member = self.member(id);
        let (last, hard_state) = member.writing.pop_front().expect("a write under way");
        member.durable = (member.durable.0.max(last), hard_state);
        member.orderer.persisted(member.durable.0, &hard_state, &mut member.out);
    }

    /// Delivers the messages from one member to another. How many there were.
    fn deliver(&mut self, from: u64, to: u64) -> usize {
        let mut sent = Vec::new();
        self.member(from).out.messages.retain(|message| {
            let is_for = message.to == MemberId(to);
            sent.extend(is_for.then(|| message.clone()));
            !is_for
        });
        let count = sent.len();
        let member = self.member(to);
        sent.into_iter().for_each(|message| member.orderer.receive(message, &mut member.out));
        // What needs no write is done at once.
        let (index, hard_state) = member.durable;
        member.orderer.persisted(index, &hard_state, &mut member.out);
        count
    }

    /// Moves messages and disks of these members until nothing is under way among them.
    fn settle(&mut self, members: &[u64]) {
        self.settle_until(members, |_| false);
    }

    /// The same, until something holds.
    fn settle_until(&mut self, members: &[u64], mut holds: impl FnMut(&mut Group) -> bool) {
        loop {
            let mut moved = 0;
            for id in members {
                if holds(self) {
                    return;
                }
                self.begin_write(*id);
                while !self.member(*id).writing.is_empty() {
                    self.end_write(*id);
                    self.begin_write(*id);
                    moved += 1;
                }
                moved += members.iter().map(|to| self.deliver(*id, *to)).sum::<usize>();
            }
            if moved == 0 {
                return;
            }
        }
    }

    /// Has a member win an election among these voters, who have heard of no other leader for long.
    /// Its first entry reaches no member yet.
    fn elect(&mut self, id: u64, voters: &[u64]) {
        for voter in voters {
            let member = self.member(*voter);
            (0..10).for_each(|_| member.orderer.tick(&mut member.out));
            member.out.messages.clear();
        }
        // The first try may only tell it of a newer term.
        for _ in 0..2 {
            let member = self.member(id);
            if member.orderer.leading().is_none() {
                member.orderer.campaign(&mut member.out);
                member.orderer.persisted(member.durable.0, &member.durable.1, &mut member.out);
                self.settle_until(voters, |group| group.member(id).orderer.leading().is_some());
            }
        }
        assert!(self.member(id).orderer.leading().is_some(), "member {id} does not lead");
        self.member(id).out.messages.clear();
    }

    /// A leader looks after its followers.
    fn lead(&mut self, id: u64, members: &[u64]) {
        for _ in 0..3 {
            let leader = self.member(id);
            leader.orderer.tick(&mut leader.out);
            self.settle(members);
        }
    }

    /// Calls whose entries a member has committed.
    fn answered(&mut self, id: u64) -> Vec<u32> {
        let committed = self.member(id).out.committed.drain(..);
        committed.flat_map(|committed| calls(&committed.answers)).collect()
    }

    fn refused(&mut self, id: u64) -> Vec<u32> {
        calls(&std::mem::take(&mut self.member(id).out.refused))
    }
}

/// What the leader sends when the second member asks for a round.
fn after_question(group: &mut Group, change: fn(&mut Message)) -> Vec<MessageKind> {
    let follower = group.member(2);
    follower.orderer.read_index(7, &mut follower.out);
    follower.out.messages.iter_mut().for_each(change);
    group.deliver(2, 1);
    group.member(1).out.messages.iter().map(|message| message.kind).collect()
}

#[test]
fn the_question_of_one_voter_among_three_is_answered_at_once() {
    let mut group = Group::new(3);
    assert_eq!(after_question(&mut group, |_| ()), [MessageKind::ReadIndexResponse]);
    group.deliver(1, 2);
    let committed = group.member(1).orderer.commit_index();
    assert_eq!(group.member(2).out.confirmed, [(7, committed)]);

    let leader = group.member(1);
    leader.orderer.read_index(8, &mut leader.out);
    assert_eq!(leader.out.confirmed, [], "the leader's own round needs no other member");
}

#[test]
fn any_other_question_waits_for_heartbeats() {
    let heartbeats = |count| vec![MessageKind::Heartbeat; count];
    assert_eq!(after_question(&mut Group::new(4), |_| ()), heartbeats(3));
    let without_term = |message: &mut Message| message.log_term = Term(0);
    assert_eq!(after_question(&mut Group::new(3), without_term), heartbeats(2));

    let mut group = Group::new(3);
    let (voters, learners) = ([1, 3].map(MemberId).into(), [MemberId(2)].into());
    group.member(1).orderer.driver.set_members(voters, learners).expect("voters");
    assert_eq!(after_question(&mut group, |_| ()), heartbeats(2), "a learner counts");
}

#[test]
fn an_acknowledgement_does_not_overtake_its_entry() {
    let mut group = Group::new(3);
    group.write(1, 3);
    let last = group.member(1).orderer.last_index();
    group.deliver(1, 2);
    group.begin_write(2);
    // While the second member writes, a heartbeat and the leader's next look at it arrive.
    let leader = group.member(1);
    leader.orderer.tick(&mut leader.out);
    group.deliver(1, 2);
    group.deliver(2, 1);
    let leader = group.member(1);
    leader.orderer.tick(&mut leader.out);
    group.deliver(1, 2);
    let acknowledges = |member: &mut Member| {
        let is_it = |message: &Message| {
            message.kind == MessageKind::AppendResponse && message.index >= last
        };
        member.out.messages.iter().any(is_it)
    };
    assert!(!acknowledges(group.member(2)), "the entry is not on its disk");
    group.end_write(2);
    assert!(acknowledges(group.member(2)));
}

#[test]
fn a_vote_leaves_once_it_is_on_disk() {
    let mut group = Group::new(3);
    for id in [2, 3] {
        let member = group.member(id);
        (0..10).for_each(|_| member.orderer.tick(&mut member.out));
        member.out.messages.clear();
    }
    let candidate = group.member(2);
    candidate.orderer.campaign(&mut candidate.out);
    candidate.orderer.persisted(candidate.durable.0, &candidate.durable.1, &mut candidate.out);
    // Whether it could win is asked first, and costs no write.
    group.deliver(2, 3);
    group.deliver(3, 2);
    group.begin_write(2);
    group.end_write(2);
    group.deliver(2, 3);
    let voted = |member: &mut Member| {
        member.out.messages.iter().any(|message| message.kind == MessageKind::VoteResponse)
    };
    assert_eq!(group.member(3).orderer.hard_state().vote, 2);
    assert!(!voted(group.member(3)), "a crash would make it forget this vote");
    group.begin_write(3);
    group.end_write(3);
    assert!(voted(group.member(3)));
}

#[test]
fn a_replaced_write_is_refused_once_another_one_stands_in_its_place() {
    let mut group = Group::new(3);
    // Of this put no other member hears.
    group.write(1, 3);
    group.member(1).out.messages.clear();
    group.elect(2, &[2, 3]);
    group.lead(2, &[1, 2, 3]);
    assert_eq!((group.answered(1), group.refused(1)), (vec![], vec![3]));
    let [one, two] = [1, 2].map(|id| {
        let orderer = &group.member(id).orderer;
        (orderer.last_index(), orderer.commit_index())
    });
    assert_eq!(one, two);
}

#[test]
fn a_write_that_was_replaced_may_be_committed_later() {
    let mut group = Group::new(5);
    // The put is on the disks of the first and the second member.
    group.write(1, 3);
    group.deliver(1, 2);
    group.member(1).out.messages.clear();
    group.begin_write(2);
    group.end_write(2);
    group.member(2).out.messages.clear();
    // The third leads, replaces the entry on the first alone, and dies.
    group.elect(3, &[3, 4, 5]);
    group.lead(3, &[1, 3]);
    assert!(group.member(1).orderer.term() > group.member(2).orderer.term());
    assert!(group.refused(1).is_empty(), "nothing is committed in its place yet");
    // The second leads, and its log has the put.
    group.elect(2, &[2, 4, 5]);
    group.lead(2, &[1, 2, 4, 5]);
    assert_eq!((group.answered(1), group.refused(1)), (vec![3], vec![]));
}

#[test]
fn an_answer_that_changes_nothing_ends_with_its_term() {
    let mut group = Group::new(3);
    group.write(1, 3);
    let leader = group.member(1);
    assert!(leader.orderer.attach(vec![answer(9)]).is_empty(), "a write is in flight");
    leader.orderer.step_down(&mut leader.out);
    leader.orderer.abandon_unchanged(&mut leader.out);
    assert_eq!(group.refused(1), [9]);
}
