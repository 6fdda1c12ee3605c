//! A page's bytes on disk: a header, then the body, compressed if that saves a unit. Format
//! version 2. Integers are little-endian.
//!
//! ```text
//! offset  size  field
//!      0     8  magic, "RINGPAGE"
//!      8     2  format version, 2
//!     10     2  shard
//!     12     4  unit: where the page lies / 4096
//!     16    16  data-dir id, random, made with the data directory
//!     32     8  sequence of the checkpoint that wrote it
//!     40     4  bytes of the page as it was handed in
//!     44     1  form of the body: 1 raw, 2 folded, and compressed by zstd
//!     45     3  zero
//!     48        body; then zeros up to the unit's end
//! ```
//!
//! The checksum over header and body stands in the reference, not here: a page that was written
//! elsewhere, or never, or is of an earlier use of its place, has another one. The header says
//! which of these it is.

use std::fmt;

use bytes::{Buf, Bytes};
use zstd_safe::zstd_sys::ZSTD_EndDirective;
use zstd_safe::{CCtx, CParameter, DCtx, InBuffer, OutBuffer, ResetDirective};

use crate::base::ShardId;
use crate::base::block::{BLOCK_BYTES, BlockPool, Blocks};
use crate::base::crc::{crc32c, crc32c_append};
use crate::base::limits::{PAGE_LOGICAL_BYTES_MAX, PAGE_PACK_BYTES};

use super::PageForm;
use super::extent::{Extent, PageRef};

/// The format that this code writes, and the only one it reads.
pub const VERSION: u16 = 2;
/// Bytes in front of a body. A page of n units holds this much less when it is not compressed.
pub const HEADER_BYTES: usize = 48;

const MAGIC: [u8; 8] = *b"RINGPAGE";
const RAW: u8 = 1;
const ZSTD: u8 = 2;
/// Measured on objects of Kubernetes: a tenth of their size at 1.5 GB/s; higher levels gain
/// little and take several times as long.
const LEVEL: i32 = 1;
/// Pieces of a page that are compressed to see whether all of it is worth it, and bytes of each.
const SAMPLE_PIECES: usize = 4;
const SAMPLE_PIECE_BYTES: usize = 1 << 10;
/// What the end of a block takes, at most.
const BLOCK_END_BYTES: usize = 32;
/// A page has to be so many times its sample to be judged by it.
const SAMPLED_TIMES: usize = 4;
/// A page of so many bytes keeps the memory that it was read into. That has up to two blocks more,
/// which the cache does not count.
const UNCOPIED_BYTES_MIN: usize = 32 << 10;

/// Whose pages these are: part of every header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageOwner {
    /// The data directory's id.
    pub data_dir: u128,
    /// The shard.
    pub shard: ShardId,
}

/// What is wrong with bytes that were to be a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageDamage {
    /// Fewer bytes than the reference says.
    Short,
    /// Does not begin as a page does.
    NoPage,
    /// Begins as a page of this place does, with other bytes than the one referred to: bits
    /// rotted, a write was torn, or it was lost and a page of another time stands here.
    Changed {
        /// The checkpoint that it says wrote it.
        sequence: u64,
    },
    /// An intact header of another place: a write went astray.
    Misplaced {
        /// The shard that it names.
        shard: ShardId,
        /// The unit that it names.
        unit: u32,
    },
    /// Of another data directory.
    Foreign,
    /// Of another format.
    Version(u16),
    /// The checksum holds, the body cannot be expanded to what the reference says.
    Body,
    /// It is what was written, and no page to the tree that reads it.
    Contents(&'static str),
}

impl fmt::Display for PageDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PageDamage::Short => write!(f, "the file ends within it"),
            PageDamage::NoPage => write!(f, "what stands there is no page"),
            PageDamage::Changed { sequence } => write!(
                f,
                "its checksum does not hold; what stands there begins as a page of checkpoint \
                 {sequence} does"
            ),
            PageDamage::Misplaced { shard, unit } => {
                write!(f, "a page of shard {shard} for unit {unit} stands in its place")
            }
            PageDamage::Foreign => {
                write!(f, "a page of another data directory stands in its place")
            }
            PageDamage::Version(version) => {
                write!(f, "it is of format {version} and this program reads format {VERSION} alone")
            }
            PageDamage::Body => write!(f, "its checksum holds and its body cannot be expanded"),
            PageDamage::Contents(what) => write!(f, "its checksum holds and it is {what}"),
        }
    }
}

