//! Alarms: raised by clients and by the quota, in force from the moment they are decided.

use super::coordinator::{AlarmChange, OperationKind};
use super::{Leadership, Outbox};
use crate::base::MemberId;
use crate::base::effect::{AlarmKind, Effect, MOVE_BACK_ALARM};
use crate::base::limits::OPERATIONS_MAX;
use crate::base::reject::Reject;
use crate::node::StepContext;
use crate::node::applier::set_alarm;
use crate::node::mail::{DependsOn, Origin};
use crate::node::member_state::MemberState;
use crate::orderer::Proposal;
use crate::wire::call::Answer;
use crate::wire::etcdserverpb as pb;

impl Leadership {
    pub(super) fn alarm(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        request: pb::AlarmRequest,
        out: &mut Outbox,
    ) {
        use pb::alarm_request::AlarmAction;
        let kind = match request.alarm() {
            pb::AlarmType::None => None,
            pb::AlarmType::Nospace => Some(AlarmKind::NoSpace),
            pb::AlarmType::Corrupt => Some(AlarmKind::Corrupt),
        };
        let member = MemberId(request.member_id);
        let change = match (request.action(), kind) {
            (AlarmAction::Activate, Some(kind)) => AlarmChange::Raise(member, kind),
            (AlarmAction::Deactivate, Some(kind)) => AlarmChange::Clear(member, kind),
            (AlarmAction::Get, _) => {
                let wanted = |held: &&(MemberId, AlarmKind)| {
                    let is_hidden = **held == MOVE_BACK_ALARM && held.0 != member;
                    !is_hidden && kind.is_none_or(|kind| kind == held.1)
                };
                let alarms = self.alarms.iter().filter(wanted).copied().collect();
                if self.alarms != state.alarms {
                    // It waits for what it lists, and shows the revision that this stands after.
                    let revision = ctx.shared.writes.newest_taken();
                    let answer = origin.prepared(Ok(Answer::Alarm { revision, alarms }));
                    return self.proposals.offer(Proposal::barrier(answer, revision));
                }
                let revision = ctx.shared.ring.committed().revision;
                let reply = Ok(Answer::Alarm { revision, alarms });
                return self.answer(ctx, origin, reply, DependsOn::default(), out);
            }
            (_, None) => {
                let revision = ctx.shared.ring.committed().revision;
                let alarms = Vec::new();
                return ctx.answer(origin, Ok(Answer::Alarm { revision, alarms }), out);
            }
        };
        let shards = ctx.topology.router().all();
        self.coordinator.begin(
            ctx,
            OperationKind::Alarm(Some(origin), change),
            shards,
            Vec::new(),
            out,
        );
    }

    /// A call met the quota while no alarm was on. It is refused after the alarm's own entry, so
    /// that the refused client finds the alarm raised.
    pub(in crate::node) fn refuse_for_space(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        out: &mut Outbox,
    ) {
        let (member, kind) = (ctx.config.member, AlarmKind::NoSpace);
        if self.alarms.contains(&(member, kind)) {
            let in_flight = self.is_unsettled(state, ctx);
            return self.refuse(ctx, origin, self.space_reject(), in_flight, out);
        }
        if self.no_space.len() >= OPERATIONS_MAX {
            return ctx.answer(origin, Err(Reject::TooManyRequests), out);
        }
        self.no_space.push(origin);
        if self.no_space.len() == 1 {
            self.raise_for_space(ctx, member, out);
        }
    }

    /// Raises the space alarm of a member, if it is not raised.
    pub(in crate::node) fn raise_for_space(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        out: &mut Outbox,
    ) {
        let kind = AlarmKind::NoSpace;
        if !self.alarms.contains(&(member, kind)) {
            let kind = OperationKind::Alarm(None, AlarmChange::Raise(member, kind));
            let shards = ctx.topology.router().all();
            self.coordinator.begin(ctx, kind, shards, Vec::new(), out);
        }
    }

    /// The calls that were waiting for the space alarm, once it is raised, and what they are told.
    pub(super) fn take_refused(&mut self, ctx: &StepContext) -> Vec<(Origin, Reject)> {
        if !self.alarms.contains(&(ctx.config.member, AlarmKind::NoSpace)) {
            return Vec::new();
        }
        let reject = self.space_reject();
        std::mem::take(&mut self.no_space).into_iter().map(|origin| (origin, reject)).collect()
    }

    /// Refuses a change of users or members while the cluster waits for its move back to etcd.
    pub(super) fn check_not_moving(&self) -> Result<(), Reject> {
        if self.alarms.contains(&MOVE_BACK_ALARM) { Err(Reject::Corrupt) } else { Ok(()) }
    }

    /// The corruption alarm is looked at before the quota, and may have come meanwhile.
    fn space_reject(&self) -> Reject {
        if self.is_corrupt() { Reject::Corrupt } else { Reject::NoSpace }
    }

    /// Decides a change of alarms: the effects, and the alarms that the answer lists.
    pub(super) fn change_alarms(
        &mut self,
        change: AlarmChange,
    ) -> (Vec<Effect>, Vec<(MemberId, AlarmKind)>) {
        let (member, kind, raised) = match change {
            AlarmChange::Raise(member, kind) => (member, kind, true),
            AlarmChange::Clear(member, kind) => (member, kind, false),
        };
        let held = self.alarms.contains(&(member, kind));
        if held == raised {
            let alarms = if raised { vec![(member, kind)] } else { Vec::new() };
            return (Vec::new(), alarms);
        }
        set_alarm(&mut self.alarms, (member, kind), raised);
        (vec![Effect::Alarm { member, kind, raised }], vec![(member, kind)])
    }
}
