//! What the replica does because time passes: ticks of raft, elections, leases.

use super::Replica;
use super::copying::CopyingState;
use crate::base::canary::{Canary, is_planted};
use crate::base::{RaftIndex, Tick};
use crate::node::{Mark, Notice, Outbox, PeerMessage, StepContext, StoreState};

/// Election timeouts after which a member that does not answer at its peer URL is reported.
const UNVERIFIED_TIMEOUTS: usize = 3;

impl Replica {
    /// A step begins, before it takes any input. This core steps with every tick of raft's clock at
    /// least. If an election timeout has passed since the last step, the process stood still: a
    /// paused process or a frozen virtual machine. Keepalives wait in its sockets, so leases get
    /// their whole TTL again, as after a change of leader.
    pub(in crate::node) fn begin_step(&mut self, ctx: &StepContext) {
        let passed_ns = ctx.now.since(std::mem::replace(&mut self.stepped, ctx.now));
        let election_ms = ctx.config.election_ms();
        if passed_ns > election_ms.saturating_mul(1_000_000) && self.is_open() {
            self.state.leases.prolong(ctx.now, election_ms);
        }
    }

    /// Does what is due. True if anything has moved.
    pub(super) fn time(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let before = self.log.group.committed.len();
        if self.next_tick.is_none() {
            self.next_tick = Some(ctx.now.plus_ms(ctx.config.tick_ms));
            // What the log proves to be committed may say that there are other voters by now.
            self.log.orderer.replay(&mut self.log.group);
            self.note_lag(ctx, out);
        }
        // A lone voter needs no timeout to know that there is no other leader. Its own entry goes
        // to disk first, as all do.
        let has_applied =
            self.log.group.committed.is_empty() || is_planted(Canary::VotersOfCheckpoint);
        if has_applied && !self.has_replayed && self.log.orderer.is_lone() && self.may_lead(ctx) {
            self.log.orderer.campaign(&mut self.log.group);
        }
        self.has_replayed |= has_applied;
        self.check_format(ctx, out);
        let due = self.next_tick.filter(|due| *due <= ctx.now);
        if let Some(due) = due {
            self.tick(ctx, due, out);
        } else if ctx.shared.status.is_lagging() {
            // A member that has caught up opens its ports before the next tick.
            self.note_lag(ctx, out);
        }
        if self.role.term().is_none() && !self.is_stopping && self.may_lead(ctx) {
            // Members tick at different moments, so they do not split the vote.
            let is_leader_gone = due.is_some()
                && self.log.orderer.leader().is_some()
                && self.role.followed().is_none();
            self.log.orderer.campaign_if_due(is_leader_gone, &mut self.log.group);
        }
        let mut moved = self.log.group.committed.len() != before;
        moved |= self.follow_term(ctx, out);
        if self.role.term().is_some() {
            // A leader without a store has only its log to give.
            let missed_max =
                if self.has_store() { ctx.config.log_retention_bytes } else { u64::MAX };
            self.backfills.poll(&mut self.log, &self.peers, missed_max, due.is_some(), out);
        }
        if let Some(leadership) = self.role.leadership_mut().filter(|_| !self.is_stopping) {
            moved |= leadership.time(&mut self.state, ctx, out);
        }
        moved
    }

    /// Says once if the storage format is too old for the writes that this member takes.
    fn check_format(&mut self, ctx: &StepContext, out: &mut Outbox) {
        let format = self.state.format;
        // Before that, the log may hold an upgrade that is not applied.
        let is_known = self.has_store() && self.rounds.has_caught_up();
        if self.checks_format_at.take_if(|at| is_known && *at <= ctx.now).is_some()
            && format.request_bytes_max() < ctx.config.request_bytes_max
        {
            out.notices.push(Notice::FormatTooOld(format));
        }
    }

    /// Whether this member may ask for votes now.
    fn may_lead(&self, ctx: &StepContext) -> bool {
        let is_fit = self.store != StoreState::Missing && self.state.knows_voters();
        is_fit && !self.admission.is_lost() && self.campaigns_at <= ctx.now
    }

