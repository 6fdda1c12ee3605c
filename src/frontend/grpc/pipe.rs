//! The pipe below the HTTP/2 library: meters frames, bounds what is read before it is looked
//! at, and gathers what one turn writes into few large writes.
//!
//! The library flushes many times per turn; here a flush is nothing, and the connection's task
//! writes out once at the end of its turn.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::AuthorityFilter;
use super::flood_guard::{Flood, FloodGuard};
use crate::base::Tick;
use crate::base::limits::ROUND_READ_BYTES;

/// Bytes gathered for one write; a turn's answers above it leave in several.
const WRITE_BATCH_BYTES: usize = 64 << 10;
/// A turn reads no more once so many calls have begun in it. A call of any other connection waits
/// for several turns of each one that floods.
const TURN_CALLS: usize = 16;

const GOAWAY: u8 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;
const LAST_STREAM: u32 = 0x7fff_ffff;
/// Bytes that are read at once of a request's head that came in parts.
const MISSING_BYTES_MAX: usize = 1 << 10;
/// A pipe that gathered little keeps no more memory than this.
const IDLE_BUFFER_BYTES: usize = 8 << 10;

#[derive(Debug)]
struct PipeState<P> {
    inner: P,
    meter: FloodGuard,
    authorities: AuthorityFilter,
    gathered: Vec<u8>,
    /// How much of what was gathered is written.
    written: usize,
    read_left: usize,
    /// Calls that have begun in this turn.
    calls: usize,
    /// The pipe had nothing more; it is not asked again in this round.
    is_read_dry: bool,
    /// Bytes came since last asked.
    is_heard: bool,
    now: Tick,
    has_streams: bool,
}

/// A pipe that the library and the connection's task hold together. Neither ever waits for the
/// lock: it only lets both move to another thread.
#[derive(Debug)]
pub struct Pipe<P>(Arc<Mutex<PipeState<P>>>);

