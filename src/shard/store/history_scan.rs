//! The part of a window that the trees hold.
//!
//! `undo` names each change and leads from what it made to what it replaced, and what a change made
//! is what the next change of its key replaced, or for the last one the key's version as of the
//! end of the window. So the changes are gathered, the keys' versions as of the end are found, and
//! from there the changes are gone through backwards. All of it in slices.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use super::history_window::{Ask, early_end};
use super::values::ReadAhead;
use crate::base::change::{Change, HistoryWindow, Wanted, end_of};
use crate::base::limits::PAGES_AHEAD;
use crate::base::record::{KeyTransition, Malformed, Record};
use crate::base::{ChangeId, Revision};
use crate::shard::mvcc::source::{ReadStop, Walk};
use crate::shard::pages::PageRef;
use crate::shard::tree::{Delta, Replaced, StoredVersion, TreeKind, UndoRecord};

/// Slices of changes that a window takes from the trees; then it ends early.
const STRETCH_SLICES_MAX: usize = 4;
/// What a change takes of memory beside its keys and values.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// Changes after a window that are looked through for one key rather than to read the pages of
/// its own: a few milliseconds' worth of either.
const LOOK_THROUGH_PER_KEY: usize = 256;
/// What a delta takes of memory beside its bytes.
const DELTA_OVERHEAD_BYTES: usize = 128;
/// Changes that are as much work as to look a version up, or to make one from its delta.
const VERSION_COST: usize = 8;
/// Bytes of a version that are as much work to copy as a change is to look at.
const CHANGE_COST_BYTES: usize = 128;
const LEADS_NOWHERE: Malformed = Malformed("a delta after which no version stands");

/// Changes that the trees hold, as far as they were passed.
#[derive(Debug)]
pub(super) struct HistoryScan {
    stage: ScanStage,
    reached: ChangeId,
    /// Where the window ends; set when all changes are here.
    end: ChangeId,
    seen: usize,
    bytes: usize,
    /// Those that are not rebuilt yet.
    changes: Vec<Gathered>,
    /// Keys that are live at the end, and whose version there is not known yet.
    open: BTreeSet<Bytes>,
    /// The version of each key as of the end, as far as it was looked up; then, as of the change
    /// that is reached backwards.
    versions: BTreeMap<Bytes, Option<Arc<Record>>>,
    /// Bytes that further versions may have; with none left the window has to be shorter.
    versions_left: usize,
    beyond: HistoryTail,
    /// From the end.
    rebuilt: Vec<Change>,
    /// Old versions that `undo` tells by itself, by the place of the change that ended them.
    pub(super) stored: Vec<(ChangeId, StoredVersion)>,
}

#[derive(Debug)]
struct Gathered {
    place: ChangeId,
    /// Without the version that it replaced, if nothing needs that.
    undone: UndoRecord,
    with_previous: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanStage {
    Passing,
    LookingThrough,
    LookingUp,
    Unrolling,
    Done,
}

/// The changes after the end of the window that were scanned so far.
#[derive(Debug, Default)]
struct HistoryTail {
    reached: ChangeId,
    /// So many more have to be looked at, and so many bytes of deltas kept. After that, the keys
    /// that are left are looked up one by one.
    changes_left: usize,
    bytes_left: usize,
    /// All that the trees hold were looked at, up to this revision.
    complete: Option<Revision>,
    /// The deltas of each key whose next whole version was not met yet, oldest first.
    deltas: BTreeMap<Bytes, Vec<Delta>>,
    /// How many of these belong to the revision within which the window ends.
    deltas_within: BTreeMap<Bytes, usize>,
    /// The next whole version of open keys, where its value has to be looked up, and the revision
    /// that replaced it.
    separated: BTreeMap<Bytes, (StoredVersion, Revision)>,
}

impl HistoryScan {
    /// Of the changes after a place.
    pub(super) fn new(after: ChangeId) -> HistoryScan {
        HistoryScan {
            stage: ScanStage::Passing,
            reached: after,
            end: after,
            seen: 0,
            bytes: 0,
            changes: Vec::new(),
            open: BTreeSet::new(),
            versions: BTreeMap::new(),
            versions_left: usize::MAX,
            beyond: HistoryTail::default(),
            rebuilt: Vec::new(),
            stored: Vec::new(),
        }
    }

