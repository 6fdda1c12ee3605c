//! One shard on its core: applies committed batches, serves reads and runs checkpoints, on every
//! member. While this member leads, the shard also evaluates writes.
//!
//! Invariants:
//! - Everything that belongs to a term is in the `Evaluator`, which is dropped when the term ends.
//! - Writes are evaluated in the order of their revisions.
//! - A write that waits for a page has no revision yet.
//!
//! Must not: do I/O or read a clock.
//!
//! Tests: tests/sim/member.rs, tests/sim/write_path.rs.

mod checkpoints;
mod evaluator;
mod read_queue;
mod reads;

use std::collections::VecDeque;
use std::sync::Arc;

use super::mail::{OperationId, Origin, Release, Submission, ToShard};
use super::{Covered, Outbox, ShardStart, StepContext, Stop};
use crate::base::alarms::Alarms;
use crate::base::batch::Batch;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::limits::OPERATIONS_MAX;
use crate::base::record::{Malformed, Record};
use crate::base::reject::Reject;
use crate::base::shared::{RingIndex, ShardStep};
use crate::base::{Revision, ShardId, Term};
use crate::shard::eval::ReadKey;
use crate::shard::pages::PageRef;
use crate::shard::store::{Store, StoreSettings};
use crate::wire::call::Request;

use checkpoints::PageWork;
use evaluator::Evaluator;
use read_queue::ReadQueue;

/// A page that was requested; `None`: too many were, so it must be requested again when any read
/// has ended.
type Awaited = Option<PageRef>;

/// Whether a page that was read concerns a call that waits for `awaited`; `read` is `None` if all
/// must look again.
fn is_due(awaited: Awaited, read: Awaited) -> bool {
    read.is_none() || awaited.is_none() || awaited == read
}

/// The committed state of one shard.
#[derive(Debug)]
struct ShardState {
    id: ShardId,
    store: Store,
    alarms: Alarms,
    /// Consumed up to here.
    position: RingIndex,
    /// Store revision at `position`.
    applied: Revision,
}

/// A shard and what it is at.
#[derive(Debug)]
pub(super) struct Applier {
    shard: ShardState,
    /// While this member leads.
    evaluator: Option<Evaluator>,
    /// The newest term that has ended here.
    closed: Term,
    /// Writes of a term whose opening this core has not heard of yet.
    early: VecDeque<(Origin, Request)>,
    reads: ReadQueue,
    /// What the checkpoints hold of the log which this life began with.
    covered: Covered,
    work: PageWork,
}

impl Applier {
    /// A shard as of its checkpoint.
    pub(super) fn new(id: ShardId, start: &ShardStart, settings: StoreSettings) -> Applier {
        let leases = start.leases().collect();
        let store = Store::open(start.superblock, start.file_bytes, leases, settings)
            .expect("a superblock that was checked when it was read");
        let applied = start.superblock.state.revision;
        let alarms = start.alarms();
        Applier {
            shard: ShardState { id, store, alarms, position: 0, applied },
            evaluator: None,
            closed: Term(0),
            early: VecDeque::new(),
            reads: ReadQueue::default(),
            covered: start.covered(),
            work: PageWork::default(),
        }
    }

    pub(super) fn id(&self) -> ShardId {
        self.shard.id
    }

    /// How far the ring is consumed.
    pub(super) fn position(&self) -> RingIndex {
        self.shard.position
    }

    /// What it holds for reads and writes under way.
    pub(super) fn held(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let reads = ("reads of a shard", self.reads.len());
        let writes = ("writes without a term", self.early.len());
        [reads, writes].into_iter().chain(self.evaluator.iter().flat_map(Evaluator::held))
    }

    /// Whether an evaluation waits for a revision to be applied.
    pub(super) fn awaits_revision(&self) -> bool {
        self.evaluator.as_ref().is_some_and(Evaluator::awaits_revision)
    }

