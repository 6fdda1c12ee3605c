//! What a leader does for the health of the cluster: it reports to each follower, says who copies a
//! store from whom, and gives up a lead in which it makes no progress.

use std::collections::BTreeSet;

use super::Replica;
use super::health::VoterCounts;
use super::role::TermRole;
use crate::base::canary::{Canary, is_planted};
use crate::base::members::{Member, MemberRole};
use crate::base::{MemberId, RaftIndex, Tick};
use crate::node::copy::CopyOrder;
use crate::node::{LeaderReport, Notice, Obstacle, Outbox, PeerMessage, StepContext};

/// Election timeouts for which a member asks for no votes after its entries reached no follower.
const ABDICATED_TIMEOUTS: u64 = 3;

impl Replica {
    /// With each tick of a leader.
    pub(super) fn lead(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        assert!(self.log.orderer.leading().is_some(), "a follower sends a leader's reports");
        if self.leans_on_unverified(ctx) {
            return self.step_down(ctx, out);
        }
        // A member that was added and has never started will copy a newer store anyway.
        let needs_log = |(id, member): &(MemberId, &Member)| {
            *id == self.state.own || self.state.reaches(*id) || !member.name.is_empty()
        };
        let members = self.state.members.iter().filter(needs_log);
        let matched = members.filter_map(|(id, _)| self.log.orderer.matched(id)).min();
        self.unneeded = self.unneeded.max(matched.unwrap_or_default());
        self.copying.cancel_if_unneeded(self.log.last(), out);
        self.note_copies(ctx);
        self.report_to_followers(ctx, out);
        let (durable, last) = (self.log.wal.durable(), self.log.last());
        let obstacle = self.health.obstacle(self.voters(ctx), durable, last);
        let is_transferring = matches!(self.role, TermRole::Transferring { proposals: None, .. });
        match obstacle.filter(|_| !is_transferring && !is_planted(Canary::StalledLeaderStays)) {
            Some(obstacle) => self.give_up_lead(obstacle, ctx, out),
            // It leads only to pass its entries on. The reports tell who could take over.
            None if !self.is_trusted() && self.has_all_reports(ctx) => {
                let candidates = self.fittest(self.heard_voters(ctx));
                self.log.orderer.hand_over(&candidates, &mut self.log.group);
            }
            None => {}
        }
    }

    /// Finds the members for whose copies the log is held.
    fn note_copies(&mut self, ctx: &StepContext) {
        let recent = self.backfills.tick(self.log.committed());
        for (id, _) in self.state.members.iter().filter(|(id, _)| *id != self.state.own) {
            let (peer, borrows) = (self.peers.get(id), self.lending.borrower() == Some(id));
            let copies = borrows || peer.report().lacks_store || self.backfills.needs_store(id);
            let is_heard = peer.is_heard(ctx.now, ctx.config.election_ms());
            if !copies && self.log.orderer.matched(id) >= Some(recent) {
                self.backfills.has_caught_up(id);
            } else if borrows
                || is_heard && !peer.report().is_stalled && !self.full_disks.contains(id)
            {
                self.backfills.note_progress(id, copies, ctx.now);
            }
        }
    }

    fn report_to_followers(&self, ctx: &StepContext, out: &mut Outbox) {
        let (last, commit, unneeded) = (self.log.last(), self.log.committed(), self.unneeded);
        for (id, member) in self.state.members.iter().filter(|(id, _)| *id != self.state.own) {
            let peer = self.peers.get(id);
            let is_out_of_reach = self.backfills.needs_store(id);
            if !peer.has_reports {
                let message = PeerMessage::OutOfReach(self.log.unheld());
                out.peers.extend(is_out_of_reach.then_some((id, message)));
                continue;
            }
            // A vote that costs nothing comes first, so that it counts during the copy.
            let awaits_vote = member.role == MemberRole::Joining
                && peer.is_verified
                && self.state.members.has_free_vote();
            let needs_store = (is_out_of_reach || peer.report().lacks_store) && !awaits_vote;
            // A damaged member that takes entries counts for the quorum without its copy.
            let can_wait = !is_out_of_reach && !peer.report().refuses_entries;
            let is_due = needs_store && !(can_wait && self.quorum_awaits_copy(ctx));
            let copy = is_due.then(|| self.copy_order(id, ctx)).flatten();
            let is_ahead = self.log.orderer.matched(id).is_some_and(|matched| matched < last);
            let report = LeaderReport { is_ahead, commit, unneeded, copy };
            out.peers.push((id, PeerMessage::Leader(Box::new(report))));
        }
    }

