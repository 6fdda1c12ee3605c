//! Alarms: raised by clients, by the quota and by full disks. They are in force from the moment
//! they are decided.

use super::coordinator::{AlarmChange, OperationKind};
use super::{Leadership, Outbox};
use crate::base::MemberId;
use crate::base::alarms::{Alarm, AlarmCause};
use crate::base::effect::{AlarmKind, Effect, MOVE_BACK_ALARM};
use crate::base::reject::Reject;
use crate::node::StepContext;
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
            (AlarmAction::Activate, Some(kind)) => {
                AlarmChange::Raise(member, kind, AlarmCause::Other)
            }
            (AlarmAction::Deactivate, Some(kind)) => AlarmChange::Clear(member, kind),
            (AlarmAction::Get, _) => {
                let wanted = |held: &Alarm| {
                    let is_hidden = *held == MOVE_BACK_ALARM && held.0 != member;
                    !is_hidden && kind.is_none_or(|kind| kind == held.1)
                };
                let alarms = self.alarms.iter().filter(wanted).collect();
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
        self.begin_alarm(ctx, Some(origin), change, out);
    }

    /// Raises the space alarm of a member whose disk is full.
    pub(in crate::node) fn raise_for_disk(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        out: &mut Outbox,
    ) {
        let (kind, cause) = (AlarmKind::NoSpace, AlarmCause::Disk);
        if self.alarms.cause((member, kind)) != Some(cause) {
            self.begin_alarm(ctx, None, AlarmChange::Raise(member, kind, cause), out);
        }
    }

    pub(super) fn begin_alarm(
        &mut self,
        ctx: &mut StepContext,
        origin: Option<Origin>,
        change: AlarmChange,
        out: &mut Outbox,
    ) {
        let shards = ctx.topology.router().all();
        self.coordinator.begin(ctx, OperationKind::Alarm(origin, change), shards, out);
    }

    /// Refuses a change of users or members while the cluster waits for its move back to etcd.
    pub(super) fn check_not_moving(&self) -> Result<(), Reject> {
        if self.alarms.cause(MOVE_BACK_ALARM).is_some() { Err(Reject::Corrupt) } else { Ok(()) }
    }

    /// Decides a change of alarms: the effects, and the alarms that the answer lists.
    pub(super) fn change_alarms(&mut self, change: AlarmChange) -> (Vec<Effect>, Vec<Alarm>) {
        let alarm @ (member, kind) = match change {
            AlarmChange::Raise(member, kind, _) | AlarmChange::Clear(member, kind) => {
                (member, kind)
            }
            AlarmChange::Lift(member) => (member, AlarmKind::NoSpace),
        };
        let held = self.alarms.cause(alarm);
        let raised = match change {
            AlarmChange::Raise(.., cause) => held.max(Some(cause)),
            AlarmChange::Clear(..) => None,
            AlarmChange::Lift(_) => held.filter(|cause| *cause != AlarmCause::Quota),
        };
        self.space.alarm_decided(change, held != raised);
        let listed = held.or(raised).map(|_| alarm).into_iter().collect();
        // This member may have lost the cause while it ran an earlier release. The others must not
        // go on believing that the quota alone has raised what a client asks for.
        let repeats =
            matches!(change, AlarmChange::Raise(_, AlarmKind::NoSpace, AlarmCause::Other));
        if held == raised && !repeats {
            return (Vec::new(), listed);
        }
        self.alarms.set(alarm, raised);
        (vec![Effect::Alarm { member, kind, raised }], listed)
    }
}
