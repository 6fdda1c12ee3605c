//! An open TLS session over a socket of the core. What one turn of a connection writes is
//! encrypted together and leaves in one system call.

use std::cell::RefCell;
use std::io::{self, BufRead, IoSlice, Write};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustls::Connection;
use tokio::io::ReadBuf;

use crate::base::limits::TLS_READ_BYTES;
use crate::runtime::net::socket::Socket;

/// Bytes that are encrypted at a time. What the socket does not take of them stays in memory.
const WRITE_BYTES_MAX: usize = 128 << 10;

/// A session whose handshake is done, on its way to the core that serves it.
pub(in crate::runtime) struct Secure {
    pub(in crate::runtime) tls: Connection,
    /// Which user calls, if the client's certificate says so.
    pub(in crate::runtime) common_name: Option<Arc<str>>,
}

thread_local! {
    /// Where a core reads what is encrypted: one place for all its sessions.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; TLS_READ_BYTES].into());
}

/// A session on the core that serves it.
pub(in crate::runtime) struct Session {
    tls: Connection,
    /// Read and not decrypted yet.
    rest: Bytes,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    pub(in crate::runtime) fn new(mut tls: Connection) -> Session {
        tls.set_buffer_limit(Some(WRITE_BYTES_MAX));
        Session { tls, rest: Bytes::new() }
    }

    /// Reads what the client said. Nothing: it has closed.
    pub(in crate::runtime) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.poll_decrypt(cx, socket, into);
        // An alert, or the answer to new keys: what does not leave now goes with what is next.
        match (read, self.poll_flush(cx, socket)) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (read, _) => read,
        }
    }

    fn poll_decrypt(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let rest = std::mem::take(&mut self.rest);
        let mut left = &rest[..];
        if self.decrypt(&mut left, into)?.is_ready() {
            self.rest = rest.slice_ref(left);
            return Poll::Ready(Ok(()));
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let read = ready!(socket.poll_read(cx, scratch))?;
            let mut left = &scratch[..read];
            if read == 0 || self.decrypt(&mut left, into)?.is_ready() {
                self.rest = Bytes::copy_from_slice(left);
                return Poll::Ready(Ok(()));
            }
            // Records may bring nothing, without end. So others have their turn first.
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }

    /// Decrypts from the front of `bytes` until `into` is full. Pending if all of them bring no
    /// plaintext, and the other side has not closed.
    fn decrypt(&mut self, bytes: &mut &[u8], into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = into.remaining();
        loop {
            let before = into.remaining();
            match copy_plaintext(self.tls.reader(), into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(()) if (1..before).contains(&into.remaining()) => {}
                // The buffer is full, or the other side has closed.
                copied => return Poll::Ready(copied),
            }
            // What follows the other side's close counts for nothing.
            if bytes.is_empty() || self.tls.read_tls(bytes)? == 0 {
                return if into.remaining() < room { Poll::Ready(Ok(())) } else { Poll::Pending };
            }
            let processed = self.tls.process_new_packets();
            processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
    }

    /// Encrypts and sends. What the socket does not take at once goes with the next flush.
    pub(in crate::runtime) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx, socket))?;
        let taken = self.tls.writer().write_vectored(from)?;
        match self.poll_flush(cx, socket) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => Poll::Ready(Ok(taken)),
        }
    }

    /// Sends what is encrypted.
    pub(in crate::runtime) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
    ) -> Poll<io::Result<()>> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut SocketWriter { socket, cx }) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Says that nothing more comes.
    pub(in crate::runtime) fn poll_close(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
    ) -> Poll<io::Result<()>> {
        // Said once, however often this is polled.
        self.tls.send_close_notify();
        self.poll_flush(cx, socket)
    }
}

/// Copies as much plaintext as fits. `Read::read` would need all free room of the buffer zeroed
/// first, which can be many times the size of a record.
fn copy_plaintext(mut plaintext: impl BufRead, into: &mut ReadBuf<'_>) -> io::Result<()> {
    let room = into.remaining();
    while into.remaining() > 0 {
        let chunk = match plaintext.fill_buf() {
            Ok([]) => break,
            Ok(chunk) => chunk,
            // The next call gets the same error.
            Err(_) if into.remaining() < room => break,
            Err(error) => return Err(error),
        };
        let count = chunk.len().min(into.remaining());
        into.put_slice(&chunk[..count]);
        plaintext.consume(count);
    }
    Ok(())
}

/// The socket as the library writes to it.
struct SocketWriter<'a, 'b> {
    socket: &'a mut Socket,
    cx: &'a mut Context<'b>,
}

fn at_once(polled: Poll<io::Result<usize>>) -> io::Result<usize> {
    match polled {
        Poll::Ready(written) => written,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Write for SocketWriter<'_, '_> {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        at_once(self.socket.poll_write(self.cx, &[IoSlice::new(from)]))
    }

    fn write_vectored(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        at_once(self.socket.poll_write(self.cx, from))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};
    use std::mem::MaybeUninit;

    use super::*;

    struct Silent;

    impl Read for Silent {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    #[test]
    fn a_read_touches_only_the_bytes_that_it_fills() {
        let mut records = b"first".chain(&b"second"[..]).chain(BufReader::new(Silent));
        let mut memory = [MaybeUninit::uninit(); 8];
        for expected in [&b"firstsec"[..], b"ond"] {
            let mut into = ReadBuf::uninit(&mut memory);
            copy_plaintext(&mut records, &mut into).unwrap();
            assert_eq!((into.filled(), into.initialized()), (expected, expected));
        }
        let error = copy_plaintext(records, &mut ReadBuf::uninit(&mut memory)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }
}