    /// A slice of work; the window when it is all there.
    pub(super) fn step(
        &mut self,
        store: &Store,
        ask: &Ask,
    ) -> Result<Option<HistoryWindow>, ReadStop> {
        let mut left = ask.changes_max;
        while left > 0 {
            let (is_done, next) = match self.stage {
                ScanStage::Passing => {
                    (self.pass(store, ask, &mut left)?, ScanStage::LookingThrough)
                }
                ScanStage::LookingThrough => {
                    (self.look_through(store, &mut left)?, ScanStage::LookingUp)
                }
                ScanStage::LookingUp => (self.look_up(store, &mut left)?, ScanStage::Unrolling),
                ScanStage::Unrolling => (self.unroll(store, ask, &mut left)?, ScanStage::Done),
                ScanStage::Done => return Ok(Some(self.finish(ask.floor(store)))),
            };
            if is_done {
                self.stage = next;
            }
            if self.versions_left == 0 {
                self.shorten(store, ask);
            }
        }
        Ok(None)
    }

    /// Gathers changes. True when all are here.
    fn pass(&mut self, store: &Store, ask: &Ask, left: &mut usize) -> Result<bool, ReadStop> {
        let (mut end, mut is_paused, mut hits) = (None, false, Vec::new());
        let after = self.reached;
        let usual = store.usual_bytes();
        let walked = store.walk_undo(after, &mut |place, undone| {
            if place.0 > ask.upto {
                return ControlFlow::Break(());
            }
            let by_changes = self.seen / (ask.changes_max * STRETCH_SLICES_MAX);
            let fill = by_changes.max(self.bytes / ask.bytes_max.max(1));
            end = early_end(fill, self.reached, place);
            is_paused = end.is_none() && *left == 0;
            if end.is_some() || is_paused {
                return ControlFlow::Break(());
            }
            let wanted = ask.filter.wants(&undone.key, place, &mut hits);
            *left = left.saturating_sub(hits.len().max(1));
            self.reached = place;
            self.seen += 1;
            let is_delta = matches!(undone.replaced, Replaced::Delta(_));
            if ask.wants_old_versions && !is_delta && !self.open.contains(&undone.key) {
                let bytes = self.keep_stored(place, undone);
                *left = left.saturating_sub(bytes / CHANGE_COST_BYTES);
                self.bytes += bytes;
            } else if wanted != Wanted::No {
                self.gather(place, undone, wanted == Wanted::WithPrevious, usual);
            }
            ControlFlow::Continue(())
        })?;
        if is_paused {
            return Ok(false);
        }
        self.end = match (end, walked) {
            (Some(end), _) => end,
            (None, Walk::Broken) => end_of(ask.upto),
            (None, Walk::Ended) => end_of(ask.upto.min(store.tree_revision)),
        };
        self.open_keys(store, ask);
        Ok(true)
    }

    /// Keeps what a change has replaced, and its tombstone. Returns their bytes in memory.
    fn keep_stored(&mut self, place: ChangeId, undone: UndoRecord) -> usize {
        let first = self.stored.len();
        if undone.turn == KeyTransition::Deleted {
            self.stored.push((place, Record::tombstone(&undone.key, place.0, place.1).into()));
        }
        if let Replaced::Whole { version, .. } = undone.replaced
            && !version.record.is_tombstone()
        {
            self.stored.push((place, StoredVersion { record: version.record.copied(), ..version }));
        }
        self.stored[first..].iter().map(|(_, version)| version.record.log().len()).sum()
    }

