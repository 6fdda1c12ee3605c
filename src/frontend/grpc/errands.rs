//! Errands: a stream waits while another thread converts its request or its next answer.
//!
//! Invariant: a stream has one errand at most, and its connection stays on its core meanwhile.

use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use super::connection::Connection;

type Continuation = Box<dyn FnOnce(&mut Connection)>;

/// A conversion that a stream waits for.
pub(in crate::frontend) struct Errand {
    slot: usize,
    ended: LocalBoxFuture<'static, Continuation>,
}

impl Connection {
    /// Has another thread convert a message of about `bytes` for a stream. `then` gets the result
    /// if the call goes on.
    pub(in crate::frontend) fn send_errand<T: Send + 'static>(
        &mut self,
        index: usize,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
        then: impl FnOnce(&mut Connection, T) + 'static,
    ) {
        self.await_errand(index, self.ctx.convert(bytes, work), then);
    }

    /// The same for anything else that a conversion has to wait for.
    pub(in crate::frontend) fn await_errand<T: 'static>(
        &mut self,
        index: usize,
        awaited: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Connection, T) + 'static,
    ) {
        assert!(!self.has_errand(index), "a stream has two errands");
        let continuation = |result| -> Continuation { Box::new(|this| then(this, result)) };
        let ended = awaited.map(continuation).boxed_local();
        self.errands.push(Errand { slot: index, ended });
        self.finish_errand(index);
    }

    pub(in crate::frontend) fn has_errand(&self, index: usize) -> bool {
        self.errands.iter().any(|errand| errand.slot == index)
    }

    /// Goes on with a stream if its errand is done. Otherwise the stream is woken when it is.
    pub(in crate::frontend) fn finish_errand(&mut self, index: usize) {
        let place = self.errands.iter().position(|errand| errand.slot == index);
        let (Some(place), Some(slot)) = (place, self.slots.slot(index)) else { return };
        let mut cx = Context::from_waker(&slot.waker);
        if let Poll::Ready(then) = self.errands[place].ended.poll_unpin(&mut cx) {
            self.errands.swap_remove(place);
            then(self);
        }
    }

    /// A stream no longer waits for its errand.
    pub(in crate::frontend) fn forget_errand(&mut self, index: usize) {
        self.errands.retain(|errand| errand.slot != index);
    }
}
