//! One pass of a copy: brings page files up to a checkpoint of another member.
//!
//! The copying member walks the trees of the checkpoint from their roots. Each reference has the
//! checksum of its page, so the member asks only for pages that its files lack, and checks every
//! page that it gets. That is all it takes to resume a broken copy, and to bring a copy up to a
//! newer checkpoint.
//!
//! `replica/copying.rs` decides when a pass begins, and `startup.rs` switches to its result.

use std::collections::BTreeSet;
use std::fmt;

use super::start::marks::StoreCopy;
use crate::base::crc::crc32c;
use crate::base::limits::SHARDS_MAX;
use crate::base::{MemberId, RaftIndex, ShardId};
use crate::orderer::LogDigests;
use crate::shard::pages::{
    Codec, Extent, FileId, FileIdentity, HeldPages, PageOwner, PageRef, SUPERBLOCK_UNITS,
    Superblock, UNIT_BYTES,
};
use crate::shard::tree::{self, Root};
use crate::wire::peer::Store;

/// Units of the pages that one step looks at. One page may be larger.
const STEP_UNITS: u32 = 512;
/// Space on the disk that a copy leaves to the log.
pub(super) const ROOM_LEFT_BYTES: u64 = 32 << 20;

/// Where a member gets a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOrder {
    /// The member that lends it.
    pub source: MemberId,
    /// Where that member is reached.
    pub peer_urls: Vec<String>,
    /// The store has to cover this entry.
    pub least: RaftIndex,
    /// A member other than the source has a current store too.
    pub has_spare: bool,
}

/// A checkpoint that a member holds for another one.
#[derive(Clone, Debug)]
pub struct LentStore {
    /// Its pages, by shard.
    pub shards: Vec<HeldPages>,
    /// The digests of the log up to the checkpoint, and perhaps further.
    pub digests: LogDigests,
}

impl LentStore {
    /// What the other member is told first.
    #[must_use]
    pub fn offer(&self) -> Store {
        let superblock = |held: &HeldPages| held.superblock.encode().to_vec().into();
        Store {
            superblocks: self.shards.iter().map(superblock).collect(),
            bytes: self.shards.iter().map(|held| held.units * UNIT_BYTES).sum(),
            digests: Some(self.digests.encode()),
        }
    }
}

/// What the runtime does for a copy. Each operation ends the pass before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyOp {
    /// Begins the pass of this number.
    Begin(u64, CopyOrder),
    /// Only ends the pass. Its files stay for the next one.
    Cancel,
    /// Deletes the files of the copy.
    Discard,
}

/// What the runtime reports of a pass.
#[derive(Debug)]
pub enum CopyEvent {
    /// The source holds a checkpoint, and pages arrive.
    Progress,
    /// The pass has ended.
    Ended(Result<StoreCopy, CopyError>),
}

/// Why a pass has failed.
#[derive(Debug)]
pub enum CopyError {
    /// The source, or the way to it. Another attempt may help.
    Source(String),
    /// A page has arrived damaged. The runtime tells the source.
    Damaged(DamagedPage),
    /// This member's disk has no room for the copy.
    NoRoom(String),
    /// This member's disk has failed.
    Disk(String),
}

/// A page of a source that has arrived with a wrong checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedPage {
    /// The source's shard.
    pub shard: ShardId,
    /// The page.
    pub page: PageRef,
    /// Another member has a current store too, so the source can be repaired.
    pub has_spare: bool,
}

impl DamagedPage {
    /// Whether the bytes that the source reads there are damaged too. If not, they were changed on
    /// their way.
    #[must_use]
    pub fn is_confirmed_by(&self, bytes: &[u8]) -> bool {
        !begins_with(bytes, self.page)
    }
}

impl fmt::Display for DamagedPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, extent) = (FileId(self.shard), self.page.extent());
        write!(f, "{file}: the page of {extent} is damaged: its checksum is wrong")
    }
}

/// Bytes of this member's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// Free.
    pub free: u64,
    /// Taken by its own pages.
    pub own: u64,
    /// Taken by earlier passes.
    pub copied: u64,
}

impl DiskSpace {
    /// Whether a store fits beside the own pages. If not, those have to go first. They may hold the
    /// last copy of what is damaged at the source, so that needs a spare store.
    fn fits_beside_own(self, store_bytes: u64, has_spare: bool) -> Result<bool, CopyError> {
        let DiskSpace { free, own, copied } = self;
        let needed = store_bytes.saturating_sub(copied).saturating_add(ROOM_LEFT_BYTES);
        if needed > free.saturating_add(if has_spare { own } else { 0 }) {
            return Err(CopyError::NoRoom(format!("it needs {needed} B, and {free} B are free")));
        }
        Ok(needed <= free)
    }
}

