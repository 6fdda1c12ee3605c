//! A socket of a core: it is read and written at once, and the core's reactor says when that goes
//! on. Nothing is kept for a connection that is silent.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::ReadBuf;

use crate::runtime::core::backend::SocketSide;
use crate::runtime::core::reactor::Readiness;

/// A stream socket, of either family.
#[derive(Debug)]
pub(in crate::runtime) struct Socket {
    stream: TcpStream,
    readable: Readiness,
    writable: Readiness,
    /// The last read took everything.
    is_drained: bool,
}

impl Socket {
    /// For a stream that does not block.
    pub(in crate::runtime) fn new(stream: TcpStream) -> Socket {
        Socket {
            stream,
            readable: Readiness::new(SocketSide::Read),
            writable: Readiness::new(SocketSide::Write),
            is_drained: false,
        }
    }

    /// Reads what has come. Nothing: the other side is done.
    pub(in crate::runtime) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_read_with(cx, into.len(), |mut stream| stream.read(into))
    }

    /// The same for the HTTP/2 library.
    pub(in crate::runtime) fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = into.remaining();
        // SAFETY: the call leaves no byte without a value that had one, and gives one to as many as
        // it says.
        #[expect(unsafe_code, reason = "to give all of them a value first costs as much again")]
        unsafe {
            let read = ready!(self.poll_read_with(cx, room, |stream| {
                SockRef::from(stream).recv(into.unfilled_mut())
            }))?;
            into.assume_init(read);
            into.advance(read);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read_with(
        &mut self,
        cx: &mut Context<'_>,
        room: usize,
        mut read: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if self.is_drained {
                ready!(self.readable.poll(cx, self.stream.as_raw_fd()));
                self.is_drained = false;
            }
            match read(&self.stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_drained = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(read) => {
                    // The end stays the end: it is read again, and not waited for.
                    self.is_drained = read > 0 && read < room;
                    return Poll::Ready(Ok(read));
                }
                failed => return Poll::Ready(failed),
            }
        }
    }

    /// Writes what the kernel takes.
    pub(in crate::runtime) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            if self.writable.is_waiting() {
                ready!(self.writable.poll(cx, self.stream.as_raw_fd()));
            }
            // send(2) takes a shorter way through the kernel than writev(2).
            let written = match from {
                [one] => self.stream.write(one),
                _ => self.stream.write_vectored(from),
            };
            match written {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.writable.poll(cx, self.stream.as_raw_fd()));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => return Poll::Ready(written),
            }
        }
    }

    /// Ends its waits on this core, before it moves to another.
    pub(in crate::runtime) fn release(&mut self) {
        self.readable.cancel();
        self.writable.cancel();
    }

    /// Says that nothing more comes.
    pub(in crate::runtime) fn close(&self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // A wait that is under way would keep the connection open.
        if self.readable.is_waiting() || self.writable.is_waiting() {
            let _ = self.stream.shutdown(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::TcpListener;

    use super::*;
    use crate::base::prng::Prng;
    use crate::runtime::clock::Clock;
    use crate::runtime::core::backend::IoBackend;
    use crate::runtime::core::executor;

    async fn read(socket: &mut Socket, room: usize) -> Vec<u8> {
        let mut memory = vec![0; room];
        let read = poll_fn(|cx| socket.poll_read(cx, &mut memory)).await;
        memory.truncate(read.expect("a connection that stands"));
        memory
    }

    async fn write(socket: &mut Socket, mut from: &[u8]) {
        while !from.is_empty() {
            let written = poll_fn(|cx| socket.poll_write(cx, &[IoSlice::new(from)])).await;
            from = &from[written.expect("the other end reads")..];
        }
    }

    /// Sends back what comes, and comes back with it once the other side is done.
    async fn echo(stream: TcpStream) -> Vec<u8> {
        let mut socket = Socket::new(stream);
        let (mut got, mut prng) = (Vec::new(), Prng::new(3));
        loop {
            let room = [1, 100, 9_000, 70_000][prng.below(4) as usize];
            let bytes = read(&mut socket, room).await;
            if bytes.is_empty() {
                break;
            }
            write(&mut socket, &bytes).await;
            got.extend_from_slice(&bytes);
        }
        assert!(read(&mut socket, 10).await.is_empty(), "the end stays the end");
        got
    }

    /// Sends it in pieces, with pauses, while it reads what comes back.
    fn call(address: std::net::SocketAddr, all: &[u8]) -> Vec<u8> {
        let mut stream = TcpStream::connect(address).expect("a listener");
        let mut answers = stream.try_clone().expect("a descriptor");
        std::thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let mut back = Vec::new();
                answers.read_to_end(&mut back).expect("a connection that stands");
                back
            });
            let (mut rest, mut prng) = (all, Prng::new(2));
            while !rest.is_empty() {
                let most = [10, 3_000, 50_000][prng.below(3) as usize];
                let size = rest.len().min(1 + prng.below(most) as usize);
                stream.write_all(&rest[..size]).expect("the other end reads");
                rest = &rest[size..];
                if prng.percent(30) {
                    std::thread::sleep(std::time::Duration::from_micros(300));
                }
            }
            stream.shutdown(Shutdown::Write).expect("a connection that stands");
            reader.join().expect("what came back")
        })
    }

    #[test]
    fn what_is_sent_arrives_in_order_however_it_is_read() {
        IoBackend::BOTH.into_iter().for_each(echoes);
    }

    /// A wait that ended at once would make the core spin.
    #[test]
    fn a_writer_sleeps_while_a_half_closed_client_does_not_read() {
        for io in IoBackend::BOTH {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let client = TcpStream::connect(listener.local_addr().expect("an address"));
            let mut client = client.expect("a listener");
            client.shutdown(Shutdown::Write).expect("a connection that stands");
            let (stream, _) = listener.accept().expect("a client");
            stream.set_nonblocking(true).expect("a socket");
            let reader = std::thread::spawn(move || {
                std::thread::sleep(std::time::Duration::from_millis(300));
                io::copy(&mut client, &mut io::sink()).expect("the whole answer")
            });
            let (all, mut socket, mut turns) = (vec![0; 32 << 20], Socket::new(stream), 0);
            let written = executor::run_alone(Clock::new(), io, async {
                let mut writing = std::pin::pin!(write(&mut socket, &all));
                poll_fn(|cx| {
                    turns += 1;
                    writing.as_mut().poll(cx)
                })
                .await;
            });
            drop(socket);
            assert_eq!((written, reader.join().expect("a client")), (Ok(()), 32 << 20));
            assert!(turns < 2_000, "{turns} turns on {io:?}");
        }
    }

    fn echoes(io: IoBackend) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let mut prng = Prng::new(2);
        let sent: Vec<u8> = (0..4_000_000).map(|_| prng.next_u64() as u8).collect();
        let all = sent.clone();
        let client = std::thread::spawn(move || call(address, &all));
        let got = executor::run_alone(Clock::new(), io, async move {
            let (stream, _) = listener.accept().expect("a client");
            stream.set_nonblocking(true).expect("a socket");
            echo(stream).await
        });
        let got = got.expect("an executor");
        assert!(got == sent, "{} B came", got.len());
        assert!(client.join().expect("a client") == sent, "as much came back");
    }
}
