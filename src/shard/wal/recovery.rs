//! What a restart makes of the segments: the log, the hard state, and a verdict.
//!
//! The lanes are read side by side and their frames taken in the order of sealing, which is the
//! order of the frame sequence. Taking an entry redoes what sealing it did: if it names the
//! checksum and the term of the entry before it, it is live, and whatever stood at its index or
//! beyond is dead. If it does not, it is itself dead, whichever lane it stands in. So a frame
//! that a crash left after a hole stays dead however often the member restarts: its predecessor
//! never comes, since whatever takes its place is sealed later and has another checksum: new
//! frames are numbered from the newest one found on, dead ones included.
//!
//! Every frame also witnesses: it carries `durable_upto` and the checksum of the entry there,
//! both true when it was sealed. Where the log, as taken so far, does not hold that entry, there
//! is doubt. A live entry taken later ends it: its chain of checksums proves that the log up to
//! it is exactly what the member had then. Doubt that lasts is corruption.
//!
//! | frame of an entry | its predecessor | witnessed as durable | verdict              |
//! |-------------------|-----------------|----------------------|----------------------|
//! | intact            | live            | any                  | keep                 |
//! | intact            | missing         | no                   | discard: torn        |
//! | intact            | missing         | yes                  | refuse: corrupt      |
//! | damaged or absent | any             | no                   | discard: torn        |
//! | damaged or absent | any             | yes                  | refuse: corrupt      |
//!
//! Whether an intact successor names a damaged frame does not matter: with several writes in
//! flight a successor may be on disk before its predecessor is, so only the witness decides.
//! A damaged frame of which not even the first 40 bytes were written was never there: the log
//! is clean. A damaged last frame that no other frame witnesses counts as torn, though a disk
//! could have spoiled it later; a stamp after the last entry closes that window.
//! The commit index of the newest frame counts only as far as the log proves that the member stored
//! what it speaks of: up to the frame's own entry if that is live, else up to what it witnesses. A
//! torn frame may have come from a new leader, to replace an entry that is still here.
//!
//! A superseded entry may be damaged without harm. A gap in a lane's files, a block that cannot
//! be read and a format of another version refuse as well.

use std::collections::BTreeMap;
use std::fmt;

use crate::base::RaftIndex;
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::WAL_LANES_MAX;

use super::chain::{ChainPoint, LogChain};
use super::disk::{LogPosition, Medium, SegmentId};
use super::frame::{self, FrameHeader, FrameKind};
use super::held::FramePlace;
use super::scan::{FoundFrame, LaneScan, ScanStop, SegmentState};
use crate::base::log::{Chunks, Entry, HardState};
use crate::shard::disk::{DiskFault, NO_START, REMEDY};

/// What the member knows about its log from elsewhere.
#[derive(Clone, Copy, Debug)]
pub struct LogExpectation {
    /// The data directory's id.
    pub data_dir: u128,
    /// The last entry that every shard's checkpoint covers, as `Wal::point` named it; for a
    /// store without a checkpoint `ChainPoint::start`. Witnessed as durable.
    pub base: ChainPoint,
    /// Whether the log was ever written to: an empty one is then a loss, not a beginning.
    pub is_used: bool,
}

/// How the log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogVerdict {
    /// Nothing was discarded.
    Clean,
    /// What a crash left unfinished was discarded. None of it was ever acknowledged.
    Torn {
        /// The first frame discarded.
        at: LogPosition,
    },
}

/// The log as it was found.
#[derive(Debug)]
pub struct Recovered {
    /// How it ends.
    pub verdict: LogVerdict,
    /// The newest hard state found, with a commit index that the log reaches.
    pub hard_state: HardState,
    /// The entries after the base, in order. A start takes them out.
    pub entries: Vec<Entry>,
    /// Bytes of the frames after the base. Those that a crash has voided are included: the next
    /// start reads them again unless a checkpoint releases them.
    pub log_bytes: u64,
    pub(super) data_dir: u128,
    pub(super) chain: LogChain<()>,
    /// The frame of each entry.
    pub(super) places: Vec<FramePlace>,
    pub(super) witnessed: RaftIndex,
    /// The newest frame found; 0 if there is none.
    pub(super) newest: u64,
    pub(super) next_sequence: u64,
    /// Each lane's segments, oldest first.
    pub(super) lanes: BTreeMap<u16, Vec<SegmentState>>,
}

