//! The state that the cores share, besides their mail.
//!
//! Invariants: each file states that of its protocol.
//!
//! Tests: tests/models/, tests/wake_ups.rs.

mod claims;
mod commit_waiters;
mod hub_cursor;
mod read_holds;
mod ring;
mod sleep;
mod subscriptions;

pub use claims::AfterRelease;
pub use commit_waiters::CommitWaiters;
pub use hub_cursor::{HubCursor, HubStep};
pub use read_holds::{ReadFlags, ReadHolds};
pub use ring::{BatchRing, RingIndex, RingPoint, ShardStep};
pub use sleep::SleepState;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::access::Directory;
use super::answers::AnswerBudget;
use super::batch::Batch;
use super::kv_hashes::KvHashes;
use super::limits::RING_BATCHES;
use super::load::MemberLoad;
use super::members::{MemberRole, Members};
use super::previous::PreviousWatchers;
use super::{CoreId, MemberId, RaftIndex, Revision, Term};

/// Bytes of writes that hold a revision and are not visible yet. Above it: too many requests.
const IN_FLIGHT_BYTES_MAX: i64 = 256 << 20;

/// Shared words and the ring.
#[derive(Debug)]
pub struct Shared {
    /// The committed batches, with K and V.
    pub ring: BatchRing,
    /// Cores that wait for K to move.
    pub commit_waiters: CommitWaiters,
    /// Cores whose reads a compaction has to wait for.
    pub read_flags: ReadFlags,
    /// Memory of the history that hubs read for watchers that are behind.
    pub catch_up_memory: Arc<AnswerBudget>,
    /// The newest revision taken by an evaluation.
    counter: AtomicI64,
    /// The auth revision while access is controlled, else 0: what a call that needs no permission
    /// looks at, and all that it looks at.
    access: AtomicU64,
    /// The same as the leader on this member has decided it. It may be ahead of what is committed.
    decided_access: AtomicU64,
    /// What `access` stands for.
    directory: Mutex<Arc<Directory>>,
    members: Mutex<Arc<Members>>,
    /// Whether other members vote as well, and whether this one does not.
    has_others: AtomicBool,
    is_learner: AtomicBool,
    term: AtomicU64,
    is_lagging: AtomicBool,
    is_lost: AtomicBool,
    is_copying: AtomicBool,
    load: MemberLoad,
    page_waits: Vec<AtomicU64>,
    has_leader: AtomicBool,
    admitted: AtomicI64,
    answers: Arc<AnswerBudget>,
    kv_hashes: KvHashes,
    /// Watchers on all cores that want previous versions.
    previous_watchers: PreviousWatchers,
    /// How much of what makes the next checkpoint due is published, in thousandths, and how much
    /// too late the one under way has begun.
    log_ahead: AtomicU64,
    round_trip_ns: AtomicU64,
    /// A bit for each shard whose layer is far beyond its share of memory.
    full_layers: AtomicU64,
    is_checkpoint_awaited: AtomicBool,
    /// Bytes of writes that hold a revision and are not answered.
    in_flight_bytes: AtomicI64,
    /// Bytes that each shard's records take, overhead included.
    shard_bytes: Vec<AtomicU64>,
    /// Bytes of each shard's page file and layers.
    shard_files: Vec<AtomicU64>,
    /// Live keys of each shard.
    shard_keys: Vec<AtomicU64>,
}

impl Shared {
    /// Words for `cores` cores and `shards` shards over an empty store.
    #[must_use]
    pub fn new(cores: u16, shards: u16) -> Shared {
        Shared::with_ring(cores, shards, RING_BATCHES)
    }

