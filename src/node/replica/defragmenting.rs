//! Clients that have asked for a defragmentation. They get their answer when all page files are as
//! short as they can be.

use std::collections::BTreeSet;

use crate::base::limits::OPERATIONS_MAX;
use crate::base::reject::Reject;
use crate::base::{ShardId, Tick};
use crate::node::mail::{Origin, ToShard};
use crate::node::{Outbox, StepContext};
use crate::wire::call::Answer;

/// A client gets its answer after so long at the latest, and the work goes on. etcdctl waits 5 s.
const ANSWER_MS: u64 = 4_000;

#[derive(Debug, Default)]
pub(super) struct Defragmenting {
    /// Calls, and when each is answered at the latest.
    calls: Vec<(Origin, Tick)>,
    /// Shards that are not done.
    shards: BTreeSet<ShardId>,
}

impl Defragmenting {
    pub(super) fn begin(&mut self, ctx: &mut StepContext, origin: Origin, out: &mut Outbox) {
        if self.calls.len() >= OPERATIONS_MAX {
            return ctx.answer(origin, Err(Reject::TooManyRequests), out);
        }
        self.calls.push((origin, ctx.now.plus_ms(ANSWER_MS)));
        for shard in ctx.topology.router().all().iter() {
            self.shards.insert(shard);
            ctx.send_shard(shard, ToShard::Defragment, out);
        }
    }

    /// Whether a client waits for its answer.
    pub(super) fn is_awaited(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn ended(&mut self, ctx: &mut StepContext, shard: ShardId, out: &mut Outbox) {
        self.shards.remove(&shard);
        self.answer(ctx, out);
    }

    /// Answers the calls that are done or due.
    pub(super) fn answer(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (is_done, now) = (self.shards.is_empty(), ctx.now);
        for (origin, _) in self.calls.extract_if(.., |(_, due)| is_done || *due <= now) {
            ctx.answer(origin, Ok(Answer::Header(ctx.shared.ring.visible().revision)), out);
        }
    }
}
