//! How other threads reach a core: they ring its bell, which costs a system call only while the
//! core sleeps.
//!
//! The executor's own way from thread to thread ends at a part of it that a core does not sleep in,
//! see [`Reactor`](super::reactor::Reactor). So no other thread may wake a task directly.

use std::cell::RefCell;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};

use crossbeam::queue::SegQueue;
use futures_util::task::AtomicWaker;

use crate::base::shared::SleepState;
use crate::runtime::process::threads::{self, ThreadNumber};

/// One core's bell.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Bell {
    state: SleepState,
    /// Ends the core's sleep. There is none before the core runs, and then it does not sleep.
    event: OnceLock<File>,
    /// The core's thread, once it runs.
    thread: OnceLock<ThreadNumber>,
    /// Tasks of the core that other threads have something for.
    called: SegQueue<Waker>,
    /// Sleeping cores that this one wakes on behalf of another, see [`Bell::relaying`].
    relayed: SegQueue<Arc<Bell>>,
}

thread_local! {
    /// The sleeping cores that this thread has rung for within [`Bell::relaying`].
    static SLEEPERS: RefCell<Option<Vec<Arc<Bell>>>> = const { RefCell::new(None) };
}

impl Bell {
    /// Makes the core look around, and wakes it if it sleeps.
    pub(in crate::runtime) fn ring(self: &Arc<Self>) {
        if self.state.notify() {
            SLEEPERS.with_borrow_mut(|sleepers| match sleepers {
                Some(sleepers) => sleepers.push(Arc::clone(self)),
                None => self.end_sleep(),
            });
        }
    }

    /// Runs `work`, and then wakes the cores that it has rung for with one system call: the first
    /// of them wakes the others. That spares the core which limits the rate of writes.
    pub(super) fn relaying(work: impl FnOnce()) {
        let outer = SLEEPERS.replace(Some(Vec::new()));
        work();
        let mut sleepers = SLEEPERS.replace(outer).into_iter().flatten();
        if let Some(first) = sleepers.next() {
            sleepers.for_each(|other| first.relayed.push(other));
            // Something else may have woken it, and then it has taken the first notification.
            first.state.notify();
            first.end_sleep();
        }
    }

    fn end_sleep(&self) {
        if let Some(mut event) = self.event.get() {
            // It fails only if the count is full, and then the core is awake.
            let _ = event.write(&1_u64.to_ne_bytes());
        }
    }

    /// Has the core wake a task.
    pub(super) fn call(self: &Arc<Self>, task: Waker) {
        self.called.push(task);
        self.ring();
    }

    /// The core's thread, once it runs.
    pub(super) fn thread(&self) -> Option<ThreadNumber> {
        self.thread.get().copied()
    }

    /// For the core: the eventfd that ends its sleep.
    pub(super) fn open(&self) -> io::Result<RawFd> {
        let event = eventfd()?;
        self.thread.get_or_init(threads::own_number);
        Ok(self.event.get_or_init(|| event).as_raw_fd())
    }

    /// For the core: whether it was rung since it last asked. Wakes the tasks that were called.
    pub(super) fn answer(&self) -> bool {
        if !self.state.take_notification() {
            return false;
        }
        while let Some(other) = self.relayed.pop() {
            other.end_sleep();
        }
        while let Some(task) = self.called.pop() {
            task.wake();
        }
        true
    }

    /// For the core: from now on `ring` ends its sleep. False if it was rung already.
    pub(super) fn fall_asleep(&self) -> bool {
        self.state.try_sleep()
    }
}

fn eventfd() -> io::Result<File> {
    // SAFETY: eventfd takes no pointers; a descriptor that it returns is ours alone.
    #[expect(unsafe_code, reason = "std has no eventfd")]
    unsafe {
        let fd = libc::eventfd(0, libc::EFD_CLOEXEC);
        if fd < 0 { Err(io::Error::last_os_error()) } else { Ok(File::from_raw_fd(fd)) }
    }
}

/// A waker that any thread may use. It stands in for the waker of a core's task, which never leaves
/// that core, and is not woken after this is dropped.
#[derive(Debug)]
pub(in crate::runtime) struct ThreadWaker {
    target: Arc<WakeTarget>,
    waker: Waker,
}

#[derive(Debug)]
struct WakeTarget {
    task: AtomicWaker,
    core: ThreadId,
    bell: Arc<Bell>,
}

