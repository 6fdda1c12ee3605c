//! Lends the pages of a checkpoint to a member that copies the store.
//!
//! ```text
//! asked -> a checkpoint begins in all shards -> their pages stay in place -> given back, or lost
//! ```
//!
//! Meanwhile this member works as ever. The pages that later checkpoints replace take space until
//! the copy has ended.
//!
//! A copy checks every page, so it finds damage that no client has met. Then this member repairs
//! itself, unless its store is the last one: a store with a bad page is worth more than none.

use crate::base::{CopyId, MemberId};
use crate::node::copy::{DamagedPage, LentStore};
use crate::node::mail::ToShard;
use crate::node::{Damage, Notice, Outbox, StepContext, Stop};
use crate::orderer::LogDigests;
use crate::shard::pages::HeldPages;

#[derive(Debug)]
enum LoanStage {
    /// The next checkpoint is for this copy.
    Due,
    /// The checkpoint is under way. It has the pages of the shards that have ended it.
    Begun(LentStore),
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
pub(super) struct Lending {
    loan: Option<Loan>,
    /// The damage that the log has named last.
    logged: Option<DamagedPage>,
}

impl Lending {
    /// The member that copies the store.
    pub(super) fn borrower(&self) -> Option<MemberId> {
        self.loan.as_ref().map(|loan| loan.member)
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
        if let Some(earlier) = self.loan.as_ref().filter(|loan| loan.member == member) {
            match earlier.stage {
                // The shards' answers would count for the wrong checkpoint.
                LoanStage::Begun(_) => return false,
                LoanStage::Due => out.lent.push((earlier.copy, None)),
                LoanStage::Lent => {}
            }
            self.take_back(ctx, earlier.copy, out);
        }
        self.loan.get_or_insert(Loan { member, copy, stage: LoanStage::Due }).copy == copy
    }

    /// Whether a copy waits for a checkpoint.
    pub(super) fn is_awaited(&self) -> bool {
        self.loan.as_ref().is_some_and(|loan| !matches!(loan.stage, LoanStage::Lent))
    }

    /// Whether the next checkpoint is lent.
    pub(super) fn is_due(&self) -> bool {
        self.loan.as_ref().is_some_and(|loan| matches!(loan.stage, LoanStage::Due))
    }

    /// A checkpoint has begun.
    pub(super) fn begun(&mut self, digests: &LogDigests) {
        if let Some(Loan { stage: stage @ LoanStage::Due, .. }) = &mut self.loan {
            *stage = LoanStage::Begun(LentStore { shards: Vec::new(), digests: digests.clone() });
        }
    }

    /// A shard has ended the checkpoint, and holds its pages.
    pub(super) fn holds(&mut self, ctx: &StepContext, pages: HeldPages, out: &mut Outbox) {
        let Some(Loan { copy, stage, .. }) = &mut self.loan else { return };
        let LoanStage::Begun(store) = stage else { return };
        store.shards.push(pages);
        if store.shards.len() == ctx.topology.router().all().iter().count() {
            store.shards.sort_unstable_by_key(|one| one.superblock.identity.shard);
            out.lent.push((*copy, Some(store.clone())));
            *stage = LoanStage::Lent;
        }
    }

    /// A copy has met a damaged page.
    pub(super) fn found_damage(
        &mut self,
        ctx: &StepContext,
        copy: CopyId,
        damaged: DamagedPage,
        out: &mut Outbox,
    ) {
        // The pages of an earlier loan may have been overwritten.
        if self.loan.as_ref().is_none_or(|loan| loan.copy != copy) {
            return;
        }
        if damaged.has_spare && ctx.shared.status.has_others() {
            let damage = Damage { page: Some((damaged.shard, damaged.page)) };
            out.stop(Stop::Damaged(format!("{damaged}; check the disk"), damage));
        } else if self.logged.replace(damaged) != Some(damaged) {
            out.notices.push(Notice::LastStoreDamaged(damaged));
        }
    }

    /// The copy has ended, or the member that made it is gone.
    pub(super) fn take_back(&mut self, ctx: &mut StepContext, copy: CopyId, out: &mut Outbox) {
        if self.loan.take_if(|loan| loan.copy == copy).is_some() {
            for shard in ctx.topology.router().all().iter() {
                ctx.send_shard(shard, ToShard::LetPagesGo, out);
            }
        }
    }
}
