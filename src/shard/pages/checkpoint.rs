//! A checkpoint on its way to disk.
//!
//! ```text
//!   idle -> pages -> draining -> sync -> superblock -> sync -> clearing -> idle <-> trimming
//!             \_______/  no space: abandoning ------------------^
//! ```
//!
//! Pages go to places that no durable superblock names, so until the superblock's own sync is
//! done nothing has happened: a crash brings back the checkpoint before. What only that one
//! names is freed afterwards.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::base::block::Blocks;
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::{
    PAGE_QUEUE_BYTES_MAX, PAGE_WRITE_BYTES_IN_FLIGHT_MAX, PAGE_WRITES_IN_FLIGHT_MAX,
};
use crate::shard::disk::{DiskFault, Token, TokenCounter};

use super::disk::{PageAction, PageOp};
use super::extent::{Extent, PageRef};
use super::superblock::Superblock;

/// How far a checkpoint has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileStage {
    Idle,
    /// Takes pages.
    Pages,
    /// Has all its pages; some are being written.
    Draining,
    SyncingPages,
    WritingSuperblock,
    SyncingSuperblock,
    /// There was no space for a page: waits for the writes in flight to end.
    Abandoning,
    /// What it gave up becomes free, slice by slice.
    Clearing,
    /// Gives a piece of free space back to the filesystem.
    Trimming,
}

/// What an operation in flight does.
#[derive(Debug)]
enum CheckpointWork {
    Page(PageRef),
    Sync,
    Superblock,
    Trim(Extent),
}

/// What became of an operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CheckpointEvent {
    Worked,
    /// This page can be read from the disk from now on. Its bytes, if they are kept.
    Written(PageRef, Option<Bytes>),
    Durable(Box<Superblock>),
    /// Nothing of the abandoned checkpoint is in flight any more.
    Abandoned,
}

/// What failed: as a noun, and where.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FailedOperation {
    pub(super) what: &'static str,
    pub(super) at: Option<Extent>,
    pub(super) cause: DiskFault,
}

#[derive(Debug)]
pub(super) struct FileCheckpoint {
    stage: FileStage,
    queue: VecDeque<(PageRef, Blocks)>,
    queued_bytes: usize,
    /// Pages that are not on the disk yet, expanded, by their first unit; whether they are kept.
    unwritten: BTreeMap<u32, (PageRef, Bytes, bool)>,
    in_flight: BTreeMap<Token, CheckpointWork>,
    next: Option<Box<Superblock>>,
    trim: Option<(Extent, PageAction)>,
}

impl FileCheckpoint {
    pub(super) fn new() -> FileCheckpoint {
        FileCheckpoint {
            stage: FileStage::Idle,
            queue: VecDeque::new(),
            queued_bytes: 0,
            unwritten: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next: None,
            trim: None,
        }
    }

    pub(super) fn stage(&self) -> FileStage {
        self.stage
    }

    pub(super) fn begin(&mut self) {
        assert_eq!(self.stage, FileStage::Idle, "a checkpoint began within another one");
        self.stage = FileStage::Pages;
    }

    /// Whether more pages may come before some of those that wait are written.
    pub(super) fn has_room(&self, shards: u16) -> bool {
        self.queued_bytes * usize::from(shards) < PAGE_QUEUE_BYTES_MAX
    }

    pub(super) fn put(&mut self, at: PageRef, (logical, is_kept): (Bytes, bool), blocks: Blocks) {
        self.unwritten.insert(at.unit, (at, logical, is_kept));
        if self.stage == FileStage::Abandoning {
            return;
        }
        assert_eq!(self.stage, FileStage::Pages, "a page was written outside a checkpoint");
        self.queued_bytes += blocks.padded_len();
        self.queue.push_back((at, blocks));
    }

    /// A page that no read of the disk would bring yet.
    pub(super) fn unwritten(&self, at: PageRef) -> Option<Bytes> {
        let (there, bytes, _) = self.unwritten.get(&at.unit)?;
        (*there == at).then(|| bytes.clone())
    }

    /// No more pages come: `next` is written when all of them are durable.
    pub(super) fn seal(&mut self, next: Superblock) {
        if self.stage != FileStage::Abandoning {
            assert_eq!(
                self.stage,
                FileStage::Pages,
                "a checkpoint was sealed that is not under way"
            );
            self.next = Some(Box::new(next));
            self.stage = FileStage::Draining;
        }
    }

    /// Everything that was given up is free: the checkpoint is over.
    pub(super) fn end(&mut self) {
        assert_eq!(self.stage, FileStage::Clearing, "a checkpoint ended that was not cleared");
        self.stage = FileStage::Idle;
    }

    /// Gives a piece of free space back, and has the filesystem note it: what it notes together it
    /// may pass on to the disk at once.
    pub(super) fn trim(&mut self, extent: Extent, action: PageAction) {
        assert_eq!(self.stage, FileStage::Idle, "space was given back within a checkpoint");
        self.trim = Some((extent, action));
        self.stage = FileStage::Trimming;
    }

