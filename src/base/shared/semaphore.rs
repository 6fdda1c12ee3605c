//! A weighted semaphore for cores, which never block: a core that is refused waits in line, and is
//! woken when it is first and there is room.
//!
//! Invariants:
//! - Only the last acquisition takes the sum of the weights above the capacity.
//! - Whenever there is room, the first core in line has been woken. It must try again or leave.

use std::collections::VecDeque;

use crate::base::CoreId;
use crate::base::sync::{Mutex, lock};

#[derive(Debug, Default)]
struct SemaphoreState {
    taken: u64,
    line: VecDeque<CoreId>,
}

/// Limits some work of all cores together. Each method passes the core to wake to `wake`.
#[derive(Debug)]
pub struct CoreSemaphore {
    capacity: u64,
    state: Mutex<SemaphoreState>,
}

impl CoreSemaphore {
    /// A semaphore of which nothing is taken.
    #[must_use]
    pub fn new(capacity: u64) -> CoreSemaphore {
        CoreSemaphore { capacity, state: Mutex::default() }
    }

    /// Takes `weight`, or puts the core in line and returns false.
    #[must_use]
    pub fn try_acquire(&self, core: CoreId, weight: u64, wake: impl FnOnce(CoreId)) -> bool {
        self.change(wake, |state| {
            if !state.line.contains(&core) {
                state.line.push_back(core);
            }
            let is_due = self.due(state) == Some(core);
            if is_due {
                state.line.pop_front();
                state.taken += weight;
            }
            is_due
        })
    }

    /// Gives back what was taken.
    pub fn release(&self, weight: u64, wake: impl FnOnce(CoreId)) {
        self.change(wake, |state| state.taken -= weight);
    }

    /// Takes a core out of the line.
    pub fn leave(&self, core: CoreId, wake: impl FnOnce(CoreId)) {
        self.change(wake, |state| state.line.retain(|waiting| *waiting != core));
    }

    fn due(&self, state: &SemaphoreState) -> Option<CoreId> {
        state.line.front().copied().filter(|_| state.taken < self.capacity)
    }

    fn change<T>(
        &self,
        wake: impl FnOnce(CoreId),
        change: impl FnOnce(&mut SemaphoreState) -> T,
    ) -> T {
        let mut state = lock(&self.state);
        let before = self.due(&state);
        let result = change(&mut state);
        let after = self.due(&state);
        drop(state);
        if let Some(core) = after.filter(|_| after != before) {
            wake(core);
        }
        result
    }
}
