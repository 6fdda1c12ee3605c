//! The hashes of the live versions that have large values. With them a translator keeps its digest
//! without reading a value that a write replaces.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::base::record::Record;
use crate::shard::PageSizes;

/// By the hash of the key. Each takes about 40 bytes, for a value of at least 2 KiB.
#[derive(Debug, Default)]
pub struct ValueHashes(BTreeMap<[u8; 16], u64>);

impl ValueHashes {
    /// Whether the store keeps the value of this version apart from its key.
    #[must_use]
    pub fn is_large(record: &Record) -> bool {
        record.value().len() >= PageSizes::default().separated_bytes_min
    }

    /// What a version adds to a digest.
    #[must_use]
    pub fn hash(record: &Record) -> u64 {
        if record.is_tombstone() { 0 } else { xxh3_64(record.kv()) }
    }

    /// Takes the newest version of a key. Returns the hash of the one before it, if that was large.
    pub fn replace(&mut self, record: &Record, hash: u64) -> Option<u64> {
        let key = xxh3_128(record.key()).to_le_bytes();
        if ValueHashes::is_large(record) { self.0.insert(key, hash) } else { self.0.remove(&key) }
    }

    /// The wrapping sum of all.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.0.values().fold(0, |sum, hash| sum.wrapping_add(*hash))
    }
}
