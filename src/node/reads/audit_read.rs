//! The sum of one span over all shards. If the span may end early, the first shard chooses its end.
//! Keys are spread evenly, so the others have about as much to do.

use crate::base::audit::SpanSum;
use crate::base::{ShardId, Tick};
use crate::node::StepContext;
use crate::node::mail::{AuditAsk, ReadWhat};

/// The time of one slice of a shard's sum, at most.
const LAST_SLICE_NS: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct AuditRead {
    ask: AuditAsk,
    /// Shards that were asked.
    asked: u16,
    sum: u64,
    work_ns: u64,
}

impl AuditRead {
    pub(super) fn new(ask: AuditAsk) -> AuditRead {
        AuditRead { ask, asked: 0, sum: 0, work_ns: 0 }
    }

    /// What to ask next. Nothing: the sum is complete. One shard works at a time, so the time of
    /// the read is a bound of its CPU time.
    pub(super) fn next_ask(&mut self, ctx: &StepContext) -> Option<(ShardId, ReadWhat)> {
        let shards = ctx.topology.router().shards();
        let shard = Some(ShardId(self.asked)).filter(|_| self.asked < shards)?;
        self.asked += 1;
        let work_ns_max = self.ask.work_ns_max.take().map(|all_ns| all_ns.div_ceil(shards.into()));
        Some((shard, ReadWhat::Audit(Box::new(AuditAsk { work_ns_max, ..self.ask.clone() }))))
    }

    pub(super) fn add(&mut self, share: SpanSum) {
        self.ask.span = share.span;
        self.sum = self.sum.wrapping_add(share.sum);
        self.work_ns += share.work_ns;
    }

    /// The sum of a read that began at `begun`.
    pub(super) fn finish(&self, begun: Tick, now: Tick) -> SpanSum {
        // The clock stands still within a step, so the last slice is not in that time.
        let took_ns = now.since(begun) + LAST_SLICE_NS;
        SpanSum { span: self.ask.span.clone(), sum: self.sum, work_ns: self.work_ns.min(took_ns) }
    }
}
