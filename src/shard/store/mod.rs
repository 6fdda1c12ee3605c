//! The whole state of a shard: layers in memory above trees of pages on disk.
//!
//! Invariants:
//! - What was read at a revision stays true, wherever the version has moved since.
//! - A layer is dropped only when the checkpoint that holds it is durable.
//! - A read that misses a page changes nothing.
//! - A record that does not follow its key's last version is no damage: the member that made it had
//!   another state. The store takes it, and reports the mismatch.
//!
//! Must not: do I/O, wait, or know writes in flight.
//!
//! Tests: mvcc/tests.rs compares with the naive model, with a cache that evicts pages;
//! tests/sim/member.rs.

mod allocator_scan;
mod audit;
mod checkpoint;
mod delta;
mod hash;
mod history;
mod history_scan;
mod history_window;
mod leases;
mod live;
mod memory;
pub mod meta;
mod old_versions;
mod overlaid;
mod read;
mod scrub;
mod separation;
#[cfg(test)]
pub(in crate::shard) mod tests;
mod throttle;
mod undo_builder;
mod usage;
mod usage_history;
mod values;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::access::AccessChange;
use crate::base::alarms::AlarmCause;
use crate::base::effect::AlarmKind;
use crate::base::format::StorageFormat;
use crate::base::members::MemberChange;
use crate::base::record::{Malformed, Record};
use crate::base::{ChangeId, LeaseId, MemberId, RaftIndex, Revision, Sub, Tick};
use crate::shard::PageSizes;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::memtable::Memtable;
use crate::shard::pages::{
    PageAccess, PageFault, PageFile, PageJob, PageOp, PageRef, ReadOutcome, SUPERBLOCK_UNITS,
    Separation, Superblock, UNIT_BYTES,
};
use crate::shard::tree::{self, Root, TreeKind, TreeReader};

pub use allocator_scan::WorkError;
pub use audit::AuditScan;
pub use checkpoint::CheckpointEnd;
pub use hash::HashList;
pub use history_window::HistoryCursor;
pub use leases::{LeaseKeysAt, LeaseScan};
pub use live::{LivePortion, LiveRecords};
pub use memory::StoreMemory;
pub use old_versions::{OldVersionCursor, OldVersions};
pub use overlaid::Overlaid;
pub use read::NewestHead;
pub use scrub::ScrubSettings;
pub use usage::UsageScan;
pub use values::{LargeValue, ValueCursor};

use allocator_scan::AllocatorScan;
use checkpoint::StoreCheckpoint;
use delta::Deltas;
use memory::LayerWatch;
use read::Trails;
use scrub::Scrubbing;

/// Changes and keys of a merged layer that one slice frees.
const LAYER_SLICE_RECORDS: usize = 500;

/// What a shard may take of the machine.
#[derive(Clone, Copy, Debug)]
pub struct StoreSettings {
    /// Bytes of pages in memory, at most, until [`Store::resize`].
    pub cache_bytes: usize,
    /// Pages in memory however large they are.
    pub cache_pages: usize,
    /// Bytes of the layers in memory and of what a checkpoint gathers.
    pub memtable_bytes: u64,
    /// Keys the hashes of the layers' keys, so that clients cannot aim at them.
    pub seed: u64,
    /// Passes over all pages.
    pub scrub: ScrubSettings,
    /// Sizes of its pages.
    pub sizes: PageSizes,
}

/// The trees at their newest roots. `None`: the tree is empty.
#[derive(Clone, Copy, Debug, Default)]
struct Trees {
    current: Option<Root>,
    undo: Option<Root>,
    leased: Option<Root>,
    meta: Option<Root>,
    values: Option<Root>,
    /// `None` in storage format 1.
    separation: Option<Separation>,
}

impl Trees {
    fn of(mut self, kind: TreeKind) -> Option<Root> {
        *self.at(kind)
    }

    fn at(&mut self, kind: TreeKind) -> &mut Option<Root> {
        match kind {
            TreeKind::Current => &mut self.current,
            TreeKind::Undo => &mut self.undo,
            TreeKind::Leased => &mut self.leased,
            TreeKind::Meta => &mut self.meta,
            TreeKind::Values => &mut self.values,
        }
    }
}

/// Changes of `meta`: a key's new value, or that it is gone.
type MetaChanges = BTreeMap<Bytes, Option<Bytes>>;

