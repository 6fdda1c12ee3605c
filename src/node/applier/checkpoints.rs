//! The shard's page file: requested pages arrive, and checkpoints are written in slices.

use bytes::Bytes;

use super::{Applier, Awaited, ShardState, is_due};
use crate::base::{Revision, Tick};
use crate::node::mail::{ToCore, ToOrderer};
use crate::node::{Damage, Notice, Outbox, StepContext, Stop, Topology};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::{FileId, PageAccess, PageFault, PageOp, PageRef, ReadOutcome};
use crate::shard::store::{CheckpointEnd, WorkError};
use crate::shard::wal::ChainPoint;

/// A checkpoint that found no space is tried again after so long.
const CHECKPOINT_RETRY_MS: u64 = 1_000;
/// The part of its rests that a checkpoint keeps then.
const AWAITED_PAUSE_SHARE: u64 = 8;
/// Bytes of the pages that one step expands after they were read ahead.
const EXPAND_SLICE_BYTES: usize = 512 << 10;

/// The shard's sliced work on its pages.
#[derive(Debug, Default)]
pub(super) struct PageWork {
    /// The page that the next slice waits for.
    awaits: Option<Awaited>,
    /// When the next slice may begin.
    at: Option<Tick>,
    /// When a checkpoint that found no space is tried again.
    retry_at: Option<Tick>,
    /// The orderer was told that a checkpoint is due.
    pub(super) has_asked: bool,
    /// History below this is pruned by the next checkpoint that begins.
    pruning: Option<Revision>,
    /// What the checkpoint under way prunes.
    pruned: Option<Revision>,
    /// Its pages are held when it has ended.
    pub(super) holds: bool,
    /// The orderer saves what has to be durable before the checkpoint is.
    pub(super) is_paused: bool,
    defragmentation: Option<DefragmentStage>,
    /// The orderer waits to hear that the store has reclaimed its space.
    reclaims: bool,
    /// The orderer was told that the shard's size is exact.
    is_measured: bool,
    /// What the log and the metrics last said of the conversion.
    is_converting: bool,
    /// The last step has left pages to expand.
    has_deferred: bool,
}

/// How far a client's defragmentation has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefragmentStage {
    /// The next checkpoint leaves out what a compaction has cut.
    Asked,
    Prunes,
    /// Further checkpoints move pages from the file's end.
    Moves,
}

fn halt(fault: &PageFault, out: &mut Outbox) {
    let why = fault.to_string();
    out.stop(match *fault {
        PageFault::Failed { .. } => Stop::Fault(why),
        PageFault::Overlap { .. } => Stop::Damaged(why, Damage::default()),
        PageFault::Damaged { file, at, .. } => {
            Stop::Damaged(why, Damage { page: Some((file.0, at)) })
        }
    });
}

impl ShardState {
    /// Requests the pages that a read lacks. Damage ends the member.
    pub(super) fn request_pages(&mut self, stop: ReadStop, out: &mut Outbox) -> Awaited {
        match stop {
            ReadStop::Wanted(pages) => {
                let mut ops = Vec::new();
                let is_taken = self.store.request_pages(&pages, &mut ops);
                self.begin(ops, out);
                pages.first().copied().filter(|_| is_taken)
            }
            ReadStop::Damaged(damaged) => {
                let file = FileId(self.id);
                let remedy = crate::shard::disk::REMEDY;
                let why = format!(
                    "{file}: {damaged}; this member stops, since it would answer from it; see to \
                     the disk; {remedy}"
                );
                out.stop(Stop::Damaged(why, Damage::default()));
                None
            }
        }
    }

    /// Requests the pages that an audit lacks.
    pub(super) fn borrow_pages(&mut self, pages: &[PageRef], out: &mut Outbox) -> Awaited {
        let mut ops = Vec::new();
        let is_taken = self.store.borrow_pages(pages, &mut ops);
        self.begin(ops, out);
        pages.first().copied().filter(|_| is_taken)
    }

    fn begin(&self, ops: Vec<PageOp>, out: &mut Outbox) {
        out.pages.extend(ops.into_iter().map(|op| (self.id, op)));
    }
}

impl Applier {
    /// A read of the page file has ended.
    pub(in crate::node) fn on_page_read(
        &mut self,
        ctx: &mut StepContext,
        token: Token,
        result: Result<Bytes, DiskFault>,
        out: &mut Outbox,
    ) {
        if result.as_ref().is_ok_and(|bytes| self.shard.store.defer_read(token, bytes)) {
            return;
        }
        let mut ops = Vec::new();
        let read = self.shard.store.on_read(token, result, &mut ops);
        self.shard.begin(ops, out);
        self.end_read(ctx, read, out);
    }

