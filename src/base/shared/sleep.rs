//! Whether a core sleeps, so that other threads make a system call only if they have to wake it.
//!
//! Invariant: what a thread has written before `notify`, the core either sees before it sleeps, or
//! `notify` returns true.

use crate::base::canary::{Canary, is_planted};
use crate::base::sync::atomic::{AtomicU8, Ordering};

const AWAKE: u8 = 0;
const NOTIFIED: u8 = 1;
const ASLEEP: u8 = 2;

/// The state of one core.
#[derive(Debug, Default)]
pub struct SleepState(AtomicU8);

impl SleepState {
    /// Tells the core that it has input. Returns true if the caller has to wake it.
    pub fn notify(&self) -> bool {
        self.0.swap(NOTIFIED, Ordering::AcqRel) == ASLEEP
    }

    /// Marks the core as awake. Returns true if it has to look for input.
    pub fn take_notification(&self) -> bool {
        // The load keeps the frequent case cheap. If it is stale, `try_sleep` fails.
        self.0.load(Ordering::Relaxed) != AWAKE && self.0.swap(AWAKE, Ordering::AcqRel) == NOTIFIED
    }

    /// Marks the core as asleep. Returns false if it has been notified, and must stay awake.
    pub fn try_sleep(&self) -> bool {
        self.0.compare_exchange(AWAKE, ASLEEP, Ordering::AcqRel, Ordering::Acquire).is_ok()
            || is_planted(Canary::SleepsThoughNotified)
    }
}
