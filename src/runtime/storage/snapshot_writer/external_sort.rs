//! Records on their way into a bolt file: sorted by revision in runs, in a scratch file. Each run
//! is followed by a run of its heads alone. These are merged for the shape of the file, and then
//! the runs themselves for its bytes.
//!
//! A record may be announced by its head alone. Its value then comes after the shape is known.

use std::collections::VecDeque;
use std::fs::File;
use std::io;

use bytes::Bytes;

use super::hasher::Hasher;
use super::reorder::ReorderBuffer;
use super::runs::{Run, RunEntry, RunFile, RunHead, RunMerge, damaged, entry_of};
use crate::base::ChangeId;
use crate::base::record::Record;
use crate::bolt::write::{BoltShape, BoltWriter, ShapeBuilder};
use crate::node::{Bucket, ValueDemand};
use crate::shard::mvcc::hash::bucket_key;
use crate::shard::store::LargeValue;
use crate::wire::call::SnapshotPart;

/// Bytes of a snapshot that are made at a time. The last leaf of a part may pass it.
const SNAPSHOT_PART_BYTES: usize = 1 << 20;
/// Room for that leaf, if its values are of the usual size. A longer one leaves in several parts.
const LEAF_BYTES: usize = 64 << 10;

/// Bytes of a snapshot that stay in memory.
#[derive(Clone, Copy)]
pub(super) struct SortMemory {
    /// Records that are sorted at a time.
    pub(super) run_bytes: usize,
    /// Announced values that are read ahead of the client.
    pub(super) window_bytes: usize,
}

/// A snapshot's scratch file.
pub(crate) struct ExternalSort {
    scratch: RunFile,
    memory: SortMemory,
    /// Records that are not in the file yet, and their bytes in memory.
    open: Vec<OpenRecord>,
    open_bytes: usize,
    runs: Vec<Run>,
    heads: Vec<Run>,
    output: Option<BoltOutput>,
    /// The next part, if it was made before it was asked for.
    ahead: Option<io::Result<SnapshotPart>>,
}

enum OpenRecord {
    Whole(Record),
    Announced(RunHead),
}

impl OpenRecord {
    fn entry(&self) -> RunEntry<'_> {
        match self {
            OpenRecord::Whole(record) => entry_of(record),
            OpenRecord::Announced(head) => (*head, None),
        }
    }
}

/// The bolt file as it is made.
struct BoltOutput {
    shape: BoltShape,
    writer: Option<BoltWriter>,
    buckets: VecDeque<Bucket>,
    entries: std::vec::IntoIter<(Bytes, Bytes)>,
    records: Option<RunMerge>,
    values: ReorderBuffer,
    /// The announced version without whose value the file cannot go on.
    awaited: Option<ChangeId>,
    /// Pages that are being made, and earlier ones that were not taken.
    pages: Vec<u8>,
    made: Bytes,
    taken: u64,
    hasher: Hasher,
}

impl ExternalSort {
    /// Over an empty file.
    pub(super) fn new(file: File, memory: SortMemory) -> ExternalSort {
        ExternalSort {
            scratch: RunFile::new(file),
            memory,
            open: Vec::new(),
            open_bytes: 0,
            runs: Vec::new(),
            heads: Vec::new(),
            output: None,
            ahead: None,
        }
    }

    /// What it holds beyond the new sizes goes to the file with the next record.
    pub(super) fn resize(&mut self, memory: SortMemory) {
        self.memory = memory;
        if let Some(output) = &mut self.output {
            output.values.resize(memory.window_bytes, memory.run_bytes);
        }
    }

    pub(super) fn into_file(self) -> File {
        self.scratch.file
    }

    pub(super) fn file(&self) -> &File {
        &self.scratch.file
    }

    /// Takes a record; after the seal, one that was announced. True if that wrote to the file.
    pub(crate) fn add(&mut self, record: &Record) -> io::Result<bool> {
        // A huge value has its page to itself.
        let shares_page = record.shares_memory() && record.log().len() < SNAPSHOT_PART_BYTES;
        let record = if shares_page { record.copied() } else { record.clone() };
        let Some(output) = &mut self.output else {
            self.open_bytes += record.log().len();
            return self.push(OpenRecord::Whole(record));
        };
        output.awaited.take_if(|at| *at == record.at());
        output.values.add(record, &mut self.scratch)
    }

    /// Takes a version that will be added after the seal. True if that wrote to the file.
    pub(super) fn announce(&mut self, LargeValue { at, value }: LargeValue) -> io::Result<bool> {
        let head = RunHead { at, is_tombstone: false, len: value.kv_len as usize };
        self.push(OpenRecord::Announced(head))
    }

    fn push(&mut self, record: OpenRecord) -> io::Result<bool> {
        self.open.push(record);
        self.open_bytes += size_of::<OpenRecord>();
        let is_full = self.open_bytes >= self.memory.run_bytes;
        if is_full {
            self.close_run()?;
        }
        Ok(is_full)
    }

