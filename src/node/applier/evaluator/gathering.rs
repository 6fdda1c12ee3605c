//! Finds the keys that a large operation may delete, in slices and while other writes go on.
//!
//! ```text
//!  Gather ──▶ walk the store in slices ──▶ Gathered ──▶ latch: check against the writes in flight
//!             └─────── each record that the shard applies corrects what was found ───────┘
//! ```
//!
//! Invariant: once the shard is latched, the gathered keys are exactly the live keys of the ranges
//! and leases, writes in flight included. A key that does not change is found by the walk. For any
//! other key, its newest record has the last word.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::Right;
use crate::base::LeaseId;
use crate::base::canary::{Canary, is_planted};
use crate::base::garbage::Garbage;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::node::applier::reads::{READ_SLICE_BYTES, hold_for_write};
use crate::node::applier::{Awaited, ShardState, is_due};
use crate::node::mail::{DependsOn, GatherAsk, OperationId, ToOrderer};
use crate::node::view::Overlay;
use crate::node::{Outbox, StepContext};
use crate::shard::eval::{GatheredKeys, KeyMap};
use crate::shard::mvcc::cursor::{Budget, CursorStep, RangeCursor};
use crate::shard::mvcc::source::{AsOf, Content, ReadStop};
use crate::shard::store::{LeaseScan, Store};

/// What a shard gathers. The coordinator lets only a few operations do that at a time.
#[derive(Debug, Default)]
pub(super) struct Gatherings {
    all: BTreeMap<OperationId, KeyGathering>,
    /// Those that go on with the next slice, in turn.
    ready: VecDeque<OperationId>,
    /// Those that wait for a page.
    waiting: Vec<(Awaited, OperationId)>,
    /// Those that have all their keys, and have not told the coordinator yet.
    complete: Vec<OperationId>,
}

impl Gatherings {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn begin(&mut self, operation: OperationId, ask: Arc<GatherAsk>) {
        self.all.insert(operation, KeyGathering::new(ask));
        self.ready.push_back(operation);
    }

    /// The term has ended.
    pub(super) fn discard(self, garbage: &Garbage) {
        self.all.into_values().for_each(|gathering| gathering.found.keys.discard(garbage));
    }

    /// Walks for one slice.
    pub(super) fn walk(&mut self, shard: &mut ShardState, ctx: &StepContext, out: &mut Outbox) {
        let mut budget = ctx.config.read_slice_records;
        while budget > 0
            && let Some(operation) = self.ready.pop_front()
        {
            let gathering = self.all.get_mut(&operation).expect("it stays until its latch");
            let walked = gathering.walk(&shard.store, &mut budget);
            gathering.hold_versions(ctx);
            match walked {
                Ok(true) => self.complete.push(operation),
                Ok(false) => self.ready.push_back(operation),
                Err(stop) => self.waiting.push((shard.request_pages(stop, out), operation)),
            }
        }
    }

    /// Tells the coordinator which operations are ready for their latch. The shard does so only
    /// when its layer has room. Otherwise the other shards would stand still while this one waits.
    pub(super) fn report(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        for operation in self.complete.drain(..) {
            ctx.send_orderer(ToOrderer::Gathered(operation), out);
            // The operation may be decided before this step ends, but not logged.
            out.more = true;
        }
    }

    /// A page was read; `None`: all that wait for one look again.
    pub(super) fn on_read(&mut self, read: Awaited) {
        let due = self.waiting.extract_if(.., |(awaited, _)| is_due(*awaited, read));
        self.ready.extend(due.map(|(_, operation)| operation));
    }

    /// The shard has applied a record.
    pub(super) fn applied(&mut self, record: &Arc<Record>) {
        for gathering in self.all.values_mut() {
            gathering.found.correct(record);
        }
    }

    /// The shard is latched for an operation. Returns its keys, if it has gathered any, and the
    /// writes in flight that they depend on.
    pub(super) fn finish(
        &mut self,
        operation: OperationId,
        overlay: &Overlay,
    ) -> Option<(GatheredKeys, DependsOn)> {
        let (mut found, mut rests) = (self.all.remove(&operation)?.found, DependsOn::default());
        for record in overlay.records.values() {
            if !is_planted(Canary::GatheredKeysUnchecked) && found.correct(record) {
                rests = rests.and(DependsOn::on(record.revision));
            }
        }
        Some((found.keys, rests))
    }
}

/// The walk of one operation.
#[derive(Debug)]
struct KeyGathering {
    found: FoundKeys,
    /// The ranges that are left, the next one last.
    ranges: Vec<(RangeCursor, Content)>,
    /// The scan of the last lease in `found`, unless it has ended.
    lease: Option<LeaseScan>,
    /// Keys that the scans have reported.
    lease_keys: usize,
    /// The versions that the walk has taken, and their bytes.
    versions: usize,
    version_bytes: usize,
}

