//! Reads one lane, frame by frame, from the segment in which what is needed begins to the newest.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::RaftIndex;
use crate::base::block::BLOCK_BYTES;
use crate::base::limits::SEGMENT_BYTES_MAX;
use crate::base::log::Chunks;

use super::disk::{LogPosition, Medium, SegmentId};
use super::frame::{self, FrameAddress, FrameError, FrameHeader, Glance, VerifiedHeader};
use crate::shard::disk::DiskFault;

/// Bytes that recovery reads of a lane at once: a segment of the usual size, since a frame that is
/// cut off at the end is read again.
const WAL_SCAN_BYTES: usize = 16 << 20;
/// The same for the other lanes than the first, which are mostly empty. All lanes are scanned at
/// once, so their reads grow only with the entries that they turn out to hold.
const WAL_SCAN_BYTES_MIN: usize = 512 << 10;
/// Payloads below this are copied out of what recovery reads; longer ones keep it in memory.
const WAL_SCAN_COPY_BYTES: usize = 64 << 10;
/// Damaged frames that recovery remembers to name them. More of them stay without a name.
const WAL_DAMAGE_NAMED_MAX: usize = 1024;

/// A frame whose header and table are intact.
#[derive(Clone, Debug)]
pub(super) struct FoundFrame {
    pub(super) head: FrameHeader,
    pub(super) checksum: u32,
    pub(super) location: LogPosition,
    /// Bytes on disk.
    pub(super) len: u64,
    /// The payload, if it is intact as well. The header's facts hold either way.
    pub(super) chunks: Option<Chunks>,
}

/// What a segment turned out to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentState {
    pub(super) id: SegmentId,
    /// Whole blocks of the file in bytes.
    pub(super) len: u64,
    /// Where the last frame found ends; 0 if there is none. Its length, if it was skipped.
    pub(super) end: u64,
    /// Sequence of the last frame found, which is not above that if it was skipped; 0 if there
    /// is none.
    pub(super) newest: u64,
    /// No live entry in it has a higher index.
    pub(super) last_index: RaftIndex,
}

/// The last place in a lane where a frame begins that is not intact.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaneDamage {
    pub(super) location: LogPosition,
    /// Sequence of the first frame found after it.
    pub(super) next: Option<u64>,
}

/// Why a scan cannot go on.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScanStop {
    Unreadable(LogPosition, DiskFault),
    Version(LogPosition, u16),
}

pub(super) struct LaneScan<'a> {
    medium: &'a dyn Medium,
    data_dir: u128,
    /// Frames up to this sequence are needed no more: their payloads are not looked at.
    covered: u64,
    /// One per file, in order; those before `at` are read.
    pub(super) segments: Vec<SegmentState>,
    at: usize,
    offset: u64,
    newest: u64,
    window: ReadBuffer,
    /// Bytes of the frames found that are not covered, damaged ones included.
    pub(super) uncovered_bytes: u64,
    pub(super) damage: Option<LaneDamage>,
    /// Index, as far as a damaged header can be believed, and place of damaged frames.
    pub(super) damaged: BTreeMap<RaftIndex, LogPosition>,
}

/// Bytes read ahead from one file.
struct ReadBuffer {
    /// So many at once, at least.
    ahead: usize,
    segment: Option<SegmentId>,
    offset: u64,
    bytes: Bytes,
}

/// What stands at the begin of a block.
enum Probed {
    Nothing,
    /// What looks like a frame of this index and is none.
    Damaged(RaftIndex),
    Frame(VerifiedHeader),
}