    fn close_run(&mut self) -> io::Result<()> {
        self.open.sort_unstable_by_key(|record| record.entry().0.at);
        let entries = || self.open.iter().map(OpenRecord::entry);
        self.runs.push(self.scratch.append(entries())?);
        self.heads.push(self.scratch.append(entries().map(|(head, _)| (head, None)))?);
        self.open.clear();
        self.open_bytes = 0;
        Ok(())
    }

    /// All records are there or announced: finds out the file's shape, and begins it.
    pub(crate) fn seal(&mut self, buckets: Vec<Bucket>) -> io::Result<()> {
        self.close_run()?;
        // What a run took in memory is for the merge now.
        self.open = Vec::new();
        let mut sizes = ShapeBuilder::new();
        for bucket in &buckets {
            sizes.bucket(bucket.name.as_bytes());
            bucket.entries.iter().for_each(|(key, value)| sizes.entry(key.len(), value.len()));
            if bucket.is_of_records() {
                let mut merge = RunMerge::of(self.file(), &self.heads)?;
                while let Some((head, _)) = merge.first() {
                    sizes.entry(bucket_key(head.at, head.is_tombstone).1, head.len);
                    merge.next(self.file())?;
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
            values: ReorderBuffer::new(self.memory.window_bytes, self.memory.run_bytes),
            awaited: None,
            pages,
            made: Bytes::new(),
            taken: 0,
            hasher: Hasher::start()?,
        });
        Ok(())
    }

    /// How much it wants the values that were announced.
    pub(super) fn demand(&self) -> ValueDemand {
        match &self.output {
            Some(output) if output.awaited.is_some() => ValueDemand::Blocked,
            Some(output) if output.values.has_room() => ValueDemand::HasRoom,
            _ => ValueDemand::Full,
        }
    }

    /// The next part of the file, and its digest after the last. `None`: an announced value has to
    /// come first.
    pub(crate) fn part(&mut self) -> io::Result<Option<SnapshotPart>> {
        self.ahead.take().map_or_else(|| self.make_part(), |part| part.map(Some))
    }

    /// Makes the next part while the last one is on its way to the client.
    pub(super) fn work_ahead(&mut self) {
        if self.output.as_ref().is_some_and(|output| output.writer.is_some()) {
            self.ahead = self.part().transpose();
        }
    }

    fn make_part(&mut self) -> io::Result<Option<SnapshotPart>> {
        let output = self.output.as_mut().ok_or(damaged("a part was asked for too early"))?;
        if output.made.is_empty() && !output.make_pages(&self.scratch.file, &self.runs)? {
            return Ok(None);
        }
        let len = output.made.len().min(SNAPSHOT_PART_BYTES + LEAF_BYTES);
        if len == 0 {
            let bytes = output.hasher.finish()?;
            return Ok(Some(SnapshotPart { bytes, remaining: 0, is_digest: true }));
        }
        let bytes = output.made.split_to(len);
        output.hasher.add(bytes.clone())?;
        output.taken += len as u64;
        let remaining = output.shape.bytes().checked_sub(output.taken);
        let remaining = remaining.ok_or(damaged("the file came out longer than it was to be"))?;
        Ok(Some(SnapshotPart { bytes, remaining, is_digest: false }))
    }
}

impl BoltOutput {
    /// Makes the pages of one part or more. False if an announced value has to come first.
    fn make_pages(&mut self, file: &File, runs: &[Run]) -> io::Result<bool> {
        self.pages.reserve((SNAPSHOT_PART_BYTES + LEAF_BYTES).saturating_sub(self.pages.len()));
        while self.pages.len() < SNAPSHOT_PART_BYTES && self.writer.is_some() {
            if self.awaited.is_some() {
                return Ok(false);
            }
            self.go_on(file, runs)?;
        }
        self.made = std::mem::take(&mut self.pages).into();
        Ok(true)
    }

