//! A window of history for watchers that catch up.
//!
//! What the layers hold lies there version by version. What the trees hold is put together in
//! `history_scan`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Store;
use super::history_scan::HistoryScan;
use crate::base::change::{Change, HistoryFilter, HistoryWindow, Wanted, end_of, last_complete};
use crate::base::limits::{PAGES_AHEAD, STRETCH_CHANGES_MAX};
use crate::base::record::{KeyTransition, Record};
use crate::base::{ChangeId, Revision};
use crate::shard::memtable::Versions;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageAccess;
use crate::shard::tree::StoredVersion;

/// Changes that are as much work as to look up a version below the layers.
const LOOK_UP_COST: usize = 4;

/// What is asked for: the changes that a filter wants after a place and up to a revision, in order.
/// The shard has applied that revision.
///
/// A window ends early when it holds `bytes_max` of records or many changes were looked at;
/// `reached` says where. That is the end of a revision, unless the window would get twice as large.
/// Below the compact revision nothing is readable any more, so a change at the compact revision has
/// no previous version.
#[derive(Debug)]
pub struct HistoryCursor {
    ask: Ask,
    /// What changes of the layers replaced below them, as far as it was looked up.
    previous: BTreeMap<ChangeId, Option<Arc<Record>>>,
    /// What is gathered from the trees.
    gathered: Option<Box<HistoryScan>>,
}

#[derive(Debug)]
pub(super) struct Ask {
    pub(super) filter: Arc<HistoryFilter>,
    pub(super) after: ChangeId,
    pub(super) upto: Revision,
    pub(super) bytes_max: usize,
    /// Changes looked at in one slice.
    pub(super) changes_max: usize,
    /// See [`HistoryCursor::for_old_versions`].
    pub(super) wants_old_versions: bool,
}

impl Ask {
    /// No previous version is read below this revision.
    pub(super) fn floor(&self, store: &Store) -> Revision {
        if self.wants_old_versions { store.cut } else { store.floor }
    }
}

/// Where a window ends that has passed the change at `last`, if it does not take the one at `next`.
/// `fill` says how many times over it is full.
pub(super) fn early_end(fill: usize, last: ChangeId, next: ChangeId) -> Option<ChangeId> {
    match last.0 < next.0 {
        true => (fill >= 1).then_some(end_of(last.0)),
        false => (fill >= 2).then_some(last),
    }
}

impl HistoryCursor {
    /// Begins a window.
    #[must_use]
    pub fn new(
        filter: Arc<HistoryFilter>,
        after: ChangeId,
        upto: Revision,
        bytes_max: usize,
    ) -> HistoryCursor {
        let ask = Ask {
            filter,
            after,
            upto,
            bytes_max,
            changes_max: STRETCH_CHANGES_MAX,
            wants_old_versions: false,
        };
        HistoryCursor { ask, previous: BTreeMap::new(), gathered: None }
    }

    /// As many changes may be looked at in one slice.
    #[must_use]
    pub fn within(mut self, changes_max: usize) -> HistoryCursor {
        self.ask.changes_max = changes_max;
        self
    }

    /// The previous version of a change is then the one that it replaced, even within its revision,
    /// and even if a compaction has passed it. A change is left out of the window if `undo` tells
    /// all that by itself: see [`Self::take_stored_versions`].
    pub(super) fn for_old_versions(mut self) -> HistoryCursor {
        self.ask.wants_old_versions = true;
        self
    }

    /// The replaced versions and the tombstones of the changes that were left out, each with the
    /// place of its change. Some may lie beyond the window's end.
    pub(super) fn take_stored_versions(&mut self) -> Vec<(ChangeId, StoredVersion)> {
        self.gathered.as_mut().map(|scan| std::mem::take(&mut scan.stored)).unwrap_or_default()
    }

    /// How it reads pages. Changes in the layers need only the versions that they replace.
    #[must_use]
    pub fn access(&self, store: &Store) -> PageAccess {
        match self.first_revision() > store.tree_revision {
            true => PageAccess::Point,
            false => PageAccess::Scan,
        }
    }

    /// The first revision of which it reads changes.
    #[must_use]
    pub fn first_revision(&self) -> Revision {
        last_complete(self.ask.after).next()
    }

