//! The write-ahead log: one raft log in several lanes, each a sequence of segment files.
//!
//! Invariants:
//! - An index counts as durable only if all lower ones are, in whichever lane.
//! - A failed disk operation is final.
//! - A frame never gets a sequence number that is already on disk.
//!
//! Must not: do I/O, or read a payload when writing it.
//!
//! Tests: `tests`, on a disk in memory that crashes, tears writes and corrupts data.
//!
//! # Assumptions about the medium
//!
//! - A write that was reported as done survives any crash completely. Of a write in flight any
//!   512-byte sectors may survive; neighbouring bytes are not affected.
//! - Files are written in blocks of 4 KiB, and a frame never shares a block, so a write in flight
//!   endangers no other frame.
//! - After a failed write or sync the contents are unknown. It is never retried: the member stops,
//!   and recovery reads from the device, past the page cache.
//! - All writes of a killed process have ended before its files can be opened again, because the
//!   lock on the data directory is held until then.
//! - A file's name is durable after a sync of its directory. A rename is atomic.
//! - Data may rot, and writes may be lost or misplaced. A frame names its place, and the next entry
//!   or a stamp proves that it was written. The exception is the last frame: damage to it looks
//!   like a torn write until a stamp follows. An idle log writes a stamp after `STAMP_IDLE_MS`, a
//!   clean stop writes one at once.
//! - Only this process changes the files. Clients do not know the ID of the data directory.

mod chain;
mod disk;
mod frame;
mod held;
mod lane;
mod recovery;
mod scan;
#[cfg(test)]
mod tests;

use crate::base::block::{BLOCK_BYTES, BlockPool, Blocks};
use crate::base::limits::{
    SEGMENT_BYTES, SEGMENT_BYTES_MAX, WAL_DEPTH_MAX, WAL_LANES_MAX, WAL_RUN_BYTES_MAX,
    WAL_SEGMENTS_SPARE,
};
use crate::base::log::{Chunks, Entry, HardState, Unwritten};
use crate::base::{RaftIndex, Term, Tick};
use crate::shard::disk::{DiskFault, Token, TokenCounter};

pub use chain::ChainPoint;
pub use disk::{LogAction, LogFault, LogOp, LogPosition, LogSpan, Medium, SegmentId};
pub use frame::fits_a_frame;
pub use held::{FrameIndex, Retention};
pub use recovery::{Corrupt, LogExpectation, LogVerdict, Recovered, recover, recover_intact_part};

use chain::LogChain;
use frame::{FrameAddress, FrameHeader, FrameKind, USUAL_FRAME_BYTES_MAX, frame_len};
use held::FramePlace;
use lane::{Lane, LaneCompletion, Released};

/// An idle leader stamps `durable_upto` this long after its last batch.
const STAMP_IDLE_MS: u64 = 100;

/// While a smaller write is in flight, new entries wait and share the next write. Starting one on
/// each free lane would undo group commit on a disk that limits operations per second.
const LARGE_WRITE_BYTES: u64 = WAL_RUN_BYTES_MAX / 2;

/// How a log is laid out from now on. What it finds on disk may be laid out otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Lanes to write to.
    pub lanes: u16,
    /// Writes in flight per lane, and small writes in flight in all lanes together.
    pub depth: usize,
    /// A write of fewer bytes is small.
    pub large_write_bytes: u64,
    /// Bytes of a new segment, a multiple of 4 KiB. A larger frame gets a larger segment.
    pub segment_bytes: u64,
}

impl Layout {
    /// `lanes` lanes of full-sized segments.
    #[must_use]
    pub fn new(lanes: u16, depth: usize) -> Layout {
        Layout { lanes, depth, large_write_bytes: LARGE_WRITE_BYTES, segment_bytes: SEGMENT_BYTES }
    }
}

