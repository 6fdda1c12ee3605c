//! Calls between members: a member that does not lead has the leader evaluate its clients' calls.
//!
//! ```text
//! client ─▶ follower ── Call ──▶ leader        evaluates and answers as for a client of its own
//! client ◀─ follower ◀─ Answer ─ leader        the follower waits until it has applied as much
//! ```
//!
//! A write is never sent twice: if no answer can come any more, the client is told that.
//!
//! Only a window of writes is under way at a time. Others wait here in fair queues, because nothing
//! passes them on the link to the leader, or in the log that this member has to apply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prost::Message as _;

use super::waiting_writes::{WINDOW_WRITE_BYTES_MIN, WaitingWrites, window, window_bytes};
use crate::auth::Rights;
use crate::base::canary::{Canary, is_planted};
use crate::base::kube_key::Class;
use crate::base::limits::{REQUEST_BYTES_CEILING, REQUEST_OVERHEAD_BYTES, request_timeout_ms};
use crate::base::reject::Reject;
use crate::base::{MemberId, RaftIndex, Revision, Tick};
use crate::frontend::services::check;
use crate::node::mail::{Origin, Submission};
use crate::node::shards::route_write;
use crate::node::{Outbox, PeerMessage, StepContext};
use crate::router::Router;
use crate::wire::auth::Caller;
use crate::wire::call::{
    Answer, MemberRequest, OpAnswer, PeerCall, Reply, ReplyTo, Request, TxnAnswer,
};
use crate::wire::etcdserverpb::TxnRequest;
use crate::wire::etcdserverpb::request_op::Request as Op;

/// Calls of this member that the leader evaluates.
const FORWARDED_MAX: usize = 10_000;
/// A follower's window holds so many times the bytes of the leader's, and as many small writes.
const WINDOW_TIMES: u64 = 4;
/// Background writes take one part in so many of it. A lease shares each stage of its way with the
/// writes in the window, and a full window of small ones doubles its time.
const BACKGROUND_SHARE: u64 = 4;

/// A client's call on its way from a follower to the leader.
#[derive(Clone, Debug)]
pub struct ForwardedCall {
    /// The follower's number for the call.
    pub number: u32,
    /// The auth revision that let it in; 0: no permission was needed.
    pub access: u64,
    /// What the leader has to know about the client.
    pub warrant: Warrant,
    /// The client's request.
    pub request: Request,
    /// Why the request is invalid. The receiver finds that out while it decodes the call, which
    /// spares core 0.
    pub refusal: Option<Reject>,
}

/// What the leader has to know about the client of a forwarded call.
#[derive(Clone, Debug)]
pub enum Warrant {
    /// Nothing: the follower has checked all permissions.
    None,
    /// The client's rights, which must cover the keys on the call's leases.
    Rights(Arc<Rights>),
    /// The client itself, for a call about users and roles.
    Caller(Caller),
}

impl ForwardedCall {
    fn new(number: u32, submission: Submission) -> ForwardedCall {
        let access = submission.origin().access;
        let (warrant, request) = match submission {
            Submission::Write(_, _, request) | Submission::Coordinate(_, request) => {
                (Warrant::None, request)
            }
            Submission::Guarded(_, rights, request) => (Warrant::Rights(rights), request),
            Submission::Access(_, caller, request) => (Warrant::Caller(caller), request),
        };
        ForwardedCall { number, access, warrant, request, refusal: None }
    }

    /// A call that has come from another member, with the result of its validation.
    #[must_use]
    pub fn received(
        number: u32,
        access: u64,
        warrant: Warrant,
        mut request: Request,
    ) -> ForwardedCall {
        let refusal = validate(&mut request).err();
        ForwardedCall { number, access, warrant, request, refusal }
    }

    /// The leader routes a write by its own shards, which may differ from the follower's.
    fn into_submission(self, reply_to: ReplyTo, router: Router) -> Submission {
        let origin = Origin { reply_to, access: self.access };
        match (self.warrant, self.request) {
            (Warrant::Rights(rights), request) => Submission::Guarded(origin, rights, request),
            (Warrant::Caller(caller), request) => Submission::Access(origin, caller, request),
            (
                Warrant::None,
                write @ (Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)),
            ) => route_write(origin, write, router),
            (Warrant::None, request) => Submission::Coordinate(origin, request),
        }
    }
}

