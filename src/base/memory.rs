//! How much memory each cache, buffer and queue of a member may take.
//!
//! With 2 GiB or more, each buffer has its full size. With less, all shrink in step with what is
//! left after a fixed part for the program itself. So a member fits into 256 MiB even if all are in
//! use.

use super::limits::{ANSWERS_BYTES_MAX, CORE_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX};

const MIB: u64 = 1 << 20;
/// With this much memory, every buffer has its full size.
const AMPLE_BYTES: u64 = 2_048 * MIB;
/// The part that is not shared out: the program, its threads, and the least sizes of the caches.
const FIXED_BYTES: u64 = 128 * MIB;
/// The least memory with which a member is expected to work.
pub const MEMORY_BYTES_MIN: u64 = 256 * MIB;
/// What a member on two cores needs beside the page cache, the memtable and the newest entries.
const BESIDE_CACHES_BYTES: u64 = 176 * MIB;
/// What each further core needs.
const CORE_BYTES: u64 = 3 * MIB;
/// A member holds so many of the largest values at a time, as `perf/values` measures. It needs the
/// most while a watcher catches up with previous values.
const LARGEST_VALUES_HELD: u64 = 11;
/// The least that the page cache and the memtable get: changes of large requests come together.
pub const CACHE_BYTES_MIN: u64 = 16 * MIB;

/// What the flags say about memory. The sizes of the two caches are upper bounds.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryFlags {
    /// --page-cache-bytes.
    pub page_cache_bytes: Option<u64>,
    /// --memtable-bytes.
    pub memtable_bytes: Option<u64>,
    /// --answer-buffer-bytes.
    pub answers_bytes: Option<usize>,
    /// --max-request-bytes.
    pub request_bytes: usize,
    /// --cores.
    pub cores: u16,
}

/// The sizes of a member's caches and buffers. They change with the memory that it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySizes {
    /// That memory.
    pub usable_bytes: u64,
    /// The most that the page cache may grow to.
    pub page_cache_bytes: u64,
    /// The memtable.
    pub memtable_bytes: u64,
    /// Answers that no client has taken.
    pub answers_bytes: usize,
    /// All other buffers.
    pub buffers: MemoryBudget,
}

impl MemoryFlags {
    /// The sizes for a process that may use so many bytes.
    #[must_use]
    pub fn sizes(&self, usable_bytes: u64) -> MemorySizes {
        self.sizes_within(usable_bytes, usable_bytes)
    }

    /// The same, if caches that flags have raised must fit into `room_bytes`. One that does not fit
    /// gets less than its flag says, down to its default. The page cache gives way first.
    #[must_use]
    pub fn sizes_within(&self, usable_bytes: u64, room_bytes: u64) -> MemorySizes {
        let budget = MemoryBudget::new(usable_bytes);
        let (page_cache, memtable) = self.caches(budget);
        let spare = usable_bytes.min(room_bytes).saturating_sub(beside_caches_bytes(self.cores));
        let for_memtable = spare.saturating_sub(page_cache.min(budget.page_cache_bytes())) / 3 * 2;
        let memtable_bytes = memtable.min(for_memtable.max(budget.memtable_bytes()));
        let for_pages = spare.saturating_sub(memtable_bytes / 2 * 3);
        let page_cache_bytes = page_cache.min(for_pages.max(budget.page_cache_bytes()));
        let buffers = budget.beside_caches(page_cache_bytes, memtable_bytes);
        let answers_bytes = self.answers_bytes.unwrap_or(buffers.answers_bytes());
        MemorySizes { usable_bytes, page_cache_bytes, memtable_bytes, answers_bytes, buffers }
    }

    /// The least memory that gives the flags all they ask for, if a process may use so many bytes.
    #[must_use]
    pub fn needed_bytes(&self, usable_bytes: u64) -> u64 {
        let (page_cache, memtable) = self.caches(MemoryBudget::new(usable_bytes));
        let caches = page_cache.saturating_add(memtable.saturating_mul(3) / 2);
        let usual = caches.saturating_add(beside_caches_bytes(self.cores)).max(MEMORY_BYTES_MIN);
        let large = self.request_bytes.saturating_sub(REQUEST_BYTES_MAX) as u64;
        usual.saturating_add(LARGEST_VALUES_HELD * large)
    }

    fn caches(&self, budget: MemoryBudget) -> (u64, u64) {
        let page_cache = self.page_cache_bytes.unwrap_or(budget.page_cache_bytes());
        (page_cache, self.memtable_bytes.unwrap_or(budget.memtable_bytes()))
    }
}

fn beside_caches_bytes(cores: u16) -> u64 {
    BESIDE_CACHES_BYTES + CORE_BYTES * u64::from(cores.saturating_sub(2))
}

