//! How a term of this member opens and ends.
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

use std::collections::BTreeSet;

use super::Replica;
use super::role::TermRole;
use crate::base::{CoreId, MemberId, Term, Tick};
use crate::node::leadership::Leadership;
use crate::node::mail::ToCore;
use crate::node::reports::notice::Notice;
use crate::node::{Outbox, StepContext};

/// What the cores and the clients have been told of terms.
#[derive(Debug, Default)]
pub(super) struct Terms {
    /// Leader and term as raft last named them, and the newest term whose leader was known.
    known_leader: (Option<MemberId>, Term),
    led_term: Term,
    /// Until then clients are told that there is a leader.
    leader_expected_until: Tick,
    /// The newest term of this member that has ended, and cores that have yet to hear of it.
    pub(super) closed: Term,
    closing: BTreeSet<CoreId>,
}

impl Terms {
    /// Nothing more is evaluated in a term.
    pub(super) fn close(&mut self, term: Term, ctx: &mut StepContext, out: &mut Outbox) {
        assert!(term > self.closed, "term {term} is closed after term {}", self.closed);
        assert!(self.is_closed(), "term {term} is closed while the previous one still closes");
        self.closed = term;
        for core in ctx.topology.all_cores() {
            self.closing.insert(core);
            ctx.send_core(core, ToCore::Close(term), out);
        }
    }

    /// A core evaluates nothing of the term that has ended.
    pub(super) fn closed_on(&mut self, core: CoreId) {
        let was_closing = self.closing.remove(&core);
        assert!(was_closing, "core {core} closed a term without being asked");
    }

    /// Whether no core does.
    pub(super) fn is_closed(&self) -> bool {
        self.closing.is_empty()
    }
}

impl Replica {
    /// Takes the role that raft has. True if this member has begun or ceased to lead.
    pub(super) fn follow_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let (leading, followed) = (self.log.orderer.leading(), self.role.followed());
        let has_changed = leading != self.role.term();
        if has_changed {
            self.end_term(ctx, out);
            if let Some(term) = leading {
                self.role = TermRole::Elected { term, first_entry: None };
            }
        }
        if let TermRole::Follower { leader } = &mut self.role {
            *leader = self.log.orderer.leader();
            leader.take_if(|leader| !self.state.connected.contains_key(leader));
        }
        if self.role.followed() != followed {
            for core in ctx.topology.all_cores() {
                ctx.send_core(core, ToCore::Follow(self.role.followed().is_some()), out);
            }
            self.forwarded.leader_changed(ctx, out);
            self.rounds.ask(&mut self.log);
        }
        self.note_leader(ctx, out);
        has_changed
    }

    /// Tells clients, metrics and the log who leads.
    fn note_leader(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (leader, term) = self.leader();
        let (before, term_before) = std::mem::replace(&mut self.terms.known_leader, (leader, term));
        assert!(term >= term_before, "the term went back from {term_before} to {term}");
        if (before, term_before) != (leader, term) {
            self.health.leader_changed();
            if let Some(before) = before {
                out.notices.push(Notice::LeaderLost(before, term));
            }
            if let Some(leader) = leader
                && std::mem::replace(&mut self.terms.led_term, term) < term
            {
                self.state.metrics.leader_changes.one();
                out.notices.push(Notice::Elected(leader, term));
                self.hand_over.answer(ctx, leader, out);
            }
        }
        // Calls that require a leader wait through a hand-over or a quick election.
        if leader.is_some() {
            self.terms.leader_expected_until = ctx.now.plus_ms(ctx.config.election_ms() / 2);
        }
        let state = (term, ctx.now < self.terms.leader_expected_until);
        if state != (ctx.shared.status.term(), ctx.shared.status.has_leader()) {
            ctx.shared.status.set_term(state.0, state.1);
        }
    }

    /// The term's first entry is applied, and nothing of the term before is left: from here on
    /// operations may be evaluated.
    pub(super) fn open_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let TermRole::Elected { term, first_entry: Some(first) } = self.role else { return false };
        let is_ready = self.terms.is_closed()
            && ctx.shared.ring.visible().position >= first
            && self.log.group.committed.is_empty();
        if !is_ready || self.hand_over.is_wanted || !self.is_trusted() {
            return false;
        }
        let revision = ctx.shared.ring.visible().revision;
        assert_eq!(
            revision,
            ctx.shared.ring.committed().revision,
            "term {term} opens with unapplied writes"
        );
        assert_eq!(self.log.orderer.uncommitted(), 0, "term {term} opens with uncommitted entries");
        ctx.shared.writes.open_counter_at(revision);
        self.rounds.ask(&mut self.log);
        self.rounds.skip_start();
        self.state.metrics.leads.set(1);
        self.state.leases.lead(ctx.now, ctx.config.election_ms());
        self.role =
            TermRole::Leader(Box::new(Leadership::open(&self.state, ctx, (term, revision))));
        for core in ctx.topology.all_cores() {
            ctx.send_core(core, ToCore::Open(term), out);
        }
        self.act_on_full_disks(ctx, out);
        true
    }

    /// Drops all that belongs to this member's term, if it has one.
    fn end_term(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.role.term().is_none() {
            return;
        }
        self.log.orderer.abandon_unchanged(&mut self.log.group);
        self.rounds.abandon(&mut self.log);
        self.admission.abandon();
        self.backfills.abandon();
        self.peers.forget_reports();
        self.state.leases.follow();
        self.state.metrics.leads.set(0);
        self.refuse_proposals(ctx);
        self.hand_over.is_wanted = false;
        if let TermRole::Leader(leadership) =
            std::mem::replace(&mut self.role, TermRole::Follower { leader: None })
        {
            self.terms.close(leadership.term(), ctx, out);
            leadership.abandon(ctx, &mut self.log.group, out);
        }
    }

    /// Gives up the lead. Another election follows.
    pub(in crate::node) fn step_down(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.role.term().is_some() {
            self.log.orderer.step_down(&mut self.log.group);
            self.follow_term(ctx, out);
        }
    }
}
