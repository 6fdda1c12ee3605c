//! Builds snapshots: the store at one revision, as a file that etcd's tools read.
//!
//! The file is sorted by revision, and the shards' trees by key. So this module first collects all
//! records: from each shard the live keys, and then the old versions since the compact revision.
//! The thread of `runtime/storage/snapshot_writer` sorts them and builds the file part by part.
//! Large values are only announced to it. They are read while the file is sent.
//!
//! Invariants:
//! - Revision, leases, alarms and users are read at one moment.
//! - No compaction waits for a client. If one waits for a snapshot, its large values are read at
//!   once, and go to the scratch file.
//! - A snapshot has at most one read and one job for the scratch thread in progress.
//!
//! Tests: buckets.rs, tests/server/crash.rs, tests/go/snapshot_test.go.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::base::change::end_of;
use crate::base::limits::SNAPSHOT_IDLE_MS;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::shared::{RingIndex, RingPoint};
use crate::base::{ChangeId, Revision, ShardId, Tick};
use crate::node::mail::{Origin, ReadAsk, ReadId, ReadShare, ReadWhat, Saved, ToShard};
use crate::node::members::described;
use crate::node::reads::reader::Reader;
use crate::node::replica::Replica;
use crate::node::{Contents, Outbox, SaveAction, SaveOp, SaveReport, StepContext, ValueDemand};
use crate::shard::memtable::size_of_version;
use crate::shard::store::LargeValue;
use crate::wire::call::{Answer, SnapshotTicket};

/// Time between two checks whether a client still wants a snapshot.
const SNAPSHOT_LOOK_MS: u64 = 1_000;
/// Large values that a shard is asked for at a time, in bytes. The last one may pass it.
const SNAPSHOT_VALUES_BYTES: u64 = 4 << 20;

/// Snapshots under way.
#[derive(Debug, Default)]
pub(in crate::node) struct SnapshotBuilder {
    savings: Vec<Saving>,
    begun: u64,
}

#[derive(Debug)]
struct Saving {
    number: u64,
    /// Alive while a client wants it.
    ticket: Weak<SnapshotTicket>,
    /// The call that waits for the next part.
    waiting: Option<Origin>,
    /// When a part was last asked for or answered.
    touched: Tick,
    begun: Tick,
    /// Until everything is read.
    gathering: Option<Gathering>,
    /// Until the keeper has or knows of all records.
    contents: Option<Box<Contents>>,
    /// Records and announcements that wait for the keeper.
    ready: (Vec<Arc<Record>>, Vec<LargeValue>),
    ready_bytes: u64,
    /// Bytes of the records that the keeper is at work on.
    handed_bytes: u64,
    /// What the keeper said last.
    demand: ValueDemand,
    /// The number of the read under way.
    reading: Option<u64>,
    /// The keeper is at work on it.
    is_worked_on: bool,
    /// It failed or is not wanted; it goes when no read is under way.
    is_over: bool,
}

/// How far the records are gathered.
#[derive(Debug)]
struct Gathering {
    at: Revision,
    position: RingIndex,
    compact: Revision,
    /// What is held against compaction.
    held: Revision,
    /// Shards that are not done with, the current one first.
    shards: VecDeque<ShardId>,
    next: SnapshotStep,
    /// The large values that are not read yet, by shard and number.
    unread: BTreeMap<ShardId, BTreeMap<u64, LargeValue>>,
}

/// What is read next of a shard.
#[derive(Clone, Debug)]
enum SnapshotStep {
    /// Keys after this one that are live at the snapshot's revision.
    Live(Option<Bytes>),
    /// Changes after this place.
    History(ChangeId),
}

impl Gathering {
    /// Notes how far a share has come. Returns its records, and the values that it has left out.
    fn take(&mut self, share: ReadShare) -> (Vec<Arc<Record>>, Vec<LargeValue>) {
        let (portion, shard) = match (share, self.shards.front().copied()) {
            (ReadShare::Live(portion), Some(shard)) => {
                self.next = match portion.more_after.clone() {
                    Some(last) => SnapshotStep::Live(Some(last)),
                    // A watch from the compact revision sees the deletions of that revision.
                    None => SnapshotStep::History(end_of(self.compact.max(Revision(1)).before())),
                };
                (portion, shard)
            }
            (ReadShare::History(old), Some(shard)) => {
                self.next = SnapshotStep::History(old.reached);
                if old.reached >= end_of(self.at) {
                    self.shards.pop_front();
                    self.next = SnapshotStep::Live(None);
                }
                (old.portion, shard)
            }
            (ReadShare::LargeValues(records), None) => return (records, Vec::new()),
            other => unreachable!("a snapshot was answered with {other:?}"),
        };
        for large in &portion.large {
            self.unread.entry(shard).or_default().insert(large.value.number, *large);
        }
        (portion.records, portion.large)
    }