/// The sizes that follow from the memory that a process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    bytes: u64,
}

impl MemoryBudget {
    /// Every buffer has its full size.
    pub const AMPLE: MemoryBudget = MemoryBudget { bytes: AMPLE_BYTES };

    /// For a process that may use so many bytes.
    #[must_use]
    pub fn new(bytes: u64) -> MemoryBudget {
        MemoryBudget { bytes }
    }

    /// The default of --page-cache-bytes.
    #[must_use]
    pub fn page_cache_bytes(self) -> u64 {
        (self.bytes / 8).clamp(CACHE_BYTES_MIN, 16 << 30)
    }

    /// The default of --memtable-bytes. A start reads as much of the log, so it does not grow with
    /// the machine.
    #[must_use]
    pub fn memtable_bytes(self) -> u64 {
        let usual = (self.bytes / 16).clamp(64 * MIB, 256 * MIB);
        usual.min(self.bytes / 8).max(CACHE_BYTES_MIN)
    }

    /// What is left for the buffers if flags give the two caches these sizes.
    fn beside_caches(self, page_cache_bytes: u64, memtable_bytes: u64) -> MemoryBudget {
        let by_default = self.page_cache_bytes() + self.memtable_bytes();
        let excess = page_cache_bytes.saturating_add(memtable_bytes).saturating_sub(by_default);
        MemoryBudget { bytes: self.bytes.saturating_sub(excess) }
    }

    /// The batches in the ring. The events that hubs encode of them take up to twice as much again.
    #[must_use]
    pub fn ring_bytes(self) -> usize {
        self.scaled(64 << 20, 4 << 20)
    }

    /// The newest entries that a member of a cluster keeps for the others. Older ones are read
    /// from the log's files.
    #[must_use]
    pub fn log_tail_bytes(self, memtable_bytes: u64) -> usize {
        let full = usize::try_from(memtable_bytes).unwrap_or(usize::MAX);
        self.scaled(full, full / 2).min(64 << 20)
    }

    /// Entries beyond those that wait for a slow disk. With more, a follower drops appends.
    #[must_use]
    pub fn unwritten_entries_bytes(self) -> usize {
        self.scaled(64 << 20, 8 << 20)
    }

    /// The log after which a checkpoint is due at the latest. A start reads it into memory.
    #[must_use]
    pub fn checkpoint_log_bytes(self) -> u64 {
        self.scaled(128 << 20, 32 << 20) as u64
    }

    /// Answers that no client has taken.
    #[must_use]
    pub fn answers_bytes(self) -> usize {
        self.scaled(ANSWERS_BYTES_MAX, 16 << 20)
    }

    /// What these may grow to by the values that writes return.
    #[must_use]
    pub fn write_answers_bytes(self) -> usize {
        usize::try_from(self.bytes.saturating_sub(FIXED_BYTES) / 4).unwrap_or(usize::MAX)
    }

    /// Answers that were handed to h2 and are not written, on all cores.
    #[must_use]
    pub fn unsent_bytes(self) -> usize {
        self.scaled(128 << 20, 4 << 20)
    }

    /// Partly received requests on one core, where the largest has `message_bytes`. Some of these
    /// always fit. All cores together hold twice as much.
    #[must_use]
    pub fn core_request_bytes(self, message_bytes: usize) -> usize {
        self.scaled(CORE_REQUEST_BYTES_MAX.max(128 * message_bytes), 4 * message_bytes)
    }

    /// Writes that wait in the fair queues of all shards. With more, the longest flow loses its
    /// newest write.
    #[must_use]
    pub fn waiting_writes_bytes(self) -> usize {
        self.scaled(256 << 20, 16 << 20)
    }

    /// Writes that wait at the quota until space is freed. With more, a further one is refused.
    #[must_use]
    pub fn writes_at_quota_bytes(self) -> usize {
        self.scaled(64 << 20, 4 << 20)
    }

    /// What the receive windows of all connections may grow by. With more, a client that leaves
    /// many streams unread also slows its other calls.
    #[must_use]
    pub fn window_loan_bytes(self) -> u32 {
        self.scaled(64 << 20, 4 << 20) as u32
    }

    /// Unsent events of one watch stream; with more, its watchers fall behind. A window of history
    /// holds four times as much.
    #[must_use]
    pub fn watch_stream_bytes(self) -> usize {
        self.scaled(4 << 20, 256 << 10)
    }

    /// Windows of history that all hubs keep for streams without credit.
    #[must_use]
    pub fn kept_windows_bytes(self) -> usize {
        self.scaled(128 << 20, 4 << 20)
    }

    /// Records of a snapshot that wait to be sorted. The shards read on while a run is written.
    #[must_use]
    pub fn snapshot_queue_bytes(self) -> usize {
        self.scaled(24 << 20, 2 << 20)
    }

