//! Storage format 2: what is read and written for large values, and when their space returns.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::Paged;
use crate::base::change::{HistoryFilter, HistoryWindow, end_of};
use crate::base::format::StorageFormat;
use crate::base::prng::Prng;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::source::{AsOf, Content, VersionSource};
use crate::shard::store::{HistoryCursor, LivePortion, LiveRecords, OldVersionCursor, ValueCursor};

const KEYS: u64 = 300;
const VALUE_BYTES: u64 = 5_000;

/// A shard of values that do not compress, and the newest version of each key.
struct Pods {
    shard: Paged,
    newest: Vec<Option<Arc<Record>>>,
    revision: Revision,
    prng: Prng,
}

impl Pods {
    fn new(format: StorageFormat) -> Pods {
        let (shard, newest) = (Paged::new(1, 400 << 10), vec![None; KEYS as usize]);
        let mut pods = Pods { shard, newest, revision: Revision(1), prng: Prng::new(1) };
        pods.shard.store.upgrade(format);
        (0..KEYS).for_each(|number| pods.put(number));
        pods.checkpoint();
        pods
    }

    fn put(&mut self, number: u64) {
        self.revision = self.revision.next();
        let words = (0..VALUE_BYTES / 8).flat_map(|_| self.prng.next_u64().to_le_bytes());
        let (value, before) = (words.collect::<Vec<u8>>(), &mut self.newest[number as usize]);
        let record = Arc::new(Record::put(PutFields {
            key: format!("/registry/pods/{number:06}").as_bytes(),
            value: &value,
            revision: self.revision,
            sub: Sub(0),
            create: before.as_ref().map_or(self.revision, |before| before.create),
            version: before.as_ref().map_or(1, |before| before.version + 1),
            lease: LeaseId::NONE,
        }));
        *before = Some(Arc::clone(&record));
        self.shard.store.apply(record);
    }

    fn delete(&mut self, number: u64) {
        self.revision = self.revision.next();
        let before = self.newest[number as usize].take().expect("a live key");
        self.shard.store.apply(Arc::new(Record::tombstone(before.key(), self.revision, Sub(0))));
    }

    fn compact(&mut self, at: Revision) {
        self.shard.store.compact(at);
        self.shard.store.cut(at);
    }

    /// One checkpoint, and those that it leaves work for. Returns how many there were.
    fn checkpoint(&mut self) -> usize {
        for count in 1..100 {
            self.shard.checkpoint(self.revision);
            if !self.shard.store.wants_sweep() {
                return count;
            }
        }
        panic!("checkpoints without end");
    }

    /// One checkpoint, beside a writer that fills the next layer within so many slices. Returns the
    /// number of slices, and in how many of them the writer had no room.
    fn checkpoint_beside_writer(&mut self, layer_slices: u64) -> (u64, u64) {
        const LAYER: u64 = 40 * VALUE_BYTES;
        self.shard.store.settings.memtable_bytes = 3 * LAYER;
        self.shard.begin(self.revision);
        let (mut slices, mut waits) = (0, 0);
        while self.shard.store.has_checkpoint() {
            let is_behind =
                |pods: &Pods| pods.shard.store.active_bytes() < LAYER * slices / layer_slices;
            while is_behind(self) && self.shard.store.has_room(0) {
                self.put(0);
            }
            waits += u64::from(is_behind(self));
            let is_resting = self.shard.store.pause_ns(u64::from(u32::MAX)) > 0;
            assert!(!(is_behind(self) && is_resting), "it rests while the writer waits");
            slices += 1;
            self.shard.work(&mut self.prng);
            while !self.shard.pending.is_empty() {
                self.shard.finish(0);
            }
        }
        while self.shard.work(&mut self.prng) {}
        (slices, waits)
    }

