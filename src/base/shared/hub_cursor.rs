//! A watch hub's place in the ring.
//!
//! Invariant: the cursor never skips a batch with a key that its hub has subscribed to. If such a
//! batch was evicted before the subscription, it reports a gap.

use std::sync::Arc;

use super::{AfterRelease, BatchRing, RingIndex, RingPoint};
use crate::base::batch::Batch;
use crate::base::range::KeyRange;
use crate::base::sync::lock;
use crate::base::{CoreId, Revision};

/// What a hub finds next in the ring.
#[derive(Debug)]
pub enum HubStep {
    /// A batch to match. It comes again until the hub calls [`HubCursor::pass_batch`].
    Batch(Arc<Batch>),
    /// The cursor has skipped batches without a watched key, up to this revision.
    Skipped(Revision),
    /// The next batch is gone. Watchers have to catch up from the shards.
    Gap,
}

/// Reads the visible batches that concern one hub.
#[derive(Debug)]
pub struct HubCursor {
    core: CoreId,
    /// Keeps clients from choosing keys that slow down the index of subscriptions.
    seed: u64,
    position: RingIndex,
    /// The position that the ring knows of.
    released: RingIndex,
    /// The newest batch that the hub has claimed by itself.
    claimed: RingIndex,
}

impl HubCursor {
    /// A cursor before the first batch.
    #[must_use]
    pub fn new(core: CoreId, seed: u64) -> HubCursor {
        HubCursor { core, seed, position: 0, released: 0, claimed: 0 }
    }

    /// The hub's core.
    #[must_use]
    pub fn core(&self) -> CoreId {
        self.core
    }

    /// The last batch that was matched or skipped.
    #[must_use]
    pub fn position(&self) -> RingIndex {
        self.position
    }

    /// From the present position on, batches with a key in `range` are not skipped. Call
    /// [`HubCursor::next`] before the core sleeps.
    pub fn subscribe(&mut self, ring: &BatchRing, range: &KeyRange) {
        lock(&ring.subscriptions).insert(self.core, range, self.seed);
        // The orderer has published these without knowing of the range.
        self.claim_upto(ring, ring.committed().position);
    }

    /// Ends a subscription.
    pub fn unsubscribe(&self, ring: &BatchRing, range: &KeyRange) {
        lock(&ring.subscriptions).remove(self.core, range);
    }

    /// Has the core woken for all batches up to a committed position, whatever their keys. If it
    /// returns true, call [`HubCursor::next`] before the core sleeps.
    pub fn claim_upto(&mut self, ring: &BatchRing, upto: RingIndex) -> bool {
        let is_new = upto > self.position.max(self.claimed);
        if is_new {
            lock(&ring.claims).add(self.core, self.position, upto);
            self.claimed = upto;
        }
        is_new
    }

    /// The next step, or `None` at V. A skip ends at `stop`, if that lies on its way.
    pub fn next(&mut self, ring: &BatchRing, stop: Option<RingPoint>) -> Option<HubStep> {
        // V first: the claims that are read afterwards cover all visible batches.
        let visible = ring.visible();
        if visible.position == self.position {
            return None;
        }
        let claim = lock(&ring.claims).of(self.core).filter(|claim| claim.upto > self.position);
        let skip_to = match claim {
            Some(claim) if claim.after <= self.position => {
                return Some(ring.batch(self.position + 1).map_or(HubStep::Gap, HubStep::Batch));
            }
            Some(claim) if claim.after < visible.position => ring.point(claim.after),
            _ => visible,
        };
        let is_on_way =
            |stop: &RingPoint| (self.position + 1..skip_to.position).contains(&stop.position);
        let skip_to = stop.filter(is_on_way).unwrap_or(skip_to);
        self.position = skip_to.position;
        Some(HubStep::Skipped(skip_to.revision))
    }

    /// The hub has matched the whole batch of the last step.
    pub fn pass_batch(&mut self) {
        self.position += 1;
    }

    /// The next step of a hub that has no live watcher: it skips to V.
    pub fn skip_all(&mut self, ring: &BatchRing) -> Option<HubStep> {
        let visible = ring.visible();
        let before = std::mem::replace(&mut self.position, visible.position);
        (before < visible.position).then_some(HubStep::Skipped(visible.revision))
    }

    /// Lets the ring evict what the cursor has passed. Call it before the core sleeps.
    pub fn release(&mut self, ring: &BatchRing) -> AfterRelease {
        if std::mem::replace(&mut self.released, self.position) == self.position {
            return AfterRelease::default();
        }
        let mut claims = lock(&ring.claims);
        claims.release(self.core, self.position, ring.visible().position)
    }
}
