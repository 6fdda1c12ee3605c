//! Users and roles, which each core caches and checks against one atomic word.
//!
//! Invariant: a core that has loaded the word finds a directory that is at least as new.

use std::sync::Arc;

use crate::base::access::Directory;
use crate::base::sync::atomic::{AtomicU64, Ordering};
use crate::base::sync::{Mutex, lock};

/// The state of access control. Only the orderer's core changes it.
#[derive(Debug)]
pub struct SharedAccess {
    committed: AtomicU64,
    /// The leader's decisions may be ahead of what is committed.
    decided: AtomicU64,
    directory: Mutex<Arc<Directory>>,
}

impl SharedAccess {
    pub(super) fn new() -> SharedAccess {
        let directory = Mutex::new(Arc::new(Directory::new()));
        SharedAccess { committed: AtomicU64::new(0), decided: AtomicU64::new(0), directory }
    }

    /// The auth revision while access is controlled, else 0. It never has the same value for two
    /// directories.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::SeqCst)
    }

    /// Users and roles.
    #[must_use]
    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&lock(&self.directory))
    }

    /// Sets users and roles, once they are committed. Called by the orderer's core alone.
    pub fn set_directory(&self, directory: Arc<Directory>) {
        let word = directory.word();
        let mut held = lock(&self.directory);
        *held = directory;
        self.committed.store(word, Ordering::SeqCst);
    }

    /// What a write is compared with when it is evaluated, in the form of `committed`.
    #[must_use]
    pub fn decided(&self) -> u64 {
        self.decided.load(Ordering::SeqCst)
    }

    /// Sets what the leader has decided. No shard may evaluate meanwhile.
    pub fn set_decided(&self, directory: &Directory) {
        self.decided.store(directory.word(), Ordering::SeqCst);
    }
}
