//! A snapshot's scratch file: runs of records, each sorted by revision and compressed.
//!
//! ```text
//! run: blocks, one after the other      block, 12 bytes and a zstd frame
//!                                        offset  size  field
//! record in a block, expanded                 0     4  bytes of the frame
//! offset  size  field                         4     4  bytes expanded
//!      0     8  revision                      8     4  CRC-32C of the frame
//!      8     4  sub
//!     12     4  bytes of the value
//!     16     1  1: a tombstone
//!     17     1  1: the value follows
//!     18        the value in etcd's form
//! ```
//!
//! A long value goes on in further blocks. So a merge holds one short block of each run, and only
//! the value whose turn it is.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::{Buf, Bytes};
use zstd_safe::{CCtx, DCtx};

use crate::base::crc::crc32c;
use crate::base::record::Record;
use crate::base::{ChangeId, Revision, Sub};
use crate::runtime::storage::write_back::WriteBack;

/// Records that are compressed together, and of each run in memory while the runs are merged, in
/// bytes.
const BLOCK_BYTES: usize = 64 << 10;
/// A level without entropy coding. The file lives only while it is read, so speed counts most.
const LEVEL: i32 = -3;
const HEAD_BYTES: usize = 18;
const BLOCK_HEAD_BYTES: usize = 12;

/// Where a run stands in its file.
pub(super) type Run = Range<u64>;

/// All of a record but its value.
#[derive(Clone, Copy, Default)]
pub(super) struct RunHead {
    pub(super) at: ChangeId,
    pub(super) is_tombstone: bool,
    /// Bytes of the value.
    pub(super) len: usize,
}

/// A record as a run holds it: with its value, or without.
pub(super) type RunEntry<'a> = (RunHead, Option<&'a [u8]>);

pub(super) fn entry_of(record: &Record) -> RunEntry<'_> {
    let value = record.hashed_value();
    (
        RunHead { at: record.at(), is_tombstone: record.is_tombstone(), len: value.len() },
        Some(value),
    )
}

pub(super) fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// A file to which runs are appended.
pub(super) struct RunFile {
    pub(super) file: File,
    end: u64,
    write_back: WriteBack,
    compressor: CCtx<'static>,
}

impl RunFile {
    /// Over an empty file.
    pub(super) fn new(file: File) -> RunFile {
        RunFile { file, end: 0, write_back: WriteBack::default(), compressor: CCtx::create() }
    }

    /// Writes a run of entries that come in order.
    pub(super) fn append<'a>(
        &mut self,
        entries: impl Iterator<Item = RunEntry<'a>>,
    ) -> io::Result<Run> {
        let (begin, mut block) = (self.end, Vec::with_capacity(2 * BLOCK_BYTES));
        for (RunHead { at: (revision, sub), is_tombstone, len }, value) in entries {
            let len = u32::try_from(len).map_err(|_| damaged("a record above 4 GiB"))?;
            block.extend_from_slice(&revision.0.to_le_bytes());
            block.extend_from_slice(&sub.0.to_le_bytes());
            block.extend_from_slice(&len.to_le_bytes());
            block.extend([is_tombstone, value.is_some()].map(u8::from));
            for piece in value.unwrap_or_default().chunks(BLOCK_BYTES) {
                block.extend_from_slice(piece);
                if block.len() >= BLOCK_BYTES {
                    self.write_block(&mut block)?;
                }
            }
            if block.len() >= BLOCK_BYTES {
                self.write_block(&mut block)?;
            }
        }
        if !block.is_empty() {
            self.write_block(&mut block)?;
        }
        Ok(begin..self.end)
    }

    fn write_block(&mut self, block: &mut Vec<u8>) -> io::Result<()> {
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(block.len()));
        let packed = self.compressor.compress(&mut frame, block, LEVEL);
        packed.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
        let mut out = Vec::with_capacity(BLOCK_HEAD_BYTES + frame.len());
        for word in [frame.len() as u32, block.len() as u32, crc32c(&frame)] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&frame);
        self.file.write_all_at(&out, self.end)?;
        self.end += out.len() as u64;
        block.clear();
        self.write_back.appended(&self.file, out.len())
    }
}

/// Runs side by side.
#[derive(Default)]
pub(super) struct RunMerge {
    runs: Vec<RunReader>,
    /// The next record of each run that has one.
    next: BinaryHeap<Reverse<(ChangeId, usize)>>,
    last: Option<ChangeId>,
    expander: DCtx<'static>,
}

/// A run as it is read.
struct RunReader {
    unread: Run,
    block: Bytes,
    head: RunHead,
    has_value: bool,
}

impl RunMerge {
    pub(super) fn of(file: &File, runs: &[Run]) -> io::Result<RunMerge> {
        let mut merge = RunMerge::default();
        runs.iter().try_for_each(|run| merge.add(file, run.clone()))?;
        Ok(merge)
    }

