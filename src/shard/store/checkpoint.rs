//! Checkpoints: the layer that is frozen goes into the trees, slice by slice.
//!
//! `current` first, in key order. What each change replaced comes along, and is kept until `undo`
//! takes it in revision order; then `values`, `leased` and `meta`. When the superblock with the new
//! roots is durable the layer is freed.

use std::sync::Arc;

use bytes::Bytes;

use super::allocator_scan::WorkError;
use super::separation::{Conversion, Separator};
use super::throttle::CheckpointProgress;
use super::undo_builder::UndoBuilder;
use super::{Frozen, Length, MetaChanges, Store, Trees};
use crate::base::format::StorageFormat;
use crate::base::limits::PAGE_TRIM_REST_MS;
use crate::base::{RaftIndex, Revision, Tick};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::memtable::Memtable;
use crate::shard::mvcc::source::{ReadStop, Walk};
use crate::shard::pages::{
    CheckpointState, HeldPages, PageCompletion, PageFault, PageOp, Roots, Separation,
};
use crate::shard::tree::{self, LeafValue, TreeChange, TreeKind, TreeMerge, ValueSweep};
use crate::shard::wal::ChainPoint;

/// New values stay in the cache while one is read for so many that are replaced.
const READ_SHARE_MIN: usize = 8;

/// How a checkpoint ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointEnd {
    /// Its roots are the newest.
    Durable {
        /// The log is needed only after this entry, as far as this shard is concerned.
        index: RaftIndex,
        /// Versions that a compaction left unneeded and that are gone with it.
        forgotten: u64,
        /// Bytes of the pages that it wrote.
        written: u64,
    },
    /// There was no space for a page. It begins again with [`Store::retry_checkpoint`].
    NoSpace,
}

type CheckpointChanges = Box<dyn Iterator<Item = TreeChange>>;

#[derive(Debug)]
pub(super) struct StoreCheckpoint {
    point: ChainPoint,
    stage: CheckpointStage,
    /// As far as it has come.
    trees: Trees,
    gathered: UndoBuilder,
    separator: Separator,
    conversion: Conversion,
    /// It has left leaves of `values` to clean, or deleted keys in `current`.
    has_garbage: bool,
    /// It cleans a leaf of `values` however little of it is unneeded.
    is_thorough: bool,
    cut: Revision,
    /// What `undo` and the layer held together.
    versions: u64,
    progress: CheckpointProgress,
}

#[derive(Debug)]
enum CheckpointStage {
    /// Waits for the file, or for another try.
    Due {
        is_held: bool,
    },
    /// Looks for large values of format 1.
    Converting,
    Merging(TreeKind, Box<TreeMerge<CheckpointChanges>>),
    /// Between `current` and `undo`: makes deltas.
    Encoding,
    /// Its pages and its superblock are on their way.
    Sealed,
}

impl StoreCheckpoint {
    /// Whether it waits for space on the disk.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.stage, CheckpointStage::Due { is_held: true })
    }

    /// It takes as little further memory as it can.
    pub(super) fn save_memory(&mut self) {
        self.gathered.stop_copying();
    }

    pub(super) fn progress(&self) -> CheckpointProgress {
        self.progress
    }
}

impl Store {
    /// Everything that was applied so far goes into the next checkpoint, and nothing that follows.
    pub fn freeze(&mut self, revision: Revision) {
        assert!(self.frozen.is_none(), "a layer was frozen after another one");
        let active = std::mem::replace(&mut self.active, Memtable::new(self.settings.seed));
        self.frozen = Some(Frozen {
            table: Arc::new(active),
            meta: std::mem::take(&mut self.meta),
            revision,
            compact: self.floor,
            format: self.format,
            large_bytes: std::mem::take(&mut self.large_bytes),
        });
    }

    /// Merges what is frozen: it is the state as of this entry.
    pub fn begin_checkpoint(&mut self, point: ChainPoint) {
        assert!(self.frozen.is_some(), "a checkpoint began of nothing");
        assert!(self.checkpoint.is_none(), "a checkpoint began within another one");
        self.checkpoint = Some(StoreCheckpoint {
            point,
            stage: CheckpointStage::Due { is_held: false },
            trees: self.trees,
            gathered: UndoBuilder::none(),
            separator: Separator::new(None, 0),
            conversion: Conversion::default(),
            has_garbage: false,
            is_thorough: false,
            cut: self.cut,
            versions: 0,
            progress: CheckpointProgress::default(),
        });
    }

