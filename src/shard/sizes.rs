//! Sizes of pages, of page files and of their cache. The simulator makes them small, so that a
//! store of few keys has the shape of a large one.
//!
//! What is on disk does not depend on them: a store may be opened with others.

use super::pages::logical_bytes_in;
use crate::base::limits::{CURRENT_LEAF_UNITS, PAGE_LOOSE_MS, PAGE_PUNCH_UNITS_MIN};

/// Leaves of `undo`: what was replaced is alike, so the longer a page the smaller.
const UNDO_LEAF_UNITS: usize = 64;
/// Leaves of `values`, `leased` and `meta`. A read of one value expands its whole leaf.
const LEAF_UNITS: usize = 16;
const BRANCH_UNITS: usize = 8;
const PATCHED_UNITS_MIN: u32 = 3;
const PAGE_MOVE_UNITS: u32 = 4_096;
/// Above events and node leases, which gain more from their deltas, and below pods.
const SEPARATED_BYTES_MIN: usize = 2 << 10;
const SWEEP_BYTES: usize = 64 << 20;
/// Half of it is for what is hot in a cluster: branches, the keys of pods, and leases.
const CACHE_BASE_BYTES: usize = 96 << 20;
/// Longer than the interval of node leases.
const IDLE_MS: u64 = 30_000;

/// Sizes of a shard's pages and of its file. Pages are measured before they are compressed.
#[derive(Clone, Copy, Debug)]
pub struct PageSizes {
    /// Bytes of a leaf of `current`.
    pub current_leaf_bytes: usize,
    /// Bytes of a leaf of `undo`.
    pub undo_leaf_bytes: usize,
    /// Bytes of a leaf of the other trees.
    pub leaf_bytes: usize,
    /// Bytes of a branch of any tree. It holds two children at least, however long their keys.
    pub branch_bytes: usize,
    /// Units of the shortest leaf that gets a patch, which takes one at least.
    pub patched_units_min: u32,
    /// Shortest free run, in units, whose space is given back. A file that is shorter than that is
    /// never too long.
    pub punch_units_min: u32,
    /// Units that a checkpoint moves from the end of a file that is too long.
    pub move_units: u32,
    /// How long it has been too long before anything is moved.
    pub loose_ms: u64,
    /// Bytes of the shortest value that storage format 2 puts into the tree `values`.
    pub separated_bytes_min: usize,
    /// Bytes of leaves that a checkpoint cleans though no new value calls for it. It converts half
    /// as many.
    pub sweep_bytes: usize,
    /// Bytes of the page cache while its misses are cheap.
    pub cache_base_bytes: usize,
    /// What was not used for so long leaves the memory: pages, layers, batches and entries.
    pub idle_ms: u64,
}

impl PageSizes {
    /// The base size of the cache of one of so many shards. A list needs as many leaves at a time
    /// of each shard as it would of a single one, so each gets at least half.
    #[must_use]
    pub fn shard_cache_bytes(&self, shards: u16) -> usize {
        self.cache_base_bytes / usize::from(shards.clamp(1, 2))
    }
}

impl Default for PageSizes {
    /// Those of the server.
    fn default() -> PageSizes {
        PageSizes {
            current_leaf_bytes: logical_bytes_in(CURRENT_LEAF_UNITS),
            undo_leaf_bytes: logical_bytes_in(UNDO_LEAF_UNITS),
            leaf_bytes: logical_bytes_in(LEAF_UNITS),
            branch_bytes: logical_bytes_in(BRANCH_UNITS),
            patched_units_min: PATCHED_UNITS_MIN,
            punch_units_min: PAGE_PUNCH_UNITS_MIN,
            move_units: PAGE_MOVE_UNITS,
            loose_ms: PAGE_LOOSE_MS,
            separated_bytes_min: SEPARATED_BYTES_MIN,
            sweep_bytes: SWEEP_BYTES,
            cache_base_bytes: CACHE_BASE_BYTES,
            idle_ms: IDLE_MS,
        }
    }
}
