//! Carries out the file operations of offline work.
//!
//! Invariants:
//! - The old store stays whole until the new one is durable.
//!
//! Tests: tests/server/reshard.rs.

pub(crate) mod diff;
pub(crate) mod etcd_files;
pub(crate) mod import;
pub(crate) mod replace;
pub(crate) mod reshard;
pub(crate) mod salvage;
pub(crate) mod save;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use crate::base::{ShardId, Tick};
use crate::offline::store::{OfflineProgress, OfflineWork};
use crate::runtime::clock::Clock;
use crate::runtime::core::executor;
use crate::runtime::core::reactor::{self, Reactor};
use crate::runtime::process::probe;
use crate::runtime::storage::page_disk::{PageDisk, PageMetrics};
use crate::shard::reshard::{ReshardOp, Side};

/// Time that work may keep the reactor waiting.
const YIELD_EVERY_NS: u64 = 500_000;

/// What is told on the way.
#[derive(Debug)]
pub enum OfflineEvent<'a> {
    /// What a person should know, in a sentence.
    Note(&'a str),
    /// How far it is, and how long it took so far, in nanoseconds.
    Progress(OfflineProgress, u64),
}

/// A folder of page files, and how many there are.
pub(crate) type Folder<'f> = (&'f Path, u16);

/// Does work to its end, on an executor of its own.
///
/// # Errors
/// A sentence.
pub(crate) fn run<W: OfflineWork>(
    work: W,
    (old, new): (Option<Folder<'_>>, Folder<'_>),

    pace: &mut ProgressReporter<'_>,
) -> Result<W, String> {
    executor::run_alone(pace.clock, probe::for_tool(), drive(work, (old, new), pace))?
}

async fn drive<W: OfflineWork>(
    mut work: W,
    (old, new): (Option<Folder<'_>>, Folder<'_>),
    pace: &mut ProgressReporter<'_>,
) -> Result<W, String> {
    let failed = |error: io::Error| format!("cannot open a store: {error}");
    let bell = Rc::new(OfflineBell::default());
    let woken = Rc::clone(&bell);
    Reactor::current().set_driver(Rc::new(move || woken.ring()));
    let mut old = old.map(|old| disk(old, pace.clock)).transpose().map_err(failed)?;
    let mut new = disk(new, pace.clock).map_err(failed)?;
    let (mut inputs, mut out, mut yield_at) = (VecDeque::new(), Vec::new(), Tick(0));
    loop {
        let more = work.step(&mut inputs, &mut out).map_err(|failed| failed.to_string())?;
        for ReshardOp { side, shard, op } in out.drain(..) {
            match side {
                Side::Old => old.as_mut().expect("there is an old store").begin(shard, op),
                Side::New => new.begin(shard, op),
            }
        }
        if work.is_done() {
            return Ok(work);
        }
        pace.tell(work.progress());
        if !more {
            bell.rung().await;
        } else if pace.clock.now() >= yield_at {
            // Operations begin and end only while the reactor runs.
            reactor::others_first().await;
            yield_at = pace.clock.now().plus_ns(YIELD_EVERY_NS);
        }
        if let Some(old) = &mut old {
            old.take_done(|input| inputs.push_back((Side::Old, input)));
        }
        new.take_done(|input| inputs.push_back((Side::New, input)));
    }
}

fn disk((dir, shards): Folder<'_>, clock: Clock) -> io::Result<PageDisk> {
    PageDisk::new(dir, (0..shards).map(ShardId), clock, Arc::<PageMetrics>::default())
}

/// Rings when an operation has ended.
#[derive(Default)]
struct OfflineBell {
    is_rung: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl OfflineBell {
    fn ring(&self) {
        self.is_rung.set(true);
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }

    async fn rung(&self) {
        let listen = poll_fn(|cx| {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            if self.is_rung.replace(false) { Poll::Ready(()) } else { Poll::Pending }
        });
        listen.await;
    }
}

/// When progress is told, and to whom.
pub(crate) struct ProgressReporter<'p> {
    clock: Clock,
    start: Tick,
    interval_ms: u64,
    due: Tick,
    told: &'p mut dyn FnMut(OfflineEvent<'_>),
}

impl<'p> ProgressReporter<'p> {
    /// Tells about every `interval_ms`, from now on.
    pub(crate) fn new(
        interval_ms: u64,
        told: &'p mut dyn FnMut(OfflineEvent<'_>),
    ) -> ProgressReporter<'p> {
        let clock = Clock::new();
        let start = clock.now();
        ProgressReporter { clock, start, interval_ms, due: start, told }
    }

    pub(crate) fn note(&mut self, text: &str) {
        (self.told)(OfflineEvent::Note(text));
    }

    /// Nanoseconds since the beginning.
    pub(crate) fn ns(&self) -> u64 {
        self.clock.now().since(self.start)
    }

    pub(crate) fn tell(&mut self, progress: OfflineProgress) {
        let now = self.clock.now();
        if now >= self.due {
            self.due = now.plus_ms(self.interval_ms);
            (self.told)(OfflineEvent::Progress(progress, now.since(self.start)));
        }
    }
}