    /// Whether nothing commits until a voter has copied a store. A source serves one copy at a
    /// time, so that voter goes first.
    fn quorum_awaits_copy(&self, ctx: &StepContext) -> bool {
        let voters = self.voters(ctx);
        let can_copy = |id| self.backfills.needs_store(id) && !self.full_disks.contains(id);
        voters.storing + 1 < voters.quorum && self.heard_voters(ctx).any(can_copy)
    }

    /// Names the source of a copy: this member, or a fit follower if this one cannot lend. When a
    /// source fails, the one with the next higher ID follows, so that each gets its turn.
    fn copy_order(&self, member: MemberId, ctx: &StepContext) -> Option<CopyOrder> {
        let own = Some(self.state.own).filter(|_| self.is_trusted());
        let is_free = self.lending.borrower().is_none_or(|borrower| borrower == member);
        let is_fit = |id: &MemberId| {
            let peer = self.peers.get(*id);
            // Until its first report, a member that has just lost its store looks well.
            *id != member
                && (peer.report.is_some() || !peer.has_reports)
                && self.state.reaches(*id)
                && peer.is_heard(ctx.now, ctx.config.election_ms() / 2)
                && !peer.report().is_stalled
                && self.could_lead(*id)
                && self.log.orderer.is_in_sync(*id)
        };
        let all = self.state.members.voters().chain(self.state.members.learners());
        let fit: Vec<MemberId> = all.filter(is_fit).collect();
        let mut sources = own.filter(|_| is_free).into_iter().chain(fit.iter().copied());
        let source = match self.peers.get(member).failed_source {
            Some(failed) => sources.min_by_key(|id| (*id <= failed, *id)),
            None => sources.next(),
        };
        let source = source.or(own)?;
        assert_ne!(source, member, "a member is told to copy its own store");
        let has_spare = fit.len() + usize::from(own.is_some()) > 1 && !self.is_disputed();
        let mut peer_urls = self.state.members.get(source)?.peer_urls.clone();
        if source == self.state.own {
            // This member may have moved, and the operator has not updated its record yet.
            let moved = ctx.config.peer_urls.iter().filter(|url| !peer_urls.contains(url));
            peer_urls.extend(moved.cloned().collect::<Vec<_>>());
        }
        Some(CopyOrder { source, peer_urls, least: self.log.unheld(), has_spare })
    }

    fn voters(&self, ctx: &StepContext) -> VoterCounts {
        let (quorum, others) = (
            self.state.members.quorum(),
            self.state.members.voters().filter(|id| *id != self.state.own).count(),
        );
        let mut voters =
            VoterCounts { quorum, writing: others, steady: others, ..VoterCounts::default() };
        let heard = self.heard_voters(ctx).count();
        for id in self.heard_voters(ctx) {
            let report = self.peers.get(id).report();
            voters.hidden = voters.hidden.max((report.reached as usize).saturating_sub(heard));
            let is_unfed = report.refuses_entries || self.backfills.withholds(id);
            let is_starved =
                report.is_starved && !report.is_stalled && !is_unfed || !self.state.reaches(id);
            let is_stuck = is_unfed || report.is_stalled || self.full_disks.contains(id);
            voters.writing -= usize::from(report.is_stalled);
            voters.steady -= usize::from(report.was_stalled);
            voters.starved += usize::from(is_starved);
            voters.storing += usize::from(!is_starved && !is_stuck);
            voters.matched =
                voters.matched.max(self.log.orderer.matched(id).unwrap_or(RaftIndex(0)));
        }
        voters
    }

