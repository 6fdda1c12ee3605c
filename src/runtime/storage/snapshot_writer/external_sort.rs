//! Records on their way into a bolt file: sorted by revision in runs, compressed, in a scratch
//! file. Each run is followed by a run of its heads alone. These are merged for the shape of the
//! file, and then the runs themselves for its bytes.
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
//!     17        the value in etcd's form
//! ```

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::{Buf, Bytes};
use zstd_safe::{CCtx, DCtx};

use super::hasher::Hasher;
use crate::base::record::Record;
use crate::base::{ChangeId, Revision, Sub};
use crate::bolt::write::{BoltShape, BoltWriter, ShapeBuilder};
use crate::node::Bucket;
use crate::runtime::storage::write_back::WriteBack;
use crate::shard::mvcc::hash::bucket_key;
use crate::wire::call::SnapshotPart;

/// Bytes of a snapshot that are made at a time. The last leaf of a part may pass it.
const SNAPSHOT_PART_BYTES: usize = 1 << 20;
/// Records that are compressed together in a scratch file, and of each run in memory while the runs
/// are merged, in bytes.
const SNAPSHOT_BLOCK_BYTES: usize = 64 << 10;

/// A level without entropy coding. The file lives only while it is read, so speed counts most.
const LEVEL: i32 = -3;
const HEAD_BYTES: usize = 17;
const BLOCK_HEAD_BYTES: usize = 12;

/// A record's key in the file, and how long it is.
type BucketKey = ([u8; 18], usize);

/// A snapshot's scratch file.
pub(in crate::runtime) struct ExternalSort {
    file: File,
    end: u64,
    write_back: WriteBack,
    /// Records that are not in the file yet, and their bytes in memory.
    open: Vec<Record>,
    open_bytes: usize,
    run_bytes: usize,
    /// Where each run begins and ends, and each run of heads.
    runs: Vec<(u64, u64)>,
    heads: Vec<(u64, u64)>,
    compressor: CCtx<'static>,
    output: Option<BoltOutput>,
    /// The next part, if it was made before it was asked for.
    ahead: Option<io::Result<SnapshotPart>>,
}

/// The bolt file as it is made.
struct BoltOutput {
    shape: BoltShape,
    writer: Option<BoltWriter>,
    buckets: VecDeque<Bucket>,
    entries: std::vec::IntoIter<(Bytes, Bytes)>,
    records: Option<RunMerge>,
    /// Pages that were made and not taken.
    pages: Vec<u8>,
    taken: u64,
    hasher: Hasher,
}

fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl ExternalSort {
    /// Over an empty file. So many bytes of records are sorted in memory.
    pub(super) fn new(file: File, run_bytes: usize) -> ExternalSort {
        ExternalSort {
            file,
            end: 0,
            write_back: WriteBack::default(),
            open: Vec::new(),
            open_bytes: 0,
            run_bytes,
            runs: Vec::new(),
            heads: Vec::new(),
            compressor: CCtx::create(),
            output: None,
            ahead: None,
        }
    }

    pub(super) fn into_file(self) -> File {
        self.file
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Takes a record. True if that wrote to the file.
    pub(in crate::runtime) fn add(&mut self, record: &Record) -> io::Result<bool> {
        self.open.push(if record.shares_memory() { record.copied() } else { record.clone() });
        self.open_bytes += size_of::<Record>() + record.log().len();
        let is_full = self.open_bytes >= self.run_bytes;
        if is_full {
            self.close_run()?;
        }
        Ok(is_full)
    }

    fn close_run(&mut self) -> io::Result<()> {
        if self.open.is_empty() {
            return Ok(());
        }
        self.open.sort_unstable_by_key(Record::at);
        let (records, heads) =
            (self.write_run(RunContent::Records)?, self.write_run(RunContent::Heads)?);
        self.runs.push(records);
        self.heads.push(heads);
        self.open.clear();
        self.open_bytes = 0;
        Ok(())
    }

    /// Returns where the run begins and ends.
    fn write_run(&mut self, content: RunContent) -> io::Result<(u64, u64)> {
        let (begin, mut block) = (self.end, Vec::with_capacity(2 * SNAPSHOT_BLOCK_BYTES));
        for at in 0..self.open.len() {
            let record = &self.open[at];
            let ((revision, sub), value) = (record.at(), record.hashed_value());
            let len = u32::try_from(value.len()).map_err(|_| damaged("a record above 4 GiB"))?;
            block.extend_from_slice(&revision.0.to_le_bytes());
            block.extend_from_slice(&sub.0.to_le_bytes());
            block.extend_from_slice(&len.to_le_bytes());
            block.push(u8::from(record.is_tombstone()));
            if content == RunContent::Records {
                block.extend_from_slice(value);
            }
            if block.len() >= SNAPSHOT_BLOCK_BYTES || at + 1 == self.open.len() {
                self.write_block(&mut block)?;
            }
        }
        Ok((begin, self.end))
    }

    fn write_block(&mut self, block: &mut Vec<u8>) -> io::Result<()> {
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(block.len()));
        let packed = self.compressor.compress(&mut frame, block, LEVEL);
        packed.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
        let mut out = Vec::with_capacity(BLOCK_HEAD_BYTES + frame.len());
        for word in [frame.len() as u32, block.len() as u32, crc32c::crc32c(&frame)] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&frame);
        self.file.write_all_at(&out, self.end)?;
        self.end += out.len() as u64;
        block.clear();
        self.write_back.appended(&self.file, out.len())
    }

    /// All records are there: finds out the file's shape, and begins it.
    pub(in crate::runtime) fn seal(&mut self, buckets: Vec<Bucket>) -> io::Result<()> {
        self.close_run()?;
        // What a run took in memory is for the merge now.
        self.open = Vec::new();
        let mut sizes = ShapeBuilder::new();
        for bucket in &buckets {
            sizes.bucket(bucket.name.as_bytes());
            bucket.entries.iter().for_each(|(key, value)| sizes.entry(key.len(), value.len()));
            if bucket.is_of_records() {
                let mut merge = RunMerge::new(&self.file, &self.heads, RunContent::Heads)?;
                while let Some((key, head, _)) = merge.first() {
                    sizes.entry(key.1, head.len);
                    merge.next(&self.file)?;
                }
            }
        }
        let shape = sizes.finish();
        let mut pages = Vec::new();
        let writer = Some(BoltWriter::new(shape, &mut pages));
        self.output = Some(BoltOutput {
            shape,
            writer,
            buckets: buckets.into(),
            entries: Vec::new().into_iter(),
            records: None,
            pages,
            taken: 0,
            hasher: Hasher::start()?,
        });
        Ok(())
    }

    /// The next part of the file, and its digest after the last.
    pub(in crate::runtime) fn part(&mut self) -> io::Result<SnapshotPart> {
        self.ahead.take().unwrap_or_else(|| self.make_part())
    }

    /// Makes the next part while the last one is on its way to the client.
    pub(super) fn work_ahead(&mut self) {
        self.ahead = Some(self.part());
    }

    fn make_part(&mut self) -> io::Result<SnapshotPart> {
        let output = self.output.as_mut().ok_or(damaged("a part was asked for too early"))?;
        output.pages.reserve(SNAPSHOT_PART_BYTES + SNAPSHOT_BLOCK_BYTES);
        while output.pages.len() < SNAPSHOT_PART_BYTES && output.writer.is_some() {
            output.go_on(&self.file, &self.runs)?;
        }
        let len = output.pages.len();
        if len == 0 {
            let bytes = output.hasher.finish()?;
            return Ok(SnapshotPart { bytes, remaining: 0, is_digest: true });
        }
        let bytes = Bytes::from(std::mem::take(&mut output.pages));
        output.hasher.add(bytes.clone())?;
        output.taken += len as u64;
        let remaining = output.shape.bytes().checked_sub(output.taken);
        let remaining = remaining.ok_or(damaged("the file came out longer than it was to be"))?;
        Ok(SnapshotPart { bytes, remaining, is_digest: false })
    }
}

impl BoltOutput {
    /// Writes one entry more, or what follows after the last.
    fn go_on(&mut self, file: &File, runs: &[(u64, u64)]) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or(damaged("the file was ended already"))?;
        if let Some((key, value)) = self.entries.next() {
            writer.entry(&key, &value, &mut self.pages);
        } else if let Some(merge) = &mut self.records {
            if let Some(((key, key_len), _, value)) = merge.first() {
                writer.entry(&key[..key_len], value, &mut self.pages);
                merge.next(file)?;
            } else {
                self.records = None;
            }
        } else if let Some(bucket) = self.buckets.pop_front() {
            writer.bucket(bucket.name.as_bytes(), &mut self.pages);
            if bucket.is_of_records() {
                self.records = Some(RunMerge::new(file, runs, RunContent::Records)?);
            }
            self.entries = bucket.entries.into_iter();
        } else {
            let writer = self.writer.take().ok_or(damaged("the file was ended already"))?;
            if !writer.finish(&mut self.pages) {
                return Err(damaged("the file came out in another shape than it was to have"));
            }
        }
        Ok(())
    }
}

