//! Reads of one shard: at once where they are short, else in slices, between which they may wait
//! for pages.

use std::sync::Arc;

use super::Applier;
use super::read_queue::QueuedRead;
use crate::base::answers::Reservation;
use crate::base::change::HistoryFilter;
use crate::base::kube_key::{Class, KeyFlow};
use crate::base::limits::STRETCH_CHANGES_MAX;
use crate::base::range::KeyRange;
use crate::base::{CoreId, Revision};
use crate::node::mail::{CatchUp, ReadAsk, ReadId, ReadShare, ReadWhat, ToCore};
use crate::node::{Outbox, StepContext};
use crate::shard::eval::{ReadKey, ReadValue};
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::run::{ShardRange, SliceProgress};
use crate::shard::mvcc::source::{AsOf, ReadStop};
use crate::shard::store::{
    AuditScan, HashList, HistoryCursor, LeaseKeysAt, LiveRecords, NewestHead, OldVersionCursor,
    Store, UsageScan, ValueCursor,
};

/// What a shard gathers of one answer in any case, and so many records however large they are.
const ANSWER_FREE_BYTES: usize = 1 << 20;
/// The one that was asked for, and the next one: it tells whether there are more.
const ANSWER_FREE_RECORDS: usize = 2;
/// Bytes that one slice of a long read takes: about a millisecond that writes may have to wait.
pub(super) const READ_SLICE_BYTES: usize = 1 << 20;
/// Records that a shard gives to a snapshot at a time, in bytes. The last one may pass it.
const SNAPSHOT_GATHER_BYTES: usize = 2 << 20;
/// Bytes of a snapshot's slice. A snapshot fills its core for long, and a write waits for a slice
/// at each of its stages.
const SNAPSHOT_SLICE_BYTES: usize = READ_SLICE_BYTES / 4;
/// Changes of a snapshot's slice. Its history has a fixed end, so it need not outrun the writes.
const SNAPSHOT_SLICE_CHANGES: usize = STRETCH_CHANGES_MAX / 8;
/// `du` counts so many keys in the time in which a list takes one.
const USAGE_KEYS_PER_RECORD: usize = 8;

/// A read under way.
#[derive(Debug)]
pub(super) enum ReadJob {
    Asks(ReadId, Box<Asks>),
    Range(ReadId, Box<RangePart>),
    Hash(ReadId, Box<HashList>),
    Audit(ReadId, Box<AuditScan>),
    Usage(ReadId, Box<UsageScan>),
    HistoryWindow(CoreId, u64, Box<HistoryCursor>),
    Live(ReadId, Box<LiveRecords>),
    History(ReadId, Box<OldVersionCursor>),
    LargeValues(ReadId, Box<ValueCursor>),
}

impl ReadJob {
    /// The keys that it has looked at and the bytes that it has taken, if it counts them.
    pub(super) fn taken(&self) -> Option<(usize, usize)> {
        match self {
            ReadJob::Range(_, part) => Some(part.taken),
            ReadJob::Asks(_, asks) => Some((asks.visited, asks.bytes)),
            _ => None,
        }
    }
}

/// The line in which a read waits; `None` if it reads only single keys.
fn flow_of(what: &ReadWhat, prefix: &str) -> Option<KeyFlow> {
    let of = |range: &KeyRange| {
        range.as_single().is_none().then(|| KeyFlow::of(prefix, &range.start, usize::MAX))
    };
    match what {
        ReadWhat::Range(ask, _) => of(&ask.range),
        ReadWhat::Asks(asks) => asks.iter().find_map(|ask| match ask {
            ReadKey::Range(ask) => of(&ask.range),
            ReadKey::LeaseKeys(_) => Some(KeyFlow { class: Class::Normal, id: 0 }),
            ReadKey::Key(_) | ReadKey::Head(_) => None,
        }),
        ReadWhat::Hash(_)
        | ReadWhat::Audit(_)
        | ReadWhat::Usage(_)
        | ReadWhat::Live { .. }
        | ReadWhat::History { .. }
        | ReadWhat::LargeValues(_) => Some(KeyFlow::BACKGROUND),
    }
}

/// A shard's part of a Range.
#[derive(Debug)]
pub(super) struct RangePart {
    range: ShardRange,
    /// Whether the client could be answered page by page.
    is_by_key: bool,
    held: Option<Reservation>,
    /// Records and bytes that it has taken.
    taken: (usize, usize),
}

/// Asks that are answered one after the other.
#[derive(Debug)]
pub(super) struct Asks {
    at: Revision,
    /// The next one last.
    left: Vec<ReadKey>,
    given: Vec<(ReadKey, ReadValue)>,
    /// The range that is read, if the next ask is for one and was begun.
    range: Option<Box<ShardRange>>,
    /// The same of a lease.
    lease: Option<Box<LeaseKeysAt>>,
    /// Bytes of the ranges that are read, and the keys that were looked at for them.
    bytes: usize,
    visited: usize,
    held: Option<Reservation>,
}

