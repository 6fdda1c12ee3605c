//! Users and roles: decided under a latch over all shards. Evaluation compares with what is decided
//! from that moment on, so that each write is wholly before a change or wholly after it. Only what
//! is committed lets calls in.

use std::sync::Arc;

use super::coordinator::OperationKind;
use super::{Leadership, Outbox};
use crate::auth::{self, Policy};
use crate::base::canary::{Canary, is_planted};
use crate::base::effect::Effect;
use crate::base::reject::Reject;
use crate::node::StepContext;
use crate::node::mail::{DependsOn, Guard, LeaseAsk, Origin, ToCore};
use crate::node::member_state::MemberState;
use crate::wire::auth::Caller;
use crate::wire::call::{Answer, Request};

impl Leadership {
    /// Answers a question about users and roles, or begins a change.
    pub(super) fn access(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        (origin, caller): (Origin, Caller),
        request: Request,
        out: &mut Outbox,
    ) {
        let Request::Auth(asked) = &request else {
            unreachable!("{request:?} is not about who may do what")
        };
        if let Some(found) = auth::lookup(&self.directory, asked) {
            let in_flight = self.access_is_in_flight(state);
            let revision = match in_flight {
                true => ctx.shared.writes.newest_taken(),
                false => ctx.shared.ring.committed().revision,
            };
            let reply = found.map(|answer| Answer::Auth { revision, answer });
            return self.answer(ctx, origin, reply, DependsOn { in_flight, revision }, out);
        }
        let shards = ctx.topology.router().all();
        let kind = OperationKind::Access(origin, caller, request);
        self.coordinator.begin(ctx, kind, shards, out);
    }

    /// Carries out what was let in if its caller has a right to all keys on its leases.
    pub(super) fn guarded(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        (origin, guard): (Origin, Guard),
        request: Request,
        out: &mut Outbox,
    ) {
        let ask = match request {
            Request::LeaseRevoke(id) => {
                return self.revoke(ctx, Some((origin, guard)), vec![id], out);
            }
            Request::LeaseTimeToLive { id, keys } => {
                return self.left(state, ctx, (origin, guard), (id, keys), out);
            }
            Request::LeaseKeepAlive(id) => LeaseAsk::Renewal(id),
            Request::LeaseLeases => LeaseAsk::List(state.leases.deadlines()),
            request => return self.write(ctx, (origin, guard), request, out),
        };
        ctx.send_core(ctx.core, ToCore::LeaseKeys(origin, ask, guard), out);
    }

    /// Whether a change is decided and not committed. Each change has a state of its own.
    pub(super) fn access_is_in_flight(&self, state: &MemberState) -> bool {
        let (decided, committed) = (&self.directory, &state.directory);
        (decided.enabled, decided.revision) != (committed.enabled, committed.revision)
    }

    /// Decides a change, looking once more at the caller's permissions.
    pub(super) fn change_access(
        &mut self,
        ctx: &StepContext,
        caller: &Caller,
        request: &Request,
    ) -> Result<Vec<Effect>, Reject> {
        Policy::new(Arc::clone(&self.directory)).admit(caller, request)?;
        let Request::Auth(asked) = request else {
            unreachable!("{request:?} is not about who may do what")
        };
        let changes = auth::change(&self.directory, asked)?;
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        self.check_not_moving()?;
        let after = Arc::make_mut(&mut self.directory);
        changes.iter().for_each(|change| after.apply(change));
        ctx.shared.access.set_decided(after);
        if is_planted(Canary::DecidedRightsLetIn) {
            ctx.shared.access.set_directory(Arc::clone(&self.directory));
        }
        Ok(changes.into_iter().map(|change| Effect::Access(Arc::new(change))).collect())
    }
}
