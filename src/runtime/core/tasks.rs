//! Runs the tasks of one thread in turn. With io_uring glommio does that. glommio cannot start
//! without io_uring, so with epoll a plain queue does.

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use async_task::Runnable;
use crossbeam::queue::SegQueue;
use glommio::timer::Timer;
use glommio::{LocalExecutorBuilder, Placement};

use super::backend::IoBackend;
use crate::base::Tick;
use crate::runtime::process::locked::{EXECUTOR_RING_DEPTH, IO_MEMORY_BYTES};

/// How often glommio looks at its own rings, which have nothing to do.
const EXECUTOR_LOOK: Duration = Duration::from_secs(1);
/// The heartbeat's timers are set anew after this time. The first one is due after twice as long.
const HEARTBEAT_MS: u64 = 250;
/// Each further timer is due twice as late. The last one is due after a day and a half.
const HEARTBEAT_TIMERS: u32 = 19;

thread_local! {
    /// Tasks that can run, on a thread without glommio.
    static QUEUE: RefCell<Option<Arc<SegQueue<Runnable>>>> = const { RefCell::new(None) };
}

/// A task. It is cancelled when this is dropped.
#[must_use]
pub(in crate::runtime) enum Task {
    Glommio(glommio::Task<()>),
    Queued(async_task::Task<()>),
}

impl Task {
    /// Lets it run to its end.
    pub(in crate::runtime) fn detach(self) {
        match self {
            Task::Glommio(task) => drop(task.detach()),
            Task::Queued(task) => task.detach(),
        }
    }
}

pub(super) fn spawn(work: impl Future<Output = ()> + 'static) -> Task {
    let Some(queue) = QUEUE.with_borrow(Clone::clone) else {
        return Task::Glommio(glommio::spawn_local(work));
    };
    let (runnable, task) = async_task::spawn_local(work, move |runnable| queue.push(runnable));
    runnable.schedule();
    Task::Queued(task)
}

/// Does work to its end on this thread. The work has to spawn a task that can always run.
pub(super) fn run<T>(io: IoBackend, work: impl Future<Output = T>) -> io::Result<T> {
    if io == IoBackend::Epoll {
        return Ok(run_queue(work));
    }
    let builder = LocalExecutorBuilder::new(Placement::Unbound)
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_LOOK);
    Ok(builder.make()?.run(work))
}

/// Keeps glommio from sleeping while tasks can run.
///
/// glommio-ng 0.12 parks if its preemption timer fires before the first task of a round, for
/// example after a pause of the process. Only one of its own timers can end that sleep, so one must
/// always be pending. A single timer is not enough: it may expire just before that round, and then
/// no task runs that could set it again.
#[derive(Default)]
pub(super) struct Heartbeat {
    timers: Vec<Timer>,
    renew_at: Tick,
}

impl Heartbeat {
    /// Sets the timers anew if that is due. The task that can always run calls this in each turn.
    pub(super) fn beat(&mut self, now: Tick) {
        if now < self.renew_at {
            return;
        }
        self.renew_at = now.plus_ms(HEARTBEAT_MS);
        if QUEUE.with_borrow(Option::is_some) {
            return;
        }
        self.timers.clear();
        for doublings in 1..=HEARTBEAT_TIMERS {
            let mut timer = Timer::new(Duration::from_millis(HEARTBEAT_MS << doublings));
            // Polling registers it. It has no task to wake, since the tasks can run already.
            let _ = Pin::new(&mut timer).poll(&mut Context::from_waker(Waker::noop()));
            self.timers.push(timer);
        }
    }
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run_queue<T>(work: impl Future<Output = T>) -> T {
    let (queue, flag) = (Arc::new(SegQueue::new()), Arc::new(WakeFlag(AtomicBool::new(true))));
    QUEUE.set(Some(Arc::clone(&queue)));
    let (mut work, waker) = (pin!(work), Waker::from(Arc::clone(&flag)));
    let done = loop {
        if flag.0.swap(false, Ordering::Relaxed)
            && let Poll::Ready(done) = work.as_mut().poll(&mut Context::from_waker(&waker))
        {
            break done;
        }
        queue.pop().expect("the reactor's task can always run").run();
    };
    // Cancelled tasks drop what they hold.
    while queue.pop().is_some() {}
    QUEUE.set(None);
    done
}