impl RangePart {
    /// Goes on for a slice. The run when it is complete, or that there is no room for it.
    fn step(
        &mut self,
        ctx: &StepContext,
        store: &Store,
        budget: Budget,
    ) -> Result<Option<ReadShare>, ReadStop> {
        let RangePart { range, is_by_key, held, taken } = self;
        let step = range.step(store, budget);
        *taken = (range.visited(), range.taken().1);
        if !hold(ctx, held, range.taken(), *is_by_key) {
            return Ok(Some(ReadShare::NoRoom));
        }
        Ok(match step? {
            SliceProgress::Done(run) => Some(ReadShare::Run(run, held.take().map(Arc::new))),
            SliceProgress::Paused => None,
        })
    }
}

impl Asks {
    /// Goes on for a slice. The answers when all are there, or that there is no room for them.
    fn step(
        &mut self,
        ctx: &StepContext,
        store: &Store,
        budget: Budget,
    ) -> Result<Option<ReadShare>, ReadStop> {
        let mut budget = budget;
        while let Some(ask) = self.left.last() {
            if budget.keys == 0 {
                return Ok(None);
            }
            let given = match ask {
                ReadKey::Key(key) => ReadValue::Key(store.at(key, self.at)?),
                ReadKey::Head(key) => {
                    let record = store.head_at(key, self.at)?;
                    ReadValue::Head(NewestHead { record, lacks_value: true })
                }
                ReadKey::Range(ask) => {
                    let as_of = match ask.as_of {
                        AsOf::Newest => AsOf::At(self.at),
                        older @ AsOf::At(_) => older,
                    };
                    let begin = || Box::new(ShardRange::new(ask.read_at(as_of), store));
                    let range = self.range.get_or_insert_with(begin);
                    let step = range.step(store, budget);
                    let (records, bytes) = range.taken();
                    if !hold(ctx, &mut self.held, (records, self.bytes + bytes), false) {
                        return Ok(Some(ReadShare::NoRoom));
                    }
                    match step? {
                        SliceProgress::Done(run) => {
                            (self.bytes, self.visited) =
                                (self.bytes + bytes, self.visited + range.visited());
                            budget = budget.less(range.visited(), 0);
                            self.range = None;
                            ReadValue::Run(run)
                        }
                        SliceProgress::Paused => return Ok(None),
                    }
                }
                ReadKey::LeaseKeys(id) => {
                    let begin = || Box::new(LeaseKeysAt::new(store, *id, self.at));
                    let (lease, before) = (self.lease.get_or_insert_with(begin), budget.keys);
                    let Some(keys) = lease.step(store, &mut budget.keys)? else { return Ok(None) };
                    self.visited += before - budget.keys;
                    self.lease = None;
                    ReadValue::Keys(keys)
                }
            };
            budget = budget.less(1, 0);
            self.given.extend(self.left.pop().map(|ask| (ask, given)));
        }
        let given = std::mem::take(&mut self.given);
        Ok(Some(ReadShare::Values(given, self.held.take().map(Arc::new))))
    }
}

/// Has the account of answers hold the records that a long read has taken. False if there is no
/// room for them. What can be read page by page leaves half of the room to the rest.
fn hold(
    ctx: &StepContext,
    held: &mut Option<Reservation>,
    (records, bytes): (usize, usize),
    is_by_key: bool,
) -> bool {
    if bytes <= ANSWER_FREE_BYTES {
        return true;
    }
    let answers = &ctx.shared.answers;
    held.get_or_insert_with(|| Reservation::new(answers)).set(bytes);
    let is_short = if is_by_key { answers.is_tight() } else { answers.is_full() };
    records <= ANSWER_FREE_RECORDS || !is_short
}

/// The same for what a write returns. A client cannot ask for that in pages, so it may exceed the
/// account as long as there is memory to spare.
pub(super) fn hold_for_write(
    ctx: &StepContext,
    held: &mut Option<Reservation>,
    taken: (usize, usize),
) -> bool {
    hold(ctx, held, taken, false)
        || ctx.shared.answers.held() < ctx.config.memory.write_answers_bytes()
}

