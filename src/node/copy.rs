//! Copies the store of another member, page by page.
//!
//! The copying member walks the trees of a checkpoint from their roots. Each reference has the
//! checksum of its page, so the member asks only for pages that its files lack, and checks every
//! page that it gets. That is all it takes to resume a broken copy, and to bring a copy up to a
//! newer checkpoint.

use std::collections::BTreeSet;

use crate::base::canary::{Canary, is_planted};
use crate::base::{RaftIndex, Term};
use crate::shard::pages::{Codec, Extent, PageOwner, PageRef, Roots, SUPERBLOCK_UNITS, Superblock};
use crate::shard::tree::{self, Root};
use crate::shard::wal::{ChainPoint, Recovered};

/// Units of the pages that are asked for at once. One page may be larger.
const BATCH_UNITS: u32 = 512;

/// One shard's page file here, and the member that lends the original.
pub trait CopiedFile {
    /// Reads from the file here. What was never written may read as anything, or as nothing.
    ///
    /// # Errors
    /// [`CopyError::Own`].
    fn read(&mut self, extent: Extent) -> Result<Vec<u8>, CopyError>;

    /// Gets extents from the other member, writes them to the file here, and returns their bytes.
    ///
    /// # Errors
    /// [`CopyError`].
    fn fetch(&mut self, extents: &[Extent]) -> Result<Vec<u8>, CopyError>;
}

/// Why a copy did not end.
#[derive(Debug)]
pub enum CopyError {
    /// The other member, or the way to it. Another attempt may help.
    Source(String),
    /// This member's disk.
    Own(String),
}

/// Makes a file hold all pages of a checkpoint, and returns their references. `known` is what the
/// call before returned for this file: those leaves are not read again.
///
/// # Errors
/// [`CopyError`]. What was copied until then still counts for the next attempt.
pub fn copy_pages(
    superblock: &Superblock,
    known: &BTreeSet<PageRef>,
    file: &mut dyn CopiedFile,
) -> Result<BTreeSet<PageRef>, CopyError> {
    let shard = superblock.identity.shard;
    let damaged = |what: &str| CopyError::Source(format!("its shard {shard} is damaged: {what}"));
    let mut codec =
        Codec::new(PageOwner { data_dir: superblock.identity.data_dir, shard }, tree::FORM);
    let Roots { current, undo, leased, meta } = superblock.state.roots;
    let mut level = Vec::new();
    for root in [current, undo, leased, meta].iter().flatten() {
        let root = Root::from_stored(root).map_err(|what| damaged(what.0))?;
        level.push((root.page, root.height));
    }
    let mut all = BTreeSet::new();
    while !level.is_empty() {
        level.sort_unstable();
        let mut missing = Vec::new();
        for (page, _) in &level {
            let end = u64::from(page.unit) + u64::from(page.units);
            let is_inside =
                page.unit >= SUPERBLOCK_UNITS && end <= u64::from(superblock.file_units);
            if !is_inside || !all.insert(*page) {
                return Err(damaged("a page lies outside its file, or has two references"));
            }
            if !known.contains(page) && !begins_with(&file.read(page.extent())?, *page) {
                missing.push(*page);
            }
        }
        if let Some(wrong) = fetch_checked(file, &missing)? {
            return Err(damaged(&format!("the page at unit {} has a wrong checksum", wrong.unit)));
        }
        for (page, height) in
            std::mem::take(&mut level).into_iter().filter(|(_, height)| *height > 0)
        {
            let branch = codec.open(page, &file.read(page.extent())?);
            let branch = branch.map_err(|damage| damaged(&damage.to_string()))?;
            let below = tree::references(&branch).map_err(|what| damaged(what.0))?;
            level.extend(below.into_iter().map(|page| (page, height - 1)));
        }
    }
    Ok(all)
}

fn begins_with(bytes: &[u8], page: PageRef) -> bool {
    bytes.get(..page.stored as usize).is_some_and(|bytes| crc32c::crc32c(bytes) == page.checksum)
}

/// Fetches pages, which are sorted. Returns the first one that is not what its reference says.
fn fetch_checked(
    file: &mut dyn CopiedFile,
    mut pages: &[PageRef],
) -> Result<Option<PageRef>, CopyError> {
    while !pages.is_empty() {
        let (mut extents, mut units, mut count) = (Vec::<Extent>::new(), 0, 0);
        while let Some(page) = pages.get(count).filter(|_| units < BATCH_UNITS) {
            match extents.last_mut() {
                Some(last) if last.end() == page.unit => last.units += page.units,
                _ => extents.push(page.extent()),
            }
            (units, count) = (units + page.units, count + 1);
        }
        let (bytes, mut at) = (file.fetch(&extents)?, 0);
        for page in &pages[..count] {
            if !begins_with(bytes.get(at..).unwrap_or_default(), *page) {
                return Ok(Some(*page));
            }
            at += page.extent().bytes() as usize;
        }
        pages = &pages[count..];
    }
    Ok(None)
}

/// Where this member's log goes on after a store as of an entry. If the log holds that entry, all
/// later ones stay: the member may have acknowledged them.
///
/// # Errors
/// The store is older than the log's first entry.
pub fn point_of_copy(
    log: &Recovered,
    index: RaftIndex,
    term: Term,
) -> Result<ChainPoint, CopyError> {
    let base = log.base();
    if index < base.index {
        return Err(CopyError::Source(format!(
            "its store is as of entry {index}, and the log here begins after entry {}",
            base.index
        )));
    }
    let own = log.points().chain([base]).find(|point| (point.index, point.term) == (index, term));
    let own = own.filter(|_| !is_planted(Canary::CopyDropsLog));
    Ok(own.unwrap_or_else(|| ChainPoint::made(log.data_dir(), index, term, log.next_sequence())))
}
