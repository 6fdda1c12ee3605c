//! A core's reactor: its sockets, disks and timers end there, other threads ring there, and the
//! core sleeps there. A backend talks to the kernel for it.
//!
//! The executor runs the tasks. glommio could poll and sleep as well, but it has three rings,
//! and enters them a dozen times for each wake-up: at low rates that is most of what a request
//! costs. So one of its tasks takes a turn after all others, and sleeps when none of them has run
//! since its last turn. Then the executor has nothing to do.
//!
//! It follows that nothing may wait for the executor's own sockets, files, timers or channels.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::RawFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::future::{Either, select};
use futures_util::task::AtomicWaker;
use slab::Slab;

use super::backend::{Backend, FileOp, IoBackend, IoEnd, SocketSide, SocketWait};
use super::bell::{Bell, Promise, ThreadWaker};
use super::tasks::{self, Heartbeat, Task};
use super::timers::TimerQueue;
use super::turns::TurnQueue;
use super::workers::Workers;
use crate::base::Tick;
use crate::runtime::clock::Clock;

/// So long after its sleep, a core keeps what it begins: most likely it falls asleep again, and one
/// system call does both.
const SUBMIT_DELAY_NS: u64 = 100_000;
/// Calls of `blocking` that run at once on one core. More of them wait.
const BLOCKING_THREADS_MAX: usize = 2;

thread_local! {
static CURRENT: RefCell<Option<Rc<Reactor>>> = const { RefCell::new(None) };
/// A task has run since the reactor's last turn.
static HAS_RUN: Cell<bool> = const { Cell::new(false) };
}

/// What has ended for one disk: numbers and the kernel's results.
pub(in crate::runtime) type Ends = Rc<RefCell<Vec<(u64, i32)>>>;

/// Where a task waits for an operation.
#[derive(Debug, Default)]
struct Wait {
    task: AtomicWaker,
    is_over: AtomicBool,
}

/// The reactor of one core.
pub(crate) struct Reactor {
    clock: Clock,
    backend: RefCell<Box<dyn Backend>>,
    /// Only its memory is kept between two turns.
    ended: RefCell<Vec<IoEnd>>,
    waits: RefCell<Slab<Arc<Wait>>>,
    disks: RefCell<Vec<Ends>>,
    timers: Rc<TimerQueue>,
    turns: TurnQueue,
    bell: Arc<Bell>,
    blocking: Workers,
    /// Converts large messages. It is started for the first one; `None` if that has failed.
    converter: OnceCell<Option<Workers>>,
    /// Hears that a disk has done something, that the bell has rung, or that it is time.
    driver: RefCell<Option<Rc<dyn Fn()>>>,
    driver_at: Cell<Option<Tick>>,
    /// The end of the last sleep, and how long the core was awake before that sleep.
    woke: Cell<Tick>,
    awake_ns: Cell<u64>,
}

impl Reactor {
    /// A reactor for the thread that calls.
    pub(super) fn new(clock: Clock, io: IoBackend, bell: &Arc<Bell>) -> io::Result<Rc<Reactor>> {
        Ok(Rc::new(Reactor {
            clock,
            backend: RefCell::new(io.open(bell)?),
            ended: RefCell::default(),
            waits: RefCell::default(),
            disks: RefCell::default(),
            timers: TimerQueue::new(clock),
            turns: TurnQueue::default(),
            bell: Arc::clone(bell),
            blocking: Workers::start("blocking", BLOCKING_THREADS_MAX)?,
            converter: OnceCell::new(),
            driver: RefCell::new(None),
            driver_at: Cell::new(None),
            woke: Cell::new(clock.now()),
            awake_ns: Cell::new(0),
        }))
    }

    /// The reactor of this thread.
    pub(crate) fn current() -> Rc<Reactor> {
        CURRENT.with_borrow(|current| current.clone().expect("it is asked for by tasks alone"))
    }

    /// Does an executor's work, and everything that is spawned on the way.
    pub(super) async fn run<T>(self: Rc<Reactor>, work: impl Future<Output = T>) -> T {
        CURRENT.set(Some(Rc::clone(&self)));
        let turns = tasks::spawn(async move {
            let mut heartbeat = Heartbeat::default();
            loop {
                heartbeat.beat(self.clock.now());
                others_first().await;
                self.turn();
            }
        });
        let mut work = pin!(work);
        let done = poll_fn(|cx| run_once(cx, |cx| work.as_mut().poll(cx))).await;
        drop(turns);
        done
    }

