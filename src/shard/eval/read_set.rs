//! A view made of what several shards answered.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;

use super::{GatheredKeys, KeyVisitor, Missing, View, visit_merged, visit_range};
use crate::base::LeaseId;
use crate::base::answers::Reservation;
use crate::base::garbage::Garbage;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::shard::mvcc::run::{ShardAsk, ShardRun};
use crate::shard::store::NewestHead;

/// One thing to read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadKey {
    /// The live version of a key.
    Key(Bytes),
    /// The same, but a large value may be left out.
    Head(Bytes),
    /// The live versions of a range.
    Range(ShardAsk),
    /// The keys attached to a lease.
    LeaseKeys(LeaseId),
}

/// What one shard says to one ask.
#[derive(Clone, Debug)]
pub enum ReadValue {
    /// To `Key`.
    Key(Option<Arc<Record>>),
    /// To `Head`.
    Head(NewestHead),
    /// To `Range`: the shard's share.
    Run(ShardRun),
    /// To `LeaseKeys`: the shard's share, ascending.
    Keys(Vec<Bytes>),
}

/// A view that knows what it was given, and notes what it lacks.
#[derive(Debug, Default)]
pub struct ReadSet {
    known: BTreeMap<ReadKey, ReadValue>,
    /// The versions in all runs.
    listed: usize,
    /// See [`View::run_starts`].
    run_starts: BTreeMap<ShardAsk, Vec<usize>>,
    missing: RefCell<Vec<ReadKey>>,
    held: Vec<Arc<Reservation>>,
    /// Each shard's keys of the ranges that are deleted and of the leases, if they were gathered.
    pub gathered: Vec<GatheredKeys>,
}

impl ReadSet {
    /// Nothing given yet.
    #[must_use]
    pub fn new() -> ReadSet {
        ReadSet::default()
    }

    /// Adds one shard's answer. The runs of several shards follow each other.
    pub fn give(&mut self, ask: ReadKey, given: ReadValue) {
        if let ReadValue::Run(run) = &given {
            self.listed += run.records.len();
        }
        if let ReadKey::Range(range) = &ask
            && let Some(ReadValue::Run(earlier)) = self.known.get(&ask)
        {
            self.run_starts.entry(range.clone()).or_default().push(earlier.records.len());
        }
        match self.known.entry(ask) {
            Entry::Vacant(free) => {
                free.insert(given);
            }
            Entry::Occupied(known) => match (known.into_mut(), given) {
                (ReadValue::Run(all), ReadValue::Run(run)) => {
                    all.records.extend(run.records);
                    all.more |= run.more;
                    all.count += run.count;
                }
                (ReadValue::Keys(all), ReadValue::Keys(keys)) => all.extend(keys),
                // A key has one shard.
                _ => {}
            },
        }
    }

    /// Adds the answers of all shards, and puts them in key order at once.
    pub fn give_merged(&mut self, ask: &ReadKey, answers: Vec<ReadValue>) {
        answers.into_iter().for_each(|answer| self.give(ask.clone(), answer));
        match self.known.get_mut(ask) {
            Some(ReadValue::Run(run)) => run.records.sort_by(|a, b| a.key().cmp(b.key())),
            Some(ReadValue::Keys(keys)) => keys.sort(),
            _ => {}
        }
    }

    /// Has its memory freed in slices.
    pub(crate) fn discard(self, garbage: &Garbage) {
        let len = self.known.len() + self.listed;
        let items = self.known.into_values().flat_map(|given| {
            let records = if let ReadValue::Run(run) = given { run.records } else { Vec::new() };
            records.into_iter().map(drop).chain([()])
        });
        garbage.add_counted(len, items);
        self.gathered.into_iter().for_each(|keys| keys.discard(garbage));
    }

    /// Whether it was asked something that it does not know.
    #[must_use]
    pub fn has_missing(&self) -> bool {
        !self.missing.borrow().is_empty()
    }

