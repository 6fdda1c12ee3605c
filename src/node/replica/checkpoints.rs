//! When checkpoints begin, and what of the log they make free.
//!
//! A checkpoint is one place in the ring, at which every shard freezes what it has applied. The
//! next one begins when all shards have ended the one before.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::batch::Batch;
use crate::base::block::BLOCK_BYTES;
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::CURRENT_LEAF_UNITS;
use crate::base::{RaftIndex, Revision, ShardId, Term};
use crate::node::mail::ToShard;
use crate::node::{Outbox, StepContext};
use crate::shard::wal::Wal;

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
    /// Digests that are being saved, and how many of them the one under way waits for. The next
    /// start has no use for digests that end before its checkpoint.
    unsaved_digests: usize,
    awaited_digests: usize,
    /// How often digests were saved.
    saved_digests: u64,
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
            unsaved_digests: 0,
            awaited_digests: 0,
            saved_digests: 0,
            // Unknown, so the first one waits as after a costly one.
            written: u64::MAX,
            writing: 0,
            overdue: 0,
        }
    }

    /// A batch is published.
    pub(super) fn passed(&mut self, batch: &Batch) {
        let (last, _) = self.newest();
        assert!(batch.index > last, "entry {} is published after entry {last}", batch.index);
        self.last = ((batch.index, batch.term), batch.last);
        self.records += batch.effects.records() as u64;
        if batch.index <= self.found {
            return;
        }
        // An entry takes whole blocks: at low rates most of the log is padding, which a start reads
        // as well.
        self.bytes += batch.effects.log_bytes().next_multiple_of(BLOCK_BYTES) as u64;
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

    /// The same, unless one is under way.
    pub(super) fn want_one(&mut self) {
        self.wanted |= !self.is_under_way();
    }

    /// Bytes of log since the newest checkpoint began.
    pub(super) fn log_bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether one is due and can begin. Tells the shards how far the log is ahead.
    pub(super) fn is_due(&self, ctx: &StepContext) -> bool {
        let due_permille = self.due_permille(ctx.config.checkpoint_behind);
        ctx.shared.store.set_log_ahead(due_permille + self.overdue);
        // Only an entry of this life lies after all that a crash has voided.
        let is_due = self.wanted || (self.newest().0 > self.found && due_permille >= 1000);
        is_due && self.under_way.is_empty() && ctx.can_publish()
    }

    /// Begins one in all shards. `is_lent`: its pages are held for a member that copies them.
    pub(super) fn begin(
        &mut self,
        ctx: &mut StepContext,
        wal: &mut Wal,
        is_lent: bool,
        out: &mut Outbox,
    ) {
        let (at, revision) = self.last;
        assert!(!self.is_under_way(), "a checkpoint begins before the last one has ended");
        let point = wal.point(at.0).expect("the log holds what no checkpoint covers");
        if is_planted(Canary::LogReleasedEarly) {
            wal.release(at.0, &mut out.disk);
        }
        let marker = Batch::checkpoint(at, revision, ctx.topology.router().all());
        let position = ctx.publish(&Arc::new(marker), out);
        self.overdue = self.due_permille(ctx.config.checkpoint_behind).saturating_sub(1000);
        (self.records, self.bytes, self.wanted) = (0, 0, false);
        ctx.shared.store.set_log_ahead(self.overdue);
        self.under_way.extend(ctx.topology.router().all().iter());
        self.awaited_digests = self.unsaved_digests;
        if self.awaited_digests > 0 {
            pause_shards(ctx, true, out);
        }
        for shard in ctx.topology.router().all().iter() {
            let mail = match is_lent {
                true => ToShard::HoldCheckpoint(position, point),
                false => ToShard::Checkpoint(position, point),
            };
            ctx.send_shard(shard, mail, out);
        }
    }

    /// Digests are being saved.
    pub(super) fn await_digests(&mut self) {
        self.unsaved_digests += 1;
    }

    /// Whether any are.
    pub(super) fn awaits_digests(&self) -> bool {
        self.unsaved_digests > 0
    }

    /// Numbers the digests that the checkpoint under way waits for, if it does.
    pub(super) fn awaited_digests(&self) -> Option<u64> {
        (self.awaited_digests > 0).then_some(self.saved_digests)
    }

    /// The oldest of them are saved, or cannot be.
    pub(super) fn digests_saved(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        self.unsaved_digests -= 1;
        self.saved_digests += 1;
        if self.awaited_digests == 1 {
            pause_shards(ctx, false, out);
        }
        self.awaited_digests = self.awaited_digests.saturating_sub(1);
    }

    /// A shard has ended its checkpoint. True when all have: the log up to there is free then.
    pub(super) fn ended(&mut self, shard: ShardId, written: u64) -> bool {
        assert!(
            self.under_way.remove(&shard),
            "shard {shard} ended a checkpoint that it had not begun"
        );
        self.writing += written;
        if self.under_way.is_empty() {
            self.written = std::mem::take(&mut self.writing);
        }
        self.under_way.is_empty()
    }
}

fn pause_shards(ctx: &mut StepContext, is_paused: bool, out: &mut Outbox) {
    for shard in ctx.topology.router().all().iter() {
        ctx.send_shard(shard, ToShard::PauseCheckpoint(is_paused), out);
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
