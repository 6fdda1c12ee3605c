//! Upgrades of the storage format: for a new cluster by itself, and else when an operator asks.

use super::{Leadership, Outbox};
use crate::base::batch::Placed;
use crate::base::effect::Effect;
use crate::base::format::StorageFormat;
use crate::base::reject::Reject;
use crate::node::StepContext;
use crate::node::mail::{DependsOn, Origin};
use crate::node::member_state::MemberState;
use crate::orderer::{LogOrder, Prepared, Proposal};
use crate::wire::call::Answer;

impl Leadership {
    /// An operator wants the newest format.
    pub(super) fn upgrade(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        out: &mut Outbox,
    ) {
        let reply = Ok(Answer::Header(ctx.shared.writes.newest_taken()));
        if state.format == StorageFormat::NEWEST {
            let rests = DependsOn::on(ctx.shared.writes.newest_taken());
            self.answer(ctx, origin, reply, rests, out);
        } else if self.changes_members()
            || state.unready_for(StorageFormat::NEWEST).next().is_some()
        {
            ctx.answer(origin, Err(Reject::UpgradeUnready), out);
        } else {
            self.propose_format(ctx, StorageFormat::NEWEST, Some(origin.prepared(reply)));
        }
    }

    /// Gives a new cluster the newest format that all its members read, once all are known. True if
    /// it did.
    pub(super) fn keep_format(&mut self, state: &MemberState, ctx: &StepContext) -> bool {
        let format = ctx.config.initial_format.min(state.oldest_met);
        let is_due =
            state.has_founded && self.format < format && state.unready_for(format).next().is_none();
        if is_due {
            self.propose_format(ctx, format, None);
        }
        is_due
    }

    fn propose_format(
        &mut self,
        ctx: &StepContext,
        format: StorageFormat,
        answer: Option<Prepared>,
    ) {
        assert!(format >= self.format, "the storage format is downgraded to {format:?}");
        self.format = format;
        let effect = Effect::Upgrade(format);
        let (bytes, effects) = (effect.log_len(), vec![Placed::new(None, effect)]);
        let place = LogOrder::After(ctx.shared.writes.newest_taken());
        self.proposals.offer(Proposal { place, effects, bytes, credit: 0, answer });
    }
}
