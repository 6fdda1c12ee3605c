//! Cores that wait for the next committed batch, even if it concerns none of their shards.
//!
//! Invariant: a core that has registered at some position is woken when K moves past it.

use super::{BatchRing, RingIndex};
use crate::base::CoreId;
use crate::base::sync::{Mutex, lock};

/// The waiting cores.
#[derive(Debug, Default)]
pub struct CommitWaiters(Mutex<Vec<CoreId>>);

impl CommitWaiters {
    /// Registers a core that has seen the ring up to `position`. Returns false if K is already
    /// beyond that: then the core must not sleep.
    #[must_use]
    pub fn register(&self, core: CoreId, ring: &BatchRing, position: RingIndex) -> bool {
        let mut cores = lock(&self.0);
        let waits = ring.committed().position == position;
        if waits && !cores.contains(&core) {
            cores.push(core);
        }
        waits
    }

    /// Passes all waiting cores to `wake`, after K has moved.
    pub(super) fn wake_all(&self, wake: impl FnMut(CoreId)) {
        lock(&self.0).drain(..).for_each(wake);
    }
}