    pub(in crate::runtime) fn bell(&self) -> &Arc<Bell> {
        &self.bell
    }

    pub(in crate::runtime) fn timers(&self) -> &Rc<TimerQueue> {
        &self.timers
    }

    /// How long the core has not slept, since its start.
    pub(in crate::runtime) fn awake_ns(&self, now: Tick) -> u64 {
        self.awake_ns.get() + now.since(self.woke.get())
    }

    /// `driver` is called when a disk has done something, and when the bell has rung.
    pub(crate) fn set_driver(&self, driver: Rc<dyn Fn()>) {
        *self.driver.borrow_mut() = Some(driver);
    }

    /// The driver is called at that time, too. Only the last such time counts.
    pub(in crate::runtime) fn call_driver_at(&self, at: Option<Tick>) {
        self.driver_at.set(at);
    }

    pub(in crate::runtime) fn call_driver(&self) {
        let driver = self.driver.borrow().clone();
        if let Some(driver) = driver {
            driver();
        }
    }

    fn turn(&self) {
        let has_news = self.turns.begin_round() | self.look();
        if HAS_RUN.replace(false) || has_news {
            self.submit_soon();
        } else {
            self.sleep();
            // Tasks that this wakes run before the next turn.
            HAS_RUN.set(self.look());
        }
    }

    /// Hands over what was begun, before the end of the core's turn.
    pub(in crate::runtime) fn submit(&self) {
        self.backend.borrow_mut().exchange();
    }

    /// The same, unless the core has just woken up.
    pub(in crate::runtime) fn submit_soon(&self) {
        if self.clock.now().since(self.woke.get()) >= SUBMIT_DELAY_NS {
            self.submit();
        }
    }

    /// Wakes the tasks that have work; false if there are none.
    fn look(&self) -> bool {
        let mut ended = self.ended.take();
        self.backend.borrow_mut().collect(&mut ended);
        let mut has_news = !ended.is_empty();
        let mut calls_driver = self.bell.answer();
        for end in ended.drain(..) {
            calls_driver |= self.end(end);
        }

        self.ended.replace(ended);
        let now = self.clock.now();
        if self.driver_at.get().is_some_and(|at| at <= now) {
            self.driver_at.set(None);
            calls_driver = true;
        }
        if calls_driver {
            self.call_driver();
            has_news = true;
        }
        self.timers.fire(now) || has_news
    }

    /// Tells the owner of an operation; true if that is the driver.
    fn end(&self, end: IoEnd) -> bool {
        match end {
            IoEnd::Wait(place) => {
                let wait = self.waits.borrow_mut().remove(place);
                wait.is_over.store(true, Ordering::Relaxed);
                wait.task.wake();
                false
            }
            IoEnd::File { disk, number, result } => {
                self.disks.borrow()[disk].borrow_mut().push((number, result));
                true
            }
        }
    }

    /// Sleeps until an operation has ended, a timer among them, or the bell rings.
    fn sleep(&self) {
        let now = self.clock.now();
        let next = self.timers.next().into_iter().chain(self.driver_at.get()).min();
        if next.is_some_and(|next| next <= now) || !self.bell.fall_asleep() {
            return;
        }
        self.awake_ns.set(self.awake_ns(now));
        self.backend.borrow_mut().sleep(now, next);
        self.woke.set(self.clock.now());
    }

    /// A place for one disk: its number, and where its operations end.
    pub(in crate::runtime) fn add_disk(&self) -> io::Result<(usize, Ends)> {
        self.backend.borrow_mut().add_disk()?;
        let (mut disks, ends) = (self.disks.borrow_mut(), Ends::default());
        disks.push(Rc::clone(&ends));
        Ok((disks.len() - 1, ends))
    }

    /// Begins operations of a disk. Each of them starts after the one before it has ended.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    pub(in crate::runtime) unsafe fn begin(&self, disk: usize, file: &Arc<File>, ops: &[FileOp]) {
        // SAFETY: as the caller says.
        unsafe { self.backend.borrow_mut().begin(disk, file, ops) };
    }

    fn begin_wait(&self, socket: RawFd, side: SocketSide, wait: &Arc<Wait>) -> SocketWait {
        let place = self.waits.borrow_mut().insert(Arc::clone(wait));
        let begun = SocketWait { place, socket, side };
        self.backend.borrow_mut().begin_wait(begun);
        begun
    }
}