    /// As `new`, with a ring of another size, which is a power of two.
    #[must_use]
    pub fn with_ring(cores: u16, shards: u16, batches: usize) -> Shared {
        Shared {
            ring: BatchRing::new(batches),
            commit_waiters: CommitWaiters::default(),
            catch_up_memory: Arc::default(),
            read_flags: ReadFlags::new(cores),
            counter: AtomicI64::new(Revision::EMPTY.0),
            access: AtomicU64::new(0),
            decided_access: AtomicU64::new(0),
            directory: Mutex::new(Arc::new(Directory::new())),
            members: Mutex::default(),
            has_others: AtomicBool::new(false),
            is_learner: AtomicBool::new(false),
            term: AtomicU64::new(0),
            has_leader: AtomicBool::new(false),
            is_lagging: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            load: MemberLoad::default(),
            admitted: AtomicI64::new(0),
            answers: Arc::default(),
            kv_hashes: KvHashes::default(),
            page_waits: (0..cores).map(|_| AtomicU64::new(0)).collect(),
            previous_watchers: PreviousWatchers::default(),
            log_ahead: AtomicU64::new(0),
            round_trip_ns: AtomicU64::new(0),
            full_layers: AtomicU64::new(0),
            is_checkpoint_awaited: AtomicBool::new(false),
            in_flight_bytes: AtomicI64::new(0),
            shard_bytes: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            shard_files: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            shard_keys: (0..shards).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Where the store stands before the log's first entry: a core says so before its first step,
    /// and all say the same.
    pub fn begin_at(&self, revision: Revision, compact: Revision, index: RaftIndex) {
        self.ring.begin_at(revision, compact, index);
        self.counter.fetch_max(revision.0, Ordering::SeqCst);
    }

    /// Publishes a committed batch, and passes the cores that wait for any batch to `wake`. Only
    /// the orderer calls this, after it has made room in the ring.
    pub fn publish(&self, batch: &Arc<Batch>, wake: &mut dyn FnMut(CoreId)) -> RingIndex {
        let position = self.ring.push(batch);
        self.commit_waiters.wake_all(wake);
        position
    }

    /// K: its revision and its position.
    #[must_use]
    pub fn committed(&self) -> (Revision, RingIndex) {
        let committed = self.ring.committed();
        (committed.revision, committed.position)
    }

    /// The raft index at K.
    #[must_use]
    pub fn committed_index(&self) -> RaftIndex {
        self.ring.committed().index
    }

    /// The position of V.
    #[must_use]
    pub fn visible(&self) -> RingIndex {
        self.ring.visible().position
    }

    /// The revision at V.
    #[must_use]
    pub fn visible_revision(&self) -> Revision {
        self.ring.visible().revision
    }

    /// The raft index at V.
    #[must_use]
    pub fn visible_index(&self) -> RaftIndex {
        self.ring.visible().index
    }

    /// The compact revision at V.
    #[must_use]
    pub fn compact_revision(&self) -> Revision {
        self.ring.visible().compact
    }

    /// The watchers that want previous versions.
    #[must_use]
    pub fn previous_watchers(&self) -> &PreviousWatchers {
        &self.previous_watchers
    }

    /// The orderer says how much of what makes the next checkpoint due is published, in
    /// thousandths, and adds how much too late the one under way has begun.
    pub fn set_log_ahead(&self, permille: u64) {
        self.log_ahead.store(permille, Ordering::Relaxed);
    }

    /// The round trip to the farthest member, as measured without queues.
    #[must_use]
    pub fn round_trip_ns(&self) -> u64 {
        self.round_trip_ns.load(Ordering::Relaxed)
    }

    /// Sets that.
    pub fn set_round_trip_ns(&self, ns: u64) {
        self.round_trip_ns.store(ns, Ordering::Relaxed);
    }

    /// A shard says whether its layer is far beyond its share of memory.
    pub fn set_layer_full(&self, shard: super::ShardId, is_full: bool) {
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

    /// The orderer says whether a client waits for the checkpoint under way.
    pub fn set_checkpoint_awaited(&self, is_awaited: bool) {
        self.is_checkpoint_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// Whether a client waits for the checkpoint under way, and has for a while.
    #[must_use]
    pub fn is_checkpoint_awaited(&self) -> bool {
        self.is_checkpoint_awaited.load(Ordering::Relaxed)
    }

    /// What the orderer said last: how far the log is ahead of the checkpoint under way.
    #[must_use]
    pub fn log_ahead(&self) -> u64 {
        self.log_ahead.load(Ordering::Relaxed)
    }

    // --- revisions ------------------------------------------------------------------------

    /// Takes the next revision. The caller must send the write it belongs to: nothing may fail
    /// or wait from here on.
    #[must_use]
    pub fn take_revision(&self) -> Revision {
        Revision(self.counter.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The newest revision taken.
    #[must_use]
    pub fn newest_taken(&self) -> Revision {
        Revision(self.counter.load(Ordering::SeqCst))
    }

    /// Sets the counter when a term opens: no shard evaluates at that moment.
    pub fn open_counter_at(&self, revision: Revision) {
        self.counter.store(revision.0, Ordering::SeqCst);
    }

    /// Reserves room in the orderer's queue for a write of `bytes`; false if there is none. Taken
    /// before the revision, given back when the write is visible.
    #[must_use]
    pub fn take_credit(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self.in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
        // One operation alone may be larger than all the room there is.
        if before == 0 || before.saturating_add(bytes) <= IN_FLIGHT_BYTES_MAX {
            return true;
        }
        self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
        false
    }

    /// Who loads the member.
    #[must_use]
    pub fn load(&self) -> &MemberLoad {
        &self.load
    }

    /// Says whether the member may have forgotten what it acknowledged.
    pub fn set_lost(&self, is_lost: bool) {
        self.is_lost.store(is_lost, Ordering::Relaxed);
    }

    /// That, for the metrics.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Says whether the member copies the store of another one.
    pub fn set_copying(&self, is_copying: bool) {
        self.is_copying.store(is_copying, Ordering::Relaxed);
    }

    /// That, for the metrics.
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.is_copying.load(Ordering::Relaxed)
    }

    /// Bytes of room that are taken.
    #[must_use]
    pub fn credit(&self) -> i64 {
        self.in_flight_bytes.load(Ordering::Relaxed)
    }

    /// Gives room back.
    pub fn return_credit(&self, bytes: usize) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "more credit was given back than taken");
    }

    // --- access ---------------------------------------------------------------------------

    /// The auth revision while access is controlled, else 0. It never has the same value for two
    /// directories.
    #[must_use]
    pub fn access(&self) -> u64 {
        self.access.load(Ordering::SeqCst)
    }

    /// Users and roles.
    #[must_use]
    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets users and roles, once they are committed. Called by the orderer's core alone.
    pub fn set_directory(&self, directory: Arc<Directory>) {
        let word = directory.word();
        let mut held = self.directory.lock().unwrap_or_else(PoisonError::into_inner);
        *held = directory;
        self.access.store(word, Ordering::SeqCst);
    }

    /// What a write is compared with when it is evaluated, as `access`.
    #[must_use]
    pub fn decided_access(&self) -> u64 {
        self.decided_access.load(Ordering::SeqCst)
    }

    /// Sets that. Called by the orderer's core alone, while no shard evaluates.
    pub fn set_decided_access(&self, directory: &Directory) {
        self.decided_access.store(directory.word(), Ordering::SeqCst);
    }

    // --- the group ------------------------------------------------------------------------

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    /// Sets the current term and whether a leader is known.
    pub fn set_term(&self, term: Term, has_leader: bool) {
        self.term.store(term.0, Ordering::Relaxed);
        self.has_leader.store(has_leader, Ordering::Relaxed);
    }

    /// Whether a leader is known.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.has_leader.load(Ordering::Relaxed)
    }

    /// Says whether this member cannot apply what the cluster commits.
    pub fn set_lagging(&self, is_lagging: bool) {
        self.is_lagging.store(is_lagging, Ordering::Relaxed);
    }

    /// Whether this member cannot apply what the cluster commits. It sends its clients away then.
    #[must_use]
    pub fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Whether calls that require a leader can be served here.
    #[must_use]
    pub fn follows_leader(&self) -> bool {
        self.has_leader() && !self.is_lagging()
    }

    /// Sets a number that changes whenever a page operation of a core ends; 0: none is under way.
    pub fn set_page_wait(&self, core: CoreId, number: u64) {
        self.page_waits[core.0 as usize].store(number, Ordering::Relaxed);
    }

    /// That number of each core.
    pub fn page_waits(&self) -> impl Iterator<Item = u64> {
        self.page_waits.iter().map(|number| number.load(Ordering::Relaxed))
    }

    // --- admission and sizes --------------------------------------------------------------

    /// One more write is under way; the count with it.
    pub fn admit(&self) -> i64 {
        self.admitted.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// `count` writes were answered.
    pub fn release(&self, count: i64) {
        self.admitted.fetch_sub(count, Ordering::Relaxed);
    }

    /// Writes under way.
    #[must_use]
    pub fn admitted(&self) -> i64 {
        self.admitted.load(Ordering::Relaxed)
    }

    /// Memory of answers that no client has taken yet.
    #[must_use]
    pub fn answers(&self) -> &Arc<AnswerBudget> {
        &self.answers
    }

    /// The members of the group.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&self.members.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The members have changed. `own` is the ID of this one.
    pub fn set_members(&self, members: Arc<Members>, own: MemberId) {
        self.has_others.store(members.voters().any(|id| id != own), Ordering::SeqCst);
        let is_learner = members.get(own).is_some_and(|member| member.role == MemberRole::Learner);
        self.is_learner.store(is_learner, Ordering::SeqCst);
        *self.members.lock().unwrap_or_else(PoisonError::into_inner) = members;
    }

    /// Whether other members vote.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.has_others.load(Ordering::Acquire)
    }

    /// Whether this member has no vote until an operator promotes it.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    /// What HashKV answered last.
    #[must_use]
    pub fn kv_hashes(&self) -> &KvHashes {
        &self.kv_hashes
    }

    /// A shard states its size: bytes in use, bytes of its file and its memory, live keys.
    pub fn set_shard_size(&self, shard: super::ShardId, in_use: u64, bytes: u64, keys: u64) {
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
    pub fn store_bytes(&self) -> u64 {
        self.shard_bytes.iter().map(|word| word.load(Ordering::Relaxed)).sum()
    }

    /// Live keys of the whole store.
    #[must_use]
    pub fn store_keys(&self) -> u64 {
        self.shard_keys.iter().map(|word| word.load(Ordering::Relaxed)).sum()
    }
}
