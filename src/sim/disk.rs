//! A disk in memory that takes its time, answers out of order and loses what was not synced.
//!
//! Every file has two forms: what a reader sees, and what a power cut leaves. A write that is
//! done is in both, if the file itself is; a file made or grown is in the first alone until it
//! is synced. A new name is lost with the power unless the directory was synced.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::block::{BLOCK_BYTES, Blocks};
use crate::base::canary::{Canary, is_planted};
use crate::base::prng::Prng;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::wal::{LogAction, LogOp, LogPosition, Medium, SegmentId};

/// What a disk writes whole or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// How the process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// It alone is gone: what it had written is still in the kernel's hands.
    Killed,
    /// The machine lost power: only what was synced is certain.
    PowerCut,
}

#[derive(Clone, Debug, Default)]
struct SimSegment {
    seen: Option<Vec<u8>>,
    durable: Option<Vec<u8>>,
}

/// The segment files of one member, and the operations under way.
#[derive(Debug, Default)]
pub struct SimLogDisk {
    files: RefCell<BTreeMap<SegmentId, SimSegment>>,
    /// Names that are not durable, each after the one that it took the place of.
    renamed: RefCell<Vec<(SegmentId, SegmentId)>>,
    pending: BTreeMap<Token, LogOp>,
}

impl SimLogDisk {
    /// A copy of the files as they are now, without the operations under way.
    #[must_use]
    pub fn image(&self) -> SimLogDisk {
        let (files, renamed) = (self.files.clone(), self.renamed.clone());
        SimLogDisk { files, renamed, pending: BTreeMap::new() }
    }

    /// Takes an operation on.
    pub fn begin(&mut self, op: LogOp) {
        let mut others = self.pending.values();
        assert!(!others.any(|other| overlap(other, &op)), "two writes in flight overlap: {op:?}");
        let twice = self.pending.insert(op.token, op);
        assert!(twice.is_none(), "an operation was begun twice");
    }

    /// Operations that are under way.
    #[must_use]
    pub fn pending(&self) -> Vec<Token> {
        self.pending.keys().copied().collect()
    }

    /// Ends an operation well.
    pub fn finish(&mut self, token: Token) {
        let op = self.pending.remove(&token).expect("an operation under way");
        self.carry_out(&op, |_| true);
    }

    /// Ends an operation with a fault: any part of it may have been done.
    pub fn fail(&mut self, token: Token, prng: &mut Prng) {
        let op = self.pending.remove(&token).expect("an operation under way");
        if matches!(op.action, LogAction::Write { .. }) || prng.percent(50) {
            self.carry_out(&op, |_| prng.percent(50));
        }
    }

    /// Whether the operation fills a new segment.
    #[must_use]
    pub fn takes_space(&self, token: Token) -> bool {
        self.pending.get(&token).is_some_and(|op| matches!(op.action, LogAction::Zero { .. }))
    }

    /// Whether the operation writes to the log, which no want of space excuses.
    #[must_use]
    pub fn is_write(&self, token: Token) -> bool {
        self.pending.get(&token).is_some_and(|op| matches!(op.action, LogAction::Write { .. }))
    }

    /// The process ends. What was under way happens, or not, or in part.
    pub fn crash(&mut self, end: CrashKind, prng: &mut Prng) {
        for (_, op) in std::mem::take(&mut self.pending) {
            match prng.below(4) {
                0 => {}
                1 => self.carry_out(&op, |_| true),
                2 => {
                    let percent = prng.below(100);
                    self.carry_out(&op, |_| prng.percent(percent));
                }
                _ => {
                    let upto = prng.below(16) as usize;
                    self.carry_out(&op, |sector| sector < upto);
                }
            }
        }
        if end == CrashKind::PowerCut {
            self.lose_names();
            for file in self.files.borrow_mut().values_mut() {
                file.lose(prng);
            }
        }
        self.files.borrow_mut().retain(|_, file| file.seen.is_some());
    }

    /// Of all operations under way only the first sector happens, and none ends.
    pub fn tear(&mut self) {
        for (_, op) in std::mem::take(&mut self.pending) {
            self.carry_out(&op, |sector| sector == 0);
        }
    }

    /// What was renamed and is not durable has its old name again.
    fn lose_names(&mut self) {
        let files = self.files.get_mut();
        for (from, to) in self.renamed.get_mut().drain(..).rev() {
            files.remove(&to).into_iter().for_each(|file| drop(files.insert(from, file)));
        }
    }

