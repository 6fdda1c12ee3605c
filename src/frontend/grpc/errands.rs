//! Errands: another thread decodes a large request or encodes a long answer for a core.
//!
//! Invariant: a stream has one errand at most, and its connection stays on its core meanwhile.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::mpsc::sync_channel;

use super::connection::Connection;

/// Errands of one core at a time. The core does a further job itself, and reads no request
/// meanwhile. That bounds the memory of those that wait.
const ERRANDS_MAX: usize = 4;

/// A job that a stream waits for.
pub(in crate::frontend) struct Errand {
    slot: usize,
    is_done: Rc<Cell<bool>>,
    then: Box<dyn FnOnce(&mut Connection)>,
}

impl Connection {
    /// Has another thread do `work` for a stream. `then` gets the result if the call goes on.
    pub(in crate::frontend) fn send_errand<T: Send + 'static>(
        &mut self,
        index: usize,
        work: impl FnOnce() -> T + Send + 'static,
        then: impl FnOnce(&mut Connection, T) + 'static,
    ) {
        let count = Rc::clone(&self.ctx.errands);
        if count.get() >= ERRANDS_MAX {
            return then(self, work());
        }
        let Some(waker) = self.slots.slot(index).map(|slot| slot.waker.clone()) else { return };
        let (sender, result) = sync_channel(1);
        let then = Box::new(move |connection: &mut Connection| {
            then(connection, result.try_recv().expect("a job that is done has sent its result"));
        });
        let is_done = Rc::new(Cell::new(false));
        let awaited = Rc::downgrade(&is_done);
        self.errands.push(Errand { slot: index, is_done, then });
        count.set(count.get() + 1);
        let done = move || {
            count.set(count.get() - 1);
            // Otherwise the call has ended, and the connection may be on another core by now.
            if let Some(is_done) = awaited.upgrade() {
                is_done.set(true);
                waker.wake();
            }
        };
        self.ctx.port.run_off_core(Box::new(move || drop(sender.send(work()))), Box::new(done));
    }

    /// Goes on with a stream if its errand is done.
    pub(in crate::frontend) fn finish_errand(&mut self, index: usize) {
        let is_due = |errand: &Errand| errand.slot == index && errand.is_done.get();
        if let Some(place) = self.errands.iter().position(is_due) {
            (self.errands.swap_remove(place).then)(self);
        }
    }

    /// A stream no longer waits for its errand.
    pub(in crate::frontend) fn forget_errand(&mut self, index: usize) {
        self.errands.retain(|errand| errand.slot != index);
    }
}
