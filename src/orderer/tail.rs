//! The log's tail: every entry that this member has not applied yet, and those before that other
//! members may lack. No other part of the orderer keeps entries, so one that is replaced is gone.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{LogPoint, Prepared};
use crate::base::batch::Placed;
use crate::base::log::{Entry, Unwritten};
use crate::base::{RaftIndex, Revision, Term};

/// Memory of an entry besides its chunks: its slot, twice since the queue doubles as it grows, and
/// the headers of its allocations.
const ENTRY_COST_BYTES: usize = 2 * size_of::<TailEntry>() + 64;
/// Memory of a chunk besides its bytes: its handle, and the header of its allocation.
const CHUNK_COST_BYTES: usize = size_of::<(Bytes, u32)>() + 64;
/// Old entries stay while the tail has less than one part in so many of its size.
const EXPIRED_SHARE: usize = 16;

/// What an entry means once it is committed.
#[derive(Debug, Default)]
pub(super) enum EntryBody {
    /// A new leader's first entry, or one whose term is not its batch's: no effect.
    #[default]
    Void,
    /// Effects from revision to revision; `more`: the operation continues in the next entry.
    Effects { before: Revision, last: Revision, more: bool, effects: Vec<Placed> },
}

/// Answers that wait for an entry, on the member that made it.
#[derive(Debug, Default)]
pub(super) struct EntryAnswers {
    /// To the operations in the entry.
    pub(super) written: Vec<Prepared>,
    /// To calls that changed nothing and read what the entry or one before it writes.
    pub(super) unchanged: Vec<Prepared>,
    /// Room in the queue that the operations take.
    pub(super) credit: usize,
}

/// An entry of the tail.
#[derive(Debug, Default)]
pub(super) struct TailEntry {
    /// Its payload is taken out when it goes to disk, unless other members may ask for it.
    pub(super) entry: Entry,
    /// What raft holds of it: the descriptor.
    pub(super) descriptor: Bytes,
    /// The tail sets it.
    pub(super) point: LogPoint,
    pub(super) body: EntryBody,
    pub(super) answers: EntryAnswers,
}

/// The tail.
#[derive(Debug)]
pub(super) struct Tail {
    /// The entry before the first one.
    base: LogPoint,
    entries: VecDeque<TailEntry>,
    /// The first entry that was not handed to the disk.
    unwritten: RaftIndex,
    /// Bytes of payload that are kept for other members; 0 for a lone one.
    kept_bytes_max: usize,
    kept_bytes: usize,
    unsendable: RaftIndex,
    applied: RaftIndex,
    /// Entries up to this one are so old that only a few of them are kept.
    expired: RaftIndex,
}

impl Tail {
    /// A tail of entries that are on disk, and have their digests.
    pub(super) fn new(base: LogPoint, entries: VecDeque<TailEntry>, kept_bytes_max: usize) -> Tail {
        let first = entries.front().map_or(base.index.next(), |first| first.entry.index);
        assert_eq!(
            first,
            base.index.next(),
            "a log that begins elsewhere than its checkpoint ends"
        );
        let unwritten = RaftIndex(base.index.0 + entries.len() as u64 + 1);
        let mut tail = Tail {
            base,
            entries,
            unwritten,
            kept_bytes_max,
            kept_bytes: 0,
            unsendable: base.index,
            applied: base.index,
            expired: base.index,
        };
        tail.kept_bytes = tail.entries.iter().map(|logged| tail.weigh(logged)).sum();
        tail
    }

    /// Index and term of the last entry; the base if there is none.
    pub(super) fn last(&self) -> (RaftIndex, Term) {
        self.entries.back().map_or(self.base(), |last| (last.entry.index, last.entry.term))
    }

    /// Index and term of the entry before the first one.
    pub(super) fn base(&self) -> (RaftIndex, Term) {
        (self.base.index, self.base.term)
    }

    /// An entry, or the base.
    pub(super) fn point(&self, index: RaftIndex) -> Option<LogPoint> {
        if index == self.base.index {
            return Some(self.base);
        }
        self.get(index).map(|logged| logged.point)
    }

    /// The term of an entry, or of the base.
    pub(super) fn term(&self, index: RaftIndex) -> Option<Term> {
        self.point(index).map(|point| point.term)
    }

    pub(super) fn get(&self, index: RaftIndex) -> Option<&TailEntry> {
        self.entries.get(self.slot(index)?)
    }

