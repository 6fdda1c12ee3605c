//! One shard on its core: applies committed batches, serves reads and runs checkpoints, on every
//! member. While this member leads, the shard also evaluates writes.
//!
//! Invariants:
//! - Everything that belongs to a term is in the `Evaluator`, which is dropped when the term ends.
//! - Writes are evaluated in the order of their revisions.
//! - A write that waits for a page has no revision yet.
//! - No read sees a part of a batch.
//!
//! Must not: do I/O or read a clock.
//!
//! Tests: tests/sim/member.rs, tests/sim/write_path.rs.

mod apply;
mod checkpoints;
mod evaluator;
mod read_queue;
mod reads;

use std::collections::VecDeque;

use super::mail::{OperationId, Origin, Release, Submission, ToShard};
use super::{Covered, Outbox, ShardStart, StepContext};
use crate::base::alarms::Alarms;
use crate::base::limits::OPERATIONS_MAX;
use crate::base::record::{Malformed, Record};
use crate::base::reject::Reject;
use crate::base::shared::RingIndex;
use crate::base::{Revision, ShardId, Term};
use crate::shard::eval::ReadKey;
use crate::shard::pages::PageRef;
use crate::shard::store::{Store, StoreMemory, StoreSettings};
use crate::wire::call::Request;

use apply::ApplyProgress;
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
    progress: ApplyProgress,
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
            progress: ApplyProgress::default(),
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
        let applying = ("what waits for a batch to be applied", self.progress.waiting());
        [reads, writes, applying].into_iter().chain(self.evaluator.iter().flat_map(Evaluator::held))
    }

    /// Takes the new sizes of the configuration.
    pub(super) fn resize(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (cache_bytes, memtable_bytes) = ctx.config.shard_memory(ctx.topology.router().shards());
        self.shard.store.resize(cache_bytes, memtable_bytes);
        self.tell_size(ctx);
        if self.shard.store.wants_checkpoint() {
            self.ask_for_checkpoint(ctx, out);
        }
    }

    pub(super) fn memory(&self) -> StoreMemory {
        self.shard.store.memory()
    }

    /// Whether sliced work goes on with the next step.
    pub(super) fn has_jobs(&self) -> bool {
        self.reads.has_ready()
            || self.progress.is_behind()
            || self.evaluator.as_ref().is_some_and(Evaluator::has_jobs)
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
            ToShard::Gather(operation, ask) => {
                let evaluator = self.evaluator.as_mut().expect("a coordinator works within a term");
                evaluator.gather(operation, ask);
            }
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
            ToShard::PauseCheckpoint(is_paused) => self.work.is_paused = is_paused,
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

    fn tell_size(&self, ctx: &StepContext) {
        let store = &self.shard.store;
        let (in_use, bytes) = ((store.bytes_in_use(), store.is_measured()), store.bytes());
        ctx.shared.store.set_shard_size(self.shard.id, in_use, bytes, store.live_keys());
        ctx.shared.store.set_layer_full(self.shard.id, store.is_overfull());
    }
}

/// Checks a record from a peer or from the disk before it is applied.
pub(crate) fn check_next_version(store: &Store, record: &Record) -> Result<(), Malformed> {
    let error = Malformed("a record that is out of order");
    if store.accepts(record) { Ok(()) } else { Err(error) }
}