impl<'a> LaneScan<'a> {
    /// A scan over files of one lane, sorted by sequence.
    pub(super) fn new(
        medium: &'a dyn Medium,
        data_dir: u128,
        covered: u64,
        files: &[(SegmentId, u64)],
    ) -> Result<LaneScan<'a>, ScanStop> {
        let segments = files
            .iter()
            .map(|&(id, len)| {
                let len = len.min(SEGMENT_BYTES_MAX);
                let len = len - len % BLOCK_BYTES as u64;
                SegmentState { id, len, end: 0, newest: 0, last_index: RaftIndex(0) }
            })
            .collect();
        let mut scan = LaneScan {
            medium,
            data_dir,
            covered,
            segments,
            at: 0,
            offset: 0,
            newest: 0,
            window: ReadBuffer::new(BLOCK_BYTES),
            uncovered_bytes: 0,
            damage: None,
            damaged: BTreeMap::new(),
        };
        scan.pass_covered()?;
        let is_first = files.first().is_some_and(|(segment, _)| segment.lane == 0);
        scan.window = ReadBuffer::new(if is_first { WAL_SCAN_BYTES } else { WAL_SCAN_BYTES_MIN });
        Ok(scan)
    }

    /// Passes over the segments all of whose frames are covered: those before one that begins with
    /// a frame which is, or which is the first that is not.
    fn pass_covered(&mut self) -> Result<(), ScanStop> {
        for at in (1..self.segments.len()).rev() {
            let SegmentState { id, len, .. } = self.segments[at];
            let location = LogPosition { segment: id, offset: 0 };
            let Probed::Frame(first) = self.look(location, len)? else { continue };
            let before = first.head.sequence.saturating_sub(1);
            if before <= self.covered {
                self.at = at;
                self.describe_passed(first.head);
                break;
            }
        }
        Ok(())
    }

    /// Bounds what each passed segment holds by the first frame of the next one. `next` is the
    /// first frame that is not passed.
    fn describe_passed(&mut self, mut next: FrameHeader) {
        for at in (0..self.at).rev() {
            let passed = &mut self.segments[at];
            passed.end = passed.len;
            (passed.newest, passed.last_index) =
                (next.sequence.saturating_sub(1).max(1), next.index);
            let (location, len) = (LogPosition { segment: passed.id, offset: 0 }, passed.len);
            // This member does not need these segments, so their damage refuses no start.
            if let Ok(Probed::Frame(first)) = self.look(location, len)
                && first.head.sequence < next.sequence
            {
                next = first.head;
            }
        }
    }

    /// A file that is missing among those that the scan has to read.
    pub(super) fn gap(&self) -> Option<SegmentId> {
        self.segments[self.at..].windows(2).find_map(|pair| {
            let expected = SegmentId { sequence: pair[0].id.sequence + 1, ..pair[0].id };
            (pair[1].id != expected).then_some(expected)
        })
    }

    /// The next frame. After one that is not intact the scan goes on at the next block.
    pub(super) fn next(&mut self) -> Result<Option<FoundFrame>, ScanStop> {
        while let Some(segment) = self.segments.get(self.at).copied() {
            if self.offset >= segment.len {
                self.at += 1;
                self.offset = 0;
                continue;
            }
            let location = LogPosition { segment: segment.id, offset: self.offset };
            self.offset += BLOCK_BYTES as u64;
            let Some(preamble) = self.probe(location, segment.len)? else {
                continue;
            };
            // A lane is written in order, so a frame out of order is not where it was written.
            if preamble.head.sequence <= self.newest {
                self.note_damage(location, preamble.head.index);
                continue;
            }
            let end = location.offset + preamble.frame_len();
            let chunks = match end <= segment.len {
                true if preamble.head.sequence <= self.covered => Some(Chunks::new()),
                true => self.payload(location, segment.len, &preamble)?,
                false => None,
            };
            if chunks.is_some() {
                self.offset = end;
            } else {
                self.name_damage(location, preamble.head.index);
            }
            self.note_found(&preamble.head, location.offset, end.min(segment.len));
            let (len, VerifiedHeader { head, checksum, .. }) = (preamble.frame_len(), preamble);
            return Ok(Some(FoundFrame { head, checksum, location, len, chunks }));
        }
        Ok(None)
    }

    fn note_found(&mut self, head: &FrameHeader, begin: u64, end: u64) {
        let sequence = head.sequence;
        self.newest = sequence;
        let segment = &mut self.segments[self.at];
        segment.newest = sequence;
        segment.last_index = segment.last_index.max(head.index);
        // The payload of a torn frame may hold the remains of frames that end before it does.
        if sequence > self.covered {
            self.uncovered_bytes += end.saturating_sub(begin.max(segment.end));
            let found = self.uncovered_bytes.min(WAL_SCAN_BYTES as u64) as usize;
            self.window.ahead = self.window.ahead.max(found.next_multiple_of(BLOCK_BYTES));
        }
        segment.end = segment.end.max(end);
        if let Some(damage) = &mut self.damage {
            damage.next.get_or_insert(sequence);
        }
    }

    fn note_damage(&mut self, location: LogPosition, index: RaftIndex) {
        self.damage = Some(LaneDamage { location, next: None });
        self.name_damage(location, index);
    }

    fn name_damage(&mut self, location: LogPosition, index: RaftIndex) {
        if self.damaged.len() < WAL_DAMAGE_NAMED_MAX {
            self.damaged.entry(index).or_insert(location);
        }
    }

    /// Header and table at `location`, if a frame of this place begins there.
    fn probe(
        &mut self,
        location: LogPosition,
        file_len: u64,
    ) -> Result<Option<VerifiedHeader>, ScanStop> {
        Ok(match self.look(location, file_len)? {
            Probed::Nothing => None,
            Probed::Frame(preamble) => Some(preamble),
            Probed::Damaged(index) => {
                self.note_damage(location, index);
                None
            }
        })
    }

    fn look(&mut self, location: LogPosition, file_len: u64) -> Result<Probed, ScanStop> {
        let LogPosition { segment, offset } = location;
        let place = FrameAddress { data_dir: self.data_dir, segment, offset };
        let block = self.window.get(self.medium, location, BLOCK_BYTES, file_len)?;
        let preamble_len = match frame::glance(&block, &place) {
            Glance::Nothing => return Ok(Probed::Nothing),
            Glance::Damaged { index } => return Ok(Probed::Damaged(index)),
            Glance::Maybe { preamble_len } => preamble_len,
        };
        let preamble = self.window.get(self.medium, location, preamble_len, file_len)?;
        match frame::parse(&preamble) {
            Ok(preamble) => Ok(Probed::Frame(preamble)),
            Err(FrameError::Version(version)) => Err(ScanStop::Version(location, version)),
            Err(FrameError::Damaged) => {
                let index = preamble.get(48..56).and_then(|bytes| bytes.try_into().ok());
                Ok(Probed::Damaged(RaftIndex(index.map_or(0, u64::from_le_bytes))))
            }
        }
    }

    /// The payload of a frame that ends within its file, if it is intact.
    fn payload(
        &mut self,
        location: LogPosition,
        file_len: u64,
        preamble: &VerifiedHeader,
    ) -> Result<Option<Chunks>, ScanStop> {
        let start = preamble.len();
        let end = start + preamble.payload_len;
        let frame = self.window.get(self.medium, location, end, file_len)?;
        if frame.len() < end {
            return Ok(None);
        }
        // A holder that keeps a short entry must not keep all that was read with it.
        let payload = match preamble.payload_len < WAL_SCAN_COPY_BYTES {
            true => Bytes::copy_from_slice(&frame[start..]),
            false => frame.slice(start..),
        };
        Ok(preamble.chunks(payload))
    }
}

