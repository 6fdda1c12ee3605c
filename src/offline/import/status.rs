//! What `snapshot status` tells of a file.

use std::collections::BTreeSet;

use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::ImportError;
use super::etcd::{EtcdFile, place_of};
use crate::base::Revision;
use crate::base::crc::crc32c_append;
use crate::bolt::read::{BoltEntry, BoltSource};
use crate::wire::mvccpb::KeyValue;

/// A file's contents in a few numbers, as etcdutl gives them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// CRC-32C over the names of all buckets, their keys and values.
    pub hash: u32,
    /// The highest revision of a change.
    pub revision: Revision,
    /// Live keys.
    pub keys: u64,
    /// Bytes of the file's pages.
    pub bytes: u64,
    /// Version of the storage; empty for an etcd below 3.6.
    pub version: String,
}

/// Reads all of a file. Memory is that of 16 bytes and their place in a set for each live key.
///
/// # Errors
/// [`ImportError`]: it is damaged.
pub fn status<S: BoltSource>(file: &EtcdFile<S>) -> Result<FileStatus, ImportError> {
    let reader = file.reader();
    let (mut hash, mut revision, mut keys) = (0, Revision(0), BTreeSet::new());
    let mut buckets = reader.buckets();
    while let Some(bucket) = reader.next(&mut buckets)? {
        if !bucket.is_bucket {
            return Err(ImportError::Entry { bucket: "of buckets", what: "what is none" });
        }
        hash = crc32c_append(hash, &bucket.key);
        let mut entries = reader.within(&bucket)?;
        while let Some(BoltEntry { key, value, .. }) = reader.next(&mut entries)? {
            hash = crc32c_append(hash, &key);
            hash = crc32c_append(hash, &value);
            if *bucket.key != *b"key" {
                continue;
            }
            let (at, _, is_tombstone) = place_of(&key, "key")?;
            revision = at;
            let what = "what is no version";
            let kv =
                KeyValue::decode(value).map_err(|_| ImportError::Entry { bucket: "key", what })?;
            let name = xxh3_128(&kv.key);
            if is_tombstone {
                keys.remove(&name);
            } else {
                keys.insert(name);
            }
        }
    }
    let (keys, version) = (keys.len() as u64, file.facts().version.clone());
    Ok(FileStatus { hash, revision, keys, bytes: file.bytes(), version })
}
