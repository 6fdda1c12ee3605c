//! The synchronisation primitives of the protocols between threads.
//!
//! `tests/models/` compiles the files that import this module once more, with loom's primitives in
//! its place. Their tests are there too.

use std::sync::{MutexGuard, PoisonError};

pub(crate) use std::sync::{Mutex, OnceLock, atomic};
pub(crate) use std::thread;

/// Locks a mutex. A panic ends the server, so poisoning is ignored.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
