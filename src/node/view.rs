//! A shard's own state as evaluation and reads see it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::mail::DependsOn;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{LeaseId, Revision};
use crate::shard::eval::{Missing, ReadKey, ReadValue, View};
use crate::shard::memtable::size_of_version;
use crate::shard::mvcc::run::{ShardAsk, ShardRange, ShardRun};
use crate::shard::mvcc::source::{AsOf, ReadStop, VersionSource};
use crate::shard::store::{LeasedBelow, NewestHead, Overlaid, Store};

/// Times that a write may read a key and still wait for pages aside. One that reads more holds up
/// what comes after it and keeps what it has read: its pages need not be in memory together.
const KEYS_ASIDE_MAX: usize = 4;

/// A shard's writes in flight.
#[derive(Debug, Default)]
pub(super) struct Overlay {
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
pub(super) enum Blocked {
    /// This revision has to be applied first.
    Applied(Revision),
    /// Pages are missing, or damaged.
    Pages(ReadStop),
}

/// What was read, kept while an operation waits for the rest: nothing else is evaluated meanwhile,
/// so the newest state stays what it is. So it needs no more pages at once than one key does.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    ranges: BTreeMap<ShardAsk, PartialRange>,
    /// Newest versions by key; `None` as long as nothing was lacking, as for most writes.
    keys: Option<BTreeMap<Bytes, Option<Arc<Record>>>>,
    leased: BTreeMap<LeaseId, LeasedBelow>,
}

/// A range as far as it was read.
#[derive(Debug)]
enum PartialRange {
    UnderWay(Box<ShardRange>),
    Done(ShardRun),
}

/// The newest state of one shard, what is in flight included. Notes what an evaluation rests on
/// and what blocked it.
#[derive(Debug)]
pub(super) struct EvalView<'a> {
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
    /// `newest_head` may leave out a value, and whether it has.
    may_omit_values: bool,
    has_omitted_value: Cell<bool>,
    /// The last key that was read, and its version. A compare, a plan and its result each ask for
    /// the same one.
    last_read: RefCell<Option<(Bytes, NewestHead)>>,
}

impl<'a> EvalView<'a> {
    pub(super) fn new(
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
            has_omitted_value: Cell::new(false),
            last_read: RefCell::new(None),
        }
    }

    /// Lets a write replace a large value without reading it.
    pub(super) fn omitting_values(self, may_omit_values: bool) -> EvalView<'a> {
        EvalView { may_omit_values, ..self }
    }

    /// Whether a version that this view has returned lacks its value.
    pub(super) fn has_omitted_value(&self) -> bool {
        self.has_omitted_value.get()
    }

    pub(super) fn rests(&self) -> DependsOn {
        self.rests.get()
    }

    /// What has to be waited for before this can be evaluated again.
    pub(super) fn blocked(&self) -> Blocked {
        self.read_cache.borrow_mut().keys.get_or_insert_default();
        match (self.stop.take(), self.wants_applied.get()) {
            (Some(stop), _) => Blocked::Pages(stop),
            (None, Some(revision)) => Blocked::Applied(revision),
            (None, None) => unreachable!("a shard lacks nothing of its own else"),
        }
    }

    /// Whether nothing else may be evaluated until this is.
    pub(super) fn holds_up(&self) -> bool {
        self.ranged.get() || self.keys_read.get() > KEYS_ASIDE_MAX
    }

    fn read(&self, key: &Bytes, may_omit_value: bool) -> Result<Option<Arc<Record>>, Missing> {
        self.keys_read.set(self.keys_read.get() + 1);
        let mut last_read = self.last_read.borrow_mut();
        let head = match &*last_read {
            Some((last, head)) if last == key && (may_omit_value || !head.lacks_value) => head,
            _ => &last_read.insert((key.clone(), self.look_up(key, may_omit_value)?)).1,
        };
        self.has_omitted_value.set(self.has_omitted_value.get() || head.lacks_value);
        Ok(head.record.clone())
    }

    fn look_up(&self, key: &Bytes, may_omit_value: bool) -> Result<NewestHead, Missing> {
        let in_flight = self.overlay.records.get(key).inspect(|it| self.rest_on(it.revision));
        let whole = || self.noted(self.overlaid().newest(key));
        // The read cache holds only whole versions.
        let record = match &mut self.read_cache.borrow_mut().keys {
            Some(keys) if keys.contains_key(key) => keys[key].clone(),
            Some(keys) => keys.entry(key.clone()).or_insert(whole()?).clone(),
            None if may_omit_value && in_flight.is_none() => {
                return self.noted(self.store.newest_head(key));
            }
            None => whole()?,
        };
        Ok(NewestHead { record, lacks_value: false })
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
    pub(super) fn give(&self, ask: &ReadKey) -> Result<ReadValue, Missing> {
        match ask {
            ReadKey::Key(key) => self.newest(key).map(ReadValue::Key),
            ReadKey::Range(ask) => self.range(ask).map(ReadValue::Run),
            ReadKey::LeaseKeys(id) => self.lease_keys(*id).map(ReadValue::Keys),
            ReadKey::LeaseRecords(id) => {
                let keys = self.lease_keys(*id)?;
                let found: Vec<_> = keys.iter().map(|key| self.newest(key)).collect();
                let found = found.into_iter().collect::<Result<Vec<_>, Missing>>()?;
                let records: Vec<_> = found.into_iter().flatten().collect();
                Ok(ReadValue::Run(ShardRun { count: records.len() as u64, records, more: false }))
            }
        }
    }

    /// The keys attached to a lease, attachments in flight included.
    fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Missing> {
        let found = {
            let mut read_cache = self.read_cache.borrow_mut();
            self.store.keys_of(id, read_cache.leased.entry(id).or_default())
        };
        let mut keys = self.noted(found)?;
        keys.retain(|key| !self.overlay.records.contains_key(key));
        for (key, record) in &self.overlay.records {
            if record.lease == id && !record.is_tombstone() {
                self.rest_on(record.revision);
                keys.push(key.clone());
            }
        }
        keys.sort();
        Ok(keys)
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
    /// Reads a range, or goes on with it.
    fn range(&mut self, source: &dyn VersionSource, ask: &ShardAsk) -> Result<ShardRun, ReadStop> {
        let begin = || PartialRange::UnderWay(Box::new(ShardRange::new(ask.clone(), source)));
        let reading = self.ranges.entry(ask.clone()).or_insert_with(begin);
        if let PartialRange::UnderWay(range) = reading {
            *reading = PartialRange::Done(range.finish(source)?);
        }
        let PartialRange::Done(run) = reading else { unreachable!("it was finished") };
        Ok(run.clone())
    }

    /// Forgets everything: something else is evaluated.
    pub(super) fn clear(&mut self) {
        self.ranges.clear();
        self.keys = None;
        self.leased.clear();
    }
}

impl View for EvalView<'_> {
    fn newest(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        self.read(key, false)
    }

    fn newest_head(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        self.read(key, self.may_omit_values)
    }

    fn range(&self, ask: &ShardAsk) -> Result<ShardRun, Missing> {
        if let (AsOf::Newest, Some(key)) = (ask.as_of, ask.range.as_single()) {
            let records: Vec<_> = self.newest(key)?.into_iter().collect();
            return Ok(ShardRun { count: records.len() as u64, records, more: false });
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
        self.noted(self.read_cache.borrow_mut().range(source, ask))
    }

    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing> {
        if self.overlay.leases_gone.contains(&id) {
            self.rest_on(Revision(0));
            return Ok(false);
        }
        Ok(self.store.has_lease(id))
    }
}