/// What a run holds of its records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RunContent {
    Records,
    Heads,
}

/// All runs side by side.
struct RunMerge {
    content: RunContent,
    runs: Vec<SortedRun>,
    /// The next record of each run that has one.
    next: BinaryHeap<Reverse<(ChangeId, usize)>>,
    last: Option<ChangeId>,
    expander: DCtx<'static>,
}

/// A run as it is read.
struct SortedRun {
    at: u64,
    end: u64,
    block: Bytes,
    head: RunHead,
}

#[derive(Clone, Copy, Default)]
struct RunHead {
    at: ChangeId,
    is_tombstone: bool,
    len: usize,
    /// Bytes of the value that follow in this run.
    stored: usize,
}

impl RunMerge {
    fn new(file: &File, runs: &[(u64, u64)], content: RunContent) -> io::Result<RunMerge> {
        let open = |(at, end): &(u64, u64)| SortedRun {
            at: *at,
            end: *end,
            block: Bytes::new(),
            head: RunHead::default(),
        };
        let mut merge = RunMerge {
            content,
            runs: runs.iter().map(open).collect(),
            next: BinaryHeap::new(),
            last: None,
            expander: DCtx::create(),
        };
        for run in 0..merge.runs.len() {
            merge.read(file, run)?;
        }
        Ok(merge)
    }

    /// The first record that is left: its key with its length, its head, and its value.
    fn first(&self) -> Option<(BucketKey, RunHead, &[u8])> {
        let Reverse((_, run)) = self.next.peek()?;
        let SortedRun { block, head, .. } = &self.runs[*run];
        Some((bucket_key(head.at, head.is_tombstone), *head, &block[..head.stored]))
    }

    /// Passes it.
    fn next(&mut self, file: &File) -> io::Result<()> {
        let Some(Reverse((at, run))) = self.next.pop() else { return Ok(()) };
        if self.last.replace(at).is_some_and(|last| last >= at) {
            return Err(damaged("two records of a snapshot have the same revision"));
        }
        let SortedRun { block, head, .. } = &mut self.runs[run];
        block.advance(head.stored);
        self.read(file, run)
    }

    /// Finds the next record of a run.
    fn read(&mut self, file: &File, number: usize) -> io::Result<()> {
        let run = &mut self.runs[number];
        if run.block.is_empty() {
            if run.at >= run.end {
                return Ok(());
            }
            run.read_block(file, &mut self.expander)?;
        }
        let Some(mut head) = run.block.get(..HEAD_BYTES) else {
            return Err(damaged("a record in the scratch file is cut short"));
        };
        let at = (Revision(head.get_i64_le()), Sub(head.get_u32_le()));
        let len = head.get_u32_le() as usize;
        let is_tombstone = head.get_u8() == 1;
        run.block.advance(HEAD_BYTES);
        let stored = if self.content == RunContent::Records { len } else { 0 };
        if run.block.len() < stored {
            return Err(damaged("a record in the scratch file is cut short"));
        }
        run.head = RunHead { at, is_tombstone, len, stored };
        self.next.push(Reverse((at, number)));
        Ok(())
    }
}