impl Recovered {
    /// The id that the frames of this log have.
    #[must_use]
    pub fn data_dir(&self) -> u128 {
        self.data_dir
    }

    /// A base of this sequence takes the place of all entries. Votes in the log still count.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }
}

/// The log is not what this member left: it must not start from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Corrupt {
    /// An entry is damaged or gone that was durable.
    Entry {
        /// The first index that is not there.
        index: RaftIndex,
        /// Its damaged frame, where one can still be told.
        at: Option<LogPosition>,
        /// The highest index that was durable by the word of a frame.
        durable_upto: RaftIndex,
        /// That frame.
        witness: LogPosition,
    },
    /// A segment between two others is gone.
    Gap {
        /// The missing file.
        segment: SegmentId,
    },
    /// Not one frame is left of a log that was in use.
    Empty,
    /// Bytes cannot be read.
    Unreadable {
        /// Which bytes; none: the directory, or a sync of it.
        at: Option<LogPosition>,
        /// Why.
        cause: DiskFault,
    },
    /// A frame is of another format.
    Version {
        /// The frame.
        at: LogPosition,
        /// Its format version.
        version: u16,
    },
    /// More lanes than a log can have.
    Lanes {
        /// A file of a lane that cannot be.
        segment: SegmentId,
    },
}

/// Reads the log.
///
/// # Errors
/// [`Corrupt`] when an entry is missing that was durable, or when that cannot be ruled out.
pub fn recover(medium: &dyn Medium, known: &LogExpectation) -> Result<Recovered, Corrupt> {
    let (recovered, damage) = recover_intact_part(medium, known)?;
    damage.map_or(Ok(recovered), Err)
}

/// Reads the log up to its first damage, and names that damage. The member may have acknowledged
/// entries after it. Their frames stay on disk until a checkpoint covers a newer frame.
///
/// # Errors
/// [`Corrupt`] when the files cannot be read or are of another format.
pub fn recover_intact_part(
    medium: &dyn Medium,
    known: &LogExpectation,
) -> Result<(Recovered, Option<Corrupt>), Corrupt> {
    let on_directory = |cause| Corrupt::Unreadable { at: None, cause };
    medium.settle().map_err(on_directory)?;
    let files = by_lane(medium.segments().map_err(on_directory)?)?;
    let scan = |files: &Vec<_>| LaneScan::new(medium, known.data_dir, known.base.sequence, files);
    let mut scans = files.values().map(scan).collect::<Result<Vec<_>, _>>()?;
    let gap = scans.iter().find_map(LaneScan::gap).map(|segment| Corrupt::Gap { segment });
    let mut heads = Vec::with_capacity(scans.len());
    for scan in &mut scans {
        heads.push(scan.next()?);
    }
    let mut merge = LaneMerge::new(known.base);
    loop {
        let ahead = heads
            .iter()
            .enumerate()
            .filter_map(|(lane, head)| head.as_ref().map(|found| (found.head.sequence, lane)));
        let Some((_, lane)) = ahead.min() else {
            break;
        };
        let next = scans[lane].next()?;
        if let Some(found) = std::mem::replace(&mut heads[lane], next) {
            merge.take(found);
        }
    }
    let damage = gap.or_else(|| merge.damage(known, &scans));
    Ok((merge.finish(known, &scans), damage))
}

/// Files by lane, each lane's by sequence.
fn by_lane(
    mut files: Vec<(SegmentId, u64)>,
) -> Result<BTreeMap<u16, Vec<(SegmentId, u64)>>, Corrupt> {
    files.sort_unstable();
    let mut lanes: BTreeMap<u16, Vec<(SegmentId, u64)>> = BTreeMap::new();
    for (id, len) in files {
        if id.lane >= WAL_LANES_MAX {
            return Err(Corrupt::Lanes { segment: id });
        }
        lanes.entry(id.lane).or_default().push((id, len));
    }
    Ok(lanes)
}

/// The log as taken so far.
struct LaneMerge {
    chain: LogChain<(Chunks, FramePlace)>,
    hard_state: HardState,
    newest: u64,
    /// Sequence of the last live entry.
    accepted: u64,
    witnessed: RaftIndex,
    /// The commit index of the newest frame counts up to here.
    proven: RaftIndex,
    doubt: Option<(RaftIndex, LogPosition)>,
    /// The first dead entry since the last live one.
    dead: Option<LogPosition>,
}

