//! Lends the pages of a checkpoint to a member that copies the store.
//!
//! ```text
//! asked -> a checkpoint begins in all shards -> their pages stay in place -> given back, or lost
//! ```
//!
//! Meanwhile this member works as ever. The pages that later checkpoints replace take space until
//! the copy has ended.

use super::Replica;
use crate::node::mail::ToShard;
use crate::node::{Outbox, StepContext};
use crate::shard::pages::HeldPages;

/// The copy of the store that is under way, and its progress. There is one at a time.
#[derive(Debug, Default)]
pub(super) enum Lending {
    #[default]
    Idle,
    /// The next checkpoint is for this copy.
    Due(u64),
    /// Pages of shards that have ended it.
    Begun(u64, Vec<HeldPages>),
    Lent(u64),
}

impl Lending {
    /// Whether a copy waits for a checkpoint.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(self, Lending::Due(_) | Lending::Begun(..))
    }

    /// A checkpoint begins. True if its pages are lent.
    pub(super) fn begin(&mut self) -> bool {
        let Lending::Due(copy) = *self else { return false };
        *self = Lending::Begun(copy, Vec::new());
        true
    }

    fn copy(&self) -> Option<u64> {
        match self {
            Lending::Idle => None,
            Lending::Due(copy) | Lending::Begun(copy, _) | Lending::Lent(copy) => Some(*copy),
        }
    }
}

impl Replica {
    /// A member wants to copy the store. Only one can at a time. It takes no quorum, since the
    /// members that would form one may be those that need a store.
    pub(in crate::node) fn lend(&mut self, copy: u64, out: &mut Outbox) {
        if self.lending.copy().is_some() || !self.has_begun || !self.state.members.is_recorded() {
            return out.lent.push((copy, None));
        }
        self.lending = Lending::Due(copy);
        self.checkpoints.want();
    }

    /// A shard has ended the checkpoint, and holds its pages.
    pub(super) fn holds(&mut self, ctx: &StepContext, pages: HeldPages, out: &mut Outbox) {
        let Lending::Begun(copy, held) = &mut self.lending else { return };
        held.push(pages);
        if held.len() == ctx.topology.router().all().iter().count() {
            held.sort_unstable_by_key(|one| one.superblock.identity.shard);
            out.lent.push((*copy, Some(std::mem::take(held))));
            self.lending = Lending::Lent(*copy);
        }
    }

    /// The copy has ended, or the member that made it is gone.
    pub(in crate::node) fn take_back(
        &mut self,
        ctx: &mut StepContext,
        copy: u64,
        out: &mut Outbox,
    ) {
        if self.lending.copy() != Some(copy) {
            return;
        }
        self.lending = Lending::Idle;
        for shard in ctx.topology.router().all().iter() {
            ctx.send_shard(shard, ToShard::LetPagesGo, out);
        }
    }
}
