//! What the merge into `current` says of the other trees.
//!
//! The merge goes by key and `undo` by revision, so what each change replaced waits in between:
//! versions of the layer are there anyway, what comes from the old tree is made a delta at once or
//! copied. It waits in buckets of neighbouring changes, each of which is put in order when its
//! turn comes.
//!
//! A layer of short tombstones may replace far more bytes than fit in memory. So the copies have a
//! limit, and further versions are read from the old tree again when their turn comes.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::delta::Deltas;
use super::separation::Separator;
use super::{MetaChanges, Store};
use crate::base::limits::MERGE_AHEAD_CHANGES;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::{KeyTransition, Malformed, Record};
use crate::base::{ChangeId, LeaseId, Revision};
use crate::shard::memtable::{Memtable, Versions};
use crate::shard::mvcc::source::ReadStop;
use crate::shard::tree::{
    Delta, Form, LeafValue, REPLACED_COST_BYTES, StoredVersion, TreeChange, TreeKind, UndoChain,
    leased_key, reference_of, undo_key,
};

/// Changes of one bucket at most.
const BUCKET_CHANGES: usize = 512;
/// What a change costs of a budget in bytes, whatever it replaced.
const ENTRY_COST_BYTES: usize = 64;

/// A change of the layer and what it replaced.
#[derive(Debug)]
struct PendingUndo {
    record: Arc<Record>,
    /// What it did to this store, which need not be what it says.
    turn: KeyTransition,
    replaced: ReplacedVersion,
}

#[derive(Debug)]
enum ReplacedVersion {
    Nothing,
    /// A version of the layer's own, of which a delta has to be tried.
    Before(Arc<Record>),
    /// A version of the layer's own. The entry is named if `before` is there, and says so.
    Version {
        record: Arc<Record>,
        before: Named,
    },
    /// One of the old tree, in its stored form.
    Below {
        log: Bytes,
        before: Named,
    },
    /// One of the old tree that was not copied.
    LeftBelow {
        before: Named,
    },
    Delta(Delta),
}

/// For an entry that is named, the one before it that is.
type Named = Option<ChangeId>;

/// The versions of the keys that the merge has been given and has not taken yet.
type PrefetchedVersions = Rc<RefCell<VecDeque<Versions>>>;

#[derive(Debug)]
pub(super) struct UndoBuilder {
    cut: Revision,
    /// The first change of each bucket.
    starts: Vec<ChangeId>,
    buckets: VecDeque<Vec<PendingUndo>>,
    /// Bytes of the old tree's versions that may still be copied.
    copy_bytes_left: usize,
    /// The bucket whose turn has come, its next change last.
    sorted: Vec<PendingUndo>,
    /// The entries that the merge into `undo` takes next.
    ready: Rc<RefCell<VecDeque<TreeChange>>>,
    /// Buckets and changes of the next one of which deltas were tried.
    encoded: (usize, usize),
    leased: MetaChanges,
    ahead: PrefetchedVersions,
    wrong: Option<Malformed>,
    /// The revision of a record that does not follow the version in the old tree.
    mismatch: Option<Revision>,
}

impl UndoBuilder {
    /// Of no layer.
    pub(super) fn none() -> UndoBuilder {
        UndoBuilder {
            cut: Revision(0),
            starts: Vec::new(),
            buckets: VecDeque::new(),
            copy_bytes_left: 0,
            sorted: Vec::new(),
            ready: Rc::default(),
            encoded: (0, 0),
            leased: BTreeMap::new(),
            ahead: PrefetchedVersions::default(),
            wrong: None,
            mismatch: None,
        }
    }

    /// Of a layer of which no version below `cut` is needed but the newest ones. It copies up to
    /// `copy_bytes` of the versions that the layer replaces.
    pub(super) fn new(table: &Memtable, cut: Revision, copy_bytes: usize) -> UndoBuilder {
        let starts: Vec<ChangeId> = table.every_nth_change(BUCKET_CHANGES).collect();
        let buckets = starts.iter().map(|_| Vec::new()).collect();
        UndoBuilder { cut, starts, buckets, copy_bytes_left: copy_bytes, ..UndoBuilder::none() }
    }

    /// The newest version of each key of the layer, in key order. Each key has to be taken in the
    /// same order. Values of `bytes_min` and more are left out, as they will be in `current`.
    pub(super) fn newest(
        &self,
        table: &Arc<Memtable>,
        bytes_min: usize,
    ) -> impl Iterator<Item = TreeChange> + use<> {
        Newest {
            table: Arc::clone(table),
            bytes_min,
            after: None,
            changes: VecDeque::new(),
            ahead: Rc::clone(&self.ahead),
        }
    }

    /// The next key's change, and what `current` held beside it. What it holds from now on.
    pub(super) fn take(
        &mut self,
        change: &TreeChange,
        old: Option<Bytes>,
        (deltas, separator): (&mut Deltas, &mut Separator),
    ) -> Option<LeafValue> {
        let versions = self.ahead.borrow_mut().pop_front().expect("a key that was given");
        match self.take_key(&change.key, &versions, old.as_ref(), (deltas, separator)) {
            Ok(Some((last, chain))) => Some(chain.after(separator.store(last), last.revision)),
            Ok(None) => old.map(LeafValue::from),
            Err(what) => {
                self.wrong = Some(what);
                change.value.clone()
            }
        }
    }

