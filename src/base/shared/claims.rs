//! The batches that each core's watch hub still has to read. A hub without such a **claim** is not
//! woken, and the ring does not wait for it.
//!
//! Invariants:
//! - Once a claimed batch is visible, its hub is either woken or told so when it next releases.
//! - If the orderer waits for room, the next hub that releases a batch is told to wake it.

use std::collections::BTreeMap;

use super::RingIndex;
use crate::base::CoreId;
use crate::base::canary::{Canary, is_planted};

/// The positions `after + 1 ..= upto`.
#[derive(Clone, Copy, Debug)]
pub(super) struct HubClaim {
    pub(super) after: RingIndex,
    pub(super) upto: RingIndex,
    /// The core has been woken since its last release.
    is_woken: bool,
}

/// What a hub has to do after it has released batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct AfterRelease {
    /// More of its claim has become visible, and no core will wake it for that.
    pub reads_again: bool,
    /// The orderer waits for room in the ring.
    pub wakes_orderer: bool,
}

#[derive(Debug, Default)]
pub(super) struct HubClaims {
    by_core: BTreeMap<CoreId, HubClaim>,
    is_room_awaited: bool,
}

impl HubClaims {
    pub(super) fn of(&self, core: CoreId) -> Option<HubClaim> {
        self.by_core.get(&core).copied()
    }

    /// Extends a core's claim so that it covers `after + 1 ..= upto`.
    pub(super) fn add(&mut self, core: CoreId, after: RingIndex, upto: RingIndex) {
        assert!(after < upto, "core {core} claims no batch");
        let claim = self.by_core.entry(core).or_insert(HubClaim { after, upto, is_woken: false });
        claim.after = claim.after.min(after);
        claim.upto = claim.upto.max(upto);
    }

    /// The newest position, `visible` at most, up to which no batch is claimed.
    pub(super) fn unclaimed_upto(&self, visible: RingIndex) -> RingIndex {
        self.by_core.values().map(|claim| claim.after).fold(visible, RingIndex::min)
    }

    pub(super) fn await_room(&mut self) {
        self.is_room_awaited = true;
    }

    /// Passes each core to `wake` that has a visible batch to read and does not know it yet.
    pub(super) fn wake_due(&mut self, visible: RingIndex, mut wake: impl FnMut(CoreId)) {
        for (core, claim) in &mut self.by_core {
            if claim.after < visible && !std::mem::replace(&mut claim.is_woken, true) {
                wake(*core);
            }
        }
    }

    /// A hub has read everything up to `position`.
    pub(super) fn release(
        &mut self,
        core: CoreId,
        position: RingIndex,
        visible: RingIndex,
    ) -> AfterRelease {
        let Some(claim) = self.by_core.get_mut(&core) else { return AfterRelease::default() };
        claim.after = claim.after.max(position);
        claim.is_woken = false;
        let reads_again = claim.after < claim.upto.min(visible) && !is_planted(Canary::HubMissesV);
        if claim.after >= claim.upto {
            self.by_core.remove(&core);
        }
        AfterRelease { reads_again, wakes_orderer: std::mem::take(&mut self.is_room_awaited) }
    }
}
