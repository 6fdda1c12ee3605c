//! Decides operations whose shards are all latched.

use std::cell::Cell;

use super::coordinator::{AlarmChange, Operation, OperationKind, Physical};
use super::execution::{Execution, ExecutionStage, Releases};
use super::{Leadership, Outbox};
use crate::base::LeaseId;
use crate::base::Revision;
use crate::base::batch::Placed;
use crate::base::effect::Effect;
use crate::base::limits::TXN_SLICE_OPS;
use crate::base::reject::{AuthReject, Reject};
use crate::node::StepContext;
use crate::node::mail::{DependsOn, OperationId, Origin, Submission};
use crate::node::member_state::MemberState;
use crate::node::writes::waiting_writes::write_of;
use crate::orderer::{LogOrder, Prepared, Proposal};
use crate::shard::eval::{EvalStop, Planner};
use crate::wire::auth::{AuthAnswer, Caller};
use crate::wire::call::{Answer, Reply, Request};

/// What the first look at a latched operation comes to.
enum Ruling {
    Decided(Decided),
    /// It is carried out, perhaps in slices.
    Execute(ExecutionStage),
    /// The shards have to read more.
    Missing,
    /// Its plan goes on with the next step.
    Paused,
}

impl Leadership {
    /// All shards of an operation are latched: decides it, or asks for more.
    pub(super) fn decide(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        id: OperationId,
        mut operation: Operation,
        out: &mut Outbox,
    ) {
        match self.rule(state, ctx, &mut operation, out) {
            Ruling::Paused => self.coordinator.pause(id, operation, out),
            Ruling::Missing => self.coordinator.ask_more(ctx, id, operation, out),
            Ruling::Execute(stage) => {
                self.execute(state, ctx, Execution::new(id, operation, stage), out)
            }
            Ruling::Decided(decided) => {
                self.conclude(ctx, (id, operation), Releases::default(), decided, out);
            }
        }
    }

    fn rule(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        operation: &mut Operation,
        out: &mut Outbox,
    ) -> Ruling {
        if let Some(origin) = operation.kind.admitted() {
            if let Err(reject) = ctx.check_access(origin) {
                return Ruling::Decided(Decided::unchanged(
                    origin,
                    Err(reject),
                    DependsOn::default(),
                ));
            }
            if operation.lacks_room {
                let reply = Err(Reject::NoRoom);
                return Ruling::Decided(Decided::unchanged(origin, reply, DependsOn::default()));
            }
            if operation.read.gathered.iter().any(|shard| shard.forbidden > 0) {
                let reply = Err(AuthReject::PermissionDenied.into());
                return Ruling::Decided(Decided::unchanged(origin, reply, operation.rests));
            }
        }
        Ruling::Decided(match &operation.kind {
            OperationKind::Write(..) => return self.decide_write(state, ctx, operation, out),
            OperationKind::Revoke(asked, ids) => {
                let origin = asked.as_ref().map(|(origin, _)| *origin);
                return self.decide_revoke(state, ctx, origin, ids, operation.rests);
            }
            OperationKind::Access(origin, caller, request) => {
                self.decide_access(state, ctx, *origin, caller, request)
            }
            OperationKind::Compact(origin, at, physical) => {
                self.decide_compact(state, ctx, *origin, *at, *physical, operation.rests)
            }
            OperationKind::Alarm(origin, change) => {
                self.decide_alarm(state, ctx, *origin, *change, operation.rests)
            }
        })
    }

    fn decide_write(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        operation: &mut Operation,
        out: &mut Outbox,
    ) -> Ruling {
        let OperationKind::Write(origin, ref request, ref guard) = operation.kind else {
            unreachable!("{:?} is decided as a write", operation.kind)
        };
        let write = write_of(request);
        let begun = operation.planner.take().map(|planner| *planner);
        let mut planner = begun.unwrap_or_else(|| Planner::new(self.conditions(ctx, write)));
        let rests = Cell::new(self.rests(state, ctx, operation.rests));
        // Every grant and every end is decided on this core, so the table knows what no shard
        // can: which of them are on their way at this moment.
        let view = operation.read.with_leases(|id| {
            if self.leases.is_in_flight(id) {
                rests.set(rests.get().and(DependsOn::on(ctx.shared.writes.newest_taken())));
            }
            self.lease_stands(state, id)
        });
        // With all shards latched, nothing that the plan has seen can end between two slices.
        let is_sliced = operation.shards == ctx.topology.router().all();
        let plan = planner.step(&view, write, if is_sliced { TXN_SLICE_OPS } else { usize::MAX });
        let rests = rests.get();
        let Some(plan) = plan else {
            (operation.planner, operation.rests) = (Some(Box::new(planner)), rests);
            return Ruling::Paused;
        };
        planner.discard(&ctx.garbage);
        match plan {
            Ok(plan) => Ruling::Execute(ExecutionStage::of_write(ctx, operation, plan, rests)),
            Err(EvalStop::Missing) if operation.read.has_missing() => Ruling::Missing,
            // What the earlier slices lacked has come.
            Err(EvalStop::Missing) => Ruling::Paused,
            Err(EvalStop::Refused(Reject::NoSpace)) if !self.lacks_space() => {
                self.meet_quota(ctx, Submission::coordinated(origin, guard, request), out);
                Ruling::Decided(Decided::default())
            }
            Err(EvalStop::Refused(reject)) => {
                Ruling::Decided(Decided::unchanged(origin, Err(reject), rests))
            }
        }
    }

    /// `origin` is `None` for an expiry.
    fn decide_revoke(
        &mut self,
        state: &MemberState,
        ctx: &StepContext,
        origin: Option<Origin>,
        ids: &[LeaseId],
        rests: DependsOn,
    ) -> Ruling {
        if origin.is_none() {
            assert!(self.leases.is_expiring, "leases expire outside an expiry pass");
        }
        if self.is_corrupt() {
            self.leases.is_expiring &= origin.is_some();
            let rests = self.rests(state, ctx, rests);
            let refuse = |origin| Decided::unchanged(origin, Err(Reject::Corrupt), rests);
            return Ruling::Decided(origin.map(refuse).unwrap_or_default());
        }
        if let Some((origin, id)) = origin.zip(ids.first())
            && !self.lease_stands(state, *id)
        {
            let in_flight = self.leases.is_in_flight(*id);
            let rests = self.rests(state, ctx, DependsOn { in_flight, ..DependsOn::default() });
            return Ruling::Decided(Decided::unchanged(origin, Err(Reject::LeaseNotFound), rests));
        }
        Ruling::Execute(ExecutionStage::of_revocation())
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
pub(super) struct Decided {
    pub(super) proposals: Vec<Proposal>,
    pub(super) answer: Option<(Origin, Reply)>,
}

impl Decided {
    /// Nothing changes. The answer leaves at once unless it rests on what is in flight.
    pub(super) fn unchanged(origin: Origin, reply: Reply, rests: DependsOn) -> Decided {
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
