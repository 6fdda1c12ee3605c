//! A core's part of the member's memory: new sizes for its caches and buffers, and their metrics.

use std::sync::Arc;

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
        let mut sum = StoreMemory::default();
        for StoreMemory { cache, layer_bytes } in self.shards.iter().map(Applier::memory) {
            sum.cache.bytes += cache.bytes;
            sum.cache.target_bytes += cache.target_bytes;
            sum.cache.hits += cache.hits;
            sum.cache.misses += cache.misses;
            sum.layer_bytes += layer_bytes;
        }
        let gauge = |figure: u64| i64::try_from(figure).unwrap_or(i64::MAX);
        let metrics = &self.ctx.metrics.memory;
        metrics.cache_bytes.set(gauge(sum.cache.bytes as u64));
        metrics.cache_target_bytes.set(gauge(sum.cache.target_bytes as u64));
        metrics.cache_hits.set(gauge(sum.cache.hits));
        metrics.cache_misses.set(gauge(sum.cache.misses));
        metrics.layer_bytes.set(gauge(sum.layer_bytes));
    }
}
