//! A shard's own state as evaluation and reads see it.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::mail::DependsOn;
use crate::base::limits::TXN_SLICE_OPS;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{LeaseId, Revision};
use crate::shard::eval::{Missing, ReadKey, ReadValue, View};
use crate::shard::memtable::size_of_version;
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::run::{Content, ShardAsk, ShardRange, ShardRun, SliceProgress};
use crate::shard::mvcc::source::{AsOf, ReadStop, VersionSource};
use crate::shard::store::{LeaseKeysAt, NewestHead, Overlaid, Store};

/// Times that a write may read a key and still wait for pages aside. One that reads more holds up
/// what comes after it and keeps what it has read: its pages need not be in memory together.
const KEYS_ASIDE_MAX: usize = 4;

/// A shard's writes in flight.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// Newest version in flight of each key that has one, tombstones included.
    pub(super) records: BTreeMap<Bytes, Arc<Record>>,
    /// Leases whose end is in flight.
    pub(super) leases_gone: BTreeSet<LeaseId>,
    /// What the records will take of a layer.
    bytes: u64,
}

impl Overlay {
    pub(super) fn insert(&mut self, record: &Arc<Record>) {
        self.bytes += size_of_version(record);
        if let Some(before) = self.records.insert(record.key_bytes(), Arc::clone(record)) {
            self.bytes -= size_of_version(&before);
        }
    }

    /// What will come to a layer, but for versions that a newer one has overtaken here.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A record is applied: its entry goes unless a newer one has taken its place.
    pub(super) fn applied(&mut self, record: &Record) {
        if self.records.get(record.key()).is_some_and(|held| held.at() == record.at()) {
            self.records.remove(record.key());
            self.bytes -= size_of_version(record);
        }
    }
}

/// What an evaluation has to wait for.
#[derive(Debug)]
pub(crate) enum Blocked {
    /// This revision has to be applied first.
    Applied(Revision),
    /// Pages are missing, or damaged.
    Pages(ReadStop),
    /// The slice is used up.
    Slice,
}

/// What was read, kept while an operation waits for the rest: nothing else is evaluated meanwhile,
/// so the newest state stays what it is. So it needs no more pages at once than one key does.
#[derive(Debug, Default)]
pub(crate) struct ReadCache {
    ranges: BTreeMap<ShardAsk, PartialRange>,
    /// Newest versions by key; `None` as long as nothing was lacking, as for most writes.
    keys: Option<BTreeMap<Bytes, NewestHead>>,
    leases: BTreeMap<LeaseId, PartialLease>,
}

/// A range as far as it was read.
#[derive(Debug)]
enum PartialRange {
    UnderWay(Box<ShardRange>),
    Done(ShardRun),
}

/// The keys of a lease as far as they were found.
#[derive(Debug)]
enum PartialLease {
    UnderWay(Box<LeaseKeysAt>),
    Done(Vec<Bytes>),
}

/// The newest state of one shard, what is in flight included. Notes what an evaluation rests on
/// and what blocked it.
#[derive(Debug)]
pub(crate) struct EvalView<'a> {
    store: &'a Store,
    overlay: &'a Overlay,
    /// What the store stands at.
    applied: Revision,
    read_cache: &'a RefCell<ReadCache>,
    rests: Cell<DependsOn>,
    /// A revision in flight that was asked for as an old one.
    wants_applied: Cell<Option<Revision>>,
    stop: RefCell<Option<ReadStop>>,
    /// Whether a range was read that is no single key.
    ranged: Cell<bool>,
    /// How often a single key was read.
    keys_read: Cell<usize>,
    /// Whether `newest_head` may leave out a value.
    may_omit_values: bool,
    /// What may still be read in this slice.
    budget: Cell<Budget>,
    is_sliced: bool,
    /// The keys of ranges that it has visited, and the bytes that it has taken of them.
    taken: Cell<(usize, usize)>,
    /// The last key that was read, and its version. A compare, a plan and its result each ask for
    /// the same one.
    last_read: RefCell<Option<(Bytes, NewestHead)>>,
}