    /// Records of a snapshot that are sorted at a time.
    #[must_use]
    pub fn snapshot_run_bytes(self) -> usize {
        self.scaled(32 << 20, 8 << 20)
    }

    /// Large values of a snapshot that wait for their turn: those of one checkpoint, if they fit.
    #[must_use]
    pub fn snapshot_window_bytes(self, memtable_bytes: u64) -> usize {
        let full = (memtable_bytes / 2).min(128 * MIB) as usize;
        self.scaled(full, full / 2)
    }

    /// Whether the allocator may keep free memory for a while. That saves the kernel work.
    #[must_use]
    pub fn keeps_free_memory(self) -> bool {
        self.bytes >= AMPLE_BYTES / 2
    }

    fn scaled(self, full: usize, least: usize) -> usize {
        let spare = self.bytes.clamp(FIXED_BYTES, AMPLE_BYTES) - FIXED_BYTES;
        let share = full as u128 * u128::from(spare) / u128::from(AMPLE_BYTES - FIXED_BYTES);
        (share as usize).max(least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the caches and all buffers of a member on two cores hold if each is full.
    fn sum(budget: MemoryBudget) -> u64 {
        let memtable = budget.memtable_bytes();
        let buffers = [
            2 * budget.ring_bytes(),
            budget.log_tail_bytes(memtable),
            budget.unwritten_entries_bytes(),
            budget.answers_bytes(),
            budget.unsent_bytes(),
            2 * budget.core_request_bytes(2 << 20),
            budget.waiting_writes_bytes(),
            budget.writes_at_quota_bytes(),
            budget.window_loan_bytes() as usize,
            4 * 4 * budget.watch_stream_bytes(),
            budget.kept_windows_bytes(),
            budget.snapshot_queue_bytes(),
            budget.snapshot_run_bytes(),
            budget.snapshot_window_bytes(memtable),
        ];
        budget.page_cache_bytes() + memtable + buffers.iter().sum::<usize>() as u64
    }

    #[test]
    fn all_buffers_together_fit_the_least_memory() {
        let budget = MemoryBudget::new(MEMORY_BYTES_MIN);
        assert!(sum(budget) + 32 * MIB <= MEMORY_BYTES_MIN, "{} MiB", sum(budget) / MIB);
    }

    #[test]
    fn the_defaults_need_no_more_memory_than_there_is() {
        let flags = MemoryFlags::default();
        for mib in [255, 256, 257, 300, 512, 1_000, 2_048, 1 << 20] {
            assert_eq!(flags.needed_bytes(mib * MIB) <= mib * MIB, mib >= 256);
            assert_eq!(flags.sizes(mib * MIB).buffers, MemoryBudget::new(mib * MIB));
        }
    }

    #[test]
    fn only_requests_above_the_default_size_need_more_memory() {
        let more = [1 << 10, REQUEST_BYTES_MAX, 10 << 20].map(|request_bytes| {
            let flags = MemoryFlags { request_bytes, ..MemoryFlags::default() };
            flags.needed_bytes(MEMORY_BYTES_MIN) - MEMORY_BYTES_MIN
        });
        assert_eq!(more, [0, 0, 187 * MIB / 2]);
    }

    #[test]
    fn the_flags_of_the_caches_are_upper_bounds() {
        let caches = |page_cache_mib: u64, memtable_mib: u64, usable_mib: u64| {
            let flags = MemoryFlags {
                page_cache_bytes: Some(page_cache_mib * MIB),
                memtable_bytes: Some(memtable_mib * MIB),
                ..MemoryFlags::default()
            };
            let sizes = flags.sizes(usable_mib * MIB);
            [sizes.page_cache_bytes, sizes.memtable_bytes].map(|bytes| bytes / MIB)
        };
        assert_eq!(caches(4_096, 512, 8_192), [4_096, 512]);
        assert_eq!(caches(4_096, 512, 2_048), [1_104, 512]);
        assert_eq!(caches(4_096, 512, 256), [32, 32]);
        assert_eq!(caches(16, 16, 8_192), [16, 16]);
        assert_eq!(caches(16, 16, 200), [16, 16]);
    }

    #[test]
    fn buffers_have_their_full_size_unless_flags_give_the_memory_to_the_caches() {
        let budget = MemoryBudget::new(8 << 30);
        assert_eq!((budget.ring_bytes(), budget.answers_bytes()), (64 << 20, 256 << 20));
        assert_eq!(budget.beside_caches(4 << 30, 1 << 30).ring_bytes(), 64 << 20);
        assert!(budget.beside_caches(7 << 30, 768 << 20).ring_bytes() < 64 << 20);
        assert_eq!(budget.beside_caches(u64::MAX, u64::MAX).ring_bytes(), 4 << 20);
    }
}
