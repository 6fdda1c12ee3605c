//! Gives the lead to another member, so that no client notices.
//!
//! ```text
//! evaluation ends: calls wait for the next leader
//!   -> everything that was evaluated is committed and answered
//!     -> raft tells the member that has most of the log to take over
//! ```

use super::Replica;
use super::role::TermRole;
use crate::base::MemberId;
use crate::base::reject::Reject;
use crate::node::mail::Origin;
use crate::node::{Outbox, StepContext};
use crate::wire::call::Answer;

/// The wish that another member leads.
#[derive(Debug, Default)]
pub(super) struct HandOver {
    /// It begins with this step.
    pub(super) is_wanted: bool,
    /// The member that clients want to lead, and their calls.
    target: Option<MemberId>,
    origins: Vec<Origin>,
}

impl HandOver {
    /// A new term has its leader: is it the one that clients wanted?
    pub(super) fn answer(&mut self, ctx: &mut StepContext, leader: MemberId, out: &mut Outbox) {
        assert_eq!(
            self.target.is_none(),
            self.origins.is_empty(),
            "a hand-over has a target exactly while clients wait for it"
        );
        let is_it = self.target.take() == Some(leader);
        for origin in self.origins.drain(..) {
            let reply = if is_it { Ok(Answer::LeaderMoved) } else { Err(Reject::Timeout) };
            ctx.answer(origin, reply, out);
        }
    }
}

impl Replica {
    /// Lets a member take over because a client says so.
    pub(super) fn move_leader(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        target: MemberId,
        out: &mut Outbox,
    ) {
        let reply = if self.role.term().is_none() {
            Err(Reject::NotLeader)
        } else if !self.state.members.voters().any(|voter| voter == target) {
            Err(Reject::LeaderUnfit)
        } else if target == ctx.config.member {
            Ok(Answer::LeaderMoved)
        } else if !self.state.reaches(target) {
            Err(Reject::Timeout)
        } else if !self.could_lead(target) {
            Err(Reject::LeaderUnfit)
        } else if self.hand_over.target.is_some_and(|other| other != target) {
            Err(Reject::TooManyRequests)
        } else {
            self.hand_over.target = Some(target);
            self.hand_over.origins.push(origin);
            return self.hand_over();
        };
        ctx.answer(origin, reply, out);
    }

    /// Whether another member is verified, has space, and has a store that no quorum contradicts.
    pub(super) fn could_lead(&self, member: MemberId) -> bool {
        self.peers.get(member).is_verified
            && !self.full_disks.contains(member)
            && !self.peers.get(member).report().lacks_store
            && !self.peers.get(member).report().is_suspect
            && !self.backfills.needs_store(member)
    }

    /// The connected voters that could take over best.
    pub(super) fn successors(&self) -> Vec<MemberId> {
        self.fittest(self.state.members.voters().filter(|id| self.state.connected.contains_key(id)))
    }

    /// Those of these members that could lead. One that is stalled, or that reaches no quorum,
    /// counts only if all are like that.
    pub(super) fn fittest(&self, members: impl Iterator<Item = MemberId>) -> Vec<MemberId> {
        let (weak, well): (Vec<MemberId>, Vec<MemberId>) =
            members.filter(|id| self.could_lead(*id)).partition(|id| {
                self.peers.get(*id).report.is_some_and(|report| {
                    report.is_stalled || (report.reached as usize) < self.state.members.quorum()
                })
            });
        if well.is_empty() { weak } else { well }
    }

    /// Whether this member leads and another one could take over.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        self.role.term().is_some() && !self.successors().is_empty()
    }

    /// Lets another member take over, if this one leads.
    pub(in crate::node) fn hand_over(&mut self) {
        self.hand_over.is_wanted |=
            matches!(self.role, TermRole::Elected { .. } | TermRole::Leader(_));
    }

    /// Goes on with a hand-over.
    pub(super) fn advance_hand_over(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if std::mem::take(&mut self.hand_over.is_wanted) {
            return self.stop_evaluating(ctx, out);
        }
        let TermRole::Transferring { since, proposals, .. } = &self.role else { return };
        let is_late = since.plus_ms(ctx.config.election_ms()) < ctx.now;
        let Some(proposals) = proposals else {
            // The other member did not take over.
            if is_late && (self.full_disks.contains(self.state.own) || self.health.is_stalled()) {
                // Any other member may lead better, even one without a store, which campaigns late.
                self.campaigns_at = ctx.now.plus_ms(2 * ctx.config.election_ms());
            }
            return if is_late {
                self.step_down(ctx, out)
            };
        };
        let is_settled = self.terms.is_closed()
            && proposals.is_empty()
            && !self.rounds.has_answers()
            && self.log.unconfirmed.is_empty()
            && self.log.orderer.uncommitted() == 0;
        // A log that is full or stands still never takes the rest.
        if is_settled || is_late {
            self.transfer(ctx);
        }
    }

    /// Closes the open term. What it has evaluated still goes into the log.
    pub(super) fn stop_evaluating(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (Some(term), since) = (self.role.term(), ctx.now) else { return };
        match std::mem::replace(
            &mut self.role,
            TermRole::Transferring { term, since, proposals: None },
        ) {
            TermRole::Leader(leadership) => {
                self.terms.close(term, ctx, out);
                let proposals = Some(Box::new(leadership.leave(ctx, out)));
                self.role = TermRole::Transferring { term, since, proposals };
            }
            TermRole::Elected { .. } => self.transfer(ctx),
            transferring => self.role = transferring,
        }
    }

    /// Has raft hand over. What did not get into the log never takes effect.
    pub(super) fn transfer(&mut self, ctx: &StepContext) {
        self.refuse_proposals(ctx);
        let TermRole::Transferring { since, .. } = &mut self.role else {
            unreachable!("the lead is transferred before evaluation has stopped")
        };
        *since = ctx.now;
        let candidates = self.hand_over.target.map_or_else(|| self.successors(), |one| vec![one]);
        self.log.orderer.hand_over(&candidates, &mut self.log.group);
    }

    pub(super) fn refuse_proposals(&mut self, ctx: &StepContext) {
        if let TermRole::Transferring { proposals, .. } = &mut self.role
            && let Some(proposals) = proposals.take()
        {
            let (answers, credit) = proposals.abandon(&ctx.garbage);
            self.log.group.refuse(answers);
            self.log.group.credit += credit;
        }
    }
}