    /// There may be space again for a checkpoint that found none.
    pub fn retry_checkpoint(&mut self) {
        if let Some(StoreCheckpoint { stage: CheckpointStage::Due { is_held }, .. }) =
            &mut self.checkpoint
        {
            *is_held = false;
        }
    }

    /// Keeps the pages of the last checkpoint that has ended in their places, and names them.
    pub fn hold_pages(&mut self) -> HeldPages {
        self.file.hold()
    }

    /// They are no longer needed.
    pub fn let_pages_go(&mut self) {
        self.file.let_go();
    }

    /// Whether a checkpoint is under way, or due.
    #[must_use]
    pub fn has_checkpoint(&self) -> bool {
        self.checkpoint.is_some()
    }

    /// A slice of background work. True if there is more of it now.
    ///
    /// # Errors
    /// A page that is missing, or a fault that the member does not survive.
    pub fn work(&mut self, now: Tick, out: &mut Vec<PageOp>) -> Result<bool, WorkError> {
        self.scrub(now)?;
        self.file.submit_pending(out);
        self.look_at_space(now);
        let mut more = self.scan_allocator_step()?;
        more |= self.let_go();
        if self.file.is_clearing() {
            self.file.submit_pending(out);
            more |= self.file.is_clearing();
        }
        if self.trim_due().is_some_and(|due| due <= now) {
            self.trim(now);
            self.file.submit_pending(out);
        }
        let budget = self.slice_bytes();
        let Some(mut checkpoint) = self.checkpoint.take() else { return Ok(more) };
        let stepped = self.checkpoint_step(&mut checkpoint, budget);
        self.checkpoint = Some(checkpoint);
        self.file.submit_pending(out);
        Ok(more | stepped?)
    }

    /// When the next piece of free space may be given back. A checkpoint is let pass, unless it
    /// waits for space itself.
    #[must_use]
    pub fn trim_due(&self) -> Option<Tick> {
        let is_free = self.checkpoint.as_ref().is_none_or(StoreCheckpoint::is_held);
        self.trim_at.filter(|_| is_free && self.file.is_idle())
    }

    /// When it has to be seen whether the file is to get shorter.
    #[must_use]
    pub fn shorten_due(&self) -> Option<Tick> {
        let loose_ms = self.settings.sizes.loose_ms;
        match self.length {
            Length::LooseSince(since) if self.file.is_idle() => Some(since.plus_ms(loose_ms)),
            _ => None,
        }
    }

    /// Whether a checkpoint is worthwhile because the file is much longer than it need be.
    #[must_use]
    pub fn wants_shortening(&self) -> bool {
        self.is_free() && self.length == Length::Shortening && self.file.wants_moving()
    }

    /// Whether a checkpoint is worthwhile because it would clean or convert large values.
    #[must_use]
    pub fn wants_sweep(&self) -> bool {
        let has_work = !self.is_tight && (self.has_garbage || self.is_converting());
        self.is_free() && (has_work || self.is_reclaiming())
    }

    /// The next checkpoints free all that the compactions so far have left unneeded, also where
    /// that means writing a nearly full page again.
    pub fn reclaim(&mut self) {
        self.reclaims = Some(self.cut);
    }

    /// Whether they have not finished that yet.
    #[must_use]
    pub fn is_reclaiming(&self) -> bool {
        self.reclaims.is_some()
    }

    fn is_free(&self) -> bool {
        self.frozen.is_none() && self.file.is_idle()
    }

    /// While a client asks for it, checkpoints shorten the file at once, and for less free space.
    pub fn set_defragmenting(&mut self, is_on: bool) {
        self.file.set_defragmenting(is_on);
        self.is_tight &= !is_on;

        self.has_garbage |= is_on && self.trees.values.is_some_and(|it| it.total.newest.0 > 0);
    }

