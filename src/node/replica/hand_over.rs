//! Gives the lead to another member, so that no client notices.
//!
//! ```text
//! evaluation ends: calls wait for the next leader
//!   -> everything that was evaluated is committed and answered
//!     -> raft tells the member that has most of the log to take over
//! ```

use super::Replica;
use crate::base::Tick;
use crate::base::reject::Reject;
use crate::node::leadership::Leadership;
use crate::node::mail::Origin;
use crate::node::{Outbox, StepContext};
use crate::orderer::Proposals;
use crate::wire::call::Answer;

/// How far that is.
#[derive(Debug, Default)]
pub(super) enum HandOver {
    /// No hand-over is wanted.
    #[default]
    None,
    /// It is to begin.
    Asked,
    /// What was evaluated goes into the log, since this tick.
    Settles(Box<Proposals>, Tick),
    /// Another member takes over, since this tick.
    Begun(Tick),
}

impl HandOver {
    /// Where evaluated operations wait for the log, if their term still takes any.
    pub(super) fn proposals<'a>(
        &'a mut self,
        leadership: &'a mut Option<Box<Leadership>>,
    ) -> Option<&'a mut Proposals> {
        match (leadership, self) {
            (Some(leadership), _) => Some(&mut leadership.proposals),
            (None, HandOver::Settles(proposals, _)) => Some(proposals),
            (None, _) => None,
        }
    }
}

/// Clients that want a certain member to lead.
#[derive(Debug, Default)]
pub(super) struct Movers {
    target: Option<u64>,
    origins: Vec<Origin>,
}

impl Replica {
    /// Lets a member take over because a client says so.
    pub(super) fn move_leader(
        &mut self,
        ctx: &mut StepContext,
        (origin, target): (Origin, u64),
        out: &mut Outbox,
    ) {
        let reply = if self.leading.is_none() {
            Err(Reject::NotLeader)
        } else if !self.state.members.voters().any(|voter| voter == target) {
            Err(Reject::LeaderUnfit)
        } else if target == ctx.config.member {
            Ok(Answer::LeaderMoved)
        } else if self.full_disks.contains(target) {
            Err(Reject::LeaderUnfit)
        } else if !self.state.reaches(target) {
            Err(Reject::Timeout)
        } else if self.movers.target.is_some_and(|other| other != target) {
            Err(Reject::TooManyRequests)
        } else {
            self.movers.target = Some(target);
            self.movers.origins.push(origin);
            return self.hand_over();
        };
        ctx.answer(origin, reply, out);
    }

    /// A new term has its leader: is it the one that clients wanted?
    pub(super) fn answer_movers(&mut self, ctx: &mut StepContext, leader: u64, out: &mut Outbox) {
        let Movers { target, origins } = std::mem::take(&mut self.movers);
        for origin in origins {
            let is_it = target == Some(leader);
            let reply = if is_it { Ok(Answer::LeaderMoved) } else { Err(Reject::Timeout) };
            ctx.answer(origin, reply, out);
        }
    }

    /// Whether this member leads and another one could take over.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        self.leading.is_some() && !self.able_voters().is_empty()
    }

    /// Whether another member leads, and this one is connected to it.
    #[must_use]
    pub fn follows(&self) -> bool {
        self.followed.is_some()
    }

    /// Lets another member take over, if this one leads.
    pub(in crate::node) fn hand_over(&mut self) {
        if self.leading.is_some() && matches!(self.hand_over, HandOver::None) {
            self.hand_over = HandOver::Asked;
        }
    }

    /// Goes on with it.
    pub(super) fn advance_hand_over(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        match &self.hand_over {
            HandOver::None => {}
            HandOver::Asked => {
                if let Some(leadership) = self.leadership.take() {
                    self.close_term(leadership.term(), ctx, out);
                    let proposals = leadership.leave(ctx, &mut self.group, out);
                    self.hand_over = HandOver::Settles(Box::new(proposals), ctx.now);
                } else {
                    self.begin_hand_over(ctx.now);
                }
            }
            HandOver::Settles(proposals, since) => {
                let is_settled = self.closing.is_empty()
                    && proposals.is_empty()
                    && !self.rounds.has_answers()
                    && self.orderer.uncommitted() == 0;
                // A log that is full or stands still never takes the rest.
                if is_settled || since.plus_ms(ctx.config.election_ms()) < ctx.now {
                    self.end_hand_over();
                    self.begin_hand_over(ctx.now);
                }
            }
            HandOver::Begun(since) => {
                // The other member did not take over.
                if since.plus_ms(ctx.config.election_ms()) < ctx.now {
                    self.step_down(ctx, out);
                }
            }
        }
    }

    fn begin_hand_over(&mut self, now: Tick) {
        self.hand_over = HandOver::Begun(now);
        let candidates = self.movers.target.map_or_else(|| self.able_voters(), |one| vec![one]);
        self.orderer.hand_over(&candidates, &mut self.group);
    }

    /// What did not get into the log never takes effect.
    pub(super) fn end_hand_over(&mut self) {
        if let HandOver::Settles(proposals, _) = std::mem::take(&mut self.hand_over) {
            let (answers, credit) = proposals.abandon();
            self.group.refuse(answers);
            self.group.credit += credit;
        }
    }
}
