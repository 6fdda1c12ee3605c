//! One layer of a shard's state: the changes applied since the last checkpoint began.
//!
//! It finds versions by key, by revision and by lease.
//!
//! Invariants:
//! - Changes arrive in the order of (revision, sub).
//! - Applying a change does not read older layers: the record says what it did to its key. If a
//!   leader with another state has made it, counts are off by one until the layer is merged.
//!
//! Must not: know writes in flight, or other layers.
//!
//! Tests: in its files; mvcc/tests.rs compares with the naive model.

mod index;
mod keys;
mod leases;
mod log;
mod versions;

use std::sync::Arc;

pub use self::versions::Versions;

use self::index::{IndexCursor, KeyIndex};
use self::keys::KeyTable;
use self::leases::Leases;
use self::log::{ChangeLog, LoggedRecord};
use crate::base::limits::RECORD_OVERHEAD_BYTES;
use crate::base::range::{Direction, KeyRange, RangeEnd};
use crate::base::record::{KeyTransition, Record};
use crate::base::{ChangeId, LeaseId, Revision, Sub};

/// A layer.
pub struct Memtable {
    keys: KeyTable,
    index: KeyIndex,
    log: ChangeLog,
    leases: Leases,
    newest: ChangeId,
    bytes: u64,
}

impl std::fmt::Debug for Memtable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Memtable({} versions, up to {})", self.log.len(), self.newest.0)
    }
}

impl Memtable {
    /// An empty one. The seed keys the hash of its keys, so that clients cannot aim at it.
    #[must_use]
    pub fn new(seed: u64) -> Memtable {
        Memtable {
            keys: KeyTable::new(seed),
            index: KeyIndex::new(),
            log: ChangeLog::default(),
            leases: Leases::default(),
            newest: (Revision(0), Sub(0)),
            bytes: 0,
        }
    }

    /// Takes in the next version of its key. Returns false if it does not follow the key's last
    /// version in this layer. It replaces that version all the same.
    pub fn apply(&mut self, record: Arc<Record>) -> bool {
        assert!(self.accepts(&record), "changes were applied out of order at {record:?}");
        self.newest = record.at();
        self.bytes += size_of_version(&record);
        let Some(slot) = self.keys.find(record.key()) else {
            let turn = record.turn();
            let slot = self.keys.insert(Arc::clone(&record));
            self.index.insert(&self.keys, record.key(), slot, turn);
            self.leases.attach(slot, LeaseId::NONE, record.lease);
            self.log.push(LoggedRecord { record, slot, net: net_of(turn) });
            return true;
        };
        let last = self.keys.versions(slot).last().expect("a slot in use has a version");
        let is_next = follows(last, &record);
        let net = i8::from(last.is_tombstone()) - i8::from(record.is_tombstone());
        if net != 0 {
            self.index.set_live(&self.keys, record.key(), net > 0);
        }
        self.leases.attach(slot, last.lease, record.lease);
        self.keys.versions_mut(slot).push(Arc::clone(&record));
        self.log.push(LoggedRecord { record, slot, net });
        is_next
    }

    /// Whether a change comes after all that the layer holds.
    #[must_use]
    pub fn accepts(&self, record: &Record) -> bool {
        record.at() > self.newest
    }

    /// All versions of `key` in this layer.
    #[must_use]
    pub fn versions_of(&self, key: &[u8]) -> Option<&Versions> {
        self.keys.find(key).map(|slot| self.keys.versions(slot))
    }

    /// The keys of `range` in this direction, live or not: all, or those that follow `after`.
    pub fn scan<'a>(
        &'a self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a Versions)> + use<'a> {
        let (mut low, mut high) = self.places(range);
        match (direction, after) {
            (Direction::Ascending, Some(after)) if after >= &range.start[..] => {
                low = self.index.lower_bound(&self.keys, after);
                let mut next = low;
                let found = self.index.next(&mut next);
                if found.is_some_and(|slot| self.keys.key(slot) == after) {
                    low = next;
                }
            }
            (Direction::Descending, Some(after)) if !range.ends_before(after) => {
                high = self.index.lower_bound(&self.keys, after);
            }
            _ => {}
        }
        std::iter::from_fn(move || {
            let slot = match direction {
                Direction::Ascending => self.index.next_before(&mut low, high)?,
                Direction::Descending => self.index.previous_from(&mut high, low)?,
            };
            Some((self.keys.key(slot), self.keys.versions(slot)))
        })
    }

    /// Which was the last change applied.
    #[must_use]
    pub fn last_change(&self) -> ChangeId {
        self.newest
    }

    /// Its first change, if it has any.
    #[must_use]
    pub fn first_change(&self) -> Option<ChangeId> {
        self.log.get(0).map(|logged| logged.record.at())
    }

