//! Decides operations whose shards are all latched.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::access::may_write;
use super::coordinator::{AlarmChange, Operation, OperationKind, Physical};
use super::{Leadership, Outbox};
use crate::auth::leases_of;
use crate::base::batch::{Placed, ShardSet};
use crate::base::change::Change;
use crate::base::effect::Effect;
use crate::base::record::Record;
use crate::base::reject::{AuthReject, Reject};
use crate::base::{LeaseId, Revision, ShardId, Sub};
use crate::lease::Cause;
use crate::node::StepContext;
use crate::node::mail::{DependsOn, Guard, OperationId, Origin, Release, Submission, ToShard};
use crate::node::member_state::MemberState;
use crate::orderer::{LogOrder, Prepared, Proposal};
use crate::shard::eval::{self, EvalStop, Write};
use crate::wire::auth::{AuthAnswer, Caller};
use crate::wire::call::{Answer, Reply, Request};

impl Leadership {
    /// All shards of an operation are latched: decides it, or asks for more.
    pub(super) fn decide(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        id: OperationId,
        operation: Operation,
        out: &mut Outbox,
    ) {
        let admitted = operation.kind.admitted().map(|origin| (origin, ctx.check_access(origin)));
        if let Some((origin, Err(reject))) = admitted {
            let decided = Decided::unchanged(origin, Err(reject), DependsOn::default());
            return self.conclude(ctx, id, operation.shards, decided, out);
        }
        let decided = match &operation.kind {
            OperationKind::Write(origin, request, guard) => {
                self.decide_write(state, ctx, (*origin, guard), request, &operation, out)
            }
            OperationKind::Access(origin, caller, request) => {
                Ok(self.decide_access(state, ctx, *origin, caller, request))
            }
            OperationKind::Revoke(asked, ids) => {
                self.decide_revoke(state, ctx, asked.as_ref(), ids, &operation)
            }
            OperationKind::Compact(origin, at, physical) => {
                Ok(self.decide_compact(state, ctx, *origin, *at, *physical, operation.rests))
            }
            OperationKind::Alarm(origin, change) => {
                Ok(self.decide_alarm(state, ctx, *origin, *change, operation.rests))
            }
        };
        let Ok(decided) = decided else {
            return self.coordinator.ask_more(ctx, id, operation, out);
        };
        self.conclude(ctx, id, operation.shards, decided, out);
    }

    /// Proposes what was decided and lets the shards go on.
    fn conclude(
        &mut self,
        ctx: &mut StepContext,
        id: OperationId,
        shards: ShardSet,
        decided: Decided,
        out: &mut Outbox,
    ) {
        let router = ctx.topology.router();
        let mut releases: BTreeMap<ShardId, Release> = BTreeMap::new();
        for proposal in &decided.proposals {
            for placed in &proposal.effects {
                match (&placed.effect, placed.shard) {
                    (Effect::Record(record), Some(shard)) => {
                        let release = releases.entry(shard).or_default();
                        release.records.push(Arc::clone(record));
                    }
                    (effect, _) => {
                        for shard in router.all().iter() {
                            releases.entry(shard).or_default().effects.push(effect.clone());
                        }
                    }
                }
            }
        }
        for proposal in decided.proposals {
            self.proposals.offer(proposal);
        }
        for shard in shards.iter() {
            let release = releases.remove(&shard).unwrap_or_default();
            ctx.send_shard(shard, ToShard::Release(id, release), out);
        }
        assert!(releases.is_empty(), "an operation changed a shard that it had not latched");
        if let Some((origin, reply)) = decided.answer {
            self.answer(ctx, origin, reply, DependsOn::default(), out);
        }
    }

