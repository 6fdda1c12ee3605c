//! What watchers that catch up ask a shard for, and what they get.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::prng::Prng;
use super::range::KeyRange;
use super::record::Record;
use super::watcher_index::WatcherIndex;
use super::{ChangeId, Revision, Sub};

/// One change of a key and what it replaced.
#[derive(Clone, Debug)]
pub struct Change {
    /// The version that the change made.
    pub record: Arc<Record>,
    /// The key's version below the change's revision; none if it did not exist then, was compacted
    /// away, or was not asked for.
    pub previous: Option<Arc<Record>>,
}

/// A shard's changes in a window of history, by revision and sub.
#[derive(Clone, Debug, Default)]
pub struct HistoryWindow {
    /// All changes up to and including this place are here. It may lie within a large revision.
    pub reached: ChangeId,
    /// The changes.
    pub changes: Vec<Change>,
}

/// The place after all changes of a revision.
#[must_use]
pub fn end_of(revision: Revision) -> ChangeId {
    (revision, Sub(u32::MAX))
}

/// The place just before a change.
#[must_use]
pub fn just_before((revision, sub): ChangeId) -> ChangeId {
    sub.0.checked_sub(1).map_or(end_of(revision.before()), |sub| (revision, Sub(sub)))
}

/// The last revision that is complete at a place.
#[must_use]
pub fn last_complete(place: ChangeId) -> Revision {
    if place == end_of(place.0) { place.0 } else { place.0.before() }
}

/// How much of a change a reader of history wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// Nothing.
    No,
    /// The version that the change made.
    Record,
    /// That, and the version before it.
    WithPrevious,
}

/// The changes that a group of watchers wants. If it wants a change, it also wants all later
/// changes of that key.
#[derive(Debug)]
pub struct HistoryFilter {
    /// Each range once. There is at least one.
    ranges: Vec<WantedRange>,
    /// Positions in `ranges`, if there are several.
    index: Option<WatcherIndex>,
}

#[derive(Debug)]
struct WantedRange {
    range: KeyRange,
    /// Records are wanted after the first place, and previous versions after the second.
    after: [ChangeId; 2],
}

impl WantedRange {
    fn wants(&self, at: ChangeId) -> Wanted {
        match self.after.map(|after| at > after) {
            [_, true] => Wanted::WithPrevious,
            [true, false] => Wanted::Record,
            [false, false] => Wanted::No,
        }
    }
}

impl HistoryFilter {
    /// For all changes of one range.
    #[must_use]
    pub fn of(range: &KeyRange, with_previous: bool) -> Arc<HistoryFilter> {
        HistoryFilter::for_watchers([(range, end_of(Revision(-1)), with_previous)], 0)
    }

    /// For one or more watchers. Each has a range, the place that it has reached, and whether it
    /// wants previous versions. The seed keeps clients from choosing keys that slow the filter.
    #[must_use]
    pub fn for_watchers<'a>(
        watchers: impl IntoIterator<Item = (&'a KeyRange, ChangeId, bool)>,
        seed: u64,
    ) -> Arc<HistoryFilter> {
        let never = end_of(Revision(i64::MAX));
        let mut distinct: BTreeMap<&KeyRange, [ChangeId; 2]> = BTreeMap::new();
        for (range, seen, with_previous) in watchers {
            let after = distinct.entry(range).or_insert([never; 2]);
            after[0] = after[0].min(seen);
            if with_previous {
                after[1] = after[1].min(seen);
            }
        }
        assert!(!distinct.is_empty(), "a filter for no watcher");
        let index = (distinct.len() > 1).then(|| {
            let mut index = WatcherIndex::new(Prng::new(seed));
            distinct.keys().enumerate().for_each(|(number, range)| index.insert(range, number));
            index
        });
        let ranges = distinct.into_iter();
        let ranges = ranges.map(|(range, after)| WantedRange { range: range.clone(), after });
        Arc::new(HistoryFilter { ranges: ranges.collect(), index })
    }

    /// The lowest of its ranges.
    #[must_use]
    pub fn first_range(&self) -> &KeyRange {
        &self.ranges[0].range
    }

    /// The key, if it has only one.
    #[must_use]
    pub fn as_single(&self) -> Option<&bytes::Bytes> {
        self.first_range().as_single().filter(|_| self.index.is_none())
    }

    /// What is wanted of a change. Afterwards `hits` has an entry for each range that was looked
    /// at, which is a measure of the work.
    pub fn wants(&self, key: &[u8], at: ChangeId, hits: &mut Vec<usize>) -> Wanted {
        hits.clear();
        match &self.index {
            Some(index) => index.stab(key, hits),
            None => hits.extend(self.first_range().contains(key).then_some(0)),
        }
        hits.iter().map(|hit| self.ranges[*hit].wants(at)).max().unwrap_or(Wanted::No)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_wants_no_more_than_its_watchers() {
        let (all, a) = (KeyRange::of_prefix("k".into()), KeyRange::single("ka".into()));
        let after = |revision| end_of(Revision(revision));
        let watchers = [(&all, after(5), false), (&a, after(2), false), (&a, after(7), true)];
        let filter = HistoryFilter::for_watchers(watchers, 1);
        for (key, revision, expected) in [
            ("ka", 2, Wanted::No),
            ("ka", 3, Wanted::Record),
            ("ka", 7, Wanted::Record),
            ("ka", 8, Wanted::WithPrevious),
            ("kb", 5, Wanted::No),
            ("kb", 8, Wanted::Record),
            ("l", 8, Wanted::No),
        ] {
            let found = filter.wants(key.as_bytes(), (Revision(revision), Sub(0)), &mut Vec::new());
            assert_eq!(found, expected, "{key} at {revision}");
        }
    }
}