    /// Takes mail.
    pub(super) fn mail(&mut self, ctx: &mut StepContext, mail: ToShard, out: &mut Outbox) {
        match mail {
            ToShard::Evaluate(term, origin, request) => {
                self.evaluate(ctx, term, (origin, request), out);
            }
            ToShard::Read(ask) => self.read(ctx, ask, out),
            ToShard::Latch(operation, asks) => self.latch(ctx, operation, asks, out),
            ToShard::Release(operation, release) => self.release(ctx, operation, release, out),
            ToShard::CatchUp(ask) => self.catch_up(ctx, ask, out),
            ToShard::Prune(below) => self.prune(below),
            ToShard::Defragment => self.defragment(ctx, out),
            ToShard::Reclaim => self.reclaim(),
            ToShard::Checkpoint(position, point) => self.checkpoint(ctx, position, point, out),
            ToShard::HoldCheckpoint(position, point) => {
                self.checkpoint(ctx, position, point, out);
                self.work.holds = true;
            }
            ToShard::LetPagesGo => {
                self.work.holds = false;
                self.shard.store.let_pages_go();
            }
        }
    }

    // --- terms ----------------------------------------------------------------------------

    /// A term of this member is open: writes are evaluated from now on.
    pub(super) fn open(&mut self, ctx: &mut StepContext, term: Term, out: &mut Outbox) {
        assert!(self.evaluator.is_none(), "a term was opened while another was evaluated");
        let mut evaluator = Evaluator::new(&self.shard, ctx);
        for write in std::mem::take(&mut self.early) {
            evaluator.take_write(&mut self.shard, ctx, write, out);
        }
        assert!(term > self.closed, "{term:?} was opened after it had ended");
        self.evaluator = Some(evaluator);
    }

    /// The term has ended. What was not evaluated goes back to the cores that took it.
    pub(super) fn close(&mut self, ctx: &mut StepContext, term: Term, out: &mut Outbox) {
        self.closed = self.closed.max(term);
        let Some(evaluator) = self.evaluator.take() else { return };
        for (origin, request) in evaluator.abandon(ctx) {
            self.send_back(ctx, origin, request, out);
        }
    }

    fn send_back(&self, ctx: &mut StepContext, origin: Origin, request: Request, out: &mut Outbox) {
        let submission = Submission::Write(origin, self.shard.id, request);
        ctx.send_back(Some(self.closed), submission, out);
    }

    /// Takes a write that concerns this shard alone.
    fn evaluate(
        &mut self,
        ctx: &mut StepContext,
        term: Term,
        (origin, request): (Origin, Request),
        out: &mut Outbox,
    ) {
        match &mut self.evaluator {
            Some(evaluator) => evaluator.take_write(&mut self.shard, ctx, (origin, request), out),
            // The sender has not heard that the term has ended.
            None if term <= self.closed => self.send_back(ctx, origin, request, out),
            None if self.early.len() >= OPERATIONS_MAX => {
                ctx.answer(origin, Err(Reject::TooManyRequests), out);
            }
            None => self.early.push_back((origin, request)),
        }
    }

    fn latch(
        &mut self,
        ctx: &mut StepContext,
        operation: OperationId,
        asks: Vec<ReadKey>,
        out: &mut Outbox,
    ) {
        let evaluator = self.evaluator.as_mut().expect("a coordinator works within a term");
        evaluator.latch(&mut self.shard, ctx, (operation, asks), out);
    }

    fn release(
        &mut self,
        ctx: &mut StepContext,
        operation: OperationId,
        release: Release,
        out: &mut Outbox,
    ) {
        let evaluator = self.evaluator.as_mut().expect("a coordinator works within a term");
        evaluator.release(&mut self.shard, ctx, (operation, release), out);
    }

    // --- apply ----------------------------------------------------------------------------

