//! Keeps the page writes of all shards within the limits of one. A write of the log waits behind
//! them, so with a limit for each shard a checkpoint would delay it more with every shard.

use std::sync::Arc;

use crate::base::CoreId;
use crate::base::block::Blocks;
use crate::base::limits::{PAGE_WRITE_BYTES_IN_FLIGHT_MAX, PAGE_WRITES_IN_FLIGHT_MAX};
use crate::base::shared::Shared;
use crate::runtime::core::mailbox::Mailboxes;

/// A smaller write counts as this large, which limits their number too.
const WEIGHT_MIN: u64 = PAGE_WRITE_BYTES_IN_FLIGHT_MAX / PAGE_WRITES_IN_FLIGHT_MAX as u64;

/// One core's access to the shared limit.
pub(in crate::runtime) struct WritePermits {
    pub(in crate::runtime) core: CoreId,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) mailboxes: Arc<Mailboxes>,
}

impl WritePermits {
    /// Whether a write may start. If not, the core is woken when it should ask again.
    pub(super) fn try_acquire(&self, blocks: &Blocks) -> bool {
        let wake = |core| self.mailboxes.wake(core);
        self.shared.page_writes.try_acquire(self.core, weight(blocks), wake)
    }

    /// A write has ended.
    pub(super) fn release(&self, blocks: &Blocks) {
        self.shared.page_writes.release(weight(blocks), |core| self.mailboxes.wake(core));
    }
}

fn weight(blocks: &Blocks) -> u64 {
    WEIGHT_MIN.max(blocks.padded_len() as u64)
}
