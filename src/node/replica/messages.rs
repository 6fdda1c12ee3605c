//! What other members say to this one, and connections to them that come and go.

use bytes::Bytes;

use super::Replica;
use super::role::TermRole;
use crate::base::canary::{Canary, is_planted};
use crate::base::members::histories_differ;
use crate::base::{MemberId, RaftIndex, Tick};
use crate::node::copy::CopyOrder;
use crate::node::mail::Submission;
use crate::node::{
    FollowerReport, Greeting, Input, LeaderReport, Notice, Outbox, PeerMessage, StepContext,
    StoreState,
};
use crate::orderer::{Message, MessageKind};

impl Replica {
    /// Takes what only the first core hears, but for messages of members.
    pub(in crate::node) fn input(&mut self, ctx: &mut StepContext, input: Input, out: &mut Outbox) {
        match input {
            Input::Disk(token, result) => self.on_disk(token, result, out),
            Input::LogRead(read, bytes) => {
                // An earlier message of this step may have deposed this member.
                self.follow_term(ctx, out);
                let bytes: Vec<Bytes> = bytes.unwrap_or_default();
                self.backfills.on_read(&read, &bytes, &mut self.log, &self.state.metrics, out);
            }
            Input::Greeted(greeting) => self.greeted(greeting, out),
            Input::Disputed(dispute) => self.disputed(ctx, *dispute, out),
            Input::Located { member, life } => self.peers.verify(member, life),
            Input::Connected(member) => {
                self.state.connected.entry(member).or_insert(ctx.now);
                self.logins.update_receivers(ctx, &self.state, out);
            }
            Input::Disconnected(member) => self.disconnected(ctx, member, out),
            Input::Receiving(member) if Some(member) == self.log.orderer.leader() => {
                self.health.fed()
            }
            Input::Receiving(_) => {}
            Input::Lend { member, copy } => {
                // It takes no quorum: members of version 1 do not vote while they copy.
                let can_lend =
                    self.is_trusted() && self.has_replayed && self.state.members.is_recorded();
                match can_lend && self.lending.ask(ctx, member, copy, out) {
                    true => self.log.checkpoints.want(),
                    false => out.lent.push((copy, None)),
                }
            }
            Input::LentDamage(copy, page) => self.lending.found_damage(ctx, copy, page, out),
            Input::TakeBack(copy) => self.lending.take_back(ctx, copy, out),
            other => unreachable!("{other:?} is for every core"),
        }
    }

    /// A member says who it is, before anything else that it says in its present run.
    fn greeted(&mut self, greeting: Greeting, out: &mut Outbox) {
        let has_promised = self.log.orderer.has_voted() || self.log.last() > RaftIndex(0);
        self.admission.greeted(&greeting, has_promised);
        if self.peers.greeted(&greeting) && self.role.term().is_some() {
            self.forget_progress(greeting.member);
        }
        self.divergence.greeted(greeting.member, greeting.life, self.stepped);
        // A fork may have come to light during the handshake.
        out.hang_up.extend(self.divergence.shuns(greeting.member).then_some(greeting.member));
        let Greeting { member, life, name, client_urls, newest_format, .. } = greeting;
        self.state.readable.insert(member, newest_format);
        self.state.oldest_met = self.state.oldest_met.min(newest_format);
        if self.callers.greeted(member, life) {
            self.admission.disconnected(member);
            self.backfills.forget(member);
            self.auditing.disconnected(member);
            out.peers.retain(|(to, message)| *to != member || !message.is_for_one_life());
        }
        self.state.introduced.insert(member, (name, client_urls));
        self.role.leadership_mut().into_iter().for_each(|term| term.look_at_members());
    }

    fn disconnected(&mut self, ctx: &mut StepContext, member: MemberId, out: &mut Outbox) {
        // If this member restarts too, it still has to know where the other one's log ends.
        if self.state.connected.remove(&member).is_some() && !self.log.checkpoints.awaits_digests()
        {
            self.save_digests(out);
        }
        self.logins.update_receivers(ctx, &self.state, out);
        self.admission.disconnected(member);
        self.log.orderer.unreachable(member);
        self.auditing.disconnected(member);
        self.forwarded.disconnected(ctx, member, out);
        // A call of this same step must not be sent to it.
        self.follow_term(ctx, out);
    }

