//! The executors of a member's cores: where they run, and what is said if one does not start.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use glommio::{CpuSet, ExecutorJoinHandle, LocalExecutorBuilder, Placement, PoolPlacement};

use crate::base::CoreId;
use crate::runtime::clock::Clock;
use crate::runtime::core::bell::Bell;
use crate::runtime::core::reactor::{Reactor, outlasting_threads};
use crate::runtime::process::locked::{EXECUTOR_RING_DEPTH, IO_MEMORY_BYTES, REMEDY};
use crate::runtime::process::probe::Grant;
use crate::runtime::process::signals::{self, ProcessEnd};

/// How often the executor looks at what it waits for itself: threads that have done a rare
/// operation, which have told the core in another way.
const EXECUTOR_LOOK: Duration = Duration::from_secs(1);

/// A core's thread.
pub(in crate::runtime) type Executor = ExecutorJoinHandle<ProcessEnd>;
/// Hears that a core has all that it needs, or why it cannot run.
pub(in crate::runtime) type ReadySender = Sender<Result<(), String>>;

/// Where a member's threads run.
pub(in crate::runtime) struct Processors {
    /// What each core is pinned to; empty if the kernel places them.
    pinned: Vec<usize>,
    /// A core's threads for what blocks on a disk. They run on any of the process's processors, and
    /// not on the core's own alone.
    blocking: PoolPlacement,
}

impl Processors {
    /// Places so many cores, which the operator has chosen or the machine. Where a control group
    /// allows less time than there are processors, other members see the same processors: if all
    /// of them were pinned, they would take the first.
    pub(in crate::runtime) fn new(cores: u16, is_chosen: bool) -> Processors {
        let allowed = signals::allowed_cpus();
        let cores = usize::from(cores);
        let is_pinned = allowed.len() == cores || (is_chosen && allowed.len() > cores);
        let online = CpuSet::online().map(|all| all.filter(|one| allowed.contains(&one.cpu)));
        let blocking = match online {
            Ok(all) if !all.is_empty() => PoolPlacement::Fenced(2, all),
            _ => PoolPlacement::Unbound(2),
        };
        Processors { pinned: if is_pinned { allowed } else { Vec::new() }, blocking }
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
    grant: Grant,
    processors: &Processors,
    (clock, bell): (Clock, Arc<Bell>),
    work: impl FnOnce(ReadySender) -> F + Send + 'static,
) -> Result<Starting, String> {
    let processor = processors.pinned.get(usize::from(core.0));
    let placement = processor.map_or(Placement::Unbound, |cpu| Placement::Fixed(*cpu));
    let (told, ready) = channel();
    let executor = LocalExecutorBuilder::new(placement)
        .name(&format!("ringbolt-{core}"))
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_LOOK)
        .blocking_thread_pool_placement(processors.blocking.clone())
        .spawn(move || async move {
            match Reactor::new(clock, grant.ring_depth, &bell) {
                // The work is begun there, where it finds the reactor.
                Ok(reactor) => reactor.run(outlasting_threads(async { work(told).await })).await,
                Err(error) => {
                    let _ = told.send(Err(not_started(core, error)));
                    ProcessEnd::Code(1)
                }
            }
        })
        .map_err(|error| not_started(core, error.into()))?;
    Ok(Starting { core, executor, ready })
}

impl Starting {
    /// Waits until the core is ready.
    pub(in crate::runtime) fn wait(self) -> Result<Executor, String> {
        let Starting { core, executor, ready } = self;
        match ready.recv() {
            Ok(ready) => ready.map(|()| executor),
            // It has ended before it ran anything.
            Err(_) => Err(match executor.join() {
                Ok(_) => format!("core {core} has ended at its start"),
                Err(error) => not_started(core, error.into()),
            }),
        }
    }
}

/// Does work to its end on an executor of its own, on the thread that calls.
///
/// # Errors
/// A sentence, when there is no executor.
pub(in crate::runtime) fn run_alone<T>(
    clock: Clock,
    ring_depth: usize,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    let failed = |error: io::Error| format!("cannot start an executor: {error}");
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .name("ringbolt-alone")
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_LOOK)
        .make()
        .map_err(|error| failed(error.into()))?;
    let reactor = Reactor::new(clock, ring_depth, &Arc::default()).map_err(failed)?;
    Ok(executor.run(reactor.run(outlasting_threads(work))))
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
