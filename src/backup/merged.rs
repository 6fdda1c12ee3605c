//! Merges the segments of past hours into few objects.
//!
//! ```text
//! bytes of the index u32, little-endian; the index in an envelope; the segments, each as it was
//! ```
//!
//! The segments keep their envelopes. So they keep their keys and their times, and damage to a
//! merged object spoils only the segments that it hits, unless it hits the index.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{Read, Write};

use prost::Message;
use xxhash_rust::xxh3::Xxh3;

use super::ArchiveFault::Damaged;
use super::jobs::ArchiveWorker;
use super::name::{HOUR_MS, Object, ObjectKind, TimeMark};
use super::reader::{ArchiveReader, StoredSegment};
use super::run::SegmentRun;
use super::{ArchiveError, Catalog, read_scratch};
use crate::base::limits::COUNT_MAX;

/// A merged object ends with so many bytes, once it covers so much time.
const MERGED_BYTES: u64 = 256 << 20;
const MERGED_MS_MIN: u64 = 60_000;
const INDEX_BYTES_MAX: u64 = 16 << 20;
/// Bytes that are fetched in the hope that they hold the index.
const INDEX_BYTES_USUAL: u64 = 128 << 10;
/// Ranges of hours that one call merges.
const RANGES_PER_CALL: usize = 2;

#[derive(Clone, PartialEq, Message)]
struct MergedIndex {
    #[prost(message, repeated, tag = "1")]
    segments: Vec<MergedEntry>,
    /// XXH3-64 of all bytes after the index.
    #[prost(fixed64, tag = "2")]
    checksum: u64,
}

/// What the name of a segment says. Its first revision follows from the one before.
#[derive(Clone, Copy, PartialEq, Message)]
struct MergedEntry {
    #[prost(int64, tag = "1")]
    last: i64,
    #[prost(int64, tag = "2")]
    mark: i64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
    #[prost(uint64, tag = "4")]
    bytes: u64,
}

/// What one call of `merge` has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergeReport {
    /// Segments that are deleted.
    pub segments: usize,
    /// The first segment that was damaged. It is merged as it is.
    pub damage: Option<String>,
}

impl ArchiveReader<'_> {
    /// The segments of a merged object, and the checksum of their bytes.
    pub(super) fn merged_index(
        &self,
        merged: &Object,
    ) -> Result<(Vec<StoredSegment>, u64), ArchiveError> {
        let odd = || Damaged.because("its index does not fit its name or its length");
        let read = || {
            let mut front = self.get(merged, 0..merged.bytes.min(INDEX_BYTES_USUAL))?;
            let end = 4 + u64::from(u32::from_le_bytes(*front.first_chunk().ok_or_else(odd)?));
            if end > merged.bytes.min(INDEX_BYTES_MAX) {
                return Err(odd());
            }
            front.extend(self.get(merged, end.min(front.len() as u64)..end)?);
            let index = self.plain(merged, &front[4..end as usize], INDEX_BYTES_MAX)?;
            let index = MergedIndex::decode(index).map_err(|why| Damaged.because(why))?;
            Ok((segments_of(merged, &index, end).ok_or_else(odd)?, index.checksum))
        };
        read().map_err(|why| why.of(merged))
    }

    /// Reads all of a merged object. Returns its segments if each byte is as it was written.
    fn read_back(&self, merged: &Object) -> Result<Vec<StoredSegment>, ArchiveError> {
        let (segments, checksum) = self.merged_index(merged)?;
        let (mut source, mut sum) =
            (self.stream(merged, segments[0].offset..merged.bytes), Xxh3::new());
        let mut buffer = vec![0; 64 << 10];
        loop {
            match source.read(&mut buffer).map_err(|why| ArchiveError::from(why).of(merged))? {
                0 if sum.digest() == checksum => return Ok(segments),
                0 => return Err(Damaged.because("it reads back differently").of(merged)),
                len => sum.update(&buffer[..len]),
            }
        }
    }
}

