//! One lane: its segment files in order, the one being written, those made ready ahead, and
//! its writes in flight.
//!
//! A lane's segment numbers are contiguous, so that a missing file is noticed: files are added
//! at the upper end and taken away at the lower, one operation on names at a time.
//!
//! ```text
//!   full, oldest first          current    ready      being prepared
//!   [released] [released] [..]  [..->  ]   [zeros]    [zeros..]
//!       |                                                 ^
//!       +-------------------- recycled -------------------+
//! ```
//!
//! For a frame that is larger than a segment, the last ready segment is made again, large enough.
//! Such a segment is deleted when it is released, and never recycled.

use std::collections::VecDeque;

use crate::base::RaftIndex;
use crate::base::block::{BLOCK_BYTES, Blocks};

use super::disk::{LogAction, LogFault, LogOp, SegmentId};
use super::frame::USUAL_FRAME_BYTES_MAX;
use super::scan::SegmentState;
use crate::base::log::HardState;
use crate::shard::disk::{DiskFault, Token, TokenCounter};

/// Segments kept zero-filled ahead per lane.
const SEGMENTS_AHEAD: usize = 1;
/// Zeros written at once to a segment in preparation, so that frames can go between.
const WAL_ZERO_SLICE_BYTES: u64 = 1 << 20;
/// Bytes of a lane's writes on average from which on a segment's zeros are promised by the
/// filesystem, not written: they would take as much of the disk as the log itself.
const WAL_LONG_WRITE_BYTES: u64 = 256 << 10;

/// A segment for one large frame has room for small frames after it: this part of a usual segment.
const LARGE_SEGMENT_SLACK_SHARE: u64 = 16;

/// Up to where the log needs no frame any more.
#[derive(Clone, Copy, Debug)]
pub(super) struct Released {
    /// Sequence of the frame that the chain's base stands for: all sealed up to it is covered.
    pub(super) base: u64,
    /// Sequence of the newest frame that is durable: it holds the newest hard state.
    pub(super) newest_durable: u64,
    /// Segments with entries after this one are held for other members.
    pub(super) held_after: RaftIndex,
    /// Released segments that are kept to be used again.
    pub(super) spare_max: usize,
}

#[derive(Debug)]
struct Full {
    sequence: u64,
    len: u64,
    /// Sequence of its last frame.
    newest: u64,
    /// No live entry in it has a higher index.
    last_index: RaftIndex,
}

#[derive(Debug)]
struct Current {
    sequence: u64,
    len: u64,
    /// Where the next frame goes.
    offset: u64,
    newest: u64,
    last_index: RaftIndex,
}

/// A segment without frames that can be written to.
#[derive(Clone, Copy, Debug)]
struct Ready {
    sequence: u64,
    len: u64,
}

/// What is done to the lane's files beside writing frames.
#[derive(Clone, Copy, Debug)]
enum SegmentWork {
    Create,
    Zero {
        from: u64,
        len: u64,
    },
    Sync,
    Recycle {
        to: u64,
    },
    Delete,
    /// Takes a file away that there was no space for.
    Discard,
}

#[derive(Clone, Copy, Debug)]
struct SegmentJob {
    token: Token,
    /// The segment's number.
    sequence: u64,
    work: SegmentWork,
}

/// The frames of a write: index, for entries, and sequence of each.
pub(super) type WriteFrames = Vec<(Option<RaftIndex>, u64)>;

/// One write on its way to disk.
#[derive(Debug)]
pub(super) struct LaneWrite {
    pub(super) token: Token,
    segment: u64,
    pub(super) bytes: u64,
    pub(super) frames: WriteFrames,
    /// The hard state that its frames carry.
    pub(super) hard_state: HardState,
}

/// What became of an operation that ended well.
#[derive(Debug)]
pub(super) enum LaneCompletion {
    Written { frames: WriteFrames, hard_state: HardState },
    Worked,
}

#[derive(Debug)]
pub(super) struct Lane {
    id: u16,
    /// Found on disk but not in the configuration: it is emptied, never written.
    is_retired: bool,
    segment_bytes: u64,
    full: VecDeque<Full>,
    current: Option<Current>,
    ready: VecDeque<Ready>,
    /// Files to be made again under their old names.
    unprepared: VecDeque<u64>,
    next_segment: u64,
    job: Option<SegmentJob>,
    /// Bytes of the segment that is being created, or was created last.
    created_bytes: u64,
    is_out_of_space: bool,
    /// Average bytes of the last writes.
    write_bytes: u64,
    pub(super) writes: Vec<LaneWrite>,
}

