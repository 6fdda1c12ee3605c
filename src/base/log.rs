//! Raft's log as plain values: what the orderer makes, the write-ahead log stores and members send.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{RaftIndex, Term};

/// What raft must not forget beside its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: Term,
    /// Whom this member voted for in that term; 0: no vote yet.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: RaftIndex,
}

impl HardState {
    /// Whether a member that stored this has stored `other`'s term and vote as well. The commit
    /// index may be lost: the entries prove it again.
    #[must_use]
    pub fn covers(&self, other: &HardState) -> bool {
        self.term > other.term || self.term == other.term && [0, self.vote].contains(&other.vote)
    }
}

/// Payload: slices, each with its CRC-32C.
pub type Chunks = Vec<(Bytes, u32)>;

/// One raft entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Its place in the raft log.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    /// Descriptor and effects. Empty for a new leader's first entry.
    pub chunks: Chunks,
}

/// Entries on their way to disk, first to last.
pub trait Unwritten {
    /// The next one.
    fn peek(&self) -> Option<&Entry>;
    /// Takes the next one out.
    fn take(&mut self) -> Option<Entry>;
}

impl Unwritten for VecDeque<Entry> {
    fn peek(&self) -> Option<&Entry> {
        self.front()
    }

    fn take(&mut self) -> Option<Entry> {
        self.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_covers_its_term_without_a_vote() {
        let state = |term, vote| HardState { term: Term(term), vote, commit: RaftIndex(0) };
        assert!(state(5, 7).covers(&state(5, 0)));
        assert!(state(6, 0).covers(&state(5, 7)));
        assert!(!state(5, 0).covers(&state(5, 7)));
        assert!(!state(5, 8).covers(&state(5, 7)));
        assert!(!state(4, 7).covers(&state(5, 0)));
    }
}
