//! Reads single objects, and the segments of a run. All errors name the object.

use std::io::{self, Read};
use std::ops::ControlFlow::{Break, Continue};
use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;

use super::ArchiveFault::{Damaged, Missing};
use super::contents::{BaseHead, SEGMENT_BYTES_MAX, Segment};
use super::name::Object;
use super::object::ObjectReader;
use super::run::SegmentRun;
use super::{Archive, ArchiveError, Keys, Scratch, ScratchFile, Sequential, in_parallel};
use crate::offline::import::EtcdFile;

/// Bytes that are fetched at a time, of one object or of several.
pub(super) const FETCH_BYTES: u64 = 8 << 20;
/// Requests of one batch, for each that may be under way.
const FETCHES_PER_THREAD: usize = 4;
/// Bytes of the checksum after a snapshot's pages.
pub(super) const TRAILER_BYTES: u64 = 32;

pub(super) type OpenBase = EtcdFile<Box<dyn ScratchFile>>;

/// An archive, and what it takes to read it.
#[derive(Clone, Copy)]
pub struct ArchiveReader<'a> {
    /// The archive.
    pub archive: &'a dyn Archive,
    /// Its keys.
    pub keys: &'a Keys,
    /// For bases.
    pub scratch: &'a dyn Scratch,
    /// Hears of bytes that were fetched.
    pub progress: &'a (dyn Fn(u64) + Sync),
}

/// A segment, and where its bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredSegment {
    pub(super) segment: Object,
    /// The segment itself, or a merged object.
    pub(super) holder: Object,
    pub(super) offset: u64,
}

impl StoredSegment {
    pub(super) fn blame(&self, why: ArchiveError) -> ArchiveError {
        let why = why.of(&self.segment);
        if self.holder == self.segment { why } else { why.of(&self.holder) }
    }
}