    /// Returns the key's newest version and its chain, unless the layer leaves the key as it is.
    fn take_key<'a>(
        &mut self,
        key: &Bytes,
        versions: &'a Versions,
        old: Option<&Bytes>,
        (deltas, separator): (&mut Deltas, &mut Separator),
    ) -> Result<Option<(&'a Arc<Record>, UndoChain)>, Malformed> {
        let below = old.map(UndoChain::split).transpose()?;
        let (below, mut chain) =
            below.map_or((None, UndoChain::default()), |(log, chain)| (Some(log), chain));
        let head = below.as_ref().map(|log| StoredVersion::head(log)).transpose()?;
        let separated = below.as_ref().map_or(Ok(None), |log| reference_of(log))?;
        let first = versions.above(Revision(-1)).next();
        let mut is_live = head.as_ref().is_some_and(|head| !head.is_tombstone);
        let odd = first.filter(|first| is_live == (first.turn() == KeyTransition::Created));
        self.mismatch = odd.map(|first| first.revision).or(self.mismatch);
        if let (Some(value), Some(first)) = (separated, first) {
            separator.replace(value, first.revision);
        }
        self.take_lease(key, head.map_or(LeaseId::NONE, |head| head.lease), versions);
        let mut last: Option<&Arc<Record>> = None;
        for version in versions.above(Revision(-1)) {
            let was_live = std::mem::replace(&mut is_live, !version.is_tombstone());
            let turn = match (was_live, is_live) {
                (false, true) => KeyTransition::Created,
                (true, true) => KeyTransition::Updated,
                (true, false) => KeyTransition::Deleted,
                // The key is not there, so its deletion changes nothing.
                (false, false) => continue,
            };
            let named = chain.whole;
            let is_first = last.is_none() && below.is_none();
            let is_named = !is_first && chain.push(version.at());
            let before = named.filter(|_| is_named);
            let is_whole = is_named || version.is_tombstone();
            let replaced = match (last.replace(version), &below) {
                (Some(last), _) if is_whole || last.is_tombstone() => {
                    ReplacedVersion::Version { record: Arc::clone(last), before }
                }
                (Some(last), _) => ReplacedVersion::Before(Arc::clone(last)),
                (None, None) => ReplacedVersion::Nothing,
                (None, Some(log)) => {
                    let delta = match is_whole || separated.is_some() {
                        true => None,
                        false => deltas.make(&Record::decode(log.clone())?, version),
                    };
                    delta.map_or_else(|| self.copy(log, before), ReplacedVersion::Delta)
                }
            };
            // What a compaction has cut already never reaches the disk.
            if version.revision >= self.cut {
                let replaced =
                    if version.revision == self.cut { ReplacedVersion::Nothing } else { replaced };
                let place = self.starts.partition_point(|start| *start <= version.at()) - 1;
                let record = Arc::clone(version);
                self.buckets[place].push(PendingUndo { record, turn, replaced });
            }
        }
        Ok(last.map(|last| (last, chain)))
    }

    /// From now on it reads the versions of the old tree a second time, and copies none.
    pub(super) fn stop_copying(&mut self) {
        self.copy_bytes_left = 0;
    }

    /// Copies a version of the old tree if there is room. What waits must not keep a page.
    fn copy(&mut self, log: &[u8], before: Named) -> ReplacedVersion {
        let Some(left) = self.copy_bytes_left.checked_sub(log.len()) else {
            return ReplacedVersion::LeftBelow { before };
        };
        self.copy_bytes_left = left;
        ReplacedVersion::Below { log: Bytes::copy_from_slice(log), before }
    }

    fn take_lease(&mut self, key: &Bytes, before: LeaseId, versions: &Versions) {
        let after = versions.last().map_or(LeaseId::NONE, |last| last.lease);
        if before != after {
            let key_on = |lease| Bytes::from(leased_key(lease, key));
            if before != LeaseId::NONE {
                self.leased.insert(key_on(before), None);
            }
            if after != LeaseId::NONE {
                self.leased.insert(key_on(after), Some(Bytes::new()));
            }
        }
    }

    /// Tries deltas of about so many bytes of versions that the layer itself replaced. How many
    /// changes it passed; none if there are no more.
    pub(super) fn encode(&mut self, budget: usize, deltas: &mut Deltas) -> usize {
        let (mut left, mut passed) = (budget, 0);
        let (bucket, change) = &mut self.encoded;
        while let Some(changes) = self.buckets.get_mut(*bucket) {
            for PendingUndo { record, replaced, .. } in &mut changes[*change..] {
                if left == 0 {
                    return passed;
                }
                *change += 1;
                passed += 1;
                let cost = replaced.encode(record, deltas);
                left = left.saturating_sub(cost);
            }
            (*bucket, *change) = (*bucket + 1, 0);
        }
        passed
    }

    /// What was wrong with the old tree, if anything was.
    pub(super) fn take_wrong(&mut self) -> Option<Malformed> {
        self.wrong.take()
    }

    /// The revision of a record that did not follow the old tree, if one did not.
    pub(super) fn take_mismatch(&mut self) -> Option<Revision> {
        self.mismatch.take()
    }

    /// What goes into `undo`, in order. It has only the entries that [`Self::prepare_undo`] made.
    pub(super) fn undo(&self) -> impl Iterator<Item = TreeChange> + use<> {
        let ready = Rc::clone(&self.ready);
        std::iter::from_fn(move || ready.borrow_mut().pop_front())
    }

    /// Makes more entries of `undo` than a step of the merge can take with this budget, or all that
    /// are left. So the merge never mistakes a pause for the end.
    ///
    /// # Errors
    /// [`ReadStop`] when a page of the old tree is missing or damaged.
    pub(super) fn prepare_undo(&mut self, store: &Store, budget: usize) -> Result<(), ReadStop> {
        let mut ready = self.ready.borrow_mut();
        // The merge looks one entry ahead, so the newest one does not count.
        let mut bytes: usize = ready.iter().rev().skip(1).map(TreeChange::cost).sum();
        while bytes < budget {
            while self.sorted.is_empty() {
                let Some(bucket) = self.buckets.pop_front() else { return Ok(()) };
                self.sorted = bucket;
                self.sorted.sort_unstable_by_key(|one| std::cmp::Reverse(one.record.at()));
            }
            let change = self.sorted.last().expect("the bucket is not empty").change(store)?;
            self.sorted.pop();
            bytes += ready.back().map_or(0, TreeChange::cost);
            ready.push_back(change);
        }
        Ok(())
    }

    /// Whether the merge has taken all entries of `undo`.
    pub(super) fn is_undo_taken(&self) -> bool {
        self.buckets.is_empty() && self.sorted.is_empty() && self.ready.borrow().is_empty()
    }

    /// What goes into `leased`.
    pub(super) fn take_leased(&mut self) -> MetaChanges {
        std::mem::take(&mut self.leased)
    }
}