impl LaneMerge {
    fn new(base: ChainPoint) -> LaneMerge {
        LaneMerge {
            chain: LogChain::new(base),
            hard_state: HardState::default(),
            newest: 0,
            accepted: base.sequence,
            witnessed: base.index,
            proven: base.index,
            doubt: None,
            dead: None,
        }
    }

    fn take(&mut self, found: FoundFrame) {
        let (head, location) = (found.head, found.location);
        self.newest = head.sequence;
        // True of a frame with a damaged payload too: a vote is not to be forgotten with it.
        self.hard_state = head.hard_state;
        if head.sequence <= self.chain.base().sequence {
            self.proven = self.chain.base().index;
            return;
        }
        if head.kind == FrameKind::Entry {
            self.take_entry(found);
        }
        self.take_witness(&head, location);
        self.proven = self.proven_by(&head);
    }

    fn proven_by(&self, head: &FrameHeader) -> RaftIndex {
        let own = self.chain.point(head.index).filter(|point| point.sequence == head.sequence);
        let witnessed = self.chain.point(head.durable_upto);
        let witnessed = witnessed.filter(|point| point.checksum == head.durable_checksum);
        own.or(witnessed).map_or(self.chain.base().index, |point| point.index)
    }

    fn take_entry(&mut self, found: FoundFrame) {
        let head = found.head;
        let before = head.index.0.checked_sub(1).and_then(|i| self.chain.point(RaftIndex(i)));
        let is_next = before.is_some_and(|before| {
            (before.term, before.checksum) == (head.previous_term, head.previous_checksum)
        });
        let Some(chunks) = found.chunks.filter(|_| is_next) else {
            self.dead.get_or_insert(found.location);
            return;
        };
        let point = ChainPoint {
            index: head.index,
            term: head.term,
            checksum: found.checksum,
            sequence: head.sequence,
        };
        let LogPosition { segment, offset } = found.location;
        self.chain.put(point, (chunks, FramePlace::new(head.term, segment, offset, found.len)));
        self.accepted = head.sequence;
        self.witnessed = self.witnessed.min(RaftIndex(head.index.0 - 1));
        self.doubt = None;
        self.dead = None;
    }

    fn take_witness(&mut self, head: &FrameHeader, location: LogPosition) {
        if head.durable_upto < self.chain.base().index {
            return;
        }
        let there = self.chain.point(head.durable_upto);
        if there.is_some_and(|point| point.checksum == head.durable_checksum) {
            self.witnessed = self.witnessed.max(head.durable_upto);
        } else if self.doubt.is_none_or(|(upto, _)| upto < head.durable_upto) {
            self.doubt = Some((head.durable_upto, location));
        }
    }