/// The files of the copy, and the source. Each call fails with a [`CopyError`].
pub trait CopyFiles {
    /// Makes a shard's file, or gives it another length.
    ///
    /// # Errors
    /// The disk fails.
    fn resize(&mut self, shard: ShardId, units: u32) -> Result<(), CopyError>;

    /// Reads from a shard's file. What was never written may read as anything, or as nothing.
    ///
    /// # Errors
    /// The disk fails.
    fn read(&mut self, shard: ShardId, extent: Extent) -> Result<Vec<u8>, CopyError>;

    /// Gets extents from the source, writes them to a shard's file, and returns their bytes.
    ///
    /// # Errors
    /// The source or the disk fails.
    fn fetch(&mut self, shard: ShardId, extents: &[Extent]) -> Result<Vec<u8>, CopyError>;

    /// Makes a shard's file durable.
    ///
    /// # Errors
    /// The disk fails.
    fn sync(&mut self, shard: ShardId) -> Result<(), CopyError>;
}

/// A pass under way.
#[derive(Debug)]
pub struct CopyPass {
    copy: StoreCopy,
    /// Shards that are complete.
    done: usize,
    walk: Option<TreeWalk>,
    has_spare: bool,
}

impl CopyPass {
    /// Checks the store that the source offers to a member of `cluster`. The two logs are proven to
    /// be the same up to the entry `agreed`.
    ///
    /// # Errors
    /// The store is malformed or too old, or it does not fit on the disk.
    pub fn begin(
        order: &CopyOrder,
        cluster: u64,
        store: &Store,
        agreed: RaftIndex,
        room: DiskSpace,
    ) -> Result<CopyPass, CopyError> {
        let superblocks = superblocks(store, cluster);
        let malformed = || CopyError::Source("it sends a malformed store".to_owned());
        let (source, superblocks) = (order.source, superblocks.ok_or_else(malformed)?);
        let last = superblocks[0].state.applied;
        let digests = store.digests.as_ref().map(LogDigests::decode).transpose();
        let digests = digests.map_err(|_| malformed())?.map(|all| all.as_of(last.index, last.term));
        let bytes = store.bytes;
        let mut copy = StoreCopy { source, superblocks, bytes, fetched: Some(0), digests, agreed };
        if copy.index() < order.least {
            let (index, least) = (copy.index(), order.least);
            let why = format!("its store ends at entry {index}, and entry {least} is needed");
            return Err(CopyError::Source(why));
        }
        if !room.fits_beside_own(store.bytes, order.has_spare)? {
            copy.fetched = None;
        }
        Ok(CopyPass { copy, done: 0, walk: None, has_spare: order.has_spare })
    }

    /// The store, and how much of it has come.
    #[must_use]
    pub fn copy(&self) -> &StoreCopy {
        &self.copy
    }

    /// Copies some pages. True when the pass has ended.
    ///
    /// # Errors
    /// [`CopyError`]. What was copied until then still counts for the next pass.
    pub fn step(&mut self, files: &mut dyn CopyFiles) -> Result<bool, CopyError> {
        let StoreCopy { superblocks, fetched, .. } = &mut self.copy;
        let Some((superblock, fetched)) = superblocks.get(self.done).zip(fetched.as_mut()) else {
            return Ok(true);
        };
        let shard = superblock.identity.shard;
        let Some(walk) = &mut self.walk else {
            files.resize(shard, superblock.file_units)?;
            self.walk = Some(TreeWalk::from_roots(superblock)?);
            return Ok(false);
        };
        let pages = walk.next_pages()?;
        if pages.is_empty() {
            assert!(
                walk.level.is_empty() && walk.below.is_empty(),
                "the copy of shard {shard} ends before all pages were visited"
            );
            files.sync(shard)?;
            (self.done, self.walk) = (self.done + 1, None);
            return Ok(false);
        }
        let mut missing = Vec::new();
        for (page, _) in &pages {
            if !begins_with(&files.read(shard, page.extent())?, *page) {
                missing.push(*page);
            }
        }
        *fetched += fetch_checked(files, shard, &missing, self.has_spare)?;
        walk.descend(files, &pages).map(|()| false)
    }
}

/// The superblocks of one checkpoint of all shards of a member of `cluster`.
fn superblocks(store: &Store, cluster: u64) -> Option<Vec<Superblock>> {
    let all = store.superblocks.iter().map(|unit| Superblock::decode(unit));
    let all = all.collect::<Option<Vec<_>>>()?;
    let Superblock { identity, state, .. } = *all.first()?;
    let fits = |(shard, one): (u16, &Superblock)| {
        one.identity == FileIdentity { shard: ShardId(shard), cluster, ..identity }
            && one.state.applied == state.applied
    };
    let is_whole = identity.shards <= SHARDS_MAX && usize::from(identity.shards) == all.len();
    (is_whole && (0..).zip(&all).all(fits)).then_some(all)
}

