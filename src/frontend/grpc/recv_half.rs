//! The bytes that a client sends on one stream.
//!
//! The HTTP/2 library keeps each unread DATA frame separately, at some 250 bytes of overhead, and a
//! window of lease renewals is 70,000 frames. So nothing is left there: while a stream is not read,
//! its bytes wait in a backlog here. The client gets its window back only when they are read. That
//! slows it down, and bounds the backlog.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::RecvStream;

/// Bytes that are taken from the backlog at once.
const CHUNK_BYTES: usize = 4 << 10;

/// The client's half of a stream.
#[derive(Debug)]
pub(in crate::frontend) struct RecvHalf {
    recv: RecvStream,
    backlog: VecDeque<u8>,
}

impl RecvHalf {
    pub(in crate::frontend) fn new(recv: RecvStream) -> RecvHalf {
        RecvHalf { recv, backlog: VecDeque::new() }
    }

    /// The next bytes. The client may send as many again.
    pub(in crate::frontend) fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = if self.backlog.is_empty() {
            match ready!(self.recv.poll_data(cx)) {
                Some(Ok(data)) => data,
                end => return Poll::Ready(end),
            }
        } else {
            let data = self.backlog.copy_to_bytes(self.backlog.len().min(CHUNK_BYTES));
            if self.backlog.is_empty() {
                self.backlog.shrink_to_fit();
            }
            data
        };
        // An error here says that the stream is gone; the next poll says it too.
        let _ = self.recv.flow_control().release_capacity(data.len());
        Poll::Ready(Some(Ok(data)))
    }

    /// Moves what has arrived to the backlog, and asks to be woken for more. The library reports
    /// the end of the stream, or an error, again when the backlog is read.
    pub(in crate::frontend) fn set_aside(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(Ok(data))) = self.recv.poll_data(cx) {
            self.backlog.extend(&data[..]);
        }
    }

    /// Bytes in the backlog.
    pub(in crate::frontend) fn backlog(&self) -> usize {
        self.backlog.len()
    }
}