    /// The first change, and every `nth` one after it.
    pub fn every_nth_change(&self, nth: usize) -> impl Iterator<Item = ChangeId> {
        (0..).step_by(nth).map_while(|at| self.log.get(at)).map(|logged| logged.record.at())
    }

    /// What the layer adds to the number of live keys of `range`.
    #[must_use]
    pub fn net(&self, range: &KeyRange) -> i64 {
        let (from, to) = self.places(range);
        match to > from {
            true => self.index.net_before(to) - self.index.net_before(from),
            false => 0,
        }
    }

    /// Keys created less keys deleted in `range` by at most `budget` changes after `after`, and
    /// the position reached: `None` when nothing is left.
    #[must_use]
    pub fn net_created(
        &self,
        range: &KeyRange,
        after: ChangeId,
        budget: usize,
    ) -> (i64, Option<ChangeId>) {
        let (mut net, mut reached) = (0, after);
        let changes = self.log.iter_from(self.log.position_after(after));
        for (seen, logged) in changes.enumerate() {
            if seen == budget {
                return (net, Some(reached));
            }
            reached = logged.record.at();
            if logged.net != 0 && range.contains(logged.record.key()) {
                net += i64::from(logged.net);
            }
        }
        (net, None)
    }

    /// How many keys the layer holds, live or not.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// About how many keys of `range` the layer holds, live or not.
    #[must_use]
    pub fn keys_about(&self, range: &KeyRange) -> usize {
        let (from, to) = self.places(range);
        self.index.keys_between(from, to)
    }

    /// Changes above `revision`.
    #[must_use]
    pub fn changes_above(&self, revision: Revision) -> usize {
        self.log.len() - self.log.position_above(revision)
    }

    /// Versions held, tombstones included.
    #[must_use]
    pub fn version_count(&self) -> usize {
        self.log.len()
    }

    /// Bytes of all versions held, overhead included.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The changes above `revision`, oldest first, each with all versions of its key.
    pub fn history(&self, above: Revision) -> impl Iterator<Item = (&Arc<Record>, &Versions)> {
        self.history_after((above, Sub(u32::MAX)))
    }

    /// The same from a place that may lie within a revision.
    pub fn history_after(
        &self,
        after: ChangeId,
    ) -> impl Iterator<Item = (&Arc<Record>, &Versions)> {
        let changes = self.log.iter_from(self.log.position_after(after));
        changes.map(|logged| (&logged.record, self.keys.versions(logged.slot)))
    }

    /// The keys whose last version in this layer is on a lease. Each has a number that never
    /// changes, and they come in the order of these, from `first` on.
    pub fn keys_on(&self, id: LeaseId, first: u32) -> impl Iterator<Item = (u32, &[u8])> {
        self.leases.slots(id, first).map(|slot| (slot, self.keys.key(slot)))
    }

    /// Frees up to `count` changes and keys: a whole layer at once would take long. Nothing
    /// may be read from then on. True when nothing is left.
    pub fn dismantle(&mut self, count: usize) -> bool {
        self.leases = Leases::default();
        let log_is_gone = self.log.dismantle(count);
        log_is_gone && self.keys.dismantle(count)
    }

    fn places(&self, range: &KeyRange) -> (IndexCursor, IndexCursor) {
        if range.is_empty() {
            return (self.index.end(), self.index.end());
        }
        let from = self.index.lower_bound(&self.keys, &range.start);
        let to = match &range.end {
            RangeEnd::Open => self.index.end(),
            RangeEnd::Before(end) => self.index.lower_bound(&self.keys, end),
            RangeEnd::Single => {
                let mut behind = from;
                match self.index.next(&mut behind) {
                    Some(slot) if self.keys.key(slot) == &range.start[..] => behind,
                    _ => from,
                }
            }
        };
        (from, to)
    }
}

/// What a change adds to the number of live keys.
#[must_use]
pub fn net_of(turn: KeyTransition) -> i8 {
    match turn {
        KeyTransition::Created => 1,
        KeyTransition::Updated => 0,
        KeyTransition::Deleted => -1,
    }
}

/// What a version takes of a layer.
#[must_use]
pub fn size_of_version(record: &Record) -> u64 {
    record.log().len() as u64 + RECORD_OVERHEAD_BYTES
}

/// Whether a key's next change was made from its last.
fn follows(last: &Record, next: &Record) -> bool {
    match next.turn() {
        KeyTransition::Deleted => !last.is_tombstone(),
        KeyTransition::Created => last.is_tombstone() && next.create == next.revision,
        KeyTransition::Updated => (next.create, next.version) == (last.create, last.version + 1),
    }
}

#[cfg(test)]
mod tests;