/// Makes pages into bytes and back. Holds the contexts of zstd, which are expensive to make.
pub struct Codec {
    place: PageOwner,
    form: PageForm,
    compressor: CCtx<'static>,
    expander: DCtx<'static>,
    folded: Vec<u8>,
    scratch: Vec<u8>,
    /// A page that is packed by parts.
    prepared: Option<(Bytes, PackProgress)>,
    /// The last page shrank to less than half, so the next one is compressed without a sample.
    has_shrunk: bool,
    /// Memory of pages that were written, for those to come.
    blocks: BlockPool,
}

/// How far a page is packed.
#[derive(Clone, Copy, Debug)]
enum PackProgress {
    /// So many of its folded bytes are compressed.
    At(usize),
    /// It is compressed, or has to be stored as it is.
    Done { is_packed: bool },
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codec({:?})", self.place.shard)
    }
}

/// A page's body, of which size and form are known and the place is not yet.
#[derive(Debug)]
pub struct PackedPage<'a> {
    form: u8,
    body: &'a [u8],
    logical: u32,
    place: PageOwner,
    blocks: &'a BlockPool,
}

/// Units for so many bytes of body.
fn units(body: usize) -> usize {
    (HEADER_BYTES + body).div_ceil(BLOCK_BYTES)
}

impl Codec {
    /// For the pages of one file.
    #[must_use]
    pub fn new(place: PageOwner, form: PageForm) -> Codec {
        let mut compressor = CCtx::create();
        compressor
            .set_parameter(CParameter::CompressionLevel(LEVEL))
            .expect("zstd knows its own levels");
        let blocks = BlockPool::default();
        let (folded, scratch, prepared) = (Vec::new(), Vec::new(), None);
        let expander = DCtx::create();
        Codec {
            place,
            form,
            compressor,
            expander,
            folded,
            scratch,
            prepared,
            has_shrunk: false,
            blocks,
        }
    }

    /// What [`Codec::new`] was given.
    pub(super) fn settings(&self) -> (PageOwner, PageForm) {
        (self.place, self.form)
    }

    /// Makes it the codec of another file.
    pub(super) fn set_settings(&mut self, place: PageOwner, form: PageForm) {
        (self.place, self.form) = (place, form);
    }

    /// Whether the next page is likely to shrink.
    pub(super) fn expects_shrinking(&self) -> bool {
        self.has_shrunk
    }

    /// The compressed body of a page, if that saves a unit.
    pub(super) fn compressed(&mut self, page: &[u8]) -> Option<Bytes> {
        let packed = self.pack(page);
        (packed.form == ZSTD).then(|| Bytes::copy_from_slice(packed.body))
    }

    /// Takes what [`Codec::compressed`] has returned elsewhere. The page is prepared then.
    pub(super) fn adopt(&mut self, page: &Bytes, body: Option<&[u8]>) {
        self.scratch.clear();
        self.scratch.extend_from_slice(body.unwrap_or_default());
        self.prepared = Some((page.clone(), PackProgress::Done { is_packed: body.is_some() }));
    }

    /// Compresses a page if that saves a unit: what is left of it, if it was prepared.
    pub fn pack<'a>(&'a mut self, logical: &'a [u8]) -> PackedPage<'a> {
        let len = logical.len();
        let mut progress = self.progress(logical).unwrap_or_else(|| self.begin(logical));
        let is_packed = loop {
            match progress {
                PackProgress::At(from) => progress = self.go_on(from),
                PackProgress::Done { is_packed } => break is_packed,
            }
        };
        self.has_shrunk = is_packed && self.scratch.len() < len / 2;
        let (form, body) = if is_packed { (ZSTD, &self.scratch[..]) } else { (RAW, logical) };
        PackedPage { form, body, logical: len as u32, place: self.place, blocks: &self.blocks }
    }