impl ReplacedVersion {
    /// Tries a delta, if one is due. How many bytes were looked at.
    fn encode(&mut self, next: &Record, deltas: &mut Deltas) -> usize {
        let ReplacedVersion::Before(last) = self else { return ENTRY_COST_BYTES };
        let record = Arc::clone(last);
        let cost = REPLACED_COST_BYTES + record.log().len();
        *self = match deltas.make(&record, next) {
            Some(delta) => ReplacedVersion::Delta(delta),
            None => ReplacedVersion::Version { record, before: None },
        };
        cost
    }
}

impl PendingUndo {
    fn change(&self, store: &Store) -> Result<TreeChange, ReadStop> {
        let read;
        let form = match &self.replaced {
            ReplacedVersion::Nothing => Form::Nothing,
            ReplacedVersion::Before(record) => Form::Whole { log: record.log(), before: None },
            ReplacedVersion::Version { record, before } => {
                Form::Whole { log: record.log(), before: *before }
            }
            ReplacedVersion::Below { log, before } => Form::Whole { log, before: *before },
            ReplacedVersion::LeftBelow { before } => {
                let entry = store.tree(TreeKind::Current).get(self.record.key())?;
                let entry = entry.ok_or(Malformed("a key that the merge has seen is missing"));
                let split = entry.and_then(|entry| UndoChain::split(&entry));
                (read, _) = split.map_err(|what| store.damaged(TreeKind::Current, what))?;
                Form::Whole { log: &read, before: *before }
            }
            ReplacedVersion::Delta(delta) => Form::Delta(delta),
        };
        let value = form.encode(self.turn, self.record.key());
        let key = Bytes::copy_from_slice(&undo_key(self.record.at()));
        Ok(TreeChange { key, value: Some(value) })
    }
}

/// The newest versions of a layer; the rest of them goes to the caller that takes the keys.
struct Newest {
    table: Arc<Memtable>,
    bytes_min: usize,
    after: Option<Bytes>,
    changes: VecDeque<TreeChange>,
    ahead: PrefetchedVersions,
}

impl Iterator for Newest {
    type Item = TreeChange;

    fn next(&mut self) -> Option<TreeChange> {
        if self.changes.is_empty() {
            let everything = KeyRange::all();
            let mut ahead = self.ahead.borrow_mut();
            let keys = self.table.scan(&everything, Direction::Ascending, self.after.as_deref());
            for (_, versions) in keys.take(MERGE_AHEAD_CHANGES / 8) {
                let last = versions.last().expect("a key of a layer has a version");
                let log = match last.value().len() < self.bytes_min {
                    true => last.log().clone(),
                    false => last.without_value().log().clone(),
                };
                let (key, value) = (last.key_bytes(), Some(log.into()));
                self.changes.push_back(TreeChange { key, value });
                ahead.push_back(versions.clone());
            }
            self.after = self.changes.back().map(|last| last.key.clone()).or(self.after.take());
        }
        self.changes.pop_front()
    }
}