/// The log of one member.
#[derive(Debug)]
pub struct Wal {
    data_dir: u128,
    layout: Layout,
    lanes: Vec<Lane>,
    /// The live entries, and whether each is on disk.
    chain: LogChain<bool>,
    frames: FrameIndex,
    /// What is held for other members. Its first entry only moves forward.
    retention: Retention,
    durable: RaftIndex,
    /// The highest `durable_upto` that a frame of this log carries.
    stamped: RaftIndex,
    hard_state: HardState,
    /// Sequence and hard state of the newest frame that is on disk.
    newest_durable: (u64, HardState),
    next_sequence: u64,
    tokens: TokenCounter,
    /// Memory of writes that have ended.
    pool: BlockPool,
    last_append: Tick,
    /// Bytes of the frame that is written next; 0: not known.
    next_frame_bytes: u64,
    fault: Option<LogFault>,
}

impl Wal {
    /// A log that goes on where `recovered` ends. The disk's operations begin here: a log
    /// without segments has no free lane until the first is filled with zeros.
    #[must_use]
    pub fn open(layout: Layout, recovered: &Recovered, now: Tick, out: &mut Vec<LogOp>) -> Wal {
        Wal::open_retaining(layout, Retention::default(), recovered, now, out)
    }

    /// Opens a log that holds entries for other members.
    #[must_use]
    pub fn open_retaining(
        layout: Layout,
        retention: Retention,
        recovered: &Recovered,
        now: Tick,
        out: &mut Vec<LogOp>,
    ) -> Wal {
        let Layout { lanes, depth, segment_bytes, .. } = layout;
        assert!((1..=WAL_LANES_MAX).contains(&lanes), "a log of {lanes} lanes was asked for");
        assert!((1..=WAL_DEPTH_MAX).contains(&depth), "a depth of {depth} was asked for");
        assert!(
            segment_bytes.is_multiple_of(BLOCK_BYTES as u64)
                && (1..=SEGMENT_BYTES_MAX).contains(&segment_bytes),
            "segments of {segment_bytes} B were asked for"
        );
        let mut chain = LogChain::new(recovered.chain.base());
        for (point, _) in recovered.chain.links() {
            chain.put(*point, true);
        }
        let lanes_found = recovered.lanes.keys().next_back().map_or(0, |last| last + 1);
        let open_lane = |id| {
            let found = recovered.lanes.get(&id).map_or(&[][..], Vec::as_slice);
            Lane::open(id, id >= lanes, segment_bytes, found)
        };
        let mut wal = Wal {
            data_dir: recovered.data_dir,
            layout,
            lanes: (0..lanes.max(lanes_found)).map(open_lane).collect(),
            durable: chain.last().index,
            stamped: recovered.witnessed,
            frames: FrameIndex::new(
                recovered.data_dir,
                chain.base(),
                &recovered.places,
                &recovered.lanes,
            ),
            retention,
            chain,
            hard_state: recovered.hard_state,
            newest_durable: (recovered.newest, recovered.hard_state),
            next_sequence: recovered.next_sequence,
            tokens: TokenCounter::default(),
            pool: BlockPool::default(),
            last_append: now,
            next_frame_bytes: 0,
            fault: None,
        };
        wal.retain(retention, out);
        wal
    }

    // --- writing --------------------------------------------------------------------------

    /// Whether `append` or `stamp` may be called. Asked before every call.
    #[must_use]
    pub fn has_free_lane(&self) -> bool {
        self.free_lane().is_some()
    }

    /// Names the entry that is written next, if one waits, and returns [`Wal::has_free_lane`]. If
    /// no segment can hold that entry, no lane is free until a larger one has been made for it.
    pub fn make_room(&mut self, next: Option<&Entry>, out: &mut Vec<LogOp>) -> bool {
        self.next_frame_bytes = next.map_or(0, frame_len);
        if self.next_frame_bytes > self.layout.segment_bytes {
            self.submit_pending(out);
        }
        self.has_free_lane()
    }

