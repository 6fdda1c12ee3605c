//! A core's io_uring: its sockets, disks and timers end there, other threads ring there, and the
//! core sleeps there.
//!
//! The executor runs the tasks. It could poll and sleep as well, but it has three rings for that,
//! and enters them a dozen times for each wake-up: at low rates that is most of what a request
//! costs. So one of its tasks takes a turn after all others, and sleeps when none of them has run
//! since its last turn. Then the executor has nothing to do.
//!
//! It follows that nothing may wait for the executor's own sockets, files, timers or channels.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::task::AtomicWaker;
use io_uring::types::{Fd, Timespec};
use io_uring::{IoUring, opcode, squeue};
use slab::Slab;

use super::bell::{Bell, Promise};
use super::timers::TimerQueue;
use crate::base::Tick;
use crate::runtime::clock::Clock;

/// The top byte of an operation's number says whose it is; the others are its owner's.
const OWNER_SHIFT: u32 = 56;
const NUMBER: u64 = (1 << OWNER_SHIFT) - 1;
/// The task that waits for it, by its place.
const OF_TASK: u64 = 0;
/// A timer, by its end.
const OF_TIMER: u64 = 1;
/// Timers end at multiples of so many nanoseconds, so that a number holds their ends.
const TIMER_STEP_NS: u64 = 256;
const OF_BELL: u64 = 2;
/// No task waits for it.
const UNOWNED: u64 = 3;
/// The first disk.
const OF_DISK: u64 = 4;
/// So long after its sleep, a core keeps what it begins: most likely it falls asleep again, and one
/// system call does both.
const SUBMIT_DELAY_NS: u64 = 100_000;
/// How long an executor that ends waits for its threads. It may hear of their reports only later.
const BLOCKING_END_MS: u64 = 200;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Reactor>>> = const { RefCell::new(None) };
    /// A task has run since the reactor's last turn.
    static HAS_RUN: Cell<bool> = const { Cell::new(false) };
    /// Calls of `blocking` whose end the executor has not heard of.
    static BLOCKING: Cell<usize> = const { Cell::new(0) };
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
pub(in crate::runtime) struct Reactor {
    clock: Clock,
    ring: RefCell<IoUring>,
    /// Taken from the ring, and not looked at yet.
    ended: RefCell<Vec<(u64, i32)>>,
    waits: RefCell<Slab<Arc<Wait>>>,
    disks: RefCell<Vec<Ends>>,
    timers: Rc<TimerQueue>,
    /// Timers that the kernel has, by their ends in steps, and how long they take.
    alarms: RefCell<BTreeMap<u64, Box<Timespec>>>,
    bell: Arc<Bell>,
    event: Fd,
    /// The kernel waits for the bell.
    listens: Cell<bool>,
    /// Hears that a disk has done something, that the bell has rung, or that it is time.
    driver: RefCell<Option<Rc<dyn Fn()>>>,
    driver_at: Cell<Option<Tick>>,
    /// The end of the last sleep, and how long the core was awake before that sleep.
    woke: Cell<Tick>,
    awake_ns: Cell<u64>,
}

impl Reactor {
    /// A reactor whose ring has so many entries, for the thread that calls.
    pub(in crate::runtime) fn new(
        clock: Clock,
        entries: usize,
        bell: &Arc<Bell>,
    ) -> io::Result<Rc<Reactor>> {
        let entries = u32::try_from(entries).map_err(io::Error::other)?;
        // Operations end when the thread asks, and do not interrupt it; kernels before 6.1 do not
        // know that.
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .build(entries)
            .or_else(|_| IoUring::new(entries))?;
        Ok(Rc::new(Reactor {
            clock,
            ring: RefCell::new(ring),
            ended: RefCell::default(),
            waits: RefCell::default(),
            disks: RefCell::default(),
            timers: TimerQueue::new(clock),
            alarms: RefCell::default(),
            event: Fd(bell.open()?),
            bell: Arc::clone(bell),
            listens: Cell::new(false),
            driver: RefCell::new(None),
            driver_at: Cell::new(None),
            woke: Cell::new(clock.now()),
            awake_ns: Cell::new(0),
        }))
    }

    /// The reactor of this thread.
    pub(in crate::runtime) fn current() -> Rc<Reactor> {
        CURRENT.with_borrow(|current| current.clone().expect("it is asked for by tasks alone"))
    }

