//! What the earlier operations of a transaction have changed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::range::KeyRange;
use crate::base::range_set::RangeSet;

/// The keys that a transaction has put, and the ranges that it has deleted. A put counts before a
/// deleted range, because a later delete takes the put away.
#[derive(Debug)]
pub(super) struct OwnChanges<T> {
    pub(super) puts: BTreeMap<Bytes, T>,
    pub(super) deleted: RangeSet,
}

impl<T> Default for OwnChanges<T> {
    fn default() -> OwnChanges<T> {
        OwnChanges { puts: BTreeMap::new(), deleted: RangeSet::default() }
    }
}

impl<T> OwnChanges<T> {
    /// The puts within a range, in key order.
    pub(super) fn puts_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &T)> {
        self.puts.range(range.start.clone()..).take_while(|(key, _)| !range.ends_before(key))
    }

    /// Whether a read of this range has to take the transaction's own changes into account.
    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        self.puts_in(range).next().is_some() || self.deleted.overlaps(range)
    }

    /// Whether the version of a key from before the transaction is replaced or deleted.
    pub(super) fn hides(&self, key: &[u8]) -> bool {
        self.puts.contains_key(key) || self.deleted.contains(key)
    }

    /// Notes a delete that has been carried out.
    pub(super) fn delete(&mut self, range: &KeyRange) {
        let gone: Vec<Bytes> = self.puts_in(range).map(|(key, _)| key.clone()).collect();
        gone.iter().for_each(|key| drop(self.puts.remove(key)));
        self.deleted.insert(range);
    }
}
