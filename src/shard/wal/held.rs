//! The held log: entries that a checkpoint covers and that other members may still need.
//!
//! ```text
//!    released   |  on disk, not indexed  |      indexed      |  needed by this member's next start
//! --------------+------------------------+-------------------+----------------------------------->
//!          held after                 oldest            checkpoint
//! ```
//!
//! A start reads only the log after its checkpoint. If a member needs older entries, the index
//! grows backwards, one segment at a time. Each frame names the checksum of its predecessor, so the
//! index never takes a replaced entry for a live one.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::chain::ChainPoint;
use super::disk::{LogSpan, SegmentId};
use super::frame::{self, FrameAddress, FrameKind, Glance, VerifiedHeader};
use super::scan::SegmentState;
use crate::base::block::BLOCK_BYTES;
use crate::base::log::Entry;
use crate::base::{RaftIndex, Term};

/// Bytes that one read of entries covers, unless a single entry is larger.
const READ_BYTES_MAX: u64 = 1 << 20;

/// Which part of the log stays on disk after a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// No member needs the entries up to this one.
    pub after: RaftIndex,
    /// Above so many bytes the oldest segments are released in any case.
    pub bytes_max: u64,
    /// The disk is full, so released segments are deleted and not kept as spares.
    pub frees_space: bool,
}

/// Where the frame of an entry lies. The index has one for each entry, so it is small.
#[derive(Clone, Copy, Debug)]
pub(super) struct FramePlace {
    term: Term,
    segment: u64,
    block: u32,
    blocks: u16,
    lane: u16,
}

impl FramePlace {
    pub(super) fn new(term: Term, segment: SegmentId, offset: u64, len: u64) -> FramePlace {
        let blocks = |bytes: u64| bytes / BLOCK_BYTES as u64;
        FramePlace {
            term,
            segment: segment.sequence,
            block: u32::try_from(blocks(offset)).expect("a segment has fewer than 2^32 blocks"),
            blocks: u16::try_from(blocks(len)).expect("a frame has fewer than 2^16 blocks"),
            lane: segment.lane,
        }
    }

    fn span(self) -> LogSpan {
        let bytes = |blocks: u64| blocks * BLOCK_BYTES as u64;
        let segment = SegmentId { lane: self.lane, sequence: self.segment };
        LogSpan { segment, offset: bytes(self.block.into()), len: bytes(self.blocks.into()) }
    }
}

/// The search for the frames before the oldest indexed one.
#[derive(Debug)]
struct BackwardScan {
    /// Checksum of the frame that comes next.
    wanted: u32,
    /// Segments that are not read yet, the newest last.
    segments: Vec<SegmentState>,
    /// Frames that were read, by index and checksum, with term and checksum of their predecessors.
    found: BTreeMap<(RaftIndex, u32), (FramePlace, Term, u32)>,
}

/// Finds the frame of each entry, held or live.
#[derive(Debug)]
pub struct FrameIndex {
    data_dir: u128,
    /// The entry before the first indexed one.
    oldest: (RaftIndex, Term),
    places: VecDeque<FramePlace>,
    scan: Option<BackwardScan>,
}

impl FrameIndex {
    /// The index of the entries after `base`. `lanes` has the segments that a start found.
    pub(super) fn new(
        data_dir: u128,
        base: ChainPoint,
        places: &[FramePlace],
        lanes: &BTreeMap<u16, Vec<SegmentState>>,
    ) -> FrameIndex {
        let mut segments = Vec::new();
        for lane in lanes.values() {
            let older = lane.iter().take_while(|one| one.newest < base.sequence).count();
            segments.extend(lane.iter().take(older + 1).filter(|one| one.newest > 0));
        }
        segments.sort_by_key(|one: &SegmentState| one.newest);
        let scan = BackwardScan { wanted: base.checksum, segments, found: BTreeMap::new() };
        let (oldest, places) = ((base.index, base.term), places.iter().copied().collect());
        let mut index = FrameIndex { data_dir, oldest, places, scan: Some(scan) };
        index.end_futile_scan();
        index
    }

    /// Notes an entry's frame, and forgets the frames at and after its index.
    pub(super) fn put(&mut self, index: RaftIndex, place: FramePlace) {
        self.places.truncate(self.slot(index).expect("no held entry is replaced"));
        self.places.push_back(place);
    }

    /// Forgets the frames up to this entry.
    pub(super) fn forget(&mut self, upto: RaftIndex) {
        if upto >= self.oldest.0 {
            self.scan = None;
        }
        while self.oldest.0 < upto
            && let Some(place) = self.places.pop_front()
        {
            self.oldest = (self.oldest.0.next(), place.term);
        }
        if self.places.len() < self.places.capacity() / 4 {
            self.places.shrink_to(1 << 16);
        }
    }

    /// Entries after this one can be read.
    #[must_use]
    pub fn oldest(&self) -> RaftIndex {
        self.oldest.0
    }

    /// The term of the oldest entry or of a later one.
    #[must_use]
    pub fn term(&self, index: RaftIndex) -> Option<Term> {
        if index == self.oldest.0 {
            return Some(self.oldest.1);
        }
        self.place(index).map(|place| place.term)
    }