impl<'a> EvalView<'a> {
    pub(crate) fn new(
        store: &'a Store,
        overlay: &'a Overlay,
        applied: Revision,
        read_cache: &'a RefCell<ReadCache>,
    ) -> EvalView<'a> {
        EvalView {
            store,
            overlay,
            applied,
            read_cache,
            rests: Cell::default(),
            wants_applied: Cell::new(None),
            stop: RefCell::new(None),
            ranged: Cell::new(false),
            keys_read: Cell::new(0),
            may_omit_values: false,
            budget: Cell::new(Budget::UNBOUNDED),
            is_sliced: false,
            taken: Cell::default(),
            last_read: RefCell::new(None),
        }
    }

    /// Lets a write replace a large value without reading it. That must not change between a plan
    /// and its result.
    pub(crate) fn omit_values(&mut self, may_omit_values: bool) {
        self.may_omit_values = may_omit_values;
    }

    /// Limits the view to one slice of reading.
    pub(super) fn within(self, budget: Budget) -> EvalView<'a> {
        EvalView { budget: Cell::new(budget), is_sliced: true, ..self }
    }

    /// Whether something is left of the slice.
    pub(super) fn has_budget(&self) -> bool {
        let Budget { keys, bytes } = self.budget.get();
        keys > 0 && bytes > 0
    }

    /// How many keys of ranges it has visited, and the bytes that it has taken of them.
    pub(super) fn taken(&self) -> (usize, usize) {
        self.taken.get()
    }

    fn spend(&self, keys: usize, bytes: usize) {
        self.budget.set(self.budget.get().less(keys, bytes));
    }

    pub(super) fn rests(&self) -> DependsOn {
        self.rests.get()
    }

    /// What has to be waited for before this can be evaluated again.
    pub(crate) fn blocked(&self) -> Blocked {
        self.read_cache.borrow_mut().keys.get_or_insert_default();
        match (self.stop.take(), self.wants_applied.get()) {
            (Some(stop), _) => Blocked::Pages(stop),
            (None, Some(revision)) => Blocked::Applied(revision),
            (None, None) => Blocked::Slice,
        }
    }

    /// Whether nothing else may be evaluated until this is.
    pub(super) fn holds_up(&self) -> bool {
        self.ranged.get() || self.keys_read.get() > KEYS_ASIDE_MAX
    }

    fn read(&self, key: &Bytes, may_omit_value: bool) -> Result<NewestHead, Missing> {
        self.keys_read.set(self.keys_read.get() + 1);
        let mut last_read = self.last_read.borrow_mut();
        Ok(match &*last_read {
            Some((last, head)) if last == key && (may_omit_value || !head.lacks_value) => head,
            _ => &last_read.insert((key.clone(), self.look_up(key, may_omit_value)?)).1,
        }
        .clone())
    }

    fn look_up(&self, key: &Bytes, may_omit_value: bool) -> Result<NewestHead, Missing> {
        let in_flight = self.overlay.records.get(key).inspect(|it| self.rest_on(it.revision));
        let keys = &mut self.read_cache.borrow_mut().keys;
        let cached = keys.as_ref().and_then(|keys| keys.get(key));
        if let Some(head) = cached.filter(|head| may_omit_value || !head.lacks_value) {
            return Ok(head.clone());
        }
        let head = self.noted(match may_omit_value && in_flight.is_none() {
            true => self.store.newest_head(key),
            false => {
                self.overlaid().newest(key).map(|record| NewestHead { record, lacks_value: false })
            }
        })?;
        self.spend(0, head.record.as_ref().map_or(0, |record| record.kv().len()));
        keys.iter_mut().for_each(|keys| drop(keys.insert(key.clone(), head.clone())));
        Ok(head)
    }

    fn overlaid(&self) -> Overlaid<'a> {
        Overlaid { store: self.store, overlay: &self.overlay.records }
    }

    fn rest_on(&self, revision: Revision) {
        self.rests.set(self.rests.get().and(DependsOn { in_flight: true, revision }));
    }

    fn rest_on_range(&self, range: &KeyRange) {
        for record in self.overlaid().in_flight(range) {
            self.rest_on(record.revision);
        }
    }

    /// Notes what is missing. Damage counts above all; pages are gathered.
    fn noted<T>(&self, read: Result<T, ReadStop>) -> Result<T, Missing> {
        read.map_err(|stop| {
            let mut noted = self.stop.borrow_mut();
            match (&mut *noted, stop) {
                (Some(ReadStop::Wanted(all)), ReadStop::Wanted(more)) => all.extend(more),
                (Some(ReadStop::Damaged(_)), _) => {}
                (noted, stop) => *noted = Some(stop),
            }
            Missing
        })
    }

    /// Answers one ask.
    pub(crate) fn give(&self, ask: &ReadKey) -> Result<ReadValue, Missing> {
        let given = match ask {
            ReadKey::Key(key) => self.newest(key).map(ReadValue::Key),
            ReadKey::Head(key) => self.newest_head(key).map(ReadValue::Head),
            ReadKey::Range(ask) => self.range(ask).map(|run| ReadValue::Run(run.into_owned())),
            ReadKey::LeaseKeys(id) => self.lease_keys(*id).map(ReadValue::Keys),
        };
        self.spend(1, 0);
        given
    }

    /// The keys attached to a lease, for the translator of a move. A serving shard gathers them
    /// before it is latched instead.
    fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Missing> {
        assert!(self.overlay.records.is_empty(), "a lease's keys are read beside writes in flight");
        let leases = &mut self.read_cache.borrow_mut().leases;
        let begin =
            || PartialLease::UnderWay(Box::new(LeaseKeysAt::new(self.store, id, self.applied)));
        let reading = leases.entry(id).or_insert_with(begin);
        loop {
            match reading {
                PartialLease::Done(keys) => return Ok(keys.clone()),
                PartialLease::UnderWay(finder) => {
                    let keys = self.noted(finder.step(self.store, &mut self.budget.get().keys))?;
                    *reading = PartialLease::Done(keys.ok_or(Missing)?);
                }
            }
        }
    }

    /// Reads a range, or goes on with it.
    fn read_range(&self, source: &dyn VersionSource, ask: &ShardAsk) -> Result<ShardRun, Missing> {
        let ranges = &mut self.read_cache.borrow_mut().ranges;
        let begin = || PartialRange::UnderWay(Box::new(ShardRange::new(ask.clone(), source)));
        let reading = ranges.entry(ask.clone()).or_insert_with(begin);
        loop {
            match reading {
                PartialRange::Done(run) => return Ok(run.clone()),
                PartialRange::UnderWay(range) => {
                    let (keys, bytes) = (range.visited(), range.taken().1);
                    let step = range.step(source, self.budget.get());
                    let (keys, bytes) =
                        (range.visited() - keys, range.taken().1.saturating_sub(bytes));
                    self.spend(keys, bytes);
                    self.taken.update(|before| (before.0 + keys, before.1 + bytes));
                    let SliceProgress::Done(run) = self.noted(step)? else {
                        self.spend(usize::MAX, 0);
                        return Err(Missing);
                    };
                    // A copy would take long, and the coordinator asks only once.
                    if self.is_sliced && run.records.len() > TXN_SLICE_OPS {
                        ranges.remove(ask);
                        return Ok(run);
                    }
                    *reading = PartialRange::Done(run);
                }
            }
        }
    }

    /// Sees to it that everything up to a revision that is asked for is applied.
    fn reach(&self, at: Revision) -> Result<(), Missing> {
        if at > self.applied {
            // The overlay holds the newest version of a key alone, not the one at `at`.
            if !self.overlay.records.is_empty() {
                self.wants_applied.set(self.wants_applied.get().max(Some(at)));
                return Err(Missing);
            }
            // Nothing of this shard is in flight, but the revision itself is.
            self.rest_on(at);
        }
        Ok(())
    }
}