    /// Writes waiting entries, first to last, as many as go into one write: at least one. An
    /// index that is there already is replaced, and whatever lies beyond it is dropped. The hard
    /// state rides along, and is durable before any of these entries is.
    pub fn append(
        &mut self,
        now: Tick,
        waiting: &mut dyn Unwritten,
        hard_state: Option<HardState>,
        out: &mut Vec<LogOp>,
    ) {
        let lane = self.free_lane().expect("append is called with a free lane only");
        self.adopt(hard_state);
        let Some(first) = waiting.peek() else {
            panic!("append is called with an entry");
        };
        let (segment, start) = self.lanes[lane].place(frame_len(first));
        self.next_frame_bytes = 0;
        let run_max = self.lanes[lane].room().min(WAL_RUN_BYTES_MAX);
        let (mut blocks, mut frames) = (self.pool.take(), Vec::new());
        while let Some(entry) = waiting.peek() {
            let len = blocks.padded_len() as u64;
            if len > 0 && len + frame_len(entry) > run_max {
                break;
            }
            let Some(entry) = waiting.take() else { break };
            let place = FrameAddress { data_dir: self.data_dir, segment, offset: start + len };
            frames.push(self.seal_entry(&place, entry, &mut blocks));
        }
        self.write(lane, blocks, frames, out);
        self.last_append = now;
    }

    /// Writes what is durable and the hard state, without an entry: for a vote, an idle log
    /// (`stamp_due`) and a clean stop.
    pub fn stamp(&mut self, now: Tick, hard_state: Option<HardState>, out: &mut Vec<LogOp>) {
        let lane = self.free_lane().expect("stamp is called with a free lane only");
        self.adopt(hard_state);
        let (segment, offset) = self.lanes[lane].place(BLOCK_BYTES as u64);
        let place = FrameAddress { data_dir: self.data_dir, segment, offset };
        let last = self.chain.last();
        let head = self.head(FrameKind::Stamp, last.index, last.term);
        let sealed = frame::seal(&place, head, Chunks::new());
        let mut blocks = self.pool.take();
        sealed.write(&mut blocks);
        self.write(lane, blocks, vec![(None, head.sequence)], out);
        self.last_append = now;
    }

    /// When to stamp, if nothing is appended before: some durable entry has no witness yet.
    #[must_use]
    pub fn stamp_due(&self) -> Option<Tick> {
        (self.stamped < self.witness().index).then(|| self.last_append.plus_ms(STAMP_IDLE_MS))
    }

