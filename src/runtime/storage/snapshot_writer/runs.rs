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
            block.extend_from_slice(value.unwrap_or_default());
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

    /// The first record that is left.
    pub(super) fn first(&self) -> Option<RunEntry<'_>> {
        let Reverse((_, run)) = self.next.peek()?;
        let RunReader { block, head, has_value, .. } = &self.runs[*run];
        Some((*head, has_value.then(|| &block[..head.len])))
    }

    /// Passes it.
    pub(super) fn next(&mut self, file: &File) -> io::Result<()> {
        let Some(Reverse((at, run))) = self.next.pop() else { return Ok(()) };
        if self.last.replace(at).is_some_and(|last| last >= at) {
            return Err(damaged("two records of a snapshot have the same revision"));
        }
        let RunReader { block, head, has_value, .. } = &mut self.runs[run];
        block.advance(if *has_value { head.len } else { 0 });
        self.read(file, run)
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
        if run.has_value && run.block.len() < len {
            return Err(damaged("a record in the scratch file is cut short"));
        }
        self.next.push(Reverse((at, number)));
        Ok(())
    }
}

impl RunReader {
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