    /// A part of the work to pack a page, for a core that has others waiting: the same page until
    /// all is done, which it says.
    pub fn prepare(&mut self, page: &Bytes) -> bool {
        let progress = match self.progress(page) {
            None => self.begin(page),
            Some(PackProgress::At(from)) => self.go_on(from),
            Some(done) => done,
        };
        self.prepared = Some((page.clone(), progress));
        matches!(progress, PackProgress::Done { .. })
    }

    /// How far this very page was prepared.
    fn progress(&mut self, page: &[u8]) -> Option<PackProgress> {
        let (known, progress) = self.prepared.take()?;
        (known.as_ptr_range() == page.as_ptr_range()).then_some(progress)
    }

    fn begin(&mut self, logical: &[u8]) -> PackProgress {
        let len = logical.len();
        assert!((1..=PAGE_LOGICAL_BYTES_MAX).contains(&len), "a page of {len} B was written");
        if units(len) == 1 || !self.has_shrunk && self.is_noise(logical) {
            return PackProgress::Done { is_packed: false };
        }
        self.folded.clear();
        self.folded.extend_from_slice(logical);
        (self.form.encode)(&mut self.folded);
        self.scratch.clear();
        // Each part but the last ends with a block of its own.
        let ends = len.div_ceil(PAGE_PACK_BYTES) * BLOCK_END_BYTES;
        self.scratch.reserve(zstd_safe::compress_bound(len) + ends);
        let begun = self.compressor.reset(ResetDirective::SessionOnly);
        let begun = begun.and_then(|_| self.compressor.set_pledged_src_size(Some(len as u64)));
        // zstd's failure would be a fault of its own: to store a page as it is is always right.
        begun.map_or(PackProgress::Done { is_packed: false }, |_| PackProgress::At(0))
    }

    /// Compresses the next part of what is folded.
    fn go_on(&mut self, from: usize) -> PackProgress {
        let len = self.folded.len();
        let to = (from + PAGE_PACK_BYTES).min(len);
        let end = match to == len {
            true => ZSTD_EndDirective::ZSTD_e_end,
            false => ZSTD_EndDirective::ZSTD_e_flush,
        };
        let filled = self.scratch.len();
        let mut input = InBuffer::around(&self.folded[from..to]);
        let mut output = OutBuffer::around_pos(&mut self.scratch, filled);
        let left = self.compressor.compress_stream2(&mut output, &mut input, end);
        match left {
            Ok(0) if to < len => PackProgress::At(to),
            Ok(0) => PackProgress::Done { is_packed: units(self.scratch.len()) < units(len) },
            _ => PackProgress::Done { is_packed: false },
        }
    }

    /// Whether a sample of a long page does not get smaller: neither would the page, and to find
    /// that out takes longer than to write it.
    fn is_noise(&mut self, logical: &[u8]) -> bool {
        if logical.len() < SAMPLED_TIMES * SAMPLE_PIECES * SAMPLE_PIECE_BYTES {
            return false;
        }
        self.folded.clear();
        for part in logical.chunks_exact(logical.len() / SAMPLE_PIECES) {
            // Its end: slots stand at the begin of a page.
            self.folded.extend_from_slice(&part[part.len() - SAMPLE_PIECE_BYTES..]);
        }
        self.compress() && self.scratch.len() >= self.folded.len()
    }

    /// Compresses what is folded. False where zstd fails.
    fn compress(&mut self) -> bool {
        self.scratch.clear();
        self.scratch.reserve(zstd_safe::compress_bound(self.folded.len()));
        self.compressor.compress2(&mut self.scratch, &self.folded).is_ok()
    }

    /// The page that `at` refers to, checked, from what stands in its extent. A large page that is
    /// not compressed shares that memory.
    ///
    /// # Errors
    /// What stands there is not that page.
    pub fn open(&mut self, at: PageRef, bytes: &Bytes) -> Result<Bytes, PageDamage> {
        let stored = bytes.get(..at.stored as usize).ok_or(PageDamage::Short)?;
        if crc32c(stored) != at.checksum {
            return Err(self.diagnose(at, stored));
        }
        let (header, body) = stored.split_at_checked(HEADER_BYTES).ok_or(PageDamage::Short)?;
        let found = ImageHeader::read(header).ok_or(PageDamage::NoPage)?;
        self.judge(at, &found)?;
        let logical = at.logical as usize;
        if found.logical != at.logical || logical > PAGE_LOGICAL_BYTES_MAX {
            return Err(PageDamage::Body);
        }
        let expanded = match found.form {
            RAW if logical >= UNCOPIED_BYTES_MIN => bytes.slice_ref(body),
            RAW => Bytes::copy_from_slice(body),
            ZSTD => {
                let mut out = Vec::with_capacity(logical);
                self.expander.decompress(&mut out, body).map_err(|_| PageDamage::Body)?;
                (self.form.decode)(&mut out);
                Bytes::from(out)
            }
            _ => return Err(PageDamage::Body),
        };
        if expanded.len() != logical {
            return Err(PageDamage::Body);
        }
        (self.form.check)(&expanded).map_err(|what| PageDamage::Contents(what.0))?;
        Ok(expanded)
    }

