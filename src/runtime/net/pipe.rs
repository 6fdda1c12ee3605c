//! A connection of a core, with TLS or in the clear, as the HTTP/2 library wants it.

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::runtime::net::socket::Socket;
use crate::runtime::net::tls::Session;

/// A connection, with the bytes that were read to tell its protocol still before it. One type for
/// both kinds, so that there is one HTTP/2 in the program.
#[derive(Debug)]
pub(in crate::runtime) struct SocketPipe {
    first: Bytes,
    socket: Socket,
    tls: Option<Box<Session>>,
}

impl SocketPipe {
    pub(in crate::runtime) fn new(stream: TcpStream, tls: Option<Session>) -> SocketPipe {
        let (socket, tls) = (Socket::new(stream), tls.map(Box::new));
        SocketPipe { first: Bytes::new(), socket, tls }
    }

    /// Ends its waits on this core, before it moves to another.
    pub(in crate::runtime) fn release(&mut self) {
        self.socket.release();
    }

    /// Puts bytes back that were read too early.
    pub(in crate::runtime) fn unread(&mut self, first: Bytes) {
        self.first = [first, std::mem::take(&mut self.first)].concat().into();
    }
}

impl AsyncRead for SocketPipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.first.is_empty() {
            let take = self.first.len().min(into.remaining());
            into.put_slice(&self.first.split_to(take));
            return Poll::Ready(Ok(()));
        }
        let SocketPipe { socket, tls, .. } = &mut *self;
        match tls {
            None => socket.poll_fill(cx, into),
            Some(tls) => tls.poll_read(cx, socket, into),
        }
    }
}

impl AsyncWrite for SocketPipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let SocketPipe { socket, tls, .. } = &mut *self;
        match tls {
            None => socket.poll_write(cx, from),
            Some(tls) => tls.poll_write(cx, socket, from),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let SocketPipe { socket, tls, .. } = &mut *self;
        match tls {
            None => Poll::Ready(Ok(())),
            Some(tls) => tls.poll_flush(cx, socket),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let SocketPipe { socket, tls, .. } = &mut *self;
        if let Some(tls) = tls {
            ready!(tls.poll_close(cx, socket))?;
        }
        Poll::Ready(socket.close())
    }
}
