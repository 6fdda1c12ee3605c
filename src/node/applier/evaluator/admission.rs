//! Which write is evaluated next. A write that has a revision keeps its place for good, so writes
//! wait here, where they can still be reordered, while a window of them is in flight.

use std::collections::VecDeque;

use crate::base::canary::{Canary, is_planted};
use crate::base::kube_key::{Class, KeyFlow};
use crate::base::limits::request_timeout_ms;
use crate::base::reject::Reject;
use crate::base::{Revision, Tick};
use crate::node::applier::classes::ClassQueues;
use crate::node::mail::Origin;
use crate::node::{Outbox, StepContext};
use crate::shard::eval::{self, Write};
use crate::wire::call::Request;

/// Bytes of the writes that wait, of all shards. Above it the longest flow loses its newest write.
const WAITING_BYTES_MAX: u64 = 256 << 20;
/// The least that a write takes of the window, so that a window of 512 KiB holds 512 writes.
const WINDOW_WRITE_BYTES_MIN: u64 = 1 << 10;
/// The window grows by its size for each such part of the round trip to the farthest member.
const WINDOW_ROUND_TRIP_NS: u64 = 2_000_000;

#[derive(Debug)]
struct WaitingWrite {
    origin: Origin,
    request: Request,
    class: Class,
    since: Tick,
}

/// The writes of a shard that wait for their turn, and the window of those that have had it.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    waiting: ClassQueues<WaitingWrite>,
    /// Writes that are not applied yet, and what each takes of the window.
    in_flight: VecDeque<(Revision, u64)>,
    /// What they take together, with the writes that wait for a page.
    window_bytes: u64,
}

/// A request that one shard evaluates.
pub(super) fn write_of(request: &Request) -> Write<'_> {
    match request {
        Request::Put(put) => Write::Put(put),
        Request::DeleteRange(delete) => Write::Delete(delete),
        Request::Txn(txn) => Write::Txn(txn),
        other => unreachable!("{other:?} is no write of one shard"),
    }
}

/// What a write takes of the window.
pub(super) fn window_bytes(request: &Request) -> u64 {
    (eval::credit_bytes(write_of(request)) as u64).max(WINDOW_WRITE_BYTES_MIN)
}

impl WriteQueue {
    /// How many writes wait.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether another write may be evaluated. An empty window takes one of any size.
    pub(super) fn has_window(&self, ctx: &StepContext) -> bool {
        let times = 1 + ctx.shared.round_trip_ns() / WINDOW_ROUND_TRIP_NS;
        let most = ctx.config.write_window_bytes.saturating_mul(times);
        let share = most.div_ceil(ctx.topology.router().shards().into());
        most == 0 || self.window_bytes < share || is_planted(Canary::WindowIgnored)
    }

    /// Lets a write wait. If too many do, one of them is refused.
    pub(super) fn push(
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
        let shards = ctx.topology.router().shards();
        let (writes_max, bytes_max) = (
            ctx.config.writes_waiting_max.div_ceil(shards.into()),
            WAITING_BYTES_MAX / u64::from(shards),
        );
        while (self.waiting.len() > writes_max || self.waiting.cost() > bytes_max)
            && let Some(write) = self.waiting.pop_longest()
        {
            ctx.metrics.classes[write.class as usize].waiting.add(-1);
            refuse(ctx, &write, out);
        }
    }

    /// The next write among the classes up to `least`. One that has waited for as long as a request
    /// may take is refused: its client has been told of the timeout.
    pub(super) fn pop(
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
            refuse(ctx, &write, out);
        }
        None
    }

    /// The term has ended: all that waits.
    pub(super) fn abandon(mut self, ctx: &StepContext) -> Vec<(Origin, Request)> {
        let writes = std::iter::from_fn(|| self.waiting.pop(Class::Background));
        let writes =
            writes.inspect(|write| ctx.metrics.classes[write.class as usize].waiting.add(-1));
        writes.map(|write| (write.origin, write.request)).collect()
    }

    /// A write has got its revision.
    pub(super) fn evaluated(&mut self, revision: Revision, bytes: u64) {
        self.in_flight.push_back((revision, bytes));
        self.window_bytes += bytes;
    }

    /// The shard has applied all writes up to a revision.
    pub(super) fn applied(&mut self, applied: Revision) {
        let count = self.in_flight.partition_point(|(at, _)| *at <= applied);
        self.window_bytes -= self.in_flight.drain(..count).map(|(_, bytes)| bytes).sum::<u64>();
    }

    /// A write waits for a page, and keeps its place in the window meanwhile.
    pub(super) fn set_aside(&mut self, request: &Request) {
        self.window_bytes += window_bytes(request);
    }

    /// Its page has come.
    pub(super) fn take_back(&mut self, request: &Request) {
        self.window_bytes -= window_bytes(request);
    }

    /// Writes that have their revision and are not applied.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

fn refuse(ctx: &mut StepContext, write: &WaitingWrite, out: &mut Outbox) {
    ctx.metrics.classes[write.class as usize].refused.one();
    ctx.answer(write.origin, Err(Reject::TooManyRequests), out);
}
