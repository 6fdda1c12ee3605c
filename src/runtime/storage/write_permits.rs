//! Keeps the page writes of all shards within the limits of one. A write of the log waits behind
//! them, so with a limit for each shard a checkpoint would delay it more with every shard.

use std::sync::Arc;

use crate::base::CoreId;
use crate::base::limits::{PAGE_WRITE_BYTES_IN_FLIGHT_MAX, PAGE_WRITES_IN_FLIGHT_MAX};
use crate::base::shared::Shared;
use crate::runtime::core::mailbox::Mailboxes;

/// A smaller write counts as this large, which limits their number too.
pub(super) const WRITE_WEIGHT_MIN: u64 =
    PAGE_WRITE_BYTES_IN_FLIGHT_MAX / PAGE_WRITES_IN_FLIGHT_MAX as u64;
/// A sync writes several blocks of the filesystem's metadata.
pub(super) const SYNC_WEIGHT: u64 = PAGE_WRITE_BYTES_IN_FLIGHT_MAX / 4;

/// One core's access to the shared limit.
pub(in crate::runtime) struct WritePermits {
    pub(in crate::runtime) core: CoreId,
    /// The shards of the whole member.
    pub(in crate::runtime) shards: u16,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) mailboxes: Arc<Mailboxes>,
}

impl WritePermits {
    /// Whether a write may start. If not, the core is woken when it should ask again.
    pub(super) fn try_acquire(&self, weight: u64) -> bool {
        let wake = |core| self.mailboxes.wake(core);
        self.shared.page_writes.try_acquire(self.core, weight, wake)
    }

    /// A write has ended.
    pub(super) fn release(&self, weight: u64) {
        self.shared.page_writes.release(weight, |core| self.mailboxes.wake(core));
    }
}