    pub(super) fn get_mut(&mut self, index: RaftIndex) -> Option<&mut TailEntry> {
        let slot = self.slot(index)?;
        self.entries.get_mut(slot)
    }

    /// Entries after an index, oldest first.
    pub(super) fn after(&mut self, index: RaftIndex) -> impl Iterator<Item = &mut TailEntry> {
        let from = self.slot(index.next()).unwrap_or(0).min(self.entries.len());
        self.entries.range_mut(from..)
    }

    /// Adds an entry. Whatever stood at its index or after it comes back: it is replaced.
    pub(super) fn append(&mut self, mut logged: TailEntry) -> Vec<TailEntry> {
        let replaced = self.truncate_from(logged.entry.index);
        assert_eq!(logged.entry.index, self.last().0.next(), "raft handed out entries with a gap");
        assert!(logged.entry.term >= self.last().1, "an entry follows one of a later term");
        let last = self.entries.back().map_or(self.base, |logged| logged.point);
        logged.point = last.then(&logged.entry);
        self.kept_bytes += self.weigh(&logged);
        self.entries.push_back(logged);
        replaced
    }

    fn truncate_from(&mut self, index: RaftIndex) -> Vec<TailEntry> {
        if index > self.last().0 {
            return Vec::new();
        }
        let slot = self.slot(index).expect("raft replaces no entry that is applied");
        let replaced: Vec<TailEntry> = self.entries.drain(slot..).collect();
        self.kept_bytes -= replaced.iter().map(|logged| self.weigh(logged)).sum::<usize>();
        self.unwritten = self.unwritten.min(index);
        replaced
    }

    /// Entries up to this one are applied. They go, but for those that other members may lack.
    pub(super) fn release(&mut self, applied: RaftIndex) {
        assert!(applied <= self.last().0, "entry {applied} is applied but not in the log");
        self.applied = applied;
        while let Some(first) = self.entries.front() {
            let share = if first.entry.index <= self.expired { EXPIRED_SHARE } else { 1 };
            let is_kept = self.kept_bytes_max > 0 && self.kept_bytes <= self.kept_bytes_max / share;
            if is_kept || first.entry.index > applied || first.entry.index >= self.unwritten {
                return;
            }
            self.kept_bytes -= self.weigh(first);
            self.base = first.point;
            self.entries.pop_front();
        }
    }

    /// Entries up to this one are old. A member that still lacks them gets them from the files.
    pub(super) fn expire(&mut self, upto: RaftIndex) {
        self.expired = upto;
        self.release(self.applied);
    }

    /// Changes how many bytes are kept for other members, if any are.
    pub(super) fn resize(&mut self, bytes_max: usize) {
        if self.kept_bytes_max > 0 {
            self.kept_bytes_max = bytes_max.max(1);
            self.release(self.applied);
        }
    }

    /// Bytes of the entries, if any are kept for other members.
    pub(super) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// How many bytes are kept for other members from here on. Entries that came while there were
    /// none may lack their payload, and are not sent.
    pub(super) fn keep(&mut self, bytes_max: usize) {
        if self.kept_bytes_max == 0 && bytes_max > 0 {
            self.unsendable = self.last().0;
        }
        self.kept_bytes_max = bytes_max;
        self.kept_bytes = self.entries.iter().map(|logged| self.weigh(logged)).sum();
    }

    /// The last entry that cannot be sent to other members.
    pub(super) fn unsendable(&self) -> RaftIndex {
        self.unsendable.max(self.base.index)
    }

    /// Bytes beyond those that are kept for other members: entries that wait for the disk or for
    /// their commit.
    pub(super) fn excess_bytes(&self) -> usize {
        self.kept_bytes.saturating_sub(self.kept_bytes_max)
    }

    /// Whether an entry was handed to the disk.
    pub(super) fn is_written(&self, index: RaftIndex) -> bool {
        index < self.unwritten
    }

    /// Bytes that an entry takes of what is kept for others.
    fn weigh(&self, logged: &TailEntry) -> usize {
        if self.kept_bytes_max == 0 {
            return 0;
        }
        let chunks = logged.entry.chunks.iter().map(|(bytes, _)| bytes.len() + CHUNK_COST_BYTES);
        ENTRY_COST_BYTES + chunks.sum::<usize>()
    }

