//! How a checkpoint and writers keep step.
//!
//! While a layer is merged the next one fills, and were it full before the merge has ended writers
//! would stand still until then. So both go by how far the next layer is *ahead*: the part of it
//! that is full, less a share of the part of the old one that is merged. No clock has a say.
//!
//! For the checkpoint that share is three quarters: its work spreads over most of the time in which
//! the next layer fills. The log counts as well, since a start has to read it: the part of it that
//! makes the next checkpoint due.
//!
//! | ahead | the checkpoint |
//! |---|---|
//! | nothing | rests between two slices |
//! | up to a quarter | rests the less the further, soon much less: so it finds its pace early |
//! | more | does not rest, and takes longer slices |
//!
//! For writers the share is a half. Where the next layer is a half ahead they wait for slices that
//! make room, which there is to the brim in the end. The checkpoint does not rest by then.
//!
//! After a compaction, **cleaning** old leaves can be most of a checkpoint's work. It shortens the
//! rests, so the checkpoint hurries to make time for it. But writers do not wait for it: when they
//! have less than a quarter of a layer left, later checkpoints get the remaining leaves. If those
//! have not caught up by the next compaction, writers keep step with the cleaning too.

use super::Store;
use super::checkpoint::StoreCheckpoint;
use crate::base::limits::{CHECKPOINT_SLICE_BYTES, SLICE_PAUSE_NS};
use crate::shard::memtable::Memtable;
use crate::shard::tree::{LeafValue, TreeChange, TreeKind};

/// The same while the next layer is far ahead.
const CHECKPOINT_HURRIED_SLICE_BYTES: usize = 128 << 10;
/// How far a layer is ahead of the merge of the one before it, in thousandths of itself, when that
/// rests no more.
const CHECKPOINT_HURRY_PERMILLE: u64 = 250;
/// How full a layer is, in thousandths, when the merge of the one before it ends, beside how far it
/// was ahead. No more than that: a write that waits must not find a checkpoint at rest.
const CHECKPOINT_PACE_PERMILLE: u64 = 750;
/// How far a layer is ahead when writers wait.
const CHECKPOINT_AHEAD_PERMILLE: u64 = 500;
/// Cleaning is postponed when writers have less room than one part in so many of a layer.
const CLEANING_ROOM_SHARE: u64 = 4;
/// The part of a layer that critical writes may take beyond that.
const RESERVE_SHARE: u64 = 8;
/// Steps of a checkpoint that the merge of one key counts as, beside the two of each version.
const CHECKPOINT_KEY_STEPS: usize = 8;
/// Bytes of a large value that count as a step.
const CHECKPOINT_STEP_BYTES: u64 = 256;

/// How far a checkpoint has come: steps made, of how many. A step is a change of which a delta was
/// tried, or one that went into `undo`. A key that went into `current` is several: where keys are
/// far apart a leaf is read and written for each.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CheckpointProgress {
    merged: u64,
    due: u64,
    /// Bytes of the large values that are not merged yet.
    value_bytes: u64,
    /// The same steps for old leaves. It is not known in advance whether all of them are needed.
    cleaned: u64,
    cleaning_due: u64,
    may_postpone_cleaning: bool,
}

impl CheckpointProgress {
    /// Of a layer of which nothing is merged yet, with so many bytes of values to separate.
    pub(super) fn of_layer(table: &Memtable, large_bytes: u64) -> CheckpointProgress {
        let keys = table.key_count() * CHECKPOINT_KEY_STEPS;
        let due = (keys + 2 * table.version_count()) as u64 + large_bytes / CHECKPOINT_STEP_BYTES;
        CheckpointProgress { due, ..CheckpointProgress::default() }
    }

    /// The checkpoint also cleans up to so many bytes of old leaves.
    pub(super) fn add_cleaning(&mut self, bytes: u64, may_postpone: bool) {
        self.cleaning_due = bytes / CHECKPOINT_STEP_BYTES;
        self.may_postpone_cleaning = may_postpone;
    }

    /// The merge of `values` begins, with so many bytes to append.
    pub(super) fn begin_values(&mut self, bytes: u64) {
        self.value_bytes = bytes;
    }

    /// So many bytes of old leaves were cleaned.
    pub(super) fn count_cleaned(&mut self, bytes: usize) {
        self.cleaned = self.cleaning_due.min(self.cleaned + bytes as u64 / CHECKPOINT_STEP_BYTES);
    }