    /// Lists all keys at a revision. Returns them, and the bytes that were read for that.
    fn list(&mut self, at: Revision, content: Content) -> (Vec<Arc<Record>>, u64) {
        let (mut found, before) = (Vec::<Arc<Record>>::new(), self.shard.read_bytes);
        self.shard.read(|store| {
            let (after, wanted) =
                (found.last().map(|last| last.key_bytes()), (AsOf::At(at), content));
            store.walk(
                &KeyRange::all(),
                Direction::Ascending,
                after.as_deref(),
                wanted,
                &mut |_, live| {
                    found.extend(live.cloned());
                    ControlFlow::Continue(())
                },
            )
        });
        (found, self.shard.read_bytes - before)
    }

    fn check(&mut self, at: Revision, expected: &[Option<Arc<Record>>]) {
        let (found, _) = self.list(at, Content::Values);
        assert!(found.iter().map(|it| it.log()).eq(expected.iter().flatten().map(|it| it.log())));
    }

    /// Reads all that `live` finds. Returns its portions, and the bytes that were read for that.
    fn portions(&mut self, mut live: LiveRecords) -> (Vec<LivePortion>, u64) {
        let (mut portions, before) = (Vec::<LivePortion>::new(), self.shard.read_bytes);
        while portions.last().is_none_or(|last| last.more_after.is_some()) {
            portions.extend(self.shard.read(|store| live.step(store, Budget::UNBOUNDED)));
        }
        (portions, self.shard.read_bytes - before)
    }

    /// The space in use, in percent of the live values.
    fn space(&self) -> u64 {
        let live = self.newest.iter().flatten().count() as u64;
        self.shard.store.bytes_in_use() * 100 / (live * VALUE_BYTES)
    }
}

#[test]
fn a_value_is_written_once_and_keys_are_listed_without_it() {
    let mut pods = Pods::new(StorageFormat::Separated);
    let (filled, first, before) = (pods.revision, pods.newest.clone(), pods.shard.written_bytes);
    (0..KEYS).step_by(5).for_each(|number| pods.put(number));
    pods.checkpoint();
    let written = pods.shard.written_bytes - before;
    assert!(written < KEYS / 5 * VALUE_BYTES * 5 / 4, "{written} B");
    for at in [filled, pods.revision] {
        let (keys, read) = pods.list(at, Content::Keys);
        assert!(keys.len() as u64 == KEYS && read < 4 * VALUE_BYTES, "{read} B");
    }
    pods.check(filled, &first);
    pods.check(pods.revision, &pods.newest.clone());
}

#[test]
fn new_values_stay_in_the_cache_only_while_values_are_read() {
    for is_read in [false, true] {
        let mut pods = Pods::new(StorageFormat::Separated);
        for _ in 0..if is_read { KEYS / 10 } else { 0 } {
            pods.shard.read(|store| store.newest(b"/registry/pods/000299"));
        }
        (0..KEYS / 10).for_each(|number| pods.put(number));
        pods.checkpoint();
        let newest = pods.shard.store.newest(b"/registry/pods/000001");
        assert_eq!(newest.is_ok(), is_read);
    }
}

#[test]
fn space_stays_level_under_updates_and_history_stays_readable() {
    let mut pods = Pods::new(StorageFormat::Separated);
    pods.shard.store.settings.sizes.sweep_bytes = 100_000;
    let mut kept = (pods.revision, pods.newest.clone());
    for round in 0..30 {
        for _ in 0..KEYS / 4 {
            let number = pods.prng.below(KEYS);
            pods.put(number);
        }
        pods.compact(kept.0);
        pods.checkpoint();
        pods.check(kept.0, &kept.1);
        assert!(pods.space() < 260, "round {round}: {} %", pods.space());
        kept = (pods.revision, pods.newest.clone());
    }
}

/// A store in which a compaction has just made two thirds of each leaf unneeded.
fn compacted(format: StorageFormat) -> Pods {
    let mut pods = Pods::new(format);
    (0..KEYS).filter(|number| number % 3 > 0).for_each(|number| pods.delete(number));
    pods.put(0);
    pods.checkpoint();
    pods.compact(pods.revision);
    pods.put(0);
    pods
}

