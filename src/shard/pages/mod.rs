//! The page file of a shard: checksummed pages that never change, superblocks, free space, page
//! cache.
//!
//! Invariants:
//! - A page that a durable superblock reaches is not overwritten.
//! - A page is verified before it is used. Only a read past the kernel's cache finds it damaged.
//! - A failed disk operation is final. One exception: if a page finds no space, only the checkpoint
//!   fails.
//!
//! Must not: do I/O, or know what a page holds (the caller passes in the check for it).
//!
//! Tests: `tests`, on a disk in memory that crashes, tears writes and corrupts data.
//!
//! # Assumptions about the medium
//!
//! - Data written before a successful sync survives any crash. Of later data any 512-byte sectors
//!   may survive; neighbouring bytes are not affected.
//! - Pages never share a block of 4 KiB, so a write in flight endangers no other page.
//! - After a failed write or sync the contents are unknown. The exception is a page without space:
//!   no superblock names it yet.
//! - The first superblock of a new file needs space too. The code that creates the file reserves
//!   it.
//! - Data may rot, and writes may be lost or misplaced. The reference to a page holds its checksum.
//!   A superblock is checked against its copy, and its age against the log, which begins where the
//!   superblock ends.
//! - Only this process changes the file.

mod allocator;
mod cache;
mod cache_target;
mod checkpoint;
mod disk;
mod extent;
mod file;
mod holes;
mod image;
mod jobs;
mod reader;
mod scrub;
mod superblock;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::base::record::Malformed;

pub use allocator::{Allocator, Overlap};
pub use cache::{CacheStats, PageAccess};
pub use disk::{FileId, PageAction, PageFault, PageMedium, PageOp};
pub use extent::{BadRef, Extent, PageRef, SUPERBLOCK_UNITS, UNIT_BYTES};
pub use file::{HeldPages, PageCompletion, PageFile, ReadOutcome};
pub use image::{Codec, HEADER_BYTES, PackedPage, PageDamage, PageOwner};
pub use jobs::{JobRunner, PageJob};
pub use scrub::Scrub;
pub use superblock::{
    AGGREGATE_BYTES, CheckpointState, FileIdentity, FileVerdict, HEAD_BYTES, Opened,
    PageFileRefusal, Roots, Separation, StoredRoot, Superblock, open,
};

/// Bytes of the largest page that takes so many units even if it cannot be compressed.
#[must_use]
pub const fn logical_bytes_in(units: usize) -> usize {
    units * UNIT_BYTES as usize - HEADER_BYTES
}

/// Pages in memory.
pub trait Pages {
    /// The page's bytes. `None`: it must be requested and read first.
    fn page(&self, at: PageRef) -> Option<Bytes>;

    /// Whether the page is there. A caller that only looks ahead asks this: a page that was read
    /// for its bytes stays longer, and would drive out one that is needed before it.
    fn holds(&self, at: PageRef) -> bool;
}

/// What the tree that reads pages says of them.
#[derive(Clone, Copy, Debug)]
pub struct PageForm {
    /// Whether bytes whose checksum holds are a page to it.
    pub check: fn(&Bytes) -> Result<(), Malformed>,
    /// Turns a page into what compresses best, in place. Takes any bytes.
    pub encode: fn(&mut [u8]),
    /// Undoes that.
    pub decode: fn(&mut [u8]),
    /// Whether no reader needs a page together with another one like it.
    pub is_read_alone: fn(&[u8]) -> bool,
}

/// Where a checkpoint puts pages, and finds those that it begins with.
pub trait PageSink: Pages {
    /// Gives a page its place. It can be read from now on, and is durable with the checkpoint.
    /// Unless `is_kept`, it leaves memory when it is on the disk.
    fn write(&mut self, logical: Bytes, is_kept: bool) -> PageRef;

    /// The page will be written soon, after those that were announced before it.
    fn announce(&mut self, _page: &Bytes) {}

    /// Does a part of the work that it takes to write a page: the same one until nothing is left
    /// but to write it, which it says.
    fn prepare(&mut self, _page: &Bytes) -> bool {
        true
    }

    /// The new roots do not reach this page. It stays what it is until they are durable.
    fn free(&mut self, at: PageRef);

    /// Only reads of old revisions need this page, so it need not stay in memory.
    fn evict(&mut self, _at: PageRef) {}

    /// Pages from this unit on have to be written again, so that the file can end before them.
    fn moves_from(&self) -> u32 {
        u32::MAX
    }
}