    /// Whether a header is of the place that `at` names.
    fn judge(&self, at: PageRef, found: &ImageHeader) -> Result<(), PageDamage> {
        if found.data_dir != self.place.data_dir {
            return Err(PageDamage::Foreign);
        }
        if (found.shard, found.unit) != (self.place.shard, at.unit) {
            return Err(PageDamage::Misplaced { shard: found.shard, unit: found.unit });
        }
        if found.version != VERSION {
            return Err(PageDamage::Version(found.version));
        }
        Ok(())
    }

    /// Says of bytes whose checksum does not hold what they seem to be.
    fn diagnose(&self, at: PageRef, stored: &[u8]) -> PageDamage {
        let Some(found) = ImageHeader::read(stored) else { return PageDamage::NoPage };
        match self.judge(at, &found) {
            Err(damage) => damage,
            Ok(()) => PageDamage::Changed { sequence: found.sequence },
        }
    }
}

impl PackedPage<'_> {
    /// Units that it takes.
    #[must_use]
    pub fn units(&self) -> u32 {
        units(self.body.len()) as u32
    }

    /// Fixes its bytes for a place.
    #[must_use]
    pub fn seal(&self, extent: Extent, sequence: u64) -> (PageRef, Blocks) {
        let stored = HEADER_BYTES + self.body.len();
        debug_assert_eq!(extent.units, self.units());
        let header = ImageHeader {
            version: VERSION,
            shard: self.place.shard,
            unit: extent.unit,
            data_dir: self.place.data_dir,
            sequence,
            logical: self.logical,
            form: self.form,
        };
        let header = header.bytes();
        let checksum = crc32c_append(crc32c(&header), self.body);
        let mut blocks = self.blocks.take();
        blocks.reserve(stored);
        blocks.extend(&header);
        blocks.extend(self.body);
        let padding = blocks.padded_len() - blocks.written();
        blocks.extend(&[0; BLOCK_BYTES][..padding]);
        let Extent { unit, units } = extent;
        let at = PageRef { unit, units, stored: stored as u32, logical: self.logical, checksum };
        (at, blocks)
    }
}

struct ImageHeader {
    version: u16,
    shard: ShardId,
    unit: u32,
    data_dir: u128,
    sequence: u64,
    logical: u32,
    form: u8,
}

impl ImageHeader {
    fn bytes(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..8].copy_from_slice(&MAGIC);
        out[8..10].copy_from_slice(&self.version.to_le_bytes());
        out[10..12].copy_from_slice(&self.shard.0.to_le_bytes());
        out[12..16].copy_from_slice(&self.unit.to_le_bytes());
        out[16..32].copy_from_slice(&self.data_dir.to_le_bytes());
        out[32..40].copy_from_slice(&self.sequence.to_le_bytes());
        out[40..44].copy_from_slice(&self.logical.to_le_bytes());
        out[44] = self.form;
        out
    }

    /// `None`: too short, or without the magic.
    fn read(bytes: &[u8]) -> Option<ImageHeader> {
        let mut rest = bytes.get(..HEADER_BYTES)?.strip_prefix(&MAGIC)?;
        Some(ImageHeader {
            version: rest.get_u16_le(),
            shard: ShardId(rest.get_u16_le()),
            unit: rest.get_u32_le(),
            data_dir: rest.get_u128_le(),
            sequence: rest.get_u64_le(),
            logical: rest.get_u32_le(),
            form: rest.get_u8(),
        })
    }
}