impl<P> Clone for Pipe<P> {
    fn clone(&self) -> Pipe<P> {
        Pipe(Arc::clone(&self.0))
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> Pipe<P> {
    /// Wraps `inner`.
    #[must_use]
    pub fn new(inner: P, meter: FloodGuard) -> Pipe<P> {
        Pipe(Arc::new(Mutex::new(PipeState {
            inner,
            meter,
            authorities: AuthorityFilter::new(),
            gathered: Vec::new(),
            written: 0,
            read_left: ROUND_READ_BYTES,
            calls: 0,
            is_read_dry: false,
            is_heard: false,
            now: Tick(0),
            has_streams: false,
        })))
    }

    fn state(&self) -> MutexGuard<'_, PipeState<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the pipe that it wraps.
    pub fn with_inner<T>(&self, change: impl FnOnce(&mut P) -> T) -> T {
        change(&mut self.state().inner)
    }

    /// A turn begins.
    pub fn begin_turn(&self, now: Tick) {
        let mut state = self.state();
        (state.now, state.calls) = (now, 0);
    }

    /// Whether this turn has stopped reading, so that the next one has to go on.
    #[must_use]
    pub fn is_turn_spent(&self) -> bool {
        self.state().calls >= TURN_CALLS
    }

    /// A round of a turn begins: the pipe may be asked again, for so much.
    pub fn begin_round(&self, has_streams: bool) {
        let mut state = self.state();
        state.is_read_dry = false;
        state.read_left = ROUND_READ_BYTES;
        state.has_streams = has_streams;
    }

    /// What the client does too much of.
    #[must_use]
    pub fn flood(&self) -> Option<Flood> {
        self.state().meter.flood()
    }

    /// Whether the client's first SETTINGS have come.
    #[must_use]
    pub fn has_settings(&self) -> bool {
        self.state().meter.has_settings()
    }

    /// Whether bytes came since this was last asked.
    #[must_use]
    pub fn take_heard(&self) -> bool {
        std::mem::take(&mut self.state().is_heard)
    }

    /// Bytes gathered and not written out.
    #[must_use]
    pub fn gathered(&self) -> usize {
        let state = self.state();
        state.gathered.len() - state.written
    }

    /// Writes out what was gathered. Ready when nothing is left.
    ///
    /// # Errors
    /// The pipe's.
    pub fn drain(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state().drain(cx)
    }

    /// Puts a GOAWAY that says why at the end of what was gathered, unless the library is in
    /// the middle of a frame. It cannot say this itself: it sends no debug data.
    pub fn go_away(&self, flood: Flood) {
        let mut state = self.state();
        if !state.meter.is_between_sent_frames() {
            return;
        }
        let debug_data = flood.debug_data();
        let length = u8::try_from(8 + debug_data.len()).unwrap_or(8);
        state.gathered.extend_from_slice(&[0, 0, length, GOAWAY, 0, 0, 0, 0, 0]);
        state.gathered.extend_from_slice(&LAST_STREAM.to_be_bytes());
        state.gathered.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        state.gathered.extend_from_slice(debug_data);
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> PipeState<P> {
    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gathered.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.gathered.len() {
            let rest = &self.gathered[self.written..];
            let count = ready!(Pin::new(&mut self.inner).poll_write(cx, rest))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
        }
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        let used = self.gathered.len();
        self.gathered.clear();
        self.written = 0;
        if used < IDLE_BUFFER_BYTES && self.gathered.capacity() > 2 * IDLE_BUFFER_BYTES {
            self.gathered.shrink_to(IDLE_BUFFER_BYTES);
        }
        Poll::Ready(Ok(()))
    }
}

impl<P: AsyncRead + Unpin> PipeState<P> {
    /// Reads what may be read in this round.
    fn poll_inner(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_read_dry || self.calls >= TURN_CALLS || self.meter.flood().is_some() {
            // An earlier read has registered the waker, or another turn follows. A flood is read no
            // further.
            return Poll::Pending;
        }
        if self.read_left == 0 {
            // What is here is looked at first.
            self.is_read_dry = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buf.filled().len();
        match Pin::new(&mut self.inner).poll_read(cx, buf) {
            Poll::Pending => {
                self.is_read_dry = true;
                Poll::Pending
            }
            Poll::Ready(result) => {
                let bytes = &buf.filled()[before..];
                self.read_left = self.read_left.saturating_sub(bytes.len().max(1));
                self.is_heard |= !bytes.is_empty();
                self.calls += self.meter.received(bytes, self.now, self.has_streams);
                Poll::Ready(result)
            }
        }
    }

    /// Reads the rest of a request's head that came in parts.
    fn poll_missing(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.authorities.missing() > 0 {
            let mut bytes = [0; MISSING_BYTES_MAX];
            let wanted = self.authorities.missing().min(MISSING_BYTES_MAX);
            let mut part = ReadBuf::new(&mut bytes[..wanted]);
            ready!(self.poll_inner(cx, &mut part))?;
            self.authorities.add(part.filled());
        }
        Poll::Ready(Ok(()))
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> AsyncRead for Pipe<P> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        loop {
            ready!(state.poll_missing(cx))?;
            if state.authorities.give(buf) {
                return Poll::Ready(Ok(()));
            }
            let before = buf.filled().len();
            ready!(state.poll_inner(cx, buf))?;
            let count = buf.filled().len() - before;
            let passed = state.authorities.pass(&mut buf.filled_mut()[before..]);
            buf.set_filled(before + passed);
            if passed > 0 || count == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Pipe<P> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.state();
        if state.gathered.len() >= WRITE_BATCH_BYTES {
            ready!(state.drain(cx))?;
        }
        let count = bytes.len().min(WRITE_BATCH_BYTES);
        state.meter.sent(&bytes[..count]);
        state.gathered.extend_from_slice(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        ready!(state.drain(cx))?;
        Pin::new(&mut state.inner).poll_shutdown(cx)
    }
}