    /// How many asks are answered.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.known.len()
    }

    /// Keeps a share of the account of answers for what was given.
    pub fn hold(&mut self, held: Arc<Reservation>) {
        self.held.push(held);
    }

    /// What was asked of it and not known, once each.
    pub fn take_missing(&mut self) -> Vec<ReadKey> {
        let mut missing = self.missing.take();
        missing.sort();
        missing.dedup();
        missing
    }

    /// A view of it, with leases as `exists` knows them: which there are is not gathered.
    pub fn with_leases<L: Fn(LeaseId) -> bool>(&self, exists: L) -> WithLeases<'_, L> {
        WithLeases { read: self, exists }
    }

    /// The keys of a lease.
    ///
    /// # Errors
    /// [`Missing`].
    pub fn lease_keys(&self, id: LeaseId) -> Result<&[Bytes], Missing> {
        match self.known(ReadKey::LeaseKeys(id))? {
            ReadValue::Keys(keys) => Ok(keys),
            other => unreachable!("LeaseKeys was answered with {other:?}"),
        }
    }

    /// The live version of a key.
    ///
    /// # Errors
    /// [`Missing`].
    pub fn newest(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        match self.known(ReadKey::Key(key.clone()))? {
            ReadValue::Key(record) => Ok(record.clone()),
            other => unreachable!("a key was answered with {other:?}"),
        }
    }

    fn known(&self, ask: ReadKey) -> Result<&ReadValue, Missing> {
        if let Some(given) = self.known.get(&ask) {
            return Ok(given);
        }
        self.missing.borrow_mut().push(ask);
        Err(Missing)
    }
}

/// What was gathered, and which leases exist.
#[derive(Debug)]
pub struct WithLeases<'a, L> {
    read: &'a ReadSet,
    exists: L,
}

impl<L: Fn(LeaseId) -> bool> View for WithLeases<'_, L> {
    fn newest(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        self.read.newest(key)
    }

    fn newest_head(&self, key: &Bytes) -> Result<NewestHead, Missing> {
        match self.read.known(ReadKey::Head(key.clone()))? {
            ReadValue::Head(head) => Ok(head.clone()),
            other => unreachable!("a key was answered with {other:?}"),
        }
    }

    fn range(&self, ask: &ShardAsk) -> Result<Cow<'_, ShardRun>, Missing> {
        match self.read.known(ReadKey::Range(ask.clone()))? {
            ReadValue::Run(run) => Ok(Cow::Borrowed(run)),
            other => unreachable!("a range was answered with {other:?}"),
        }
    }

    fn run_starts(&self, ask: &ShardAsk) -> &[usize] {
        self.read.run_starts.get(ask).map_or(&[], Vec::as_slice)
    }

    fn visit_deleted(
        &self,
        from: (&KeyRange, Option<&[u8]>),
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), Missing> {
        if self.read.gathered.is_empty() {
            return visit_range(self, from, visit);
        }
        visit_merged(self.read.gathered.iter().map(|shard| &shard.in_ranges), from, visit);
        Ok(())
    }

    fn lacks_deleted_versions(&self) -> bool {
        self.read.gathered.iter().any(|shard| shard.lacks_versions)
    }

    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing> {
        Ok((self.exists)(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Revision, Sub};

    #[test]
    fn what_a_large_operation_has_read_is_freed_in_slices() {
        let record = Arc::new(Record::tombstone(b"a", Revision(2), Sub(0)));
        let (mut read, mut gathered) = (ReadSet::new(), GatheredKeys::default());
        for key in (0..20_000_u32).map(|number| number.to_be_bytes().to_vec()) {
            gathered.in_ranges.insert(key.clone().into(), Some(Arc::clone(&record)));
            read.give(ReadKey::Key(key.into()), ReadValue::Key(Some(Arc::clone(&record))));
        }
        read.gathered.push(gathered);
        let mut garbage = Garbage::default();
        read.discard(&garbage);
        assert_eq!(Arc::strong_count(&record), 40_001);
        (0..4).for_each(|_| garbage.free_slice());
        assert_eq!(Arc::strong_count(&record), 1);
    }
}
