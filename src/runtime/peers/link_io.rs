//! The costly part of a connection to a member: the socket, TLS, encoding and checksums. It can run
//! on any core.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use smallvec::SmallVec;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};

use crate::base::Tick;
use crate::base::record::Malformed;
use crate::frontend::http::metrics::PeerMeters;
use crate::peers::{FrameDecoder, KEPT_BYTES_MAX, PeerFrame, RawFrame, encode_sharing};
use crate::runtime::net::pipe::SocketPipe;

/// Bytes that are sent, and as many that are read, before the core's other tasks have their turn.
const TURN_BYTES: usize = 1 << 20;
/// Pieces that are handed to the socket at a time.
const WRITE_PIECES_MAX: usize = 64;
/// While a long frame arrives, its progress is reported this often.
const PROGRESS_MS: u64 = 10;

/// What has arrived on a connection.
#[derive(Debug, Default)]
pub(super) struct ReceivedFrames {
    pub(super) frames: Vec<PeerFrame>,
    /// Those that would take a core too long to decode.
    pub(super) long_frames: Vec<RawFrame>,
    /// Another frame has begun to arrive.
    pub(super) is_within_frame: bool,
    /// Why nothing follows these frames.
    pub(super) end: Option<LinkEnd>,
}

/// Why a connection has ended.
#[derive(Debug)]
pub(super) enum LinkEnd {
    Closed,
    SendFailed,
    ReceiveFailed,
    Malformed(&'static str),
}

impl From<Malformed> for LinkEnd {
    fn from(why: Malformed) -> LinkEnd {
        LinkEnd::Malformed(why.0)
    }
}

/// Turns frames into the bytes of a socket, and back.
#[derive(Debug)]
pub(super) struct LinkIo {
    pipe: SocketPipe,
    decoder: FrameDecoder,
    /// The pieces that are being written, and those that follow.
    sending: VecDeque<Bytes>,
    waiting: VecDeque<Bytes>,
    /// Memory for the heads of frames, and for small payloads.
    buffer: BytesMut,
    /// The bytes of `waiting`, plus the payload of the frames that are on their way here.
    waiting_bytes: Arc<AtomicUsize>,
    reported: Tick,
    meters: Arc<PeerMeters>,
}

impl LinkIo {
    pub(super) fn new(
        pipe: SocketPipe,
        decoder: FrameDecoder,
        waiting_bytes: Arc<AtomicUsize>,
        meters: Arc<PeerMeters>,
    ) -> LinkIo {
        let (sending, waiting, buffer, reported) = Default::default();
        LinkIo { pipe, decoder, sending, waiting, buffer, waiting_bytes, reported, meters }
    }

    /// Ends its waits on this core, before it moves to another.
    pub(super) fn release(&mut self) {
        self.pipe.release();
    }

    /// Encodes frames. The caller has added their payload to `waiting_bytes` already.
    pub(super) fn add(&mut self, frames: impl IntoIterator<Item = PeerFrame>) {
        let (first, mut payload_bytes) = (self.waiting.len(), 0);
        for frame in frames {
            payload_bytes += frame.payload_bytes();
            encode_sharing(frame, &mut self.buffer, |before, chunk| {
                self.waiting.extend((!before.is_empty()).then(|| before.split().freeze()));
                self.waiting.push_back(chunk.clone());
            });
        }
        self.waiting.extend((!self.buffer.is_empty()).then(|| self.buffer.split().freeze()));
        let bytes: usize = self.waiting.range(first..).map(Bytes::len).sum();
        self.waiting_bytes.fetch_add(bytes - payload_bytes, Relaxed);
        if bytes > KEPT_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
    }

    /// Sends and reads for one turn. The task is woken when another turn is due.
    pub(super) fn turn(&mut self, cx: &mut Context<'_>, now: Tick) -> Option<ReceivedFrames> {
        let mut received = ReceivedFrames::default();
        let has_read = match self.poll_send(cx) {
            Poll::Ready(Err(_)) => Err(LinkEnd::SendFailed),
            _ => self.receive(cx, &mut received),
        };
        match has_read {
            Err(end) => received.end = Some(end),
            Ok(true) if received.frames.len() + received.long_frames.len() > 0 => {}
            Ok(true) if self.reported.plus_ms(PROGRESS_MS) <= now => {}
            Ok(_) => return None,
        }
        self.reported = now;
        Some(ReceivedFrames { is_within_frame: self.decoder.is_within_frame(), ..received })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut sent = 0;
        while sent < TURN_BYTES {
            if self.sending.is_empty() {
                if self.waiting.is_empty() {
                    return Pin::new(&mut self.pipe).poll_flush(cx);
                }
                std::mem::swap(&mut self.sending, &mut self.waiting);
                self.waiting_bytes.fetch_sub(self.sending.iter().map(Bytes::len).sum(), Relaxed);
            }
            let written = ready!(self.poll_write(cx))?;
            self.meters.sent_bytes.add_shared(written as u64);
            sent += written;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes the first pieces, and removes what the socket has taken.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let pieces: SmallVec<[IoSlice<'_>; WRITE_PIECES_MAX]> =
            self.sending.iter().take(WRITE_PIECES_MAX).map(|piece| IoSlice::new(piece)).collect();
        let written = ready!(Pin::new(&mut self.pipe).poll_write_vectored(cx, &pieces))?;
        drop(pieces);
        let mut rest = written;
        while let Some(first) = self.sending.front_mut() {
            if first.len() > rest {
                first.advance(rest);
                break;
            }
            rest -= first.len();
            self.sending.pop_front();
        }
        Poll::Ready(if written > 0 { Ok(written) } else { Err(io::ErrorKind::WriteZero.into()) })
    }

    /// Returns whether any bytes have arrived.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        received: &mut ReceivedFrames,
    ) -> Result<bool, LinkEnd> {
        let mut total = 0;
        while total < TURN_BYTES {
            let read = match pin!(self.pipe.read_buf(self.decoder.buffer())).poll(cx) {
                Poll::Pending => return Ok(total > 0),
                Poll::Ready(Ok(0)) => return Err(LinkEnd::Closed),
                Poll::Ready(Ok(read)) => read,
                Poll::Ready(Err(_)) => return Err(LinkEnd::ReceiveFailed),
            };
            self.meters.received_bytes.add_shared(read as u64);
            total += read;
            while let Some(frame) = self.decoder.take_raw()? {
                match frame.is_long() {
                    true => received.long_frames.push(frame),
                    false => received.frames.push(frame.decode()?),
                }
            }
        }
        cx.waker().wake_by_ref();
        Ok(true)
    }
}
