//! HashKV of a file, as an etcd that starts on it answers.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::ImportError;
use super::etcd::{EtcdFile, place_of};
use crate::base::crc::{crc32c, crc32c_append};
use crate::base::{ChangeId, Revision};
use crate::bolt::read::{BoltEntry, BoltSource};
use crate::wire::mvccpb::KeyValue;

/// The hash of a file's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHash {
    /// The hash.
    pub hash: u32,
    /// Up to this revision.
    pub revision: Revision,
    /// From this one on; -1: from the beginning.
    pub compact: Revision,
}

/// Hashes the history up to a revision, or all of it. Memory is that of some 40 bytes for each key.
///
/// # Errors
/// [`ImportError`]: the file is damaged. [`ImportError::Compacted`], [`ImportError::Future`]: it
/// has no history at that revision.
pub fn hash_kv<S: BoltSource>(
    file: &EtcdFile<S>,
    at: Option<Revision>,
) -> Result<FileHash, ImportError> {
    let compact = file.facts().compact;
    let mut newest = compact.max(Revision::EMPTY);
    // The last change of each key, with whether it is live after it.
    let mut last: BTreeMap<u128, (ChangeId, bool)> = BTreeMap::new();
    each(file, &mut |entry, place, is_tombstone| {
        newest = newest.max(place.0);
        if at.is_none_or(|at| place.0 <= at) {
            let what = "what is no version";
            let kv = KeyValue::decode(entry.value.clone());
            let kv = kv.map_err(|_| ImportError::Entry { bucket: "key", what })?;
            last.insert(xxh3_128(&kv.key), (place, !is_tombstone));
        }
        Ok(())
    })?;
    let revision = at.unwrap_or(newest);
    if revision < compact {
        return Err(ImportError::Compacted);
    }
    if revision > newest {
        return Err(ImportError::Future);
    }
    let live = last.into_values().filter(|(_, is_live)| *is_live).map(|(place, _)| place);
    let live: BTreeSet<ChangeId> = live.collect();
    let mut hash = crc32c(b"key");
    each(file, &mut |entry, place, is_tombstone| {
        let is_base = place.0 <= compact;
        let is_left = is_base && !live.is_empty() && !live.contains(&place);
        if place.0 <= revision && !is_left && !(place.0 == compact && is_tombstone) {
            hash = crc32c_append(hash, &entry.key);
            hash = crc32c_append(hash, &entry.value);
        }
        Ok(())
    })?;
    Ok(FileHash { hash, revision, compact })
}

type Visit<'v> = dyn FnMut(&BoltEntry, ChangeId, bool) -> Result<(), ImportError> + 'v;

/// Visits all changes.
fn each<S: BoltSource>(file: &EtcdFile<S>, visit: &mut Visit<'_>) -> Result<(), ImportError> {
    let mut changes = file.changes()?;
    while let Some(entry) = file.reader().next(&mut changes)? {
        let (revision, sub, is_tombstone) = place_of(&entry.key, "key")?;
        visit(&entry, (revision, sub), is_tombstone)?;
    }
    Ok(())
}
