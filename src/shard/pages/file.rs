//! The page file of a shard: reads, checkpoints, and the space between them.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::base::Tick;
use crate::base::limits::PAGE_TRIM_UNITS;
use crate::shard::PageSizes;
use crate::shard::disk::{DiskFault, Token, TokenCounter};

use super::allocator::Allocator;
use super::cache::{Cache, CacheSettings, CacheStats, PageAccess};
use super::checkpoint::{CheckpointEvent, FailedOperation, FileCheckpoint, FileStage};
use super::disk::{FileId, PageAction, PageFault, PageOp};
use super::extent::{Extent, PageRef, UNIT_BYTES};
use super::holes::Holes;
use super::image::{Codec, PageDamage, PageOwner};
use super::jobs::{Opening, Packing, PageJob};
use super::reader::{PageReader, ReadPurpose};
use super::superblock::{CheckpointState, Superblock};
use super::{PageForm, PageSink, Pages};

/// Extents that one slice of work after a checkpoint makes free.
const PAGE_CLEAR_SLICE: usize = 256;

/// What became of an operation that is no read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageCompletion {
    /// A step was made.
    Worked,
    /// The checkpoint is durable: its roots are the newest. The log may be released up to it,
    /// and a read that waits for a page looks for it again from the newest root.
    Durable {
        /// Bytes of the pages that it wrote.
        written: u64,
    },
    /// There was no space for a page. The checkpoint was given up: its references are void, the
    /// roots before it stand. Another one may begin when the file is idle.
    NoSpace,
}

/// The pages of a checkpoint, which stay where they are: others may read them from the file.
#[derive(Clone, Debug)]
pub struct HeldPages {
    /// Names their roots.
    pub superblock: Superblock,
    /// Units that they take.
    pub units: u64,
}

/// What became of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The page is in the cache.
    Page(PageRef),
    /// The page that was to be checked is intact.
    Checked(PageRef),
    /// The page's place was freed meanwhile: no read may wait for it any more.
    Void(PageRef),
    /// The kernel's cache may have had other bytes than the disk, so the page is read again.
    Repeated(PageRef),
}

impl ReadOutcome {
    /// The page. A reader that waits for it has to look for it again.
    #[must_use]
    pub fn page(self) -> PageRef {
        let (Self::Page(at) | Self::Checked(at) | Self::Void(at) | Self::Repeated(at)) = self;
        at
    }
}

/// One page file. After any call `submit_pending` starts what can be started.
#[derive(Debug)]
pub struct PageFile {
    file: FileId,
    sizes: PageSizes,
    codec: Codec,
    tokens: TokenCounter,
    /// `None`: the references were not walked yet. Reads need none.
    allocator: Option<Allocator>,
    /// What was given back of what is free, in this life.
    holes: Holes,
    cache: Cache,
    /// That of the reader whose turn it is.
    access: PageAccess,
    is_read_alone: fn(&[u8]) -> bool,

    reader: PageReader,
    checkpoint: FileCheckpoint,
    /// Pages that the checkpoint has announced, and pages that wait to be expanded. Oldest first.
    packing: VecDeque<Packing>,
    opening: VecDeque<(Token, Opening)>,
    /// Their jobs that were not handed out yet.
    jobs: Vec<PageJob>,
    newest: Superblock,
    /// Units of the file on disk, at least.
    disk_units: u32,
    /// Pages were written beyond its end: the disk may have made it longer than that.
    has_grown: bool,
    /// The checkpoint under way moves pages from this unit on.
    moves_from: u32,
    /// Where the file ended when pages were moved last.
    moved_at: u32,
    /// A client wants the file to be short.
    is_defragmenting: bool,
    fault: Option<PageFault>,
}

impl Pages for PageFile {
    fn page(&self, at: PageRef) -> Option<Bytes> {
        self.checkpoint.unwritten(at).or_else(|| self.cache.get(at, self.access))
    }

    fn holds(&self, at: PageRef) -> bool {
        self.cache.holds(at) || self.checkpoint.unwritten(at).is_some()
    }
}

impl PageSink for PageFile {
    fn write(&mut self, logical: Bytes, is_kept: bool) -> PageRef {
        let packed = self.codec.pack(&logical);
        let allocator = self.allocator.as_mut().expect("a checkpoint has its allocator");
        let extent = allocator.take(packed.units()).expect("a page file stays below 16 TiB");
        self.holes.fill(extent);
        let (at, blocks) = packed.seal(extent, self.newest.sequence + 1);
        self.checkpoint.put(at, (logical, is_kept), blocks);
        self.has_grown |= extent.end() > self.disk_units;
        self.disk_units = self.disk_units.max(extent.end());
        at
    }

