//! The executors of a member's cores: where they run, and what is said if one does not start.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use super::backend::IoBackend;
use super::bell::Bell;
use super::reactor::Reactor;
use super::tasks;
use crate::base::CoreId;
use crate::runtime::clock::Clock;
use crate::runtime::process::affinity;
use crate::runtime::process::locked::REMEDY;
use crate::runtime::process::signals::ProcessEnd;

/// A core's thread.
pub(in crate::runtime) type Executor = JoinHandle<ProcessEnd>;
/// Hears that a core has all that it needs, or why it cannot run.
pub(in crate::runtime) type ReadySender = Sender<Result<(), String>>;

/// Where a member's cores run.
pub(in crate::runtime) struct Processors {
    /// What each core is pinned to; empty if the kernel places them.
    pinned: Vec<usize>,
}

impl Processors {
    /// Places so many cores, which the operator has chosen or the machine. Where a control group
    /// allows less time than there are processors, other members see the same processors: if all
    /// of them were pinned, they would take the first.
    pub(in crate::runtime) fn new(cores: u16, is_chosen: bool) -> Processors {
        let (allowed, cores) = (affinity::allowed(), usize::from(cores));
        let is_pinned = allowed.len() == cores || (is_chosen && allowed.len() > cores);
        Processors { pinned: if is_pinned { allowed } else { Vec::new() } }
    }
}

/// An executor that is starting.
pub(in crate::runtime) struct Starting {
    core: CoreId,
    executor: Executor,
    ready: Receiver<Result<(), String>>,
}

/// Starts a core's executor. Its work says when it has all that it needs.
pub(in crate::runtime) fn start<F: Future<Output = ProcessEnd> + 'static>(
    core: CoreId,
    io: IoBackend,
    processors: &Processors,
    (clock, bell): (Clock, Arc<Bell>),
    work: impl FnOnce(ReadySender) -> F + Send + 'static,
) -> Result<Starting, String> {
    let processor = processors.pinned.get(usize::from(core.0)).copied();
    let (told, ready) = channel();
    let life = move || {
        processor.into_iter().for_each(affinity::pin);
        // The work is begun where it finds the reactor.
        run(clock, io, &bell, async { work(told.clone()).await }).unwrap_or_else(|error| {
            let _ = told.send(Err(not_started(core, error)));
            ProcessEnd::Code(1)
        })
    };
    let executor = thread::Builder::new().name(format!("ringbolt-{core}")).spawn(life);
    Ok(Starting { core, executor: executor.map_err(|error| not_started(core, error))?, ready })
}

impl Starting {
    /// Waits until the core is ready.
    pub(in crate::runtime) fn wait(self) -> Result<Executor, String> {
        let Starting { core, executor, ready } = self;
        let ended = |_| format!("core {core} has ended at its start");
        ready.recv().map_err(ended)?.map(|()| executor)
    }
}

/// Does work to its end on an executor of its own, on the thread that calls.
///
/// # Errors
/// A sentence, when there is no executor.
pub(in crate::runtime) fn run_alone<T>(
    clock: Clock,
    io: IoBackend,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    run(clock, io, &Arc::default(), work).map_err(|why| format!("cannot start an executor: {why}"))
}

fn run<T>(
    clock: Clock,
    io: IoBackend,
    bell: &Arc<Bell>,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    tasks::run(io, async { Ok(Reactor::new(clock, io, bell)?.run(work).await) })?
}

/// Why a core does not start, and what to do.
pub(in crate::runtime) fn not_started(core: CoreId, error: io::Error) -> String {
    let remedy = match error.raw_os_error() {
        Some(libc::ENOMEM) => REMEDY,
        Some(libc::EMFILE) => "raise the limit on open files with ulimit -n or LimitNOFILE=",
        Some(libc::EAGAIN) => "raise the limit on threads with ulimit -u, TasksMax= or pids.max",
        _ => return format!("cannot start core {core}: {error}"),
    };
    format!("cannot start core {core}: {error}: {remedy}, or run on fewer --cores")
}
