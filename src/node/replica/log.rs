//! The member's log: raft above the write-ahead log, and the way of an entry through both.
//!
//! ```text
//!  proposals --> 1 write --> disk --> 2 persist --> 3 publish --> shards apply --> 4 release
//! ```

use std::collections::{BTreeMap, VecDeque};

use super::checkpoints::Checkpoints;
use super::pacing::EntryPacer;
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::BATCHES_IN_FLIGHT_MAX;
use crate::base::log::HardState;
use crate::base::members::Members;
use crate::base::record::Malformed;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, RaftIndex, Term};
use crate::node::mail::ToCore;
use crate::node::reports::member_metrics::{Applied, MemberMetrics};
use crate::node::{Boot, NodeConfig, Outbox, StepContext, StoreState, Topology};
use crate::orderer::{
    Base, Committed, GroupConfig, LogPoint, Orderer, OrdererOutput, Prepared, Proposals,
};
use crate::shard::wal::{ChainPoint, Wal};
use crate::wire::call::ReplyTo;

/// Up to this round trip to the farthest member, the next entry waits until the last one commits.
const NEAR_ROUND_TRIP_NS: u64 = 1_000_000;
/// It does not wait for an entry of this size: more writes would hardly make a batch cheaper.
const LARGE_ENTRY_BYTES: usize = 512 << 10;

/// A committed batch whose answers wait until it is visible.
#[derive(Debug)]
struct PublishedBatch {
    position: RingIndex,
    answers: Vec<Prepared>,
    credit: usize,
    /// `None`: an earlier run has written it.
    applied: Option<Applied>,
}

/// How the log is written in one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteMode {
    /// The member stops, so an idle log is stamped at once.
    pub(super) is_stopping: bool,
    /// The disk is slow, so an entry goes to the followers before a lane is free.
    pub(super) is_stalled: bool,
}

/// The log of one member.
#[derive(Debug)]
pub(super) struct MemberLog {
    pub(super) orderer: Orderer,
    /// What raft has brought about and is not dealt with.
    pub(super) group: OrdererOutput,
    pub(super) wal: Wal,
    pub(super) checkpoints: Checkpoints,
    /// Answers that change nothing and need a round, with the last entry that they depend on.
    pub(super) unconfirmed: Vec<(RaftIndex, Vec<Prepared>)>,
    /// What the newest log write carries besides its entries.
    hard_state: HardState,
    awaiting: VecDeque<PublishedBatch>,
    /// The last entry that the start found.
    found: RaftIndex,
    /// The payload of the last entry that this member has proposed.
    proposed_bytes: usize,
    pacer: EntryPacer,
    /// The pacer holds the next entry back.
    is_paced: bool,
}

impl MemberLog {
    /// The log that a start has found. `wal` is open already.
    pub(super) fn new(
        boot: Boot,
        wal: Wal,
        members: &Members,
        config: &NodeConfig,
        topology: &Topology,
    ) -> Result<MemberLog, Malformed> {
        let (router, oldest) = (topology.router(), boot.oldest().state);
        let group = GroupConfig {
            member: config.member,
            voters: members.voters().collect(),
            learners: members.learners().collect(),
            election_ticks: config.election_ticks,
            heartbeat_ticks: 1,
            shards: router.all(),
            tail_bytes: config.memory.log_tail_bytes(config.memtable_bytes),
            excess_bytes: config.memory.unwritten_entries_bytes(),
            seed: config.seed,
        };
        let ChainPoint { index, term, .. } = oldest.applied;
        let (hard_state, found) = (boot.recovered.hard_state, boot.recovered.last().index);
        let log = (found, boot.recovered.log_bytes);
        // Only a whole store tells the revision at which the log begins.
        let is_known = boot.store == StoreState::Whole && index > RaftIndex(0);
        let revision = is_known.then_some(oldest.revision);
        let first = LogPoint { revision, ..LogPoint::unknown(index, term) };
        let digests = Some(boot.digests(first));
        let base = Base { index, term, revision: oldest.revision, digests };
        let place = move |key: &[u8]| router.shard_of(key);
        let mut orderer = Orderer::recover(&group, hard_state, base, boot.entries, place)?;
        // The others may have stopped together with this member.
        for (id, _) in members.iter().filter(|(id, _)| *id != config.member) {
            orderer.digests_mut().guess_position(id, hard_state.commit);
        }
        Ok(MemberLog {
            orderer,
            group: OrdererOutput::default(),
            wal,
            checkpoints: Checkpoints::new((index, term), oldest.revision, log),
            unconfirmed: Vec::new(),
            hard_state,
            awaiting: VecDeque::new(),
            found,
            proposed_bytes: 0,
            pacer: EntryPacer::new(config.pacing),
            is_paced: false,
        })
    }

    /// The last entry, stored or not.
    pub(super) fn last(&self) -> RaftIndex {
        self.orderer.last_index()
    }

    /// The last entry that raft knows to be committed.
    pub(super) fn committed(&self) -> RaftIndex {
        self.orderer.commit_index()
    }