    /// Takes a change into the window. A new key's version is expected to have `usual` bytes.
    fn gather(&mut self, place: ChangeId, undone: UndoRecord, with_previous: bool, usual: usize) {
        let made = match undone.turn {
            KeyTransition::Created => usual,
            KeyTransition::Updated => undone.replaced_bytes(),
            KeyTransition::Deleted => 0,
        };
        // What it replaced is also what the key's change before it in the window has made.
        let undone = match with_previous || self.open.contains(&undone.key) {
            true => undone.copied(),
            false => UndoRecord { replaced: Replaced::Nothing, ..undone }.copied(),
        };
        self.bytes += made.max(undone.key.len()) + undone.replaced_bytes() + CHANGE_OVERHEAD_BYTES;
        match undone.turn {
            KeyTransition::Deleted => self.open.remove(&undone.key),
            _ => self.open.insert(undone.key.clone()),
        };
        self.changes.push(Gathered { place, undone, with_previous });
    }

    /// Begins to find the versions of the open keys, once the end is known.
    fn open_keys(&mut self, store: &Store, ask: &Ask) {
        (self.versions, self.versions_left) = (BTreeMap::new(), 2 * ask.bytes_max.max(1));
        self.beyond = HistoryTail {
            reached: self.end,
            changes_left: store.changes_to_look_through(self.open.len(), ask.changes_max),
            bytes_left: 2 * ask.bytes_max,
            ..HistoryTail::default()
        };
    }

    /// How large a new key is shows only when it is looked up. If the versions come to more than
    /// they may, the window ends earlier, at most half as long unless it is of one revision, and
    /// they are looked up again.
    fn shorten(&mut self, store: &Store, ask: &Ask) {
        let keys = self.versions.len() + self.open.len();
        let fitting = self.changes.len() * self.versions.len() / (2 * keys).max(1);
        let revisions = |upto: Revision| self.changes.partition_point(|it| it.place.0 < upto);
        let last = self.changes[fitting].place.0;
        let left = Some(revisions(last)).filter(|left| *left > 0);
        let left = left.unwrap_or_else(|| revisions(last.next()));
        if left == self.changes.len() {
            self.versions_left = usize::MAX;
            return;
        }
        self.changes.truncate(left);
        self.end = end_of(self.changes[left - 1].place.0);
        self.open.clear();
        for Gathered { undone, .. } in &self.changes {
            match undone.turn {
                KeyTransition::Deleted => self.open.remove(&undone.key),
                _ => self.open.insert(undone.key.clone()),
            };
        }
        self.stage = ScanStage::LookingThrough;
        self.open_keys(store, ask);
    }

    /// Looks through the changes after the end, up to the next whole version of each key. True
    /// when no more of them must be read.
    fn look_through(&mut self, store: &Store, left: &mut usize) -> Result<bool, ReadStop> {
        let HistoryScan { open, versions, versions_left, beyond, end, .. } = self;
        let mut wrong = None;
        let mut is_paused = false;
        let after = beyond.reached;
        let walked = store.walk_undo(after, &mut |place, undone| {
            let is_all_met = open.len() == beyond.separated.len();
            // Keys can be looked up only as of whole revisions.
            let is_within = place.0 == end.0;
            if is_all_met || !is_within && (beyond.changes_left == 0 || beyond.bytes_left == 0) {
                return ControlFlow::Break(());
            }
            if *left == 0 || *versions_left == 0 {
                is_paused = true;
                return ControlFlow::Break(());
            }
            *left -= 1;
            beyond.changes_left = beyond.changes_left.saturating_sub(1);
            beyond.reached = place;
            if !open.contains(&undone.key) || beyond.separated.contains_key(&undone.key) {
                return ControlFlow::Continue(());
            }
            let UndoRecord { key, replaced, .. } = undone.copied();
            let whole = match replaced {
                Replaced::Delta(delta) => {
                    let bytes = key.len() + delta.frame.len() + DELTA_OVERHEAD_BYTES;
                    beyond.bytes_left = beyond.bytes_left.saturating_sub(bytes);
                    if is_within {
                        *beyond.deltas_within.entry(key.clone()).or_default() += 1;
                    }
                    beyond.deltas.entry(key).or_default().push(delta);
                    return ControlFlow::Continue(());
                }
                Replaced::Whole { version, .. } if version.separated.is_some() => {
                    beyond.separated.insert(key, (version, place.0));
                    return ControlFlow::Continue(());
                }
                Replaced::Whole { version, .. } => Some(version.record),
                Replaced::Nothing => None,
            };
            open.remove(&key);
            let deltas = beyond.deltas.remove(&key).unwrap_or_default();
            *left = left.saturating_sub(deltas.len() * VERSION_COST);
            match store.unroll(whole, &deltas) {
                Ok(version) => {
                    charge(version.as_ref(), versions_left, left);
                    versions.insert(key, version);
                    ControlFlow::Continue(())
                }
                Err(stop) => {
                    wrong = Some(stop);
                    ControlFlow::Break(())
                }
            }
        })?;
        if walked == Walk::Ended {
            beyond.complete = Some(store.tree_revision);
        }
        wrong.map_or(Ok(!is_paused), Err)
    }

