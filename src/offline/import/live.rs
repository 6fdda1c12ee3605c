//! The live keys of a file, in the order of keys.
//!
//! The file is sorted by revision. So one pass notes where the newest version of each key is, and
//! each version is read again when its turn comes. Memory holds the keys, but no values.

use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

use bytes::Bytes;

use super::ImportError;
use super::etcd::{EtcdFile, change_of};
use crate::base::record::Record;
use crate::base::{ChangeId, Revision};
use crate::bolt::read::{BoltEntry, BoltSource};
use crate::shard::mvcc::hash::bucket_key;

/// Where a live version is.
#[derive(Debug)]
enum VersionPlace {
    File {
        at: ChangeId,
        offset: u64,
        len: usize,
    },
    /// The whole history is shorter than a page.
    Memory(Arc<Record>),
}

/// The result of the first pass.
#[derive(Debug)]
pub(crate) struct FileIndex {
    /// The file's revision.
    pub(crate) revision: Revision,
    places: BTreeMap<Box<[u8]>, VersionPlace>,
}

impl FileIndex {
    /// Finds the live keys that begin with `prefix`. `told` gets the bytes that were read so far.
    pub(crate) fn of<S: BoltSource>(
        file: &EtcdFile<S>,
        prefix: &[u8],
        told: &mut dyn FnMut(u64),
    ) -> Result<FileIndex, ImportError> {
        let mut revision = file.facts().compact.max(Revision::EMPTY);
        let mut places = BTreeMap::new();
        let mut bytes = 0;
        let mut changes = file.changes()?;
        while let Some(entry) = file.reader().next(&mut changes)? {
            let change = change_of(&entry)?;
            revision = revision.max(change.at.0);
            bytes += change.bytes as u64;
            told(bytes);
            let Some(record) = change.record.filter(|it| it.key().starts_with(prefix)) else {
                continue;
            };
            if record.is_tombstone() {
                places.remove(record.key());
                continue;
            }
            let key = record.key().into();
            let place = match file.reader().value_offset(&changes) {
                Some(offset) => {
                    VersionPlace::File { at: change.at, offset, len: entry.value.len() }
                }
                None => VersionPlace::Memory(record),
            };
            places.insert(key, place);
        }
        Ok(FileIndex { revision, places })
    }
}

/// The second pass.
#[derive(Debug)]
pub(crate) struct FileKeys<S> {
    file: EtcdFile<S>,
    places: btree_map::IntoValues<Box<[u8]>, VersionPlace>,
}

impl<S: BoltSource> FileKeys<S> {
    pub(crate) fn new(file: EtcdFile<S>, index: FileIndex) -> FileKeys<S> {
        FileKeys { file, places: index.places.into_values() }
    }

    /// The newest version of the next key.
    pub(crate) fn next_record(&mut self) -> Result<Option<Arc<Record>>, ImportError> {
        match self.places.next() {
            None => Ok(None),
            Some(VersionPlace::Memory(record)) => Ok(Some(record)),
            Some(VersionPlace::File { at, offset, len }) => {
                let (key, key_len) = bucket_key(at, false);
                let key = Bytes::copy_from_slice(&key[..key_len]);
                let value = self.file.reader().value(offset, len)?;
                Ok(change_of(&BoltEntry { key, value, is_bucket: false })?.record)
            }
        }
    }
}
