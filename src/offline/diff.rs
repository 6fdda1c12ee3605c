//! Finds the keys in which two stores differ.
//!
//! Invariants:
//! - Both stores are read in the order of keys, and never written.
//! - Memory holds a bounded number of values.
//!
//! Tests: tests/server/diff.rs.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::import::FileKeys;
use super::reshard::ReplayedShard;
use super::snapshot::{SLICE, StoppedStore, with_pages};
use crate::base::record::Record;
use crate::base::{LeaseId, Revision};
use crate::bolt::read::BoltSource;
use crate::node::{Boot, Ownership};
use crate::shard::pages::{FileId, PageMedium};
use crate::shard::store::LiveRecords;

/// Why a store cannot be read.
#[derive(Debug)]
pub(crate) struct UnreadableStore(String);

impl UnreadableStore {
    pub(crate) fn because(why: impl fmt::Display) -> UnreadableStore {
        UnreadableStore(why.to_string())
    }
}

impl fmt::Display for UnreadableStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The live keys of a store, in ascending order.
pub(crate) trait SortedKeys {
    /// The newest version of the next key.
    fn next_key(&mut self) -> Result<Option<Arc<Record>>, UnreadableStore>;
}

impl<S: BoltSource> SortedKeys for FileKeys<S> {
    fn next_key(&mut self) -> Result<Option<Arc<Record>>, UnreadableStore> {
        self.next_record().map_err(UnreadableStore::because)
    }
}

/// One side of a comparison.
pub(crate) struct ComparedStore {
    pub(crate) revision: Revision,
    /// The granted TTL of each lease.
    pub(crate) lease_ttls: BTreeMap<LeaseId, i64>,
    pub(crate) keys: Box<dyn SortedKeys>,
}

impl ComparedStore {
    /// The keys of a stopped member that begin with `prefix`. Its whole log counts.
    pub(crate) fn of_member(
        boot: Boot,
        whose: &Ownership,
        files: Box<dyn PageMedium>,
        prefix: &[u8],
    ) -> Result<ComparedStore, UnreadableStore> {
        let StoppedStore { shards, batches, revision, meta } =
            StoppedStore::open(boot, whose).map_err(UnreadableStore::because)?;
        let mut keys = MemberKeys { shards: Vec::new(), files, prefix: prefix.to_vec() };
        for mut shard in shards {
            let applied = batches.iter().try_for_each(|batch| shard.apply(batch));
            applied.map_err(UnreadableStore::because)?;
            let unread = Some(LiveRecords::new(revision, key_before(prefix), SLICE.bytes));
            keys.shards.push(ShardKeys { shard, unread, portion: VecDeque::new() });
        }
        Ok(ComparedStore { revision, lease_ttls: meta.into_lease_ttls(), keys: Box::new(keys) })
    }
}

/// A key shortly before all that begin with `prefix`.
fn key_before(prefix: &[u8]) -> Option<Bytes> {
    let (last, head) = prefix.split_last()?;
    let tail = last.checked_sub(1).map_or(Vec::new(), |before| vec![before, u8::MAX]);
    Some(Bytes::from([head, &tail].concat())).filter(|key| !key.is_empty())
}

/// Merges the shards of a stopped member.
struct MemberKeys {
    shards: Vec<ShardKeys>,
    files: Box<dyn PageMedium>,
    prefix: Vec<u8>,
}

struct ShardKeys {
    shard: ReplayedShard,
    /// `None`: no further key has the prefix.
    unread: Option<LiveRecords>,
    portion: VecDeque<Arc<Record>>,
}

impl ShardKeys {
    /// Reads on until there is a next key, or none is left.
    fn fill(&mut self, files: &dyn PageMedium, prefix: &[u8]) -> Result<(), UnreadableStore> {
        let stopped = &mut self.shard.stopped;
        while let Some(unread) = self.unread.as_mut().filter(|_| self.portion.is_empty()) {
            let source = (FileId(stopped.id), files);
            let read = with_pages(&mut stopped.store, source, |store| unread.step(store, SLICE));
            let Some(portion) = read.map_err(UnreadableStore)? else { continue };
            let is_beyond = |key: &Bytes| key[..] > *prefix && !key.starts_with(prefix);
            if portion.more_after.as_ref().is_none_or(is_beyond) {
                self.unread = None;
            }
            let records = portion.records.into_iter();
            self.portion.extend(records.filter(|record| record.key().starts_with(prefix)));
        }
        Ok(())
    }
}

impl SortedKeys for MemberKeys {
    fn next_key(&mut self) -> Result<Option<Arc<Record>>, UnreadableStore> {
        self.shards.iter_mut().try_for_each(|shard| shard.fill(&*self.files, &self.prefix))?;
        let portions = self.shards.iter_mut().map(|shard| &mut shard.portion);
        let first = portions.filter(|it| !it.is_empty()).min_by(|a, b| a[0].key().cmp(b[0].key()));
        Ok(first.and_then(VecDeque::pop_front))
    }
}

/// A key that at least one of two stores has.
#[derive(Debug)]
pub(crate) enum ComparedKey {
    OnlyInA(Arc<Record>),
    OnlyInB(Arc<Record>),
    Different(Arc<Record>, Arc<Record>),
    Equal(Arc<Record>),
}

/// Goes through two stores at once.
pub(crate) struct StoreComparison {
    pub(crate) a: ComparedStore,
    pub(crate) b: ComparedStore,
    /// What was read of each, and not yet compared.
    next_a: Option<Arc<Record>>,
    next_b: Option<Arc<Record>>,
}

impl StoreComparison {
    pub(crate) fn new(a: ComparedStore, b: ComparedStore) -> StoreComparison {
        StoreComparison { a, b, next_a: None, next_b: None }
    }

    /// The next key of either store.
    pub(crate) fn next_key(&mut self) -> Result<Option<ComparedKey>, UnreadableStore> {
        let a = self.next_a.take().map_or_else(|| self.a.keys.next_key(), |it| Ok(Some(it)))?;
        let b = self.next_b.take().map_or_else(|| self.b.keys.next_key(), |it| Ok(Some(it)))?;
        let (a, b) = match (a, b) {
            (Some(a), Some(b)) => (a, b),
            (a, b) => return Ok(a.map(ComparedKey::OnlyInA).or(b.map(ComparedKey::OnlyInB))),
        };
        Ok(Some(match a.key().cmp(b.key()) {
            Ordering::Less => {
                self.next_b = Some(b);
                ComparedKey::OnlyInA(a)
            }
            Ordering::Greater => {
                self.next_a = Some(a);
                ComparedKey::OnlyInB(b)
            }
            Ordering::Equal if a.kv() == b.kv() => ComparedKey::Equal(a),
            Ordering::Equal => ComparedKey::Different(a, b),
        }))
    }
}