    /// Goes on for a slice. The window, once all that it needs is there.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; what was found until then is kept.
    pub fn step(&mut self, store: &Store) -> Result<Option<HistoryWindow>, ReadStop> {
        let after = self.ask.after;
        if end_of(self.ask.upto) <= after {
            return Ok(Some(HistoryWindow { reached: after, changes: Vec::new() }));
        }
        if self.gathered.is_some() || after < end_of(store.tree_revision) {
            let gathered = self.gathered.get_or_insert_with(|| Box::new(HistoryScan::new(after)));
            return gathered.step(store, &self.ask);
        }
        self.of_layers(store).map(Some)
    }

    // --- what the layers hold -------------------------------------------------------------

    fn of_layers(&mut self, store: &Store) -> Result<HistoryWindow, ReadStop> {
        let layers = [store.frozen.as_ref().map(|frozen| &*frozen.table), Some(&store.active)];
        let layers = layers.into_iter().flatten();
        let after = self.ask.after;
        if let Some(key) = self.ask.filter.as_single().cloned() {
            let versions = layers.filter_map(|layer| layer.versions_of(&key));
            let above = last_complete(after);
            let changes =
                versions.flat_map(|found| found.above(above).map(move |record| (record, found)));
            return self.collect(store, changes.filter(|(record, _)| record.at() > after));
        }
        self.collect(store, layers.flat_map(|layer| layer.history_after(after)))
    }

    fn collect<'a>(
        &mut self,
        store: &Store,
        changes: impl Iterator<Item = (&'a Arc<Record>, &'a Versions)>,
    ) -> Result<HistoryWindow, ReadStop> {
        let mut window = HistoryWindow { reached: end_of(self.ask.upto), changes: Vec::new() };
        let (mut bytes, mut work, mut last) = (0, 0, self.ask.after);
        let (mut pages, mut hits) = (Vec::new(), Vec::new());
        for (record, versions) in changes {
            if record.revision > self.ask.upto {
                break;
            }
            let fill = (bytes / self.ask.bytes_max.max(1)).max(work / self.ask.changes_max);
            if let Some(end) = early_end(fill, last, record.at()) {
                window.reached = end;
                break;
            }
            last = record.at();
            let wanted = self.ask.filter.wants(record.key(), record.at(), &mut hits);
            work += hits.len().max(1);
            let previous = match wanted {
                Wanted::No => continue,
                Wanted::Record => Ok(None),
                Wanted::WithPrevious => self.previous_of(store, record, versions, &mut work),
            };
            let previous = match previous {
                Ok(previous) => previous,
                Err(ReadStop::Wanted(missing)) => {
                    pages.extend(missing);
                    if pages.len() >= PAGES_AHEAD {
                        break;
                    }
                    None
                }
                Err(damaged) => return Err(damaged),
            };
            bytes += record.kv().len() + previous.as_ref().map_or(0, |one| one.kv().len());
            window.changes.push(Change { record: Arc::clone(record), previous });
        }
        if pages.is_empty() { Ok(window) } else { Err(ReadStop::Wanted(pages)) }
    }

    /// The key's version below a change's revision. A look-up adds to `work`.
    fn previous_of(
        &mut self,
        store: &Store,
        record: &Arc<Record>,
        versions: &Versions,
        work: &mut usize,
    ) -> Result<Option<Arc<Record>>, ReadStop> {
        let before = record.revision.before();
        if before < self.ask.floor(store) {
            return Ok(None);
        }
        let is_replaced = |it: &&Arc<Record>| self.ask.wants_old_versions && it.at() < record.at();
        let within = versions.above(before).take_while(is_replaced).last();
        if let Some(last) = within.or_else(|| versions.last_at(before)) {
            return Ok(Some(last).filter(|last| !last.is_tombstone()).cloned());
        }
        let is_first = versions.first().is_some_and(|first| first.at() == record.at());
        if is_first && record.turn() == KeyTransition::Created {
            return Ok(None);
        }
        *work += LOOK_UP_COST;
        if let Some(found) = self.previous.get(&record.at()) {
            return Ok(found.clone());
        }
        let found = store.at(record.key(), before)?;
        self.previous.insert(record.at(), found.clone());
        Ok(found)
    }
}
