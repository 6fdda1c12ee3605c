//! The test plays the peers of one member, and sends it messages that are well framed but wrong,
//! duplicated or out of place. The member may drop them or stop with an error. It must not panic.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ringbolt::base::effect::Effect;
use ringbolt::base::log::Entry;
use ringbolt::base::prng::Prng;
use ringbolt::base::record::{PutFields, Record};
use ringbolt::base::reject::Reject;
use ringbolt::base::{LeaseId, MemberId, RaftIndex, Revision, Sub, Term};
use ringbolt::node::{FollowerReport, ForwardedCall, LeaderReport, PeerMessage, Stop, Warrant};
use ringbolt::orderer::{Descriptor, Message, MessageKind as Kind};
use ringbolt::peers::{FrameDecoder, PeerFrame, encode};
use ringbolt::sim::group::Script;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::wire::auth::{AuthRequest, Caller};
use ringbolt::wire::call::{Answer, MemberRequest, Request, TxnAnswer};
use ringbolt::wire::etcdserverpb as pb;

use super::bad_days::{fill, short_memory};
use super::interleavings::{get, put, write};
use crate::seeds;

/// Each request of raft with its response.
const EXCHANGES: [[Kind; 2]; 6] = [
    [Kind::Append, Kind::AppendResponse],
    [Kind::Vote, Kind::VoteResponse],
    [Kind::PreVote, Kind::PreVoteResponse],
    [Kind::Heartbeat, Kind::HeartbeatResponse],
    [Kind::ReadIndex, Kind::ReadIndexResponse],
    [Kind::TimeoutNow, Kind::Vote],
];

/// The peers of the member at `at`.
struct MockPeers {
    group: Script,
    at: usize,
    prng: Prng,
    /// What the member sent during the last delivery.
    received: Vec<(MemberId, PeerMessage)>,
}

impl MockPeers {
    fn new(mut group: Script, at: usize, seed: u64) -> MockPeers {
        group.detach(at);
        MockPeers { group, at, prng: Prng::new(seed), received: Vec::new() }
    }

    /// Delivers those frames that the decoder accepts, all in one step.
    fn deliver(&mut self, frames: &[(MemberId, BytesMut)], ms: u64) -> Result<(), Stop> {
        let decoded = frames.iter().filter_map(|(from, bytes)| {
            let mut decoder = FrameDecoder::new(*from, self.group.id(self.at));
            decoder.buffer().extend_from_slice(bytes);
            let Ok(Some(PeerFrame::Message(message))) = decoder.take() else { return None };
            Some((*from, message))
        });
        self.received = self.group.feed(self.at, decoded.collect(), ms)?;
        Ok(())
    }

    fn send_raft(&mut self, message: Message) -> Result<(), Stop> {
        self.deliver(&[(message.from, frame(PeerMessage::Raft(message)))], 1)
    }

    /// A message that agrees with the member's term and log.
    fn raft(&self, kind: Kind, from: MemberId) -> Message {
        let replica = self.group.replica(self.at);
        let (term, index) = (replica.leader().1, replica.last_index());
        let log_term = replica.stored_term(index).unwrap_or(term);
        Message {
            kind,
            from,
            to: self.group.id(self.at),
            term: if kind == Kind::ReadIndex { Term(0) } else { term },
            log_term,
            index,
            digest: 0,
            commit: index,
            commit_term: log_term,
            reject: false,
            reject_hint: index,
            context: Bytes::new(),
            entries: Vec::new(),
        }
    }

