//! A shard's state with its writes in flight over it: what evaluation reads.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use crate::base::range::{Direction, KeyRange, RangeEnd};
use crate::base::record::Record;
use crate::shard::mvcc::source::{
    AsOf, Content, CountState, PartialCount, ReadStop, VersionSource, VersionVisitor, Walk,
};

/// The state with writes in flight over it.
#[derive(Clone, Copy, Debug)]
pub struct Overlaid<'a> {
    /// What is applied.
    pub store: &'a Store,
    /// The newest version in flight of each key that has one, tombstones included. All are
    /// newer than anything applied.
    pub overlay: &'a BTreeMap<Bytes, Arc<Record>>,
}

impl<'a> Overlaid<'a> {
    /// The newest version of `key`, if it is live.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn newest(&self, key: &[u8]) -> Result<Option<Arc<Record>>, ReadStop> {
        match self.overlay.get(key) {
            Some(record) => Ok(live(record).cloned()),
            None => self.store.newest(key),
        }
    }

    /// The writes in flight to keys of `range`, in key order.
    pub fn in_flight(&self, range: &KeyRange) -> impl Iterator<Item = &'a Arc<Record>> + use<'a> {
        self.over(range, Direction::Ascending, None).map(|(_, record)| record)
    }

    /// Live keys of `range`, writes in flight included.
    ///
    /// # Errors
    /// [`ReadStop`].
    pub fn count_newest(&self, range: &KeyRange) -> Result<u64, ReadStop> {
        let mut count = self.store.count_newest(range)?;
        for record in self.in_flight(range) {
            match (self.store.newest(record.key())?.is_some(), live(record).is_some()) {
                (false, true) => count += 1,
                (true, false) => count -= 1,
                _ => {}
            }
        }
        Ok(count)
    }

    fn over(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a Arc<Record>)> + use<'a> {
        let mut from = Bound::Included(&range.start[..]);
        let mut to = match &range.end {
            RangeEnd::Single => Bound::Included(&range.start[..]),
            RangeEnd::Open => Bound::Unbounded,
            RangeEnd::Before(end) => Bound::Excluded(&end[..]),
        };
        match (direction, after) {
            (Direction::Ascending, Some(after)) if after >= &range.start[..] => {
                from = Bound::Excluded(after);
            }
            (Direction::Descending, Some(after)) if !range.ends_before(after) => {
                to = Bound::Excluded(after);
            }
            _ => {}
        }
        // A map panics on bounds that cross; such a range holds nothing.
        let crossed = match (from, to) {
            (Bound::Included(from), Bound::Excluded(to)) => from >= to,
            (Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => from >= to,
            _ => false,
        };
        let over = (!crossed).then(|| self.overlay.range::<[u8], _>((from, to)));
        let mut over = over.into_iter().flatten().map(|(key, record)| (&key[..], record));
        std::iter::from_fn(move || match direction {
            Direction::Ascending => over.next(),
            Direction::Descending => over.next_back(),
        })
    }
}

fn live(record: &Arc<Record>) -> Option<&Arc<Record>> {
    Some(record).filter(|record| !record.is_tombstone())
}

impl VersionSource for Overlaid<'_> {
    fn walk(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted: (AsOf, Content),
        visit: &mut VersionVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        if wanted.0 != AsOf::Newest {
            // What is in flight is newer than every revision that can be asked for.
            return self.store.walk(range, direction, after, wanted, visit);
        }
        let mut over = self.over(range, direction, after).peekable();
        let walked = self.store.walk(range, direction, after, wanted, &mut |key, below| {
            let is_before = |above: &[u8]| direction.compare(above, key).is_lt();
            while let Some((above, record)) = over.next_if(|(above, _)| is_before(above)) {
                if visit(above, live(record)).is_break() {
                    return ControlFlow::Break(());
                }
            }
            match over.next_if(|(above, _)| *above == key) {
                Some((_, record)) => visit(key, live(record)),
                None => visit(key, below),
            }
        })?;
        if walked == Walk::Broken {
            return Ok(Walk::Broken);
        }
        for (above, record) in over {
            if visit(above, live(record)).is_break() {
                return Ok(Walk::Broken);
            }
        }
        Ok(Walk::Ended)
    }

    fn count_slice(
        &self,
        range: &KeyRange,
        as_of: AsOf,
        from: CountState,
        budget: usize,
    ) -> Result<PartialCount, ReadStop> {
        match as_of {
            AsOf::Newest => self.count_newest(range).map(PartialCount::Total),
            AsOf::At(_) => self.store.count_slice(range, as_of, from, budget),
        }
    }

    fn counts_slower_than_walking(&self, range: &KeyRange, as_of: AsOf) -> bool {
        self.store.counts_slower_than_walking(range, as_of)
    }
}
