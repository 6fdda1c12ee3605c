//! Applies the committed entries at the end of the log to the old store, and writes them to pages.
//!
//! Later entries stay in the log. Only the running member can learn whether they commit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::log::HardState;
use crate::base::{MemberId, RaftIndex, Revision, ShardId};
use crate::node::applier::check_next_version;
use crate::node::start::boot::{Boot, Covered};
use crate::offline::store::OfflineShard;
use crate::orderer::{Base, Committed, GroupConfig, Orderer, OrdererOutput};
use crate::router::Router;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::pages::{FileId, PageFile};
use crate::shard::reshard::{ReshardError, ReshardOp, Side};
use crate::shard::store::{Store, StoreSettings};
use crate::shard::wal::ChainPoint;

/// One shard of the old store.
#[derive(Debug)]
pub(in crate::offline) struct ReplayedShard {
    pub(in crate::offline) stopped: OfflineShard,
    covered: Covered,
}

/// All of them, and what they have yet to apply.
#[derive(Debug)]
pub(super) struct Settle {
    shards: Vec<ReplayedShard>,
    batches: VecDeque<Arc<Batch>>,
    /// Where each entry of the log's end stands in it.
    points: BTreeMap<RaftIndex, ChainPoint>,
    /// Applied up to here, and the store's revision there.
    at: ChainPoint,
    revision: Revision,
    /// A checkpoint has begun in this life.
    has_begun: bool,
    is_settled: bool,
}

impl Settle {
    pub(super) fn new(
        boot: Boot,
        member: MemberId,
        router: Router,
        settings: StoreSettings,
    ) -> Result<Settle, ReshardError> {
        let shards = ReplayedShard::open_all(&boot, settings)?;
        let points = boot.recovered.points().map(|point| (point.index, point)).collect();
        let oldest = boot.oldest().state;
        let commit = boot.recovered.hard_state.commit.min(boot.recovered.last().index);
        let batches = log_end(boot, commit, member, router)?;
        // A checkpoint ends with a batch; so does the log, with that one or a later one.
        let end = batches.back().map_or(oldest.applied.index, |batch| batch.index);
        let ahead = shards.iter().find(|shard| shard.stopped.store.checkpointed() > end);
        if let Some(shard) = ahead {
            return Err(ReshardError::Apart { file: FileId(shard.stopped.id) });
        }
        Ok(Settle {
            shards,
            batches,
            points,
            at: oldest.applied,
            revision: oldest.revision,
            has_begun: false,
            is_settled: false,
        })
    }

    /// A slice of the work. True if there is more of it now.
    pub(super) fn work(&mut self, out: &mut Vec<ReshardOp>) -> Result<bool, ReshardError> {
        let mut more = false;
        for shard in self.shards.iter_mut().filter(|_| self.has_begun) {
            more |= shard.stopped.work(out)?;
        }
        if more || self.shards.iter().any(|shard| shard.stopped.is_busy()) {
            return Ok(more);
        }
        self.apply()?;
        let is_behind = |shard: &ReplayedShard| shard.stopped.store.checkpointed() < self.at.index;
        if !self.shards.iter().any(is_behind) {
            self.is_settled = self.batches.is_empty();
            return Ok(!self.is_settled);
        }
        for shard in &mut self.shards {
            shard.stopped.store.freeze(self.revision);
            shard.stopped.store.begin_checkpoint(self.at);
        }
        self.has_begun = true;
        Ok(true)
    }

    /// Whether all committed entries are in the pages.
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// The last entry that is applied.
    pub(super) fn applied(&self) -> RaftIndex {
        self.at.index
    }

    /// The page files of a store that is settled.
    pub(super) fn into_files(self) -> Vec<PageFile> {
        assert!(self.is_settled, "page files were taken from a store at work");
        self.shards.into_iter().map(|shard| shard.stopped.store.into_file()).collect()
    }

    /// Applies what the log holds, as far as memory goes.
    fn apply(&mut self) -> Result<(), ReshardError> {
        let newest = self
            .shards
            .iter()
            .map(|shard| shard.stopped.store.checkpointed())
            .max()
            .expect("a member has a shard");
        while let Some(batch) = self.batches.pop_front() {
            self.shards.iter_mut().try_for_each(|shard| shard.apply(&batch))?;
            let point = self.points.get(&batch.index);
            self.at = *point.expect("a batch ends with an entry of the log");
            self.revision = batch.last;
            // A checkpoint of a shard is never older than the one that it has.
            let is_full = self.shards.iter().any(|shard| shard.stopped.store.wants_checkpoint());
            if is_full && batch.index >= newest {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn on_read(
        &mut self,
        shard: ShardId,
        token: Token,
        result: Result<Bytes, DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        self.shards[usize::from(shard.0)].stopped.on_read(token, result, out)
    }

    pub(super) fn on_done(
        &mut self,
        shard: ShardId,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        self.shards[usize::from(shard.0)].stopped.on_done(token, result, out)
    }
}

impl ReplayedShard {
    /// All shards as of their checkpoints.
    pub(in crate::offline) fn open_all(
        boot: &Boot,
        settings: StoreSettings,
    ) -> Result<Vec<ReplayedShard>, ReshardError> {
        let mut shards = Vec::new();
        for (id, start) in (0..).map(ShardId).zip(&boot.starts) {
            let leases = start.leases().collect();
            let store = Store::open(start.superblock, start.file_bytes, leases, settings);
            let store = store.map_err(|what| ReshardError::Root { file: FileId(id), what })?;
            let stopped = OfflineShard::new(id, Side::Old, store);
            shards.push(ReplayedShard { stopped, covered: start.covered() });
        }
        Ok(shards)
    }

    /// Applies what its checkpoint does not cover of a batch.
    pub(in crate::offline) fn apply(&mut self, batch: &Batch) -> Result<(), ReshardError> {
        for placed in batch.effects.iter() {
            let is_mine = placed.shard.is_none_or(|shard| shard == self.stopped.id);
            if is_mine && !self.covered.has(batch.index, &placed.effect) {
                if let Effect::Record(record) = &placed.effect {
                    check_next_version(&self.stopped.store, record).map_err(ReshardError::Log)?;
                }
                self.stopped.apply(&placed.effect);
            }
        }
        Ok(())
    }
}

/// The batches of the log up to the entry `commit`, in order. An operation whose last entry comes
/// later is left out.
///
/// # Errors
/// [`ReshardError`]: its entries are no effects of this format.
pub fn log_end(
    boot: Boot,
    commit: RaftIndex,
    member: MemberId,
    router: Router,
) -> Result<VecDeque<Arc<Batch>>, ReshardError> {
    let ChainPoint { index, term, .. } = boot.oldest().state.applied;
    let base = Base { index, term, revision: boot.oldest().state.revision, digests: None };
    let group = GroupConfig {
        member,
        voters: vec![member],
        learners: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 1,
        shards: router.all(),
        tail_bytes: 0,
        excess_bytes: 0,
        seed: 0,
    };
    let hard_state = HardState { commit, ..boot.recovered.hard_state };
    let place = move |key: &[u8]| router.shard_of(key);
    let mut orderer = Orderer::recover(&group, hard_state, base, boot.entries, place)
        .map_err(ReshardError::Log)?;
    let mut out = OrdererOutput::default();
    orderer.replay(&mut out);
    Ok(out.committed.into_iter().map(|Committed { batch, .. }| batch).collect())
}