/// Repeats the follower's validation of a request, because evaluation and the log rely on it. The
/// follower may have other flags, so only the limits that no flag can raise apply.
fn validate(request: &mut Request) -> Result<(), Reject> {
    let bytes = match request {
        Request::Put(put) => check::put(put).map(|()| put.encoded_len())?,
        Request::DeleteRange(delete) => {
            check::delete_range(delete).map(|()| delete.encoded_len())?
        }
        Request::Txn(txn) => check::txn(txn, usize::MAX).map(|()| txn.encoded_len())?,
        Request::ChangeMembers(change) => {
            *change = crate::node::members::checked(change.clone())?;
            return Ok(());
        }
        _ => return Ok(()),
    };
    if bytes > REQUEST_BYTES_CEILING + REQUEST_OVERHEAD_BYTES {
        return Err(Reject::RequestTooLarge);
    }
    Ok(())
}

/// Whether an answer has the shape that the frontend expects for a call.
fn is_answer_to(submission: &Submission, answer: &Answer) -> bool {
    match (submission.request(), answer) {
        (Request::Txn(txn), Answer::Txn(answer)) => is_answer_to_txn(txn, answer),
        (Request::ChangeMembers(MemberRequest::Add { .. }), _) => {
            matches!(answer, Answer::MemberAdded(..))
        }
        (Request::Put(_), Answer::Put(_))
        | (Request::DeleteRange(_), Answer::DeleteRange(_))
        | (Request::Compact(_) | Request::UpgradeFormat, Answer::Header(_))
        | (Request::LeaseGrant(_), Answer::LeaseGrant { .. })
        | (Request::LeaseRevoke(_), Answer::LeaseRevoke(_))
        | (Request::LeaseKeepAlive(_), Answer::LeaseKeepAlive { .. })
        | (Request::LeaseTimeToLive { .. }, Answer::LeaseTimeToLive { .. })
        | (Request::LeaseLeases, Answer::LeaseLeases { .. })
        | (Request::Alarm(_), Answer::Alarm { .. })
        | (Request::Auth(_), Answer::Auth { .. })
        | (Request::ChangeMembers(_), Answer::MemberList(_)) => true,
        _ => false,
    }
}

fn is_answer_to_txn(txn: &TxnRequest, answer: &TxnAnswer) -> bool {
    let ops = if answer.succeeded { &txn.success } else { &txn.failure };
    ops.len() == answer.ops.len()
        && ops.iter().zip(&answer.ops).all(|(op, answer)| match (&op.request, answer) {
            (Some(Op::RequestTxn(txn)), OpAnswer::Txn(answer)) => is_answer_to_txn(txn, answer),
            (Some(Op::RequestRange(_)), OpAnswer::Range(_))
            | (Some(Op::RequestPut(_)), OpAnswer::Put(_))
            | (Some(Op::RequestDeleteRange(_)), OpAnswer::DeleteRange(_)) => true,
            _ => false,
        })
}

/// Whether the leader had lost revisions that this member has shown. Then this member would never
/// show the write, although it has applied as many entries as the answer asks for.
fn is_behind(answer: &Answer, visible: Revision) -> bool {
    match answer {
        Answer::Put(put) => put.revision <= visible,
        Answer::DeleteRange(delete) => delete.revision < visible,
        Answer::Txn(txn) => txn.revision < visible,
        _ => false,
    }
}

/// A call of this member that waits for the leader's answer.
#[derive(Debug)]
struct Forwarded {
    member: MemberId,
    submission: Submission,
    since: Tick,
    /// The revision that this member's clients could see by then.
    visible: Revision,
    /// Ticks that another member has led since.
    deposed_ticks: usize,
    place: Option<WindowPlace>,
}

/// What a write takes of the window until it is answered or given up.
#[derive(Debug)]
struct WindowPlace {
    taken: Arc<AtomicU64>,
    bytes: u64,
}

impl WindowPlace {
    fn take(taken: &Arc<AtomicU64>, request: &Request) -> WindowPlace {
        let bytes = (window_bytes(request) / WINDOW_TIMES).max(WINDOW_WRITE_BYTES_MIN);
        taken.fetch_add(bytes, Ordering::Relaxed);
        WindowPlace { taken: Arc::clone(taken), bytes }
    }
}

impl Drop for WindowPlace {
    fn drop(&mut self) {
        let taken = self.taken.fetch_sub(self.bytes, Ordering::Relaxed);
        assert!(taken >= self.bytes, "a write returns more of the window than was taken");
    }
}