    /// Takes what another member says. A call of its clients comes back: this core sends it on as
    /// those of its own clients.
    pub(in crate::node) fn receive(
        &mut self,
        ctx: &mut StepContext,
        member: MemberId,
        message: PeerMessage,
        out: &mut Outbox,
    ) -> Option<Submission> {
        // This member may have learned its history ID after the handshake.
        if histories_differ(self.state.history, self.peers.get(member).history)
            || self.divergence.shuns(member)
        {
            return None;
        }
        match message {
            PeerMessage::Raft(message)
                if self.has_lost(message.commit, message.term)
                    && self.peers.get(member).has_digests =>
            {
                self.shun(member, self.peers.get(member).life, message.commit, ctx.now, out);
            }
            PeerMessage::Raft(message) => self.receive_raft(ctx, message),
            PeerMessage::Leader(report) => self.leader_reported(ctx, member, *report, out),
            PeerMessage::Follower(report) => self.peers.reported(member, report),
            PeerMessage::Audit(message) => self.audit_message(ctx, member, *message, out),
            PeerMessage::Committed(point) => self.heard_committed(ctx, member, point, out),
            PeerMessage::Admit => self.asked_admission(member, ctx.now),
            PeerMessage::Admitted(term, barrier) => {
                if self.admission.admitted(term, barrier, out) {
                    self.state.adopt_history(self.peers.get(member).history);
                    self.log.orderer.join(term, member, &mut self.log.group);
                    out.notices.push(Notice::Admitted(member));
                }
            }
            PeerMessage::OutOfReach(gone) => self.out_of_reach(member, gone),
            PeerMessage::Call(call) if self.evaluates_for(member) => {
                return self.callers.accept(ctx, member, call, out);
            }
            PeerMessage::Call(call) => {
                out.peers.push((member, PeerMessage::Unevaluated { call: call.number }))
            }
            PeerMessage::Answer { call, reply, applied } => {
                self.forwarded.answered(ctx, member, call, reply, applied, out);
            }
            PeerMessage::Unevaluated { call: number } => {
                self.forwarded.unevaluated(member, number);
                if self.role.followed() != Some(member) {
                    self.forwarded.send_again(ctx, out);
                }
            }
            PeerMessage::DiskFull => {
                if self.full_disks.insert(member, ctx.now.plus_ms(ctx.config.election_ms())) {
                    self.act_on_full_disks(ctx, out);
                }
            }
            PeerMessage::AskHash(revision) if self.has_store() => {
                self.hash_checks.asked(member, revision, ctx.now);
            }
            PeerMessage::AskHash(at) => out.peers.push((member, PeerMessage::Hash(at, None))),
            PeerMessage::Hash(revision, hash) => self.hash_checks.hashed(member, revision, hash),
            PeerMessage::Token(shared) => {
                let known = PeerMessage::TokenKnown(shared.token.clone());
                out.peers.extend(shared.left_ms.is_none().then_some((member, known)));
                out.tokens.push(shared);
            }
            PeerMessage::TokenKnown(token) => self.logins.confirmed(member, &token),
        }
        None
    }

    /// Whether this member evaluates the calls of another one, now or when its term opens.
    fn evaluates_for(&self, member: MemberId) -> bool {
        matches!(self.role, TermRole::Elected { .. } | TermRole::Leader(_))
            && self.is_trusted()
            && self.state.members.get(member).is_some()
    }

