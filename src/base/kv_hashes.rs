//! The answers to HashKV that were given last.
//!
//! A compaction forgets versions that the hash at its revision covered. A member that compares that
//! hash before and after the compaction gets the same answer, as from etcd.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use super::Revision;

/// Answers that are remembered, as many as etcd remembers. With one more the oldest is forgotten.
const KV_HASHES_MAX: usize = 10;

/// A hash that HashKV answered with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// The revision that was hashed.
    pub revision: Revision,
    /// The compact revision at that time.
    pub compact: Revision,
    /// The hash.
    pub hash: u32,
}

/// Remembers hashes for all cores.
#[derive(Debug, Default)]
pub struct KvHashes(Mutex<VecDeque<KvHash>>);

impl KvHashes {
    /// Remembers the hash of a revision that no compaction had reached.
    pub fn remember(&self, hash: KvHash) {
        if hash.revision <= hash.compact {
            return;
        }
        let mut hashes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.retain(|known| known.revision != hash.revision);
        hashes.push_back(hash);
        if hashes.len() > KV_HASHES_MAX {
            hashes.pop_front();
        }
    }

    /// The hash of a revision as it was before the compaction at this revision.
    #[must_use]
    pub fn before_compaction(&self, compact: Revision) -> Option<KvHash> {
        let hashes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.iter().copied().find(|known| known.revision == compact)
    }
}