    /// Applies what is committed. True if anything was consumed.
    pub(super) fn follow_ring(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // Later batches wait for the next call, so that a busy orderer cannot keep the core here.
        let committed = ctx.shared.ring.committed().position;
        if self.shard.position == committed {
            return false;
        }
        while self.shard.position < committed {
            let ShardStep { position, revision, batch } =
                ctx.shared.ring.next_for_shard(self.shard.position);
            if let Some(batch) = batch.filter(|batch| batch.shards.contains(self.shard.id)) {
                if let Err(what) = self.apply(ctx, &batch) {
                    out.stop(Stop::invalid_entry(batch.index, what));
                    return false;
                }
                if batch.freezes {
                    self.shard.store.freeze(batch.last);
                    self.work.has_asked = false;
                }
                batch.applied_by_one();
            }
            self.shard.applied = self.shard.applied.max(revision);
            self.shard.position = position;
        }
        self.tell_size(ctx);
        if self.wants_checkpoint(ctx) {
            self.ask_for_checkpoint(ctx, out);
        }
        if let Some(evaluator) = &mut self.evaluator {
            evaluator.on_applied(&mut self.shard, ctx, out);
        }
        true
    }

    fn tell_size(&self, ctx: &StepContext) {
        let store = &self.shard.store;
        let (in_use, bytes) = ((store.bytes_in_use(), store.is_measured()), store.bytes());
        ctx.shared.store.set_shard_size(self.shard.id, in_use, bytes, store.live_keys());
        ctx.shared.store.set_layer_full(self.shard.id, store.is_overfull());
    }

    fn apply(&mut self, ctx: &StepContext, batch: &Batch) -> Result<(), Malformed> {
        let is_new = !self.covered.was_found(batch.index);
        let ShardState { id, store, alarms, .. } = &mut self.shard;
        // What the checkpoints of the start hold was applied in an earlier life. The member's own
        // matters stand in the first shard's alone.
        for placed in batch.effects.iter() {
            let is_mine = placed.shard.is_none_or(|shard| shard == *id);
            if !is_mine || self.covered.has(batch.index, &placed.effect) {
                continue;
            }
            match &placed.effect {
                Effect::Record(record) => {
                    // While a term is open, all records are this member's own.
                    if self.evaluator.is_none() {
                        check_next_version(store, record)?;
                    }
                    let is_wanted = || ctx.shared.previous_watchers.may_watch(record.key());
                    if is_new && !placed.knows_previous() && is_wanted() {
                        // The evaluation has not told it. No page is waited for.
                        let before = store.at(record.key(), record.revision.before());
                        before.into_iter().for_each(|before| drop(placed.previous.set(before)));
                    }
                    store.apply(Arc::clone(record));
                    if is_new {
                        count(ctx, record, alarms);
                    }
                }
                Effect::Grant { id, ttl_s } => store.grant(*id, *ttl_s),
                Effect::Revoke { id } => store.revoke(*id),
                Effect::Compact { at } => store.compact(*at),
                Effect::Access(change) => store.access(change),
                Effect::Member(change) => store.member(change),
                Effect::Upgrade(format) => store.upgrade(*format),
                Effect::Alarm { member, kind, raised } => {
                    store.alarm(*member, *kind, *raised);
                    alarms.set((*member, *kind), *raised);
                }
            }
            if let Some(evaluator) = &mut self.evaluator {
                evaluator.applied(&placed.effect);
            }
        }
        Ok(())
    }
}

/// Checks a record from a peer or from the disk before it is applied.
pub(super) fn check_next_version(store: &Store, record: &Record) -> Result<(), Malformed> {
    let error = Malformed("a record that does not follow the previous version of its key");
    if store.accepts(record) { Ok(()) } else { Err(error) }
}

/// Counts a record that was applied.
fn count(ctx: &StepContext, record: &Record, alarms: &Alarms) {
    if record.is_tombstone() {
        ctx.metrics.deletes.one();
    } else {
        ctx.metrics.puts.one();
        if alarms.has(AlarmKind::NoSpace) {
            ctx.metrics.puts_under_alarm.one();
        }
        ctx.metrics.put_bytes.add((record.key().len() + record.value().len()) as u64);
    }
}