    /// An append that commits one entry with these effects.
    fn append(&mut self, from: MemberId, effects: &[Effect]) -> Message {
        let mut append = self.raft(Kind::Append, from);
        let (term, before) = (append.term, self.group.revision(self.at));
        let writes = effects.iter().any(|effect| matches!(effect, Effect::Record(_)));
        let (last, count) = (Revision(before.0 + i64::from(writes)), effects.len() as u32);
        let mut chunks = vec![chunk(Descriptor { term, before, last, more: false, count })];
        chunks.extend(effects.iter().map(Effect::log));
        append.commit = append.index.next();
        append.entries.push(Entry { index: append.commit, term, chunks });
        append
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.prng.below(choices.len() as u64) as usize]
    }

    /// The number itself, a neighbor or an extreme.
    fn near(&mut self, number: u64) -> u64 {
        let neighbor = number.wrapping_add(self.prng.below(5)).wrapping_sub(2);
        let extreme = self.pick(&[0, 0, 1, 1 << 40, u64::MAX >> 1, 1 << 63, u64::MAX]);
        self.pick(&[neighbor, neighbor, extreme])
    }

    fn mutate(&mut self, mut message: Message) -> PeerMessage {
        while self.prng.percent(35) {
            match (self.prng.below(10), message.entries.first_mut()) {
                (0, _) => message.term.0 = self.near(message.term.0),
                (1, _) => message.log_term.0 = self.near(message.log_term.0),
                (2, _) => message.commit.0 = self.near(message.commit.0),
                (3, _) => message.reject_hint.0 = self.near(message.reject_hint.0),
                (4, _) => message.reject ^= true,
                (5, _) => message.context = "CampaignTransfer".into(),
                (6, Some(entry)) => entry.term.0 = self.near(entry.term.0),
                (7, Some(entry)) => {
                    let mut head = Descriptor::decode(&entry.chunks[0].0).expect("a descriptor");
                    match self.prng.below(3) {
                        0 => head.before.0 = self.near(head.before.0 as u64) as i64,
                        1 => head.last.0 = self.near(head.last.0 as u64) as i64,
                        _ => head.more = true,
                    }
                    entry.chunks[0] = chunk(head);
                }
                (_, entry) => {
                    message.index.0 = self.near(message.index.0);
                    if let Some(entry) = entry {
                        entry.index.0 = message.index.0.wrapping_add(1);
                    }
                }
            }
        }
        PeerMessage::Raft(message)
    }

    fn random_effect(&mut self) -> Effect {
        let next = self.group.revision(self.at).next();
        let (wrong, id) = (Revision(self.near(next.0 as u64) as i64), self.prng.below(5));
        let role = self.pick(&[None, Some(0), Some(1)]);
        match self.prng.below(24) {
            0 | 1 => Effect::Grant { id: LeaseId(id as i64), ttl_s: self.near(3) as i64 },
            2 => Effect::Revoke { id: LeaseId(id as i64) },
            3 | 4 => Effect::Compact { at: wrong },
            5..=10 => member_change(id, role),
            11 => new_key(wrong, 10),
            _ => new_key(next, 10),
        }
    }

    fn random_call(&mut self) -> PeerMessage {
        let mut warrant =
            if self.prng.percent(20) { Warrant::Rights(Arc::default()) } else { Warrant::None };
        let (id, number) = (MemberId(self.prng.below(5)), self.near(3) as i64);
        let request = match self.prng.below(14) {
            0 => Request::LeaseLeases,
            1 => Request::UpgradeFormat,
            2 => Request::LeaseKeepAlive(LeaseId(number)),
            3 => Request::LeaseGrant(pb::LeaseGrantRequest { id: id.0 as i64, ttl: number }),
            4 => Request::Compact(pb::CompactionRequest { revision: number, physical: true }),
            5 => Request::ChangeMembers(MemberRequest::Remove(id)),
            6 => Request::ChangeMembers(MemberRequest::Update { id, peer_urls: Vec::new() }),
            7 => put(""),
            8 => {
                warrant = Warrant::Caller(Caller::Anonymous);
                Request::Auth(AuthRequest::RoleAdd { name: "r".repeat(id.0 as usize) })
            }
            9 => Request::LeaseRevoke(LeaseId(number)),
            10 => Request::Txn(pb::TxnRequest {
                success: vec![pb::RequestOp::default(); id.0 as usize],
                ..Default::default()
            }),
            _ => put("k"),
        };
        PeerMessage::Call(ForwardedCall::received(1, 0, warrant, request))
    }

    fn random_message(&mut self, from: MemberId) -> PeerMessage {
        let kind = self.pick(EXCHANGES.as_flattened());
        let raft = self.raft(kind, from);
        let (index, flag) = (RaftIndex(self.near(raft.index.0)), self.prng.percent(50));
        // A second leader stops the member at once, so most seeds would end early.
        let may_lead = self.group.replica(self.at).leader().0.is_none_or(|leader| leader == from)
            || self.prng.percent(3);
        match self.prng.below(24) {
            0 => PeerMessage::Admit,
            1 => PeerMessage::Admitted(Term(self.near(raft.term.0)), index),
            2 => PeerMessage::OutOfReach(index),
            3 => PeerMessage::DiskFull,
            4 => PeerMessage::AskHash(Revision(index.0 as i64)),
            5 => PeerMessage::Unevaluated { call: 1 },
            6 => PeerMessage::Leader(Box::new(LeaderReport {
                is_ahead: flag,
                commit: index,
                unneeded: index,
                copy: None,
            })),
            7 => PeerMessage::Follower(FollowerReport {
                lacks_store: flag,
                reached: index.0 as u32,
                ..FollowerReport::default()
            }),
            8..=11 if may_lead => {
                let effect = self.random_effect();
                let append = self.append(from, &[effect]);
                self.mutate(append)
            }
            13.. if may_lead || !matches!(kind, Kind::Append | Kind::Heartbeat) => {
                self.mutate(raft)
            }
            _ => self.random_call(),
        }
    }

    /// Responds to most of the member's requests, so that it wins elections and commits entries.
    fn responses(&mut self) -> Vec<(MemberId, BytesMut)> {
        let mut frames = Vec::new();
        for (peer, message) in std::mem::take(&mut self.received) {
            if let PeerMessage::Raft(request) = message
                && let Some([_, kind]) = EXCHANGES.iter().find(|pair| pair[0] == request.kind)
                && self.prng.percent(70)
            {
                let index = request.entries.last().map_or(request.index, |entry| entry.index);
                let response = Message { kind: *kind, index, entries: Vec::new(), ..request };
                frames.push((peer, frame(self.mutate(response))));
            }
        }
        frames
    }
}

