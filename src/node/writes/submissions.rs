//! Calls of this core that a leader evaluates: sent on while a term of this member is open, kept
//! while there is none.

use std::collections::VecDeque;

use crate::base::limits::request_timeout_ms;
use crate::base::reject::Reject;
use crate::base::{Term, Tick};
use crate::node::mail::{Mail, Submission, ToOrderer, ToShard};
use crate::node::{Outbox, StepContext};

/// Time before the end of a request's at which it is no longer kept for a leader.
const LEADER_AWAITED_MARGIN_MS: u64 = 200;
/// Calls of one core that wait for a leader.
const LEADER_AWAITED_MAX: usize = 5_000;

/// The calls of one core.
#[derive(Debug, Default)]
pub(in crate::node) struct Submissions {
    open: Option<Term>,
    /// Another member leads.
    follows: bool,
    /// Calls that wait for a leader, each with the time since when.
    waiting: VecDeque<(Tick, Submission)>,
}

impl Submissions {
    /// Sends a call to where it is evaluated, or keeps it until there is a leader.
    pub(in crate::node) fn submit(
        &mut self,
        ctx: &mut StepContext,
        submission: Submission,
        out: &mut Outbox,
    ) {
        if let Some(term) = self.open {
            assert!(self.waiting.is_empty(), "calls wait for a leader while a term is open");
            return send(ctx, term, submission, out);
        }
        if self.follows {
            return ctx.send_orderer(ToOrderer::Submit(submission), out);
        }
        if self.waiting.len() >= LEADER_AWAITED_MAX {
            return ctx.answer(submission.origin(), Err(Reject::TooManyRequests), out);
        }
        self.waiting.push_back((ctx.now, submission));
    }

    /// A term is open.
    pub(in crate::node) fn open(&mut self, ctx: &mut StepContext, term: Term, out: &mut Outbox) {
        assert_eq!(self.open, None, "term {term} opens while another one is open");
        assert!(!self.follows, "term {term} opens while this member follows another one");
        self.open = Some(term);
        self.resume(ctx, out);
    }

    /// Another member leads, or none is known to.
    pub(in crate::node) fn follow(
        &mut self,
        ctx: &mut StepContext,
        follows: bool,
        out: &mut Outbox,
    ) {
        assert!(!follows || self.open.is_none(), "this member follows while its own term is open");
        self.follows = follows;
        if follows {
            self.resume(ctx, out);
        }
    }

    /// Refuses calls that have waited for as long as a request may take, just before their clients
    /// are told that their outcome is unknown. When the next one is due.
    pub(in crate::node) fn expire(
        &mut self,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) -> Option<Tick> {
        let timeout_ms = request_timeout_ms(ctx.config.election_ms());
        let wait_ms = timeout_ms.saturating_sub(LEADER_AWAITED_MARGIN_MS);
        while let Some((since, submission)) = self.waiting.pop_front() {
            let due = since.plus_ms(wait_ms);
            if due > ctx.now {
                self.waiting.push_front((since, submission));
                return Some(due);
            }
            ctx.metrics.failed_proposals.one();
            ctx.answer(submission.origin(), Err(Reject::NoLeaderInTime), out);
        }
        None
    }

    fn resume(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        // A client that was told of its deadline may have sent the call again.
        self.expire(ctx, out);
        for (_, submission) in std::mem::take(&mut self.waiting) {
            self.submit(ctx, submission, out);
        }
    }

    /// The term has ended.
    pub(in crate::node) fn close(&mut self, term: Term) {
        self.open.take_if(|open| *open <= term);
    }

    /// How many calls wait for a leader.
    pub(in crate::node) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

fn send(ctx: &mut StepContext, term: Term, submission: Submission, out: &mut Outbox) {
    match submission {
        Submission::Write(origin, shard, request) => {
            let home = ctx.topology.home(shard);
            ctx.send(home, Mail::Shard(shard, ToShard::Evaluate(term, origin, request)), out);
        }
        other => ctx.send_orderer(ToOrderer::Submit(other), out),
    }
}