    /// Takes a slice of the pages that were read ahead.
    fn open_deferred(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (mut budget, mut ops) = (EXPAND_SLICE_BYTES, Vec::new());
        while budget > 0
            && let Some(read) = self.shard.store.open_deferred(&mut budget, &mut ops)
        {
            self.end_read(ctx, read, out);
        }
        self.shard.begin(ops, out);
    }

    fn end_read(
        &mut self,
        ctx: &mut StepContext,
        read: Result<ReadOutcome, PageFault>,
        out: &mut Outbox,
    ) {
        match read {
            Ok(read) => self.wake_for(ctx, Some(read.page()), out),
            Err(fault) => halt(&fault, out),
        }
    }

    /// Another operation of the page file has ended.
    pub(in crate::node) fn on_page_done(
        &mut self,
        ctx: &mut StepContext,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Outbox,
    ) {
        let mut ops = Vec::new();
        let ended = self.shard.store.on_done(token, result, &mut ops);
        self.shard.begin(ops, out);
        self.tell_size(ctx);
        match ended {
            Ok(None) => {}
            Ok(Some(CheckpointEnd::Durable { index, forgotten, written })) => {
                let id = self.shard.id;
                if std::mem::take(&mut self.work.holds) {
                    let held = Box::new(self.shard.store.hold_pages());
                    ctx.send_orderer(ToOrderer::Holds(held), out);
                }
                ctx.send_orderer(
                    ToOrderer::Checkpointed { shard: id, index, written_bytes: written },
                    out,
                );
                if let Some(below) = self.work.pruned.take() {
                    self.work.pruning = self.work.pruning.filter(|pruning| *pruning > below);
                    ctx.send_orderer(ToOrderer::Pruned(id, below), out);
                }
                if self.work.defragmentation == Some(DefragmentStage::Prunes) {
                    self.work.defragmentation = Some(DefragmentStage::Moves);
                    self.shard.store.set_defragmenting(true);
                }
                ctx.metrics.forgotten.add(forgotten);
                self.wake_for(ctx, None, out);
            }
            Ok(Some(CheckpointEnd::NoSpace)) => {
                ctx.send_orderer(ToOrderer::DiskFull, out);
                self.work.retry_at = Some(ctx.now.plus_ms(CHECKPOINT_RETRY_MS));
                self.wake_for(ctx, None, out);
            }
            Err(fault) => halt(&fault, out),
        }
    }

    /// Resumes what waits for this page, and what must request its page again; `None`: everything.
    fn wake_for(&mut self, ctx: &mut StepContext, read: Awaited, out: &mut Outbox) {
        self.work.awaits.take_if(|awaited| is_due(*awaited, read));
        self.wake_reads(ctx, read, out);
        if let Some(evaluator) = &mut self.evaluator {
            evaluator.on_read(&mut self.shard, ctx, read, out);
        }
    }

    /// Begins to write the frozen layer, which is the state as of this entry.
    pub(super) fn begin_checkpoint(&mut self, point: ChainPoint) {
        self.work.pruned = self.work.pruning;
        if self.work.defragmentation == Some(DefragmentStage::Asked) {
            self.work.defragmentation = Some(DefragmentStage::Prunes);
        }
        self.shard.store.begin_checkpoint(point);
    }

    /// Whether the layer that takes changes is due for a checkpoint, by memory or by the quota.
    pub(super) fn wants_checkpoint(&self, ctx: &StepContext) -> bool {
        let ShardState { store, alarms, .. } = &self.shard;
        let layer_bytes = store.active_bytes() * u64::from(ctx.topology.router().shards());
        store.wants_checkpoint() || ctx.fill().wants_checkpoint(alarms, layer_bytes)
    }

    /// Tells the orderer that a checkpoint is due, if it was not told.
    pub(super) fn ask_for_checkpoint(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if !std::mem::replace(&mut self.work.has_asked, true) {
            ctx.send_orderer(ToOrderer::WantsCheckpoint, out);
        }
    }

    /// No read holds history below `below` any more.
    pub(super) fn prune(&mut self, below: Revision) {
        self.shard.store.cut(below);
        self.work.pruning = self.work.pruning.max(Some(below));
    }

    /// The quota needs all the space that was pruned.
    pub(super) fn reclaim(&mut self) {
        self.shard.store.reclaim();
        self.work.reclaims = true;
    }

    /// Tells the orderer of what writes may be waiting for: the exact size, or reclaimed space.
    fn note_space(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if !self.work.is_measured && self.shard.store.is_measured() {
            self.work.is_measured = true;
            self.tell_size(ctx);
            if ctx.config.quota_bytes.is_some() {
                ctx.send_core(Topology::ORDERER, ToCore::Ring, out);
            }
        }
        if self.work.reclaims && !self.shard.store.is_reclaiming() {
            self.work.reclaims = false;
            ctx.send_orderer(ToOrderer::Reclaimed(self.shard.id), out);
        }
    }

