//! Which read of a shard goes on next. A read of one key runs at once. All others of a step share
//! the budget of one slice, and the rest of them waits in the fair queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::reads::{READ_SLICE_BYTES, ReadJob};
use super::{Applier, Awaited, is_due};
use crate::base::kube_key::{Class, KeyFlow};
use crate::node::writes::classes::ClassQueues;
use crate::node::{Outbox, StepContext};
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageAccess;
use crate::shard::store::Store;

/// A whole slice, in the unit of the budget.
const SLICE: usize = 1_000;
/// The least that a turn takes of it, and what one takes that ends at a missing page.
const TURN_MIN: usize = 8;
const TURN_WAITING: usize = 125;
/// So many reads of one flow take turns. The others have not begun, and so hold no memory.
const FLOW_READS_MAX: usize = 2;

/// A read under way.
#[derive(Debug)]
pub(super) struct QueuedRead {
    pub(super) job: ReadJob,
    /// `None`: it reads single keys.
    pub(super) flow: Option<KeyFlow>,
    /// Its client has left.
    pub(super) is_gone: Option<Arc<AtomicBool>>,
}

impl QueuedRead {
    fn access(&self, store: &Store) -> PageAccess {
        match &self.job {
            ReadJob::HistoryWindow(.., cursor) => cursor.access(store),
            _ if self.flow.is_some() => PageAccess::Scan,
            _ => PageAccess::Point,
        }
    }
}

/// The reads of one shard that have not ended.
#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    ready: ClassQueues<QueuedRead>,
    /// Reads that wait for a page.
    waiting: Vec<(Awaited, QueuedRead)>,
    /// What this step has taken of its slice.
    spent: usize,
}

impl ReadQueue {
    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.waiting.len()
    }

    /// Whether a read goes on with the next step.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn insert(&mut self, after: usize, read: QueuedRead) {
        let flow = read.flow.unwrap_or(KeyFlow { class: Class::Normal, id: 0 });
        self.ready.insert(flow, after, SLICE as u64, read);
    }
}

impl Applier {
    /// Takes a new read.
    pub(super) fn begin_read(&mut self, ctx: &mut StepContext, read: QueuedRead, out: &mut Outbox) {
        match read.flow.is_none() || self.reads.spent < SLICE && self.reads.ready.is_empty() {
            true => self.read_slice(ctx, read, out),
            false => self.reads.insert(usize::MAX, read),
        }
    }

    /// Spends what is left of this step's slice.
    pub(super) fn read_on(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        while self.reads.spent < SLICE
            && let Some(read) = self.reads.ready.pop(Class::Background)
        {
            let is_single = read.flow.is_none();
            self.read_slice(ctx, read, out);
            self.reads.spent += if is_single { TURN_MIN } else { 0 };
        }
        self.reads.spent = 0;
    }

    /// Resumes the reads that wait for this page; `None`: all.
    pub(super) fn wake_reads(&mut self, ctx: &mut StepContext, page: Awaited, out: &mut Outbox) {
        let due = self.reads.waiting.extract_if(.., |(awaited, _)| is_due(*awaited, page));
        for (_, read) in due.collect::<Vec<_>>() {
            match read.flow {
                None => self.read_slice(ctx, read, out),
                Some(_) => self.reads.insert(FLOW_READS_MAX - 1, read),
            }
        }
    }

    fn read_slice(&mut self, ctx: &mut StepContext, mut read: QueuedRead, out: &mut Outbox) {
        let is_gone = read.is_gone.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        let (is_counted, before) = (read.flow.is_some(), read.job.taken());
        self.shard.store.set_access(read.access(&self.shard.store));
        let spent = match self.step(ctx, &mut read.job, is_gone) {
            Ok(Some((core, mail))) => {
                ctx.send_core(core, mail, out);
                let taken = before.zip(read.job.taken());
                taken.map_or(SLICE, |((records, bytes), (now_records, now_bytes))| {
                    let by_records = now_records.saturating_sub(records) * SLICE;
                    let by_bytes = now_bytes.saturating_sub(bytes) * SLICE / READ_SLICE_BYTES;
                    TURN_MIN + by_bytes.max(by_records / ctx.config.read_slice_records)
                })
            }
            Ok(None) => {
                // Even a read of single keys counts if it has more of them than a slice.
                self.reads.spent += SLICE;
                self.reads.insert(FLOW_READS_MAX - 1, read);
                0
            }
            Err(stop) => {
                let awaited = match (&read.job, stop) {
                    (ReadJob::Audit(..), ReadStop::Wanted(pages)) => {
                        self.shard.borrow_pages(&pages, out)
                    }
                    (_, stop) => self.shard.request_pages(stop, out),
                };
                self.reads.waiting.push((awaited, read));
                TURN_WAITING
            }
        };
        self.shard.store.set_access(PageAccess::Point);
        self.reads.spent += if is_counted { spent } else { 0 };
    }
}
