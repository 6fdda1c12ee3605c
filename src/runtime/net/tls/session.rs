//! An open TLS session over a socket of the core. What one turn of a connection writes is
//! encrypted together and leaves in one system call.

use std::cell::RefCell;
use std::io::{self, BufRead, IoSlice, Write};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::Connection;
use tokio::io::ReadBuf;

use crate::base::limits::TLS_READ_BYTES;
use crate::runtime::net::socket::Socket;

/// Decrypted bytes above which no more is decrypted ahead. The library refuses more above 16 KiB.
const AHEAD_BYTES: usize = 8 << 10;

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
    rest: Vec<u8>,
    /// The last read filled the scratch: there is more, and others have their turn first.
    was_full: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    pub(in crate::runtime) fn new(tls: Connection) -> Session {
        Session { tls, rest: Vec::new(), was_full: false }
    }

    /// Reads what the client said. Nothing: it has closed.
    pub(in crate::runtime) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match copy_plaintext(self.tls.reader(), into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                copied => return Poll::Ready(copied),
            }
            let decrypted = if self.rest.is_empty() {
                // Records may bring nothing, without end.
                if std::mem::take(&mut self.was_full) {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                let read =
                    ready!(SCRATCH.with_borrow_mut(|scratch| socket.poll_read(cx, scratch)))?;
                if read == 0 {
                    return Poll::Ready(Ok(()));
                }
                self.was_full = read == TLS_READ_BYTES;
                SCRATCH.with_borrow(|scratch| {
                    let taken = self.decrypt(&scratch[..read])?;
                    self.rest.extend_from_slice(&scratch[taken..read]);
                    Ok(taken)
                })
            } else {
                let mut rest = std::mem::take(&mut self.rest);
                let taken = self.decrypt(&rest);
                rest.drain(..*taken.as_ref().unwrap_or(&0));
                self.rest = rest;
                taken
            };
            // An alert, or the answer to new keys: what does not leave now goes with what is next.
            let sent = self.poll_flush(cx, socket);
            decrypted?;
            if let Poll::Ready(Err(error)) = sent {
                return Poll::Ready(Err(error));
            }
        }
    }

    /// Decrypts from the front; how much was taken.
    fn decrypt(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut left = bytes;
        while !left.is_empty() {
            // The client has closed: what comes after counts for nothing.
            if self.tls.read_tls(&mut left)? == 0 {
                return Ok(bytes.len());
            }
            let state = self
                .tls
                .process_new_packets()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if state.plaintext_bytes_to_read() > AHEAD_BYTES {
                break;
            }
        }
        Ok(bytes.len() - left.len())
    }

    /// Encrypts and sends. What the socket does not take at once goes with the next flush.
    pub(in crate::runtime) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx, socket))?;
        let taken = self.tls.writer().write(from)?;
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