    /// The next read of keys or changes.
    fn next_records(&self) -> Option<(ShardId, ReadWhat)> {
        let what = match self.next.clone() {
            SnapshotStep::Live(after) => ReadWhat::Live { at: self.at, after },
            SnapshotStep::History(after) => {
                ReadWhat::History { compact: self.compact, after, upto: self.at }
            }
        };
        Some((*self.shards.front()?, what))
    }

    /// The next read of large values. Numbers grow from checkpoint to checkpoint, so the shard with
    /// the oldest next value has those that the file needs first.
    fn next_values(&mut self) -> Option<(ShardId, ReadWhat)> {
        let oldest = |values: &BTreeMap<u64, LargeValue>| values.values().next().map(|it| it.at);
        let (&shard, unread) = self.unread.iter_mut().min_by_key(|(_, values)| oldest(values))?;
        let (mut values, mut bytes) = (Vec::new(), 0);
        while bytes < SNAPSHOT_VALUES_BYTES
            && let Some((_, large)) = unread.pop_first()
        {
            bytes += u64::from(large.value.kv_len);
            values.push(large);
        }
        if unread.is_empty() {
            self.unread.remove(&shard);
        }
        Some((shard, ReadWhat::LargeValues(values)))
    }
}

impl SnapshotBuilder {
    /// A client wants the next part, or the first.
    pub(in crate::node) fn ask(
        &mut self,
        ctx: &mut StepContext,
        (reader, replica): (&mut Reader, &Replica),
        origin: Origin,
        ticket: &Arc<SnapshotTicket>,
        out: &mut Outbox,
    ) {
        let is_named = |saving: &&mut Saving| saving.ticket.as_ptr() == Arc::as_ptr(ticket);
        if let Some(saving) = self.savings.iter_mut().find(is_named) {
            if saving.is_over {
                return ctx.answer(origin, Err(Reject::SnapshotStale), out);
            }
            saving.waiting = Some(origin);
            saving.touched = ctx.now;
            return saving.go_on(ctx, reader, out);
        }
        if Arc::strong_count(ticket) < 2 {
            // Its client left before it began.
            return;
        }
        if self.savings.iter().filter(|saving| !saving.is_over).count() >= ctx.config.snapshots_max
        {
            return ctx.answer(origin, Err(Reject::SnapshotsBusy), out);
        }
        let RingPoint { revision: at, position, compact, .. } = ctx.begin_read();
        // History that a later compaction forgets is in the snapshot, so all of it is held.
        let held = compact.max(Revision(0));
        reader.hold(ctx, held);
        let members = described(&ctx.shared.status.members());
        let directory = ctx.shared.access.directory();
        let contents = Contents { kept: replica.kept(), directory, members, compact };
        self.begun += 1;
        let gathering = Gathering {
            at,
            position,
            compact,
            held,
            shards: ctx.topology.router().all().iter().collect(),
            next: SnapshotStep::Live(None),
            unread: BTreeMap::new(),
        };
        let mut saving = Saving {
            number: self.begun,
            ticket: Arc::downgrade(ticket),
            waiting: Some(origin),
            touched: ctx.now,
            begun: ctx.now,
            gathering: Some(gathering),
            contents: Some(Box::new(contents)),
            ready: Default::default(),
            ready_bytes: 0,
            handed_bytes: 0,
            demand: ValueDemand::Full,
            reading: None,
            is_worked_on: false,
            is_over: false,
        };
        saving.go_on(ctx, reader, out);
        self.savings.push(saving);
    }

    /// Snapshots that a client wants, or that a read holds up.
    pub(in crate::node) fn under_way(&self) -> usize {
        self.savings.len()
    }

    /// Whether a shard's share belongs to a snapshot.
    pub(in crate::node) fn awaits(&self, id: ReadId) -> bool {
        self.savings.iter().any(|saving| saving.reading == Some(id.number))
    }

    /// A shard has answered.
    pub(in crate::node) fn share(
        &mut self,
        ctx: &mut StepContext,
        reader: &mut Reader,
        id: ReadId,
        share: ReadShare,
        out: &mut Outbox,
    ) {
        let saving = self.savings.iter_mut().find(|saving| saving.reading == Some(id.number));
        let saving = saving.expect("a share of a snapshot under way");
        saving.reading = None;
        if saving.is_over {
            saving.let_go(ctx, reader, out);
        } else if let Some(gathering) = &mut saving.gathering {
            let (records, large) = gathering.take(share);
            saving.ready_bytes += records.iter().map(|record| size_of_version(record)).sum::<u64>();
            saving.ready_bytes += size_of_val(&large[..]) as u64;
            saving.ready.0.extend(records);
            saving.ready.1.extend(large);
            saving.go_on(ctx, reader, out);
        }
        self.forget();
    }