    fn tick(&mut self, ctx: &mut StepContext, due: Tick, out: &mut Outbox) {
        let (tick_ms, leads) = (ctx.config.tick_ms, self.role.term().is_some());
        if due.plus_ms(2 * tick_ms) < ctx.now && leads && !ctx.is_alone() {
            self.state.metrics.late_heartbeats.one();
        }
        // A lone leader sends no heartbeats. It ticks only to tell a pause from idleness.
        let has_peers = self.state.members.len() > 1;
        let ticks = if self.is_open() && !has_peers { ctx.config.election_ticks / 2 } else { 1 };
        self.next_tick = Some(ctx.now.plus_ms(ticks as u64 * tick_ms));
        if self.admission.asks() {
            // Only the leader answers.
            out.peers.extend(self.state.connected.keys().map(|to| (*to, PeerMessage::Admit)));
        } else if !self.admission.is_silent() {
            self.log.orderer.tick(&mut self.log.group);
            self.follow_term(ctx, out);
        }
        let leader = self.log.orderer.leader();
        self.state.tick(leader.is_some());
        self.full_disks.tick(ctx.now, &self.state, &self.log.wal, out);
        self.act_on_full_disks(ctx, out);
        self.watch_headroom(ctx, out);
        self.watch_divergence(ctx, out);
        self.tell_committed(out);
        self.show_standing();
        self.note_unverified(ctx, out);
        self.audit(ctx, out);
        self.defragmenting.answer(ctx, out);
        self.rounds.ask(&mut self.log);
        self.forwarded.tick(ctx, leader, out);
        self.forwarded.send_again(ctx, out);
        self.health.tick(&self.log, &ctx.shared);
        if self.role.term().is_none() {
            self.follow(ctx, out);
        } else if has_peers {
            self.lead(ctx, out);
        }
        self.note_lag(ctx, out);
        if self.store == StoreState::Damaged {
            self.copying.await_source(ctx.now, ctx.config.election_ms(), out);
        }
        if self.has_store() && ctx.shared.store.take_scrubbed() {
            out.marks.push(Mark::Scrubbed);
        }
        let allowance = self.backfills.allowance(ctx.now, ctx.shared.store.file_bytes());
        let bytes_max =
            if has_peers { ctx.config.log_retention_bytes.saturating_add(allowance) } else { 0 };
        let retention = self.full_disks.retention(ctx.now, self.unneeded, bytes_max);
        self.log.wal.retain(retention, &mut out.disk);
        let held_bytes = i64::try_from(self.log.wal.held_bytes()).unwrap_or(i64::MAX);
        self.state.metrics.held_log_bytes.set(held_bytes);
        self.expiry.tick(ctx, &mut self.log);
        self.state.metrics.ring_bytes.set(ctx.shared.ring.bytes().cast_signed());
        self.state.metrics.tail_bytes.set(self.log.orderer.kept_bytes() as i64);
    }

    /// With each tick of a member that does not lead.
    fn follow(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (leader, election_ms) = (self.log.orderer.leader(), ctx.config.election_ms());
        if !self.is_trusted()
            && self.follows()
            && leader.is_some_and(|leader| self.peers.get(leader).is_heard(ctx.now, election_ms))
        {
            // It leads only if no member with a good store wins an election.
            self.campaigns_at = ctx.now.plus_ms(election_ms / 2);
        }
        if let Some(leader) = leader
            && !self.admission.is_silent()
            && !self.peers.get(leader).has_reports
        {
            // A leader of version 1 holds no log, and names no source.
            self.unneeded = self.unneeded.max(self.log.orderer.handed_out());
            if !self.has_store() && !self.copying.has_order() {
                self.copy_from_leader(leader, RaftIndex(0));
            }
        }
        let own = CopyingState {
            leader,
            last: self.log.last(),
            applied: ctx.shared.ring.visible().index,
            is_disk_full: self.full_disks.contains(self.state.own),
            has_caught_up: self.rounds.has_caught_up(),
            is_cluster_still: self.health.is_cluster_still(),
            is_in_doubt: self.divergence.is_in_doubt() || self.is_disputed(),
        };
        self.copying.tick(ctx.now, election_ms, own, out);
    }

    /// Tells the operator of members that are connected, and do not answer at their peer URLs.
    fn note_unverified(&mut self, ctx: &StepContext, out: &mut Outbox) {
        let patience = UNVERIFIED_TIMEOUTS * ctx.config.election_ticks;
        let mut count = 0;
        for id in self.state.connected.keys() {
            let ticks = self.peers.tick_unverified(*id);
            count += i64::from(ticks >= patience);
            out.notices.extend((ticks == patience).then_some(Notice::Unverified(*id)));
        }
        self.state.metrics.unverified_members.set(count);
    }

    /// A member that cannot apply sends its clients away.
    fn note_lag(&mut self, ctx: &StepContext, out: &mut Outbox) {
        let is_behind =
            self.health.lags() || self.copying.is_active() || self.admission.is_silent();
        let lags = !self.has_store() || is_behind && self.role.term().is_none() && !ctx.is_alone();
        ctx.shared.status.set_lost(self.admission.is_lost());
        ctx.shared.status.set_copying(self.copying.is_active());
        if lags != ctx.shared.status.is_lagging() {
            ctx.shared.status.set_lagging(lags);
            out.notices.extend(self.rounds.has_caught_up().then_some(Notice::Lagging(lags)));
        }
    }

    pub(super) fn wake(&self, now: Tick, out: &mut Outbox) {
        // While a write is under way, or no lane is free, the disk is what wakes this core.
        let stamp = self.log.wal.stamp_due().filter(|due| *due > now);
        let leadership = self.role.leadership().filter(|_| !self.is_stopping);
        let term = leadership.and_then(|leadership| leadership.wake_at(&self.state));
        for at in [self.next_tick, stamp, term].into_iter().flatten() {
            out.wake(at);
        }
    }
}
