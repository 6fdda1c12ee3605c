//! Grants, revokes, expiry and keep-alives: what the term decides about leases.

use std::collections::{BTreeMap, BTreeSet};

use super::coordinator::OperationKind;
use super::{Leadership, Outbox};
use crate::base::effect::Effect;
use crate::base::limits::{LEASE_TTL_MAX_S, LEASE_WAITING_MAX};
use crate::base::prng::Prng;
use crate::base::reject::Reject;
use crate::base::{LeaseId, Revision, ShardId, Tick};
use crate::lease::{Cause, Renewal};
use crate::node::StepContext;
use crate::node::mail::{
    DependsOn, GatherAsk, Guard, LeaseAsk, LeaseLeft, Origin, Submission, ToCore,
};
use crate::node::member_state::MemberState;
use crate::node::writes::quota::GRANT_COST_BYTES;
use crate::orderer::{LogOrder, Proposal, placed};
use crate::shard::eval::DeletedRanges;
use crate::wire::call::{Answer, ReplyTo, Request};
use crate::wire::etcdserverpb as pb;

/// Leases whose expiry one pass under a latch may carry out.
const LEASE_EXPIRIES_PER_PASS: usize = 500;
/// A pass takes no further lease once it has the keys of so many slices. Other writes wait for it.
const EXPIRY_SLICES_PER_PASS: usize = 2;

/// A call that waits until the end of a lease is committed.
#[derive(Debug)]
enum LeaseWaiter {
    Renewal(Origin),
    /// A grant of the same ID.
    Grant(Origin, pb::LeaseGrantRequest),
}

/// What is decided about leases and not committed.
#[derive(Debug)]
pub(super) struct LeaseDecisions {
    granting: BTreeSet<LeaseId>,
    ending: BTreeSet<LeaseId>,
    /// Calls that wait for the end of a lease, and how many there are.
    waiting: BTreeMap<LeaseId, Vec<LeaseWaiter>>,
    waiting_count: usize,
    /// A pass of expiries has begun and is not decided.
    pub(super) is_expiring: bool,
    /// The last lease that a pass has ended.
    last_expired: Option<LeaseId>,
    /// Chooses IDs.
    prng: Prng,
}

impl LeaseDecisions {
    pub(super) fn new(seed: u64) -> LeaseDecisions {
        LeaseDecisions {
            granting: BTreeSet::new(),
            ending: BTreeSet::new(),
            waiting: BTreeMap::new(),
            waiting_count: 0,
            is_expiring: false,
            last_expired: None,
            prng: Prng::new(seed),
        }
    }

    /// Whether a lease's grant or end is decided and not committed.
    pub(super) fn is_in_flight(&self, id: LeaseId) -> bool {
        self.granting.contains(&id) || self.ending.contains(&id)
    }

    /// Leases that are about to begin or end, and calls that wait for that.
    pub(super) fn in_flight(&self) -> usize {
        self.granting.len() + self.ending.len() + self.waiting_count
    }

    pub(super) fn granted(&mut self, id: LeaseId) {
        let was_decided = self.granting.remove(&id);
        assert!(was_decided, "the grant of lease {id} is committed but not decided");
    }

    /// The term has ended: calls that waited.
    pub(super) fn abandon(self) -> impl Iterator<Item = Submission> {
        self.waiting.into_iter().flat_map(|(id, waiting)| {
            waiting.into_iter().map(move |waiting| match waiting {
                LeaseWaiter::Renewal(origin) => {
                    Submission::Coordinate(origin, Request::LeaseKeepAlive(id))
                }
                LeaseWaiter::Grant(origin, request) => {
                    Submission::Coordinate(origin, Request::LeaseGrant(request))
                }
            })
        })
    }
}

