//! A store that no member runs: what commands on files have in common.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::effect::Effect;
use crate::base::limits::CACHE_PAGES_MIN;
use crate::base::{Revision, ShardId, Tick};
use crate::node::Input;
use crate::node::view::{Blocked, EvalView, Overlay, ReadCache};
use crate::shard::PageSizes;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::eval::{ReadKey, ReadValue};
use crate::shard::pages::{FileId, PageFault, PageOp, PageRef};
use crate::shard::reshard::{ReshardError, ReshardOp, Side};
use crate::shard::store::{CheckpointEnd, ScrubSettings, Store, StoreSettings, WorkError};
use crate::shard::tree::ReadStop;

/// What each shard may take of memory.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Bytes of its pages.
    pub cache_bytes: usize,
    /// Bytes of changes that its pages do not hold yet.
    pub memtable_bytes: u64,
}

impl Memory {
    /// Of a store whose pages only the command reads.
    pub(super) fn settings(self, seed: u64) -> StoreSettings {
        let Memory { cache_bytes, memtable_bytes } = self;
        let scrub = ScrubSettings::OFF;
        let cache_pages = CACHE_PAGES_MIN;
        let sizes = PageSizes::default();
        StoreSettings { cache_bytes, cache_pages, memtable_bytes, seed, scrub, sizes }
    }
}

/// How far work on a store has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflineProgress {
    /// Bytes that were gone through.
    pub bytes: u64,
    /// What they come to; `None` while that is not known.
    pub bytes_total: Option<u64>,
}

/// Work on page files, for the driver that carries out its operations.
pub trait OfflineWork {
    /// Why it came to nothing, in a sentence.
    type Failed: fmt::Display;

    /// Takes all input and does a slice of what there is to do. True if there is more of it now;
    /// else it is done, or an operation has to end first.
    ///
    /// # Errors
    /// They end it.
    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, Self::Failed>;

    /// Whether all of it is durable.
    fn is_done(&self) -> bool;

    /// How far it has come.
    fn progress(&self) -> OfflineProgress;
}

/// One shard: what is applied to it goes into its pages.
#[derive(Debug)]
pub(crate) struct OfflineShard {
    pub(crate) id: ShardId,
    pub(crate) store: Store,
    side: Side,
    in_flight: usize,
    /// The page that its work waits for; `None` within: any read that ends.
    awaits: Option<Option<PageRef>>,
    /// What the evaluation under way has read.
    read_cache: RefCell<ReadCache>,
}

impl OfflineShard {
    pub(crate) fn new(id: ShardId, side: Side, store: Store) -> OfflineShard {
        OfflineShard { id, store, side, in_flight: 0, awaits: None, read_cache: RefCell::default() }
    }

    /// Whether a checkpoint or an operation is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.store.has_checkpoint() || self.in_flight > 0
    }

    /// Whether an input is to come.
    pub(crate) fn has_operations(&self) -> bool {
        self.in_flight > 0
    }

    /// Answers one read of an evaluation. A large value is read only if the request needs it.
    pub(crate) fn give(&self, ask: &ReadKey, applied: Revision) -> Result<ReadValue, ReadStop> {
        let overlay = Overlay::default();
        loop {
            let mut view = EvalView::new(&self.store, &overlay, applied, &self.read_cache);
            view.omit_values(true);
            match view.give(ask).map_err(|_| view.blocked()) {
                Ok(given) => return Ok(given),
                Err(Blocked::Pages(stop)) => return Err(stop),
                Err(Blocked::Applied(_)) => unreachable!("nothing is in flight"),
                // A count pauses before a missing page, even without a limit.
                Err(Blocked::Slice) => {}
            }
        }
    }

    pub(crate) fn end_evaluation(&mut self) {
        self.read_cache.get_mut().clear();
    }

    pub(crate) fn apply(&mut self, effect: &Effect) {
        match effect {
            Effect::Record(record) => self.store.apply(Arc::clone(record)),
            Effect::Grant { id, ttl_s } => self.store.grant(*id, *ttl_s),
            Effect::Revoke { id } => self.store.revoke(*id),
            Effect::Compact { at } => self.store.compact(*at),
            Effect::Access(change) => self.store.access(change),
            Effect::Member(change) => self.store.member(change),
            Effect::Upgrade(format) => self.store.upgrade(*format),
            Effect::Alarm { member, kind, raised } => self.store.alarm(*member, *kind, *raised),
        }
    }

    /// A slice of its work on pages. True if there is more of it now.
    pub(crate) fn work(&mut self, out: &mut Vec<ReshardOp>) -> Result<bool, ReshardError> {
        if self.awaits.is_some() {
            return Ok(false);
        }
        let mut ops = Vec::new();
        let worked = self.store.work(Tick(0), &mut ops);
        let more = match worked {
            Ok(more) => more,
            Err(WorkError::Stop(ReadStop::Wanted(pages))) => {
                let is_taken = self.store.request_pages(&pages, &mut ops);
                self.awaits = Some(pages.first().copied().filter(|_| is_taken));
                false
            }
            Err(WorkError::Stop(ReadStop::Damaged(what))) => {
                return Err(ReshardError::Tree { file: FileId(self.id), what });
            }
            Err(WorkError::Fault(fault)) => return Err(self.failed(fault)),
        };
        self.send(ops, out);
        Ok(more)
    }

    /// Asks for the pages that a read lacks. The shard is busy until they have come.
    pub(crate) fn request(
        &mut self,
        stop: ReadStop,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        let pages = match stop {
            ReadStop::Wanted(pages) => pages,
            ReadStop::Damaged(what) => {
                return Err(ReshardError::Tree { file: FileId(self.id), what });
            }
        };
        let mut ops = Vec::new();
        self.store.request_pages(&pages, &mut ops);
        self.send(ops, out);
        Ok(())
    }

    pub(crate) fn on_read(
        &mut self,
        token: Token,
        result: Result<Bytes, DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        let mut ops = Vec::new();
        let read = self.store.on_read(token, result, &mut ops);
        let at = read.map_err(|fault| self.failed(fault))?.page();
        self.awaits.take_if(|awaited| awaited.is_none_or(|awaited| awaited == at));
        self.in_flight -= 1;
        self.send(ops, out);
        Ok(())
    }

    pub(crate) fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        let mut ops = Vec::new();
        let ended = self.store.on_done(token, result, &mut ops);
        if ended.map_err(|fault| self.failed(fault))? == Some(CheckpointEnd::NoSpace) {
            return Err(ReshardError::NoSpace { side: self.side, file: FileId(self.id) });
        }
        self.in_flight -= 1;
        self.send(ops, out);
        Ok(())
    }

    fn failed(&self, fault: PageFault) -> ReshardError {
        ReshardError::Fault { side: self.side, fault }
    }

    fn send(&mut self, ops: Vec<PageOp>, out: &mut Vec<ReshardOp>) {
        self.in_flight += ops.len();
        let (side, shard) = (self.side, self.id);
        out.extend(ops.into_iter().map(|op| ReshardOp { side, shard, op }));
    }
}
