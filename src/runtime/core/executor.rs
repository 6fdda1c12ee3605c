//! The executors of a member's cores: where they run, and what is said if one does not start.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use super::backend::IoBackend;
use super::bell::Bell;
use super::processors::Pin;
use super::reactor::Reactor;
use super::tasks;
use crate::base::CoreId;
use crate::runtime::clock::Clock;
use crate::runtime::process::affinity;
use crate::runtime::process::locked::REMEDY;
use crate::runtime::process::signals::{self, ProcessEnd};

/// A core's thread.
pub(in crate::runtime) type Executor = JoinHandle<ProcessEnd>;
/// Hears that a core has all that it needs, or why it cannot run.
pub(in crate::runtime) type ReadySender = Sender<Result<(), String>>;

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
    pin: Option<Pin>,
    (clock, bell): (Clock, Arc<Bell>),
    work: impl FnOnce(ReadySender) -> F + Send + 'static,
) -> Result<Starting, String> {
    let (told, ready) = channel();
    let life = move || {
        pin.into_iter().for_each(|pin| affinity::pin(pin.processor()));
        signals::ask_for_short_slices();
        // The work is begun where it finds the reactor. It is boxed, since each layer of the
        // executor would otherwise keep copies of it on the stack.
        let work = Box::pin(async { work(told.clone()).await });
        run(clock, io, &bell, work).unwrap_or_else(|error| {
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
pub(crate) fn run_alone<T>(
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