impl ArchiveReader<'_> {
    pub(super) fn get(&self, object: &Object, span: Range<u64>) -> Result<Vec<u8>, ArchiveError> {
        let len = span.end - span.start;
        let bytes =
            if len == 0 { Vec::new() } else { self.archive.get(&object.to_string(), span)? };
        (self.progress)(len);
        if bytes.len() as u64 == len { Ok(bytes) } else { Err(Damaged.because("it is cut short")) }
    }

    pub(super) fn stream(&self, object: &Object, span: Range<u64>) -> impl Read {
        Sequential::new(span, FETCH_BYTES, move |span| self.get(object, span))
    }

    fn open(&self, object: &Object) -> io::Result<ObjectReader<impl Read>> {
        ObjectReader::new(self.keys, &object.to_string(), self.stream(object, 0..object.bytes))
    }

    /// Reads all of a base or a label, to see that it is intact.
    pub(super) fn check(&self, object: &Object) -> Result<(), ArchiveError> {
        let read = self.open(object).and_then(|mut it| io::copy(&mut it, &mut io::sink()));
        read.map(drop).map_err(|why| ArchiveError::from(why).of(object))
    }

    /// What a base says of itself.
    pub(super) fn base_head(&self, base: &Object) -> Result<BaseHead, ArchiveError> {
        let read = || BaseHead::read(&mut self.open(base)?);
        read().map_err(|why| why.of(base))
    }

    /// Copies the snapshot of a base to a scratch file.
    pub(super) fn base(&self, base: &Object) -> Result<OpenBase, ArchiveError> {
        let copy = || {
            let mut reader = self.open(base)?;
            let bytes = BaseHead::read(&mut reader)?.snapshot_bytes;
            let mut file = io::BufWriter::with_capacity(1 << 20, self.scratch.file(bytes)?);
            if io::copy(&mut reader.take(bytes.saturating_add(1)), &mut file)? != bytes {
                return Err(Damaged.because("its snapshot has another length than its head says"));
            }
            let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
            EtcdFile::open(file, bytes.saturating_sub(TRAILER_BYTES))
                .map_err(|it| Damaged.because(it))
        };
        copy().map_err(|why| why.of(base))
    }

    /// The segments of a run, in their order.
    pub(super) fn segments(&self, run: &SegmentRun) -> Result<Vec<StoredSegment>, ArchiveError> {
        if run.is_merged() {
            return self.merged_index(&run.front).map(|(segments, _)| segments);
        }
        // Each segment that continues the run, with the place of the one before it. A runner that
        // has stored revisions twice leaves branches.
        let (mut found, end) = (vec![(run.front, 0)], run.back.to_string());
        if run.objects > 1 {
            self.archive.list(&run.front.to_string(), &mut |name, bytes| {
                let next =
                    Object::parse(name, bytes).filter(|it| it.is_segment() && name <= &end[..]);
                let linked = next.and_then(|next| {
                    let mut earlier = found.iter().enumerate().rev().take(64);
                    Some((next, earlier.find(|(_, (it, _))| SegmentRun::of(it).extend(&next))?.0))
                });
                found.extend(linked);
                if name < &end[..] { Continue(()) } else { Break(()) }
            })?;
        }
        let (last, _) = found[found.len() - 1];
        if last.end() != run.back.end() {
            return Err(Missing.because("a segment after it is missing").of(&last));
        }
        let places =
            std::iter::successors(Some(found.len() - 1), |at| (*at > 0).then(|| found[*at].1));
        let mut found: Vec<_> = places.map(|at| found[at].0).collect();
        found.reverse();
        let alone = |segment| StoredSegment { segment, holder: segment, offset: 0 };
        Ok(found.into_iter().map(alone).collect())
    }

    /// The sealed bytes of the first few segments, which are all of one run.
    pub(super) fn fetch(&self, segments: &[StoredSegment]) -> Vec<Result<Bytes, ArchiveError>> {
        let (first, mut bytes) = (segments[0], 0_u64);
        let end_of = |it: &StoredSegment| it.offset + it.segment.bytes;
        if first.holder != first.segment {
            let fits = |it: &StoredSegment| end_of(it) - first.offset <= FETCH_BYTES;
            let batch = &segments[..segments.partition_point(fits).max(1)];
            let all = self.get(&first.holder, first.offset..end_of(&batch[batch.len() - 1]));
            let all = all.map(Bytes::from).map_err(|why| why.of(&first.holder));
            let at = |offset: u64| (offset - first.offset) as usize;
            let part = |it: &StoredSegment| Ok(all.clone()?.slice(at(it.offset)..at(end_of(it))));
            return batch.iter().map(part).collect();
        }
        let fits = |it: &&StoredSegment| {
            bytes = bytes.saturating_add(it.segment.bytes);
            bytes <= FETCH_BYTES * FETCHES_PER_THREAD as u64
        };
        let width = self.archive.width();
        let count = segments.iter().take(FETCHES_PER_THREAD * width).take_while(fits).count();
        in_parallel(width, &segments[..count.max(1)], |it| {
            let mut sealed = Vec::new();
            let mut source = self.stream(&it.segment, 0..it.segment.bytes.min(SEGMENT_BYTES_MAX));
            source.read_to_end(&mut sealed).map_err(|why| it.blame(why.into()))?;
            Ok(sealed.into())
        })
    }

    /// Decrypts and decodes a segment.
    pub(super) fn unseal(
        &self,
        of: &StoredSegment,
        sealed: &[u8],
    ) -> Result<Segment, ArchiveError> {
        let plain = self.plain(&of.segment, sealed, SEGMENT_BYTES_MAX);
        let decode = |plain| Segment::decode(plain).map_err(|why| Damaged.because(why));
        plain.and_then(decode).map_err(|why| of.blame(why))
    }

    /// What is within an envelope.
    pub(super) fn plain(
        &self,
        object: &Object,
        sealed: &[u8],
        bytes_max: u64,
    ) -> Result<Bytes, ArchiveError> {
        let (reader, mut plain) =
            (ObjectReader::new(self.keys, &object.to_string(), sealed)?, vec![]);
        match reader.take(bytes_max).read_to_end(&mut plain)? as u64 {
            len if len < bytes_max => Ok(plain.into()),
            _ => Err(Damaged.because(format_args!("it holds {} MiB or more", bytes_max >> 20))),
        }
    }

    /// Reads one segment.
    pub(super) fn segment(&self, stored: &StoredSegment) -> Result<Segment, ArchiveError> {
        self.unseal(stored, &self.fetch(&[*stored]).remove(0)?)
    }
}