    /// Whether this member's disk has a committed entry, or a checkpoint that covers it.
    pub(super) fn stores(&self, index: RaftIndex, term: Term) -> bool {
        let is_logged = self.wal.point(index).is_some_and(|point| point.term == term);
        index <= self.orderer.handed_out() || is_logged && index <= self.wal.durable()
    }

    /// No entry up to this one can be sent to another member.
    pub(super) fn unheld(&self) -> RaftIndex {
        self.wal.unheld().min(self.orderer.base())
    }

    /// Committed batches that are not visible.
    pub(super) fn invisible(&self) -> usize {
        self.awaiting.len() + self.group.committed.len()
    }

    /// Whether everything is durable, witnessed and answered.
    pub(super) fn is_at_rest(&self) -> bool {
        self.wal.is_idle()
            && self.wal.stamp_due().is_none()
            && !self.orderer.has_unwritten()
            && self.orderer.uncommitted() == 0
            && self.awaiting.is_empty()
    }

    /// Gives waiting entries to free lanes, a vote that no entry carries, and a stamp to an idle
    /// log.
    pub(super) fn write(
        &mut self,
        ctx: &mut StepContext,
        mut proposals: Option<&mut Proposals>,
        mode: WriteMode,
        metrics: &MemberMetrics,
        out: &mut Outbox,
    ) -> bool {
        let mut moved = false;
        if let Some(waiting) = proposals.as_ref().filter(|_| self.committed() < self.last()) {
            self.pacer.note_overlap(waiting.len());
        }
        while self.make_room(out) && self.in_flight() < BATCHES_IN_FLIGHT_MAX {
            if let Some(waiting) = proposals.as_mut()
                && !self.waits_for_followers(ctx)
                && (mode.is_stopping || !self.waits_for_writes(ctx, waiting, metrics, out))
            {
                moved |= self.form_entry(ctx, waiting, out);
            }
            if !self.orderer.has_unwritten() || !self.make_room(out) {
                break;
            }
            self.hard_state = self.orderer.hard_state();
            let entries = self.orderer.unwritten();
            self.wal.append(ctx.now, entries, Some(self.hard_state), &mut out.disk);
            metrics.log_writes.one();
            moved = true;
        }
        // The followers' acknowledgements of this entry show whether their disks are quicker.
        if mode.is_stalled && self.last() == self.wal.durable() {
            moved |= proposals.is_some_and(|waiting| self.form_entry(ctx, waiting, out));
        }
        let is_due = self.wal.stamp_due().is_some_and(|due| due <= ctx.now || mode.is_stopping);
        let is_idle = self.wal.is_idle() && !self.orderer.has_unwritten();
        let has_voted = !self.hard_state.covers(&self.orderer.hard_state());
        let wants_stamp = is_due && is_idle || has_voted && !self.orderer.has_unwritten();
        if wants_stamp && self.wal.has_free_lane() {
            self.hard_state = self.orderer.hard_state();
            self.wal.stamp(ctx.now, Some(self.hard_state), &mut out.disk);
            moved = true;
        }
        moved
    }

    /// Whether writes go on gathering because the followers are still busy with the last entry.
    /// Another entry would mostly wait there, and each one costs every member the same wake-ups,
    /// messages and sync. Distant followers get entries at once, since they would lose a round
    /// trip.
    fn waits_for_followers(&self, ctx: &StepContext) -> bool {
        self.committed() < self.wal.durable()
            && self.proposed_bytes < LARGE_ENTRY_BYTES
            && (1..=NEAR_ROUND_TRIP_NS).contains(&ctx.shared.status.round_trip_ns())
    }

    /// Whether writes go on gathering because the member is [busy](super::pacing).
    fn waits_for_writes(
        &mut self,
        ctx: &StepContext,
        waiting: &Proposals,
        metrics: &MemberMetrics,
        out: &mut Outbox,
    ) -> bool {
        let may_wait = self.proposed_bytes < LARGE_ENTRY_BYTES && !waiting.has_begun();
        let until = self.pacer.holds_until(ctx.now, waiting.len()).filter(|_| may_wait);
        let was_paced = std::mem::replace(&mut self.is_paced, until.is_some());
        metrics.paced_entries.add(u64::from(self.is_paced && !was_paced));
        until.into_iter().for_each(|at| out.wake(at));
        self.is_paced
    }

    /// Whether a lane is free, and has room for the next entry if one waits.
    fn make_room(&mut self, out: &mut Outbox) -> bool {
        self.wal.make_room(self.orderer.unwritten().peek(), &mut out.disk)
    }

    fn in_flight(&self) -> usize {
        let logged = self.wal.last().index.0 - self.wal.durable().0;
        usize::try_from(logged).unwrap_or(usize::MAX)
    }