    /// Bytes of the indexed frames after this entry.
    #[must_use]
    pub fn bytes_after(&self, index: RaftIndex) -> u64 {
        let after = self.places.iter().skip(self.slot(index.next()).unwrap_or(0));
        after.map(|place| place.span().len).sum()
    }

    /// The segment to read for [`FrameIndex::extend`]. `None`: the files have no older entries.
    #[must_use]
    pub fn older_segment(&self) -> Option<LogSpan> {
        let newest = self.scan.as_ref()?.segments.last()?;
        Some(LogSpan { segment: newest.id, offset: 0, len: newest.end })
    }

    /// Whether an extended index could reach back to this entry. A frame takes a block at least.
    #[must_use]
    pub fn may_reach(&self, index: RaftIndex) -> bool {
        let may_begin_before = |one: &SegmentState| {
            one.last_index.0.saturating_sub(one.len / BLOCK_BYTES as u64 + 1) <= index.0
        };
        self.scan.as_ref().is_some_and(|scan| scan.segments.iter().any(may_begin_before))
    }

    /// Indexes the frames in the bytes of the segment that [`FrameIndex::older_segment`] names.
    pub fn extend(&mut self, span: LogSpan, bytes: &[u8]) {
        let Some(scan) = &mut self.scan else { return };
        if scan.segments.pop_if(|newest| newest.id == span.segment).is_none() {
            return;
        }
        for start in (0..bytes.len()).step_by(BLOCK_BYTES) {
            let (segment, offset) = (span.segment, start as u64);
            let address = FrameAddress { data_dir: self.data_dir, segment, offset };
            let Some(found) = header_at(&bytes[start..], &address) else { continue };
            let head = found.head;
            if head.kind == FrameKind::Entry && head.index <= self.oldest.0 {
                let place = FramePlace::new(head.term, segment, offset, found.frame_len());
                let link = (place, head.previous_term, head.previous_checksum);
                scan.found.insert((head.index, found.checksum), link);
            }
        }
        while let Some(before) = self.oldest.0.0.checked_sub(1)
            && let Some((place, term, checksum)) = scan.found.remove(&(self.oldest.0, scan.wanted))
        {
            self.places.push_front(place);
            (self.oldest, scan.wanted) = ((RaftIndex(before), term), checksum);
        }
        scan.found.split_off(&(self.oldest.0.next(), 0));
        self.end_futile_scan();
    }

    /// Ends the scan if no segment can have the next frame: it was released or is damaged, or the
    /// log began after a copy of a store.
    fn end_futile_scan(&mut self) {
        let wanted = self.oldest.0.max(RaftIndex(1));
        self.scan.take_if(|scan| scan.segments.iter().all(|one| one.last_index < wanted));
        self.scan.take_if(|_| self.oldest.0 == RaftIndex(0));
    }

    /// What to read for the entries after `after`, and the last entry that this covers. It covers
    /// at least one entry and none after `upto`. `None`: the first one is not indexed.
    #[must_use]
    pub fn spans(&self, after: RaftIndex, upto: RaftIndex) -> Option<(Vec<LogSpan>, RaftIndex)> {
        let (mut spans, mut last) = (Vec::<LogSpan>::new(), after);
        while last < upto
            && spans.iter().map(|span| span.len).sum::<u64>() < READ_BYTES_MAX
            && let Some(next) = self.place(last.next()).map(FramePlace::span)
        {
            let is_near = |span: &&mut LogSpan| {
                span.segment == next.segment && next.offset < span.offset + READ_BYTES_MAX
            };
            match spans.iter_mut().find(is_near) {
                Some(span) => span.len = next.offset + next.len - span.offset,
                None => spans.push(next),
            }
            last = last.next();
        }
        (last > after).then_some((spans, last))
    }

    /// An entry, out of the bytes that were read for `spans`. `None`: it is released or damaged.
    #[must_use]
    pub fn entry(&self, index: RaftIndex, spans: &[LogSpan], read: &[Bytes]) -> Option<Entry> {
        let place = self.place(index)?;
        let LogSpan { segment, offset, .. } = place.span();
        let covers = |span: &LogSpan| {
            span.segment == segment && (span.offset..span.offset + span.len).contains(&offset)
        };
        let (span, bytes) = spans.iter().zip(read).find(|(span, _)| covers(span))?;
        let start = usize::try_from(offset - span.offset).ok()?;
        let address = FrameAddress { data_dir: self.data_dir, segment, offset };
        let found = header_at(bytes.get(start..)?, &address)?;
        let payload = bytes.get(start + found.len()..)?.get(..found.payload_len)?;
        let chunks = found.chunks(bytes.slice_ref(payload))?;
        let is_it = (found.head.index, found.head.term) == (index, place.term);
        is_it.then_some(Entry { index, term: place.term, chunks })
    }

    fn place(&self, index: RaftIndex) -> Option<FramePlace> {
        self.places.get(self.slot(index)?).copied()
    }

    fn slot(&self, index: RaftIndex) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.oldest.0.0)?.checked_sub(1)?).ok()
    }
}

/// Header and table of the frame at the start of `bytes`, if they are intact.
fn header_at(bytes: &[u8], address: &FrameAddress) -> Option<VerifiedHeader> {
    let Glance::Maybe { preamble_len } = frame::glance(bytes, address) else { return None };
    frame::parse(bytes.get(..preamble_len)?).ok()
}