    /// The keeper of the scratch files has done something.
    pub(in crate::node) fn saved(
        &mut self,
        ctx: &mut StepContext,
        reader: &mut Reader,
        number: u64,
        saved: Saved,
        out: &mut Outbox,
    ) {
        let Some(saving) = self.savings.iter_mut().find(|saving| saving.number == number) else {
            return;
        };
        (saving.is_worked_on, saving.handed_bytes) = (false, 0);
        match saved {
            Ok(SaveReport { part, demand }) => {
                saving.demand = demand;
                if let Some(part) = part {
                    saving.touched = ctx.now;
                    let is_last = part.is_digest;
                    if let Some(origin) = saving.waiting.take() {
                        ctx.answer(origin, Ok(Answer::Snapshot(part)), out);
                    }
                    if is_last {
                        ctx.metrics.snapshots.observe_ns(ctx.now.since(saving.begun));
                        saving.end(ctx, reader, None, out);
                    }
                }
                saving.go_on(ctx, reader, out);
            }
            Err(reject) => saving.end(ctx, reader, Some(reject), out),
        }
        self.forget();
    }

    /// Ends snapshots that are cancelled or have been idle for long. Others go on if a compaction
    /// has begun to wait for them.
    pub(in crate::node) fn submit_pending(
        &mut self,
        ctx: &mut StepContext,
        reader: &mut Reader,
        out: &mut Outbox,
    ) {
        if self.savings.is_empty() {
            return;
        }
        for saving in self.savings.iter_mut().filter(|saving| !saving.is_over) {
            let is_idle =
                saving.waiting.is_none() && saving.touched.plus_ms(SNAPSHOT_IDLE_MS) <= ctx.now;
            if is_idle || saving.ticket.strong_count() == 0 {
                saving.end(ctx, reader, None, out);
            }
            saving.go_on(ctx, reader, out);
        }
        self.forget();
        if !self.savings.is_empty() {
            out.wake(ctx.now.plus_ms(SNAPSHOT_LOOK_MS));
        }
    }

    /// What is over goes once its read has ended, and its client, who may ask again, has left.
    fn forget(&mut self) {
        self.savings.retain(|saving| {
            let is_done = saving.reading.is_none() && saving.ticket.strong_count() == 0;
            !(saving.is_over && is_done)
        });
    }
}

impl Saving {
    /// Begins what can begin.
    fn go_on(&mut self, ctx: &mut StepContext, reader: &mut Reader, out: &mut Outbox) {
        if self.is_over {
            return;
        }
        if !self.is_worked_on
            && let Some(action) = self.next_work()
        {
            self.is_worked_on = true;
            out.saves.push(SaveOp { number: self.number, action });
        }
        // A value that is far larger than the queue is the only one on its way.
        let queue_bytes = ctx.config.memory.snapshot_queue_bytes() as u64;
        let has_room = self.ready_bytes < queue_bytes
            && self.handed_bytes < queue_bytes + SNAPSHOT_VALUES_BYTES;
        if self.reading.is_none() && has_room {
            self.read_on(ctx, reader, out);
        }
    }

    /// What the keeper does next.
    fn next_work(&mut self) -> Option<SaveAction> {
        let is_sealed = self.contents.is_none();
        if is_sealed && self.waiting.is_some() && self.demand != ValueDemand::Blocked {
            return Some(SaveAction::Part);
        }
        if self.ready_bytes > 0 {
            self.handed_bytes = std::mem::take(&mut self.ready_bytes);
            let (records, large) = std::mem::take(&mut self.ready);
            return Some(SaveAction::Add(records, large));
        }
        let is_gathered = self.gathering.as_ref().is_none_or(|it| it.shards.is_empty());
        self.contents.take_if(|_| is_gathered).map(SaveAction::Seal)
    }

    fn read_on(&mut self, ctx: &mut StepContext, reader: &mut Reader, out: &mut Outbox) {
        let Some(gathering) = &mut self.gathering else { return };
        if gathering.shards.is_empty() && gathering.unread.is_empty() {
            return self.let_go(ctx, reader, out);
        }
        let is_due =
            self.demand != ValueDemand::Full || reader.holds().delays_compaction(gathering.held);
        let next = match self.contents {
            Some(_) => gathering.next_records(),
            None => is_due.then(|| gathering.next_values()).flatten(),
        };
        let Some((shard, what)) = next else { return };
        let (at, position, number) = (gathering.at, gathering.position, reader.number());
        self.reading = Some(number);
        let id = ReadId { core: ctx.core, number };
        ctx.send_shard(
            shard,
            ToShard::Read(ReadAsk { id, position, at, what, is_gone: None }),
            out,
        );
    }

    /// Releases history, once no shard reads it any more.
    fn let_go(&mut self, ctx: &mut StepContext, reader: &mut Reader, out: &mut Outbox) {
        if self.reading.is_none()
            && let Some(gathering) = self.gathering.take()
        {
            reader.release(ctx, gathering.held, out);
        }
    }

    /// Releases everything, and tells the waiting client why.
    fn end(
        &mut self,
        ctx: &mut StepContext,
        reader: &mut Reader,
        why: Option<Reject>,
        out: &mut Outbox,
    ) {
        self.let_go(ctx, reader, out);
        if let (Some(origin), Some(why)) = (self.waiting.take(), why) {
            ctx.answer(origin, Err(why), out);
        }
        self.is_over = true;
        out.saves.push(SaveOp { number: self.number, action: SaveAction::End });
    }
}
