//! Evaluates the writes of one shard, within one term of this member.
//!
//! The coordinator latches several shards when one operation concerns all of them. It also gets
//! every write that is too large for one slice.
//!
//! Invariants:
//! - A latched shard evaluates nothing until it is released. It goes on applying and reading.
//! - Nothing here outlasts its term.
//!
//! Tests: tests/sim/member.rs; tests/sim/write_path.rs.

mod blocked;
mod gathering;
mod latch;
mod window;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use super::ShardState;
use crate::base::Revision;
use crate::base::alarms::Alarms;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::kube_key::Class;
use crate::base::reject::Reject;
use crate::node::mail::{DependsOn, GatherAsk, OperationId, Origin, Submission, ToOrderer};
use crate::node::view::{Blocked, EvalView, Overlay, ReadCache};
use crate::node::writes::waiting_writes::{WaitingWrites, window_bytes, write_of};
use crate::node::{Outbox, StepContext};
use crate::orderer::{LogOrder, Proposal};
use crate::shard::eval::{self, Conditions, EvalStop, ReadKey, Write, WriteOutcome};
use crate::shard::pages::PageAccess;
use crate::wire::call::{Reply, Request};

use blocked::{Aside, Until};
use gathering::Gatherings;
use latch::Latch;
use window::WriteWindow;

/// What waits for its turn to be evaluated.
#[derive(Debug)]
enum QueuedWork {
    Write(Origin, Request),
    Latch(OperationId, Vec<ReadKey>),
}

/// A shard's writes in flight, and those that wait to be evaluated.
#[derive(Debug)]
pub(super) struct Evaluator {
    overlay: Overlay,
    pub(super) read_cache: RefCell<ReadCache>,
    /// Alarms and compact revision as this term has decided them. They are committed once the
    /// shard's own are the same.
    alarms: Alarms,
    compact: Revision,
    latch: Option<Latch>,
    gatherings: Gatherings,
    /// Writes that have not had their turn.
    waiting: WaitingWrites,
    window: WriteWindow,
    /// Latches, and writes that have had their turn and could not be evaluated then.
    queue: VecDeque<QueuedWork>,
    /// A latch came last, so a waiting write comes next.
    is_writes_turn: bool,
    /// What the head of the queue, or the latched operation, waits for.
    parked: Option<Until>,
    /// Writes that wait for a page while others pass.
    aside: Vec<Aside>,
}

impl Evaluator {
    /// Of a term that opens: nothing is in flight.
    pub(super) fn new(shard: &ShardState, ctx: &StepContext) -> Evaluator {
        Evaluator {
            overlay: Overlay::default(),
            read_cache: RefCell::default(),
            alarms: shard.alarms.clone(),
            compact: shard.store.compact_revision(),
            latch: None,
            gatherings: Gatherings::default(),
            waiting: WaitingWrites::new(ctx.topology.router().shards()),
            window: WriteWindow::default(),
            queue: VecDeque::new(),
            is_writes_turn: false,
            parked: None,
            aside: Vec::new(),
        }
    }

    /// The term has ended: the writes that were not evaluated.
    pub(super) fn abandon(
        self,
        ctx: &StepContext,
    ) -> impl Iterator<Item = (Origin, Request)> + use<> {
        self.gatherings.discard(&ctx.garbage);
        let aside = self.aside.into_iter().map(|aside| (aside.origin, aside.request));
        let queued = self.queue.into_iter().filter_map(|queued| match queued {
            QueuedWork::Write(origin, request) => Some((origin, request)),
            QueuedWork::Latch(..) => None,
        });
        aside.chain(queued).chain(self.waiting.abandon(ctx))
    }

