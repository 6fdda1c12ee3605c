//! What a member's memory does to it: the limit changes, and the kernel's cache has stale blocks.

use std::collections::VecDeque;

use crate::base::ShardId;
use crate::base::memory::{MEMORY_BYTES_MIN, MemoryBudget, MemorySizes};
use crate::base::prng::Prng;
use crate::node::{Input, NodeConfig};
use crate::shard::pages::{PageAction, PageOp};

/// One step in so many of a core finds another limit.
const STEPS_PER_LIMIT: u64 = 200;
const STALE_PERCENT: u64 = 5;

#[derive(Debug)]
pub(super) struct MemoryHazards {
    prng: Prng,
    page_cache_bytes: u64,
    memtable_bytes: u64,
}

impl MemoryHazards {
    pub(super) fn new(node: &NodeConfig) -> MemoryHazards {
        let (page_cache_bytes, memtable_bytes) =
            (node.page_cache_bytes as u64, node.memtable_bytes);
        MemoryHazards { prng: Prng::new(node.seed), page_cache_bytes, memtable_bytes }
    }

    /// Now and then the caches get another size. Each core has its own moments for that.
    pub(super) fn resize(&mut self) -> Option<Input> {
        if self.prng.below(STEPS_PER_LIMIT) > 0 {
            return None;
        }
        let share = 1 + self.prng.below(3);
        let usable_bytes = 8 * MEMORY_BYTES_MIN / share.pow(2);
        let buffers = MemoryBudget::new(usable_bytes);
        Some(Input::Resized(MemorySizes {
            usable_bytes,
            page_cache_bytes: self.page_cache_bytes * 2 / share,
            memtable_bytes: self.memtable_bytes / share.pow(2),
            answers_bytes: buffers.answers_bytes(),
            buffers,
        }))
    }

    /// Answers some of the reads that the kernel's cache may answer, with other bytes than the disk
    /// has.
    pub(super) fn read_stale(
        &mut self,
        ops: &mut Vec<(ShardId, PageOp)>,
        inputs: &mut VecDeque<Input>,
    ) {
        ops.retain(|(shard, op)| match op.action {
            PageAction::Read { extent, is_direct: false } if self.prng.percent(STALE_PERCENT) => {
                let stale = vec![0; extent.bytes() as usize];
                inputs.push_back(Input::PageRead(*shard, op.token, Ok(stale.into())));
                false
            }
            _ => true,
        });
    }
}
