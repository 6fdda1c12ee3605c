//! Old batches and entries leave the memory, although no new ones push them out.
//!
//! They are kept for watchers and members that are a little behind. One that is further behind gets
//! them from the shards, or from the log's files.

use super::log::MemberLog;
use crate::base::Tick;
use crate::base::shared::RingPoint;
use crate::node::StepContext;

/// What was visible at the last look, and the time of the next one.
#[derive(Debug, Default)]
pub(super) struct Expiry(Option<(RingPoint, Tick)>);

impl Expiry {
    pub(super) fn tick(&mut self, ctx: &StepContext, log: &mut MemberLog) {
        if let Some((old, _)) = self.0.take_if(|(_, due)| *due <= ctx.now) {
            ctx.shared.ring.expire(old.position, |batch| ctx.garbage.add_batch(batch));
            log.orderer.expire(old.index);
        }
        let due = ctx.now.plus_ms(ctx.config.page_sizes.idle_ms);
        self.0.get_or_insert_with(|| (ctx.shared.ring.visible(), due));
    }
}
