//! A view made of what several shards answered.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{GatheredKeys, KeyVisitor, Missing, View, visit_merged, visit_range};
use crate::base::LeaseId;
use crate::base::answers::Reservation;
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

    /// Adds one shard's answer; those of several shards are merged.
    pub fn give(&mut self, ask: ReadKey, given: ReadValue) {
        let merged = match (self.known.remove(&ask), given) {
            (None, given) => given,
            (Some(ReadValue::Run(left)), ReadValue::Run(right)) => {
                ReadValue::Run(merge(left, right))
            }
            (Some(ReadValue::Keys(mut left)), ReadValue::Keys(right)) => {
                left.extend(right);
                left.sort();
                ReadValue::Keys(left)
            }
            // A key has one shard.
            (Some(first), _) => first,
        };
        self.known.insert(ask, merged);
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

    /// The keys of a lease, ascending.
    ///
    /// # Errors
    /// [`Missing`].
    pub fn lease_keys(&self, id: LeaseId) -> Result<&[Bytes], Missing> {
        match self.known(ReadKey::LeaseKeys(id))? {
            ReadValue::Keys(keys) => Ok(keys),
            other => unreachable!("LeaseKeys was answered with {other:?}"),
        }
    }

    /// The keys of a lease, which it forgets.
    pub fn take_lease_keys(&mut self, id: LeaseId) -> Option<Vec<Bytes>> {
        match self.known.remove(&ReadKey::LeaseKeys(id))? {
            ReadValue::Keys(keys) => Some(keys),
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

    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing> {
        Ok((self.exists)(id))
    }
}

/// The runs of two shards as one, in key order.
fn merge(left: ShardRun, right: ShardRun) -> ShardRun {
    let mut records = left.records;
    records.extend(right.records);
    // The sort finds the sorted runs and merges them.
    records.sort_by(|a, b| a.key().cmp(b.key()));
    ShardRun { records, more: left.more | right.more, count: left.count + right.count }
}
