//! Clients of a simulated group: each asks any member, one thing after the other.
//!
//! A read shows its key as the log has it at the revision of the answer. That revision is no older
//! than any that a client had seen when the read began.

use bytes::Bytes;

use super::{Group, GroupEvent};
use crate::base::reject::Reject;
use crate::base::{LeaseId, MemberId, Revision, Tick};
use crate::wire::auth::Caller;
use crate::wire::call::{Answer, CallId, MemberRequest, OpAnswer, RangeAnswer, Reply, Request};
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::request_op::Request as Op;

/// Time after which a client asks again elsewhere.
const PATIENCE_MS: u64 = 2_500;
const KEYS: u64 = 6;
/// What a second of a lease lasts at least, by the fastest clock.
const LEASE_SECOND_MS: u64 = 950;

/// What a client has asked for.
#[derive(Clone, Debug)]
enum Intent {
    /// To write a value.
    Write(Bytes),
    /// To read a key.
    Read(Bytes),
    /// Something whose answer says what it was.
    Other,
}

#[derive(Clone, Debug)]
struct SimCall {
    member: usize,
    life: u32,
    id: CallId,
    asked: Intent,
    begun: Tick,
    /// The newest revision that clients had seen by then.
    seen: Revision,
}

/// One client.
#[derive(Debug, Default)]
pub(super) struct GroupClient {
    /// The newest is the one that it waits for. Late answers to the others are checked too.
    calls: Vec<SimCall>,
    awaited: Option<CallId>,
    lease: Option<LeaseId>,
}

impl GroupClient {
    /// Whether it waits for nothing.
    pub(super) fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }

    /// It gives up all calls.
    pub(super) fn forget_calls(&mut self) {
        (self.calls, self.awaited) = (Vec::new(), None);
    }
}

/// Keys of all three classes.
fn key(number: u64) -> Bytes {
    let resource = ["events", "leases", "pods"][number as usize % 3];
    Bytes::from(format!("/{resource}/{number}"))
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// A transaction that could write and never does. Its answer reads the key.
pub(super) fn failing_compare(key: &Bytes) -> Request {
    let compare = pb::Compare {
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(-1)),
        ..pb::Compare::default()
    };
    let put = pb::PutRequest { key: key.clone(), ..pb::PutRequest::default() };
    let range = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
    Request::Txn(pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(Op::RequestPut(put))],
        failure: vec![op(Op::RequestRange(range))],
    })
}

impl Group {
    pub(super) fn act(&mut self, at: usize) {
        let (now, client) = (self.clock.now(), &mut self.clients[at]);
        let waits = |call: &SimCall| {
            call.begun.plus_ms(PATIENCE_MS) > now && self.members[call.member].is_in_life(call.life)
        };
        client.awaited.take_if(|_| !client.calls.last().is_some_and(waits));
        let member = self.prng.below(self.members.len() as u64) as usize;
        if self.is_busy && client.is_idle() && self.members[member].takes_calls() {
            let (asked, request) = self.choose(at);
            let id = self.call(member, Caller::Anonymous, request);
            let (life, seen) = (self.members[member].life, self.seen_by_clients_of(member));
            self.clients[at].calls.push(SimCall { member, life, id, asked, begun: now, seen });
            self.clients[at].awaited = Some(id);
        }
        let longest_ms = if self.prng.percent(85) { 30 } else { 1_500 };
        self.within_ms(longest_ms, GroupEvent::Act(at));
    }