    /// A change went into a tree. What `leased` and `meta` take is little.
    pub(super) fn count(&mut self, kind: TreeKind, change: &TreeChange) {
        match kind {
            TreeKind::Current => self.merged += CHECKPOINT_KEY_STEPS as u64,
            TreeKind::Undo => self.merged += 1,
            TreeKind::Values => {
                // New values come last, so nothing else is left.
                let bytes = change.value.as_ref().map_or(0, LeafValue::len);
                self.value_bytes = self.value_bytes.saturating_sub(bytes as u64);
                let left = self.value_bytes / CHECKPOINT_STEP_BYTES;
                self.merged = self.merged.max(self.due.saturating_sub(left));
                self.cleaned = self.cleaning_due;
            }
            TreeKind::Leased | TreeKind::Meta => {
                (self.merged, self.cleaned) = (self.due, self.cleaning_due);
            }
        }
    }

    /// Deltas of so many changes were tried.
    pub(super) fn count_encoded(&mut self, changes: usize) {
        self.merged += changes as u64;
    }

    /// The share of `whole` that is done.
    fn of(self, whole: u64) -> u64 {
        let (done, due) = (self.merged.min(self.due) + self.cleaned, self.due + self.cleaning_due);
        let share = u128::from(whole) * u128::from(done);
        u64::try_from(share / u128::from(due.max(1))).expect("a part of it")
    }

    /// The progress of the work that writers wait for.
    fn awaited(self) -> CheckpointProgress {
        match self.may_postpone_cleaning {
            true => CheckpointProgress { cleaned: 0, cleaning_due: 0, ..self },
            false => self,
        }
    }
}

impl Store {
    /// Whether the layer that takes changes has its share of memory, and a checkpoint is due.
    #[must_use]
    pub fn wants_checkpoint(&self) -> bool {
        self.active.bytes() >= self.layer_bytes()
    }

    /// Whether something more may be evaluated beside so many bytes in flight. A checkpoint that
    /// waits for space on the disk is not waited for: what frees space has to go on.
    #[must_use]
    pub fn has_room(&self, in_flight: u64) -> bool {
        self.has_room_beyond(in_flight, 0)
    }

    /// The same for critical writes, which may go a little further.
    #[must_use]
    pub fn has_reserve(&self, in_flight: u64) -> bool {
        self.has_room_beyond(in_flight, self.layer_bytes() / RESERVE_SHARE)
    }

    /// Whether the layer is far beyond its share. No throttle holds back what another member
    /// evaluates, so this member takes no more entries until the checkpoint has ended.
    #[must_use]
    pub fn is_overfull(&self) -> bool {
        self.is_merging() && self.active.bytes() >= self.layer_bytes() / 2 * 3
    }

    fn is_merging(&self) -> bool {
        self.frozen.is_some() && !self.checkpoint.as_ref().is_some_and(StoreCheckpoint::is_held)
    }

    fn has_room_beyond(&self, in_flight: u64, reserve: u64) -> bool {
        !self.is_merging() || self.active.bytes() + in_flight < self.room(self.progress()) + reserve
    }

    /// Bytes that the next layer may have when the checkpoint has come so far.
    fn room(&self, progress: CheckpointProgress) -> u64 {
        let layer = self.layer_bytes();
        let ahead = layer / 1000 * CHECKPOINT_AHEAD_PERMILLE;
        ahead + progress.awaited().of(layer - ahead)
    }

    /// Whether a checkpoint that has come so far has to stop cleaning, or writers would soon wait.
    pub(super) fn postpones_cleaning(&self, progress: CheckpointProgress) -> bool {
        let wanted = self.active.bytes() + self.layer_bytes() / CLEANING_ROOM_SHARE;
        progress.may_postpone_cleaning && wanted >= self.room(progress)
    }

    /// What a checkpoint rests after a slice of its work, of `most`. What is too short for a core
    /// to come to rest is nothing.
    #[must_use]
    pub fn pause_ns(&self, most: u64) -> u64 {
        let left = CHECKPOINT_HURRY_PERMILLE.saturating_sub(self.ahead_permille());
        let pause_ns = most * left.pow(3) / CHECKPOINT_HURRY_PERMILLE.pow(3);
        if pause_ns < SLICE_PAUSE_NS { 0 } else { pause_ns }
    }

    /// Bytes of the next slice.
    pub(super) fn slice_bytes(&self) -> usize {
        match self.ahead_permille() < CHECKPOINT_HURRY_PERMILLE {
            true => CHECKPOINT_SLICE_BYTES,
            false => CHECKPOINT_HURRIED_SLICE_BYTES,
        }
    }

