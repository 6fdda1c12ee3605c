//! Timer queue of one core, whose first timer the reactor waits for.
//!
//! Thousands of timers may end at one moment, as those of connections do that clean up together.
//! They are woken in slices with a pause between, in which requests have their turn.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::base::Tick;
use crate::runtime::clock::Clock;

/// Timers of a core's connections that end at once; the rest waits for the next slice.
const TIMERS_PER_SLICE: usize = 64;
/// Pause between two slices of them, for everything else.
const TIMERS_PAUSE_MS: u64 = 1;

/// Timers of one core.
pub(in crate::runtime) struct TimerQueue {
    clock: Clock,
    waiting: RefCell<BTreeMap<(Tick, u64), Waker>>,
    next: Cell<u64>,
    /// No slice begins before.
    paused_until: Cell<Tick>,
}

impl TimerQueue {
    pub(in crate::runtime) fn new(clock: Clock) -> Rc<TimerQueue> {
        Rc::new(TimerQueue {
            clock,
            waiting: RefCell::default(),
            next: Cell::new(0),
            paused_until: Cell::new(Tick(0)),
        })
    }

    /// Ready from `at` on.
    pub(in crate::runtime) fn until(self: &Rc<TimerQueue>, at: Tick) -> TimerHandle {
        let number = self.next.replace(self.next.get() + 1);
        TimerHandle { at, number, timers: Rc::clone(self) }
    }

    /// Wakes those whose time has come, a slice of them at most; false if there are none.
    pub(in crate::runtime) fn fire(&self, now: Tick) -> bool {
        if now < self.paused_until.get() {
            return false;
        }
        for woken in 0..TIMERS_PER_SLICE {
            // A waker may own the last of a task, whose timers end with it: not while the queue is
            // held.
            let Some(waker) = self.take_due(now) else { return woken > 0 };
            waker.wake();
        }
        self.paused_until.set(now.plus_ms(TIMERS_PAUSE_MS));
        true
    }

    /// When the next timer is due.
    pub(in crate::runtime) fn next(&self) -> Option<Tick> {
        let waiting = self.waiting.borrow();
        waiting.first_key_value().map(|((at, _), _)| (*at).max(self.paused_until.get()))
    }

    fn take_due(&self, now: Tick) -> Option<Waker> {
        let mut waiting = self.waiting.borrow_mut();
        let first = waiting.first_entry().filter(|first| first.key().0 <= now)?;
        Some(first.remove())
    }
}

/// Ready from a moment on.
pub(in crate::runtime) struct TimerHandle {
    at: Tick,
    number: u64,
    timers: Rc<TimerQueue>,
}

impl Future for TimerHandle {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.timers.clock.now() >= self.at {
            return Poll::Ready(());
        }
        let key = (self.at, self.number);
        if let Some(waker) = self.timers.waiting.borrow_mut().get_mut(&key) {
            waker.clone_from(cx.waker());
            return Poll::Pending;
        }
        self.timers.waiting.borrow_mut().insert(key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for TimerHandle {
    fn drop(&mut self) {
        let waker = self.timers.waiting.borrow_mut().remove(&(self.at, self.number));
        drop(waker);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "naps end in real time")]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;
    use std::time::Duration;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Count>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn naps_end_in_slices_and_those_that_are_dropped_do_not() {
        let clock = Clock::new();
        let timers = TimerQueue::new(clock);
        let count = Arc::new(Count::default());
        let woken = || count.0.load(Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(&count));
        let mut cx = Context::from_waker(&waker);
        let at = clock.now().plus_ms(5);
        let mut all: Vec<TimerHandle> =
            (0..2 * TIMERS_PER_SLICE).map(|_| timers.until(at)).collect();
        all.push(timers.until(at.plus_ms(3_600_000)));
        for nap in &mut all {
            // Polled again, as connections are, it still waits in one place.
            assert!(Pin::new(&mut *nap).poll(&mut cx).is_pending());
            assert!(Pin::new(nap).poll(&mut cx).is_pending());
        }
        assert!(!timers.fire(clock.now()));
        assert_eq!(woken(), 0, "before its time");
        drop(all.remove(0));
        std::thread::sleep(Duration::from_millis(6));
        assert!(timers.fire(clock.now()));
        assert_eq!(woken(), TIMERS_PER_SLICE);
        std::thread::sleep(Duration::from_millis(TIMERS_PAUSE_MS + 1));
        assert!(timers.fire(clock.now()));
        assert_eq!(woken(), 2 * TIMERS_PER_SLICE - 1, "one was dropped, one is not due");
        assert!(Pin::new(&mut all[0]).poll(&mut cx).is_ready());
        assert_eq!(timers.waiting.borrow().len(), 1);
    }
}
