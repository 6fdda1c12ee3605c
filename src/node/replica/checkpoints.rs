//! When checkpoints begin, and what of the log they make free.
//!
//! A checkpoint is one place in the ring, at which every shard freezes what it has applied. The
//! next one begins when all shards have ended the one before.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Replica;
use crate::base::batch::Batch;
use crate::base::block::BLOCK_BYTES;
use crate::base::canary::{Canary, is_planted};
use crate::base::effect::Effect;
use crate::base::limits::CURRENT_LEAF_UNITS;
use crate::base::{RaftIndex, Revision, ShardId, Term};
use crate::node::mail::ToShard;
use crate::node::{Outbox, StepContext};

/// Bytes of log that make a checkpoint worthwhile for each byte of pages that the last one wrote.
const CHECKPOINT_LOG_FACTOR: u64 = 8;
/// The part of the log bytes that make a checkpoint due in any case. Before it none is due,
/// however few pages the last one wrote.
const CHECKPOINT_LOG_SPAN: u64 = 4;

/// Checkpoints of this member's shards.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The last entry that was published, and the store's revision after it.
    last: ((RaftIndex, Term), Revision),
    /// Records and bytes of log since the newest checkpoint began.
    records: u64,
    bytes: u64,
    /// The last entry that the start found. `bytes` holds all that the log had on disk then: what a
    /// crash voided never becomes a batch, and yet every start reads it.
    found: RaftIndex,
    wanted: bool,
    under_way: BTreeSet<ShardId>,
    /// Bytes of pages that the last checkpoint wrote, and what is known of the one under way.
    written: u64,
    writing: u64,
    /// How much more than made it due the newest checkpoint covers, in thousandths: while the one
    /// before lasted none could begin. A start has all that to read until this one has ended.
    overdue: u64,
}

impl Checkpoints {
    /// Of a member whose log holds `log_bytes` after `at`, up to the entry `found`.
    pub(super) fn new(
        at: (RaftIndex, Term),
        revision: Revision,
        (found, log_bytes): (RaftIndex, u64),
    ) -> Checkpoints {
        Checkpoints {
            last: (at, revision),
            records: 0,
            bytes: log_bytes,
            found,
            wanted: false,
            under_way: BTreeSet::new(),
            // Unknown, so the first one waits as after a costly one.
            written: u64::MAX,
            writing: 0,
            overdue: 0,
        }
    }

    /// A batch is published.
    pub(super) fn passed(&mut self, batch: &Batch) {
        self.last = ((batch.index, batch.term), batch.last);
        let is_record =
            |placed: &&crate::base::batch::Placed| matches!(placed.effect, Effect::Record(_));
        self.records += batch.effects.iter().filter(is_record).count() as u64;
        if batch.index <= self.found {
            return;
        }
        let bytes = batch.effects.iter().map(|placed| placed.effect.log_len()).sum::<usize>();
        // An entry takes whole blocks: at low rates most of the log is padding, which a start reads
        // as well.
        self.bytes += bytes.next_multiple_of(BLOCK_BYTES) as u64;
    }

    /// The last entry that was published.
    pub(super) fn newest(&self) -> (RaftIndex, Term) {
        self.last.0
    }

    /// Whether a sixteenth of the records is there after which one is due anyway.
    pub(super) fn is_worthwhile(&self, records_max: u64) -> bool {
        self.records >= records_max / 16
    }

    /// Whether one is under way.
    pub(super) fn is_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// How much of what makes the next one due is there, in thousandths: of the records, or of the
    /// log.
    fn due_permille(&self, (records_max, bytes_max): (u64, u64)) -> u64 {
        let part = |of: u64, whole: u64| of.saturating_mul(1000) / whole.max(1);
        part(self.records, records_max).max(part(self.bytes, self.due_bytes(bytes_max)))
    }

    /// Bytes of log after which the next one is due, `most` at the latest. The less the last one
    /// wrote the sooner it is, and the less a start has to read. It writes about one leaf for each
    /// record, so it costs next to nothing where a crash has voided most of the log.
    fn due_bytes(&self, most: u64) -> u64 {
        let leaves = self.records.saturating_mul((CURRENT_LEAF_UNITS * BLOCK_BYTES) as u64);
        let worth = self.written.min(leaves).saturating_mul(CHECKPOINT_LOG_FACTOR);
        worth.clamp(most / CHECKPOINT_LOG_SPAN, most)
    }

    /// One is due, however little was written.
    pub(super) fn want(&mut self) {
        self.wanted = true;
    }
}

impl Replica {
    /// Begins a checkpoint if one is due. True if it did.
    pub(super) fn begin_checkpoint(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // Within the replay of a start a shard may be ahead of what is published.
        let is_behind = !self.group.committed.is_empty();
        let due_permille = self.checkpoints.due_permille(ctx.config.checkpoint_behind);
        ctx.shared.set_log_ahead(due_permille + self.checkpoints.overdue);
        let is_awaited = self.pruning.is_awaited(ctx.now) || self.lending.is_awaited();
        ctx.shared.set_checkpoint_awaited(is_awaited);
        let Checkpoints { last, records, bytes, wanted, under_way, overdue, .. } =
            &mut self.checkpoints;
        let (at, revision) = *last;
        // Only an entry of this life lies after all that a crash has voided.
        let is_due = *wanted || (at.0 > self.found && due_permille >= 1000);
        if !is_due || is_behind || !under_way.is_empty() || !ctx.shared.has_room() {
            return false;
        }
        let point = self.wal.point(at.0).expect("the log holds what no checkpoint covers");
        let is_lent = self.lending.begin();
        if is_planted(Canary::LogReleasedEarly) {
            self.wal.release(at.0, &mut out.disk);
        }
        let position = ctx.shared.publish(Arc::new(Batch::checkpoint(at, revision)));
        (*records, *bytes, *wanted) = (0, 0, false);
        *overdue = due_permille.saturating_sub(1000);
        ctx.shared.set_log_ahead(*overdue);
        under_way.extend(ctx.topology.router().all().iter());
        for shard in ctx.topology.router().all().iter() {
            let mail = match is_lent {
                true => ToShard::HoldCheckpoint(position, point),
                false => ToShard::Checkpoint(position, point),
            };
            ctx.send_shard(shard, mail, out);
        }
        true
    }

    /// A shard has ended its checkpoint. When all have, the log up to there is free.
    pub(super) fn checkpointed(
        &mut self,
        shard: ShardId,
        index: RaftIndex,
        written: u64,
        out: &mut Outbox,
    ) {
        let Checkpoints { under_way, written: last, writing, .. } = &mut self.checkpoints;
        assert!(under_way.remove(&shard), "shard {shard} ended a checkpoint that it had not begun");
        *writing += written;
        if under_way.is_empty() {
            *last = std::mem::take(writing);
            self.wal.release(index, &mut out.disk);
            self.state.metrics.checkpoints.one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_checkpoint_comes_sooner_after_a_cheap_one() {
        let start = (RaftIndex(0), Term(0));
        let mut checkpoints = Checkpoints::new(start, Revision(1), (RaftIndex(0), 0));
        assert_eq!(checkpoints.due_bytes(128 << 20) >> 20, 32, "no record costs no page");
        checkpoints.records = 1 << 20;
        let due = [0, 1, 5 << 20, 10 << 20, 20 << 20, u64::MAX].map(|written| {
            checkpoints.written = written;
            checkpoints.due_bytes(128 << 20) >> 20
        });
        assert_eq!(due, [32, 32, 40, 80, 128, 128]);
    }
}