impl Lane {
    /// A lane that goes on after what recovery found in its segments.
    pub(super) fn open(
        id: u16,
        is_retired: bool,
        segment_bytes: u64,
        found: &[SegmentState],
    ) -> Lane {
        let mut lane = Lane {
            id,
            is_retired,
            segment_bytes,
            full: VecDeque::new(),
            current: None,
            ready: VecDeque::new(),
            unprepared: VecDeque::new(),
            next_segment: found.last().map_or(1, |segment| segment.id.sequence + 1),
            job: None,
            created_bytes: segment_bytes,
            is_out_of_space: false,
            write_bytes: 0,
            writes: Vec::new(),
        };
        let last_used = found.iter().rposition(|segment| segment.newest > 0);
        for (at, segment) in found.iter().enumerate() {
            let SegmentState { len, end, newest, last_index, id: SegmentId { sequence, .. } } =
                *segment;
            if is_retired || last_used.is_some_and(|last| at < last) {
                lane.full.push_back(Full { sequence, len, newest, last_index });
            } else if last_used == Some(at) {
                lane.current = Some(Current { sequence, len, offset: end, newest, last_index });
            } else if len == segment_bytes && lane.unprepared.is_empty() {
                // A full length says that every block was written; recovery synced the file.
                lane.ready.push_back(Ready { sequence, len });
            } else {
                lane.unprepared.push_back(sequence);
            }
        }
        if lane.current.is_none() {
            lane.roll();
        }
        lane
    }

    /// Whether a frame of `len` bytes, or more of them, can be written now.
    pub(super) fn is_free(&self, depth: usize, len: u64) -> bool {
        !self.is_retired && self.writes.len() < depth && self.has_room(len)
    }

    fn has_room(&self, len: u64) -> bool {
        self.room() >= len || self.ready.iter().any(|ready| ready.len >= len)
    }

    /// Whether this lane waits for space on the disk.
    pub(super) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Whether it has segments that can be used again once a checkpoint covers them.
    pub(super) fn has_full(&self) -> bool {
        !self.full.is_empty()
    }

    /// Tries again to make segments, if there was no space for them.
    pub(super) fn retry_space(&mut self) {
        self.is_out_of_space = false;
    }

