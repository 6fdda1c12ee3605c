//! Writes that wait for a place in a window: at a shard of the leader, or at a follower. Here they
//! can still be reordered.

use super::classes::ClassQueues;
use crate::base::Tick;
use crate::base::kube_key::{Class, KeyFlow};
use crate::base::limits::request_timeout_ms;
use crate::base::reject::Reject;
use crate::node::mail::Origin;
use crate::node::{Outbox, StepContext};
use crate::shard::eval::{self, Write};
use crate::wire::call::Request;

/// So many writes may wait in each queue whatever their size. One may exceed a queue's share.
const WAITING_WRITES_MIN: usize = 8;
/// The least that a write takes of the window, so that a window of 512 KiB holds 512 writes.
pub(in crate::node) const WINDOW_WRITE_BYTES_MIN: u64 = 1 << 10;
/// The window grows by its size for each such part of the round trip to the farthest member.
const WINDOW_ROUND_TRIP_NS: u64 = 2_000_000;

#[derive(Debug)]
struct WaitingWrite {
    origin: Origin,
    request: Request,
    class: Class,
    since: Tick,
}

/// Writes in fair queues.
#[derive(Debug)]
pub(in crate::node) struct WaitingWrites {
    waiting: ClassQueues<WaitingWrite>,
    /// So many of these share the member's limits.
    queues: u16,
}

/// A put, a delete or a transaction as evaluation takes it.
pub(in crate::node) fn write_of(request: &Request) -> Write<'_> {
    match request {
        Request::Put(put) => Write::Put(put),
        Request::DeleteRange(delete) => Write::Delete(delete),
        Request::Txn(txn) => Write::Txn(txn),
        other => unreachable!("{other:?} is no write"),
    }
}

/// What a write takes of the window.
pub(in crate::node) fn window_bytes(request: &Request) -> u64 {
    (eval::credit_bytes(write_of(request)) as u64).max(WINDOW_WRITE_BYTES_MIN)
}

/// Bytes of the member's window.
pub(in crate::node) fn window(ctx: &StepContext) -> u64 {
    match ctx.config.write_window_bytes {
        0 => u64::MAX,
        bytes => bytes.saturating_mul(1 + ctx.shared.status.round_trip_ns() / WINDOW_ROUND_TRIP_NS),
    }
}

impl WaitingWrites {
    pub(in crate::node) fn new(queues: u16) -> WaitingWrites {
        WaitingWrites { waiting: ClassQueues::default(), queues }
    }

    /// How many writes wait.
    pub(in crate::node) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Lets a write wait. If too many do, one of them is refused.
    pub(in crate::node) fn push(
        &mut self,
        ctx: &mut StepContext,
        (origin, request): (Origin, Request),
        out: &mut Outbox,
    ) {
        let KeyFlow { class, id } = request.flow(&ctx.config.kubernetes_prefix);
        let cost = eval::credit_bytes(write_of(&request)) as u64;
        let write = WaitingWrite { origin, request, class, since: ctx.now };
        ctx.metrics.classes[class as usize].waiting.add(1);
        self.waiting.insert(KeyFlow { class, id }, usize::MAX, cost, write);
        let (writes_max, bytes_max) = (
            ctx.config.writes_waiting_max.div_ceil(self.queues.into()),
            ctx.config.memory.waiting_writes_bytes() as u64 / u64::from(self.queues),
        );
        while (self.waiting.len() > writes_max
            || self.waiting.cost() > bytes_max && self.waiting.len() > WAITING_WRITES_MIN)
            && let Some(write) = self.waiting.pop_longest()
        {
            ctx.metrics.classes[write.class as usize].waiting.add(-1);
            ctx.answer(write.origin, Err(Reject::TooManyRequests), out);
        }
    }

    /// The next write among the classes up to `least`. One that has waited for as long as a request
    /// may take is refused: its client has been told of the timeout.
    pub(in crate::node) fn pop(
        &mut self,
        ctx: &mut StepContext,
        least: Class,
        out: &mut Outbox,
    ) -> Option<(Origin, Request)> {
        let timeout_ms = request_timeout_ms(ctx.config.election_ms());
        while let Some(write) = self.waiting.pop(least) {
            let metrics = &ctx.metrics.classes[write.class as usize];
            metrics.waiting.add(-1);
            metrics.waits.observe_ns(ctx.now.since(write.since));
            if write.since.plus_ms(timeout_ms) > ctx.now {
                return Some((write.origin, write.request));
            }
            ctx.answer(write.origin, Err(Reject::TooManyRequests), out);
        }
        None
    }

    /// The term has ended: all that waits.
    pub(in crate::node) fn abandon(mut self, ctx: &StepContext) -> Vec<(Origin, Request)> {
        let writes = std::iter::from_fn(|| self.waiting.pop(Class::Background));
        let writes =
            writes.inspect(|write| ctx.metrics.classes[write.class as usize].waiting.add(-1));
        writes.map(|write| (write.origin, write.request)).collect()
    }
}
