//! Conversions that would hold up a core: another thread decodes a large request or encodes a long
//! answer, because decoders and encoders cannot pause.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::task::{Context, Poll, Waker};

use super::port::FrontendContext;

/// A conversion under way. If it is dropped, its result is discarded and no task is woken.
pub(super) struct PendingConversion<T> {
    result: Receiver<T>,
    task: Rc<RefCell<Option<Waker>>>,
}

impl FrontendContext {
    /// Begins to convert a message of about `bytes`. If the messages that wait already fill the
    /// core's memory for requests, the core does the work itself, and reads no request meanwhile.
    pub(super) fn convert<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> PendingConversion<T> {
        let (sender, result) = sync_channel(1);
        let conversion = PendingConversion { result, task: Rc::default() };
        let job = move || drop(sender.send(work()));
        let waiting = Rc::clone(&self.converting_bytes);
        if waiting.get() >= self.settings.core_request_bytes_max() {
            job();
            return conversion;
        }
        waiting.update(|total| total + bytes);
        let task = Rc::downgrade(&conversion.task);
        let done = move || {
            waiting.update(|total| total - bytes);
            // Otherwise the call has ended, and its connection may be on another core by now.
            task.upgrade().and_then(|task| task.take()).into_iter().for_each(Waker::wake);
        };
        self.port.run_off_core(Box::new(job), Box::new(done));
        conversion
    }
}

impl<T> Future for PendingConversion<T> {
    type Output = T;

    fn poll(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.task.replace(Some(cx.waker().clone()));
        self.result.try_recv().map_or(Poll::Pending, Poll::Ready)
    }
}