impl Applier {
    /// Begins a read whose keys are applied up to its revision.
    pub(super) fn start_read(&mut self, ctx: &mut StepContext, ask: ReadAsk, out: &mut Outbox) {
        let flow = flow_of(&ask.what, &ctx.config.kubernetes_prefix);
        let job = match ask.what {
            ReadWhat::Asks(mut left) => {
                left.reverse();
                let given = Vec::with_capacity(left.len());
                let (range, lease, held) = (None, None, None);
                let asks =
                    Asks { at: ask.at, left, given, range, lease, bytes: 0, visited: 0, held };
                ReadJob::Asks(ask.id, Box::new(asks))
            }
            ReadWhat::Range(range, is_by_key) => {
                let range = ShardRange::new(range, &self.shard.store);
                ReadJob::Range(
                    ask.id,
                    Box::new(RangePart { range, is_by_key, held: None, taken: (0, 0) }),
                )
            }
            ReadWhat::Hash(of) => ReadJob::Hash(ask.id, Box::new(HashList::new(of))),
            ReadWhat::Audit(audit) => {
                let work_ns_max = audit.work_ns_max.unwrap_or(u64::MAX);
                let scan = AuditScan::new(audit.span, audit.revision, work_ns_max);
                ReadJob::Audit(ask.id, Box::new(scan))
            }
            ReadWhat::Usage(query) => {
                ReadJob::Usage(ask.id, Box::new(UsageScan::new(query, ask.at)))
            }
            ReadWhat::Live { at, after } => {
                let live = LiveRecords::new(at, after, SNAPSHOT_GATHER_BYTES);
                ReadJob::Live(ask.id, Box::new(live.without_large_values()))
            }
            ReadWhat::LargeValues(values) => {
                ReadJob::LargeValues(ask.id, Box::new(ValueCursor::new(values)))
            }
            ReadWhat::History { compact, after, upto } => {
                let all = HistoryFilter::of(&KeyRange::all(), true);
                let cursor = HistoryCursor::new(all, after, upto, SNAPSHOT_GATHER_BYTES);
                let cursor = OldVersionCursor::new(cursor.within(SNAPSHOT_SLICE_CHANGES), compact);
                ReadJob::History(ask.id, Box::new(cursor))
            }
        };
        self.begin_read(ctx, QueuedRead { job, flow, is_gone: ask.is_gone }, out);
    }

    /// Watchers that are behind ask for a window of history.
    pub(super) fn catch_up(&mut self, ctx: &mut StepContext, ask: CatchUp, out: &mut Outbox) {
        let CatchUp { core, number, filter, after, upto, bytes_max } = ask;
        let flow = Some(KeyFlow::of(&ctx.config.kubernetes_prefix, &filter.first_range().start, 0));
        let cursor = HistoryCursor::new(filter, after, upto, bytes_max);
        let job = ReadJob::HistoryWindow(core, number, Box::new(cursor));
        self.begin_read(ctx, QueuedRead { job, flow, is_gone: None }, out);
    }

    /// What the read comes to, if it does in this slice.
    pub(super) fn step(
        &self,
        ctx: &StepContext,
        job: &mut ReadJob,
        is_gone: bool,
    ) -> Result<Option<(CoreId, ToCore)>, ReadStop> {
        let keys = ctx.config.read_slice_records;
        let budget = Budget { keys, bytes: READ_SLICE_BYTES };
        let share = |id: ReadId, share| Some((id.core, ToCore::Share(id, self.shard.id, share)));
        Ok(match job {
            ReadJob::Asks(id, _) | ReadJob::Range(id, _) | ReadJob::Usage(id, _) if is_gone => {
                share(*id, ReadShare::NoRoom)
            }
            ReadJob::Asks(id, asks) => {
                asks.step(ctx, &self.shard.store, budget)?.and_then(|given| share(*id, given))
            }
            ReadJob::Range(id, part) => {
                part.step(ctx, &self.shard.store, budget)?.and_then(|run| share(*id, run))
            }
            ReadJob::Hash(id, list) => match list.step(&self.shard.store, keys)? {
                true => {
                    let list = std::mem::replace(list, Box::new(HashList::new(list.of())));
                    share(*id, ReadShare::Hash(list.finish()))
                }
                false => None,
            },
            ReadJob::Audit(id, scan) => {
                let sum = scan.step(&self.shard.store)?;
                sum.and_then(|sum| share(*id, ReadShare::Audit(Box::new(sum))))
            }
            ReadJob::Usage(id, scan) => {
                let table = scan.step(&self.shard.store, keys * USAGE_KEYS_PER_RECORD)?;
                table.and_then(|table| share(*id, ReadShare::Usage(Box::new(table))))
            }
            ReadJob::Live(id, live) => {
                let budget = Budget { bytes: SNAPSHOT_SLICE_BYTES, ..budget };
                let portion = live.step(&self.shard.store, budget)?;
                portion.and_then(|portion| share(*id, ReadShare::Live(portion)))
            }
            ReadJob::LargeValues(id, cursor) => {
                let records = cursor.step(&self.shard.store, SNAPSHOT_SLICE_BYTES)?;
                records.and_then(|records| share(*id, ReadShare::LargeValues(records)))
            }
            ReadJob::History(id, cursor) => {
                let window = cursor.step(&self.shard.store)?;
                window.and_then(|window| share(*id, ReadShare::History(window)))
            }
            ReadJob::HistoryWindow(core, number, cursor) => {
                let compact = self.shard.store.compact_revision();
                let window = if cursor.first_revision() < compact {
                    Err(compact)
                } else {
                    let Some(window) = cursor.step(&self.shard.store)? else { return Ok(None) };
                    Ok(window)
                };
                Some((*core, ToCore::HistoryWindow(*number, self.shard.id, window)))
            }
        })
    }
}