    /// Puts what was evaluated into the next entry. True if anything was.
    fn form_entry(
        &mut self,
        ctx: &mut StepContext,
        proposals: &mut Proposals,
        out: &mut Outbox,
    ) -> bool {
        let (mut unchanged, waiting) = (Vec::new(), proposals.len());
        let draft = proposals.next(&mut unchanged);
        let moved = !unchanged.is_empty();
        if moved && (self.orderer.is_lone() || is_planted(Canary::UnchangedWithoutRound)) {
            let settled = self.orderer.attach(unchanged);
            self.settle(ctx, settled, out);
        } else if moved {
            self.unconfirmed.push((self.last(), unchanged));
        }
        let Some(draft) = draft else { return moved };
        if let Err(draft) = self.orderer.propose(draft, &mut self.group) {
            proposals.put_back(draft);
            return moved;
        }
        let chunks = self.orderer.unwritten().peek().into_iter().flat_map(|entry| &entry.chunks);
        self.proposed_bytes = chunks.map(|(bytes, _)| bytes.len()).sum();
        self.pacer.note_entry(ctx.now, waiting - proposals.len(), ctx.awake_ns);
        true
    }

    /// Answers that depend on nothing in the log any more leave with the newest batch.
    pub(super) fn settle(
        &mut self,
        ctx: &mut StepContext,
        settled: Vec<Prepared>,
        out: &mut Outbox,
    ) {
        if let Some(last) = self.group.committed.back_mut() {
            last.answers.extend(settled);
        } else if let Some(last) = self.awaiting.back_mut() {
            last.answers.extend(settled);
        } else {
            settled.into_iter().for_each(|prepared| answer(ctx, prepared, out));
        }
    }

    /// Tells raft what is durable. True if that has committed anything.
    pub(super) fn persist(&mut self) -> bool {
        if self.wal.fault().is_some() {
            return false;
        }
        let before = self.group.committed.len();
        let (mut durable, hard_state) = (self.wal.durable(), self.wal.durable_hard_state());
        if is_planted(Canary::AcknowledgedBeforeSync) {
            durable = self.wal.last().index;
        }
        self.orderer.persisted(durable, &hard_state, &mut self.group);
        self.group.committed.len() != before
    }

    /// Gives a committed batch to all cores, and returns its place in the ring. `leading` is the
    /// term that this member leads.
    pub(super) fn publish(
        &mut self,
        ctx: &mut StepContext,
        committed: Committed,
        leading: Option<Term>,
        out: &mut Outbox,
    ) -> RingIndex {
        let Committed { batch, answers, credit } = committed;
        let (index, durable) = (batch.index, self.wal.durable());
        assert!(index <= self.committed(), "entry {index} is published before it is committed");
        assert!(
            index <= durable || is_planted(Canary::AcknowledgedBeforeSync),
            "entry {index} is published, but the log is durable only up to {durable}"
        );
        self.checkpoints.passed(&batch);
        let evaluated = (Some(batch.term) == leading).then_some(&answers[..]);
        let is_new = batch.index > self.found;
        let applied = is_new.then(|| Applied::of(ctx.now, &batch.effects, evaluated));
        let position = ctx.publish(&batch, out);
        self.awaiting.push_back(PublishedBatch { position, answers, credit, applied });
        position
    }

    /// Releases the answers of what is visible. `await_pruning` takes those that also wait for the
    /// space of a compaction.
    pub(super) fn release(
        &mut self,
        ctx: &mut StepContext,
        mut await_pruning: impl FnMut(Prepared),
        out: &mut Outbox,
    ) -> bool {
        let visible = ctx.shared.ring.visible().position;
        let mut moved = false;
        let mut elsewhere: BTreeMap<CoreId, Vec<_>> = BTreeMap::new();
        while self.awaiting.front().is_some_and(|front| front.position <= visible) {
            let Some(done) = self.awaiting.pop_front() else { break };
            moved = true;
            ctx.shared.writes.return_credit(done.credit);
            out.applied.extend(done.applied);
            for prepared in done.answers {
                if prepared.pruned.is_some() {
                    await_pruning(prepared);
                    continue;
                }
                match prepared.reply_to {
                    ReplyTo::Client { core, call } if core != ctx.core => {
                        elsewhere.entry(core).or_default().push((call, prepared.reply));
                    }
                    _ => answer(ctx, prepared, out),
                }
            }
        }
        for (core, replies) in elsewhere {
            ctx.send_core(core, ToCore::Answers(replies), out);
        }
        moved
    }

    /// Refuses the calls whose operations never take effect.
    pub(super) fn refuse_abandoned(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let credit = std::mem::take(&mut self.group.credit);
        if credit > 0 {
            ctx.shared.writes.return_credit(credit);
        }
        for prepared in std::mem::take(&mut self.group.refused) {
            ctx.metrics.failed_proposals.one();
            answer(ctx, prepared, out);
        }
    }
}

/// Gives an answer that has nothing more to wait for.
pub(super) fn answer(ctx: &mut StepContext, prepared: Prepared, out: &mut Outbox) {
    ctx.reply(prepared.reply_to, prepared.reply, out);
}