fn frame(message: PeerMessage) -> BytesMut {
    let mut bytes = BytesMut::new();
    encode(PeerFrame::Message(message), &mut bytes);
    bytes
}

fn chunk(descriptor: Descriptor) -> (Bytes, u32) {
    (descriptor.encode(), crc32c::crc32c(&descriptor.encode()))
}

fn new_key(revision: Revision, value_bytes: usize) -> Effect {
    created(&format!("new{revision}"), revision, value_bytes)
}

fn created(key: &str, revision: Revision, value_bytes: usize) -> Effect {
    Effect::Record(Arc::new(Record::put(PutFields {
        key: key.as_bytes(),
        value: &vec![7; value_bytes],
        revision,
        sub: Sub(0),
        create: revision,
        version: 1,
        lease: LeaseId::NONE,
    })))
}

/// Makes a member a voter (role 0) or a learner (role 1), or removes it.
fn member_change(id: u64, role: Option<u8>) -> Effect {
    const MEMBER_EFFECT: &[u8] = &[21, 6];
    let member = role.map_or(Vec::new(), |role| [&[role][..], &[0; 8]].concat());
    Effect::decode([MEMBER_EFFECT, &id.to_be_bytes(), &member].concat().into()).expect("an effect")
}

/// By seed: a leader, a follower, a candidate, a lost member, or a member without a store.
fn member_in_any_role(seed: u64) -> MockPeers {
    let mut group = Script::planned(3, |plan| plan.node.checkpoint_behind.0 = 3);
    write(&mut group, 0, "k");
    match seed % 5 {
        0 => return MockPeers::new(group, 0, seed),
        1 => {}
        2 => {
            group.silence(1);
            group.run(1_500);
        }
        3 => {
            group.wipe(1);
            group.start(1);
        }
        _ => group.damage(1),
    }
    group.run(10);
    MockPeers::new(group, 1, seed)
}

/// Returns how many frames were sent before the member stopped or the seed ended.
fn run(seed: u64) -> usize {
    let (mut peers, mut sent) = (member_in_any_role(seed), Vec::<(MemberId, BytesMut)>::new());
    let other = peers.group.id(1 - peers.at);
    for _ in 0..150 {
        let mut frames = peers.responses();
        for _ in 0..peers.prng.below(4) {
            let from = peers.pick(&[other, other, other, MemberId(3), MemberId(4)]);
            frames.push((from, frame(peers.random_message(from))));
        }
        if !sent.is_empty() && peers.prng.percent(30) {
            frames.push(sent[peers.prng.below(sent.len() as u64) as usize].clone());
        }
        if peers.prng.percent(15) {
            peers.group.stall_log(peers.at);
        }
        let ms = peers.pick(&[0, 1, 100]);
        if peers.deliver(&frames, ms).is_err() {
            break;
        }
        sent.append(&mut frames);
    }
    sent.len()
}

#[test]
fn no_message_makes_a_member_panic() {
    let (failed, sent) = seeds::run_all(seeds::chosen(0..100), run);
    assert!(failed.is_empty(), "seeds that fail: {failed:?}");
    assert!(sent.iter().sum::<usize>() > 50 * sent.len(), "members stop too early: {sent:?}");
}