#[test]
fn writers_do_not_wait_for_the_cleaning_after_a_compaction() {
    let mut idle = compacted(StorageFormat::Separated);
    let (slices, _) = idle.checkpoint_beside_writer(u64::MAX);
    assert!(!idle.shard.store.wants_sweep(), "without writers it cleans all leaves");

    let mut busy = compacted(StorageFormat::Separated);
    let (_, waits) = busy.checkpoint_beside_writer(slices / 2);
    assert_eq!(waits, 0);
    assert!(busy.shard.store.wants_sweep(), "the other leaves are not forgotten");
    busy.checkpoint();
    assert!(busy.space() < 150, "{} %", busy.space());
    busy.check(busy.revision, &busy.newest.clone());
}

#[test]
fn a_checkpoint_that_has_postponed_its_cleaning_does_not_rest_while_writers_wait() {
    let mut pods = compacted(StorageFormat::Separated);
    (0..40).for_each(|number| pods.put(number));
    let (_, waits) = pods.checkpoint_beside_writer(1);
    assert!(waits > 0 && pods.shard.store.wants_sweep());
}

#[test]
fn fast_writers_also_postpone_the_purge_of_deleted_keys() {
    let mut pods = compacted(StorageFormat::Inline);
    let cut = pods.shard.store.cut;
    let is_purged = |pods: &Pods| pods.shard.store.trees.current.unwrap().total.oldest >= cut;
    pods.checkpoint_beside_writer(1);
    assert!(!is_purged(&pods) && pods.shard.store.wants_sweep());
    pods.checkpoint();
    assert!(is_purged(&pods));
}

#[test]
fn fast_writers_postpone_the_cleaning_only_until_the_next_compaction() {
    let mut pods = compacted(StorageFormat::Separated);
    for _ in 0..3 {
        pods.checkpoint_beside_writer(1);
        assert!(pods.space() > 250, "{} %", pods.space());
    }
    pods.compact(pods.revision);
    pods.checkpoint_beside_writer(1);
    assert!(pods.space() < 150, "{} %", pods.space());
    pods.checkpoint_beside_writer(1);
    assert!(!pods.shard.store.wants_sweep(), "no garbage is left, although the writer is ahead");
}

#[test]
fn writers_get_their_room_in_step_with_cleaning_that_the_quota_needs() {
    const LAYER: u64 = 100 << 20;
    let mut pods = compacted(StorageFormat::Separated);
    pods.shard.store.reclaim();
    pods.shard.store.settings.memtable_bytes = 3 * LAYER;
    pods.shard.begin(pods.revision);
    let mut rooms = Vec::new();
    while pods.shard.store.has_checkpoint() {
        let store = &pods.shard.store;
        rooms.push((0..100).take_while(|percent| store.has_room(LAYER / 100 * percent)).count());
        pods.shard.work(&mut pods.prng);
    }
    rooms.dedup();
    assert!(rooms.is_sorted() && rooms.len() > 15, "{rooms:?}");
}

#[test]
fn deleted_keys_in_all_leaves_are_dropped_by_several_checkpoints() {
    let mut pods = Pods::new(StorageFormat::Inline);
    pods.shard.store.settings.sizes.sweep_bytes = 200_000;
    (0..KEYS).step_by(2).for_each(|number| pods.delete(number));
    assert_eq!(pods.checkpoint(), 1);
    pods.put(1);
    pods.compact(pods.revision);
    assert!(pods.checkpoint() > 2);
    assert!(pods.shard.store.trees.current.is_some_and(|it| it.total.oldest > pods.revision));
}

#[test]
fn a_defragmentation_frees_what_a_compaction_leaves_in_full_leaves() {
    let mut pods = Pods::new(StorageFormat::Separated);
    (0..KEYS).step_by(3).for_each(|number| pods.delete(number));
    pods.compact(pods.revision);
    pods.checkpoint();
    assert!(pods.space() > 150, "{} %", pods.space());
    pods.shard.store.set_defragmenting(true);
    assert!(!pods.shard.store.is_short());
    pods.checkpoint();
    assert!(pods.space() < 112, "{} %", pods.space());
    pods.check(pods.revision, &pods.newest.clone());
}

