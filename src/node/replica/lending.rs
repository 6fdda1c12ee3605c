//! Lends the pages of a checkpoint to a member that copies the store.
//!
//! ```text
//! asked -> a checkpoint begins in all shards -> their pages stay in place -> given back, or lost
//! ```
//!
//! Meanwhile this member works as ever. The pages that later checkpoints replace take space until
//! the copy has ended.

use crate::base::{CopyId, MemberId};
use crate::node::mail::ToShard;
use crate::node::{Outbox, StepContext};
use crate::shard::pages::HeldPages;

#[derive(Debug)]
enum LoanStage {
    /// The next checkpoint is for this copy.
    Due,
    /// Pages of shards that have ended it.
    Begun(Vec<HeldPages>),
    Lent,
}

#[derive(Debug)]
struct Loan {
    member: MemberId,
    copy: CopyId,
    stage: LoanStage,
}

/// The copy of the store that is under way. There is one at a time.
#[derive(Debug, Default)]
pub(super) struct Lending(Option<Loan>);

impl Lending {
    /// The member that copies the store.
    pub(super) fn borrower(&self) -> Option<MemberId> {
        self.0.as_ref().map(|loan| loan.member)
    }

    /// A member wants to copy the store. True if the next checkpoint is for it. A member that asks
    /// again has given up its earlier copy, even if that connection has not ended yet.
    pub(super) fn ask(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        copy: CopyId,
        out: &mut Outbox,
    ) -> bool {
        if let Some(earlier) = self.0.as_ref().filter(|loan| loan.member == member) {
            match earlier.stage {
                // The shards' answers would count for the wrong checkpoint.
                LoanStage::Begun(_) => return false,
                LoanStage::Due => out.lent.push((earlier.copy, None)),
                LoanStage::Lent => {}
            }
            self.take_back(ctx, earlier.copy, out);
        }
        self.0.get_or_insert(Loan { member, copy, stage: LoanStage::Due }).copy == copy
    }

    /// Whether a copy waits for a checkpoint.
    pub(super) fn is_awaited(&self) -> bool {
        self.0.as_ref().is_some_and(|loan| !matches!(loan.stage, LoanStage::Lent))
    }

    /// Whether the next checkpoint is lent.
    pub(super) fn is_due(&self) -> bool {
        self.0.as_ref().is_some_and(|loan| matches!(loan.stage, LoanStage::Due))
    }

    /// A checkpoint has begun.
    pub(super) fn begun(&mut self) {
        if let Some(Loan { stage: stage @ LoanStage::Due, .. }) = &mut self.0 {
            *stage = LoanStage::Begun(Vec::new());
        }
    }

    /// A shard has ended the checkpoint, and holds its pages.
    pub(super) fn holds(&mut self, ctx: &StepContext, pages: HeldPages, out: &mut Outbox) {
        let Some(Loan { copy, stage, .. }) = &mut self.0 else { return };
        let LoanStage::Begun(held) = stage else { return };
        held.push(pages);
        if held.len() == ctx.topology.router().all().iter().count() {
            held.sort_unstable_by_key(|one| one.superblock.identity.shard);
            out.lent.push((*copy, Some(std::mem::take(held))));
            *stage = LoanStage::Lent;
        }
    }

    /// The copy has ended, or the member that made it is gone.
    pub(super) fn take_back(&mut self, ctx: &mut StepContext, copy: CopyId, out: &mut Outbox) {
        if self.0.take_if(|loan| loan.copy == copy).is_some() {
            for shard in ctx.topology.router().all().iter() {
                ctx.send_shard(shard, ToShard::LetPagesGo, out);
            }
        }
    }
}