    /// Takes how far the log is ahead of the checkpoint under way, in thousandths of what makes one
    /// due though the layer has room.
    pub fn set_log_ahead(&mut self, permille: u64) {
        self.log_ahead = permille;
    }

    /// How far the next layer, or else the log after it, is ahead of the merge.
    fn ahead_permille(&self) -> u64 {
        let filled = self.active.bytes().saturating_mul(1000) / self.layer_bytes().max(1);
        let filled = filled.max(self.log_ahead);
        // Cleaning that makes no room for writers must not earn a rest either.
        let (all, awaited) = (self.progress(), self.progress().awaited());
        let pace = all.of(CHECKPOINT_PACE_PERMILLE).min(awaited.of(CHECKPOINT_PACE_PERMILLE));
        filled.saturating_sub(pace)
    }

    pub(super) fn layer_bytes(&self) -> u64 {
        self.settings.memtable_bytes / 3
    }

    fn progress(&self) -> CheckpointProgress {
        self.checkpoint.as_ref().map_or_else(CheckpointProgress::default, StoreCheckpoint::progress)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use crate::base::prng::Prng;
    use crate::base::record::{PutFields, Record};
    use crate::base::{LeaseId, Revision, Sub};
    use crate::shard::store::tests::Paged;

    const MOST: u64 = 1_000_000;

    /// Puts `count` keys of their own, from revision `first` on.
    fn put(paged: &mut Paged, first: i64, count: i64) {
        for revision in first..first + count {
            let record = Record::put(PutFields {
                key: format!("{:08}", revision * 7_919 % 1_000_003).as_bytes(),
                value: &[7; 400],
                revision: Revision(revision),
                sub: Sub(0),
                create: Revision(revision),
                version: 1,
                lease: LeaseId::NONE,
            });
            paged.store.apply(Arc::new(record));
        }
    }

    #[test]
    fn the_next_layer_fills_by_half_and_then_in_step_with_the_merge() {
        let mut paged = Paged::new(3, 8 << 20);
        put(&mut paged, 2, 2_000);
        let layer = paged.store.active.bytes();
        paged.store.settings.memtable_bytes = 3 * layer;
        assert!(
            paged.store.wants_checkpoint() && paged.store.has_room(layer),
            "no checkpoint lags"
        );
        paged.begin(Revision(2_001));
        assert_eq!(paged.store.pause_ns(MOST), MOST);
        let (mut revision, mut rests, mut prng) = (2_002, Vec::new(), Prng::new(4));
        // Writers that take all the room there is.
        while paged.store.has_checkpoint() {
            while paged.store.has_room(0) && revision < 6_000 {
                put(&mut paged, revision, 1);
                revision += 1;
            }
            rests.push((paged.store.active.bytes() * 100 / layer, paged.store.pause_ns(MOST)));
            paged.work(&mut prng);
        }
        assert!(rests.iter().all(|(_, rest)| *rest == 0), "who is waited for does not rest");
        let fills: Vec<u64> = rests.iter().map(|(fill, _)| *fill).collect();
        assert!(fills.is_sorted() && fills[0] == 50 && fills.last() >= Some(&99), "{fills:?}");
        let steps: BTreeSet<u64> = fills.iter().copied().collect();
        assert!(steps.len() >= 6, "a quarter of the layer a slice, and less: {fills:?}");
    }

    #[test]
    fn a_checkpoint_pauses_if_nothing_waits_for_it() {
        let mut paged = Paged::new(3, 8 << 20);
        put(&mut paged, 2, 2_000);
        paged.store.settings.memtable_bytes = 3 * paged.store.active.bytes();
        paged.begin(Revision(2_001));
        let mut prng = Prng::new(4);
        put(&mut paged, 2_002, 250);
        let begun = paged.store.pause_ns(MOST);
        assert!((64_000..216_000).contains(&begun), "half of a quarter ahead, cubed: {begun}");
        while paged.store.has_checkpoint() {
            assert!(paged.store.has_room(0) && paged.store.pause_ns(MOST) >= begun);
            paged.work(&mut prng);
        }
        // The log after it gets longer as well.
        paged.begin(Revision(2_251));
        assert!(paged.store.pause_ns(MOST) > 0);
        paged.store.set_log_ahead(250);
        assert_eq!(paged.store.pause_ns(MOST), 0);
    }
}