    fn has_all_reports(&self, ctx: &StepContext) -> bool {
        let has_reported = |id: MemberId| {
            let peer = self.peers.get(id);
            peer.report.is_some() || !peer.has_reports
        };
        self.heard_voters(ctx).filter(|id| self.could_lead(*id)).all(has_reported)
    }

    /// The other voters that answer heartbeats.
    fn heard_voters(&self, ctx: &StepContext) -> impl Iterator<Item = MemberId> {
        let (now, ms) = (ctx.now, (ctx.config.election_ms() / 2).max(2 * ctx.config.tick_ms));
        self.voters_heard_within(now, ms)
    }

    fn voters_heard_within(&self, now: Tick, ms: u64) -> impl Iterator<Item = MemberId> {
        self.state.members.voters().filter(move |id| {
            let peer = self.peers.get(*id);
            peer.is_verified && peer.is_heard(now, ms)
        })
    }

    /// Whether raft hears a quorum only because it counts members that are not verified.
    fn leans_on_unverified(&self, ctx: &StepContext) -> bool {
        let members = &self.state.members;
        let is_unverified =
            |id| self.state.connected.contains_key(&id) && !self.peers.get(id).is_verified;
        let heard = self.voters_heard_within(ctx.now, ctx.config.election_ms()).count();
        members.voters().any(is_unverified) && heard + 1 < members.quorum()
    }

    fn give_up_lead(&mut self, obstacle: Obstacle, ctx: &mut StepContext, out: &mut Outbox) {
        if obstacle == Obstacle::Links {
            // No entry reaches a successor, so raft would wait for it in vain.
            let candidates = self.fittest(self.heard_voters(ctx));
            self.log.orderer.abdicate(&candidates, &mut self.log.group);
            // One of two voters may be the only one that can win.
            let timeouts =
                if self.state.members.voters().count() > 2 { ABDICATED_TIMEOUTS } else { 1 };
            self.campaigns_at = ctx.now.plus_ms(timeouts * ctx.config.election_ms());
            self.follow_term(ctx, out);
        } else if self.successors().is_empty() {
            // A member without a store may still lead, and pass its entries on.
            if self.heard_voters(ctx).all(|id| self.full_disks.contains(id)) {
                return;
            }
            self.step_down(ctx, out);
        } else if obstacle == Obstacle::Log {
            self.stop_evaluating(ctx, out);
            self.transfer(ctx);
        } else if matches!(self.role, TermRole::Transferring { .. }) {
            return;
        } else {
            self.hand_over();
        }
        self.state.metrics.stalled_leads.one();
        out.notices.push(Notice::NoProgress(obstacle));
    }

    /// Hands over or raises the alarm, if this member leads and full disks call for it.
    pub(super) fn act_on_full_disks(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if ctx.is_alone() {
            return;
        }
        let blocking =
            self.full_disks.blocking(&self.state.members, ctx.now, ctx.config.election_ms());
        if let Some((full, leadership)) = blocking.zip(self.role.leadership_mut()) {
            leadership.raise_for_disk(ctx, full, out);
        } else if blocking.is_none()
            && self.full_disks.contains(self.state.own)
            && self.can_hand_over()
        {
            self.hand_over();
        }
    }

    /// Notes which members without a vote could get one.
    pub(super) fn look_at_learners(&mut self) {
        let counts = |id: &MemberId| self.state.reaches(*id) && self.peers.get(*id).is_verified;
        let learners = || self.state.members.learners().filter(counts);
        let has_caught_up = |id: &MemberId| {
            self.log.orderer.is_in_sync(*id) && !self.peers.get(*id).report().lacks_store
        };
        let in_sync: BTreeSet<MemberId> = learners().filter(has_caught_up).collect();
        // A member reports only after its admission is durable.
        let present = learners().filter(|id| self.peers.get(*id).report.is_some()).collect();
        if (&self.state.in_sync, &self.state.present) != (&in_sync, &present) {
            (self.state.in_sync, self.state.present) = (in_sync, present);
            self.role.leadership_mut().into_iter().for_each(|term| term.look_at_members());
        }
    }
}