    /// Bytes left in the current segment.
    pub(super) fn room(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.len - current.offset)
    }

    /// Where the next frame of `len` bytes goes: segment and offset. Rolls over if it must.
    pub(super) fn place(&mut self, len: u64) -> (SegmentId, u64) {
        while self.room() < len && !self.ready.is_empty() {
            self.roll();
        }
        let current = self.current.as_ref().expect("a frame is placed in a free lane only");
        assert!(current.len - current.offset >= len, "a frame of {len} B fits no segment");
        (SegmentId { lane: self.id, sequence: current.sequence }, current.offset)
    }

    /// Writes the blocks at the place given last.
    pub(super) fn write(
        &mut self,
        token: Token,
        blocks: Blocks,
        (frames, hard_state): (WriteFrames, HardState),
        out: &mut Vec<LogOp>,
    ) {
        let current = self.current.as_mut().expect("a run is written where it was placed");
        let (offset, bytes) = (current.offset, blocks.padded_len() as u64);
        current.offset += bytes;
        self.write_bytes = (7 * self.write_bytes + bytes) / 8;
        current.newest = frames.last().map_or(current.newest, |(_, sequence)| *sequence);
        let indexes = frames.iter().filter_map(|(index, _)| *index);
        current.last_index = indexes.fold(current.last_index, RaftIndex::max);
        self.writes.push(LaneWrite { token, segment: current.sequence, bytes, frames, hard_state });
        let segment = SegmentId { lane: self.id, sequence: current.sequence };
        out.push(LogOp { token, segment, action: LogAction::Write { offset, blocks } });
    }

    /// Takes the answer to an operation of this lane. `None`: the token is not of this lane.
    pub(super) fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        tokens: &mut TokenCounter,
        out: &mut Vec<LogOp>,
    ) -> Option<Result<LaneCompletion, LogFault>> {
        if let Some(at) = self.writes.iter().position(|write| write.token == token) {
            let write = self.writes.remove(at);
            let LaneWrite { segment, frames, hard_state, .. } = write;
            let fault = |cause| self.fault("write", segment, cause);
            return Some(
                result.map(|()| LaneCompletion::Written { frames, hard_state }).map_err(fault),
            );
        }
        let job = self.job.take_if(|job| job.token == token)?;
        Some(self.on_worked(job, result, tokens, out).map(|()| LaneCompletion::Worked))
    }

    fn on_worked(
        &mut self,
        SegmentJob { sequence, work, .. }: SegmentJob,
        result: Result<(), DiskFault>,
        tokens: &mut TokenCounter,
        out: &mut Vec<LogOp>,
    ) -> Result<(), LogFault> {
        let fault = |what, cause| Err(self.fault(what, sequence, cause));
        let next = match (work, result) {
            // No frame was ever in it, so the file can be thrown away and made again.
            (
                SegmentWork::Create | SegmentWork::Zero { .. } | SegmentWork::Sync,
                Err(DiskFault::NoSpace),
            ) => {
                self.is_out_of_space = true;
                self.unprepared.push_front(sequence);
                Some(SegmentWork::Discard)
            }
            (SegmentWork::Create, Err(cause)) => return fault("creation", cause),
            (SegmentWork::Zero { .. }, Err(cause)) => return fault("zero-fill", cause),
            (SegmentWork::Sync, Err(cause)) => return fault("sync", cause),
            (SegmentWork::Recycle { .. }, Err(cause)) => return fault("rename", cause),
            (SegmentWork::Delete | SegmentWork::Discard, Err(cause)) => {
                return fault("deletion", cause);
            }
            (SegmentWork::Create, Ok(())) => Some(self.zeros(0)),
            (SegmentWork::Zero { from, len }, Ok(())) if from + len < self.created_bytes => {
                Some(self.zeros(from + len))
            }
            (SegmentWork::Zero { .. }, Ok(())) => Some(SegmentWork::Sync),
            (SegmentWork::Sync, Ok(())) => {
                self.add_ready(Ready { sequence, len: self.created_bytes });
                None
            }
            (SegmentWork::Recycle { to }, Ok(())) => {
                self.add_ready(Ready { sequence: to, len: self.segment_bytes });
                None
            }
            (SegmentWork::Delete | SegmentWork::Discard, Ok(())) => None,
        };
        if let Some(work) = next {
            self.start(sequence, work, tokens, out);
        }
        Ok(())
    }

    fn fault(&self, what: &'static str, sequence: u64, cause: DiskFault) -> LogFault {
        LogFault { what, segment: SegmentId { lane: self.id, sequence }, cause }
    }

    fn add_ready(&mut self, ready: Ready) {
        self.ready.push_back(ready);
        self.is_out_of_space = false;
        if self.current.is_none() {
            self.roll();
        }
    }

    /// Starts what the lane's files need next, one thing at a time. `frame_bytes` is the length of
    /// a frame that waits for this lane.
    pub(super) fn submit_pending(
        &mut self,
        released: Released,
        frame_bytes: u64,
        tokens: &mut TokenCounter,
        out: &mut Vec<LogOp>,
    ) {
        if self.job.is_some() {
            return;
        }
        let spare = self.full.iter().take_while(|full| self.is_released(full, released)).count();
        let spare_max = if self.is_retired { 0 } else { released.spare_max };
        let wants_one = !self.is_retired && !self.is_unused() && self.ready.len() < SEGMENTS_AHEAD;
        let is_blank = self.unprepared.is_empty() || self.is_out_of_space;
        let oldest = self.full.front().filter(|_| spare > 0);
        // A recycled file's blocks are written already; old frames in it are told by their number.
        let fits = oldest.is_some_and(|oldest| oldest.len == self.segment_bytes);
        let has_odd_spare = self.full.iter().take(spare).any(|full| full.len != self.segment_bytes);
        let wants_large = frame_bytes > self.segment_bytes && !self.has_room(frame_bytes);
        // On a full disk, a recycled file gives its space to the large segment that replaces it.
        let recycles = if wants_large { self.is_out_of_space } else { wants_one };
        if recycles && is_blank && fits {
            let to = self.number();
            self.take_oldest(SegmentWork::Recycle { to }, tokens, out);
        } else if spare > spare_max || has_odd_spare {
            self.take_oldest(SegmentWork::Delete, tokens, out);
        } else if wants_large && !self.is_out_of_space {
            // Only the last file may be made again: a failure deletes it, which must leave no gap.
            if self.unprepared.is_empty() {
                self.unprepared.extend(self.ready.pop_back().map(|ready| ready.sequence));
            }
            let len = frame_bytes + self.segment_bytes / LARGE_SEGMENT_SLACK_SHARE;
            self.create(len.next_multiple_of(BLOCK_BYTES as u64), tokens, out);
        } else if wants_one && !self.is_out_of_space {
            self.create(self.segment_bytes, tokens, out);
        }
    }

    fn create(&mut self, len: u64, tokens: &mut TokenCounter, out: &mut Vec<LogOp>) {
        self.created_bytes = len;
        let sequence = self.number();
        self.start(sequence, SegmentWork::Create, tokens, out);
    }

    /// Most loads need only the first lane. Another one gets no spare segment before its first
    /// write, if its own segment leaves room for a second write.
    fn is_unused(&self) -> bool {
        let is_empty = self.current.as_ref().is_some_and(|current| current.offset == 0);
        self.id > 0 && is_empty && self.room() >= 2 * USUAL_FRAME_BYTES_MAX
    }

    fn take_oldest(&mut self, work: SegmentWork, tokens: &mut TokenCounter, out: &mut Vec<LogOp>) {
        let oldest = self.full.pop_front().expect("a spare segment is a full one");
        self.start(oldest.sequence, work, tokens, out);
    }

    /// Length and highest index of each segment that only other members need, the oldest first.
    pub(super) fn held(&self, released: Released) -> impl Iterator<Item = (u64, RaftIndex)> {
        let rest = self.full.iter().skip_while(move |full| self.is_released(full, released));
        let held = rest.take_while(move |full| self.is_covered(full, released));
        held.map(|full| (full.len, full.last_index))
    }

    fn is_released(&self, full: &Full, released: Released) -> bool {
        full.last_index <= released.held_after && self.is_covered(full, released)
    }

    fn is_covered(&self, full: &Full, released: Released) -> bool {
        full.newest <= released.base
            && full.newest < released.newest_durable
            && self.writes.iter().all(|write| write.segment != full.sequence)
    }

    /// The number of the next segment to make.
    fn number(&mut self) -> u64 {
        self.unprepared.pop_front().unwrap_or_else(|| {
            self.next_segment += 1;
            self.next_segment - 1
        })
    }

    fn start(
        &mut self,
        sequence: u64,
        work: SegmentWork,
        tokens: &mut TokenCounter,
        out: &mut Vec<LogOp>,
    ) {
        let lane = self.id;
        let action = match work {
            SegmentWork::Create => LogAction::Create { len: self.created_bytes },
            SegmentWork::Zero { from, len } => {
                LogAction::Zero { offset: from, len, may_promise: self.writes_are_long() }
            }
            SegmentWork::Sync => LogAction::Sync,
            SegmentWork::Recycle { to } => {
                LogAction::Rename { to: SegmentId { lane, sequence: to } }
            }
            SegmentWork::Delete | SegmentWork::Discard => LogAction::Delete,
        };
        let token = tokens.take();
        self.job = Some(SegmentJob { token, sequence, work });
        out.push(LogOp { token, segment: SegmentId { lane, sequence }, action });
    }

    /// The next zeros of a segment that has so many. Where writes are long the disk is the log's:
    /// to write as many zeros beside them leaves them a third of their pace. Short ones come
    /// sooner where every block was written before.
    fn zeros(&self, from: u64) -> SegmentWork {
        let rest = self.created_bytes - from;
        let len = if self.writes_are_long() { rest } else { rest.min(WAL_ZERO_SLICE_BYTES) };
        SegmentWork::Zero { from, len }
    }

    fn writes_are_long(&self) -> bool {
        self.write_bytes >= WAL_LONG_WRITE_BYTES || self.created_bytes > self.segment_bytes
    }

    fn roll(&mut self) {
        let Some(Ready { sequence, len }) = self.ready.pop_front() else {
            return;
        };
        if let Some(Current { sequence, len, newest, last_index, .. }) = self.current.take() {
            self.full.push_back(Full { sequence, len, newest, last_index });
        }
        let last_index = RaftIndex(0);
        self.current = Some(Current { sequence, len, offset: 0, newest: 0, last_index });
    }
}