    fn slot(&self, index: RaftIndex) -> Option<usize> {
        let ahead = index.0.checked_sub(self.base.index.0)?.checked_sub(1)?;
        usize::try_from(ahead).ok()
    }
}

impl Unwritten for Tail {
    fn peek(&self) -> Option<&Entry> {
        self.get(self.unwritten).map(|logged| &logged.entry)
    }

    fn take(&mut self) -> Option<Entry> {
        let is_kept = self.kept_bytes_max > 0;
        let logged = self.get_mut(self.unwritten)?;
        let entry = if is_kept {
            logged.entry.clone()
        } else {
            let Entry { index, term, chunks } = &mut logged.entry;
            Entry { index: *index, term: *term, chunks: std::mem::take(chunks) }
        };
        self.unwritten = self.unwritten.next();
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(index: u64, term: u64) -> TailEntry {
        let chunks = vec![(Bytes::from_static(b"12345678"), 0)];
        let entry = Entry { index: RaftIndex(index), term: Term(term), chunks };
        TailEntry { entry, ..TailEntry::default() }
    }

    fn written(tail: &mut Tail) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| tail.take()).map(|entry| (entry.index.0, entry.term.0)).collect()
    }

    #[test]
    fn a_replaced_entry_is_written_again() {
        let mut tail =
            Tail::new(LogPoint::unknown(RaftIndex(4), Term(1)), VecDeque::new(), 1 << 20);
        for index in 5..=8 {
            assert!(tail.append(logged(index, 1)).is_empty());
        }
        assert_eq!(written(&mut tail), [(5, 1), (6, 1), (7, 1), (8, 1)]);
        let replaced = tail.append(logged(7, 2));
        let replaced: Vec<u64> = replaced.iter().map(|logged| logged.entry.index.0).collect();
        assert_eq!((replaced, tail.last()), (vec![7, 8], (RaftIndex(7), Term(2))));
        assert!(tail.is_written(RaftIndex(6)) && !tail.is_written(RaftIndex(7)));
        assert_eq!(written(&mut tail), [(7, 2)]);
        assert_eq!(tail.term(RaftIndex(4)), Some(Term(1)));
        assert_eq!((tail.term(RaftIndex(3)), tail.term(RaftIndex(8))), (None, None));
    }

    #[test]
    fn applied_entries_stay_while_others_may_lack_them() {
        let two = 2 * (ENTRY_COST_BYTES + CHUNK_COST_BYTES + 8);
        let mut alone = Tail::new(LogPoint::default(), VecDeque::new(), 0);
        let mut one_of_three = Tail::new(LogPoint::default(), VecDeque::new(), two);
        for tail in [&mut alone, &mut one_of_three] {
            (1..=5).for_each(|index| drop(tail.append(logged(index, 1))));
            assert_eq!(written(tail).len(), 5);
            tail.release(RaftIndex(4));
        }
        assert_eq!(alone.base().0, RaftIndex(4));
        assert_eq!(one_of_three.base().0, RaftIndex(3), "two entries fit, with all that they cost");
        assert!(one_of_three.get(RaftIndex(4)).is_some_and(|four| !four.entry.chunks.is_empty()));
    }

    #[test]
    fn few_old_entries_stay_and_all_that_are_not_applied() {
        let two = 2 * (ENTRY_COST_BYTES + CHUNK_COST_BYTES + 8);
        let mut tail = Tail::new(LogPoint::default(), VecDeque::new(), EXPIRED_SHARE * two);
        (1..=20).for_each(|index| drop(tail.append(logged(index, 1))));
        assert_eq!(written(&mut tail).len(), 20);
        tail.release(RaftIndex(10));
        let bases = [0, 5, 20].map(|upto| {
            tail.expire(RaftIndex(upto));
            tail.base().0
        });
        assert_eq!(bases, [0, 5, 10].map(RaftIndex));
        tail.release(RaftIndex(20));
        assert_eq!(tail.base().0, RaftIndex(18));
    }

    #[test]
    fn what_was_not_written_stays_though_it_is_applied_elsewhere() {
        let mut tail = Tail::new(LogPoint::default(), VecDeque::new(), 0);
        (1..=2).for_each(|index| drop(tail.append(logged(index, 1))));
        assert!(tail.take().is_some());
        tail.release(RaftIndex(2));
        assert_eq!(tail.base().0, RaftIndex(1));
    }
}