    fn decide_write(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        (origin, guard): (Origin, &Guard),
        request: &Request,
        operation: &Operation,
        out: &mut Outbox,
    ) -> Result<Decided, eval::Missing> {
        let write = match request {
            Request::Put(put) => Write::Put(put),
            Request::DeleteRange(delete) => Write::Delete(delete),
            Request::Txn(txn) => Write::Txn(txn),
            other => unreachable!("{other:?} is no write"),
        };
        if !may_write(guard, &operation.read, &leases_of(request))? {
            let reply = Err(AuthReject::PermissionDenied.into());
            return Ok(Decided::unchanged(origin, reply, operation.rests));
        }
        let conditions = self.conditions(ctx, write);
        let rests = Cell::new(self.rests(state, ctx, operation.rests));
        // Every grant and every end is decided on this core, so the table knows what no shard
        // can: which of them are on their way at this moment.
        let view = operation.read.with_leases(|id| {
            if self.leases.is_in_flight(id) {
                rests.set(rests.get().and(DependsOn::on(ctx.shared.writes.newest_taken())));
            }
            self.lease_stands(state, id)
        });
        let plan = eval::plan(&view, &conditions, write);
        let rests = rests.get();
        let plan = match plan {
            Ok(plan) => plan,
            Err(EvalStop::Missing) => return Err(eval::Missing),
            Err(EvalStop::Refused(Reject::NoSpace)) if !self.lacks_space() => {
                self.meet_quota(ctx, Submission::coordinated(origin, guard, request), out);
                return Ok(Decided::default());
            }
            Err(EvalStop::Refused(reject)) => {
                return Ok(Decided::unchanged(origin, Err(reject), rests));
            }
        };
        if !plan.writes {
            let header = ctx.shared.ring.committed().revision.max(rests.revision);
            let outcome = eval::materialise(&view, &plan, header);
            return Ok(Decided::unchanged(origin, Ok(outcome.answer), rests));
        }
        let revision = ctx.shared.writes.take_revision();
        let outcome = eval::materialise(&view, &plan, revision);
        let answer = Some(origin.prepared(Ok(outcome.answer)));
        let router = ctx.topology.router();
        let placed = |change: Change| Placed::change(router.shard_of(change.record.key()), change);
        let effects = outcome.changes.into_iter().map(placed).collect();
        Ok(Decided::changed(LogOrder::At(revision), effects, answer))
    }

    /// Each lease is looked at once more under the latch: from here on nothing saves it.
    fn decide_revoke(
        &mut self,
        state: &mut MemberState,
        ctx: &StepContext,
        asked: Option<&(Origin, Guard)>,
        ids: &[LeaseId],
        operation: &Operation,
    ) -> Result<Decided, eval::Missing> {
        let origin = asked.map(|(origin, _)| *origin);
        if let Some((origin, guard)) = asked
            && !may_write(guard, &operation.read, ids)?
        {
            let reply = Err(AuthReject::PermissionDenied.into());
            return Ok(Decided::unchanged(*origin, reply, operation.rests));
        }
        let mut decided = Decided::default();
        if origin.is_none() {
            assert!(self.leases.is_expiring, "leases expire outside an expiry pass");
            self.leases.is_expiring = false;
        }
        if self.is_corrupt() {
            let rests = self.rests(state, ctx, operation.rests);
            let refuse = |origin| Decided::unchanged(origin, Err(Reject::Corrupt), rests);
            return Ok(origin.map(refuse).unwrap_or_default());
        }
        for id in ids {
            let records = operation.read.lease_records(*id)?;
            if !self.lease_stands(state, *id) {
                if let Some(origin) = origin {
                    let reply = Err(Reject::LeaseNotFound);
                    let in_flight = self.leases.is_in_flight(*id);
                    let rests =
                        self.rests(state, ctx, DependsOn { in_flight, ..DependsOn::default() });
                    return Ok(Decided::unchanged(origin, reply, rests));
                }
                continue;
            }
            let cause = if origin.is_some() { Cause::Revoked } else { Cause::Expired };
            // What was renewed since it was found due stays.
            if !self.end_lease(state, *id, cause, ctx.now) {
                continue;
            }
            let router = ctx.topology.router();
            let mut effects: Vec<Placed> = Vec::with_capacity(records.len() + 1);
            let mut place = LogOrder::After(ctx.shared.writes.newest_taken());
            let mut header = ctx.shared.writes.newest_taken();
            if !records.is_empty() {
                let revision = ctx.shared.writes.take_revision();
                place = LogOrder::At(revision);
                header = revision;
                for (sub, previous) in (0..).zip(records) {
                    let shard = router.shard_of(previous.key());
                    let record = Record::tombstone(previous.key(), revision, Sub(sub));
                    let previous = Some(Arc::clone(previous));
                    let record = Arc::new(record);
                    effects.push(Placed::change(shard, Change { record, previous }));
                }
            }
            effects.push(Placed::new(None, Effect::Revoke { id: *id }));
            let answer = origin.map(|origin| origin.prepared(Ok(Answer::LeaseRevoke(header))));
            let one = Decided::changed(place, effects, answer);
            decided.proposals.extend(one.proposals);
        }
        Ok(decided)
    }