impl ThreadWaker {
    /// For a task of the calling core, whose bell this is.
    pub(in crate::runtime) fn new(bell: &Arc<Bell>) -> ThreadWaker {
        let (task, core) = (AtomicWaker::new(), thread::current().id());
        let target = Arc::new(WakeTarget { task, core, bell: Arc::clone(bell) });
        ThreadWaker { waker: Arc::clone(&target).into(), target }
    }

    /// The context in which to poll what other threads may wake.
    pub(in crate::runtime) fn context(&self, task: &Context<'_>) -> Context<'_> {
        self.target.task.register(task.waker());
        Context::from_waker(&self.waker)
    }
}

impl Drop for ThreadWaker {
    fn drop(&mut self) {
        self.target.task.take();
    }
}

impl Wake for WakeTarget {
    fn wake(self: Arc<Self>) {
        match thread::current().id() == self.core {
            true => self.task.wake(),
            false => self.bell.call(Arc::clone(&self).into()),
        }
    }
}

/// What another thread has for one task of a core.
#[derive(Debug)]
pub(in crate::runtime) struct Promise<T> {
    value: Mutex<Option<T>>,
    task: AtomicWaker,
    bell: Arc<Bell>,
}

impl<T> Promise<T> {
    pub(in crate::runtime) fn new(bell: &Arc<Bell>) -> Arc<Promise<T>> {
        let (value, task) = Default::default();
        Arc::new(Promise { value, task, bell: Arc::clone(bell) })
    }

    /// For the thread.
    pub(in crate::runtime) fn give(&self, value: T) {
        *self.value.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        if let Some(task) = self.task.take() {
            self.bell.call(task);
        }
    }

    /// For the task.
    pub(in crate::runtime) async fn given(&self) -> T {
        poll_fn(|cx| {
            self.task.register(cx.waker());
            let value = self.value.lock().unwrap_or_else(PoisonError::into_inner).take();
            value.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other order loses an answer that comes in between. No stress test hits so short a time.
    #[test]
    fn a_task_leaves_its_waker_before_it_looks_for_the_answer() {
        let answer = Promise::<()>::new(&Arc::default());
        thread::scope(|scope| {
            let _keeps_it_from_looking = answer.value.lock();
            // A waker that is taken while it is being left is not seen, so each try has a task.
            let has_waker = (0..12).any(|tries| {
                scope.spawn(|| futures_util::FutureExt::now_or_never(answer.given()));
                thread::sleep(std::time::Duration::from_millis(1 << tries));
                answer.task.take().is_some()
            });
            assert!(has_waker);
        });
    }

    /// Whether the core's sleep would end.
    fn is_woken(bell: &Bell) -> bool {
        // The write keeps the read from blocking.
        bell.end_sleep();
        let (mut event, mut count) = (bell.event.get().expect("an open bell"), [0; 8]);
        io::Read::read_exact(&mut event, &mut count).expect("a count");
        u64::from_ne_bytes(count) > 1
    }

    #[test]
    fn the_first_sleeper_wakes_the_others_even_if_it_has_woken_by_itself() {
        let bells = [(); 3].map(|()| Arc::new(Bell::default()));
        for wakes_by_itself in [false, true] {
            bells.iter().for_each(|bell| assert!(bell.open().is_ok() && bell.fall_asleep()));
            Bell::relaying(|| {
                bells.iter().for_each(Bell::ring);
                assert!(!wakes_by_itself || bells[0].answer() && bells[0].fall_asleep());
            });
            assert_eq!(bells.each_ref().map(|bell| is_woken(bell)), [true, false, false]);
            assert!(bells[0].answer());
            assert!(bells[1..].iter().all(|bell| is_woken(bell) && bell.answer()));
        }
    }

    #[test]
    fn a_bell_is_heard_whenever_it_rings() {
        let bell = Arc::new(Bell::default());
        assert!(!bell.answer());
        bell.ring();
        assert!(!bell.fall_asleep(), "it was rung before");
        assert!(bell.answer() && !bell.answer());
        assert!(bell.fall_asleep());
        bell.ring();
        assert!(bell.answer(), "it was rung during the sleep");
        assert!(bell.fall_asleep());
        assert!(!bell.answer(), "something else ended the sleep");
        assert!(bell.fall_asleep());
    }
}