/// A page and the number of levels below it.
type Node = (PageRef, u8);

/// Visits the pages of a shard level by level, each level in the order of the file.
#[derive(Debug)]
struct TreeWalk {
    owner: PageOwner,
    file_units: u32,
    /// The rest of this level, the next page last.
    level: Vec<Node>,
    below: Vec<Node>,
    seen: BTreeSet<u32>,
}

impl TreeWalk {
    fn from_roots(superblock: &Superblock) -> Result<TreeWalk, CopyError> {
        let FileIdentity { data_dir, shard, .. } = superblock.identity;

        let mut below = Vec::new();
        for root in superblock.state.roots.all().iter().flatten() {
            let root = Root::from_stored(root).map_err(|what| damaged(shard, what.0))?;
            below.push((root.page, root.height));
        }
        let (owner, file_units) = (PageOwner { data_dir, shard }, superblock.file_units);
        Ok(TreeWalk { owner, file_units, level: Vec::new(), below, seen: BTreeSet::new() })
    }

    /// The pages of the next step, sorted. None at the end of the walk.
    fn next_pages(&mut self) -> Result<Vec<Node>, CopyError> {
        if self.level.is_empty() {
            self.level = std::mem::take(&mut self.below);
            self.level.sort_unstable_by(|one, other| other.cmp(one));
        }
        let (mut pages, mut units) = (Vec::new(), 0);
        while let Some((page, height)) = self.level.pop_if(|_| units < STEP_UNITS) {
            let end = u64::from(page.unit) + u64::from(page.units);
            let is_inside = page.unit >= SUPERBLOCK_UNITS && end <= u64::from(self.file_units);
            if !is_inside || !self.seen.insert(page.unit) {
                let what = "a page lies outside its file, or has two references";
                return Err(damaged(self.owner.shard, what));
            }
            units = page.units.saturating_add(units);
            pages.push((page, height));
        }
        Ok(pages)
    }

    /// Adds the children of these pages to the next level.
    fn descend(&mut self, files: &mut dyn CopyFiles, pages: &[Node]) -> Result<(), CopyError> {
        let (shard, mut codec) = (self.owner.shard, None);
        for (page, height) in pages.iter().filter(|(_, height)| *height > 0) {
            let codec = codec.get_or_insert_with(|| Codec::new(self.owner, tree::FORM));
            let branch = codec.open(*page, &files.read(shard, page.extent())?.into());
            let branch = branch.map_err(|damage| damaged(shard, &damage.to_string()))?;
            let children = tree::references(&branch).map_err(|what| damaged(shard, what.0))?;
            self.below.extend(children.into_iter().map(|child| (child, height - 1)));
        }
        Ok(())
    }
}

fn damaged(shard: ShardId, what: &str) -> CopyError {
    CopyError::Source(format!("its shard {shard} is damaged: {what}"))
}

fn begins_with(bytes: &[u8], page: PageRef) -> bool {
    bytes.get(..page.stored as usize).is_some_and(|bytes| crc32c(bytes) == page.checksum)
}

/// Fetches sorted pages and checks each against its reference. Returns their bytes on disk.
fn fetch_checked(
    files: &mut dyn CopyFiles,
    shard: ShardId,
    pages: &[PageRef],
    has_spare: bool,
) -> Result<u64, CopyError> {
    if pages.is_empty() {
        return Ok(0);
    }
    let mut extents = Vec::<Extent>::new();
    for page in pages {
        match extents.last_mut() {
            Some(last) if last.end() == page.unit => last.units += page.units,
            _ => extents.push(page.extent()),
        }
    }
    let (bytes, mut at) = (files.fetch(shard, &extents)?, 0);
    for page in pages {
        if !begins_with(bytes.get(at..).unwrap_or_default(), *page) {
            return Err(CopyError::Damaged(DamagedPage { shard, page: *page, has_spare }));
        }
        at += page.extent().bytes() as usize;
    }
    Ok(at as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_pages_make_room_only_if_a_spare_store_exists() {
        let (store, tight) = (1 << 30, DiskSpace { free: 100 << 20, own: 1 << 30, copied: 0 });
        assert!(matches!(tight.fits_beside_own(store, true), Ok(false)));
        assert!(matches!(tight.fits_beside_own(store, false), Err(CopyError::NoRoom(_))));
        assert!(matches!(tight.fits_beside_own(2 * store, true), Err(CopyError::NoRoom(_))));
        let resumed = DiskSpace { copied: store, ..tight };
        assert!(matches!(resumed.fits_beside_own(store, false), Ok(true)));
    }
}
