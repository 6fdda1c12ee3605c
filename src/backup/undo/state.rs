//! The selected keys at one moment. Their values wait in a scratch file.

use std::collections::BTreeMap;
use std::io::Write as _;

use super::KeySelection;
use crate::backup::restore::Restoration;
use crate::backup::{ArchiveError, Scratch, ScratchFile};
use crate::base::record::Record;

/// A key as it was.
#[derive(Clone, Copy, Debug)]
pub(super) struct ArchivedKey {
    pub(super) create_revision: i64,
    pub(super) version: i64,
    pub(super) has_lease: bool,
    /// The offset and the length of its value.
    place: (u64, usize),
}

/// The selected keys, and all namespaces.
pub struct SelectedState {
    pub(super) selection: KeySelection,
    pub(super) keys: BTreeMap<Vec<u8>, ArchivedKey>,
    values: Box<dyn ScratchFile>,
    bytes: u64,
}

impl SelectedState {
    pub(super) fn new(
        selection: KeySelection,
        scratch: &dyn Scratch,
    ) -> Result<SelectedState, String> {
        Ok(SelectedState { selection, keys: BTreeMap::new(), values: scratch.file(0)?, bytes: 0 })
    }

    /// Reads the base and the changes once.
    ///
    /// # Errors
    /// Those of the archive and of the scratch file.
    pub fn read(
        selection: KeySelection,
        restoration: &Restoration<'_>,
        scratch: &dyn Scratch,
    ) -> Result<SelectedState, ArchiveError> {
        let mut state = SelectedState::new(selection, scratch)?;
        restoration.each_record(&mut |record| state.add(record)).map(|()| state)
    }

    pub(super) fn add(&mut self, record: &Record) -> Result<(), String> {
        let (key, value) = (record.key(), record.value());
        if record.is_tombstone() {
            self.keys.remove(key);
        } else if self.selection.has(key) || self.selection.is_namespace(key) {
            self.values.write_all(value).map_err(|why| format!("--scratch-dir: {why}"))?;
            let (create_revision, has_lease) = (record.create.0, record.lease.0 != 0);
            let (version, place) = (record.version, (self.bytes, value.len()));
            let archived = ArchivedKey { create_revision, version, has_lease, place };
            self.keys.insert(key.to_vec(), archived);
            self.bytes += value.len() as u64;
        }
        Ok(())
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// `None`: the key did not exist.
    ///
    /// # Errors
    /// Those of the scratch file.
    pub fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        self.keys
            .get(key)
            .map(|it| self.values.read(it.place.0, it.place.1))
            .transpose()
            .map_err(|why| why.to_string())
    }
}
