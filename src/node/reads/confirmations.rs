//! Linearizable reads of this core that wait for a round, where there are other members.

use std::collections::VecDeque;

use crate::base::Tick;
use crate::base::limits::request_timeout_ms;
use crate::base::reject::Reject;
use crate::node::mail::ToOrderer;
use crate::node::{Outbox, StepContext};
use crate::wire::auth::{AuthRequest, Caller, Login};
use crate::wire::call::{CallId, Request};
use crate::wire::etcdserverpb::request_op::Request as Op;

/// Reads of one core that wait for a round. One more is refused.
const WAITING_MAX: usize = 50_000;
/// A round that takes longer counts as slow.
const SLOW_ROUND_MS: u64 = 500;

/// A client's call that was not looked at yet: permissions are checked after the round.
pub(in crate::node) type WaitingRead = (CallId, Caller, Request);

/// The reads of one core.
#[derive(Debug, Default)]
pub(in crate::node) struct Confirmations {
    /// Oldest first, each with its time and the number of the round that confirms it.
    waiting: VecDeque<(Tick, u64, WaitingRead)>,
    newest: u64,
    is_under_way: bool,
}

impl Confirmations {
    /// Holds a read until a round that begins from now on has ended.
    pub(in crate::node) fn wait(&mut self, now: Tick, read: WaitingRead, out: &mut Outbox) {
        if self.waiting.len() >= WAITING_MAX {
            return out.replies.push((read.0, Err(Reject::TooManyRequests)));
        }
        self.waiting.push_back((now, self.newest + 1, read));
    }

    /// Reads that wait.
    pub(in crate::node) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// A round has ended: the reads that it confirms.
    pub(in crate::node) fn confirmed(
        &mut self,
        ctx: &StepContext,
        number: u64,
    ) -> Vec<WaitingRead> {
        assert!(
            self.is_under_way && number == self.newest,
            "ReadIndex {number} is confirmed, but this core does not wait for it"
        );
        self.is_under_way = false;
        if self.waiting.front().is_some_and(|(since, ..)| since.plus_ms(SLOW_ROUND_MS) < ctx.now) {
            ctx.metrics.slow_rounds.one();
        }
        let count = self.waiting.partition_point(|(_, round, _)| *round <= number);
        self.waiting.drain(..count).map(|(.., read)| read).collect()
    }

    /// Asks for a round for all reads that wait, unless one is under way.
    pub(in crate::node) fn ask(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if !self.is_under_way && !self.waiting.is_empty() {
            (self.newest, self.is_under_way) = (self.newest + 1, true);
            ctx.send_orderer(ToOrderer::Confirm(ctx.core, self.newest), out);
        }
    }

    /// Refuses reads that have waited as long as a request may take. When the next one is due.
    pub(in crate::node) fn expire(&mut self, ctx: &StepContext, out: &mut Outbox) -> Option<Tick> {
        loop {
            let (since, _, (call, ..)) = self.waiting.front()?;
            let due = since.plus_ms(request_timeout_ms(ctx.config.election_ms()));
            if due > ctx.now {
                return Some(due);
            }
            ctx.metrics.unconfirmed_reads.one();
            out.replies.push((*call, Err(Reject::Timeout)));
            self.waiting.pop_front();
        }
    }
}

/// Whether a call reads this member's state and must see everything that was acknowledged.
pub(in crate::node) fn is_linearizable(request: &Request) -> bool {
    match request {
        Request::Range(range) => !range.serializable,
        Request::Txn(txn) if is_read_only(request) => {
            let mut ops = txn.success.iter().chain(&txn.failure);
            ops.any(
                |op| matches!(&op.request, Some(Op::RequestRange(range)) if !range.serializable),
            )
        }
        Request::MemberList { linearizable } => *linearizable,
        Request::LeaseTimeToLive { .. }
        | Request::Auth(AuthRequest::Authenticate { login: Login::Unchecked(_), .. }) => true,
        _ => false,
    }
}

/// Whether a request is a Txn of ranges only: a read as of one revision.
pub(in crate::node) fn is_read_only(request: &Request) -> bool {
    let Request::Txn(txn) = request else { return false };
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}
