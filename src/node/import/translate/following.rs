//! The translation of a live move: committed entries come while etcd serves. They go into
//! checkpoints, and into a log only from the last checkpoint on.

use std::collections::{BTreeSet, VecDeque};

use super::{Translator, TranslatorMode};
use crate::base::log::HardState;
use crate::base::{LeaseId, RaftIndex, Revision};
use crate::node::Input;
use crate::node::import::{EtcdEntry, EtcdTail, ImportError, take_inputs};
use crate::node::moving::Note;
use crate::node::offline::{OfflineProgress, OfflineShard, OfflineWork};
use crate::shard::mvcc::hash::{HashOf, HashSum};
use crate::shard::reshard::{ReshardOp, Side};
use crate::shard::store::HashList;

/// A translator with time to spare makes a checkpoint after so many bytes. So its last one is
/// short.
const SPARE_CHECKPOINT_BYTES: u64 = 16 << 20;
/// Keys that one step of a hash looks at.
const HASH_SLICE_KEYS: usize = 10_000;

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

    /// Takes the rest of the log of an etcd that has stopped.
    pub fn end(&mut self, tail: EtcdTail) {
        assert!(self.mode == TranslatorMode::Prepared, "a move ends after its last checkpoint");
        (self.mode, self.note) = (TranslatorMode::Ending, None);
        self.push(tail.entries, tail.hard_state);
    }

    /// The note at which it has stopped, with the index and the revision there.
    pub fn take_note(&mut self) -> Option<((RaftIndex, Revision), Note)> {
        self.note.take().map(|note| ((self.last.0, self.state.revision), note))
    }

    /// Begins the last checkpoint, and keeps the entries after it. Returns its digest.
    pub fn prepare(&mut self) -> u64 {
        self.mode = TranslatorMode::Prepared;
        self.begin_checkpoint();
        self.digest()
    }

    /// Begins a checkpoint if enough has changed. False if not.
    pub fn use_spare_time(&mut self) -> bool {
        let is_due = self.mode == TranslatorMode::Following
            && self.bytes_since_checkpoint >= SPARE_CHECKPOINT_BYTES;
        if is_due {
            self.begin_checkpoint();
        }
        is_due
    }

    /// Bytes of the entries since the newest checkpoint.
    #[must_use]
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    /// Begins to hash the store as it is now, and to note which leases change.
    pub fn hash(&mut self) -> TranslatedHash<'_> {
        self.changed_leases = Some(BTreeSet::new());
        let any_live = self.shards.iter().any(|shard| shard.store.live_keys() > 0);
        let of = HashOf { revision: self.state.revision, compact: self.state.compact, any_live };
        let lists = self.shards.iter().map(|_| HashList::new(of)).collect();
        TranslatedHash { shards: &mut self.shards, of, lists, listed: 0 }
    }

    /// A lease that only etcd or only the translation has. etcd has listed its own after `hash`,
    /// and before the last entry that is translated.
    pub fn odd_lease(&mut self, of_etcd: &BTreeSet<LeaseId>) -> Option<LeaseId> {
        let changed = self.changed_leases.take().unwrap_or_default();
        self.state.leases.symmetric_difference(of_etcd).copied().find(|id| !changed.contains(id))
    }
}

/// HashKV of a translated store, in the making.
#[derive(Debug)]
pub struct TranslatedHash<'t> {
    shards: &'t mut [OfflineShard],
    of: HashOf,
    lists: Vec<HashList>,
    /// Shards whose lists are complete.
    listed: usize,
}

impl TranslatedHash<'_> {
    /// What was hashed, and the hash.
    #[must_use]
    pub fn finish(self) -> (HashOf, u32) {
        let mut sum = HashSum::new(self.lists.into_iter().map(HashList::finish).collect());
        (self.of, sum.step(usize::MAX).expect("all versions are summed"))
    }
}

impl OfflineWork for TranslatedHash<'_> {
    type Failed = ImportError;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, ImportError> {
        let more = take_inputs(self.shards, inputs, out)?;
        if more || self.shards.iter().any(OfflineShard::is_busy) {
            return Ok(more);
        }
        if let Some(shard) = self.shards.get_mut(self.listed) {
            match self.lists[self.listed].step(&shard.store, HASH_SLICE_KEYS) {
                Ok(is_complete) => self.listed += usize::from(is_complete),
                Err(stop) => shard.request(stop, out).map_err(ImportError::Store)?,
            }
        }
        Ok(true)
    }

    fn is_done(&self) -> bool {
        self.listed == self.lists.len() && !self.shards.iter().any(OfflineShard::is_busy)
    }

    fn progress(&self) -> OfflineProgress {
        OfflineProgress { bytes: 0, bytes_total: None }
    }
}