    /// Starts what may start.
    pub(super) fn submit_pending(&mut self, tokens: &mut TokenCounter, out: &mut Vec<PageOp>) {
        match self.stage {
            FileStage::Pages => self.start_writes(tokens, out),
            FileStage::Draining => {
                self.start_writes(tokens, out);
                if self.in_flight.is_empty() && is_planted(Canary::SuperblockBeforePages) {
                    self.write_superblock(tokens, out);
                } else if self.in_flight.is_empty() {
                    self.stage = FileStage::SyncingPages;
                    self.start(CheckpointWork::Sync, PageAction::Sync, tokens, out);
                }
            }
            FileStage::Trimming => {
                if let Some((extent, action)) = self.trim.take() {
                    self.start(CheckpointWork::Trim(extent), action, tokens, out);
                }
            }
            _ => {}
        }
    }

    fn start_writes(&mut self, tokens: &mut TokenCounter, out: &mut Vec<PageOp>) {
        while self.in_flight.len() < PAGE_WRITES_IN_FLIGHT_MAX
            && self.bytes_in_flight() < PAGE_WRITE_BYTES_IN_FLIGHT_MAX
        {
            let Some((at, blocks)) = self.queue.pop_front() else { return };
            self.queued_bytes -= blocks.padded_len();
            let action = PageAction::Write { unit: at.unit, blocks };
            self.start(CheckpointWork::Page(at), action, tokens, out);
        }
    }

    fn bytes_in_flight(&self) -> u64 {
        let bytes = |work: &CheckpointWork| match work {
            CheckpointWork::Page(at) => at.extent().bytes(),
            _ => 0,
        };
        self.in_flight.values().map(bytes).sum()
    }

    fn write_superblock(&mut self, tokens: &mut TokenCounter, out: &mut Vec<PageOp>) {
        let next = self.next.as_ref().expect("a sealed checkpoint has a superblock");
        let action = PageAction::Write { unit: next.unit(), blocks: next.blocks() };
        self.stage = FileStage::WritingSuperblock;
        self.start(CheckpointWork::Superblock, action, tokens, out);
    }

    fn start(
        &mut self,
        work: CheckpointWork,
        action: PageAction,
        tokens: &mut TokenCounter,
        out: &mut Vec<PageOp>,
    ) {
        let token = tokens.take();
        self.in_flight.insert(token, work);
        out.push(PageOp { token, action });
    }

    /// Takes the answer to an operation. `None`: the token is not of this checkpoint.
    pub(super) fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        tokens: &mut TokenCounter,
        out: &mut Vec<PageOp>,
    ) -> Option<Result<CheckpointEvent, FailedOperation>> {
        let work = self.in_flight.remove(&token)?;
        if let Err(cause) = result {
            let (what, at) = match work {
                CheckpointWork::Page(_) if cause == DiskFault::NoSpace => {
                    return Some(Ok(self.abandon()));
                }
                CheckpointWork::Page(at) => ("write of a page", Some(at.extent())),
                CheckpointWork::Sync => ("sync", None),
                CheckpointWork::Superblock => ("write of a superblock", None),
                CheckpointWork::Trim(at) => ("return of free space", Some(at)),
            };
            return Some(Err(FailedOperation { what, at, cause }));
        }
        let ended = match work {
            CheckpointWork::Page(_) if self.stage == FileStage::Abandoning => self.abandon(),
            CheckpointWork::Page(at) => {
                let (_, bytes, is_kept) =
                    self.unwritten.remove(&at.unit).expect("a page in flight");
                CheckpointEvent::Written(at, is_kept.then_some(bytes))
            }
            CheckpointWork::Sync if self.stage == FileStage::SyncingPages => {
                self.write_superblock(tokens, out);
                CheckpointEvent::Worked
            }
            CheckpointWork::Superblock => {
                self.stage = FileStage::SyncingSuperblock;
                self.start(CheckpointWork::Sync, PageAction::Sync, tokens, out);
                CheckpointEvent::Worked
            }
            CheckpointWork::Trim(_) => {
                self.start(CheckpointWork::Sync, PageAction::Sync, tokens, out);
                CheckpointEvent::Worked
            }
            CheckpointWork::Sync if self.stage == FileStage::Trimming => {
                self.stage = FileStage::Idle;
                CheckpointEvent::Worked
            }
            CheckpointWork::Sync => {
                self.stage = FileStage::Clearing;
                let next = self.next.take();
                CheckpointEvent::Durable(next.expect("a sealed checkpoint has a superblock"))
            }
        };
        Some(Ok(ended))
    }

    fn abandon(&mut self) -> CheckpointEvent {
        self.stage = FileStage::Abandoning;
        self.queue.clear();
        self.queued_bytes = 0;
        self.next = None;
        if !self.in_flight.is_empty() {
            return CheckpointEvent::Worked;
        }
        self.unwritten.clear();
        self.stage = FileStage::Clearing;
        CheckpointEvent::Abandoned
    }
}