impl ReadBuffer {
    fn new(ahead: usize) -> ReadBuffer {
        ReadBuffer { ahead, segment: None, offset: 0, bytes: Bytes::new() }
    }

    /// So many bytes from a block's begin on, fewer only at the file's end.
    fn get(
        &mut self,
        medium: &dyn Medium,
        at: LogPosition,
        len: usize,
        file_len: u64,
    ) -> Result<Bytes, ScanStop> {
        let end = (at.offset + len as u64).min(file_len);
        let is_here = self.segment == Some(at.segment)
            && at.offset >= self.offset
            && end <= self.offset + self.bytes.len() as u64;
        if !is_here {
            let wanted = len.next_multiple_of(BLOCK_BYTES).max(self.ahead) as u64;
            let wanted = wanted.min(file_len.saturating_sub(at.offset)) as usize;
            // Freed first, so that the read can use the same memory.
            (self.segment, self.bytes) = (None, Bytes::new());
            let read = medium.read(at.segment, at.offset, wanted);
            self.bytes = read.map_err(|fault| ScanStop::Unreadable(at, fault))?;
            self.bytes.truncate(wanted);
            (self.segment, self.offset) = (Some(at.segment), at.offset);
        }
        let start = (at.offset - self.offset) as usize;
        Ok(self.bytes.slice(start..(start + len).min(self.bytes.len())))
    }
}