#[test]
fn a_store_of_format_1_is_converted_by_stretches_while_it_changes() {
    let mut pods = Pods::new(StorageFormat::Inline);
    let (filled, first) = (pods.revision, pods.newest.clone());
    assert!(pods.list(filled, Content::Keys).1 > KEYS * VALUE_BYTES / 2);
    assert!(!pods.shard.store.is_converting());
    pods.shard.store.settings.sizes.sweep_bytes = 400_000;
    pods.shard.store.upgrade(StorageFormat::Separated);
    (0..KEYS).step_by(7).for_each(|number| pods.put(number));
    assert!(pods.shard.store.is_converting() && pods.checkpoint() > 5);
    assert!(!pods.shard.store.is_converting());
    pods.check(filled, &first);
    pods.check(pods.revision, &pods.newest.clone());
    assert!(pods.list(pods.revision, Content::Keys).1 < KEYS * VALUE_BYTES / 8);
}

#[test]
fn history_from_the_compact_revision_passes_a_put_that_this_revision_deleted() {
    for format in [StorageFormat::Inline, StorageFormat::Separated] {
        let mut pods = Pods::new(format);
        pods.put(7);
        let (put, at) = (pods.newest[7].take().expect("a live key"), pods.revision);
        pods.shard.store.apply(Arc::new(Record::tombstone(put.key(), at, Sub(1))));
        pods.compact(at);
        pods.checkpoint();
        let all = HistoryFilter::of(&KeyRange::all(), true);
        let mut cursor = HistoryCursor::new(all, end_of(at.before()), at, 1 << 20);
        let window = pods.shard.read(|store| cursor.step(store)).expect("one slice is enough");
        let changes = window.changes.iter().map(|it| (it.record.at(), it.record.is_tombstone()));
        assert_eq!(changes.collect::<Vec<_>>(), [((at, Sub(1)), true)]);
    }
}

#[test]
fn a_window_of_the_layers_looks_up_few_previous_versions() {
    let mut pods = Pods::new(StorageFormat::Separated);
    let filled = pods.revision;
    (0..KEYS).for_each(|number| pods.put(number));
    let all = HistoryFilter::of(&KeyRange::all(), true);
    let cursor = HistoryCursor::new(all, end_of(filled), pods.revision, usize::MAX);
    let mut cursor = cursor.within(500);
    let window = pods.shard.read(|store| cursor.step(store)).expect("one slice is enough");
    assert_eq!(window.changes.len(), 100);
    assert!(window.changes.iter().all(|change| change.previous.is_some()));
    assert_eq!(window.changes.last().map(|change| change.record.revision), Some(window.reached.0));
}

#[test]
fn portions_stay_small_although_slices_end_at_missing_pages() {
    let mut pods = Pods::new(StorageFormat::Separated);
    let (portions, _) = pods.portions(LiveRecords::new(pods.revision, None, 200_000));
    assert!(portions.iter().all(|portion| portion.records.len() <= 40));
    let found = portions.iter().flat_map(|portion| &portion.records).map(|it| it.log());
    assert!(found.eq(pods.newest.iter().flatten().map(|it| it.log())));
}

#[test]
fn large_values_are_found_unread_and_then_read_once_although_they_are_replaced() {
    let mut pods = Pods::new(StorageFormat::Separated);
    for step in [3, 5] {
        (0..KEYS).step_by(step).for_each(|number| pods.put(number));
        pods.checkpoint();
    }
    let (at, mut expected) = (pods.revision, Vec::from_iter(pods.newest.iter().flatten().cloned()));
    (0..KEYS).step_by(7).for_each(|number| pods.put(number));
    pods.checkpoint();
    let (portions, read) = pods.portions(LiveRecords::new(at, None, 10_000).without_large_values());
    assert!(read < 10 * VALUE_BYTES && portions.iter().all(|it| it.records.is_empty()), "{read} B");

    (0..KEYS).step_by(2).for_each(|number| pods.put(number));
    pods.compact(at);
    pods.checkpoint();
    let mut large = Vec::from_iter(portions.into_iter().flat_map(|portion| portion.large));
    large.sort_by_key(|large| large.value.number);
    let (mut cursor, before) = (ValueCursor::new(large), pods.shard.read_bytes);
    let mut slices = std::iter::repeat_with(|| pods.shard.read(|store| cursor.step(store, 20_000)));
    let found = slices.find_map(|versions| versions).expect("the slices end");
    expected.sort_by_key(|record| record.at());
    assert!(found.iter().map(|it| it.log()).eq(expected.iter().map(|it| it.log())));
    let read = pods.shard.read_bytes - before;
    assert!(read < 2 * KEYS * VALUE_BYTES, "{read} B");
}