#[test]
fn an_append_that_cannot_be_stored_is_dropped() {
    let mut peers = MockPeers::new(Script::new(3), 1, 0);
    let last = peers.group.last_index(1);
    let valid = peers.append(MemberId(1), &[new_key(Revision(2), 10)]);
    let mut beyond_log = Message { log_term: Term(0), index: last.next(), ..valid.clone() };
    beyond_log.entries[0].index = last.next().next();
    for append in [beyond_log, peers.append(MemberId(1), &[new_key(Revision(2), 66 << 20)])] {
        assert_eq!((peers.send_raft(append), peers.group.last_index(1)), (Ok(()), last));
    }
    assert_eq!((peers.send_raft(valid), peers.group.revision(1)), (Ok(()), Revision(2)));
}

#[test]
fn an_invalid_committed_entry_stops_the_member_before_it_is_applied() {
    let grant = |ttl_s| Effect::Grant { id: LeaseId(5), ttl_s };
    let cases = [
        (vec![new_key(Revision(1), 10)], "out of order"),
        (vec![new_key(Revision(3), 10)], "ends at another revision"),
        (vec![Effect::Compact { at: Revision(9) }], "future revision"),
        (vec![grant(0)], "without an ID or a TTL"),
        ((1..=3).map(|id| member_change(id, None)).collect(), "no voter"),
    ];
    for (effects, words) in cases {
        let mut peers = MockPeers::new(Script::new(3), 1, 0);
        let append = peers.append(MemberId(1), &[vec![new_key(Revision(2), 10)], effects].concat());
        let stop = peers.send_raft(append).expect_err(words);
        assert!(stop.fault().is_some_and(|why| why.contains(words)), "{words}: {stop:?}");
        assert_eq!(peers.group.revision(1), Revision(1), "{words}");
    }
}

#[test]
fn a_change_from_a_leader_with_other_data_is_applied_and_no_damage() {
    let grant = || Effect::Grant { id: LeaseId(5), ttl_s: 9 };
    let deletion = |sub| Effect::Record(Arc::new(Record::tombstone(b"k", Revision(3), Sub(sub))));
    let cases = [
        vec![deletion(0), deletion(1)],
        vec![created("new2", Revision(3), 10)],
        vec![new_key(Revision(3), 10), grant(), grant()],
        vec![deletion(0), Effect::Revoke { id: LeaseId(5) }],
    ];
    let plans: [fn(&mut MachinePlan); 2] = [|_| (), |plan| plan.node.checkpoint_behind.0 = 1];
    for (effects, plan) in cases.iter().flat_map(|effects| plans.map(|plan| (effects, plan))) {
        let mut peers = MockPeers::new(Script::planned(3, plan), 1, 0);
        for effects in [&[new_key(Revision(2), 10)], &effects[..]] {
            let append = peers.append(MemberId(1), effects);
            assert_eq!(peers.send_raft(append), Ok(()), "{effects:?}");
            (0..20).for_each(|_| assert_eq!(peers.deliver(&[], 10), Ok(()), "{effects:?}"));
        }
        assert_eq!(peers.group.revision(1), Revision(3));
    }
}

#[test]
fn a_read_index_below_the_own_commit_is_never_served() {
    for behind in [0, 1] {
        let mut group = Script::new(3);
        write(&mut group, 1, "k");
        group.silence(1);
        let call = group.call(1, Caller::Anonymous, get("k"));
        group.run(10);
        let mut peers = MockPeers::new(group, 1, 0);
        peers.deliver(&[], 100).expect("no stop");
        let asked = peers.received.iter().rev().find_map(|(_, message)| match message {
            PeerMessage::Raft(asked) if asked.kind == Kind::ReadIndex => Some(&asked.context),
            _ => None,
        });
        let context = asked.expect("the member repeats its question").clone();
        let mut answer = Message { context, ..peers.raft(Kind::ReadIndexResponse, MemberId(1)) };
        answer.index.0 -= behind;
        peers.send_raft(answer).and_then(|()| peers.deliver(&[], 100)).expect("no stop");
        assert_eq!(matches!(peers.group.reply(call, 0), Some(Ok(_))), behind == 0);
        assert_eq!(peers.group.replica(1).metrics().forked_members.value() > 0, behind == 1);
    }
}

#[test]
fn the_leader_validates_a_forwarded_request() {
    let large = |mib: usize| {
        let value = vec![7; mib << 20].into();
        Request::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() })
    };
    let add = MemberRequest::Add { peer_urls: vec!["a".to_owned(); 70_000], is_learner: true };
    let mut peers = MockPeers::new(Script::new(3), 0, 0);
    for (request, expected) in [
        (Request::ChangeMembers(add), Reject::MemberBadUrls),
        (large(5), Reject::UpgradeNeeded),
        (large(66), Reject::RequestTooLarge),
        (put(""), Reject::EmptyKey),
    ] {
        let call = ForwardedCall::received(1, 0, Warrant::None, request);
        peers.deliver(&[(MemberId(2), frame(PeerMessage::Call(call)))], 1).expect("no stop");
        let refusal = peers.received.drain(..).find_map(|(_, message)| match message {
            PeerMessage::Answer { reply, .. } => reply.err(),
            _ => None,
        });
        assert_eq!(refusal, Some(expected));
    }
}