/// The layer that a checkpoint merges, and what else it covers.
#[derive(Debug)]
struct Frozen {
    table: Arc<Memtable>,
    meta: MetaChanges,
    /// The store's revision after the layer.
    revision: Revision,
    /// The compact revision there.
    compact: Revision,
    /// The storage format there.
    format: StorageFormat,
    /// Bytes of its large values.
    large_bytes: u64,
}

/// A shard's state.
#[derive(Debug)]
pub struct Store {
    settings: StoreSettings,
    active: Memtable,
    meta: MetaChanges,
    frozen: Option<Frozen>,
    /// Layers that are freed, slice by slice.
    going: Vec<Memtable>,
    file: PageFile,
    trees: Trees,
    /// The store's revision as of the trees: what is above it is in the layers.
    tree_revision: Revision,
    leases: BTreeSet<LeaseId>,
    /// The compact revision: what watches and hashes go by. Reads decide for themselves.
    floor: Revision,
    /// What no read at or above this revision needs may be gone already.
    cut: Revision,
    /// The cut of the last checkpoint of this run.
    tree_cut: Revision,
    allocator_scan: Option<AllocatorScan>,
    checkpoint: Option<StoreCheckpoint>,
    /// How far the log is ahead of the checkpoint, in thousandths of what makes one due.
    log_ahead: u64,
    layer_watch: LayerWatch,
    scrubbing: Scrubbing,
    /// A pass over all pages has ended, and that was not reported yet.
    is_scrubbed: bool,
    /// How far reads of old revisions have come that wait for a page.
    trails: RefCell<Trails>,
    deltas: RefCell<Deltas>,
    replaced_hashes: RefCell<audit::ReplacedHashes>,
    /// When the next piece of free space may be given back; none if there is no more until a
    /// checkpoint has ended.
    trim_at: Option<Tick>,
    length: Length,
    format: StorageFormat,
    /// Bytes of the large values in the active layer.
    large_bytes: u64,
    /// Large values that were read since a checkpoint last wrote any.
    values_read: Cell<usize>,
    /// The last value whose page was read ahead.
    read_ahead_to: Cell<Option<u64>>,
    /// The last key that was converted in this run.
    converted: Option<Bytes>,
    /// The last checkpoint has left leaves of `values` to clean, or deleted keys in `current`.
    has_garbage: bool,
    /// The compact revision of the first checkpoint in a row that has left some.
    garbage_cut: Option<Revision>,
    /// A checkpoint has found no space. None cleans or converts before the next compaction or
    /// defragmentation.
    is_tight: bool,
    /// Checkpoints follow each other until all that this cut has left unneeded is free.
    reclaims: Option<Revision>,
    /// The revision of a record that did not follow, until it is reported.
    mismatch: Option<Revision>,
}

/// How long the page file is beside what it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Length {
    Right,
    /// Much of it is free since then.
    LooseSince(Tick),
    /// Much of it is free for so long that checkpoints move pages from its end.
    Shortening,
}

impl Store {
    /// The state as of a checkpoint, in a file of so many bytes. The leases are those of the whole
    /// member.
    ///
    /// # Errors
    /// [`Malformed`]: the superblock's roots are none.
    pub fn open(
        superblock: Superblock,
        file_bytes: u64,
        leases: BTreeSet<LeaseId>,
        settings: StoreSettings,
    ) -> Result<Store, Malformed> {
        let state = superblock.state;
        let root = |stored: Option<_>| stored.map(|one| Root::from_stored(&one)).transpose();
        let trees = Trees {
            current: root(state.roots.current)?,
            undo: root(state.roots.undo)?,
            leased: root(state.roots.leased)?,
            meta: root(state.roots.meta)?,
            values: root(state.roots.values)?,
            separation: state.roots.separation,
        };
        let cache = (settings.cache_bytes, settings.cache_pages);
        let file = PageFile::open(superblock, file_bytes, cache, tree::FORM, settings.sizes);
        Ok(Store {
            settings,
            active: Memtable::new(settings.seed),
            meta: MetaChanges::new(),
            frozen: None,
            replaced_hashes: RefCell::default(),
            going: Vec::new(),
            allocator_scan: (superblock.sequence > 0)
                .then(|| AllocatorScan::new(&trees, superblock.file_units)),
            file,
            trees,
            tree_revision: state.revision,
            leases,
            floor: state.compact_revision,
            cut: state.compact_revision,
            tree_cut: Revision(-1),
            checkpoint: None,
            log_ahead: 0,
            layer_watch: LayerWatch::default(),
            scrubbing: Scrubbing::Resting(None),
            is_scrubbed: false,
            trails: RefCell::default(),
            deltas: RefCell::new(Deltas::new()),
            // An earlier life may have left it longer than it needs.
            trim_at: Some(Tick(0)),
            length: Length::Right,
            format: state.roots.format(),
            large_bytes: 0,
            values_read: Cell::new(0),
            read_ahead_to: Cell::new(None),
            converted: None,
            has_garbage: false,
            garbage_cut: None,
            is_tight: false,
            reclaims: None,
            mismatch: None,
        })
    }