    /// Segment files.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.files.borrow().len()
    }

    /// Lanes that have any.
    #[must_use]
    pub fn lanes(&self) -> u16 {
        let last = self.files.borrow().keys().next_back().map(|id| id.lane + 1);
        last.unwrap_or(0)
    }

    /// Spoils one bit of what was written. True if there was anything to spoil.
    pub fn rot(&mut self, prng: &mut Prng) -> bool {
        let mut files = self.files.borrow_mut();
        let mut written: Vec<(&mut SimSegment, usize)> = Vec::new();
        for file in files.values_mut() {
            let bytes = file.seen.as_deref().unwrap_or_default();
            if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
                written.push((file, last + 1));
            }
        }
        if written.is_empty() {
            return false;
        }
        let at = prng.below(written.len() as u64) as usize;
        let (file, len) = &mut written[at];
        let byte = prng.below(*len as u64) as usize;
        let bit = 1 << prng.below(8);
        for form in [&mut file.seen, &mut file.durable] {
            if let Some(found) = form.as_mut().and_then(|bytes| bytes.get_mut(byte)) {
                *found ^= bit;
            }
        }
        true
    }

    /// Where frames begin, by their sequence.
    #[must_use]
    pub fn frames(&self) -> Vec<LogPosition> {
        let mut frames = Vec::new();
        for (segment, file) in self.files.borrow().iter() {
            let blocks = file
                .seen
                .as_deref()
                .unwrap_or_default()
                .chunks(BLOCK_BYTES)
                .zip((0..).step_by(BLOCK_BYTES));
            for (block, offset) in blocks.filter(|(block, _)| block.starts_with(b"RINGBOLT")) {
                let sequence = u64::from_le_bytes(block[40..48].try_into().expect("eight bytes"));
                frames.push((sequence, LogPosition { segment: *segment, offset }));
            }
        }
        frames.sort_by_key(|(sequence, _)| *sequence);
        frames.into_iter().map(|(_, at)| at).collect()
    }

    /// Inverts a byte.
    pub fn spoil(&mut self, at: LogPosition) {
        let file = self.files.get_mut().get_mut(&at.segment).expect("a segment");
        for form in [&mut file.seen, &mut file.durable].into_iter().flatten() {
            form[at.offset as usize] ^= 0xff;
        }
    }

    /// Carries an operation out; of a write only the sectors that `lands` names.
    fn carry_out(&mut self, op: &LogOp, mut lands: impl FnMut(usize) -> bool) {
        let mut files = self.files.borrow_mut();
        let file = files.entry(op.segment).or_default();
        match &op.action {
            LogAction::Create { .. } => {
                if lands(0) {
                    file.seen = Some(Vec::new());
                }
            }
            LogAction::Zero { offset, len, .. } => {
                let Some(seen) = &mut file.seen else { return };
                assert_eq!(seen.len() as u64, *offset, "zeros go to a file's end");
                let sectors = *len as usize / SECTOR_BYTES;
                let grown = (0..sectors).take_while(|sector| lands(*sector)).count();
                seen.extend_from_slice(&vec![0; grown * SECTOR_BYTES]);
            }
            LogAction::Sync => {
                if lands(0) {
                    file.durable = file.seen.clone();
                    self.renamed.get_mut().clear();
                }
            }
            LogAction::Write { offset, blocks } => {
                let bytes = joined(blocks);
                for (at, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                    let start = *offset as usize + at * SECTOR_BYTES;
                    if !lands(at) {
                        continue;
                    }
                    for form in [&mut file.seen, &mut file.durable].into_iter().flatten() {
                        if let Some(place) = form.get_mut(start..start + sector.len()) {
                            place.copy_from_slice(sector);
                        }
                    }
                }
            }
            LogAction::Rename { to } => {
                if lands(0) {
                    let file = std::mem::take(file);
                    files.insert(*to, file);
                    if is_planted(Canary::DirectoryNotSynced) {
                        self.renamed.get_mut().push((op.segment, *to));
                    }
                }
            }
            LogAction::Delete => {
                if lands(0) {
                    *file = SimSegment::default();
                }
            }
        }
        files.retain(|_, file| file.seen.is_some() || file.durable.is_some());
    }
}

/// The bytes of a write.
pub(crate) fn joined(blocks: &Blocks) -> Vec<u8> {
    blocks.iter().map(|block| &block[..]).collect::<Vec<_>>().concat()
}

/// Whether two operations write to one place: then its content is undefined.
fn overlap(a: &LogOp, b: &LogOp) -> bool {
    let place = |op: &LogOp| match &op.action {
        LogAction::Write { offset, blocks } => {
            Some((*offset, *offset + blocks.padded_len() as u64))
        }
        _ => None,
    };
    let (Some(first), Some(second)) = (place(a), place(b)) else { return false };
    a.segment == b.segment && first.0 < second.1 && second.0 < first.1
}

impl SimSegment {
    /// Goes back to what was synced, or to anything between that and what was seen.
    fn lose(&mut self, prng: &mut Prng) {
        if self.seen == self.durable {
            return;
        }
        match prng.below(3) {
            0 => {}
            1 => self.seen.clone_from(&self.durable),
            _ => {
                let synced = self.durable.as_ref().map_or(0, Vec::len);
                if let Some(seen) = &mut self.seen {
                    let more = seen.len().saturating_sub(synced);
                    seen.truncate(synced + prng.below(more as u64 + 1) as usize);
                }
            }
        }
        self.durable.clone_from(&self.seen);
    }
}

impl Medium for SimLogDisk {
    fn settle(&self) -> Result<(), DiskFault> {
        self.renamed.borrow_mut().clear();
        for file in self.files.borrow_mut().values_mut() {
            file.durable.clone_from(&file.seen);
        }
        Ok(())
    }

    fn segments(&self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        let files = self.files.borrow();
        let seen = files.iter().rev().filter_map(|(id, file)| Some((*id, file.seen.as_ref()?)));
        Ok(seen.map(|(id, bytes)| (id, bytes.len() as u64)).collect())
    }

    fn read(&self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault> {
        let files = self.files.borrow();
        let bytes = files.get(&segment).and_then(|file| file.seen.as_deref());
        let bytes = bytes.ok_or(DiskFault::Os(2))?;
        let end = bytes.len().min(offset as usize + len);
        Ok(Bytes::copy_from_slice(bytes.get(offset as usize..end).unwrap_or_default()))
    }
}
