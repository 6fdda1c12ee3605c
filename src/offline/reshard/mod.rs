//! Rewrites the store of a stopped member for another number of shards.
//!
//! Invariants:
//! - The old store changes only as in a normal start: a checkpoint of the committed entries.
//! - The new store covers the same log entry as the old one, so the log continues unchanged.
//! - Both stores exist side by side at the end. The caller decides which one counts.
//!
//! Must not: do I/O, write to the log, or begin a term.
//!
//! Tests: offline/reshard/tests.rs, sim/world/reshards.rs, tests/server/reshard.rs.

mod settle;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::VecDeque;

use super::store::{Memory, OfflineProgress, OfflineWork};
use crate::base::{RaftIndex, ShardId};
use crate::node::{Boot, Input, Ownership};
use crate::router::Router;
use crate::shard::pages::FileIdentity;
use crate::shard::reshard::Rewrite;

pub use crate::shard::reshard::{ReshardError, ReshardOp, ReshardTotals, Side};

pub(super) use settle::ReplayedShard;
use settle::Settle;
pub use settle::log_end;

/// A store on its way to another number of shards.
#[derive(Debug)]
pub struct Reshard {
    /// The log's end goes into the old store's pages.
    settle: Option<Settle>,
    /// They are written for the new shards.
    rewrite: Option<Rewrite>,
    whose: Ownership,
    shards: u16,
    in_flight: usize,
}

impl OfflineWork for Reshard {
    type Failed = ReshardError;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, ReshardError> {
        let before = out.len();
        while let Some((side, input)) = inputs.pop_front() {
            self.in_flight -= 1;
            self.input(side, input, out)?;
        }
        let more = self.work(out)?;
        self.in_flight += out.len() - before;
        assert!(more || self.in_flight > 0 || self.is_done(), "a reshard that waits for nothing");
        Ok(more)
    }

    fn is_done(&self) -> bool {
        self.rewrite.as_ref().is_some_and(Rewrite::is_done)
    }

    /// The total is not known while the log's end is applied.
    fn progress(&self) -> OfflineProgress {
        let rewrite = self.rewrite.as_ref();
        OfflineProgress {
            bytes: self.written().bytes,
            bytes_total: rewrite.map(Rewrite::bytes_total),
        }
    }
}

impl Reshard {
    /// Begins with what a start of this member begins with. The new page files are made already.
    ///
    /// # Errors
    /// [`ReshardError`]: the log or a page file is none of this member's format.
    pub fn new(
        boot: Boot,
        whose: Ownership,
        shards: u16,
        memory: Memory,
    ) -> Result<Reshard, ReshardError> {
        let settings = memory.settings(whose.hash_seed);
        let router = Router::new(whose.hash_seed, whose.shards);
        let settle = Some(Settle::new(boot, whose.member, router, settings)?);
        Ok(Reshard { settle, rewrite: None, whose, shards, in_flight: 0 })
    }

    /// What was written so far.
    #[must_use]
    pub fn written(&self) -> ReshardTotals {
        self.rewrite.as_ref().map(Rewrite::written).unwrap_or_default()
    }

    /// The last entry of the log that the old store holds.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        match (&self.settle, &self.rewrite) {
            (Some(settle), _) => settle.applied(),
            (None, Some(rewrite)) => rewrite.applied(),
            (None, None) => unreachable!("one follows the other"),
        }
    }

    fn work(&mut self, out: &mut Vec<ReshardOp>) -> Result<bool, ReshardError> {
        if let Some(settle) = &mut self.settle {
            if settle.work(out)? {
                return Ok(true);
            }
            if !settle.is_settled() {
                return Ok(false);
            }
        }
        if let Some(settle) = self.settle.take() {
            let router = Router::new(self.whose.hash_seed, self.shards);
            let owner = Box::new(move |key: &[u8]| router.shard_of(key));
            self.rewrite = Some(Rewrite::new(settle.into_files(), self.identities(), owner)?);
        }
        self.rewrite.as_mut().expect("what follows the first part").work(out)
    }

    fn identities(&self) -> impl Iterator<Item = FileIdentity> + use<> {
        let (Ownership { store: data_dir, cluster, member, hash_seed, .. }, shards) =
            (self.whose, self.shards);
        let shard = (0..shards).map(ShardId);
        shard.map(move |shard| FileIdentity { data_dir, cluster, member, shard, shards, hash_seed })
    }

    fn input(
        &mut self,
        side: Side,
        input: Input,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        match (side, input) {
            (Side::Old, Input::PageRead(shard, token, result)) => match &mut self.settle {
                Some(settle) => settle.on_read(shard, token, result, out),
                None => self.rewriting().on_read(shard, token, result, out),
            },
            (Side::Old, Input::PageDone(shard, token, result)) => {
                let settle = self.settle.as_mut();
                settle
                    .expect("the old files are not written later")
                    .on_done(shard, token, result, out)
            }
            (Side::New, Input::PageDone(shard, token, result)) => {
                self.rewriting().on_done(shard, token, result, out)
            }
            (side, other) => unreachable!("{other:?} of {side:?} was not asked for"),
        }
    }

    fn rewriting(&mut self) -> &mut Rewrite {
        self.rewrite.as_mut().expect("operations belong to a part that has begun")
    }
}