    fn receive_raft(&mut self, ctx: &StepContext, message: Message) {
        self.peers.heard(&message, ctx.now);
        let Some(message) = self.peers.discount(message, self.log.committed()) else { return };
        let is_vote = matches!(message.kind, MessageKind::Vote | MessageKind::PreVote);
        let is_wanted = match message.kind {
            MessageKind::Append => {
                self.health.fed();
                // A leader learns from a rejection where the log ends.
                let adds_none = message.entries.is_empty() || message.index > self.log.last();
                adds_none || self.takes_entries(ctx)
            }
            MessageKind::AppendResponse if Some(message.term) == self.role.term() => {
                self.backfills.answered(&message);
                true
            }
            MessageKind::TimeoutNow => self.is_trusted(),
            _ if is_vote && is_planted(Canary::CopyingMemberDoesNotVote) => {
                self.has_store() && !self.copying.is_active()
            }
            _ => true,
        };
        if is_wanted && self.admission.lets_in(&message) {
            self.log.orderer.receive(message, &mut self.log.group);
        }
        if std::mem::take(&mut self.log.group.has_forgotten) {
            self.admission.lose();
        }
    }

    /// Whether the log may grow. Without a store no checkpoint shortens it, and the next start
    /// reads all of it into memory.
    fn takes_entries(&self, ctx: &StepContext) -> bool {
        match self.store {
            StoreState::Whole => !ctx.shared.store.has_full_layer(),
            StoreState::Damaged => {
                let usual = ctx.config.memtable_bytes.max(ctx.config.memory.checkpoint_log_bytes());
                self.log.checkpoints.log_bytes() < 2 * usual
            }
            StoreState::Missing => false,
        }
    }

    /// Takes the leader's report, and answers it.
    fn leader_reported(
        &mut self,
        ctx: &StepContext,
        leader: MemberId,
        mut report: LeaderReport,
        out: &mut Outbox,
    ) {
        if self.admission.is_silent() || self.log.orderer.leader() != Some(leader) {
            return;
        }
        self.unneeded = self.unneeded.max(report.unneeded);
        self.copying.ordered(leader, report.copy.take());
        self.health.leader_reported(report);

        let is_lost = |id| self.peers.get(id).is_lost(ctx.now, ctx.config.election_ms());
        // The leader may be about to stop, so its vote does not count.
        let can_vote = |id: &MemberId| *id != leader && self.state.reaches(*id) && !is_lost(*id);
        let reached = self.state.members.voters().filter(can_vote);
        let report = FollowerReport {
            reached: u32::try_from(reached.count()).unwrap_or(u32::MAX),
            failed_source: self.copying.failed_source(),
            lacks_store: !self.has_store(),
            refuses_entries: !self.takes_entries(ctx),
            has_headroom: ctx.fill().has_headroom(),
            is_suspect: self.divergence.suspicion().is_some(),
            ..self.health.report()
        };
        out.peers.push((leader, PeerMessage::Follower(report)));
    }

    /// A leader of version 1 no longer keeps entries up to `gone`, and believes that this member
    /// lacks some.
    fn out_of_reach(&mut self, leader: MemberId, gone: RaftIndex) {
        if self.admission.is_silent() || self.log.orderer.leader() != Some(leader) {
            return;
        }
        if self.log.committed() >= gone {
            self.log.orderer.acknowledge_committed(&mut self.log.group);
        } else {
            self.copy_from_leader(leader, gone);
        }
    }

    /// A leader of version 1 names no source.
    pub(super) fn copy_from_leader(&mut self, source: MemberId, least: RaftIndex) {
        let peer_urls = self.state.members.get(source).map(|member| member.peer_urls.clone());
        let order =
            CopyOrder { source, peer_urls: peer_urls.unwrap_or_default(), least, has_spare: false };
        self.copying.ordered(source, Some(order));
    }

    /// A lost member asks this one, which answers if it leads.
    fn asked_admission(&mut self, member: MemberId, now: Tick) {
        self.peers.asked_admission(member, now);
        if self.is_open() && self.admission.asked(member, self.log.last()) {
            self.forget_progress(member);
        }
    }

    /// This leader forgets what a member has acknowledged, and appends a barrier entry.
    fn forget_progress(&mut self, member: MemberId) {
        self.log.orderer.forget(member);
        self.peers.forget(member);
        self.backfills.forget(member);
        self.state.in_sync.remove(&member);
        self.state.present.remove(&member);
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.proposals.want_barrier();
        }
    }
}
