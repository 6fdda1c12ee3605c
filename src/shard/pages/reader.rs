//! Reads under way: requested pages, equal ones once, and pages that are read to be checked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::base::limits::{PAGE_READS_IN_FLIGHT_MAX, PAGE_WISHES_MAX};
use crate::shard::disk::{Token, TokenCounter};

use super::cache::PageAccess;
use super::disk::{PageAction, PageOp};
use super::extent::PageRef;

/// Bytes of the pages in flight, expanded. With more, a further large page waits.
const READ_BYTES_IN_FLIGHT_MAX: u64 = 8 << 20;
/// A page up to this size passes the large ones that wait.
const SMALL_PAGE_BYTES: u32 = 1 << 20;

/// Why a page is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A request waits for it.
    Wish,
    /// A request will probably come to it.
    Ahead,
    /// A scan waits for it, and does not come back to it.
    Borrow,
    /// To see whether it is intact; it does not enter the cache.
    Check,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PageRead {
    pub(super) at: PageRef,
    pub(super) purpose: ReadPurpose,
    /// That of the first reader that asked for it.
    pub(super) access: PageAccess,
    /// It goes past the kernel's cache.
    pub(super) is_direct: bool,
    /// Its extent became free meanwhile: what was read may be anything.
    pub(super) is_void: bool,
}

impl PageRead {
    /// A check has to see what the disk holds, and what is borrowed must fill no cache.
    fn new(at: PageRef, purpose: ReadPurpose, access: PageAccess) -> PageRead {
        let is_direct = matches!(purpose, ReadPurpose::Borrow | ReadPurpose::Check);
        PageRead { at, purpose, access, is_direct, is_void: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct PageReader {
    waiting: VecDeque<PageRead>,
    in_flight: BTreeMap<Token, PageRead>,
    /// Wishes that wait or are in flight.
    wished: BTreeSet<PageRef>,
    is_checking: bool,
}

impl PageReader {
    /// Asks for a page. False: too many are asked for; again when a read has ended.
    pub(super) fn request_page(
        &mut self,
        at: PageRef,
        purpose: ReadPurpose,
        access: PageAccess,
    ) -> bool {
        if self.wished.contains(&at) {
            if purpose != ReadPurpose::Ahead {
                self.promote(at);
            }
            return true;
        }
        if self.wished.len() >= PAGE_WISHES_MAX {
            return false;
        }
        self.wished.insert(at);
        self.enqueue(PageRead::new(at, purpose, access));
        true
    }

    /// Repeats a read that has just ended, past the kernel's cache.
    pub(super) fn repeat_directly(&mut self, read: PageRead) {
        self.wished.insert(read.at);
        self.enqueue(PageRead { is_direct: true, ..read });
    }

    /// Pages that are read ahead go last.
    fn enqueue(&mut self, read: PageRead) {
        let is_ahead = read.purpose == ReadPurpose::Ahead;
        let place = if is_ahead { self.waiting.len() } else { self.urgent() };
        self.waiting.insert(place, read);
    }

    /// How many reads wait before those pages.
    fn urgent(&self) -> usize {
        self.waiting.partition_point(|read| read.purpose != ReadPurpose::Ahead)
    }

    /// A request has come to a page that may still wait among those that are read ahead.
    fn promote(&mut self, at: PageRef) {
        let urgent = self.urgent();
        if let Some(place) = self.waiting.range(urgent..).position(|read| read.at == at)
            && let Some(read) = self.waiting.remove(urgent + place)
        {
            self.enqueue(PageRead { purpose: ReadPurpose::Wish, ..read });
        }
    }

    pub(super) fn check(&mut self, at: PageRef) {
        assert!(!self.is_checking, "pages are checked one at a time");
        self.is_checking = true;
        self.enqueue(PageRead::new(at, ReadPurpose::Check, PageAccess::Scan));
    }

    pub(super) fn is_checking(&self) -> bool {
        self.is_checking
    }

    pub(super) fn submit_pending(&mut self, tokens: &mut TokenCounter, out: &mut Vec<PageOp>) {
        while self.in_flight.len() < PAGE_READS_IN_FLIGHT_MAX {
            let Some(reading) = self.take_next() else { return };
            let token = tokens.take();
            self.in_flight.insert(token, reading);
            let (extent, is_direct) = (reading.at.extent(), reading.is_direct);
            out.push(PageOp { token, action: PageAction::Read { extent, is_direct } });
        }
    }

    fn take_next(&mut self) -> Option<PageRead> {
        let is_small = |read: &PageRead| read.at.logical <= SMALL_PAGE_BYTES;
        let bytes = self.in_flight.values().map(|read| u64::from(read.at.logical));
        if is_small(self.waiting.front()?) || bytes.sum::<u64>() < READ_BYTES_IN_FLIGHT_MAX {
            return self.waiting.pop_front();
        }
        self.waiting.remove(self.waiting.iter().position(is_small)?)
    }

    /// The page of a read under way, if it is read ahead.
    pub(super) fn page_ahead(&self, token: Token) -> Option<PageRef> {
        let read = self.in_flight.get(&token)?;
        (read.purpose == ReadPurpose::Ahead && !read.is_void).then_some(read.at)
    }

    /// Takes the read that ended.
    pub(super) fn take(&mut self, token: Token) -> Option<PageRead> {
        let reading = self.in_flight.remove(&token)?;
        self.ended(&mut { reading });
        Some(reading)
    }

    /// The extents that begin at these units are free: reads of them come to nothing.
    pub(super) fn forget(&mut self, units: &BTreeSet<u32>) {
        for mut reading in std::mem::take(&mut self.waiting) {
            if units.contains(&reading.at.unit) {
                self.ended(&mut reading);
            } else {
                self.waiting.push_back(reading);
            }
        }
        let mut in_flight = std::mem::take(&mut self.in_flight);
        for reading in in_flight.values_mut().filter(|reading| units.contains(&reading.at.unit)) {
            self.ended(reading);
        }
        self.in_flight = in_flight;
    }

    /// No read waits for it any more. What it still brings is void.
    fn ended(&mut self, reading: &mut PageRead) {
        if std::mem::replace(&mut reading.is_void, true) {
            return;
        }
        match reading.purpose {
            ReadPurpose::Wish | ReadPurpose::Ahead | ReadPurpose::Borrow => {
                self.wished.remove(&reading.at);
            }
            ReadPurpose::Check => self.is_checking = false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_read_one_at_a_time_and_small_ones_pass_them() {
        let (mut reader, mut tokens) = (PageReader::default(), TokenCounter::default());
        for (unit, logical) in (4..).zip([10 << 20, 10 << 20, 10 << 20, 100]) {
            let at = PageRef { unit, units: 1, stored: 100, logical, checksum: unit };
            reader.request_page(at, ReadPurpose::Wish, PageAccess::Point);
        }
        for expected in [&[4, 7][..], &[5], &[6]] {
            let mut ops = Vec::new();
            reader.submit_pending(&mut tokens, &mut ops);
            let read = ops.iter().map(|op| reader.take(op.token).expect("a read").at.unit);
            assert_eq!(Vec::from_iter(read), expected);
        }
    }
}