impl ReadCache {
    /// Forgets the keys if they are many. The coordinator has them, and asks for nothing twice.
    pub(super) fn trim(&mut self) {
        self.keys.take_if(|keys| keys.len() > TXN_SLICE_OPS);
    }

    /// Forgets everything: something else is evaluated.
    pub(crate) fn clear(&mut self) {
        self.ranges.clear();
        self.keys = None;
        self.leases.clear();
    }
}

impl View for EvalView<'_> {
    fn newest(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        self.read(key, false).map(|head| head.record)
    }

    fn newest_head(&self, key: &Bytes) -> Result<NewestHead, Missing> {
        self.read(key, self.may_omit_values)
    }

    fn range(&self, ask: &ShardAsk) -> Result<Cow<'_, ShardRun>, Missing> {
        if let (AsOf::Newest, Some(key)) = (ask.as_of, ask.range.as_single()) {
            let head = self.read(key, ask.content != Content::Values)?;
            let records: Vec<_> = head.record.into_iter().collect();
            return Ok(Cow::Owned(ShardRun { count: records.len() as u64, records, more: false }));
        }
        self.ranged.set(true);
        let overlaid = self.overlaid();
        let source: &dyn VersionSource = match ask.as_of {
            AsOf::Newest => {
                self.rest_on_range(&ask.range);
                &overlaid
            }
            AsOf::At(at) => {
                self.reach(at)?;
                self.store
            }
        };
        self.read_range(source, ask).map(Cow::Owned)
    }

    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing> {
        if self.overlay.leases_gone.contains(&id) {
            self.rest_on(Revision(0));
            return Ok(false);
        }
        Ok(self.store.has_lease(id))
    }
}