    /// Does an executor's work, and everything that is spawned on the way.
    pub(in crate::runtime) async fn run<T>(self: Rc<Reactor>, work: impl Future<Output = T>) -> T {
        CURRENT.set(Some(Rc::clone(&self)));
        let turns = glommio::spawn_local(async move {
            loop {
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
    pub(in crate::runtime) fn set_driver(&self, driver: Rc<dyn Fn()>) {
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
        let has_news = self.look();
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
        let mut ring = self.ring.borrow_mut();
        let submission = ring.submission();
        let has_work = !submission.is_empty() || submission.taskrun();
        drop(submission);
        drop(ring);
        if has_work {
            self.enter(0);
        }
    }

    /// The same, unless the core has just woken up.
    pub(in crate::runtime) fn submit_soon(&self) {
        if self.clock.now().since(self.woke.get()) >= SUBMIT_DELAY_NS {
            self.submit();
        }
    }

    /// Wakes the tasks that have work; false if there are none.
    fn look(&self) -> bool {
        self.collect();
        let mut ended = self.ended.take();
        let mut has_news = !ended.is_empty();
        let mut calls_driver = self.bell.answer();
        for (number, result) in ended.drain(..) {
            calls_driver |= self.end(number, result);
        }
        // Waking may have begun an operation, but ended none.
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

    fn collect(&self) {
        let mut ring = self.ring.borrow_mut();
        let ended = ring.completion().map(|entry| (entry.user_data(), entry.result()));
        self.ended.borrow_mut().extend(ended);
    }

    /// Tells the owner of an operation; true if that is the driver.
    fn end(&self, number: u64, result: i32) -> bool {
        let (owner, number) = (number >> OWNER_SHIFT, number & NUMBER);
        match owner {
            OF_TASK => {
                let place = usize::try_from(number).expect("a place in memory");
                let wait = self.waits.borrow_mut().remove(place);
                wait.is_over.store(true, Ordering::Relaxed);
                wait.task.wake();
                false
            }
            UNOWNED => false,
            OF_TIMER => {
                self.alarms.borrow_mut().remove(&number);
                false
            }
            OF_BELL => {
                self.listens.set(false);
                false
            }
            disk => {
                let disks = self.disks.borrow();
                disks[(disk - OF_DISK) as usize].borrow_mut().push((number, result));
                true
            }
        }
    }

    /// Sleeps until an operation has ended, a timer among them, or the bell rings.
    fn sleep(&self) {
        let now = self.clock.now();
        if !self.set_alarm(now) || !self.bell.fall_asleep() {
            return;
        }
        if !self.listens.replace(true) {
            /// Where the kernel puts the count of all bells. It is never read.
            static COUNT: AtomicU64 = AtomicU64::new(0);
            let read = opcode::Read::new(self.event, COUNT.as_ptr().cast(), 8).build();
            // SAFETY: the count is there as long as the process.
            #[expect(unsafe_code, reason = "the kernel writes the count")]
            unsafe {
                self.push(&mut [read.user_data(OF_BELL << OWNER_SHIFT)]);
            }
        }
        self.awake_ns.set(self.awake_ns(now));
        self.enter(1);
        self.woke.set(self.clock.now());
    }

    /// Has the kernel end the sleep when the next timer ends; false if one has ended.
    fn set_alarm(&self, Tick(now): Tick) -> bool {
        let next = self.timers.next().into_iter().chain(self.driver_at.get()).min();
        let Some(Tick(next)) = next else { return true };
        if next <= now {
            return false;
        }
        let (now_step, step) = (now / TIMER_STEP_NS, next.div_ceil(TIMER_STEP_NS));
        let mut alarms = self.alarms.borrow_mut();
        // One that ends earlier will do: it is cheaper to wake once for nothing.
        if alarms.range(now_step + 1..=step).next().is_some() {
            return true;
        }
        let wait = Duration::from_nanos(step * TIMER_STEP_NS - now);
        let time = Box::new(Timespec::from(wait));
        let entry = opcode::Timeout::new(&raw const *time).build();
        alarms.insert(step, time);
        // SAFETY: the time is on the heap, and stays there until the timer has ended.
        #[expect(unsafe_code, reason = "the kernel reads the time")]
        unsafe {
            self.push(&mut [entry.user_data(OF_TIMER << OWNER_SHIFT | step)]);
        }
        true
    }

    /// Hands over what was begun, and waits until so many operations have ended.
    fn enter(&self, ends: usize) {
        let Err(error) = self.ring.borrow().submit_and_wait(ends) else { return };
        // A signal; or the kernel has no memory, or too much that was not taken: it is asked again.
        let passes = [libc::EINTR, libc::EAGAIN, libc::EBUSY];
        let passes = error.raw_os_error().is_some_and(|errno| passes.contains(&errno));
        assert!(passes, "the core's io_uring fails: {error}");
    }

    /// Begins operations, which the kernel takes over together.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    unsafe fn push(&self, entries: &mut [squeue::Entry]) {
        // SAFETY: as the caller says.
        while unsafe { self.ring.borrow_mut().submission().push_multiple(entries) }.is_err() {
            self.enter(0);
            self.collect();
        }
    }

    // --- disks ------------------------------------------------------------------------------

    /// A place for one disk: its number, and where its operations end.
    pub(in crate::runtime) fn add_disk(&self) -> (u64, Ends) {
        let (mut disks, ends) = (self.disks.borrow_mut(), Ends::default());
        disks.push(Rc::clone(&ends));
        (disks.len() as u64 - 1, ends)
    }

    /// Begins operations of a disk at once. The top byte of their numbers is not theirs.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    pub(in crate::runtime) unsafe fn begin(&self, disk: u64, entries: &mut [squeue::Entry]) {
        for entry in &mut *entries {
            let number = entry.get_user_data();
            assert!(number <= NUMBER, "operations are fewer");
            entry.set_user_data((disk + OF_DISK) << OWNER_SHIFT | number);
        }
        // SAFETY: as the caller says.
        unsafe { self.push(entries) };
    }

    // --- sockets ----------------------------------------------------------------------------

    /// Begins to wait until a socket is ready for `events`. The place of the wait.
    fn begin_wait(&self, socket: Fd, events: u32, wait: &Arc<Wait>) -> usize {
        let place = self.waits.borrow_mut().insert(Arc::clone(wait));
        let entry = opcode::PollAdd::new(socket, events).build();
        // SAFETY: the operation names no memory.
        #[expect(unsafe_code, reason = "operations may name memory")]
        unsafe {
            self.push(&mut [entry.user_data(OF_TASK << OWNER_SHIFT | place as u64)]);
        }
        place
    }

    /// Makes a wait end soon.
    fn cancel_wait(&self, place: usize) {
        let entry = opcode::PollRemove::new(OF_TASK << OWNER_SHIFT | place as u64).build();
        // SAFETY: the operation names no memory.
        #[expect(unsafe_code, reason = "operations may name memory")]
        unsafe {
            self.push(&mut [entry.user_data(UNOWNED << OWNER_SHIFT)]);
        }
    }
}

/// A task's wait for one direction of a socket. It is cancelled before it moves to another core.
#[derive(Debug)]
pub(in crate::runtime) struct Readiness {
    events: u32,
    wait: Arc<Wait>,
    place: Option<usize>,
}

impl Readiness {
    /// No task waits yet for these events of poll(2).
    pub(in crate::runtime) fn new(events: u32) -> Readiness {
        Readiness { events, wait: Arc::default(), place: None }
    }

    /// A wait is under way.
    pub(in crate::runtime) fn is_waiting(&self) -> bool {
        self.place.is_some()
    }

    /// Begins a wait, or goes on with it, until the socket was ready since.
    pub(in crate::runtime) fn poll(&mut self, cx: &mut Context<'_>, socket: i32) -> Poll<()> {
        if self.wait.is_over.load(Ordering::Relaxed) {
            self.wait.is_over.store(false, Ordering::Relaxed);
            self.place = None;
            return Poll::Ready(());
        }
        self.wait.task.register(cx.waker());
        if self.place.is_none() {
            self.place = Some(Reactor::current().begin_wait(Fd(socket), self.events, &self.wait));
        }
        Poll::Pending
    }

    /// Ends the wait that is under way. It wakes no task any more.
    pub(in crate::runtime) fn cancel(&mut self) {
        if let Some(place) = self.place.filter(|_| !self.wait.is_over.load(Ordering::Relaxed)) {
            Reactor::current().cancel_wait(place);
        }
        *self = Readiness::new(self.events);
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        self.wait.task.take();
    }
}

/// Runs a task beside the others of this core.
pub(in crate::runtime) fn spawn<T: 'static>(
    work: impl Future<Output = T> + 'static,
) -> glommio::Task<T> {
    let mut work = Box::pin(work);
    glommio::spawn_local(poll_fn(move |cx| run_once(cx, |cx| work.as_mut().poll(cx))))
}

fn run_once<T>(cx: &mut Context<'_>, run: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    HAS_RUN.set(true);
    run(cx)
}

/// Lets every task run that can.
async fn others_first() {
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

/// Does what would hold up the core on one of the executor's threads for that.
pub(in crate::runtime) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let done = Promise::new(&Reactor::current().bell);
    let answer = Arc::clone(&done);
    let work = move || answer.give(work());
    // The executor hears of the end much later.
    BLOCKING.set(BLOCKING.get() + 1);
    spawn(async {
        glommio::executor().spawn_blocking(work).await;
        BLOCKING.set(BLOCKING.get() - 1);
    })
    .detach();
    done.given().await
}

/// Does an executor's work, and then waits for its threads: one that reports to an executor that
/// has ended aborts the process. A thread that hangs in a stalled disk is left alone.
pub(super) async fn outlasting_threads<T>(work: impl Future<Output = T>) -> T {
    let done = work.await;
    within(BLOCKING_END_MS, async {
        while BLOCKING.get() > 0 {
            sleep(1).await;
        }
    })
    .await;
    done
}

/// What comes of the work, if it does not take longer.
pub(in crate::runtime) async fn within<T>(ms: u64, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(sleep(ms))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