    fn announce(&mut self, page: &Bytes) {
        if self.codec.expects_shrinking() {
            let (packing, job) = Packing::new(&self.codec, page.clone());
            self.packing.push_back(packing);
            self.offer(job);
        }
    }

    fn prepare(&mut self, page: &Bytes) -> bool {
        if self.packing.front().is_some_and(|packing| packing.is_of(page))
            && let Some(packing) = self.packing.pop_front()
        {
            packing.finish(&mut self.codec);
        }
        self.codec.prepare(page)
    }

    fn free(&mut self, at: PageRef) {
        let allocator = self.allocator.as_mut().expect("a checkpoint has its allocator");
        allocator.give_up(at.extent());
    }

    fn evict(&mut self, at: PageRef) {
        self.cache.remove(at.unit);
    }

    fn moves_from(&self) -> u32 {
        self.moves_from
    }
}

impl PageFile {
    /// The file whose newest superblock was found, and its length. One without a checkpoint can
    /// be written at once; any other when `adopt` was called. Every page that is read passes
    /// the check of `form` before it is served. The cache holds at most so many bytes, but so many
    /// pages however large they are.
    #[must_use]
    pub fn open(
        newest: Superblock,
        file_bytes: u64,
        cache: (usize, usize),
        form: PageForm,
        sizes: PageSizes,
    ) -> PageFile {
        let identity = newest.identity;
        let place = PageOwner { data_dir: identity.data_dir, shard: identity.shard };
        let disk_units = u32::try_from(file_bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        PageFile {
            file: FileId(identity.shard),
            sizes,
            codec: Codec::new(place, form),
            tokens: TokenCounter::default(),
            allocator: (newest.sequence == 0).then(Allocator::new),
            holes: Holes::default(),
            cache: Cache::new(CacheSettings {
                base_bytes: sizes.shard_cache_bytes(identity.shards),
                bytes_max: cache.0,
                pages_min: cache.1,
                idle_ms: sizes.idle_ms,
            }),
            access: PageAccess::default(),
            is_read_alone: form.is_read_alone,
            reader: PageReader::default(),
            checkpoint: FileCheckpoint::new(),
            packing: VecDeque::new(),
            opening: VecDeque::new(),
            jobs: Vec::new(),
            newest,
            disk_units,
            has_grown: false,
            moves_from: u32::MAX,
            moved_at: u32::MAX,
            is_defragmenting: false,
            fault: None,
        }
    }

    /// Takes the extents of all pages that the newest roots reach.
    ///
    /// # Errors
    /// They overlap: the file cannot be written without destroying a page.
    pub fn adopt(&mut self, extents: impl IntoIterator<Item = Extent>) -> Result<(), PageFault> {
        assert_eq!(self.checkpoint.stage(), FileStage::Idle, "extents came within a checkpoint");
        let file = self.file;
        let rebuilt = Allocator::rebuild(extents, self.newest.file_units);
        let rebuilt = rebuilt.map_err(|overlap| PageFault::Overlap { file, overlap });
        self.allocator = Some(rebuilt.map_err(|fault| self.fail(fault))?);
        Ok(())
    }

    // --- the cache --------------------------------------------------------------------------

    /// Says how the pages are read from now on.
    pub fn set_access(&mut self, access: PageAccess) {
        self.access = access;
    }

    /// Changes the upper bound of the cache.
    pub fn set_cache_bytes_max(&mut self, bytes_max: usize) {
        self.cache.set_bytes_max(bytes_max);
    }

    /// Lets the cache give up the memory that has not earned its keep by now.
    pub fn advance_cache(&mut self, now: Tick) {
        self.cache.advance(now);
    }

    /// When that is worthwhile though nothing is read.
    #[must_use]
    pub fn cache_due(&self) -> Option<Tick> {
        self.cache.due()
    }

    /// What the cache holds and has counted.
    #[must_use]
    pub fn cache_stats(&self) -> CacheStats {
        self.cache.stats()
    }

    // --- reading ----------------------------------------------------------------------------

    /// Asks for a page that the newest roots reach, or one of the checkpoint under way. False:
    /// too many are asked for; again when a read has ended.
    pub fn request_page(&mut self, at: PageRef) -> bool {
        self.holds(at) || self.reader.request_page(at, ReadPurpose::Wish, self.access)
    }

    /// The same for a scan that does not come back to the page.
    pub fn borrow_page(&mut self, at: PageRef) -> bool {
        self.holds(at) || self.reader.request_page(at, ReadPurpose::Borrow, self.access)
    }

    /// Asks for pages, the first of them above all, and says whether that was taken on: else it is
    /// to be asked for again when any read has ended.
    pub fn wish_ahead(&mut self, wanted: &[PageRef]) -> bool {
        let mut left = self.ahead_bytes_max();
        let mut is_taken = false;
        // These may be a leaf and its patch, which a request needs together.
        let others = if wanted.len() <= 2 { ReadPurpose::Wish } else { ReadPurpose::Ahead };
        for (place, at) in wanted.iter().enumerate() {
            let bytes = at.logical as usize;
            if place > 0 && bytes > left {
                break;
            }
            left = left.saturating_sub(bytes);
            if place == 0 {
                is_taken = self.request_page(*at);
            } else if !self.holds(*at) {
                self.reader.request_page(*at, others, self.access);
            }
        }
        is_taken
    }

    /// Bytes of the pages that one reader may ask for ahead.
    #[must_use]
    pub fn ahead_bytes_max(&self) -> usize {
        self.cache.ahead_bytes_max()
    }

    /// Reads a page of the newest roots past the cache, to see whether it is intact.
    pub fn check(&mut self, at: PageRef) {
        self.reader.check(at);
    }

    /// Whether a page is being checked.
    #[must_use]
    pub fn is_checking(&self) -> bool {
        self.reader.is_checking()
    }

    /// Takes what a read brought.
    ///
    /// # Errors
    /// The read failed or the page is damaged, now or before: the member has to stop.
    pub fn on_read(
        &mut self,
        token: Token,
        result: Result<Bytes, DiskFault>,
    ) -> Result<ReadOutcome, PageFault> {
        self.end_read(token, |codec, at| result.map(|bytes| codec.open(at, &bytes)))
    }

    /// Takes what a read brought, if no request waits for it. [`PageFile::open_deferred`] ends the
    /// read later. So another thread may expand the page meanwhile.
    pub fn defer_read(&mut self, token: Token, bytes: &Bytes) -> bool {
        let Some(at) = self.reader.page_ahead(token) else { return false };
        let (opening, job) = Opening::new(&self.codec, at, bytes.clone());
        self.opening.push_back((token, opening));
        self.offer(job);
        true
    }

    /// Whether a read is deferred.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        !self.opening.is_empty()
    }