    /// Takes the answer to an operation.
    ///
    /// # Errors
    /// An operation failed, this one or one before: nothing becomes durable any more.
    pub fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<LogOp>,
    ) -> Result<(), LogFault> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        let tokens = &mut self.tokens;
        let mut lanes = self.lanes.iter_mut();
        let answer = lanes.find_map(|lane| lane.on_done(token, result, tokens, out));
        match answer {
            None => panic!("{token:?} was answered, which is not under way"),
            Some(Ok(LaneCompletion::Worked)) => {}
            Some(Ok(LaneCompletion::Written { frames, hard_state })) => {
                self.on_written(&frames, hard_state);
            }
            Some(Err(fault)) => {
                self.fault = Some(fault);
                return Err(fault);
            }
        }
        self.submit_pending(out);
        Ok(())
    }

    // --- what stands ------------------------------------------------------------------------

    /// The highest index up to which every entry is on disk.
    #[must_use]
    pub fn durable(&self) -> RaftIndex {
        self.durable
    }

    /// The newest hard state that is on disk. A vote may leave once it stands here.
    #[must_use]
    pub fn durable_hard_state(&self) -> HardState {
        self.newest_durable.1
    }

    /// The last entry, durable or not; the base if there is none.
    #[must_use]
    pub fn last(&self) -> ChainPoint {
        self.chain.last()
    }

    /// The entry at `index`, for a checkpoint's superblock; none if it is not in the log.
    #[must_use]
    pub fn point(&self, index: RaftIndex) -> Option<ChainPoint> {
        self.chain.point(index)
    }

    /// What failed, if anything did.
    #[must_use]
    pub fn fault(&self) -> Option<LogFault> {
        self.fault
    }

    /// Whether no write is in flight: after a stamp, the moment to stop.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.lanes.iter().all(|lane| lane.writes.is_empty())
    }

    /// The oldest write in flight.
    #[must_use]
    pub fn oldest_write(&self) -> Option<Token> {
        self.lanes.iter().flat_map(|lane| &lane.writes).map(|write| write.token).min()
    }

    /// Whether a segment could not be made for want of space. Writes go on while the others
    /// last, so that there is time to raise an alarm.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.lanes.iter().any(Lane::is_out_of_space)
    }

    /// Whether a lane without space has segments that `release` could make free.
    #[must_use]
    pub fn wants_release(&self) -> bool {
        self.lanes.iter().any(|lane| lane.is_out_of_space() && lane.has_full())
    }

    // --- making room ------------------------------------------------------------------------

    /// Every shard's superblock covers the log up to here, durably, and names `point(upto)`:
    /// segments that hold nothing beyond, and no hard state that counts, are used again.
    pub fn release(&mut self, upto: RaftIndex, out: &mut Vec<LogOp>) {
        assert!(upto <= self.durable, "the log was released up to {upto}, beyond what is durable");
        self.chain.rebase(upto);
        self.retain(self.retention, out);
    }

    /// Says what is held for other members from now on. Released entries do not come back.
    pub fn retain(&mut self, retention: Retention, out: &mut Vec<LogOp>) {
        let base = self.chain.base().index;
        let unheld = if retention.bytes_max == 0 { base } else { RaftIndex(0) };
        let after = retention.after.max(self.retention.after).max(unheld);
        self.retention = Retention { after, ..retention };
        while self.held_bytes() > retention.bytes_max {
            let oldest = self.lanes.iter().filter_map(|lane| lane.held(self.released()).next());
            self.retention.after = oldest.map(|(_, index)| index).min().expect("a held segment");
        }
        self.frames.forget(self.retention.after.min(base));
        self.submit_pending(out);
    }

    /// Gives up reading the entries up to this one, which is committed: its frame is damaged.
    pub fn give_up(&mut self, upto: RaftIndex) {
        self.frames.forget(upto);
        self.retention.after = self.retention.after.max(upto);
    }

    /// Bytes of the segments that only other members need.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.lanes.iter().flat_map(|lane| lane.held(self.released())).map(|(len, _)| len).sum()
    }

    /// No entry up to this one can be read, even after the index has grown.
    #[must_use]
    pub fn unheld(&self) -> RaftIndex {
        let oldest = self.frames.oldest();
        self.frames.older_segment().map_or(oldest, |_| self.retention.after.min(oldest))
    }

    /// Finds entries in the files.
    #[must_use]
    pub fn frames(&self) -> &FrameIndex {
        &self.frames
    }

    /// The index of the files, to extend it.
    pub fn frames_mut(&mut self) -> &mut FrameIndex {
        &mut self.frames
    }

    /// Tries again to make segments that there was no space for.
    pub fn retry_space(&mut self, out: &mut Vec<LogOp>) {
        self.lanes.iter_mut().for_each(Lane::retry_space);
        self.submit_pending(out);
    }

    // --- within -----------------------------------------------------------------------------

    fn free_lane(&self) -> Option<usize> {
        let writes = self.lanes.iter().flat_map(|lane| &lane.writes);
        let small = writes.filter(|write| write.bytes < self.layout.large_write_bytes);
        if small.count() >= self.layout.depth {
            return None;
        }
        let len = USUAL_FRAME_BYTES_MAX.min(self.layout.segment_bytes).max(self.next_frame_bytes);
        let is_free = |lane: &Lane| lane.is_free(self.layout.depth, len);
        self.lanes.iter().position(is_free).filter(|_| self.fault.is_none())
    }

    fn adopt(&mut self, hard_state: Option<HardState>) {
        let Some(next) = hard_state else { return };
        let now = self.hard_state;
        assert!(next.term >= now.term, "the term went back from {now} to {next}");
        assert!(
            next.term > now.term || now.vote == 0 || next.vote == now.vote,
            "the vote changed within a term, from {now} to {next}"
        );
        self.hard_state = next;
    }

    fn seal_entry(
        &mut self,
        place: &FrameAddress,
        entry: Entry,
        blocks: &mut Blocks,
    ) -> (Option<RaftIndex>, u64) {
        let (len, Entry { index, term, chunks }) = (frame_len(&entry), entry);
        let before = index.0.checked_sub(1).and_then(|before| self.chain.point(RaftIndex(before)));
        let Some(before) = before else {
            let last = self.chain.last().index;
            panic!("entry {index} does not follow the log, which ends at {last}");
        };
        assert!(term >= before.term, "entry {index} of term {term} follows term {}", before.term);
        self.durable = self.durable.min(before.index);
        self.stamped = self.stamped.min(before.index);
        let head = FrameHeader {
            previous_term: before.term,
            previous_checksum: before.checksum,
            ..self.head(FrameKind::Entry, index, term)
        };
        let sealed = frame::seal(place, head, chunks);
        sealed.write(blocks);
        let (checksum, sequence) = (sealed.checksum, head.sequence);
        self.chain.put(ChainPoint { index, term, checksum, sequence }, false);
        self.frames.put(index, FramePlace::new(term, place.segment, place.offset, len));
        (Some(index), sequence)
    }

    /// Fields of the next frame, as of now.
    fn head(&mut self, kind: FrameKind, index: RaftIndex, term: Term) -> FrameHeader {
        let witness = self.witness();
        self.stamped = self.stamped.max(witness.index);
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        FrameHeader {
            kind,
            sequence,
            index,
            term,
            previous_term: Term(0),
            previous_checksum: 0,
            durable_upto: witness.index,
            durable_checksum: witness.checksum,
            hard_state: self.hard_state,
        }
    }

    /// The last entry that a frame may call durable.
    fn witness(&self) -> ChainPoint {
        self.chain.point(self.durable).expect("what is durable is in the log")
    }

    fn write(
        &mut self,
        lane: usize,
        blocks: Blocks,
        frames: lane::WriteFrames,
        out: &mut Vec<LogOp>,
    ) {
        let token = self.tokens.take();
        self.lanes[lane].write(token, blocks, (frames, self.hard_state), out);
        self.submit_pending(out);
    }

    fn on_written(&mut self, frames: &lane::WriteFrames, hard_state: HardState) {
        for &(index, sequence) in frames {
            if sequence > self.newest_durable.0 {
                self.newest_durable = (sequence, hard_state);
            }
            // An entry that was replaced meanwhile has another frame at its index, or none.
            let link = index.and_then(|index| self.chain.link_mut(index));
            if let Some((_, is_on_disk)) = link.filter(|(point, _)| point.sequence == sequence) {
                *is_on_disk = true;
            }
        }
        while self.chain.link(self.durable.next()).is_some_and(|(_, is_on_disk)| *is_on_disk) {
            self.durable = self.durable.next();
        }
    }

    fn released(&self) -> Released {
        let Retention { after, bytes_max, frees_space } = self.retention;
        Released {
            base: self.chain.base().sequence,
            newest_durable: self.newest_durable.0,
            held_after: if bytes_max == 0 { RaftIndex(u64::MAX) } else { after },
            spare_max: if frees_space { 0 } else { WAL_SEGMENTS_SPARE },
        }
    }

    fn submit_pending(&mut self, out: &mut Vec<LogOp>) {
        // Another file after one that could not be made would leave a gap for the next start.
        if self.fault.is_some() {
            return;
        }
        let released = self.released();
        // The first lane takes all frames that are larger than a segment.
        let mut frame_bytes = self.next_frame_bytes;
        for lane in &mut self.lanes {
            lane.submit_pending(released, std::mem::take(&mut frame_bytes), &mut self.tokens, out);
        }
    }
}