    /// Looks up what the changes after the end did not tell: from the newest version below the
    /// layers, if they were all looked through, else key by key. True when nothing is left.
    fn look_up(&mut self, store: &Store, left: &mut usize) -> Result<bool, ReadStop> {
        let HistoryScan { open, versions, versions_left, beyond, end, .. } = self;
        // A checkpoint may have ended since.
        let is_complete = beyond.complete == Some(store.tree_revision);
        let mut wanted: Vec<PageRef> = Vec::new();
        let mut found = Vec::new();
        for key in open.iter() {
            if *left == 0 || *versions_left == 0 {
                break;
            }
            let deltas = beyond.deltas.get(key).map_or(&[][..], |deltas| deltas);
            *left = left.saturating_sub((1 + deltas.len()) * VERSION_COST);
            let version = match beyond.separated.get(key) {
                Some((_, replaced_at)) if *replaced_at <= store.cut => Ok(None),
                Some((whole, _)) => store.load(whole).and_then(|it| store.unroll(Some(it), deltas)),
                None if is_complete => store.below(key).and_then(|it| store.unroll(it, deltas)),
                None => store.at(key, end.0).and_then(|it| match beyond.deltas_within.get(key) {
                    Some(within) => store.unroll(it.as_deref().cloned(), &deltas[..*within]),
                    None => Ok(it),
                }),
            };
            match version {
                Ok(version) => {
                    charge(version.as_ref(), versions_left, left);
                    found.push((key.clone(), version));
                }
                Err(ReadStop::Wanted(pages)) => wanted.extend(pages),
                Err(damaged) => return Err(damaged),
            }
            if wanted.len() >= PAGES_AHEAD {
                break;
            }
        }
        for (key, version) in found {
            open.remove(&key);
            versions.insert(key, version);
        }
        if !wanted.is_empty() {
            return Err(ReadStop::Wanted(wanted));
        }
        if open.is_empty() {
            self.beyond = HistoryTail::default();
        }
        Ok(self.open.is_empty())
    }