    /// Ends the oldest deferred read like [`PageFile::on_read`], if there is one. What this thread
    /// has to expand for that comes off `budget`, in bytes.
    pub fn open_deferred(&mut self, budget: &mut usize) -> Option<Result<ReadOutcome, PageFault>> {
        let (token, opening) = self.opening.pop_front()?;
        Some(self.end_read(token, |codec, at| {
            if !opening.is_done() {
                *budget = budget.saturating_sub(at.logical as usize);
            }
            Ok(opening.finish(codec))
        }))
    }

    /// Hands out the jobs that another thread may do.
    pub fn take_jobs(&mut self, out: &mut Vec<PageJob>) {
        out.append(&mut self.jobs);
    }

    fn offer(&mut self, job: PageJob) {
        // The offline tools take none.
        self.jobs.retain(|job| !job.is_over());
        self.jobs.push(job);
    }

    fn end_read(
        &mut self,
        token: Token,
        open: impl FnOnce(&mut Codec, PageRef) -> Result<Result<Bytes, PageDamage>, DiskFault>,
    ) -> Result<ReadOutcome, PageFault> {
        self.check_fault()?;
        let Some(reading) = self.reader.take(token) else {
            panic!("a read was answered with {token:?}, which is not under way");
        };
        let (file, at) = (self.file, reading.at);
        if reading.is_void {
            return Ok(ReadOutcome::Void(at));
        }
        let page = open(&mut self.codec, at).map_err(|cause| {
            let fault =
                PageFault::Failed { file, what: "read of a page", at: Some(at.extent()), cause };
            self.fail(fault)
        })?;
        if page.is_err() && !reading.is_direct {
            self.reader.repeat_directly(reading);
            return Ok(ReadOutcome::Repeated(at));
        }
        let page = page.map_err(|damage| self.fail(PageFault::Damaged { file, at, damage }))?;
        Ok(match reading.purpose {
            ReadPurpose::Check => ReadOutcome::Checked(at),
            ReadPurpose::Borrow => {
                self.cache.put_borrowed(at, page);
                ReadOutcome::Page(at)
            }
            ReadPurpose::Wish | ReadPurpose::Ahead => {
                let is_read_alone = (self.is_read_alone)(&page);
                self.cache.put_read(at, page, reading.access);
                if is_read_alone {
                    self.cache.limit_huge(at);
                }
                ReadOutcome::Page(at)
            }
        })
    }

