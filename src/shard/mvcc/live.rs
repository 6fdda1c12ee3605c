//! All versions that are live at one revision, in portions of a bounded size. Snapshots read them.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::cursor::{Budget, CursorStep, RangeCursor};
use super::run::own;
use super::source::{AsOf, ReadStop, VersionSource};
use crate::base::Revision;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::shard::memtable::size_of_version;

/// Records in the order of their keys, and whether they are the last ones.
pub type Portion = (Vec<Arc<Record>>, bool);

/// How far the versions are read.
#[derive(Debug)]
pub struct LiveRecords {
    cursor: RangeCursor,
    records: Vec<Arc<Record>>,
    bytes: usize,
    bytes_max: usize,
}

impl LiveRecords {
    /// Of the keys after `after`. The last record of a portion may pass `bytes_max`.
    #[must_use]
    pub fn new(at: Revision, after: Option<Bytes>, bytes_max: usize) -> LiveRecords {
        let cursor = RangeCursor::new(KeyRange::all(), Direction::Ascending, AsOf::At(at));
        let cursor = after.into_iter().fold(cursor, RangeCursor::after);
        LiveRecords { cursor, records: Vec::new(), bytes: 0, bytes_max }
    }

    /// Goes on for a slice. Returns the next portion if that is complete.
    ///
    /// # Errors
    /// [`ReadStop`]. The records of this slice are kept.
    pub fn step(
        &mut self,
        source: &dyn VersionSource,
        budget: Budget,
    ) -> Result<Option<Portion>, ReadStop> {
        let LiveRecords { cursor, records, bytes, bytes_max } = self;
        // The budget is no bound: in a cold store each slice ends early, at a missing page.
        let step = cursor.step(source, budget, |record| {
            if bytes >= bytes_max {
                return ControlFlow::Break(());
            }
            *bytes += size_of_version(record) as usize;
            let mut record = Arc::clone(record);
            own(&mut record);
            records.push(record);
            ControlFlow::Continue(())
        })?;
        if step == CursorStep::Paused && bytes < bytes_max {
            return Ok(None);
        }
        *bytes = 0;
        Ok(Some((std::mem::take(records), step == CursorStep::Ended)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::PutFields;
    use crate::base::{LeaseId, Sub};
    use crate::shard::mvcc::source::{Content, CountState, PartialCount, VersionVisitor, Walk};

    /// Has the keys 1 to 100, and misses a page after each.
    struct ColdStore;

    impl VersionSource for ColdStore {
        fn walk(
            &self,
            _: &KeyRange,
            _: Direction,
            after: Option<&[u8]>,
            _: (AsOf, Content),
            visit: &mut VersionVisitor<'_>,
        ) -> Result<Walk, ReadStop> {
            let key = &[after.map_or(1, |key| key[0] + 1)];
            if key[0] > 100 {
                return Ok(Walk::Ended);
            }
            let (revision, sub, lease) = (Revision(2), Sub(0), LeaseId(0));
            let value = &[0; 1_000];
            let put = PutFields { key, value, revision, sub, create: revision, version: 1, lease };
            match visit(key, Some(&Arc::new(Record::put(put)))) {
                ControlFlow::Continue(()) => Err(ReadStop::Wanted(Vec::new())),
                ControlFlow::Break(()) => Ok(Walk::Broken),
            }
        }

        fn count_slice(
            &self,
            _: &KeyRange,
            _: AsOf,
            _: CountState,
            _: usize,
        ) -> Result<PartialCount, ReadStop> {
            Ok(PartialCount::Total(100))
        }

        fn counts_slower_than_walking(&self, _: &KeyRange, _: AsOf) -> bool {
            false
        }
    }

    #[test]
    fn portions_stay_small_although_every_slice_ends_at_a_missing_page() {
        let mut live = LiveRecords::new(Revision(2), None, 10_000);
        let (mut keys, mut has_more) = (Vec::new(), true);
        while has_more {
            if let Ok(Some((records, is_last))) = live.step(&ColdStore, Budget::UNBOUNDED) {
                assert!(records.len() <= 10, "{} records in one portion", records.len());
                keys.extend(records.iter().map(|record| record.key()[0]));
                has_more = !is_last;
            }
        }
        assert_eq!(keys, Vec::from_iter(1..=100));
    }
}