    /// Takes one more run. Its records come after those that were passed.
    pub(super) fn add(&mut self, file: &File, unread: Run) -> io::Result<()> {
        let (block, head) = Default::default();
        self.runs.push(RunReader { unread, block, head, has_value: false });
        self.read(file, self.runs.len() - 1)
    }

    /// The first record that is left, and whether its run has the value.
    pub(super) fn first(&self) -> Option<(RunHead, bool)> {
        let Reverse((_, run)) = self.next.peek()?;
        Some((self.runs[*run].head, self.runs[*run].has_value))
    }

    /// Passes it. Returns its value, which is empty if the run does not have it.
    pub(super) fn next(&mut self, file: &File) -> io::Result<Bytes> {
        let Some(Reverse((at, run))) = self.next.pop() else { return Ok(Bytes::new()) };
        if self.last.replace(at).is_some_and(|last| last >= at) {
            return Err(damaged("two records of a snapshot have the same revision"));
        }
        let value = self.runs[run].take_value(file, &mut self.expander)?;
        self.read(file, run).map(|()| value)
    }

    /// Finds the next record of a run.
    fn read(&mut self, file: &File, number: usize) -> io::Result<()> {
        let run = &mut self.runs[number];
        if run.block.is_empty() {
            if run.unread.is_empty() {
                run.block = Bytes::new();
                return Ok(());
            }
            run.read_block(file, &mut self.expander)?;
        }
        let Some(mut head) = run.block.get(..HEAD_BYTES) else {
            return Err(damaged("a record in the scratch file is cut short"));
        };
        let at = (Revision(head.get_i64_le()), Sub(head.get_u32_le()));
        let len = head.get_u32_le() as usize;
        run.head = RunHead { at, is_tombstone: head.get_u8() == 1, len };
        run.has_value = head.get_u8() == 1;
        run.block.advance(HEAD_BYTES);
        self.next.push(Reverse((at, number)));
        Ok(())
    }
}

impl RunReader {
    fn take_value(&mut self, file: &File, expander: &mut DCtx<'static>) -> io::Result<Bytes> {
        let len = if self.has_value { self.head.len } else { 0 };
        if len <= self.block.len() {
            return Ok(self.block.split_to(len));
        }
        let mut value = Vec::with_capacity(len);
        while value.len() + self.block.len() < len {
            value.extend_from_slice(&self.block);
            self.read_block(file, expander)?;
        }
        value.extend_from_slice(&self.block.split_to(len - value.len()));
        Ok(value.into())
    }

    fn read_block(&mut self, file: &File, expander: &mut DCtx<'static>) -> io::Result<()> {
        let mut head = [0; BLOCK_HEAD_BYTES];
        file.read_exact_at(&mut head, self.unread.start)?;
        let mut head = &head[..];
        let (stored, len, checksum) = (head.get_u32_le(), head.get_u32_le(), head.get_u32_le());
        let begin = self.unread.start + BLOCK_HEAD_BYTES as u64;
        if begin + u64::from(stored) > self.unread.end {
            return Err(damaged("a block of the scratch file is longer than its run"));
        }
        let mut frame = vec![0; stored as usize];
        file.read_exact_at(&mut frame, begin)?;
        if crc32c(&frame) != checksum {
            return Err(damaged("the checksum of a block of the scratch file is wrong"));
        }
        let mut block = Vec::with_capacity(len as usize);
        let expanded = expander.decompress(&mut block, &frame);
        expanded.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
        self.unread.start = begin + u64::from(stored);
        self.block = block.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_holds_no_long_value_before_its_turn() {
        let mut scratch = RunFile::new(tempfile::tempfile().expect("a file"));
        let lens = [1 << 20, BLOCK_BYTES - HEAD_BYTES, 3 * BLOCK_BYTES + 1, 7, 2 * BLOCK_BYTES, 0];
        let values = lens.map(|len| Vec::from_iter((0..len).map(|at| (at % 251) as u8)));
        let entry = |number: usize| {
            let at = (Revision(number as i64), Sub(0));
            (RunHead { at, is_tombstone: false, len: lens[number] }, Some(&values[number][..]))
        };
        let runs = [[0, 2, 3], [1, 4, 5]].map(|run| scratch.append(run.into_iter().map(entry)));
        let runs = runs.map(|run| run.expect("room"));
        let mut merge = RunMerge::of(&scratch.file, &runs).expect("two runs");
        for value in &values {
            assert!(merge.runs.iter().all(|run| run.block.len() <= 2 * BLOCK_BYTES));
            assert!(merge.next(&scratch.file).expect("a value") == value);
        }
        assert!(merge.first().is_none());
    }
}
