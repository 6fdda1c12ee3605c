//! Calls between members: a member that does not lead has the leader evaluate its clients' calls.
//!
//! ```text
//! client ─▶ follower ── Call ──▶ leader        evaluates and answers as for a client of its own
//! client ◀─ follower ◀─ Answer ─ leader        the follower waits until it has applied as much
//! ```
//!
//! A write is never sent twice: if no answer can come any more, the client is told that.

use std::collections::BTreeMap;

use super::mail::{Origin, Submission, ToCore};
use super::{Outbox, PeerMessage, StepContext, Topology};
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::request_timeout_ms;
use crate::base::members::{Member, MemberRole, Members};
use crate::base::reject::Reject;
use crate::base::{RaftIndex, Tick};
use crate::config::Url;
use crate::wire::call::{CallId, MemberRequest, Reply, Request};
use crate::wire::etcdserverpb as pb;

/// All addresses of one member together. With more they are refused.
const PEER_URLS_BYTES_MAX: usize = 8 << 10;
/// Calls of this member that the leader evaluates.
const FORWARDED_MAX: usize = 10_000;

/// A call that the leader evaluates.
#[derive(Debug)]
struct Forwarded {
    member: u64,
    submission: Submission,
    since: Tick,
    /// Ticks that another member has led since.
    deposed_ticks: usize,
}

/// Calls of this member that another one evaluates.
#[derive(Debug, Default)]
pub(super) struct ForwardedCalls {
    calls: BTreeMap<u32, Forwarded>,
    next: u32,
    /// Calls that came back unevaluated. They wait for another leader, or for the next tick.
    returned: Vec<Submission>,
    /// Answers that wait until this member has applied as much as the leader had.
    answers: BTreeMap<(RaftIndex, u32), (Origin, Reply)>,
}

impl ForwardedCalls {
    /// Calls that are not answered.
    pub(super) fn len(&self) -> usize {
        self.calls.len() + self.answers.len() + self.returned.len()
    }

    /// Sends a call to the leader.
    pub(super) fn forward(
        &mut self,
        ctx: &mut StepContext,
        member: u64,
        submission: Submission,
        out: &mut Outbox,
    ) {
        if self.len() >= FORWARDED_MAX {
            return ctx.answer(submission.origin(), Err(Reject::TooManyRequests), out);
        }
        self.next = self.next.wrapping_add(1);
        let call =
            Forwarded { member, submission: submission.clone(), since: ctx.now, deposed_ticks: 0 };
        self.calls.insert(self.next, call);
        out.peers.push((member, PeerMessage::Call(self.next, submission)));
    }

    /// The leader has answered.
    pub(super) fn answered(
        &mut self,
        ctx: &mut StepContext,
        member: u64,
        (number, reply, index): (u32, Reply, RaftIndex),
        out: &mut Outbox,
    ) {
        let Some(call) = self.take(member, number) else { return };
        self.answers.insert((index, number), (call.submission.origin(), reply));
        self.release(ctx, out);
    }

    /// The member that was asked does not lead.
    pub(super) fn unevaluated(&mut self, member: u64, number: u32) {
        let call = self.take(member, number);
        self.returned.extend(call.map(|call| call.submission));
    }

    /// Takes a call out, if it was sent to this member.
    fn take(&mut self, member: u64, number: u32) -> Option<Forwarded> {
        self.calls.get(&number).filter(|call| call.member == member)?;
        self.calls.remove(&number)
    }

    /// Gives unevaluated calls back to the cores that took them.
    pub(super) fn send_again(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        for submission in self.returned.drain(..) {
            ctx.send_core(submission.origin().core, ToCore::Returned(None, submission), out);
        }
    }

    /// Gives the answers whose state this member has applied.
    pub(super) fn release(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let visible = ctx.shared.visible_index();
        while let Some(first) = self.answers.first_entry() {
            if first.key().0 > visible && !is_planted(Canary::AnswerBeforeApply) {
                return;
            }
            let (origin, reply) = first.remove();
            ctx.answer(origin, reply, out);
        }
    }