impl KeyGathering {
    fn new(ask: Arc<GatherAsk>) -> KeyGathering {
        let cursor = |range, content| {
            let mut cursor = RangeCursor::new(range, Direction::Ascending, AsOf::Newest);
            cursor.want(content);
            (cursor, content)
        };
        let keys = ask.ranges.keys.iter().map(|range| cursor(range, Content::Keys));
        let versions = ask.ranges.versions.iter().map(|range| cursor(range, Content::Values));
        let ranges = keys.chain(versions).collect();
        let found = FoundKeys { ask, keys: GatheredKeys::default() };
        KeyGathering { found, ranges, lease: None, lease_keys: 0, versions: 0, version_bytes: 0 }
    }

    /// Has the account of answers hold the versions. If that is full, no more of them are read.
    fn hold_versions(&mut self, ctx: &StepContext) {
        let keys = &mut self.found.keys;
        if !hold_for_write(ctx, &mut keys.held, (self.versions, self.version_bytes)) {
            keys.lacks_versions = true;
            self.ranges.retain(|(_, content)| *content != Content::Values);
        }
    }

    /// Looks at up to `budget` keys, and takes them off the budget. Returns whether it has ended.
    fn walk(&mut self, store: &Store, budget: &mut usize) -> Result<bool, ReadStop> {
        while *budget > 0 {
            if !self.ranges.is_empty() {
                self.walk_range(store, budget)?;
            } else if let Some(scan) = &mut self.lease {
                let number = self.found.keys.on_leases.len() - 1;
                let has_ended = scan.step(store, budget, |key| {
                    self.found.set_on_lease(number, key, true);
                    self.lease_keys += 1;
                })?;
                self.lease.take_if(|_| has_ended);
            } else {
                let FoundKeys { ask, keys } = &mut self.found;
                let next = ask.leases.get(keys.on_leases.len());
                let Some(id) = next.filter(|_| self.lease_keys < ask.lease_keys_max) else {
                    return Ok(true);
                };
                self.lease = Some(LeaseScan::new(store, *id));
                keys.on_leases.push(KeyMap::new());
                *budget -= 1;
            }
        }
        Ok(false)
    }

    fn walk_range(&mut self, store: &Store, budget: &mut usize) -> Result<(), ReadStop> {
        let Some((cursor, content)) = self.ranges.last_mut() else { return Ok(()) };
        let (found, before) = (&mut self.found.keys.in_ranges, cursor.visited());
        let bytes = if *content == Content::Values { READ_SLICE_BYTES } else { usize::MAX };
        let step = cursor.step(store, Budget { keys: *budget, bytes }, |record| {
            let version = found.entry(record.key().into()).or_default();
            if *content == Content::Values {
                // A version that shares the memory of its page would keep all of that page.
                let copy = record.shares_memory().then(|| Arc::new(record.copied()));
                *version = copy.or_else(|| Some(Arc::clone(record)));
                self.versions += 1;
                self.version_bytes += record.kv().len();
            }
            ControlFlow::Continue(())
        });
        *budget = budget.saturating_sub(1 + cursor.visited() - before);
        match step? {
            CursorStep::Ended => drop(self.ranges.pop()),
            CursorStep::Paused | CursorStep::Full => *budget = 0,
        }
        Ok(())
    }
}

/// The keys that were found so far.
#[derive(Debug)]
struct FoundKeys {
    ask: Arc<GatherAsk>,
    keys: GatheredKeys,
}

impl FoundKeys {
    /// Takes the newest record of a key. Returns whether it concerns the operation.
    fn correct(&mut self, record: &Arc<Record>) -> bool {
        let (key, ranges) = (record.key(), &self.ask.ranges);
        let has_version = ranges.versions.contains(key);
        let mut concerns = has_version || ranges.keys.contains(key);
        if concerns && record.is_tombstone() {
            self.keys.in_ranges.remove(key);
        } else if concerns {
            self.keys.in_ranges.insert(key.into(), has_version.then(|| Arc::clone(record)));
        }
        for number in 0..self.keys.on_leases.len() {
            let is_on = record.lease != LeaseId::NONE && record.lease == self.ask.leases[number];
            concerns |= self.set_on_lease(number, key, is_on) || is_on;
        }
        concerns
    }

    /// Notes whether a key is on one of the leases. Returns whether that is news.
    fn set_on_lease(&mut self, number: usize, key: &[u8], is_on: bool) -> bool {
        let keys = &mut self.keys.on_leases[number];
        let is_news = match is_on {
            true => keys.insert(key.into(), None).is_none(),
            false => keys.remove(key).is_some(),
        };
        if let Some(rights) = self.ask.guard.as_ref().filter(|_| is_news)
            && !rights.cover(Right::Write, &KeyRange::single(Bytes::copy_from_slice(key)))
        {
            match is_on {
                true => self.keys.forbidden += 1,
                false => self.keys.forbidden -= 1,
            }
        }
        is_news
    }
}
