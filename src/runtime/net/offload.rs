//! TLS offload: another core does the encryption and the system calls of a very busy connection.
//!
//! All pods of an API server pass through one connection, and half of that work lies below HTTP/2.
//!
//! ```text
//!   the connection's core                 another core
//!   HTTP/2 ─▶ Offload ── plaintext ─────▶ OffloadTask ─▶ TLS ─▶ socket
//!          ◀─         ◀─ plaintext ──────             ◀─     ◀─
//!                     ◀─ the stream itself, after a recall
//! ```
//!
//! Invariants:
//! - No byte is lost or reordered when the stream is lent or comes back.
//! - Each direction holds a bounded number of chunks, and goes on while the other one is stuck.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::PollSender;

use super::pipe::SocketPipe;
use crate::runtime::core::bell::ThreadWaker;
use crate::runtime::core::reactor::Reactor;

/// Chunks that wait in each direction. With so many, their sender waits.
const CHUNKS_MAX: usize = 16;
/// The largest chunk.
const CHUNK_BYTES: usize = 128 << 10;

/// The side of the connection's own core.
#[derive(Debug)]
pub(super) struct Offload {
    /// Closed by a recall.
    writes: PollSender<Bytes>,
    /// An empty chunk is the end of the stream.
    reads: mpsc::Receiver<Bytes>,
    returned: oneshot::Receiver<SocketPipe>,
    waker: ThreadWaker,
}

/// The side of the other core.
#[derive(Debug)]
pub(super) struct OffloadTask {
    pipe: SocketPipe,
    writes: mpsc::Receiver<Bytes>,
    /// The rest of the chunk that is being written.
    unwritten: Bytes,
    reads: PollSender<Bytes>,
    buffer: BytesMut,
    has_read_all: bool,
    back: oneshot::Sender<SocketPipe>,
}

impl Offload {
    /// The caller has to run the task on another core.
    pub(super) fn new(mut pipe: SocketPipe) -> (Offload, OffloadTask) {
        pipe.release();
        let (to_write, writes) = mpsc::channel(CHUNKS_MAX);
        let (to_read, reads) = mpsc::channel(CHUNKS_MAX);
        let (back, returned) = oneshot::channel();
        let waker = ThreadWaker::new(Reactor::current().bell());
        let task = OffloadTask {
            pipe,
            writes,
            unwritten: Bytes::new(),
            reads: PollSender::new(to_read),
            buffer: BytesMut::new(),
            has_read_all: false,
            back,
        };
        (Offload { writes: PollSender::new(to_write), reads, returned, waker }, task)
    }

    /// Asks for the stream. It comes back when all chunks are written.
    pub(super) fn recall(&mut self) {
        self.writes.close();
    }

    /// The next chunk that has arrived. `None`: the task has ended.
    pub(super) fn poll_read(&mut self, cx: &Context<'_>) -> Poll<Option<Bytes>> {
        self.reads.poll_recv(&mut self.waker.context(cx))
    }

    /// Passes on the first bytes, and returns their number. `None`: the task takes no more.
    pub(super) fn poll_write(&mut self, cx: &Context<'_>, from: &[u8]) -> Poll<Option<usize>> {
        let reserved = ready!(self.writes.poll_reserve(&mut self.waker.context(cx)));
        let chunk = &from[..from.len().min(CHUNK_BYTES)];
        let sent = reserved.and_then(|()| self.writes.send_item(Bytes::copy_from_slice(chunk)));
        Poll::Ready(sent.ok().map(|()| chunk.len()))
    }

    /// Waits for the stream. The chunks that were not read yet are put back into it.
    pub(super) fn poll_returned(&mut self, cx: &Context<'_>) -> Poll<io::Result<SocketPipe>> {
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        if self.returned.is_terminated() {
            return Poll::Ready(Err(broken()));
        }
        let returned = ready!(Pin::new(&mut self.returned).poll(&mut self.waker.context(cx)));
        let mut pipe = returned.map_err(|_| broken())?;
        let unread: Vec<Bytes> = std::iter::from_fn(|| self.reads.try_recv().ok()).collect();
        pipe.unread(unread.concat().into());
        Poll::Ready(Ok(pipe))
    }
}

impl OffloadTask {
    /// Carries bytes until the stream is recalled, fails, or is no longer wanted.
    pub(super) async fn run(mut self) {
        if poll_fn(|cx| self.turn(cx)).await.is_ok() {
            self.pipe.release();
            // If the connection has ended meanwhile, this closes the socket.
            let _ = self.back.send(self.pipe);
        }
    }

    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The last words of a connection get one attempt.
        let has_ended = self.back.poll_closed(cx).is_ready();
        if self.poll_send(cx)?.is_ready() || has_ended {
            return Poll::Ready(Ok(()));
        }
        self.receive(cx)?;
        Poll::Pending
    }

    /// Ready when the last chunk before a recall is written.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..=CHUNKS_MAX {
            while !self.unwritten.is_empty() {
                match ready!(Pin::new(&mut self.pipe).poll_write(cx, &self.unwritten))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.unwritten.advance(written),
                }
            }
            ready!(Pin::new(&mut self.pipe).poll_flush(cx))?;
            match ready!(self.writes.poll_recv(cx)) {
                Some(chunk) => self.unwritten = chunk,
                None => return Poll::Ready(Ok(())),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads one chunk, if there is room for it.
    fn receive(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.has_read_all || !matches!(self.reads.poll_reserve(cx), Poll::Ready(Ok(()))) {
            return Ok(());
        }
        if self.buffer.capacity() < CHUNK_BYTES / 2 {
            self.buffer.reserve(CHUNK_BYTES);
        }
        if let Poll::Ready(read) = pin!(self.pipe.read_buf(&mut self.buffer)).poll(cx)? {
            self.has_read_all = read == 0;
            // If the connection has ended, the next turn finds that out.
            let _ = self.reads.send_item(self.buffer.split().freeze());
            cx.waker().wake_by_ref();
        }
        Ok(())
    }
}