    fn choose(&mut self, client: usize) -> (Intent, Request) {
        let key = key(self.prng.below(KEYS));
        if let Some(change) = self.change_of_address().filter(|_| !self.has_faults) {
            return (Intent::Other, Request::ChangeMembers(change));
        }
        let other = match (self.prng.below(40), self.clients[client].lease) {
            (0..8, _) => {
                let range = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
                return (Intent::Read(key), Request::Range(range));
            }
            (8..15, _) => return (Intent::Read(key.clone()), failing_compare(&key)),
            (15..19, Some(id)) => Some(Request::LeaseKeepAlive(id)),
            (15..19, None) => Some(Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 2, id: 0 })),
            (19, _) => Some(Request::Compact(pb::CompactionRequest {
                revision: self.ledger.seen.0,
                physical: false,
            })),
            (20..23, _) => self.change_of_members().map(Request::ChangeMembers),
            (23, _) => self.change_of_address().map(Request::ChangeMembers),
            (24, _) if self.ledger.seen.0 % 16 == 15 => Some(Request::UpgradeFormat),
            _ => self.ledger.alarms.first().map(|member| {
                Request::Alarm(pb::AlarmRequest {
                    action: pb::alarm_request::AlarmAction::Deactivate.into(),
                    member_id: member.0,
                    alarm: pb::AlarmType::Nospace.into(),
                })
            }),
        };
        other.map_or_else(|| self.write(), |request| (Intent::Other, request))
    }

    /// Tells the cluster the address of a member that has moved.
    pub(super) fn change_of_address(&self) -> Option<MemberRequest> {
        let members = self.present().map(|at| &self.members[at]);
        members.filter(|member| member.original.is_none()).find_map(|member| {
            let (id, peer_urls) = (member.id(), vec![member.address.clone()]);
            (self.ledger.members.get(id)?.peer_urls != peer_urls)
                .then_some(MemberRequest::Update { id, peer_urls })
        })
    }

    fn change_of_members(&mut self) -> Option<MemberRequest> {
        let voters_min = self.voters_min.filter(|_| self.has_faults)?;
        let members = &self.ledger.members;
        let (id, _) = members.iter().nth(self.prng.below(members.len() as u64) as usize)?;
        let stays = |voter: &MemberId| *voter != id && !self.dismissed.contains(voter);
        let peer_urls = vec![format!("http://member-{}:2380", self.calls)];
        // A lost voter is admitted only by a quorum of the others.
        let is_voter = |member: &&super::SimMember| members.voters().any(|id| id == member.id());
        let are_whole = self.members.iter().filter(is_voter).all(super::SimMember::is_whole);
        let may_go = members.voters().filter(stays).count() >= voters_min
            && are_whole
            && self.are_addresses_known();
        // The same holds if a voter was lost after a removal was asked for.
        let may_add_voter = are_whole || !members.voters().any(|id| self.dismissed.contains(&id));
        Some(match self.prng.below(8) {
            0..3 if members.len() < 6 => MemberRequest::Add {
                peer_urls,
                is_learner: self.prng.percent(30) || !may_add_voter,
            },
            0..6 if may_go => {
                self.dismissed.insert(id);
                MemberRequest::Remove(id)
            }

            _ => MemberRequest::Promote(members.learners().next()?),
        })
    }

    fn write(&mut self) -> (Intent, Request) {
        // A frame of several sectors may be written in part.
        let more = if self.prng.percent(50) { self.prng.below(1_500) as usize } else { 0 };
        let value = Bytes::from(self.calls.to_string() + &"-".repeat(more));
        let put = |key| {
            op(Op::RequestPut(pb::PutRequest {
                key,
                value: value.clone(),
                ..pb::PutRequest::default()
            }))
        };
        let success = (0..1 + self.prng.below(KEYS)).map(key).map(put).collect();
        (
            Intent::Write(value),
            Request::Txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }),
        )
    }

    /// Takes the answers that a member has given.
    pub(super) fn answers(&mut self, at: usize) {
        for client in 0..self.clients.len() {
            let replies = &mut self.members[at].replies;
            if replies.is_empty() {
                return;
            }
            let calls =
                self.clients[client].calls.extract_if(.., |call| replies.contains_key(&call.id));
            for call in calls.collect::<Vec<_>>() {
                let reply = self.members[at].replies.remove(&call.id).expect("it was there");
                self.clients[client].awaited.take_if(|awaited| *awaited == call.id);
                self.note(|| {
                    format!("member {at} answers {}: {:?}", call.id.call, reply.as_ref().err())
                });
                match self.has_forked() {
                    true => self.judge_after_fork(at, call.seen, reply),
                    false => self.judge(client, &call, reply),
                }
            }
        }
    }

    fn judge(&mut self, client: usize, call: &SimCall, reply: Reply) {
        use Reject::{
            ConnectionLost, LeaderChanged, NoLeader, NoLeaderInTime, NoSpace, NotForLearner,
            Timeout, TooManyRequests,
        };
        match (&call.asked, reply) {
            (Intent::Write(value), Ok(Answer::Txn(txn))) => {
                let found = self.ledger.committed.get(value);
                let (revision, index) = *found.expect("a value was answered, not committed");
                assert_eq!(revision, txn.revision, "a write is answered with another revision");
                assert!(
                    revision > call.seen,
                    "a write stands before one that was answered earlier"
                );
                self.expect_on_quorum(index);
                self.ledger.answered.insert(index);
                self.ledger.seen = self.ledger.seen.max(revision);
                self.report.written += 1;
            }
            (
                Intent::Write(value),
                Err(LeaderChanged | NoLeader | NoLeaderInTime | NoSpace | TooManyRequests),
            ) => {
                assert!(
                    !self.ledger.committed.contains_key(value),
                    "a value is committed and refused"
                );
                self.ledger.refused.insert(value.clone());
                self.report.refused += 1;
            }
            (Intent::Read(key), Ok(Answer::Range(range))) => self.judge_read(key, call, &range),
            (Intent::Read(key), Ok(Answer::Txn(txn))) => match &txn.ops[..] {
                [OpAnswer::Range(range)] => self.judge_read(key, call, range),
                other => panic!("a transaction that reads is answered with {other:?}"),
            },
            (
                Intent::Other,
                Ok(Answer::LeaseGrant { id, ttl_s, .. } | Answer::LeaseKeepAlive { id, ttl_s, .. }),
            ) => {
                self.clients[client].lease = (ttl_s > 0).then_some(id);
                if ttl_s > 0 {
                    self.ledger.lease(id, call.begun.plus_ms(ttl_s as u64 * LEASE_SECOND_MS), None);
                }
            }
            (Intent::Other, _) | (_, Err(ConnectionLost | Timeout)) => {}
            (
                Intent::Read(_),
                Err(
                    LeaderChanged | NoLeader | NoLeaderInTime | NoSpace | NotForLearner
                    | TooManyRequests,
                ),
            ) => {}
            (asked, other) => panic!("{asked:?} is answered with {other:?}"),
        }
    }

    fn judge_read(&mut self, key: &Bytes, call: &SimCall, range: &RangeAnswer) {
        let at = range.revision;
        assert!(at >= call.seen, "revision {} was seen, and {at} is read", call.seen);
        let expected = self.ledger.versions.get(key).and_then(|all| all.range(..=at).next_back());
        let found = range.records.first().map(|record| record.revision);
        assert_eq!(found, expected.copied(), "the version of {key:?} at revision {at}");
        self.ledger.seen = self.ledger.seen.max(at);
        self.report.read += 1;
    }
}
