//! How a term of this member opens and ends, and mail that concerns it.
//!
//! ```text
//! first core                              every core
//!    |  raft: this member leads
//!    |  its own entry is visible
//!    |--- Open(term) ------------------------>|  shards evaluate, calls that waited are sent on
//!    |                                        |
//!    |  raft: it leads no more; drops the `Leadership`
//!    |--- Close(term) ----------------------->|  each shard drops its `Evaluator`, and sends back
//!    |<-- Closed -----------------------------|  what it has not evaluated
//! ```
//!
//! Mail between two cores keeps its order, so no proposal of the old term follows `Closed`.

use super::Replica;
use super::hand_over::HandOver;
use crate::base::Term;
use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::reject::Reject;
use crate::node::PeerMessage;
use crate::node::leadership::Leadership;
use crate::node::mail::{Submission, ToCore, ToOrderer};
use crate::node::notice::Notice;
use crate::node::{Outbox, StepContext, Topology};
use crate::orderer::Proposal;

impl Replica {
    /// Notices that this member leads, or leads no more. True if anything changed.
    pub(super) fn follow_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let leading = self.orderer.leading();
        let has_changed = leading != self.leading;
        if has_changed {
            if self.leading.is_some() {
                self.end_term(ctx, out);
            }
            (self.leading, self.own_entry) = (leading, None);
        }
        let leader = Some(self.orderer.leader());
        let leader = leader.filter(|leader| self.state.connected.contains_key(leader));
        if leader != self.followed {
            self.followed = leader;
            for core in ctx.topology.all_cores() {
                ctx.send_core(core, ToCore::Follow(leader.is_some()), out);
            }
            self.forwarded.send_again(ctx, out);
            self.ask_round();
        }
        self.note_leader(ctx, out);
        has_changed
    }

    /// Tells clients, metrics and the log who leads.
    fn note_leader(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (leader, term) = self.leader();
        let (before, term_before) = std::mem::replace(&mut self.known_leader, (leader, term));
        if (before, term_before) != (leader, term) {
            if before != 0 {
                out.notices.push(Notice::LeaderLost(before, term));
            }
            if leader != 0 && std::mem::replace(&mut self.led_term, term) < term {
                self.state.metrics.leader_changes.one();
                out.notices.push(Notice::Elected(leader, term));
                self.answer_movers(ctx, leader, out);
            }
        }
        // Calls that require a leader wait through a hand-over or a quick election.
        if leader != 0 {
            self.leader_expected_until = ctx.now.plus_ms(ctx.config.election_ms() / 2);
        }
        let state = (term, ctx.now < self.leader_expected_until);
        if state != (ctx.shared.term(), ctx.shared.has_leader()) {
            ctx.shared.set_term(state.0, state.1);
        }
    }

    /// The term's first entry is applied, and nothing of the term before is left: from here on
    /// operations may be evaluated.
    pub(super) fn open_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let (Some(term), Some(own)) = (self.leading, self.own_entry) else { return false };
        let is_ready = self.closing.is_empty()
            && ctx.shared.visible() >= own
            && self.group.committed.is_empty();
        if self.is_open() || !is_ready || !matches!(self.hand_over, HandOver::None) {
            return false;
        }
        let revision = ctx.shared.visible_revision();
        ctx.shared.open_counter_at(revision);
        self.ask_round();
        self.state.metrics.leads.set(1);
        self.state.leases.lead(ctx.now, ctx.config.election_ms());
        self.leadership = Some(Box::new(Leadership::open(&self.state, ctx, (term, revision))));
        for core in ctx.topology.all_cores() {
            ctx.send_core(core, ToCore::Open(term), out);
        }
        self.act_on_full_disks(ctx, out);
        true
    }

    fn end_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        self.orderer.abandon_unchanged(&mut self.group);
        self.abandon_rounds();
        self.admission.abandon();
        self.state.leases.follow();
        self.state.metrics.leads.set(0);
        self.end_hand_over();
        let Some(leadership) = self.leadership.take() else { return };
        self.close_term(leadership.term(), ctx, out);
        leadership.abandon(ctx, &mut self.group, out);
    }

    /// Nothing more is evaluated in a term.
    pub(super) fn close_term(&mut self, term: Term, ctx: &mut StepContext, out: &mut Outbox) {
        self.closed = term;
        for core in ctx.topology.all_cores() {
            self.closing.insert(core);
            ctx.send_core(core, ToCore::Close(term), out);
        }
    }

    /// Gives up the lead. Another election follows.
    pub(in crate::node) fn step_down(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.leading.is_some() {
            self.orderer.step_down(&mut self.group);
            self.follow_term(ctx, out);
        }
    }

    /// Takes from a committed batch what this core keeps for itself.
    pub(super) fn observe(&mut self, ctx: &mut StepContext, batch: &Batch, out: &mut Outbox) {
        for placed in &batch.effects {
            if !self.state.apply(batch.index, &placed.effect, ctx.now) {
                continue;
            }
            match &placed.effect {
                Effect::Compact { at } => self.pruning.compacted(ctx, *at),
                Effect::Member(change) => {
                    self.orderer.set_members(&self.state.members);
                    self.next_tick = self.next_tick.min(ctx.now.plus_ms(ctx.config.tick_ms));
                    self.state.member_changed(change, self.orderer.indexes().0);
                }
                _ => {}
            }
            if let Some(leadership) = &mut self.leadership {
                leadership.committed(&mut self.state, ctx, &placed.effect, out);
            }
        }
    }

    /// Takes mail.
    pub(in crate::node) fn mail(
        &mut self,
        ctx: &mut StepContext,
        mail: ToOrderer,
        out: &mut Outbox,
    ) {
        match mail {
            ToOrderer::Submit(submission) => self.submit(ctx, submission, out),
            ToOrderer::Confirm(core, number) => self.await_round(core, number),
            ToOrderer::AnswerMembers(replies) => {
                let index = ctx.shared.visible_index();
                for (call, reply) in replies {
                    self.callers.send(call, PeerMessage::Answer(call.call, reply, index), out);
                }
            }
            ToOrderer::ReturnToMember(call) => {
                self.callers.send(call, PeerMessage::Unevaluated(call.call), out);
            }
            ToOrderer::AnswerItself(replies) => {
                replies.into_iter().for_each(|reply| self.answered_own(reply, out));
            }
            ToOrderer::ShareToken(origin, token) => self.share_token(origin, token, ctx.now, out),
            ToOrderer::Ask(origin, request) => self.ask(ctx, origin, &request, out),
            ToOrderer::Propose(proposal) => self.offer(proposal),
            ToOrderer::Latched(id, given, rests) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.latched(&mut self.state, ctx, (id, given, rests), out);
                }
            }
            ToOrderer::NoSpace(origin) => match &mut self.leadership {
                Some(leadership) => leadership.refuse_for_space(&self.state, ctx, origin, out),
                None => self.group.refuse([origin.prepared(Err(Reject::LeaderChanged))]),
            },
            ToOrderer::Closed(core) => drop(self.closing.remove(&core)),
            ToOrderer::ReadersReleased(core, below) => {
                self.readers_released(ctx, core, below, out);
            }
            ToOrderer::Pruned(shard, below) => {
                self.pruning.pruned(ctx, (shard, below), &self.state.metrics, out);
            }
            ToOrderer::DiskFull => self.checkpoint_failed(ctx, out),
            ToOrderer::WantsCheckpoint => self.checkpoints.want(),
            ToOrderer::Holds(pages) => self.holds(ctx, *pages, out),
            ToOrderer::Checkpointed(shard, index, written) => {
                self.checkpointed(shard, index, written, out);
            }
            other => unreachable!("{other:?} is for the snapshots of this core"),
        }
    }

    pub(super) fn submit(
        &mut self,
        ctx: &mut StepContext,
        submission: Submission,
        out: &mut Outbox,
    ) {
        let core = submission.origin().core;
        // A core may send a write here before it hears that this member leads.
        let is_write = matches!(submission, Submission::Write(..));
        if let Some(leadership) = self.leadership.as_mut().filter(|_| !is_write) {
            return leadership.submit(&mut self.state, ctx, submission, out);
        }
        if let Some(leader) = self.followed.filter(|_| core != Topology::MEMBERS) {
            return self.forwarded.forward(ctx, leader, submission, out);
        }
        ctx.send_core(core, ToCore::Returned(Some(self.closed), submission), out);
    }

    /// Takes an evaluated operation. One of a term that has ended never takes effect.
    fn offer(&mut self, proposal: Proposal) {
        if let Some(proposals) = self.hand_over.proposals(&mut self.leadership) {
            return proposals.offer(proposal);
        }
        self.group.credit += proposal.credit;
        self.group.refuse(proposal.answer);
    }
}