    /// Whether no checkpoint is under way, and none would make the file shorter.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_free() && !self.file.wants_moving() && (!self.has_garbage || self.is_tight)
    }

    fn look_at_space(&mut self, now: Tick) {
        if !self.file.is_idle() {
            return;
        }
        let loose_ms = self.settings.sizes.loose_ms;
        self.length = match self.length {
            _ if !self.file.is_loose() => Length::Right,
            _ if self.file.is_defragmenting() => Length::Shortening,
            Length::Right => Length::LooseSince(now),
            Length::LooseSince(since) if since.plus_ms(loose_ms) <= now => Length::Shortening,
            same => same,
        };
    }

    /// Gives a piece of free space back; one within the file only if more of it is free than the
    /// next checkpoint takes.
    fn trim(&mut self, now: Tick) {
        let is_more = self.file.give_back(self.file.is_loose());
        self.trim_at = is_more.then(|| now.plus_ms(PAGE_TRIM_REST_MS));
    }

    fn checkpoint_step(
        &mut self,
        checkpoint: &mut StoreCheckpoint,
        budget: usize,
    ) -> Result<bool, WorkError> {
        match &mut checkpoint.stage {
            CheckpointStage::Due { is_held } => {
                if *is_held || !self.file.is_idle() {
                    return Ok(false);
                }
                self.begin_pages(checkpoint);
                Ok(true)
            }
            CheckpointStage::Converting => {
                let frozen = self.frozen.as_ref().expect("a checkpoint merges a layer");
                if let Some(walk) = checkpoint.conversion.step(self, &frozen.table, budget)? {
                    let state = checkpoint.separator.state.as_mut().expect("it has format 2");
                    state.is_converted = walk == Walk::Ended;
                    self.merge_next(checkpoint, TreeKind::Current);
                }
                Ok(true)
            }
            CheckpointStage::Merging(..) if !self.file.has_room() => Ok(false),
            CheckpointStage::Merging(..) => {
                Ok(self.merge_step(checkpoint, budget).map(|()| true)?)
            }
            CheckpointStage::Encoding => {
                let deltas = self.deltas.get_mut();
                match checkpoint.gathered.encode(budget, deltas) {
                    0 => self.merge_next(checkpoint, TreeKind::Undo),
                    passed => checkpoint.progress.count_encoded(passed),
                }
                Ok(true)
            }
            CheckpointStage::Sealed => Ok(false),
        }
    }

    fn begin_pages(&mut self, checkpoint: &mut StoreCheckpoint) {
        self.file.begin(self.length == Length::Shortening);
        checkpoint.trees = self.trees;
        (checkpoint.has_garbage, checkpoint.is_thorough) = (false, false);
        let frozen = self.frozen.as_ref().expect("a checkpoint merges a layer");
        // A member that starts from this checkpoint may not know of a later compaction yet.
        checkpoint.cut = self.cut.min(frozen.compact);
        let copy_bytes = usize::try_from(self.settings.memtable_bytes).unwrap_or(usize::MAX);
        checkpoint.gathered = UndoBuilder::new(&frozen.table, checkpoint.cut, copy_bytes);
        checkpoint.versions = undo_len(&self.trees) + frozen.table.version_count() as u64;
        let first = Separation { is_converted: self.trees.current.is_none(), ..Default::default() };
        let has_large_writes = frozen.format >= StorageFormat::LargeWrites;
        let state = Separation { has_large_writes, ..self.trees.separation.unwrap_or(first) };
        let state = Some(state).filter(|_| frozen.format >= StorageFormat::Separated);
        let large_bytes = state.map_or(0, |_| frozen.large_bytes);
        checkpoint.progress = CheckpointProgress::of_layer(&frozen.table, large_bytes);
        let cleaned_bytes = self.cleaned_bytes_max(checkpoint.cut, large_bytes);
        checkpoint.progress.add_cleaning(cleaned_bytes, self.may_postpone_cleaning(checkpoint.cut));
        checkpoint.separator = Separator::new(state, self.settings.sizes.separated_bytes_min);
        checkpoint.conversion = Conversion::after(self.converted.clone());
        match state.is_some_and(|state| !state.is_converted) && !self.is_tight {
            true => checkpoint.stage = CheckpointStage::Converting,
            false => self.merge_next(checkpoint, TreeKind::Current),
        }
    }

    /// The most that a checkpoint with so many bytes of new values will clean.
    fn cleaned_bytes_max(&self, cut: Revision, new_bytes: u64) -> u64 {
        if self.is_tight || !self.has_garbage && cut <= self.tree_cut {
            return 0;
        }
        let spare = self.settings.sizes.sweep_bytes as u64;
        let deleted = self.trees.current.filter(|root| root.total.oldest < cut);
        let marked = self.trees.values.filter(|root| root.total.newest.0 > 0);
        deleted.map_or(0, |root| spare.min(root.total.bytes))
            + marked.map_or(0, |root| (spare + 2 * new_bytes).min(2 * root.total.bytes))
    }

    /// Whether garbage may stay for the sake of writers. It may not if the space is asked for, or
    /// if it has outlasted a compaction: then it would pile up.
    fn may_postpone_cleaning(&self, cut: Revision) -> bool {
        let is_awaited = self.file.is_defragmenting() || self.is_reclaiming();
        !is_awaited && self.garbage_cut.is_none_or(|first| first == cut)
    }

    fn merge_step(
        &mut self,
        checkpoint: &mut StoreCheckpoint,
        budget: usize,
    ) -> Result<(), ReadStop> {
        let StoreCheckpoint { stage, gathered, separator, conversion, progress, .. } = checkpoint;
        let CheckpointStage::Merging(kind, merge) = stage else { return Ok(()) };
        if *kind == TreeKind::Undo {
            gathered.prepare_undo(self, budget)?;
        }
        if self.postpones_cleaning(*progress) {
            merge.stop_cleaning();
        }
        let (kind, deltas, mut wrong) = (*kind, self.deltas.get_mut(), None);
        let mut take = |change: &TreeChange, old: Option<Bytes>| match old {
            Some(old) if conversion.takes(&change.key) => {
                let converted = separator.convert(&old).inspect_err(|what| wrong = Some(*what));
                Some(converted.unwrap_or_else(|_| old.into()))
            }
            old => {
                progress.count(kind, change);
                match kind {
                    TreeKind::Current => gathered.take(change, old, (deltas, separator)),
                    _ => change.value.clone(),
                }
            }
        };
        let allowed_bytes = merge.cleans_bytes();
        let step = merge.step(&mut self.file, &mut take, budget);
        progress.count_cleaned(allowed_bytes - merge.cleans_bytes());
        self.mismatch = gathered.take_mismatch().or(self.mismatch);
        if let Some(what) = gathered.take_wrong().or(wrong) {
            return Err(self.damaged(TreeKind::Current, what));
        }
        match step.map_err(ReadStop::Damaged)? {
            tree::MergeStep::Paused => {}
            tree::MergeStep::Wanted(pages) => return Err(ReadStop::Wanted(pages)),
            tree::MergeStep::Done(root) => {
                assert!(kind != TreeKind::Undo || gathered.is_undo_taken(), "history was left out");
                let is_cleaned = matches!(kind, TreeKind::Current | TreeKind::Values);
                if let Some(root) = root.filter(|_| is_cleaned && merge.cleans_bytes() == 0) {
                    // The sums do not show the leaves that only a thorough sweep cleans.
                    checkpoint.has_garbage |=
                        checkpoint.is_thorough || root.total.oldest < checkpoint.cut;
                }
                *checkpoint.trees.at(kind) = root;
                match next_of(kind) {
                    Some(TreeKind::Undo) => checkpoint.stage = CheckpointStage::Encoding,
                    Some(next) => self.merge_next(checkpoint, next),
                    None => self.seal(checkpoint),
                }
            }
        }
        Ok(())
    }

    fn merge_next(&mut self, checkpoint: &mut StoreCheckpoint, kind: TreeKind) {
        let frozen = self.frozen.as_ref().expect("a checkpoint merges a layer");
        let StoreCheckpoint { gathered, separator, conversion, .. } = checkpoint;
        let mut sweep = ValueSweep::default();
        let changes: CheckpointChanges = match kind {
            TreeKind::Current => {
                Box::new(conversion.among(gathered.newest(&frozen.table, separator.bytes_min())))
            }
            TreeKind::Undo => Box::new(gathered.undo()),
            TreeKind::Values => {
                checkpoint.progress.begin_values(separator.appended_bytes as u64);
                let spare_bytes = Some(self.settings.sizes.sweep_bytes).filter(|_| !self.is_tight);
                let appended;
                (appended, sweep) = separator.take(spare_bytes);
                checkpoint.is_thorough = self.file.is_defragmenting() || self.is_reclaiming();
                sweep.is_thorough = checkpoint.is_thorough;
                sweep.are_unread = self.values_read.take() < sweep.replaced.len() / READ_SHARE_MIN;
                Box::new(appended.into_iter())
            }
            TreeKind::Leased => Box::new(changes_of(gathered.take_leased())),
            TreeKind::Meta => Box::new(changes_of(frozen.meta.clone())),
        };
        let kind_of = (kind, self.settings.sizes);
        let mut merge = TreeMerge::new(kind_of, self.root(kind), checkpoint.cut, changes);
        merge.sweep(sweep);
        if kind == TreeKind::Current && !self.is_tight {
            merge.limit_purge(self.settings.sizes.sweep_bytes);
        }
        if kind == TreeKind::Undo && checkpoint.cut > self.tree_cut {
            merge.forget_replaced();
        }
        checkpoint.stage = CheckpointStage::Merging(kind, Box::new(merge));
    }

    fn seal(&mut self, checkpoint: &mut StoreCheckpoint) {
        let frozen = self.frozen.as_ref().expect("a checkpoint merges a layer");
        checkpoint.trees.separation = checkpoint.separator.state;
        let Trees { current, undo, leased, meta, values, separation } = checkpoint.trees;
        let stored = |root: Option<tree::Root>| root.map(|root| root.stored());
        self.file.seal(CheckpointState {
            applied: checkpoint.point,
            revision: frozen.revision,
            compact_revision: frozen.compact,
            roots: Roots {
                current: stored(current),
                undo: stored(undo),
                leased: stored(leased),
                meta: stored(meta),
                values: stored(values),
                separation,
            },
        });
        checkpoint.stage = CheckpointStage::Sealed;
    }

    /// Takes the answer to an operation of the page file that is no read.
    ///
    /// # Errors
    /// It failed: the member has to stop.
    pub fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<PageOp>,
    ) -> Result<Option<CheckpointEnd>, PageFault> {
        let done = self.file.on_done(token, result, out)?;
        let ended = match done {
            PageCompletion::Worked => None,
            PageCompletion::Durable { written } => {
                let checkpoint = self.checkpoint.take().expect("a checkpoint that ends is there");
                let frozen = self.frozen.take().expect("a checkpoint merges a layer");
                self.trees = checkpoint.trees;
                self.tree_cut = checkpoint.cut;
                (self.converted, self.has_garbage) =
                    (checkpoint.conversion.after, checkpoint.has_garbage);
                self.garbage_cut =
                    self.garbage_cut.or(Some(checkpoint.cut)).filter(|_| self.has_garbage);
                let is_clean = checkpoint.is_thorough && (!self.has_garbage || self.is_tight);
                self.reclaims.take_if(|cut| is_clean && *cut <= checkpoint.cut);
                self.trim_at = Some(Tick(0));
                self.restart_scrub();
                self.tree_revision = frozen.revision;
                self.prune_replaced_hashes();
                self.going.extend(Arc::try_unwrap(frozen.table));
                let forgotten = checkpoint.versions.saturating_sub(undo_len(&self.trees));
                Some(CheckpointEnd::Durable { index: checkpoint.point.index, forgotten, written })
            }
            PageCompletion::NoSpace => {
                (self.trim_at, self.is_tight) = (Some(Tick(0)), true);
                let checkpoint = self.checkpoint.as_mut();
                checkpoint.expect("a checkpoint that ends is there").stage =
                    CheckpointStage::Due { is_held: true };
                Some(CheckpointEnd::NoSpace)
            }
        };
        self.file.submit_pending(out);
        Ok(ended)
    }
}

fn undo_len(trees: &Trees) -> u64 {
    trees.undo.map_or(0, |root| root.total.live)
}

/// The tree that is merged after this one.
fn next_of(kind: TreeKind) -> Option<TreeKind> {
    match kind {
        TreeKind::Current => Some(TreeKind::Undo),
        TreeKind::Undo => Some(TreeKind::Values),
        TreeKind::Values => Some(TreeKind::Leased),
        TreeKind::Leased => Some(TreeKind::Meta),
        TreeKind::Meta => None,
    }
}

fn changes_of(map: MetaChanges) -> impl Iterator<Item = TreeChange> {
    map.into_iter().map(|(key, value)| TreeChange { key, value: value.map(LeafValue::from) })
}