    // --- changes --------------------------------------------------------------------------

    /// Takes in the next version of its key.
    pub fn apply(&mut self, record: Arc<Record>) {
        if record.value().len() >= self.settings.sizes.separated_bytes_min {
            self.large_bytes += record.log().len() as u64;
        }
        let revision = record.revision;
        if !self.active.apply(record) {
            self.mismatch = Some(revision);
        }
    }

    /// The revision of a record that has not followed its key's last version, if one was found
    /// since the last call. What lies below the newest layer is compared by the checkpoint.
    pub fn take_mismatch(&mut self) -> Option<Revision> {
        self.mismatch.take()
    }

    /// Whether a change that was made elsewhere comes after all in the newest layer.
    #[must_use]
    pub fn accepts(&self, record: &Record) -> bool {
        self.active.accepts(record)
    }

    /// The store has applied all changes up to this one, and no later one.
    #[must_use]
    pub fn last_change(&self) -> ChangeId {
        let in_trees = (self.tree_revision, Sub(u32::MAX));
        self.layers().map(Memtable::last_change).fold(in_trees, ChangeId::max)
    }

    /// A lease exists from here on.
    pub fn grant(&mut self, id: LeaseId, ttl_s: i64) {
        self.leases.insert(id);
        self.note(meta::lease_key(id), Some(meta::lease_value(ttl_s)));
    }

    /// A lease is gone from here on. Its keys were deleted before.
    pub fn revoke(&mut self, id: LeaseId) {
        self.leases.remove(&id);
        self.note(meta::lease_key(id), None);
    }

    /// An alarm goes on or off.
    pub fn alarm(&mut self, member: MemberId, kind: AlarmKind, raised: Option<AlarmCause>) {
        self.note(meta::alarm_key(member, kind), raised.map(meta::alarm_value));
    }

    /// Applies a change of users or roles.
    pub fn access(&mut self, change: &AccessChange) {
        self.note(change.key(), change.value());
    }

    /// A member has come, has changed or was removed.
    pub fn member(&mut self, change: &MemberChange) {
        self.note(change.key(), Some(change.value()));
    }

    fn note(&mut self, key: Bytes, value: Option<Bytes>) {
        if self.file.newest().identity.shard.0 == 0 {
            self.meta.insert(key, value);
        }
    }

    /// The next checkpoint writes this format.
    pub fn upgrade(&mut self, format: StorageFormat) {
        self.format = self.format.max(format);
    }

    /// The storage format as of the last change that was applied.
    #[must_use]
    pub fn format(&self) -> StorageFormat {
        self.format
    }

    /// Whether `current` may hold large values of format 1 that checkpoints have to convert.
    #[must_use]
    pub fn is_converting(&self) -> bool {
        let is_converted = self.trees.separation.is_some_and(|it| it.is_converted);
        self.format >= StorageFormat::Separated && !is_converted && self.trees.current.is_some()
    }

    /// Notes a compaction. Nothing is forgotten before [`Store::cut`].
    pub fn compact(&mut self, at: Revision) {
        self.floor = self.floor.max(at);
    }

    /// The compact revision; -1 if there never was a compaction.
    #[must_use]
    pub fn compact_revision(&self) -> Revision {
        self.floor
    }

    /// Nothing reads below `below`, which is not above the compact revision, any more: the next
    /// checkpoint drops what only such reads could see.
    pub fn cut(&mut self, below: Revision) {
        assert!(below <= self.floor, "history above the compact revision was to be forgotten");
        self.is_tight &= below <= self.cut;
        self.cut = self.cut.max(below);
    }

    // --- sizes ----------------------------------------------------------------------------

    /// Live keys.
    #[must_use]
    pub fn live_keys(&self) -> u64 {
        let below = self.trees.current.map_or(0, |root| root.total.live);
        let all = crate::base::range::KeyRange::all();
        let net: i64 = self.layers().map(|layer| layer.net(&all)).sum();
        below.saturating_add_signed(net)
    }