/// Calls of this member that another one evaluates.
#[derive(Debug)]
pub(in crate::node) struct ForwardedCalls {
    waiting: WaitingWrites,
    /// What the writes to the present leader take of the window, by class.
    taken: [Arc<AtomicU64>; 3],
    calls: BTreeMap<u32, Forwarded>,
    next: u32,
    /// Calls that came back unevaluated. They wait for another leader, or for the next tick.
    returned: Vec<Submission>,
    /// Answers that wait until this member has applied as much as the leader had.
    answers: BTreeMap<(RaftIndex, u32), (Origin, Reply, Option<WindowPlace>)>,
}

impl Default for ForwardedCalls {
    fn default() -> ForwardedCalls {
        let (taken, calls, next, returned, answers) = Default::default();
        ForwardedCalls { waiting: WaitingWrites::new(1), taken, calls, next, returned, answers }
    }
}

impl ForwardedCalls {
    /// Calls that are not answered.
    pub(in crate::node) fn len(&self) -> usize {
        self.waiting.len() + self.calls.len() + self.answers.len() + self.returned.len()
    }

    /// Sends a call to the leader, or lets a write wait for the window.
    pub(in crate::node) fn forward(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        submission: Submission,
        out: &mut Outbox,
    ) {
        match submission {
            Submission::Write(origin, _, request)
                if self.waiting.len() > 0 || self.admitted(ctx) != Some(Class::Background) =>
            {
                self.waiting.push(ctx, (origin, request), out);
            }
            submission => self.send(ctx, member, submission, out),
        }
    }

    /// The least urgent class whose writes may be sent now. Critical ones have their own window:
    /// the leader lets them pass while it holds others back for a checkpoint.
    fn admitted(&self, ctx: &StepContext) -> Option<Class> {
        let taken = self.taken.each_ref().map(|taken| taken.load(Ordering::Relaxed));
        if taken.iter().sum::<u64>() < window(ctx) {
            let is_full =
                taken[Class::Background as usize] >= window(ctx).div_ceil(BACKGROUND_SHARE);
            return Some(if is_full { Class::Normal } else { Class::Background });
        }
        (taken[Class::Critical as usize] < window(ctx)).then_some(Class::Critical)
    }

    /// Sends the writes whose turn it is. Without a leader to follow, all go back to their cores.
    pub(in crate::node) fn send_waiting(
        &mut self,
        ctx: &mut StepContext,
        leader: Option<MemberId>,
        out: &mut Outbox,
    ) {
        while self.waiting.len() > 0
            && let Some(least) = leader.map_or(Some(Class::Background), |_| self.admitted(ctx))
            && let Some((origin, request)) = self.waiting.pop(ctx, least, out)
        {
            let write = route_write(origin, request, ctx.topology.router());
            match leader {
                Some(leader) => self.send(ctx, leader, write, out),
                None => ctx.send_back(None, write, out),
            }
        }
    }

    /// Another member leads, or none. The former one may never answer, so its calls hold up no
    /// write.
    pub(in crate::node) fn leader_changed(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        self.taken = Default::default();
        self.send_again(ctx, out);
    }

    fn send(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        submission: Submission,
        out: &mut Outbox,
    ) {
        assert_ne!(member, ctx.config.member, "a member forwards a call to itself");
        assert!(
            !matches!(submission.origin().reply_to, ReplyTo::Peer(_)),
            "a forwarded call is forwarded again"
        );
        if self.len() >= FORWARDED_MAX {
            return ctx.answer(submission.origin(), Err(Reject::TooManyRequests), out);
        }
        self.next = self.next.wrapping_add(1);
        let place = match &submission {
            Submission::Write(_, _, request) => {
                let class = request.flow(&ctx.config.kubernetes_prefix).class;
                Some(WindowPlace::take(&self.taken[class as usize], request))
            }
            _ => None,
        };
        let (since, visible) = (ctx.now, ctx.shared.ring.visible().revision);
        let call = Forwarded {
            member,
            submission: submission.clone(),
            since,
            visible,
            deposed_ticks: 0,
            place,
        };
        let is_new = self.calls.insert(self.next, call).is_none();
        assert!(is_new, "two forwarded calls have the number {}", self.next);
        out.peers.push((member, PeerMessage::Call(ForwardedCall::new(self.next, submission))));
    }

