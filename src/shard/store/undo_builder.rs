//! What the merge into `current` says of the other trees.
//!
//! The merge goes by key and `undo` by revision, so what each change replaced waits in between:
//! versions of the layer are there anyway, what comes from the old tree is made a delta at once or
//! copied. It waits in buckets of neighbouring revisions, each of which is put in order when its
//! turn comes.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::MetaChanges;
use super::delta::Deltas;
use super::separation::Separator;
use crate::base::limits::MERGE_AHEAD_CHANGES;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::{KeyTransition, Malformed, Record};
use crate::base::{ChangeId, LeaseId, Revision};
use crate::shard::memtable::{Memtable, Versions};
use crate::shard::tree::{
    Delta, Form, LeafValue, REPLACED_COST_BYTES, StoredVersion, TreeChange, UndoChain, leased_key,
    reference_of, undo_key,
};

/// Changes of one bucket, about.
const BUCKET_CHANGES: u64 = 512;
/// What a change costs of a budget in bytes, whatever it replaced.
const ENTRY_COST_BYTES: usize = 64;

/// A change of the layer and what it replaced.
#[derive(Debug)]
struct PendingUndo {
    record: Arc<Record>,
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
    Delta(Delta),
}

/// For an entry that is named, the one before it that is.
type Named = Option<ChangeId>;

/// The versions of the keys that the merge has been given and has not taken yet.
type PrefetchedVersions = Rc<RefCell<VecDeque<Versions>>>;

#[derive(Debug)]
pub(super) struct UndoBuilder {
    cut: Revision,
    first: Revision,
    /// Revisions of a bucket.
    width: u64,
    buckets: VecDeque<Vec<PendingUndo>>,
    /// Buckets and changes of the next one of which deltas were tried.
    encoded: (usize, usize),
    leased: MetaChanges,
    ahead: PrefetchedVersions,
    wrong: Option<Malformed>,
}

impl UndoBuilder {
    /// Of no layer.
    pub(super) fn none() -> UndoBuilder {
        UndoBuilder {
            cut: Revision(0),
            first: Revision(0),
            width: 1,
            buckets: VecDeque::new(),
            encoded: (0, 0),
            leased: BTreeMap::new(),
            ahead: PrefetchedVersions::default(),
            wrong: None,
        }
    }

    /// Of a layer of which no version below `cut` is needed but the newest ones.
    pub(super) fn new(table: &Memtable, cut: Revision) -> UndoBuilder {
        let Some((first, _)) = table.history(Revision(-1)).next() else {
            return UndoBuilder::none();
        };
        let first = first.revision;
        let span = (table.last_change().0.0 - first.0).unsigned_abs() + 1;
        let count = (table.version_count() as u64).div_ceil(BUCKET_CHANGES);
        let width = span.div_ceil(count);
        let buckets = (0..span.div_ceil(width)).map(|_| Vec::new()).collect();
        UndoBuilder { cut, first, width, buckets, ..UndoBuilder::none() }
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
            Ok(chain) => {
                versions.last().map(|last| chain.after(separator.store(last), last.revision))
            }
            Err(what) => {
                self.wrong = Some(what);
                change.value.clone()
            }
        }
    }

    fn take_key(
        &mut self,
        key: &Bytes,
        versions: &Versions,
        old: Option<&Bytes>,
        (deltas, separator): (&mut Deltas, &mut Separator),
    ) -> Result<UndoChain, Malformed> {
        let below = old.map(UndoChain::split).transpose()?;
        let (below, mut chain) =
            below.map_or((None, UndoChain::default()), |(log, chain)| (Some(log), chain));
        let head = below.as_ref().map(|log| StoredVersion::head(log)).transpose()?;
        let separated = below.as_ref().map_or(Ok(None), |log| reference_of(log))?;
        let first = versions.above(Revision(-1)).next();
        if let (Some(head), Some(first)) = (&head, first)
            && head.is_tombstone != (first.turn() == KeyTransition::Created)
        {
            return Err(Malformed("a version that the next change of its key does not follow"));
        }
        if let (Some(value), Some(first)) = (separated, first) {
            separator.replace(value, first.revision);
        }
        self.take_lease(key, head.map_or(LeaseId::NONE, |head| head.lease), versions);
        let mut last: Option<&Arc<Record>> = None;
        for version in versions.above(Revision(-1)) {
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
                    // A copy: what waits must not keep a page.
                    let whole =
                        || ReplacedVersion::Below { log: Bytes::copy_from_slice(log), before };
                    delta.map_or_else(whole, ReplacedVersion::Delta)
                }
            };
            // What a compaction has cut already never reaches the disk.
            if version.revision >= self.cut {
                let replaced =
                    if version.revision == self.cut { ReplacedVersion::Nothing } else { replaced };
                let place = (version.revision.0 - self.first.0).unsigned_abs() / self.width;
                let place = usize::try_from(place).expect("few buckets");
                self.buckets[place].push(PendingUndo { record: Arc::clone(version), replaced });
            }
        }
        Ok(chain)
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
            for PendingUndo { record, replaced } in &mut changes[*change..] {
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

    /// What goes into `undo`, in order.
    pub(super) fn take_undo(&mut self) -> impl Iterator<Item = TreeChange> + use<> {
        let mut buckets = std::mem::take(&mut self.buckets);
        let mut bucket = Vec::new();
        std::iter::from_fn(move || {
            while bucket.is_empty() {
                bucket = buckets.pop_front()?;
                bucket.sort_unstable_by_key(|one: &PendingUndo| std::cmp::Reverse(one.record.at()));
            }
            bucket.pop().map(|one| one.change())
        })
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
    fn change(&self) -> TreeChange {
        let form = match &self.replaced {
            ReplacedVersion::Nothing => Form::Nothing,
            ReplacedVersion::Before(record) => Form::Whole { log: record.log(), before: None },
            ReplacedVersion::Version { record, before } => {
                Form::Whole { log: record.log(), before: *before }
            }
            ReplacedVersion::Below { log, before } => Form::Whole { log, before: *before },
            ReplacedVersion::Delta(delta) => Form::Delta(delta),
        };
        let value = form.encode(self.record.turn(), self.record.key());
        TreeChange { key: Bytes::copy_from_slice(&undo_key(self.record.at())), value: Some(value) }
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