impl Leadership {
    pub(super) fn grant(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        request: pb::LeaseGrantRequest,
        out: &mut Outbox,
    ) {
        // Whether the ID is free is known when the end of its lease is committed.
        if self.leases.ending.contains(&LeaseId(request.id)) {
            return self.await_end(
                ctx,
                LeaseId(request.id),
                LeaseWaiter::Grant(origin, request),
                out,
            );
        }
        let mut id = LeaseId(request.id);
        let refusal = if self.is_corrupt() {
            Some(Reject::Corrupt)
        } else if self.lacks_space() || !ctx.fill().fits(GRANT_COST_BYTES) {
            Some(Reject::NoSpace)
        } else if request.ttl > LEASE_TTL_MAX_S {
            Some(Reject::LeaseTtlTooLarge)
        } else if self.lease_stands(state, id) {
            Some(Reject::LeaseExists)
        } else {
            None
        };
        if let Some(reject) = refusal {
            if reject == Reject::NoSpace && !self.lacks_space() {
                let submission = Submission::Coordinate(origin, Request::LeaseGrant(request));
                return self.meet_quota(ctx, submission, out);
            }
            let in_flight = self.leases.is_in_flight(id) || self.is_unsettled(state, ctx);
            return self.refuse(ctx, origin, reject, in_flight, out);
        }
        while id == LeaseId::NONE
            || self.lease_stands(state, id)
            || self.leases.ending.contains(&id)
        {
            id = LeaseId((self.leases.prng.next_u64() >> 1) as i64);
        }
        let tick_ms = ctx.config.tick_ms;
        let ttl_min_s = crate::lease::min_ttl_s(ctx.config.election_ticks, tick_ms);
        let ttl_s = request.ttl.max(ttl_min_s);
        let is_new = self.leases.granting.insert(id);
        assert!(is_new, "lease {id} is granted twice");
        let revision = ctx.shared.writes.newest_taken();
        let answer = origin.prepared(Ok(Answer::LeaseGrant { revision, id, ttl_s }));
        let effect = placed(Effect::Grant { id, ttl_s }, |_| ShardId(0));
        let bytes = effect.effect.log_len();
        let (place, effects) = (LogOrder::After(revision), vec![effect]);
        self.proposals.offer(Proposal { place, effects, bytes, credit: 0, answer: Some(answer) });
    }

    pub(super) fn refuse(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        reject: Reject,
        in_flight: bool,
        out: &mut Outbox,
    ) {
        let rests = DependsOn { in_flight, revision: Revision(0) };
        self.answer(ctx, origin, Err(reject), rests, out);
    }

    pub(super) fn revoke(
        &mut self,
        ctx: &mut StepContext,
        origin: Option<(Origin, Guard)>,
        ids: Vec<LeaseId>,
        out: &mut Outbox,
    ) {
        let shards = usize::from(ctx.topology.router().shards());
        let ask = GatherAsk {
            ranges: DeletedRanges::default(),
            leases: ids.clone(),
            guard: origin.as_ref().and_then(|(_, guard)| guard.clone()),
            lease_keys_max: (EXPIRY_SLICES_PER_PASS * ctx.config.read_slice_records)
                .div_ceil(shards),
        };
        self.coordinator.begin_gathering(ctx, OperationKind::Revoke(origin, ids), ask, out);
    }

    /// Ends leases that are due: many under one latch, each at its own revision.
    pub(super) fn expire(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) -> bool {
        if !self.may_expire() {
            return false;
        }
        let due = state.leases.due(ctx.now, LEASE_EXPIRIES_PER_PASS);
        if due.is_empty() {
            return false;
        }
        self.leases.is_expiring = true;
        self.revoke(ctx, None, due, out);
        true
    }

    /// Whether a pass of expiries may begin. The last one has to be committed, so that other writes
    /// get their turn between two passes.
    pub(super) fn may_expire(&self) -> bool {
        // As with any revoke, nothing ends while the store is known to be damaged.
        !self.leases.is_expiring && self.leases.last_expired.is_none() && !self.is_corrupt()
    }

    /// Whether a lease exists, grants and ends that are decided included.
    pub(super) fn lease_stands(&self, state: &MemberState, id: LeaseId) -> bool {
        let exists = state.leases.contains(id) || self.leases.granting.contains(&id);
        exists && !self.leases.ending.contains(&id)
    }