    /// The leader has answered.
    pub(in crate::node) fn answered(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        number: u32,
        reply: Reply,
        applied: RaftIndex,
        out: &mut Outbox,
    ) {
        let Some(call) = self.take(member, number) else { return };
        let is_wrong =
            |answer| !is_answer_to(&call.submission, answer) || is_behind(answer, call.visible);
        if reply.as_ref().is_ok_and(is_wrong) {
            // The outcome is unknown, as it is after a malformed frame.
            ctx.metrics.failed_proposals.one();
            return ctx.answer(call.submission.origin(), Err(Reject::ConnectionLost), out);
        }
        self.answers.insert((applied, number), (call.submission.origin(), reply, call.place));
        self.release(ctx, out);
    }

    /// The member that was asked does not lead.
    pub(in crate::node) fn unevaluated(&mut self, member: MemberId, number: u32) {
        let call = self.take(member, number);
        self.returned.extend(call.map(|call| call.submission));
    }

    /// Takes a call out, if it was sent to this member.
    fn take(&mut self, member: MemberId, number: u32) -> Option<Forwarded> {
        self.calls.get(&number).filter(|call| call.member == member)?;
        self.calls.remove(&number)
    }

    /// Gives unevaluated calls back to the cores that took them.
    pub(in crate::node) fn send_again(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        for submission in self.returned.drain(..) {
            ctx.send_back(None, submission, out);
        }
    }

    /// Gives the answers whose state this member has applied.
    pub(in crate::node) fn release(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let visible = ctx.shared.ring.visible().index;
        while let Some(first) = self.answers.first_entry() {
            if first.key().0 > visible && !is_planted(Canary::AnswerBeforeApply) {
                return;
            }
            let (origin, reply, _) = first.remove();
            ctx.answer(origin, reply, out);
        }
    }

    /// The connection to a member broke: what it was asked may have been executed or not.
    pub(in crate::node) fn disconnected(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        out: &mut Outbox,
    ) {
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
    pub(in crate::node) fn tick(
        &mut self,
        ctx: &mut StepContext,
        leader: Option<MemberId>,
        out: &mut Outbox,
    ) {
        let ticks_max = ctx.config.election_ticks;
        self.give_up(ctx, out, |call| {
            call.deposed_ticks += usize::from(leader.is_some_and(|leader| leader != call.member));
            call.deposed_ticks > ticks_max
        });
        let timeout_ms = 2 * request_timeout_ms(ctx.config.election_ms());
        self.calls.retain(|_, call| call.since.plus_ms(timeout_ms) > ctx.now);
    }
}

/// The leader's side: the present incarnation of each member that may forward calls.
#[derive(Debug, Default)]
pub(in crate::node) struct PeerCallers(BTreeMap<MemberId, u64>);

impl PeerCallers {
    /// True if the member has started since it last greeted.
    pub(in crate::node) fn greeted(&mut self, member: MemberId, incarnation: u64) -> bool {
        self.0.insert(member, incarnation) != Some(incarnation)
    }

    /// Takes a call of another member. Returns `None` if that member has not greeted, or if the
    /// request is invalid and has been refused.
    pub(in crate::node) fn accept(
        &self,
        ctx: &StepContext,
        member: MemberId,
        call: ForwardedCall,
        out: &mut Outbox,
    ) -> Option<Submission> {
        let from = PeerCall { member, incarnation: *self.0.get(&member)?, number: call.number };
        if let Some(reject) = call.refusal {
            self.answer(ctx, from, Err(reject), out);
            return None;
        }
        Some(call.into_submission(ReplyTo::Peer(from), ctx.topology.router()))
    }

    /// Sends the answer to a call. The member passes it on after it has applied as much.
    pub(in crate::node) fn answer(
        &self,
        ctx: &StepContext,
        call: PeerCall,
        reply: Reply,
        out: &mut Outbox,
    ) {
        let applied = ctx.shared.ring.visible().index;
        self.send(call, PeerMessage::Answer { call: call.number, reply, applied }, out);
    }

    /// Returns a call that was not evaluated.
    pub(in crate::node) fn send_back(&self, call: PeerCall, out: &mut Outbox) {
        self.send(call, PeerMessage::Unevaluated { call: call.number }, out);
    }

    /// If the member has restarted, the call's number now stands for another call.
    fn send(&self, call: PeerCall, message: PeerMessage, out: &mut Outbox) {
        if self.0.get(&call.member) == Some(&call.incarnation) {
            out.peers.push((call.member, message));
        }
    }
}
