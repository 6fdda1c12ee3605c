//! Applies committed batches to the shard, a slice in each step.
//!
//! A large batch takes many steps. Meanwhile the store holds a part of its revision, which no read
//! may see. So a read at that revision waits, unless the batch cannot change any of its keys.

use super::{Applier, ShardState, check_next_version};
use crate::base::alarms::Alarms;
use crate::base::batch::{Batch, Placed};
use crate::base::canary::as_applied;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::limits::ENTRY_EFFECTS_MAX;
use crate::base::range::KeyRange;
use crate::base::record::{Malformed, Record};
use crate::base::shared::{RingIndex, ShardStep};
use crate::node::mail::{ReadAsk, ReadWhat};
use crate::node::{Outbox, StepContext, Stop};
use crate::shard::eval::ReadKey;
use crate::shard::wal::ChainPoint;

/// One step applies so many effects for each record that a slice of a read visits.
const EFFECTS_PER_READ_RECORD: usize = 4;
/// Bytes of previous versions that a shard adds to one batch. A watcher that wants more of them
/// reads them from the store.
const PREVIOUS_BYTES_MAX: usize = 16 << 20;

/// How far the shard is beyond its last whole batch, and what waits for further batches.
#[derive(Debug, Default)]
pub(super) struct ApplyProgress {
    /// Effects of the next batch that are applied.
    offset: usize,
    /// Bytes of the previous versions that were added to that batch.
    previous_bytes: usize,
    /// Effects that this step has applied.
    spent: usize,
    /// The last slice has ended before all that is committed was applied.
    is_behind: bool,
    reads: Vec<ReadAsk>,
    /// A checkpoint that begins when the shard has reached this position.
    checkpoint: Option<(RingIndex, ChainPoint)>,
}

impl ApplyProgress {
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// The next step has a slice of its own.
    pub(super) fn end_step(&mut self) {
        self.spent = 0;
    }

    pub(super) fn waiting(&self) -> usize {
        self.reads.len() + usize::from(self.checkpoint.is_some())
    }
}