    /// What it holds for writes under way.
    pub(super) fn held(&self) -> [(&'static str, usize); 6] {
        let waiting = self.waiting.len()
            + self.queue.len()
            + self.aside.len()
            + usize::from(self.parked.is_some());
        [
            ("writes that wait for a shard", waiting),
            ("writes in a window", self.window.in_flight()),
            ("latches", usize::from(self.latch.is_some())),
            ("operations that gather keys", self.gatherings.len()),
            ("records in an overlay", self.overlay.records.len()),
            ("ends of leases in an overlay", self.overlay.leases_gone.len()),
        ]
    }

    /// Takes a write. It waits only if others do, or if it cannot be evaluated now.
    pub(super) fn take_write(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        (origin, request): (Origin, Request),
        out: &mut Outbox,
    ) {
        if !request.fits(shard.store.format()) {
            // Only the coordinator knows whether an upgrade is on its way.
            let submission = Submission::Coordinate(origin, request);
            return ctx.send_orderer(ToOrderer::Submit(submission), out);
        }
        let is_free = self.latch.is_none() && self.parked.is_none() && !self.has_queued();
        if is_free && self.window.has_room(ctx) && shard.store.has_room(self.overlay.bytes()) {
            self.queue_first(origin, request);
        } else {
            self.waiting.push(ctx, (origin, request), out);
        }
        self.run(shard, ctx, out);
    }

    /// A write that waited comes before the others.
    pub(super) fn queue_first(&mut self, origin: Origin, request: Request) {
        self.queue.push_front(QueuedWork::Write(origin, request));
    }

    /// Whether writes or latches wait.
    fn has_queued(&self) -> bool {
        !self.queue.is_empty() || self.waiting.len() > 0
    }

    /// What is evaluated next. While the layer waits for the checkpoint, that is only what has had
    /// its turn, and critical writes.
    fn next(
        &mut self,
        shard: &ShardState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) -> Option<QueuedWork> {
        if !self.has_queued() || !shard.store.has_reserve(self.overlay.bytes()) {
            return None;
        }
        let has_room = shard.store.has_room(self.overlay.bytes());
        let is_due = match self.queue.front() {
            Some(QueuedWork::Write(..)) => return self.queue.pop_front(),
            Some(QueuedWork::Latch(..)) => has_room,
            None => false,
        };
        let least = if has_room { Class::Background } else { Class::Critical };
        if (self.is_writes_turn || !is_due)
            && self.window.has_room(ctx)
            && let Some((origin, request)) = self.waiting.pop(ctx, least, out)
        {
            self.is_writes_turn = false;
            return Some(QueuedWork::Write(origin, request));
        }
        self.is_writes_turn |= is_due;
        if is_due { self.queue.pop_front() } else { None }
    }

    /// Evaluates what waits, as far as that goes.
    pub(super) fn run(&mut self, shard: &mut ShardState, ctx: &mut StepContext, out: &mut Outbox) {
        while self.latch.is_none() && self.parked.is_none() {
            match self.next(shard, ctx, out) {
                None => return,
                Some(QueuedWork::Latch(operation, asks)) => {
                    self.close_latch(operation, asks);
                    self.read_latched(shard, ctx, out);
                }
                Some(QueuedWork::Write(origin, request)) => {
                    match self.evaluate(shard, ctx, origin, &request, out) {
                        Ok(()) => self.read_cache.get_mut().clear(),
                        Err(blocked) => self.wait(shard, blocked, (origin, request), out),
                    }
                }
            }
        }
    }

    /// Evaluates a write, or says what it waits for and whether the writes after it wait, too.
    fn evaluate(
        &mut self,
        shard: &ShardState,
        ctx: &mut StepContext,
        origin: Origin,
        request: &Request,
        out: &mut Outbox,
    ) -> Result<(), (Blocked, bool)> {
        let write = write_of(request);
        if let Err(reject) = ctx.check_access(origin) {
            ctx.answer(origin, Err(reject), out);
            return Ok(());
        }
        if eval::is_large(write, ctx.config.read_slice_records) {
            pass_to_coordinator(ctx, origin, request, out);
            return Ok(());
        }
        let conditions = self.conditions(ctx, write);
        let mut view = EvalView::new(&shard.store, &self.overlay, shard.applied, &self.read_cache);
        view.omit_values(!ctx.shared.previous_watchers.may_watch(request.first_key()));
        let plan = match eval::plan(&view, &conditions, write) {
            Ok(plan) => plan,
            Err(EvalStop::Missing) => return Err((view.blocked(), view.holds_up())),
            // A grant may be on its way that this shard has not heard of.
            Err(EvalStop::Refused(Reject::LeaseNotFound)) => {
                pass_to_coordinator(ctx, origin, request, out);
                return Ok(());
            }
            Err(EvalStop::Refused(Reject::NoSpace)) if !self.alarms.has(AlarmKind::NoSpace) => {
                let submission = Submission::Write(origin, shard.id, request.clone());
                ctx.send_orderer(ToOrderer::NoSpace(submission), out);
                return Ok(());
            }
            Err(EvalStop::Refused(reject)) => {
                let rests = self.rests(shard, ctx, view.rests());
                unchanged(ctx, origin, Err(reject), rests, out);
                return Ok(());
            }
        };
        if !plan.writes {
            let rests = self.rests(shard, ctx, view.rests());
            let header = ctx.shared.ring.committed().revision.max(rests.revision);
            let outcome = eval::materialise(&view, (write, plan), header, &|_| shard.id);
            unchanged(ctx, origin, Ok(outcome.answer), rests, out);
            return Ok(());
        }
        let credit = eval::credit_bytes(write);
        if !ctx.shared.writes.take_credit(credit) {
            let rests = self.rests(shard, ctx, view.rests());
            unchanged(ctx, origin, Err(Reject::TooManyRequests), rests, out);
            return Ok(());
        }
        // From here to the send nothing refuses and nothing waits.
        let revision = ctx.shared.writes.take_revision();
        self.window.evaluated(revision, window_bytes(request));
        let WriteOutcome { effects, bytes, answer } =
            eval::materialise(&view, (write, plan), revision, &|_| shard.id);
        for placed in &effects {
            if let Effect::Record(record) = &placed.effect {
                self.overlay.insert(record);
            }
        }
        let answer = Some(origin.prepared(Ok(answer)));
        let proposal = Proposal { place: LogOrder::At(revision), effects, bytes, credit, answer };
        ctx.send_orderer(ToOrderer::Propose(proposal), out);
        Ok(())
    }

    /// What an evaluation rests on: what it read, and alarms and a compaction in flight. Those
    /// stand after revisions that others may have taken, so the answer shows the newest one:
    /// what it read has not changed up to there.
    fn rests(&self, shard: &ShardState, ctx: &StepContext, read: DependsOn) -> DependsOn {
        if !ctx.is_alone() {
            // Followers with quicker disks may have shown revisions that this member has not.
            return DependsOn::on(ctx.shared.writes.newest_taken());
        }
        let is_settled =
            self.alarms == shard.alarms && self.compact <= shard.store.compact_revision();
        match is_settled {
            true => read,
            false => read.and(DependsOn::on(ctx.shared.writes.newest_taken())),
        }
    }

    fn conditions(&self, ctx: &StepContext, write: Write<'_>) -> Conditions {
        Conditions {
            current: ctx.shared.writes.newest_taken(),
            compact: self.compact,
            corrupt: self.alarms.has(AlarmKind::Corrupt),
            room: ctx.room(&self.alarms, write),
        }
    }

    /// Begins to gather the keys of an operation.
    pub(super) fn gather(&mut self, operation: OperationId, ask: Arc<GatherAsk>) {
        self.gatherings.begin(operation, ask);
    }

    /// Whether sliced work goes on with the next step.
    pub(super) fn has_jobs(&self) -> bool {
        self.gatherings.has_ready() || matches!(self.parked, Some(Until::NextStep))
    }

    /// Does this step's slice of the gathering, and of the reading for a latch or a write.
    pub(super) fn background(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) {
        shard.store.set_access(PageAccess::Scan);
        self.gatherings.walk(shard, ctx, out);
        shard.store.set_access(PageAccess::Point);
        if shard.store.has_room(self.overlay.bytes()) {
            self.gatherings.report(ctx, out);
        }
        if matches!(self.parked, Some(Until::NextStep)) {
            self.resume_if(shard, ctx, |_| true, out);
            // The operation may be decided before this step ends, but not logged.
            out.more = true;
        }
        // Each slice of a checkpoint makes room for a little more.
        if self.has_queued() {
            self.run(shard, ctx, out);
        }
    }

    /// An effect is applied: it is not in flight any more.
    pub(super) fn applied(&mut self, effect: &Effect) {
        match effect {
            Effect::Record(record) => {
                self.overlay.applied(record);
                self.gatherings.applied(record);
            }
            Effect::Revoke { id } => {
                let was_released = self.overlay.leases_gone.remove(id);
                if let Some(latch) = self.latch.as_mut().filter(|_| !was_released) {
                    latch.ended.insert(*id);
                }
            }
            _ => {}
        }
    }
}

fn pass_to_coordinator(ctx: &mut StepContext, origin: Origin, request: &Request, out: &mut Outbox) {
    ctx.send_orderer(ToOrderer::Submit(Submission::Coordinate(origin, request.clone())), out);
}

/// Answers a call that changed nothing, once what it read is visible.
fn unchanged(
    ctx: &mut StepContext,
    origin: Origin,
    reply: Reply,
    rests: DependsOn,
    out: &mut Outbox,
) {
    if rests.is_settled(ctx.is_alone()) {
        return ctx.answer(origin, reply, out);
    }
    let barrier = Proposal::barrier(origin.prepared(reply), rests.revision);
    ctx.send_orderer(ToOrderer::Propose(barrier), out);
}