/// `None`: the index is not that of this object.
fn segments_of(
    merged: &Object,
    index: &MergedIndex,
    mut offset: u64,
) -> Option<Vec<StoredSegment>> {
    let (mut segments, mut first) = (Vec::new(), merged.revisions().0);
    for MergedEntry { last, mark, time_ms, bytes } in index.segments.iter().copied() {
        let is_sane = (first - 1..=merged.revisions().1).contains(&last) && time_ms <= COUNT_MAX;
        let (kind, mark) =
            (ObjectKind::Segment { first, last }, TimeMark { revision: mark, time_ms });
        let segment = is_sane.then_some(Object { kind, mark, bytes, ..*merged })?;
        segments.push(StoredSegment { segment, holder: *merged, offset });
        (first, offset) = (last + 1, offset.checked_add(bytes)?);
    }
    (segments.last()?.segment.end() == merged.end() && offset == merged.bytes).then_some(segments)
}

impl ArchiveWorker<'_> {
    /// Merges the oldest segments, but none of this hour or the last. An original is deleted only
    /// after its merged object was read back.
    pub(super) fn merge(&self, now_ms: u64) -> Result<MergeReport, ArchiveError> {
        let (archive, mut report) = (self.reader.archive, MergeReport::default());
        let mut catalog = Catalog::outline(archive, now_ms)?;
        self.allow_merging(&catalog)?;
        catalog.list_hours(archive, |objects, hours| {
            objects.hours.iter().take(RANGES_PER_CALL).any(|early| early.from == hours.from)
        })?;
        for objects in catalog.timelines.values() {
            let (merged, mut runs): (Vec<SegmentRun>, _) =
                objects.runs.iter().partition(|run| run.is_merged());
            runs.retain(|run| run.front.hour() + 1 < now_ms / HOUR_MS);
            // A merge may have been interrupted, or another runner may be at work.
            let mut copied = BTreeSet::new();
            for earlier in merged.iter().filter(|it| runs.iter().any(|run| overlap(it, run))) {
                match self.reader.read_back(&earlier.front) {
                    Ok(segments) => copied.extend(segments.into_iter().map(|it| it.segment)),
                    Err(why) if why.is_of_object() => {}
                    Err(why) => return Err(why),
                }
            }
            for run in &runs {
                match self.merge_run(run, &copied, &mut report) {
                    Err(why) if why.fault == super::ArchiveFault::Missing => {}
                    merged => merged?,
                }
            }
        }
        self.delete_duplicates(now_ms).map(|()| report)
    }

    /// Runners that merge at the same time each store a copy. All of them rank the copies alike,
    /// and delete one only if intact copies of a higher rank have all of its segments.
    fn delete_duplicates(&self, now_ms: u64) -> Result<(), ArchiveError> {
        let catalog = Catalog::outline(self.reader.archive, now_ms)?;
        for objects in catalog.timelines.values() {
            let mut merged = Vec::from_iter(objects.runs.iter().filter(|run| run.is_merged()));
            merged.sort_by_key(|run| (Reverse(run.bytes), run.front));
            for (rank, copy) in merged.iter().enumerate() {
                let better = merged[..rank].iter().filter(|it| overlap(it, copy));
                match self.is_duplicate(&copy.front, &Vec::from_iter(better.map(|it| it.front))) {
                    Ok(true) => self.delete(&[copy.front])?,
                    Err(why) if !why.is_of_object() => return Err(why),
                    Ok(false) | Err(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Whether other merged objects are intact, and have all segments of this one.
    fn is_duplicate(&self, copy: &Object, others: &[Object]) -> Result<bool, ArchiveError> {
        if others.is_empty() {
            return Ok(false);
        }
        let index = |merged: &Object| {
            let (segments, _) = self.reader.merged_index(merged)?;
            Ok::<_, ArchiveError>(BTreeSet::from_iter(segments.into_iter().map(|it| it.segment)))
        };
        let mut own = index(copy)?;
        for other in others {
            own = &own - &index(other)?;
        }
        if own.is_empty() {
            others.iter().try_for_each(|other| self.reader.read_back(other).map(drop))?;
        }
        Ok(own.is_empty())
    }

    fn merge_run(
        &self,
        run: &SegmentRun,
        copied: &BTreeSet<Object>,
        report: &mut MergeReport,
    ) -> Result<(), ArchiveError> {
        let is_copied = |it: &StoredSegment| copied.contains(&it.segment);
        let segments = self.reader.segments(run)?;
        for mut left in segments.chunk_by(|one, next| is_copied(one) == is_copied(next)) {
            while let Some(first) = left.first() {
                let (until_ms, mut bytes) = (first.segment.mark.time_ms + MERGED_MS_MIN, 0_u64);
                let is_end = |it: &StoredSegment| {
                    bytes = bytes.saturating_add(it.segment.bytes);
                    bytes >= MERGED_BYTES && it.segment.mark.time_ms >= until_ms
                };
                let count = left.iter().position(is_end).map_or(left.len(), |at| at + 1);
                let (part, rest) = left.split_at(count);
                if !is_copied(first) {
                    self.store_merged(part, report)?;
                }
                self.delete(&Vec::from_iter(part.iter().map(|it| it.segment)))?;
                (report.segments, left) = (report.segments + count, rest);
            }
        }
        Ok(())
    }

    fn store_merged(
        &self,
        segments: &[StoredSegment],
        report: &mut MergeReport,
    ) -> Result<(), ArchiveError> {
        let (reader, mut sum, mut left) = (&self.reader, Xxh3::new(), segments);
        let bytes = segments.iter().fold(0, |sum, it| it.segment.bytes.saturating_add(sum));
        let mut file = reader.scratch.file(bytes)?;
        while !left.is_empty() {
            for sealed in reader.fetch(left) {
                let (sealed, stored) = (sealed?, left.split_off_first().expect("it was fetched"));
                let damage = reader.unseal(stored, &sealed).err().filter(|it| it.fault == Damaged);
                report.damage = report.damage.take().or(damage.map(|why| why.text));
                sum.update(&sealed);
                file.write_all(&sealed).map_err(|why| format!("--scratch-dir: {why}"))?;
            }
        }
        let (front, back) = (segments[0].segment, segments[segments.len() - 1].segment);
        let (first, last, from) = (front.revisions().0, back.revisions().1, front.mark);
        let kind = ObjectKind::Merged { first, last, from, merger: self.writer };
        let entry = |StoredSegment { segment: it, .. }: &StoredSegment| MergedEntry {
            last: it.revisions().1,
            mark: it.mark.revision,
            time_ms: it.mark.time_ms,
            bytes: it.bytes,
        };
        let index =
            MergedIndex { segments: segments.iter().map(entry).collect(), checksum: sum.digest() };
        let index = self.seal(&Object { kind, ..back }, &index.encode_to_vec())?;
        let merged = Object { kind, bytes: 4 + index.len() as u64 + bytes, ..back };
        let (name, len) = (merged.to_string(), (index.len() as u32).to_le_bytes());
        let mut source = (&len[..]).chain(&index[..]).chain(read_scratch(&*file, bytes));
        reader.archive.put(&name, &mut source, merged.bytes)?;
        match reader.read_back(&merged) {
            Err(why) if why.fault == Damaged => reader.archive.delete(&name).and(Err(why)),
            read => read.map(drop),
        }
    }
}

/// Whether a merged object may hold segments of a run.
fn overlap(merged: &SegmentRun, run: &SegmentRun) -> bool {
    merged.front.writer == run.front.writer
        && merged.from() <= run.to()
        && run.from() <= merged.to()
}