/// All windows of the newest revision, and the bytes that were read for them.
fn windows_of_last_revision(pods: &mut Pods, with_previous: bool) -> (Vec<HistoryWindow>, u64) {
    let (mut windows, before) = (Vec::<HistoryWindow>::new(), pods.shard.read_bytes);
    let mut after = end_of(pods.revision.before());
    while after < end_of(pods.revision) {
        let all = HistoryFilter::of(&KeyRange::all(), with_previous);
        let mut cursor = HistoryCursor::new(all, after, pods.revision, 50_000).within(10);
        let window = loop {
            if let Some(window) = pods.shard.read(|store| cursor.step(store)) {
                break window;
            }
        };
        after = window.reached;
        windows.push(window);
    }
    (windows, pods.shard.read_bytes - before)
}

#[test]
fn a_large_delete_is_read_in_small_windows_and_without_values_unless_they_are_wanted() {
    let mut pods = Pods::new(StorageFormat::Separated);
    let deleted: Vec<_> = pods.newest.iter().flatten().cloned().collect();
    // The delete also takes a key that its own revision has put.
    pods.put(299);
    for (sub, before) in (1..).zip(&deleted) {
        pods.shard.store.apply(Arc::new(Record::tombstone(before.key(), pods.revision, Sub(sub))));
    }
    for is_in_trees in [false, true] {
        if is_in_trees {
            pods.checkpoint();
        }
        for with_previous in [false, true] {
            let (windows, read) = windows_of_last_revision(&mut pods, with_previous);
            assert!(windows.iter().all(|window| window.changes.len() <= 80));
            assert!(with_previous || read < KEYS * VALUE_BYTES / 10, "{read} B");
            let changes: Vec<_> = windows.iter().flat_map(|window| &window.changes).collect();
            assert_eq!(changes[0].record.log(), pods.newest[299].as_ref().expect("the put").log());
            let previous = changes[1..].iter().map(|it| it.previous.as_ref().map(|it| it.log()));
            assert!(previous.eq(deleted.iter().map(|it| with_previous.then(|| it.log()))));
        }
    }
}

#[test]
fn old_versions_are_found_without_reading_their_values() {
    let mut pods = Pods::new(StorageFormat::Separated);
    let (compact, replaced) = (pods.revision, pods.newest.clone());
    pods.compact(compact);
    pods.delete(0);
    (1..KEYS).for_each(|number| pods.put(number));
    pods.checkpoint();
    // A later compaction waits for the snapshot, and takes nothing from it.
    pods.shard.store.compact(pods.revision);
    let (mut after, before) = (end_of(compact.before()), pods.shard.read_bytes);
    let (mut records, mut large) = (Vec::new(), Vec::new());
    while after < end_of(pods.revision) {
        let all = HistoryFilter::of(&KeyRange::all(), true);
        let history = HistoryCursor::new(all, after, pods.revision, 50_000).within(10);
        let mut cursor = OldVersionCursor::new(history, compact);
        let steps = std::iter::repeat_with(|| pods.shard.read(|store| cursor.step(store)));
        let old = steps.flatten().next().expect("a window");
        after = old.reached;
        records.extend(old.portion.records);
        large.extend(old.portion.large);
    }
    assert!(matches!(&records[..], [only] if only.is_tombstone()));
    assert!(large.iter().map(|it| it.at).eq(replaced.iter().flatten().map(|it| it.at())));
    assert!(pods.shard.read_bytes - before < KEYS * VALUE_BYTES / 10);
}