    fn decide_compact(
        &mut self,
        state: &MemberState,
        ctx: &StepContext,
        origin: Option<Origin>,
        at: Revision,
        physical: Physical,
        rests: DependsOn,
    ) -> Decided {
        let newest = ctx.shared.writes.newest_taken();
        assert!(self.compact >= state.compact, "the term has missed a committed compaction");
        let refusal = if self.is_corrupt() {
            Some(Reject::Corrupt)
        } else if at <= self.compact {
            Some(Reject::Compacted)
        } else if at > newest {
            Some(Reject::FutureRevision)
        } else {
            None
        };
        if let Some(reject) = refusal {
            let rests = self.rests(state, ctx, rests);
            return origin
                .map(|origin| Decided::unchanged(origin, Err(reject), rests))
                .unwrap_or_default();
        }
        self.compact = at;
        let pruned = (physical == Physical::Yes).then_some(at);
        let answer =
            origin.map(|origin| Prepared { pruned, ..origin.prepared(Ok(Answer::Header(newest))) });
        let effects = vec![Placed::new(None, Effect::Compact { at })];
        Decided::changed(LogOrder::After(newest), effects, answer)
    }

    fn decide_access(
        &mut self,
        state: &MemberState,
        ctx: &StepContext,
        origin: Origin,
        caller: &Caller,
        request: &Request,
    ) -> Decided {
        let newest = ctx.shared.writes.newest_taken();
        let rests = if self.access_is_in_flight(state) {
            DependsOn::on(newest)
        } else {
            DependsOn::default()
        };
        let answer = Answer::Auth { revision: newest, answer: AuthAnswer::Done };
        match self.change_access(ctx, caller, request) {
            Err(reject) => Decided::unchanged(origin, Err(reject), rests),
            // What is that way already is answered after what made it so.
            Ok(effects) if effects.is_empty() => {
                Decided::unchanged(origin, Ok(answer), DependsOn::on(newest))
            }
            Ok(effects) => {
                let answer = Some(origin.prepared(Ok(answer)));
                let effects = effects.into_iter().map(|effect| Placed::new(None, effect)).collect();
                Decided::changed(LogOrder::After(newest), effects, answer)
            }
        }
    }

    fn decide_alarm(
        &mut self,
        state: &MemberState,
        ctx: &StepContext,
        origin: Option<Origin>,
        change: AlarmChange,
        rests: DependsOn,
    ) -> Decided {
        let newest = ctx.shared.writes.newest_taken();
        let rests = self.rests(state, ctx, rests);
        let (effects, alarms) = self.change_alarms(change);
        if effects.is_empty() {
            // What leaves at once shows nothing that is still on its way.
            let revision = ctx.shared.ring.committed().revision.max(rests.revision);
            let answer = Answer::Alarm { revision, alarms };
            return origin
                .map(|origin| Decided::unchanged(origin, Ok(answer), rests))
                .unwrap_or_default();
        }
        let answer = Answer::Alarm { revision: newest, alarms };
        let answer = origin.map(|origin| origin.prepared(Ok(answer)));
        let effects = effects.into_iter().map(|effect| Placed::new(None, effect)).collect();
        Decided::changed(LogOrder::After(newest), effects, answer)
    }
}

/// What an operation comes to.
#[derive(Debug, Default)]
struct Decided {
    proposals: Vec<Proposal>,
    answer: Option<(Origin, Reply)>,
}

impl Decided {
    /// Nothing changes. The answer leaves at once unless it rests on what is in flight.
    fn unchanged(origin: Origin, reply: Reply, rests: DependsOn) -> Decided {
        if rests.in_flight {
            return Decided {
                proposals: vec![Proposal::barrier(origin.prepared(reply), rests.revision)],
                answer: None,
            };
        }
        Decided { proposals: Vec::new(), answer: Some((origin, reply)) }
    }

    fn changed(place: LogOrder, effects: Vec<Placed>, answer: Option<Prepared>) -> Decided {
        let bytes = effects.iter().map(|placed| placed.effect.log_len()).sum();
        let proposals = vec![Proposal { place, effects, bytes, credit: 0, answer }];
        Decided { proposals, answer: None }
    }
}