    /// Bytes in use: of the layers, and of the newest checkpoint's pages with the superblocks, so
    /// it is never zero. Pages that only a copy or an unfinished checkpoint holds do not count.
    #[must_use]
    pub fn bytes_in_use(&self) -> u64 {
        let layers: u64 = self.layers().map(Memtable::bytes).sum();
        let used = self.file.named_units().map(|units| units + u64::from(SUPERBLOCK_UNITS));
        let units = used.unwrap_or(self.file.file_units().into());
        layers + units * UNIT_BYTES
    }

    /// Whether that is exact. Until the walk after a start has ended, the whole file counts.
    #[must_use]
    pub fn is_measured(&self) -> bool {
        self.allocator_scan.is_none()
    }

    /// Bytes of the layer that takes changes.
    #[must_use]
    pub fn active_bytes(&self) -> u64 {
        self.active.bytes()
    }

    /// Bytes of the page file and of the layers.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let layers: u64 = self.layers().map(Memtable::bytes).sum();
        layers + u64::from(self.file.file_units()) * UNIT_BYTES
    }

    // --- pages ----------------------------------------------------------------------------

    /// Asks for pages, the first of them above all, and says whether it was taken on: else it is
    /// to be asked for again when any read has ended.
    pub fn request_pages(&mut self, wanted: &[PageRef], out: &mut Vec<PageOp>) -> bool {
        let is_taken = self.file.wish_ahead(wanted);
        self.file.submit_pending(out);
        is_taken
    }

    /// The same for a scan that does not come back to them. They soon leave the cache again.
    pub fn borrow_pages(&mut self, wanted: &[PageRef], out: &mut Vec<PageOp>) -> bool {
        let are_taken: Vec<bool> = wanted.iter().map(|at| self.file.borrow_page(*at)).collect();
        self.file.submit_pending(out);
        are_taken.first() == Some(&true)
    }

    /// Says how the pages are read from now on.
    pub fn set_access(&mut self, access: PageAccess) {
        self.file.set_access(access);
    }

    /// Whether a page is in memory.
    #[must_use]
    pub fn holds(&self, at: PageRef) -> bool {
        crate::shard::pages::Pages::holds(&self.file, at)
    }

    /// Takes what a read brought.
    ///
    /// # Errors
    /// The read failed or the page is damaged: the member has to stop.
    pub fn on_read(
        &mut self,
        token: Token,
        result: Result<Bytes, DiskFault>,
        out: &mut Vec<PageOp>,
    ) -> Result<ReadOutcome, PageFault> {
        let read = self.file.on_read(token, result);
        self.file.submit_pending(out);
        read
    }

    /// See [`PageFile::defer_read`].
    pub fn defer_read(&mut self, token: Token, bytes: &Bytes) -> bool {
        self.file.defer_read(token, bytes)
    }

    /// Whether a read is deferred.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        self.file.has_deferred()
    }

    /// See [`PageFile::open_deferred`].
    pub fn open_deferred(
        &mut self,
        budget: &mut usize,
        out: &mut Vec<PageOp>,
    ) -> Option<Result<ReadOutcome, PageFault>> {
        let read = self.file.open_deferred(budget)?;
        self.file.submit_pending(out);
        Some(read)
    }

    /// Hands out the jobs that another thread may do.
    pub fn take_jobs(&mut self, out: &mut Vec<PageJob>) {
        self.file.take_jobs(out);
    }

    /// The last entry of the log that its newest durable checkpoint covers.
    #[must_use]
    pub fn checkpointed(&self) -> RaftIndex {
        self.file.newest().state.applied.index
    }

    /// The page file, for reading the newest checkpoint.
    #[must_use]
    pub fn into_file(self) -> PageFile {
        self.file
    }

    // --- within ---------------------------------------------------------------------------

    /// The layers, the newest first.
    fn layers(&self) -> impl Iterator<Item = &Memtable> {
        [Some(&self.active), self.frozen.as_ref().map(|frozen| &*frozen.table)]
            .into_iter()
            .flatten()
    }

    fn tree(&self, kind: TreeKind) -> TreeReader<'_> {
        TreeReader::new(kind, self.root(kind), &self.file)
    }

    fn root(&self, kind: TreeKind) -> Option<Root> {
        self.trees.of(kind)
    }

    /// Frees a slice of a layer that is merged. True if there is more of it.
    fn let_go(&mut self) -> bool {
        let Some(going) = self.going.last_mut() else { return false };
        if going.dismantle(LAYER_SLICE_RECORDS) {
            self.going.pop();
        }
        !self.going.is_empty()
    }
}