    /// The connection to a member broke: what it was asked may have been executed or not.
    pub(super) fn disconnected(&mut self, ctx: &mut StepContext, member: u64, out: &mut Outbox) {
        self.give_up(ctx, out, |call| call.member == member);
    }

    /// Ends calls whose answers will not come.
    fn give_up(
        &mut self,
        ctx: &mut StepContext,
        out: &mut Outbox,
        mut is_lost: impl FnMut(&mut Forwarded) -> bool,
    ) {
        for (_, Forwarded { submission, .. }) in self.calls.extract_if(.., |_, call| is_lost(call))
        {
            match submission {
                // These do no harm if they are executed twice.
                Submission::Coordinate(
                    _,
                    Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive { .. },
                ) => self.returned.push(submission),
                _ => {
                    ctx.metrics.failed_proposals.one();
                    ctx.answer(submission.origin(), Err(Reject::ConnectionLost), out);
                }
            }
        }
    }

    /// With each tick: forgets calls whose clients have given up, and ends those that a former
    /// leader has not answered for an election timeout. Its disk may stand still.
    pub(super) fn tick(&mut self, ctx: &mut StepContext, leader: u64, out: &mut Outbox) {
        let ticks_max = ctx.config.election_ticks;
        self.give_up(ctx, out, |call| {
            call.deposed_ticks += usize::from(![0, call.member].contains(&leader));
            call.deposed_ticks > ticks_max
        });
        let timeout_ms = 2 * request_timeout_ms(ctx.config.election_ms());
        self.calls.retain(|_, call| call.since.plus_ms(timeout_ms) > ctx.now);
    }
}

/// Members whose calls may be evaluated here. Each start of a member numbers its calls from the
/// start, so each start counts as another connection.
#[derive(Debug, Default)]
pub(super) struct PeerCallers {
    /// The present life of each member, and its connection.
    lives: BTreeMap<u64, (u64, u32)>,
    newest: u32,
}

impl PeerCallers {
    /// True if the member has started since it last greeted.
    pub(super) fn greeted(&mut self, member: u64, life: u64) -> bool {
        let is_new = self.lives.get(&member).is_none_or(|(known, _)| *known != life);
        if is_new {
            self.newest = self.newest.wrapping_add(1);
            self.lives.insert(member, (life, self.newest));
        }
        is_new
    }

    /// Names a call of another member as if a client of this one had made it.
    pub(super) fn origin_of(&self, member: u64, call: u32, access: u64) -> Option<Origin> {
        let (_, connection) = *self.lives.get(&member)?;
        Some(Origin { core: Topology::MEMBERS, call: CallId { connection, call }, access })
    }

    /// Sends a message about a call to its member, unless that has restarted since.
    pub(super) fn send(&self, call: CallId, message: PeerMessage, out: &mut Outbox) {
        let found = self.lives.iter().find(|(_, (_, connection))| *connection == call.connection);
        out.peers.extend(found.map(|(member, _)| (*member, message)));
    }
}

/// Checks that other members can dial the addresses in a change of members, and sorts them.
pub(super) fn checked(mut request: MemberRequest) -> Result<MemberRequest, Reject> {
    if let MemberRequest::Add { peer_urls, .. } | MemberRequest::Update { peer_urls, .. } =
        &mut request
    {
        let bytes: usize = peer_urls.iter().map(String::len).sum();
        if peer_urls.is_empty() || bytes > PEER_URLS_BYTES_MAX {
            return Err(Reject::MemberBadUrls);
        }
        let urls = Url::parse_list(&peer_urls.join(",")).map_err(|_| Reject::MemberBadUrls)?;
        *peer_urls = urls.iter().map(|url| url.as_str().to_owned()).collect();
    }
    Ok(request)
}

/// What MemberList says.
#[must_use]
pub fn described(members: &Members) -> Vec<pb::Member> {
    let describe = |(id, member): (u64, &Member)| pb::Member {
        id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.role == MemberRole::Learner,
    };
    members.iter().map(describe).collect()
}