    /// Writes one entry more, or what follows after the last.
    fn go_on(&mut self, file: &File, runs: &[Run]) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or(damaged("the file was ended already"))?;
        if let Some((key, value)) = self.entries.next() {
            writer.entry(&key, &value, &mut self.pages);
        } else if let Some(merge) = &mut self.records {
            let Some((head, has_value)) = merge.first() else {
                self.records = None;
                return Ok(());
            };
            let (key, key_len) = bucket_key(head.at, head.is_tombstone);
            let mut write = |value: &[u8]| writer.entry(&key[..key_len], value, &mut self.pages);
            if has_value {
                write(&merge.next(file)?);
            } else if self.values.take(head.at, file, write)? {
                merge.next(file)?;
            } else {
                self.awaited = Some(head.at);
            }
        } else if let Some(bucket) = self.buckets.pop_front() {
            writer.bucket(bucket.name.as_bytes(), &mut self.pages);
            if bucket.is_of_records() {
                self.records = Some(RunMerge::of(file, runs)?);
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use aws_lc_rs::digest::SHA256;

    use super::*;
    use crate::base::prng::Prng;
    use crate::base::record::PutFields;
    use crate::base::{LeaseId, Revision, Sub};
    use crate::runtime::storage::write_back::tests::{BYTES, assert_written_back};
    use crate::shard::tree::ValueRef;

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
        ExternalSort::new(file, SortMemory { run_bytes, window_bytes: 4 * run_bytes })
    }

    fn records(count: i64, prng: &mut Prng) -> Vec<Record> {
        let one = |number: i64| {
            let value = vec![number as u8; prng.below(2_000) as usize];
            record(2 + number / 3, (number % 3) as u32, &value)
        };
        (0..count).map(one).collect()
    }

    fn shuffle(records: &mut [Record], prng: &mut Prng) {
        for at in (1..records.len()).rev() {
            records.swap(at, prng.below(at as u64 + 1) as usize);
        }
    }

    /// Adds the records, and seals the file. Returns those that were only announced.
    fn gather(spool: &mut ExternalSort, records: &[Record], announced_above: usize) -> Vec<Record> {
        let is_late = |it: &&Record| it.value().len() > announced_above;
        let (late, whole): (Vec<_>, Vec<_>) = records.iter().partition(is_late);
        for record in whole {
            spool.add(record).expect("room");
        }
        for record in &late {
            let value = ValueRef { number: 0, kv_len: record.kv().len() as u32, kv_crc: 0 };
            spool.announce(LargeValue { at: record.at(), value }).expect("room");
        }
        spool.seal(buckets()).expect("a shape");
        late.into_iter().cloned().collect()
    }

    /// Takes the whole file, and adds late records when they are wanted. True if one was spilled.
    fn check(spool: &mut ExternalSort, late: &[Record], expected: &[u8], prng: &mut Prng) -> bool {
        let (mut file, mut late, mut has_spilled) = (Vec::new(), late.iter(), false);
        let digest = loop {
            while spool.demand() != ValueDemand::Full
                && let Some(record) = late.next()
            {
                has_spilled |= spool.add(record).expect("room");
            }
            assert_ne!(spool.demand(), ValueDemand::Blocked, "all values have come");
            if prng.below(2) == 0 {
                spool.work_ahead();
            }
            let Some(part) = spool.part().expect("a part") else { continue };
            if part.is_digest {
                break part.bytes;
            }
            assert!(part.bytes.len() <= SNAPSHOT_PART_BYTES + LEAF_BYTES);
            file.extend_from_slice(&part.bytes);
            assert_eq!(part.remaining, (expected.len() - file.len()) as u64);
        };
        assert!(file == expected);
        assert_eq!(digest, aws_lc_rs::digest::digest(&SHA256, &file).as_ref());
        has_spilled
    }

    #[test]
    fn records_in_any_order_come_out_by_revision() {
        let mut prng = Prng::new(5);
        for (count, run_bytes) in [(0, 1), (1, 1 << 20), (300, 1), (5_000, 100_000)] {
            let mut records = records(count, &mut prng);
            let expected = expected(&records);
            shuffle(&mut records, &mut prng);
            for announced_above in [usize::MAX, 1_000, 0] {
                let mut spool = spool(run_bytes);
                let late = gather(&mut spool, &records, announced_above);
                let has_spilled = check(&mut spool, &late, &expected, &mut prng);
                assert_eq!(has_spilled, late.len() > 1, "{count} records in runs of {run_bytes}");
            }
        }
    }

    #[test]
    fn values_that_come_nearly_in_order_stay_off_the_disk() {
        let (mut spool, mut prng) = (spool(100_000), Prng::new(5));
        let mut records = records(5_000, &mut prng);
        let expected = expected(&records);
        records.chunks_mut(350).for_each(|checkpoint| shuffle(checkpoint, &mut prng));
        let late = gather(&mut spool, &records, 0);
        assert!(!check(&mut spool, &late, &expected, &mut prng));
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
        for is_of_heads in [false, true] {
            let mut spool = spool(1_000);
            for number in 0..100 {
                spool.add(&record(2 + number, 0, b"value")).expect("room");
            }
            let runs = if is_of_heads { &spool.heads } else { &spool.runs };
            spool.file().write_all_at(b"xx", runs[1].end - 2).expect("room");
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

    #[test]
    fn huge_values_leave_one_at_a_time_and_in_short_parts() {
        let records = Vec::from_iter((2..7).map(|at| record(at, 0, &vec![at as u8; 3 << 20])));
        for announced_above in [usize::MAX, 0] {
            let mut spool = spool(100_000);
            let late = gather(&mut spool, &records, announced_above);
            check(&mut spool, &late, &expected(&records), &mut Prng::new(5));
        }
        let mut spool = spool(100_000);
        let late = gather(&mut spool, &records, 0);
        spool.add(&late[0]).expect("room");
        assert!(spool.part().expect("no error").is_some(), "the first value waits for no other");
    }
}