impl Applier {
    /// Applies what is committed, as far as this step's slice goes. Returns whether the shard has
    /// completed a batch.
    pub(in crate::node) fn follow_ring(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // Later batches wait for the next call, so that a busy orderer cannot keep the core here.
        let (before, committed) = (self.shard.position, ctx.shared.ring.committed().position);
        while self.shard.position < committed {
            let ShardStep { position, revision, batch } =
                ctx.shared.ring.next_for_shard(self.shard.position);
            if let Some(batch) = batch.filter(|batch| batch.shards.contains(self.shard.id)) {
                match self.apply_slice(ctx, &batch) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(what) => {
                        out.stop(Stop::invalid_entry(batch.index, what));
                        return false;
                    }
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
        self.progress.is_behind = self.shard.position < committed;
        if self.shard.position == before {
            return false;
        }
        self.tell_size(ctx);
        if self.wants_checkpoint(ctx) {
            self.ask_for_checkpoint(ctx, out);
        }
        if let Some(evaluator) = &mut self.evaluator {
            evaluator.on_applied(&mut self.shard, ctx, out);
        }
        self.resume_waiting(ctx, out);
        true
    }

    /// Begins a read when the shard has applied all that the read can see.
    pub(super) fn read(&mut self, ctx: &mut StepContext, ask: ReadAsk, out: &mut Outbox) {
        self.approach(ctx, ask.position, out);
        match self.must_wait(ctx, &ask) {
            true => self.progress.reads.push(ask),
            false => self.start_read(ctx, ask, out),
        }
    }

    /// What is frozen at `position` is the state as of an entry: it goes to disk.
    pub(super) fn checkpoint(
        &mut self,
        ctx: &mut StepContext,
        position: RingIndex,
        point: ChainPoint,
        out: &mut Outbox,
    ) {
        self.approach(ctx, position, out);
        if self.shard.position >= position {
            return self.begin_checkpoint(point);
        }
        let earlier = self.progress.checkpoint.replace((position, point));
        assert!(earlier.is_none(), "a checkpoint was ordered before the last one had begun");
    }

    fn approach(&mut self, ctx: &mut StepContext, position: RingIndex, out: &mut Outbox) {
        if self.shard.position < position && self.follow_ring(ctx, out) {
            ctx.advance_visible(out);
        }
    }

    fn resume_waiting(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let reached = self.shard.position;
        if let Some((_, point)) = self.progress.checkpoint.take_if(|(at, _)| *at <= reached) {
            self.begin_checkpoint(point);
        }
        let due = self.progress.reads.extract_if(.., |ask| ask.position <= reached);
        for ask in due.collect::<Vec<_>>() {
            self.start_read(ctx, ask, out);
        }
    }

    /// Whether a batch that the shard has not applied yet may change the result of a read.
    fn must_wait(&self, ctx: &StepContext, ask: &ReadAsk) -> bool {
        // A batch that has left the ring is visible, so it did not concern this shard.
        let positions = self.shard.position + 1..=ask.position;
        let mut batches = positions.filter_map(|position| ctx.shared.ring.batch(position));
        batches.any(|batch| may_change(&batch, &ask.what))
    }

    /// Goes on with the next batch. Returns whether all of it is applied.
    fn apply_slice(&mut self, ctx: &StepContext, batch: &Batch) -> Result<bool, Malformed> {
        let slice = ctx.config.read_slice_records * EFFECTS_PER_READ_RECORD;
        let left = batch.effects.len() - self.progress.offset;
        let count = left.min(slice.saturating_sub(self.progress.spent));
        for placed in batch.effects.iter_from(self.progress.offset).take(count) {
            // What the checkpoints of the start hold was applied in an earlier life. The member's
            // own matters stand in the first shard's alone.
            let is_mine = placed.shard.is_none_or(|shard| shard == self.shard.id);
            if is_mine && !self.covered.has(batch.index, &placed.effect) {
                self.apply(ctx, placed, !self.covered.was_found(batch.index))?;
            }
        }
        if batch.effects.len() > ENTRY_EFFECTS_MAX {
            ctx.shared.store.note_large_slice();
        }
        self.progress.spent += count;
        self.progress.offset += count;
        if count == left {
            (self.progress.offset, self.progress.previous_bytes) = (0, 0);
        }
        Ok(count == left)
    }

    /// Applies one effect. `is_new`: it was not in the log when the member started.
    fn apply(&mut self, ctx: &StepContext, placed: &Placed, is_new: bool) -> Result<(), Malformed> {
        let ShardState { store, alarms, .. } = &mut self.shard;
        match &placed.effect {
            Effect::Record(record) => {
                // While a term is open, all records are this member's own.
                if self.evaluator.is_none() {
                    check_next_version(store, record)?;
                }
                let is_wanted = || ctx.shared.previous_watchers.may_watch(record.key());
                let has_room = self.progress.previous_bytes < PREVIOUS_BYTES_MAX;
                // If the evaluation has not told it, it is looked up. No page is waited for.
                if is_new
                    && !placed.knows_previous()
                    && has_room
                    && is_wanted()
                    && let Ok(before) = store.at(record.key(), record.revision.before())
                {
                    self.progress.previous_bytes += before.as_ref().map_or(0, |it| it.log().len());
                    drop(placed.previous.set(before));
                }
                if let Some(record) = as_applied(record) {
                    store.apply(record);
                }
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
        Ok(())
    }
}

/// Returns false if it is certain that a read has the same result before and after a batch.
fn may_change(batch: &Batch, what: &ReadWhat) -> bool {
    let effects = &batch.effects;
    match what {
        ReadWhat::Range(ask, _) => effects.may_change(&ask.range),
        ReadWhat::Asks(asks) => asks.iter().any(|ask| match ask {
            ReadKey::Key(key) | ReadKey::Head(key) => {
                effects.may_change(&KeyRange::single(key.clone()))
            }
            ReadKey::Range(ask) => effects.may_change(&ask.range),
            ReadKey::LeaseKeys(_) => true,
        }),
        _ => true,
    }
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
