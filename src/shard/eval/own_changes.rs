//! What the earlier operations of a transaction have changed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::range::KeyRange;
use crate::base::range_set::RangeSet;
use crate::shard::mvcc::run::ShardAsk;
use crate::shard::mvcc::source::AsOf;

/// The single keys that a transaction has put or deleted, and the ranges that it has deleted. A key
/// counts before a range, because a later delete of a range takes its keys away.
#[derive(Debug)]
pub(super) struct OwnChanges<T> {
    pub(super) keys: BTreeMap<Bytes, OwnKey<T>>,
    pub(super) deleted: RangeSet,
}

/// A key that a transaction has put or deleted.
#[derive(Debug)]
pub(super) struct OwnKey<T> {
    /// What it has put; `None` after a delete.
    pub(super) put: Option<T>,
    /// Whether the key was live before the transaction.
    pub(super) was_live: bool,
}

impl<T> Default for OwnChanges<T> {
    fn default() -> OwnChanges<T> {
        OwnChanges { keys: BTreeMap::new(), deleted: RangeSet::default() }
    }
}

impl<T> OwnChanges<T> {
    /// The single keys within a range, in key order.
    pub(super) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &OwnKey<T>)> {
        self.keys.range(range.start.clone()..).take_while(|(key, _)| !range.ends_before(key))
    }

    /// What was put into a range, in key order.
    pub(super) fn puts_in(&self, range: &KeyRange) -> impl Iterator<Item = &T> {
        self.keys_in(range).filter_map(|(_, own)| own.put.as_ref())
    }

    /// Whether the version of a key from before the transaction is replaced or deleted.
    pub(super) fn hides(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key) || self.deleted.contains(key)
    }

    /// Whether the transaction has deleted a key, and has not put it since.
    pub(super) fn has_deleted(&self, key: &[u8]) -> bool {
        self.keys.get(key).map_or_else(|| self.deleted.contains(key), |own| own.put.is_none())
    }

    /// What to ask instead, if the transaction's own changes come between the versions that a read
    /// finds. Deleted ranges are not read, and each single key may hide one version of the rest.
    pub(super) fn widened(&self, ask: &ShardAsk) -> Option<Vec<ShardAsk>> {
        let has_changes =
            self.deleted.overlaps(&ask.range) || self.keys_in(&ask.range).next().is_some();
        let part = |range| {
            let keys = self.keys_in(&range).count();
            ask.part_with_more(range, keys)
        };
        let parts = || self.deleted.gaps_in(&ask.range).into_iter().map(part).collect();
        (ask.as_of == AsOf::Newest && has_changes).then(parts)
    }

    /// The live keys of a range, of which the widened asks have counted `before`.
    pub(super) fn count(&self, range: &KeyRange, before: u64) -> u64 {
        self.keys_in(range).fold(before, |count, (key, own)| {
            let was_counted = own.was_live && !self.deleted.contains(key);
            count + u64::from(own.put.is_some()) - u64::from(was_counted)
        })
    }

    /// Notes a put, or the delete of a single key.
    pub(super) fn set(&mut self, key: &Bytes, put: Option<T>, was_live: bool) {
        self.keys.insert(key.clone(), OwnKey { put, was_live });
    }

    /// Notes the delete of a range.
    pub(super) fn delete_range(&mut self, range: &KeyRange) {
        let gone: Vec<Bytes> = self.keys_in(range).map(|(key, _)| key.clone()).collect();
        gone.iter().for_each(|key| drop(self.keys.remove(key)));
        self.deleted.insert(range);
    }
}