/// A task's wait for one direction of a socket. It is cancelled before it moves to another core.
#[derive(Debug)]
pub(in crate::runtime) struct Readiness {
    side: SocketSide,
    wait: Arc<Wait>,
    place: Option<SocketWait>,
}

impl Readiness {
    /// No task waits yet.
    pub(in crate::runtime) fn new(side: SocketSide) -> Readiness {
        Readiness { side, wait: Arc::default(), place: None }
    }

    /// A wait is under way.
    pub(in crate::runtime) fn is_waiting(&self) -> bool {
        self.place.is_some()
    }

    /// Begins a wait, or goes on with it, until the socket was ready since.
    pub(in crate::runtime) fn poll(&mut self, cx: &mut Context<'_>, socket: RawFd) -> Poll<()> {
        if self.wait.is_over.load(Ordering::Relaxed) {
            self.wait.is_over.store(false, Ordering::Relaxed);
            self.place = None;
            return Poll::Ready(());
        }
        self.wait.task.register(cx.waker());
        if self.place.is_none() {
            self.place = Some(Reactor::current().begin_wait(socket, self.side, &self.wait));
        }
        Poll::Pending
    }

    /// Ends the wait that is under way. It wakes no task any more.
    pub(in crate::runtime) fn cancel(&mut self) {
        if let Some(place) = self.place.filter(|_| !self.wait.is_over.load(Ordering::Relaxed)) {
            Reactor::current().backend.borrow_mut().cancel_wait(place);
        }
        *self = Readiness::new(self.side);
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        self.wait.task.take();
    }
}

/// Runs a task beside the others of this core.
pub(in crate::runtime) fn spawn(work: impl Future<Output = ()> + 'static) -> Task {
    let mut work = Box::pin(work);
    tasks::spawn(poll_fn(move |cx| run_once(cx, |cx| work.as_mut().poll(cx))))
}

/// Does the work of a client's connection, which takes turns with the others of this core.
/// `charge` hears how many nanoseconds each turn took.
pub(in crate::runtime) async fn in_turns<T>(
    work: impl Future<Output = T>,
    charge: impl Fn(u64),
) -> T {
    let reactor = Reactor::current();
    reactor.turns.run(|| reactor.clock.now(), work, charge).await
}

/// Does work that other threads may wake, for example through a channel.
pub(in crate::runtime) async fn across_threads<T>(work: impl Future<Output = T>) -> T {
    let (waker, mut work) = (ThreadWaker::new(&Reactor::current().bell), pin!(work));
    poll_fn(|cx| work.as_mut().poll(&mut waker.context(cx))).await
}

fn run_once<T>(cx: &mut Context<'_>, run: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    HAS_RUN.set(true);
    run(cx)
}

/// Lets every task run that can.
pub(crate) async fn others_first() {
    let mut had_turn = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut had_turn, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Waits so long.
pub(in crate::runtime) async fn sleep(ms: u64) {
    until(Reactor::current().clock.now().plus_ms(ms)).await;
}

/// Waits until then.
pub(in crate::runtime) async fn until(at: Tick) {
    Reactor::current().timers.until(at).await;
}

/// Does what would hold up the core on one of the reactor's threads for that.
pub(in crate::runtime) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let reactor = Reactor::current();
    let done = Promise::new(&reactor.bell);
    let answer = Arc::clone(&done);
    reactor.blocking.run(move || answer.give(work()));
    done.given().await
}

/// Begins to convert a large message. That has a thread of its own, so that no work on the log's
/// files waits for it. Conversions end in the order in which they began.
pub(in crate::runtime) fn convert<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + 'static {
    let reactor = Reactor::current();
    let converter = reactor.converter.get_or_init(|| Workers::start("convert", 1).ok());
    let ended = Promise::new(&reactor.bell);
    let answer = Arc::clone(&ended);
    converter.as_ref().unwrap_or(&reactor.blocking).run(move || answer.give(work()));
    async move { ended.given().await }
}

/// What comes of the work, if it does not take longer.
pub(in crate::runtime) async fn within<T>(ms: u64, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(sleep(ms))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
