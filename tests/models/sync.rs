//! What `src/base/sync.rs` offers, built on loom.

use atomic::{AtomicBool, Ordering};
pub use loom::sync::{Mutex, MutexGuard, atomic};

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread has panicked")
}

/// Loom has no `OnceLock`. This one has the memory ordering of std's, for a single writer.
#[derive(Debug)]
pub struct OnceLock<T> {
    is_set: AtomicBool,
    value: std::sync::OnceLock<T>,
}

impl<T> Default for OnceLock<T> {
    fn default() -> OnceLock<T> {
        OnceLock { is_set: AtomicBool::new(false), value: std::sync::OnceLock::new() }
    }
}

impl<T> OnceLock<T> {
    pub fn get(&self) -> Option<&T> {
        self.is_set.load(Ordering::Acquire).then(|| self.value.wait())
    }

    pub fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        assert!(self.value.set(make()).is_ok(), "a second writer would have blocked");
        self.is_set.store(true, Ordering::Release);
        self.value.wait()
    }
}

pub use loom::thread;