    /// Goes through the changes from the end: what a change made is what is there after it. True
    /// when the first one is reached.
    fn unroll(&mut self, store: &Store, ask: &Ask, left: &mut usize) -> Result<bool, ReadStop> {
        while let Some(Gathered { place, undone, with_previous }) = self.changes.last() {
            if *left == 0 {
                return Ok(false);
            }
            *left = left.saturating_sub(VERSION_COST + undone.replaced_bytes() / CHANGE_COST_BYTES);
            let whole = match &undone.replaced {
                // No read sees what a change at the cut has replaced, so its value may be gone.
                Replaced::Whole { version, .. }
                    if version.separated.is_none() || place.0 > store.cut =>
                {
                    Some(store.load(version).map_err(|stop| self.read_ahead(store, stop))?)
                }
                _ => None,
            };
            let there = self.versions.get(&undone.key).cloned().flatten();
            let record = match undone.turn {
                KeyTransition::Deleted => {
                    Arc::new(Record::tombstone(&undone.key, place.0, place.1))
                }
                // Its own revision deleted the key again, and the compaction has dropped the put.
                _ if there.is_none() && place.0 <= store.cut => {
                    self.changes.pop();
                    continue;
                }
                _ => there.filter(|there| there.at() == *place).ok_or_else(|| {
                    store.damaged(TreeKind::Undo, Malformed("a change that no version belongs to"))
                })?,
            };
            let replaced = match &undone.replaced {
                Replaced::Nothing | Replaced::Whole { .. } => whole,
                Replaced::Delta(delta) => Some(store.expand(delta, &record)?),
            };
            let is_repeated = replaced.as_ref().is_some_and(|one| one.revision == place.0);
            let replaced = replaced.filter(|one| !one.is_tombstone()).map(Arc::new);
            let previous = match *with_previous && place.0.before() >= ask.floor(store) {
                // Two changes of a key in one revision have the same previous version.
                true if is_repeated && !ask.wants_old_versions => {
                    store.at(&undone.key, place.0.before())?
                }
                true => replaced.clone(),
                false => None,
            };
            match replaced {
                Some(_) => self.versions.insert(undone.key.clone(), replaced),
                None => self.versions.remove(&undone.key),
            };
            self.rebuilt.push(Change { record, previous });
            self.changes.pop();
        }
        Ok(true)
    }

    /// Adds the pages of the values that the next changes have replaced.
    fn read_ahead(&self, store: &Store, stop: ReadStop) -> ReadStop {
        let ReadStop::Wanted(pages) = stop else { return stop };
        let mut ahead = ReadAhead::new(store);
        self.changes.iter().rev().all(|next| match &next.undone.replaced {
            Replaced::Whole { version, .. } => ahead.add(version.separated),
            Replaced::Nothing | Replaced::Delta(_) => ahead.add(None),
        });
        ahead.stop(store, pages)
    }

    fn finish(&mut self, floor: Revision) -> HistoryWindow {
        let mut changes = std::mem::take(&mut self.rebuilt);
        changes.reverse();
        // A compaction may have come meanwhile.
        for change in changes.iter_mut().filter(|one| one.record.revision.before() < floor) {
            change.previous = None;
        }
        HistoryWindow { reached: self.end, changes }
    }
}

/// Takes a version's bytes off what further ones may have, and off the slice's work.
fn charge(version: Option<&Arc<Record>>, versions_left: &mut usize, left: &mut usize) {
    let bytes = version.map_or(0, |version| version.kv().len());
    *versions_left = versions_left.saturating_sub(bytes);
    *left = left.saturating_sub(bytes / CHANGE_COST_BYTES);
}

impl Store {
    /// What a live key has on the average, in the trees.
    fn usual_bytes(&self) -> usize {
        let total = self.trees.current.map(|root| root.total);
        total.map_or(0, |total| (total.bytes / total.live.max(1)) as usize)
    }

    /// How many changes after a window have to be looked through for the versions of so many keys,
    /// before each is looked up by itself. What lies in memory is looked up soon; what has to be
    /// read is better read in order.
    fn changes_to_look_through(&self, keys: usize, changes_max: usize) -> usize {
        let history = self.trees.undo.map_or(0, |root| root.total.bytes);
        match history < self.file.cache_stats().target_bytes as u64 / 2 {
            true => changes_max,
            false => changes_max.max(keys.saturating_mul(LOOK_THROUGH_PER_KEY)),
        }
    }

    /// From a version that the last of some deltas starts from to the one that the first leads to.
    fn unroll(
        &self,
        newest: Option<Record>,
        deltas: &[Delta],
    ) -> Result<Option<Arc<Record>>, ReadStop> {
        let mut version = newest.filter(|newest| !newest.is_tombstone());
        for delta in deltas.iter().rev() {
            let next = version.ok_or_else(|| self.damaged(TreeKind::Undo, LEADS_NOWHERE))?;
            version = Some(self.expand(delta, &next)?);
        }
        Ok(version.map(Arc::new))
    }
}
