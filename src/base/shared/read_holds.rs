//! Protects the revisions that reads use from being pruned after a compaction.
//!
//! ```text
//!  a core that reads                    the orderer
//!  1 raises its flag                    1 sees that the compaction is visible
//!  2 loads the compact revision         2 loads the flags, and asks the flagged cores
//!  3 holds its revision                 3 lets the shards prune when all have answered
//! ```
//!
//! Invariant: either a read sees the compaction, or the orderer sees the core's flag and waits for
//! the read. The fence between steps 1 and 2 on both sides guarantees that.

use std::collections::BTreeMap;

use crossbeam::utils::CachePadded;

use super::{BatchRing, RingPoint};
use crate::base::canary::{Canary, is_planted};
use crate::base::sync::atomic::{AtomicBool, Ordering, fence};
use crate::base::{CoreId, Revision};

/// For each core, whether it may hold a revision.
#[derive(Debug)]
pub struct ReadFlags(Vec<CachePadded<AtomicBool>>);

impl ReadFlags {
    pub(super) fn new(cores: u16) -> ReadFlags {
        ReadFlags((0..cores).map(|_| CachePadded::default()).collect())
    }

    /// Begins a read at K. The point's compact revision is the visible one: history from there on
    /// stays if the core holds it within the same step.
    pub fn begin_read(&self, core: CoreId, ring: &BatchRing) -> RingPoint {
        let flag = &self.0[usize::from(core.0)];
        if !flag.load(Ordering::Relaxed) {
            flag.store(true, Ordering::Release);
            if !is_planted(Canary::ReadWithoutFence) {
                fence(Ordering::SeqCst);
            }
        }
        // V first, so that the compact revision is never above the revision that is read.
        let compact = ring.visible().compact;
        RingPoint { compact, ..ring.committed() }
    }

    /// Lowers a core's flag at the end of a step, if it holds no revision.
    pub fn end_step(&self, core: CoreId, holds: &ReadHolds) {
        let flag = &self.0[usize::from(core.0)];
        if holds.counts.is_empty() && flag.load(Ordering::Relaxed) {
            flag.store(false, Ordering::Release);
        }
    }

    /// The cores that may still read below a compaction that the caller has seen at V.
    pub fn reading_cores(&self) -> impl Iterator<Item = CoreId> {
        fence(Ordering::SeqCst);
        let flags = self.0.iter().zip((0..).map(CoreId));
        flags.filter(|(flag, _)| flag.load(Ordering::Acquire)).map(|(_, core)| core)
    }
}

/// The revisions that one core's reads hold, and the compactions that wait for them.
#[derive(Debug, Default)]
pub struct ReadHolds {
    counts: BTreeMap<Revision, usize>,
    compactions: Vec<Revision>,
}

impl ReadHolds {
    /// How many revisions are held, and how many compactions wait.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.counts.len() + self.compactions.len()
    }

    /// Keeps what can be seen at `revision` and later, until it is released.
    pub fn hold(&mut self, revision: Revision) {
        *self.counts.entry(revision).or_default() += 1;
    }

    /// Ends one hold. Compactions that no longer have to wait are passed to `allow`.
    pub fn release(&mut self, revision: Revision, allow: impl FnMut(Revision)) {
        let count = self.counts.get_mut(&revision).expect("what is released was held");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&revision);
            self.allow_due(allow);
        }
    }

    /// The orderer wants to prune below a revision. That is passed to `allow`, now or by `release`.
    pub fn request_pruning(&mut self, below: Revision, allow: impl FnMut(Revision)) {
        self.compactions.push(below);
        self.allow_due(allow);
    }

    /// Whether a compaction waits for the holds of this revision.
    #[must_use]
    pub fn delays_compaction(&self, held: Revision) -> bool {
        self.compactions.iter().any(|below| held < *below)
    }

    fn allow_due(&mut self, allow: impl FnMut(Revision)) {
        let oldest = self.counts.keys().next();
        let is_due = |below: &mut Revision| oldest.is_none_or(|oldest| *oldest >= *below);
        self.compactions.extract_if(.., is_due).for_each(allow);
    }
}
