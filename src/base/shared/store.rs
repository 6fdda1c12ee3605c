//! The sizes of the shards, and the figures that pace their checkpoints.
//!
//! Invariant: each number has one writer. Readers tolerate a stale value, and infer nothing about
//! other memory from it.

use crossbeam::utils::CachePadded;

use crate::base::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::base::{CoreId, ShardId};

/// Set in a shard's bytes in use while they are only an upper bound.
const ESTIMATE: u64 = 1 << 63;

/// Gauges that the shards and the orderer keep for each other.
#[derive(Debug, Default)]
pub struct StoreGauges {
    /// Bytes that each shard's records take, overhead included.
    shard_bytes: Vec<AtomicU64>,
    /// Bytes of each shard's page file and layers.
    shard_files: Vec<AtomicU64>,
    /// Live keys of each shard.
    shard_keys: Vec<AtomicU64>,
    /// A bit for each shard whose layer is far beyond its share of memory.
    full_layers: AtomicU64,
    /// A shard has applied a slice of a large operation since the orderer's last tick.
    has_large_slice: AtomicBool,
    /// A bit for each shard that has checked all of its pages since all shards last had.
    scrubbed: AtomicU64,
    page_waits: Vec<CachePadded<AtomicU64>>,
    /// The orderer writes these two in each step.
    log_ahead: CachePadded<AtomicU64>,
    is_checkpoint_awaited: CachePadded<AtomicBool>,
}

impl StoreGauges {
    pub(super) fn new(cores: u16, shards: u16) -> StoreGauges {
        let per_shard = || (0..shards).map(|_| AtomicU64::new(0)).collect();
        StoreGauges {
            shard_bytes: per_shard(),
            shard_files: per_shard(),
            shard_keys: per_shard(),
            page_waits: (0..cores).map(|_| CachePadded::default()).collect(),
            ..StoreGauges::default()
        }
    }

    /// A shard states its size: bytes in use and whether that is exact, bytes of its file and its
    /// memory, live keys.
    pub fn set_shard_size(&self, shard: ShardId, in_use: (u64, bool), bytes: u64, keys: u64) {
        let in_use = in_use.0 | if in_use.1 { 0 } else { ESTIMATE };
        self.shard_bytes[shard.0 as usize].store(in_use, Ordering::Relaxed);
        self.shard_files[shard.0 as usize].store(bytes, Ordering::Relaxed);
        self.shard_keys[shard.0 as usize].store(keys, Ordering::Relaxed);
    }

    /// Bytes of all page files, and of what is in memory alone.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.shard_files.iter().map(|word| word.load(Ordering::Relaxed)).sum()
    }

    /// Bytes in use of the whole store.
    #[must_use]
    pub fn bytes_in_use(&self) -> u64 {
        self.measure().0
    }

    /// The same, and whether that is exact. For a moment after a start it is an upper bound.
    #[must_use]
    pub fn measure(&self) -> (u64, bool) {
        let words = self.shard_bytes.iter().map(|word| word.load(Ordering::Relaxed));
        words.fold((0, true), |(sum, is_exact), word| {
            (sum + (word & !ESTIMATE), is_exact && word & ESTIMATE == 0)
        })
    }

    /// Live keys of the whole store.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.shard_keys.iter().map(|word| word.load(Ordering::Relaxed)).sum()
    }

    /// A shard says whether its layer is far beyond its share of memory.
    pub fn set_layer_full(&self, shard: ShardId, is_full: bool) {
        let bit = 1 << shard.0;
        // Only this shard changes its bit.
        if (self.full_layers.load(Ordering::Relaxed) & bit != 0) != is_full {
            self.full_layers.fetch_xor(bit, Ordering::Relaxed);
        }
    }

    /// Whether any shard has said so.
    #[must_use]
    pub fn has_full_layer(&self) -> bool {
        self.full_layers.load(Ordering::Relaxed) != 0
    }

    /// A shard has applied a slice of a large operation. Every member needs that time, so it does
    /// not count as lag.
    pub fn note_large_slice(&self) {
        self.has_large_slice.store(true, Ordering::Relaxed);
    }

    /// Whether a shard has said so since the last call.
    #[must_use]
    pub fn take_large_slice(&self) -> bool {
        self.has_large_slice.swap(false, Ordering::Relaxed)
    }

    /// A shard has checked all of its pages.
    pub fn note_scrubbed(&self, shard: ShardId) {
        self.scrubbed.fetch_or(1 << shard.0, Ordering::Relaxed);
    }

    /// Whether all shards have said so since this last returned true.
    #[must_use]
    pub fn take_scrubbed(&self) -> bool {
        let all = (1 << self.shard_bytes.len()) - 1;
        self.scrubbed.compare_exchange(all, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Sets a number that changes whenever a page operation of a core ends; 0: none is under way.
    pub fn set_page_wait(&self, core: CoreId, number: u64) {
        self.page_waits[core.0 as usize].store(number, Ordering::Relaxed);
    }

    /// That number of each core.
    pub fn page_waits(&self) -> impl Iterator<Item = u64> {
        self.page_waits.iter().map(|number| number.load(Ordering::Relaxed))
    }

    /// The orderer says how much of what makes the next checkpoint due is published, in
    /// thousandths, and adds how much too late the one under way has begun.
    pub fn set_log_ahead(&self, permille: u64) {
        self.log_ahead.store(permille, Ordering::Relaxed);
    }

    /// What the orderer said last: how far the log is ahead of the checkpoint under way.
    #[must_use]
    pub fn log_ahead(&self) -> u64 {
        self.log_ahead.load(Ordering::Relaxed)
    }

    /// The orderer says whether a client waits for the checkpoint under way.
    pub fn set_checkpoint_awaited(&self, is_awaited: bool) {
        self.is_checkpoint_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// Whether a client waits for the checkpoint under way, and has for a while.
    #[must_use]
    pub fn is_checkpoint_awaited(&self) -> bool {
        self.is_checkpoint_awaited.load(Ordering::Relaxed)
    }
}