    pub(super) fn defragment(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        self.work.defragmentation = Some(DefragmentStage::Asked);
        ctx.send_orderer(ToOrderer::WantsCheckpoint, out);
    }

    /// When there is something to do though nothing arrives.
    pub(in crate::node) fn wake_at(&self, now: Tick) -> Option<Tick> {
        let store = &self.shard.store;
        // What is due of these is done with the next slice of a checkpoint, if one is under way.
        let is_free = self.work.awaits.is_none() && self.work.at.is_none() && !self.work.is_paused;
        let due = store.scrub_due(now).into_iter().chain(store.trim_due());
        let due = due.chain(store.shorten_due());
        let work = self.work.retry_at.into_iter().chain(self.work.at).chain(store.advance_due());
        work.chain(due.filter(|_| is_free)).min()
    }

    /// Sliced work. True if there is more of it.
    pub(in crate::node) fn background(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // Pages that have just come wait for the next step, so another thread can begin with them.
        let has_opened = self.work.has_deferred;
        if has_opened {
            self.open_deferred(ctx, out);
        }
        self.work.has_deferred = self.shard.store.has_deferred();
        self.read_on(ctx, out);
        self.progress.end_step();
        if self.work.retry_at.is_some_and(|at| at <= ctx.now) {
            self.work.retry_at = None;
            self.shard.store.retry_checkpoint();
        }
        self.shard.store.set_access(PageAccess::Scan);
        let more = self.work(ctx, out);
        self.shard.store.set_access(PageAccess::Point);
        self.shard.store.advance(ctx.now);
        if self.shard.store.take_scrubbed() {
            ctx.shared.store.note_scrubbed(self.shard.id);
        }
        if let Some(revision) = self.shard.store.take_mismatch() {
            ctx.send_orderer(ToOrderer::Mismatch(revision), out);
        }
        self.note_conversion(ctx, out);
        self.note_space(ctx, out);
        let store = &self.shard.store;
        if store.wants_shortening() || store.wants_sweep() || store.has_idle_layer() {
            self.ask_for_checkpoint(ctx, out);
        }
        if self.work.defragmentation == Some(DefragmentStage::Moves) && self.shard.store.is_short()
        {
            self.work.defragmentation = None;
            self.shard.store.set_defragmenting(false);
            self.tell_size(ctx);
            ctx.send_orderer(ToOrderer::Defragmented(self.shard.id), out);
        }
        if let Some(evaluator) = &mut self.evaluator {
            evaluator.background(&mut self.shard, ctx, out);
        }
        self.shard.store.take_jobs(&mut out.page_jobs);
        // A write that has got its page here goes to the log with the next step.
        self.has_jobs() | more | has_opened | self.work.has_deferred
    }

    fn note_conversion(&mut self, ctx: &StepContext, out: &mut Outbox) {
        let is_converting = self.shard.store.is_converting();
        if is_converting != std::mem::replace(&mut self.work.is_converting, is_converting) {
            ctx.metrics.converting.add(if is_converting { 1 } else { -1 });
            out.notices.push(Notice::Converting(self.shard.id, is_converting));
        }
    }

    fn work(&mut self, ctx: &StepContext, out: &mut Outbox) -> bool {
        if self.work.awaits.is_some() || self.work.at.is_some_and(|at| at > ctx.now) {
            return false;
        }
        self.work.at = None;
        if self.work.is_paused {
            return false;
        }
        let store = &mut self.shard.store;
        let mut ops = Vec::new();
        store.set_log_ahead(ctx.shared.store.log_ahead());
        let pause_ns = match ctx.shared.store.is_checkpoint_awaited() {
            true => ctx.config.checkpoint_pause_ns / AWAITED_PAUSE_SHARE,
            false => ctx.config.checkpoint_pause_ns,
        };
        let worked = store.work(ctx.now, &mut ops);
        self.shard.begin(ops, out);
        match worked {
            // The disk and this core are for waiting clients: a checkpoint hurries only as far as
            // the next layer fills.
            Ok(true) => match self.shard.store.pause_ns(pause_ns) {
                0 => true,
                pause_ns => {
                    self.work.at = Some(ctx.now.plus_ns(pause_ns));
                    false
                }
            },
            Ok(false) => false,
            Err(WorkError::Stop(stop)) => {
                self.work.awaits = Some(self.shard.request_pages(stop, out));
                false
            }
            Err(WorkError::Fault(fault)) => {
                halt(&fault, out);
                false
            }
        }
    }
}