    fn damage(&self, known: &LogExpectation, scans: &[LaneScan<'_>]) -> Option<Corrupt> {
        if known.is_used && self.newest == 0 {
            return Some(Corrupt::Empty);
        }
        self.doubt.map(|(durable_upto, witness)| self.missing(durable_upto, witness, scans))
    }

    fn finish(mut self, known: &LogExpectation, scans: &[LaneScan<'_>]) -> Recovered {
        let torn = scans.iter().filter_map(|scan| scan.damage).find_map(|damage| {
            let is_news = damage.next.is_none_or(|next| next > self.accepted);
            is_news.then_some(damage.location)
        });
        let verdict = match self.dead.or(torn) {
            Some(at) => LogVerdict::Torn { at },
            None => LogVerdict::Clean,
        };
        let (base, last) = (self.chain.base(), self.chain.last());
        let commit = &mut self.hard_state.commit;
        if !is_planted(Canary::TornCommitBelieved) {
            *commit = (*commit).min(self.proven);
        }
        *commit = (*commit).min(last.index).max(base.index);
        let lanes = scans.iter().filter_map(|scan| {
            scan.segments.first().map(|first| (first.id.lane, scan.segments.clone()))
        });
        let (chain, frames) = self.chain.split();
        let (payloads, places): (Vec<_>, Vec<_>) = frames.into_iter().unzip();
        let entry = |((point, ()), chunks): (&(ChainPoint, ()), Chunks)| Entry {
            index: point.index,
            term: point.term,
            chunks,
        };
        let entries = chain.links().zip(payloads).map(entry).collect();
        Recovered {
            verdict,
            hard_state: self.hard_state,
            entries,
            log_bytes: scans.iter().map(|scan| scan.uncovered_bytes).sum(),
            data_dir: known.data_dir,
            chain,
            places,
            witnessed: self.witnessed,
            newest: self.newest,
            next_sequence: self.newest.max(base.sequence).saturating_add(1),
            lanes: lanes.collect(),
        }
    }

    fn missing(
        &self,
        durable_upto: RaftIndex,
        witness: LogPosition,
        scans: &[LaneScan<'_>],
    ) -> Corrupt {
        // If the log is long enough, its end is a branch that the missing entry had replaced.
        let end = self.chain.last().index.next();
        let replaced = |scan: &LaneScan<'_>| {
            scan.damaged.range(..=durable_upto).next().map(|(index, at)| (*index, *at))
        };
        let (index, at) = if end <= durable_upto {
            (end, scans.iter().find_map(|scan| scan.damaged.get(&end).copied()))
        } else {
            let first = scans.iter().filter_map(replaced).min_by_key(|(index, _)| *index);
            first.map_or((durable_upto, None), |(index, at)| (index, Some(at)))
        };
        Corrupt::Entry { index, at, durable_upto, witness }
    }
}

impl Recovered {
    /// What the log starts after.
    #[must_use]
    pub fn base(&self) -> ChainPoint {
        self.chain.base()
    }

    /// The last entry; the base if there is none.
    #[must_use]
    pub fn last(&self) -> ChainPoint {
        self.chain.last()
    }

    /// Index and term of every entry in order, from the one after the base.
    pub fn points(&self) -> impl Iterator<Item = ChainPoint> {
        self.chain.links().map(|(point, _)| *point)
    }

    /// Where each lane goes on: after its last frame, dead ones included.
    pub fn ends(&self) -> impl Iterator<Item = LogPosition> {
        self.lanes.values().filter_map(|segments| {
            let last = segments.iter().rfind(|segment| segment.newest > 0)?;
            Some(LogPosition { segment: last.id, offset: last.end })
        })
    }
}

impl From<ScanStop> for Corrupt {
    fn from(stop: ScanStop) -> Corrupt {
        match stop {
            ScanStop::Unreadable(at, cause) => Corrupt::Unreadable { at: Some(at), cause },
            ScanStop::Version(at, version) => Corrupt::Version { at, version },
        }
    }
}

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Corrupt::Entry { index, at, durable_upto, witness } => {
                match at {
                    Some(at) => write!(f, "{at}: the frame of entry {index} is damaged")?,
                    None => write!(f, "no intact frame of entry {index} is left")?,
                }
                write!(
                    f,
                    ", though the log was durable up to entry {durable_upto} by the word of \
                     {witness}: {NO_START}; {REMEDY}"
                )
            }
            Corrupt::Gap { segment } => write!(
                f,
                "{segment} is missing between two others of its lane; put the file back if it \
                 was moved; else {NO_START}; {REMEDY}"
            ),
            Corrupt::Empty => write!(
                f,
                "wal holds not one intact frame of this data directory, though the log was in \
                 use; put its files back if they were moved; else {NO_START}; {REMEDY}"
            ),
            Corrupt::Unreadable { at: Some(at), cause } => {
                write!(
                    f,
                    "{at}: the log cannot be read: {cause}; see to the disk; {NO_START}; {REMEDY}"
                )
            }
            Corrupt::Unreadable { at: None, cause } => write!(
                f,
                "the directory wal cannot be synced and listed: {cause}; see to the disk and \
                 its permissions"
            ),
            Corrupt::Version { at, version } => write!(
                f,
                "{at}: a frame is of format {version} and this program reads format {} alone; \
                 start the version that wrote it",
                frame::VERSION
            ),
            Corrupt::Lanes { segment } => write!(
                f,
                "{segment} is of a lane that no log has: lanes are 0 to {}; move the file away \
                 if it was put there by hand",
                WAL_LANES_MAX - 1
            ),
        }
    }
}

impl std::error::Error for Corrupt {}