#[test]
fn an_answer_that_does_not_match_its_request_never_reaches_the_client() {
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) };
    let txn = Request::Txn(pb::TxnRequest { failure: vec![op], ..Default::default() });
    for request in [Request::LeaseKeepAlive(LeaseId(5)), txn] {
        let mut group = Script::new(3);
        group.silence(1);
        let call = group.call(1, Caller::Anonymous, request);
        group.run(10);
        let mut peers = MockPeers::new(group, 1, 0);
        let empty = TxnAnswer { revision: Revision(1), succeeded: false, ops: Vec::new() };
        let answer =
            PeerMessage::Answer { call: 1, reply: Ok(Answer::Txn(empty)), applied: RaftIndex(1) };
        peers.deliver(&[(MemberId(1), frame(answer))], 1).expect("no stop");
        assert_eq!(peers.group.reply(call, 0).map(Result::err), Some(Some(Reject::ConnectionLost)));
    }
}

/// Such an append would carry the new leader's term, and its receiver would stop.
#[test]
fn a_leader_that_is_deposed_while_it_reads_its_log_sends_no_append() {
    for is_deposed in [false, true] {
        let mut group = Script::planned(3, short_memory);
        group.kill(2);
        fill(&mut group, 0, "a");
        group.run(1_000);
        group.stall_log(0);
        group.start(2);
        group.run(700);
        let mut peers = MockPeers::new(group, 0, 0);
        let mut vote = peers.raft(Kind::Vote, MemberId(2));
        (vote.term.0, vote.context) =
            (vote.term.0 + u64::from(is_deposed), "CampaignTransfer".into());
        peers.send_raft(vote).expect("no stop");
        let has_entries = |sent: &(MemberId, PeerMessage)| match &sent.1 {
            PeerMessage::Raft(append) => !append.entries.is_empty(),
            _ => false,
        };
        assert_eq!(peers.received.iter().any(has_entries), !is_deposed, "deposed: {is_deposed}");
    }
}

/// A follower that has stored its own removal, does not know that it is committed, and campaigns.
fn removed_candidate() -> MockPeers {
    let mut peers = MockPeers::new(Script::new(5), 1, 0);
    let removal = peers.append(MemberId(1), &[member_change(2, None)]);
    peers.send_raft(Message { commit: removal.index, ..removal }).expect("no stop");
    while peers.group.replica(1).leader().0.is_some() {
        peers.deliver(&[], 100).expect("no stop");
    }
    peers
}

/// Three of the five members grant a vote or a pre-vote for `term`.
fn grant_votes(peers: &mut MockPeers, kind: Kind, term: Term) {
    let frames = [3, 4, 5].map(MemberId).map(|from| {
        let vote = Message { term, commit: RaftIndex(0), ..peers.raft(kind, from) };
        (from, frame(PeerMessage::Raft(vote)))
    });
    peers.deliver(&frames, 0).expect("no stop");
}

#[test]
fn a_member_that_learns_of_its_removal_ends_its_campaign() {
    let mut peers = removed_candidate();
    let refusal = Message { reject: true, ..peers.raft(Kind::PreVoteResponse, MemberId(1)) };
    let term = Term(refusal.term.0 + 1);
    peers.send_raft(refusal).expect("no stop");
    grant_votes(&mut peers, Kind::PreVoteResponse, term);
    grant_votes(&mut peers, Kind::VoteResponse, term);
    assert_eq!(peers.group.replica(1).leading(), None);
}

#[test]
fn a_leader_steps_down_if_its_removal_commits_before_its_log_is_durable() {
    let mut peers = removed_candidate();
    let term = Term(peers.group.replica(1).leader().1.0 + 1);
    grant_votes(&mut peers, Kind::PreVoteResponse, term);
    peers.group.stall_log(1);
    grant_votes(&mut peers, Kind::VoteResponse, term);
    assert_eq!(peers.group.replica(1).leading(), Some(term));
    for from in [3, 4, 5].map(MemberId) {
        peers.group.stall_log(1);
        peers.send_raft(peers.raft(Kind::AppendResponse, from)).expect("no stop");
    }
    peers.deliver(&[], 1).expect("no stop");
    assert_eq!(peers.group.replica(1).leading(), None);
}
