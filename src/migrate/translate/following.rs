//! The translation of a live move: committed entries come while etcd serves. They go into
//! checkpoints, and into a log only from the last checkpoint on.

use super::{TranslateError, Translator, TranslatorMode};
use crate::base::log::HardState;
use crate::base::{RaftIndex, Revision};
use crate::migrate::note::Note;
use crate::offline::import::{EtcdEntry, EtcdTail};
use crate::offline::store::OfflineShard;

/// A translator with time to spare makes a checkpoint after so many bytes. So its last one is
/// short.
const SPARE_CHECKPOINT_BYTES: u64 = 16 << 20;

impl Translator {
    /// Keeps no entries from now on, and stops at each note.
    pub fn follow(&mut self) {
        self.mode = TranslatorMode::Following;
        self.log.entries = Vec::new();
    }

    /// Takes committed entries.
    pub fn push(&mut self, entries: Vec<EtcdEntry>, hard_state: HardState) {
        self.untranslated.extend(entries);
        self.log.hard_state = hard_state;
    }

    /// Whether all entries that it was given are translated.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.untranslated.is_empty()
    }

    /// Whether the last checkpoint is durable.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.mode == TranslatorMode::Prepared && !self.is_checkpoint_due && !self.has_checkpoint()
    }

    /// A request that it has taken for refused, although that is not proven.
    pub fn take_doubt(&mut self) -> Option<String> {
        self.new_doubt.take()
    }

    /// Takes the rest of the log of an etcd that has stopped.
    ///
    /// # Errors
    /// An entry is in doubt, and no etcd can be asked any more.
    pub fn end(&mut self, tail: EtcdTail) -> Result<(), TranslateError> {
        if let Some(doubt) = self.doubts.first() {
            let (index, what) = (doubt.index, doubt.text.clone());
            return Err(TranslateError::Untranslatable { index, what });
        }
        assert!(self.mode == TranslatorMode::Prepared, "a move ends after its last checkpoint");
        (self.mode, self.note) = (TranslatorMode::Ending, None);
        self.push(tail.entries, tail.hard_state);
        Ok(())
    }

    /// The note at which it has stopped, with the index and the revision there.
    pub(in crate::migrate) fn take_note(&mut self) -> Option<((RaftIndex, Revision), Note)> {
        self.note.take().map(|note| ((self.last.0, self.state.revision), note))
    }

    /// Begins the last checkpoint, and keeps the entries after it. Returns its index and digest.
    pub fn prepare(&mut self) -> (RaftIndex, u64) {
        (self.mode, self.is_checkpoint_due) = (TranslatorMode::Prepared, true);
        (self.last.0, self.digest())
    }

    /// Begins a checkpoint if enough has changed.
    pub fn use_spare_time(&mut self) {
        self.is_checkpoint_due |= self.mode == TranslatorMode::Following
            && self.bytes_since_checkpoint >= SPARE_CHECKPOINT_BYTES
            && !self.has_checkpoint();
    }

    /// Whether it waits for the disk.
    #[must_use]
    pub fn has_operations(&self) -> bool {
        self.shards.iter().any(OfflineShard::has_operations)
    }

    /// Bytes of the entries since the newest checkpoint.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }
}
