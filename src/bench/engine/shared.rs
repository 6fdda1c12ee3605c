//! What the threads of a run and their coordinator tell each other.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Mutex, PoisonError};

use crate::base::Tick;
use crate::base::secret::Secret;

/// The phase that is on, written by the coordinator.
#[derive(Debug)]
pub struct PhaseBoard {
    /// How many phases have begun.
    begun: AtomicUsize,
    start: AtomicU64,
    end: AtomicU64,
    /// How often the token was renewed, and what it is.
    renewed: AtomicUsize,
    token: Mutex<Option<Secret>>,
}

/// What a thread says.
#[derive(Debug, PartialEq, Eq)]
pub enum WorkerReport {
    /// All of its connections are made.
    Connected,
    /// Its part of the phase is over.
    Finished,
    /// The run cannot go on, and why.
    Fatal(String),
    /// A line for the user.
    Note(String),
}

/// Where threads say it.
pub type Tell = Sender<WorkerReport>;

impl Default for PhaseBoard {
    fn default() -> PhaseBoard {
        let never = || AtomicU64::new(u64::MAX);
        let (begun, renewed) = (AtomicUsize::new(0), AtomicUsize::new(0));
        PhaseBoard { begun, start: never(), end: never(), renewed, token: Mutex::new(None) }
    }
}

impl PhaseBoard {
    /// Begins the next phase. Its operations are due from `start` to `end`.
    pub fn begin(&self, start: Tick, end: Tick) {
        self.start.store(start.0, Ordering::Relaxed);
        self.end.store(end.0, Ordering::Relaxed);
        // A thread that sees the number sees the times of that phase.
        self.begun.fetch_add(1, Ordering::Release);
    }

    /// Has calls carry another token from now on.
    pub fn set_token(&self, token: Option<Secret>) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
        self.renewed.fetch_add(1, Ordering::Release);
    }

    /// The token that calls carry now.
    pub fn token(&self) -> Option<Secret> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The token, if it was renewed since `seen`, which is brought up to date.
    pub fn new_token(&self, seen: &mut usize) -> Option<Option<Secret>> {
        let renewed = self.renewed.load(Ordering::Acquire);
        let is_new = std::mem::replace(seen, renewed) != renewed;
        is_new.then(|| self.token())
    }

    /// No phase follows.
    pub fn leave(&self) {
        self.begun.store(usize::MAX, Ordering::Release);
    }

    /// How many phases have begun, and the times of the last one. `usize::MAX`: it is over.
    #[must_use]
    pub fn now(&self) -> (usize, Tick, Tick) {
        let begun = self.begun.load(Ordering::Acquire);
        let times = (self.start.load(Ordering::Relaxed), self.end.load(Ordering::Relaxed));
        (begun, Tick(times.0), Tick(times.1))
    }
}
