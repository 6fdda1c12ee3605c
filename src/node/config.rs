//! The settings of a member, as its cores see them.

use crate::base::MemberId;
use crate::base::format::StorageFormat;
use crate::base::members::Members;
use crate::base::memory::{MemoryBudget, MemorySizes};
use crate::config::Membership;
use crate::node::audit::AuditSettings;
use crate::shard::store;

/// The settings of the whole process. Only the sizes in memory change while it runs.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member's ID.
    pub member: MemberId,
    /// The members of the group, this member among them, until the log names the members.
    pub founders: Members,
    /// Where this member's flags say that others reach it.
    pub peer_urls: Vec<String>,
    /// Bytes that the quota allows; `None`: no quota.
    pub quota_bytes: Option<u64>,
    /// Milliseconds between raft's ticks.
    pub tick_ms: u64,
    /// Ticks without a leader until an election.
    pub election_ticks: usize,
    /// How large log entries get.
    pub entry_sizes: crate::orderer::EntrySizes,
    /// When writes gather before an entry, and for how long.
    pub pacing: super::PacingSettings,
    /// Automatic compaction.
    pub compaction: crate::compactor::Mode,
    /// Milliseconds between automatic progress messages of a watcher.
    pub progress_interval_ms: u64,
    /// Bytes queued on a watch stream above which its watchers lag.
    pub watch_stream_bytes: usize,
    /// Bytes of a watch message from which on it is cut, for a watcher that asked for fragments.
    pub watch_fragment_bytes: usize,
    /// Records that one slice of a long read visits.
    pub read_slice_records: usize,
    /// The sizes of buffers and queues.
    pub memory: MemoryBudget,
    /// Bytes of pages in memory, of all shards.
    pub page_cache_bytes: usize,
    /// Pages in memory of each shard however large they are.
    pub page_cache_pages: usize,
    /// Bytes of changes in memory that are not on pages yet, of all shards.
    pub memtable_bytes: u64,
    /// Bytes of log that stay on disk for other members after a checkpoint.
    pub log_retention_bytes: u64,
    /// What changes of members are allowed.
    pub membership: Membership,
    /// When members compare their hashes.
    pub hash_checks: HashCheckSettings,
    /// How this member audits.
    pub audit: AuditSettings,
    /// Whether tokens are simple ones, which other members have to be told.
    pub shares_tokens: bool,
    /// Records, or bytes of log, after which a checkpoint is due.
    pub checkpoint_behind: (u64, u64),
    /// Pause between two slices of a checkpoint that has time.
    pub checkpoint_pause_ns: u64,
    /// Passes over all pages.
    pub scrub: store::ScrubSettings,
    /// Sizes of pages.
    pub page_sizes: crate::shard::PageSizes,
    /// The storage format of a cluster that this member founds.
    pub initial_format: StorageFormat,
    /// This process has taken over from etcd, so the cluster counts as new.
    pub has_moved: bool,
    /// Bytes of the largest write that this member takes from its clients.
    pub request_bytes_max: usize,
    /// Snapshots under way at a time. One more is refused.
    pub snapshots_max: usize,
    /// What the keys of Kubernetes begin with.
    pub kubernetes_prefix: String,
    /// What `move-back` needs to know of this member.
    pub settings: std::sync::Arc<crate::wire::ringbolt::MemberSettings>,
    /// Bytes of the writes that are in flight at a time, of all shards; 0: no limit.
    pub write_window_bytes: u64,
    /// Writes that wait in the fair queues, of all shards.
    pub writes_waiting_max: usize,
    /// Seed of everything that is chosen at random.
    pub seed: u64,
}

impl NodeConfig {
    pub(super) fn resize(&mut self, sizes: MemorySizes) {
        self.memory = sizes.buffers;
        self.watch_stream_bytes = sizes.buffers.watch_stream_bytes();
        self.page_cache_bytes = usize::try_from(sizes.page_cache_bytes).unwrap_or(usize::MAX);
        self.memtable_bytes = sizes.memtable_bytes;
        self.checkpoint_behind.1 = sizes.buffers.checkpoint_log_bytes();
    }

    /// Bytes of the page cache and of the memtable for one of so many shards.
    pub(super) fn shard_memory(&self, shards: u16) -> (usize, u64) {
        (self.page_cache_bytes / usize::from(shards), self.memtable_bytes / u64::from(shards))
    }

    /// Milliseconds without a leader until an election.
    pub(super) fn election_ms(&self) -> u64 {
        self.tick_ms * self.election_ticks as u64
    }
}

/// When members compare their hashes.
#[derive(Clone, Copy, Debug, Default)]
pub struct HashCheckSettings {
    /// At the start, before the member serves.
    pub at_start: bool,
    /// Time between two comparisons of the leader; 0: none.
    pub period_ms: u64,
    /// Time between two looks of the leader for a new compaction; 0: none.
    pub compaction_period_ms: u64,
}
