//! The memory that a store holds, and when it gives it back.

use super::Store;
use crate::base::Tick;
use crate::shard::memtable::Memtable;
use crate::shard::pages::CacheStats;

/// A layer with less than one part in so many of its full size is not worth a checkpoint.
const IDLE_LAYER_SHARE: u64 = 8;
/// A layer is idle if it has grown by less than one part in so many between two looks. At a steady
/// rate it is then minutes old, so this adds few checkpoints.
const IDLE_GROWTH_SHARE: u64 = 16;

/// The memory of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreMemory {
    /// Its page cache.
    pub cache: CacheStats,
    /// Bytes of its layers.
    pub layer_bytes: u64,
}

/// Watches how the active layer grows, while that is large.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LayerWatch {
    /// The time of the next look, and the layer's bytes at the last one.
    next: Option<(Tick, u64)>,
    is_idle: bool,
}

impl Store {
    /// Gives up the memory that has not earned its keep by now.
    pub fn advance(&mut self, now: Tick) {
        self.file.advance_cache(now);
        let bytes = self.active.bytes();
        let next = Some((now.plus_ms(self.settings.sizes.idle_ms / 2), bytes));
        self.layer_watch = match self.layer_watch.next {
            _ if bytes <= self.layer_bytes() / IDLE_LAYER_SHARE => LayerWatch::default(),
            None => LayerWatch { next, is_idle: false },
            Some((due, _)) if now < due => self.layer_watch,
            Some((_, before)) => {
                LayerWatch { next, is_idle: bytes.abs_diff(before) <= bytes / IDLE_GROWTH_SHARE }
            }
        };
    }

    /// When that is worthwhile though nothing else happens.
    #[must_use]
    pub fn advance_due(&self) -> Option<Tick> {
        self.layer_watch.next.map(|(due, _)| due).into_iter().chain(self.file.cache_due()).min()
    }

    /// Whether a checkpoint is worthwhile because a large layer hardly grows any more.
    #[must_use]
    pub fn has_idle_layer(&self) -> bool {
        self.layer_watch.is_idle
    }

    /// Changes the upper bounds of the page cache and of the layers.
    pub fn resize(&mut self, cache_bytes: usize, memtable_bytes: u64) {
        if let Some(checkpoint) = &mut self.checkpoint
            && memtable_bytes < self.settings.memtable_bytes
        {
            checkpoint.save_memory();
        }
        self.settings.memtable_bytes = memtable_bytes;
        self.file.set_cache_bytes_max(cache_bytes);
    }

    /// What it holds at the moment.
    #[must_use]
    pub fn memory(&self) -> StoreMemory {
        let layer_bytes = self.layers().map(Memtable::bytes).sum();
        StoreMemory { cache: self.file.cache_stats(), layer_bytes }
    }
}