impl SortedRun {
    fn read_block(&mut self, file: &File, expander: &mut DCtx<'static>) -> io::Result<()> {
        let mut head = [0; BLOCK_HEAD_BYTES];
        file.read_exact_at(&mut head, self.at)?;
        let mut head = &head[..];
        let (stored, len, checksum) = (head.get_u32_le(), head.get_u32_le(), head.get_u32_le());
        let begin = self.at + BLOCK_HEAD_BYTES as u64;
        if begin + u64::from(stored) > self.end {
            return Err(damaged("a block of the scratch file is longer than its run"));
        }
        let mut frame = vec![0; stored as usize];
        file.read_exact_at(&mut frame, begin)?;
        if crc32c::crc32c(&frame) != checksum {
            return Err(damaged("the checksum of a block of the scratch file is wrong"));
        }
        let mut block = Vec::with_capacity(len as usize);
        let expanded = expander.decompress(&mut block, &frame);
        expanded.map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
        self.at = begin + u64::from(stored);
        self.block = block.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::SHA256;

    use super::*;
    use crate::base::LeaseId;
    use crate::base::prng::Prng;
    use crate::base::record::PutFields;
    use crate::runtime::storage::write_back::tests::{BYTES, assert_written_back};

    fn record(revision: i64, sub: u32, value: &[u8]) -> Record {
        let (revision, sub) = (Revision(revision), Sub(sub));
        if value.is_empty() {
            return Record::tombstone(b"gone", revision, sub);
        }
        let (create, lease) = (revision, LeaseId(0));
        Record::put(PutFields { key: b"key", value, revision, sub, create, version: 1, lease })
    }

    fn buckets() -> Vec<Bucket> {
        let entry = |key: &'static str| (Bytes::from_static(key.as_bytes()), Bytes::new());
        vec![
            Bucket { name: "alarm", entries: vec![entry("a"), entry("b")] },
            Bucket { name: "key", entries: Vec::new() },
            Bucket { name: "meta", entries: vec![entry("c")] },
        ]
    }

    /// The file that records in order make.
    fn expected(records: &[Record]) -> Vec<u8> {
        let key_of = |record: &Record| bucket_key(record.at(), record.is_tombstone());
        let mut sizes = ShapeBuilder::new();
        for bucket in buckets() {
            sizes.bucket(bucket.name.as_bytes());
            bucket.entries.iter().for_each(|(key, value)| sizes.entry(key.len(), value.len()));
            for record in records.iter().filter(|_| bucket.is_of_records()) {
                sizes.entry(key_of(record).1, record.hashed_value().len());
            }
        }
        let mut out = Vec::new();
        let mut writer = BoltWriter::new(sizes.finish(), &mut out);
        for bucket in buckets() {
            writer.bucket(bucket.name.as_bytes(), &mut out);
            bucket.entries.iter().for_each(|(key, value)| writer.entry(key, value, &mut out));
            for record in records.iter().filter(|_| bucket.is_of_records()) {
                let (key, len) = key_of(record);
                writer.entry(&key[..len], record.hashed_value(), &mut out);
            }
        }
        assert!(writer.finish(&mut out));
        out
    }

    fn spool(run_bytes: usize) -> ExternalSort {
        let file = tempfile::tempfile().expect("a file");
        ExternalSort::new(file, run_bytes)
    }

    #[test]
    fn records_in_any_order_come_out_by_revision() {
        let mut prng = Prng::new(5);
        for (count, run_bytes) in [(0, 1), (1, 1 << 20), (300, 1), (5_000, 100_000)] {
            let mut records = Vec::new();
            for number in 0..count {
                let value = vec![b'v'; prng.below(2_000) as usize];
                records.push(record(2 + number / 3, (number % 3) as u32, &value));
            }
            let expected = expected(&records);
            for at in (1..records.len()).rev() {
                records.swap(at, prng.below(at as u64 + 1) as usize);
            }
            let mut spool = spool(run_bytes);
            for record in &records {
                spool.add(record).expect("room");
            }
            spool.seal(buckets()).expect("a shape");
            let mut file = Vec::new();
            let digest = loop {
                let part = spool.part().expect("a part");
                if part.is_digest {
                    break part.bytes;
                }
                if prng.below(2) == 0 {
                    spool.work_ahead();
                }
                file.extend_from_slice(&part.bytes);
                assert_eq!(part.remaining, (expected.len() - file.len()) as u64);
            };
            assert!(file == expected, "{count} records in runs of {run_bytes}");
            assert_eq!(digest, aws_lc_rs::digest::digest(&SHA256, &file).as_ref());
        }
    }

    #[test]
    fn runs_go_to_the_disk_at_once() {
        let (mut spool, mut prng) = (spool(100_000), Prng::new(5));
        for number in 0..2 * BYTES as i64 / 10_000 {
            let value = Vec::from_iter((0..10_000).map(|_| prng.below(256) as u8));
            spool.add(&record(2 + number, 0, &value)).expect("room");
        }
        assert_written_back(spool.file());
    }

    #[test]
    fn what_the_disk_changes_is_noticed() {
        for content in [RunContent::Records, RunContent::Heads] {
            let mut spool = spool(1_000);
            for number in 0..100 {
                spool.add(&record(2 + number, 0, b"value")).expect("room");
            }
            let runs = if content == RunContent::Records { &spool.runs } else { &spool.heads };
            spool.file.write_all_at(b"xx", runs[1].1 - 2).expect("room");
            assert!(spool.seal(buckets()).and_then(|()| spool.part()).is_err());
        }
    }

    #[test]
    fn a_record_that_came_twice_is_noticed() {
        let mut spool = spool(1_000);
        for _ in 0..2 {
            spool.add(&record(2, 0, b"value")).expect("room");
        }
        assert!(spool.seal(buckets()).is_err());
    }
}