    // --- writing ----------------------------------------------------------------------------

    /// Whether a checkpoint may begin.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.checkpoint.stage() == FileStage::Idle
            && self.allocator.is_some()
            && self.fault.is_none()
    }

    /// Begins a checkpoint: pages may be written and freed from now on. If it `may_move`, it writes
    /// those at the end of a loose file again.
    pub fn begin(&mut self, may_move: bool) {
        assert!(self.is_idle(), "a checkpoint began on a file that is not idle");
        self.checkpoint.begin();
        self.packing.clear();
        let loose = self.allocator.as_ref().filter(|_| may_move && self.is_loose());
        let slack = if self.is_defragmenting { 16 } else { 2 };
        self.moves_from =
            loose.map_or(u32::MAX, |all| all.end_without(self.sizes.move_units, slack));
        self.moved_at = loose.map_or(u32::MAX, Allocator::file_units);
    }

    /// While this is on, a file counts as loose if an eighth of it is free.
    pub fn set_defragmenting(&mut self, is_on: bool) {
        (self.is_defragmenting, self.moved_at) = (is_on, u32::MAX);
    }

    /// Whether that is on.
    #[must_use]
    pub fn is_defragmenting(&self) -> bool {
        self.is_defragmenting
    }

    /// Whether more of the file is free than the next checkpoint takes.
    #[must_use]
    pub fn is_loose(&self) -> bool {
        self.allocator.as_ref().is_some_and(|all| {
            let end = all.file_units();
            let used_max = if self.is_defragmenting { end - end / 8 } else { end / 3 };
            end >= self.sizes.punch_units_min && all.used_units() < u64::from(used_max)
        })
    }

    /// Whether a checkpoint would make the file shorter though nothing else calls for one. If the
    /// last one did not, another one would not either.
    #[must_use]
    pub fn wants_moving(&self) -> bool {
        let end = self.allocator.as_ref().map_or(0, Allocator::file_units);
        let has_helped = end.saturating_add(self.sizes.punch_units_min) <= self.moved_at;
        self.is_loose() && has_helped
    }

    /// Whether the checkpoint may write more pages now. Asked before every slice of its work;
    /// a slice may write some pages beyond.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.checkpoint.has_room(self.newest.identity.shards)
    }

    /// Ends the writing of pages. When all are durable the superblock with this state follows.
    pub fn seal(&mut self, state: CheckpointState) {
        let allocator = self.allocator.as_ref().expect("a checkpoint has its allocator");
        self.checkpoint.seal(Superblock {
            identity: self.newest.identity,
            sequence: self.newest.sequence + 1,
            file_units: allocator.file_units_committed(),
            state,
        });
    }

    /// Gives a piece of free space back to the filesystem: of the file's end, then, if
    /// `may_punch`, of long runs within it. False: there is none. Between checkpoints only, and
    /// with a rest after each piece: a filesystem may tell the disk, which has work with it.
    pub fn give_back(&mut self, may_punch: bool) -> bool {
        assert!(self.is_idle(), "space was given back of a file that is not idle");
        let allocator = self.allocator.as_ref().expect("an idle file has its allocator");
        let end = allocator.file_units();
        if std::mem::take(&mut self.has_grown) || end < self.disk_units {
            let units = end.max(self.disk_units.saturating_sub(PAGE_TRIM_UNITS));
            let extent = Extent { unit: units, units: self.disk_units - units };
            self.disk_units = units;
            self.holes.cut(units);
            self.checkpoint.trim(extent, PageAction::Cut { units });
            return true;
        }
        let runs = allocator.free_runs(self.sizes.punch_units_min).filter(|_| may_punch);
        let mut pieces = runs.flat_map(|run| self.holes.missing_from(run));
        let Some(piece) = pieces.find(|piece| piece.units >= self.sizes.punch_units_min) else {
            return false;
        };
        // No rest that is too short to be given back by itself.
        let is_long = piece.units >= PAGE_TRIM_UNITS + self.sizes.punch_units_min;
        let units = if is_long { PAGE_TRIM_UNITS } else { piece.units };
        let extent = Extent { units, ..piece };
        self.holes.dig(extent);
        self.checkpoint.trim(extent, PageAction::Punch { extent });
        true
    }

    /// Starts what can be started, and clears one slice of what was freed. Called after every
    /// other call, and again while `is_clearing`.
    pub fn submit_pending(&mut self, out: &mut Vec<PageOp>) {
        if self.fault.is_some() {
            return;
        }
        if self.is_clearing() {
            self.clear();
        }
        self.reader.submit_pending(&mut self.tokens, out);
        self.checkpoint.submit_pending(&mut self.tokens, out);
    }

    /// Whether `submit_pending` has more to do without an operation ending.
    #[must_use]
    pub fn is_clearing(&self) -> bool {
        self.checkpoint.stage() == FileStage::Clearing
    }

    /// Takes the answer to an operation that is no read.
    ///
    /// # Errors
    /// It failed, or one before it: nothing becomes durable any more, the member has to stop.
    pub fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<PageOp>,
    ) -> Result<PageCompletion, PageFault> {
        self.check_fault()?;
        let Some(ended) = self.checkpoint.on_done(token, result, &mut self.tokens, out) else {
            panic!("{token:?} was answered, which is not under way");
        };
        let file = self.file;
        let failed =
            |FailedOperation { what, at, cause }| PageFault::Failed { file, what, at, cause };
        let ended = ended.map_err(failed).map_err(|fault| self.fail(fault))?;
        let allocator = self.allocator.as_mut().expect("a checkpoint has its allocator");
        Ok(match ended {
            CheckpointEvent::Worked => PageCompletion::Worked,
            CheckpointEvent::Written(at, page) => {
                page.into_iter().for_each(|bytes| self.cache.put_written(at, bytes));
                PageCompletion::Worked
            }
            CheckpointEvent::Durable(superblock) => {
                self.newest = *superblock;
                PageCompletion::Durable { written: allocator.commit() }
            }
            CheckpointEvent::Abandoned => {
                allocator.roll_back();
                PageCompletion::NoSpace
            }
        })
    }

    fn clear(&mut self) {
        let allocator = self.allocator.as_mut().expect("a checkpoint has its allocator");
        let cleared = allocator.clear(PAGE_CLEAR_SLICE);
        if cleared.is_empty() {
            return self.checkpoint.end();
        }
        let units: BTreeSet<u32> = cleared.iter().map(|extent| extent.unit).collect();
        units.iter().for_each(|unit| self.cache.remove(*unit));
        self.reader.forget(&units);
    }

    // --- what stands ------------------------------------------------------------------------

    /// Keeps the pages of the newest checkpoint in their places until `let_go`, and names them.
    pub fn hold(&mut self) -> HeldPages {
        let allocator = self.allocator.as_mut().expect("a checkpoint has its allocator");
        allocator.hold(true);
        HeldPages { superblock: self.newest, units: allocator.used_units() }
    }

    /// Those pages are no longer needed. The next checkpoint makes free what is not in use.
    pub fn let_go(&mut self) {
        if let Some(allocator) = &mut self.allocator {
            allocator.hold(false);
        }
    }

    /// The newest superblock that is durable.
    #[must_use]
    pub fn newest(&self) -> &Superblock {
        &self.newest
    }

    /// Units in use; `None` while the references are not walked.
    #[must_use]
    pub fn used_units(&self) -> Option<u64> {
        self.allocator.as_ref().map(Allocator::used_units)
    }

    /// Those of them that the newest durable checkpoint names.
    #[must_use]
    pub fn named_units(&self) -> Option<u64> {
        self.allocator.as_ref().map(Allocator::named_units)
    }

    /// Units of the file on disk.
    #[must_use]
    pub fn file_units(&self) -> u32 {
        self.disk_units
    }

    /// What made the file unusable, if anything did.
    #[must_use]
    pub fn fault(&self) -> Option<PageFault> {
        self.fault
    }

    fn check_fault(&self) -> Result<(), PageFault> {
        self.fault.map_or(Ok(()), Err)
    }

    fn fail(&mut self, fault: PageFault) -> PageFault {
        self.fault = Some(fault);
        fault
    }
}