    /// Decides that a lease ends. False if it was to expire and its deadline has not passed,
    /// looked at under the latch.
    pub(super) fn end_lease(
        &mut self,
        state: &mut MemberState,
        id: LeaseId,
        cause: Cause,
        now: Tick,
    ) -> bool {
        assert!(self.lease_stands(state, id), "lease {id} is ended but does not exist");
        let ends = state.leases.mark_going(id, cause, now);
        if ends {
            self.leases.ending.insert(id);
            if cause == Cause::Expired {
                self.leases.last_expired = Some(id);
            }
        }
        ends
    }

    pub(super) fn renew(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        id: LeaseId,
        out: &mut Outbox,
    ) {
        match state.leases.renew(id, ctx.now) {
            Renewal::Renewed(ttl_s) => {
                ctx.metrics.renewals.one();
                // With other members each renewal needs a round, so no core renews by itself.
                if ctx.is_alone()
                    && let ReplyTo::Client { core, .. } = origin.reply_to
                    && let Some(deadline) = state.leases.shared_deadline(id)
                {
                    ctx.send_core(core, ToCore::SharedDeadline(id, deadline), out);
                }
                self.answer_renewal(ctx, origin, (id, ttl_s), out);
            }
            Renewal::Missing => self.answer_renewal(ctx, origin, (id, 0), out),
            Renewal::NotLeading => unreachable!("leases have deadlines while a term is open"),
            Renewal::Going => self.await_end(ctx, id, LeaseWaiter::Renewal(origin), out),
        }
    }

    fn await_end(
        &mut self,
        ctx: &mut StepContext,
        id: LeaseId,
        waiting: LeaseWaiter,
        out: &mut Outbox,
    ) {
        if self.leases.waiting_count >= LEASE_WAITING_MAX {
            let (LeaseWaiter::Renewal(origin) | LeaseWaiter::Grant(origin, _)) = waiting;
            return ctx.answer(origin, Err(Reject::TooManyRequests), out);
        }
        self.leases.waiting_count += 1;
        self.leases.waiting.entry(id).or_default().push(waiting);
    }

    /// The end of a lease is committed: calls that waited for it go on.
    pub(super) fn lease_ended(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        id: LeaseId,
        out: &mut Outbox,
    ) {
        let was_decided = self.leases.ending.remove(&id);
        assert!(was_decided, "the end of lease {id} is committed but not decided");
        self.leases.last_expired.take_if(|last| *last == id);
        let waited = self.leases.waiting.remove(&id).unwrap_or_default();
        self.leases.waiting_count -= waited.len();
        for waiting in waited {
            match waiting {
                LeaseWaiter::Renewal(origin) => self.answer_renewal(ctx, origin, (id, 0), out),
                LeaseWaiter::Grant(origin, request) => self.grant(state, ctx, origin, request, out),
            }
        }
    }

    fn answer_renewal(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        (id, ttl_s): (LeaseId, i64),
        out: &mut Outbox,
    ) {
        let revision = ctx.shared.ring.committed().revision;
        let reply = Ok(Answer::LeaseKeepAlive { revision, id, ttl_s });
        self.answer(ctx, origin, reply, DependsOn::default(), out);
    }

    /// Answers how long a lease lasts, or has its keys read for that.
    pub(super) fn left(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        (origin, guard): (Origin, Guard),
        (id, keys): (LeaseId, bool),
        out: &mut Outbox,
    ) {
        let revision = ctx.shared.ring.committed().revision;
        let granted_s = state.leases.granted_s(id).unwrap_or(0);
        let ttl_s = state.leases.remaining_s(id, ctx.now).unwrap_or(-1);
        if keys && granted_s > 0 {
            let lease = LeaseLeft { id, ttl_s, granted_s };
            return ctx.send_core(
                ctx.core,
                ToCore::LeaseKeys(origin, LeaseAsk::Left(lease), guard),
                out,
            );
        }
        let keys = Vec::new();
        let answer = Answer::LeaseTimeToLive { revision, id, ttl_s, granted_s, keys };
        self.answer(ctx, origin, Ok(answer), DependsOn::default(), out);
    }
}
