//! The state that the cores share besides their mail, with one file for each protocol.
//!
//! | files | protocol |
//! |---|---|
//! | `ring` | committed batches, K and V |
//! | `subscriptions`, `claims`, `hub_cursor` | which watch hubs a batch wakes and waits for |
//! | `commit_waiters`, `sleep` | other wake-ups |
//! | `read_holds` | reads against compaction |
//! | `semaphore` | limits on the work of all cores together |
//! | `writes`, `access`, `status`, `store` | counters, and state with a single writer |
//!
//! Invariants: each file states its own.
//!
//! Must not: import atomics or locks from anywhere but `base::sync`.
//!
//! Tests: tests/models/, tests/wake_ups.rs.

mod access;
mod claims;
mod commit_waiters;
mod hub_cursor;
mod read_holds;
mod ring;
mod semaphore;
mod sleep;
mod status;
mod store;
mod subscriptions;
mod writes;

use std::sync::Arc;

use crossbeam::utils::CachePadded;

use super::answers::AnswerBudget;
use super::batch::Batch;
use super::kv_hashes::KvHashes;
use super::limits::{CATCH_UP_WINDOWS_MAX, PAGE_WRITE_BYTES_IN_FLIGHT_MAX, RING_BATCHES};
use super::load::MemberLoad;
use super::memory::MemoryBudget;
use super::previous::PreviousWatchers;
use super::{CoreId, RaftIndex, Revision};

pub use access::SharedAccess;
pub use claims::AfterRelease;
pub use commit_waiters::CommitWaiters;
pub use hub_cursor::{HubCursor, HubStep};
pub use read_holds::{ReadFlags, ReadHolds};
pub use ring::{BatchRing, RingIndex, RingPoint, ShardStep};
pub use semaphore::CoreSemaphore;
pub use sleep::SleepState;
pub use status::SharedStatus;
pub use store::StoreGauges;
pub use writes::WriteCounters;

/// Everything that the cores of one member share.
#[derive(Debug)]
pub struct Shared {
    /// The committed batches, with K and V.
    pub ring: BatchRing,
    /// Cores that wait for K to move.
    pub commit_waiters: CachePadded<CommitWaiters>,
    /// Cores whose reads a compaction has to wait for.
    pub read_flags: ReadFlags,
    /// The revision counter, and the writes under way.
    pub writes: CachePadded<WriteCounters>,
    /// Users and roles.
    pub access: SharedAccess,
    /// The members, the term and this member's health.
    pub status: SharedStatus,
    /// Sizes, and the pace of checkpoints.
    pub store: StoreGauges,
    /// Bytes of the page writes that are in flight.
    pub page_writes: CoreSemaphore,
    /// Memory of answers that no client has taken yet.
    pub answers: Arc<AnswerBudget>,
    /// Windows of history that the shards are reading for watchers that are behind.
    pub catch_up_windows: CoreSemaphore,
    /// Memory of the windows that hubs keep until their clients read.
    pub catch_up_memory: Arc<AnswerBudget>,
    /// The watchers that want previous versions.
    pub previous_watchers: PreviousWatchers,
    /// What HashKV answered last.
    pub kv_hashes: KvHashes,
    /// Who loads the member.
    pub load: MemberLoad,
}

impl Shared {
    /// The state for `cores` cores and `shards` shards over an empty store.
    #[must_use]
    pub fn new(cores: u16, shards: u16) -> Shared {
        Shared::with_ring(cores, shards, RING_BATCHES)
    }

    /// As `new`, with a ring of another size, which is a power of two.
    #[must_use]
    pub fn with_ring(cores: u16, shards: u16, slots: usize) -> Shared {
        Shared::within(cores, shards, slots, MemoryBudget::AMPLE)
    }

    /// As `with_ring`, for a member that may have little memory.
    #[must_use]
    pub fn within(cores: u16, shards: u16, slots: usize, memory: MemoryBudget) -> Shared {
        Shared {
            ring: BatchRing::new(slots, memory.ring_bytes() as u64),
            commit_waiters: CachePadded::default(),
            read_flags: ReadFlags::new(cores),
            writes: CachePadded::default(),
            access: SharedAccess::new(),
            status: SharedStatus::default(),
            store: StoreGauges::new(cores, shards),
            page_writes: CoreSemaphore::new(PAGE_WRITE_BYTES_IN_FLIGHT_MAX),
            answers: Arc::default(),
            catch_up_windows: CoreSemaphore::new(CATCH_UP_WINDOWS_MAX as u64),
            catch_up_memory: Arc::default(),
            previous_watchers: PreviousWatchers::default(),
            kv_hashes: KvHashes::default(),
            load: MemberLoad::default(),
        }
    }

    /// Where the store stands before the log's first entry: a core says so before its first step,
    /// and all say the same.
    pub fn begin_at(&self, revision: Revision, compact: Revision, index: RaftIndex) {
        self.ring.begin_at(revision, compact, index);
        self.writes.begin_at(revision);
    }

    /// Publishes a committed batch, and passes the cores that wait for any batch to `wake`. Only
    /// the orderer calls this, after it has made room in the ring.
    // Not inlined, so that a profiler or a debugger can find the place where K moves.
    #[inline(never)]
    pub fn publish(&self, batch: &Arc<Batch>, wake: &mut dyn FnMut(CoreId)) -> RingIndex {
        let position = self.ring.push(batch);
        self.commit_waiters.wake_all(wake);
        position
    }
}
