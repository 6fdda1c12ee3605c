//! Tells the task that supervises a core when the member has to stop.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use crate::node::Stop;

/// The reason to stop, and the wake-up of the one task that waits for it.
#[derive(Default)]
pub(in crate::runtime) struct Supervisor {
    reason: RefCell<Option<Stop>>,
    is_notified: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Supervisor {
    /// Why the member has to stop, once it has to.
    pub(in crate::runtime) fn reason(&self) -> Option<Stop> {
        self.reason.borrow().clone()
    }

    /// Whether the member has a fault, and answers no call any more.
    pub(in crate::runtime) fn is_halted(&self) -> bool {
        self.reason.borrow().as_ref().is_some_and(|stop| stop.fault().is_some())
    }

    /// Ends the member's present run.
    pub(in crate::runtime) fn stop(&self, why: Stop) {
        why.add_to(&mut self.reason.borrow_mut());
        self.notify();
    }

    /// Wakes the supervising task: the member halts, stops, or got a signal.
    pub(in crate::runtime) fn notify(&self) {
        if !self.is_notified.replace(true)
            && let Some(waker) = self.waker.borrow().as_ref()
        {
            waker.wake_by_ref();
        }
    }

    /// Waits for the next call of `notify`.
    pub(in crate::runtime) async fn notified(&self) {
        let poll = |cx: &mut Context<'_>| {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            if self.is_notified.replace(false) { Poll::Ready(()) } else { Poll::Pending }
        };
        poll_fn(poll).await;
    }
}
