//! A core's part of the member's memory: new sizes for its caches and buffers, and their metrics.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{Applier, Core, Outbox};
use crate::base::memory::MemorySizes;
use crate::shard::store::StoreMemory;

impl Core {
    /// What is above its new size shrinks as soon as it can.
    pub(super) fn resize(&mut self, sizes: MemorySizes, out: &mut Outbox) {
        Arc::make_mut(&mut self.ctx.config).resize(sizes);
        self.hub.resize(self.ctx.config.watch_stream_bytes, sizes.buffers.kept_windows_bytes());
        for shard in &mut self.shards {
            shard.resize(&mut self.ctx, out);
        }
        if let Some(replica) = &mut self.replica {
            self.ctx.shared.answers.set_bytes_max(sizes.answers_bytes);
            self.ctx.shared.ring.set_bytes_max(sizes.buffers.ring_bytes() as u64);
            replica.resize(&self.ctx.config);
        }
    }

    /// Tells the metrics what the shards of this core hold.
    pub(super) fn note_memory(&self) {
        let shards =
            SmallVec::<[StoreMemory; 2]>::from_iter(self.shards.iter().map(Applier::memory));
        let sum = |figure: fn(&StoreMemory) -> u64| {
            let sum: u64 = shards.iter().map(figure).sum();
            i64::try_from(sum).unwrap_or(i64::MAX)
        };
        let metrics = &self.ctx.metrics.memory;
        metrics.cache_bytes.set(sum(|shard| shard.cache.bytes as u64));
        metrics.cache_target_bytes.set(sum(|shard| shard.cache.target_bytes as u64));
        metrics.cache_hits.set(sum(|shard| shard.cache.hits));
        metrics.cache_misses.set(sum(|shard| shard.cache.misses));
        metrics.layer_bytes.set(sum(|shard| shard.layer_bytes));
    }
}
