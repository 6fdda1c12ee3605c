//! What a data directory has really committed. The simulator follows that by itself, so that it
//! judges forks without the digests of the server.

use std::collections::BTreeMap;

use crate::base::audit::hash_numbers;
use crate::base::batch::Batch;
use crate::base::{MemberId, RaftIndex};

#[derive(Clone, Debug, Default)]
pub(super) struct CommittedHistory {
    /// For each batch, a hash of it and of all before it.
    chain: BTreeMap<RaftIndex, u64>,
    /// The member that has last applied an entry wrongly, here or in the store that this one is a
    /// copy of.
    pub(super) misapplied_by: Option<MemberId>,
}

impl CommittedHistory {
    /// Takes a committed batch. Returns the hash of the history up to it.
    pub(super) fn push(&mut self, batch: &Batch) -> u64 {
        let before = self.chain.range(..batch.index).next_back().map_or(0, |(_, hash)| *hash);
        let sums = batch.effects.iter().map(|placed| u64::from(placed.effect.log().1));
        let own = [batch.index.0, batch.term.0].into_iter().chain(sums);
        let hash = own.fold(before, |hash, number| hash_numbers([hash, number]));
        let known = self.chain.insert(batch.index, hash);
        assert!(known.is_none_or(|known| known == hash), "committed entry {} changes", batch.index);
        hash
    }

    pub(super) fn last_index(&self) -> RaftIndex {
        self.chain.last_key_value().map_or(RaftIndex(0), |(index, _)| *index)
    }

    /// Forgets what a start does not know to be committed.
    pub(super) fn keep_upto(&mut self, index: RaftIndex) {
        self.chain.retain(|kept, _| *kept <= index);
    }

    /// Whether neither history continues the other.
    pub(super) fn has_forked_from(&self, other: &CommittedHistory) -> bool {
        let lacks = |longer: &CommittedHistory, shorter: &CommittedHistory| {
            let last = shorter.chain.last_key_value();
            last.is_some_and(|(index, hash)| longer.chain.get(index) != Some(hash))
        };
        lacks(self, other) && lacks(other, self)
    }
}
