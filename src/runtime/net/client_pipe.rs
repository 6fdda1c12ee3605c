//! The stream of an HTTP/2 connection. Its own core reads and writes it, unless it is
//! [offloaded](super::offload).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::offload::{Offload, OffloadTask};
use super::pipe::SocketPipe;

/// Exactly one of `pipe` and `offload` is there.
#[derive(Debug)]
pub(in crate::runtime) struct ClientPipe {
    pipe: Option<SocketPipe>,
    offload: Option<Box<Offload>>,
    /// The rest of the last chunk from the other core.
    unread: Bytes,
    /// Bytes read and written so far.
    bytes: u64,
}

impl ClientPipe {
    pub(super) fn new(pipe: SocketPipe) -> ClientPipe {
        ClientPipe { pipe: Some(pipe), offload: None, unread: Bytes::new(), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_offloaded(&self) -> bool {
        self.offload.is_some()
    }

    /// Returns the task for another core. Reads and writes that wait have to be polled again.
    pub(super) fn offload(&mut self) -> OffloadTask {
        let (offload, task) = Offload::new(self.pipe.take().expect("it is not offloaded yet"));
        self.offload = Some(Box::new(offload));
        task
    }

    /// Begins to end the offload. The next reads and writes complete that.
    pub(super) fn recall(&mut self) {
        self.offload.iter_mut().for_each(|offload| offload.recall());
    }

    /// Ends its waits on this core, before it moves to another.
    pub(super) fn release(&mut self) {
        self.pipe.as_mut().expect("an offloaded connection does not move").release();
    }

    /// The stream, as soon as it is on this core.
    fn poll_pipe(&mut self, cx: &Context<'_>) -> Poll<io::Result<Pin<&mut SocketPipe>>> {
        if let Some(offload) = &mut self.offload {
            self.pipe = Some(ready!(offload.poll_returned(cx))?);
            self.offload = None;
            // The other direction may still wait for the other core.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(Pin::new(self.pipe.as_mut().expect("it is not offloaded"))))
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            match ready!(self.offload.as_mut().map_or(Poll::Ready(None), |it| it.poll_read(cx))) {
                Some(chunk) => self.unread = chunk,
                None => return ready!(self.poll_pipe(cx))?.poll_read(cx, into),
            }
        }
        into.put_slice(&self.unread.split_to(self.unread.len().min(into.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for ClientPipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = into.remaining();
        ready!(self.poll_fill(cx, into))?;
        self.bytes += (room - into.remaining()) as u64;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientPipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[u8],
    ) -> Poll<io::Result<usize>> {
        let passed = self.offload.as_mut().map_or(Poll::Ready(None), |it| it.poll_write(cx, from));
        let written = match ready!(passed) {
            Some(written) => written,
            None => ready!(ready!(self.poll_pipe(cx))?.poll_write(cx, from))?,
        };
        self.bytes += written as u64;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The other core flushes after each chunk.
        self.pipe.as_mut().map_or(Poll::Ready(Ok(())), |pipe| Pin::new(pipe).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.recall();
        ready!(self.poll_pipe(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::thread::{self, JoinHandle};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::base::prng::Prng;
    use crate::runtime::clock::Clock;
    use crate::runtime::core::backend::IoBackend;
    use crate::runtime::core::{executor, reactor};

    fn connect() -> (TcpStream, ClientPipe) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        (client, ClientPipe::new(SocketPipe::new(stream, None)))
    }

    fn run<T>(io: IoBackend, work: impl Future<Output = T>) -> T {
        executor::run_alone(Clock::new(), io, reactor::within(60_000, work)).unwrap().unwrap()
    }

    fn offload(pipe: &mut ClientPipe, io: IoBackend) -> JoinHandle<()> {
        let task = pipe.offload();
        thread::spawn(move || run(io, reactor::across_threads(task.run())))
    }

    /// Sends back all that arrives, and changes the core at random. Returns the number of offloads.
    async fn echo(mut pipe: ClientPipe, io: IoBackend) -> usize {
        let (mut prng, mut offloads) = (Prng::new(1), 0);
        loop {
            let mut bytes = vec![0; [100, 9_000, 70_000][prng.below(3) as usize]];
            let read = pipe.read(&mut bytes).await.unwrap();
            if read == 0 {
                pipe.shutdown().await.unwrap();
                return offloads;
            }
            match (prng.percent(10), pipe.is_offloaded()) {
                (true, true) => pipe.recall(),
                (true, false) => {
                    offload(&mut pipe, io);
                    offloads += 1;
                }
                (false, _) => {}
            }
            pipe.write_all(&bytes[..read]).await.unwrap();
        }
    }

    #[test]
    fn no_byte_is_lost_when_the_stream_changes_cores() {
        let mut prng = Prng::new(2);
        let sent: Vec<u8> = (0..1_000_000).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
        for io in IoBackend::BOTH {
            let ((client, pipe), mut received) = (connect(), Vec::new());
            thread::scope(|scope| {
                scope.spawn(|| (&client).write_all(&sent).and(client.shutdown(Shutdown::Write)));
                scope.spawn(|| (&client).read_to_end(&mut received));
                assert!(run(io, echo(pipe, io)) > 5);
            });
            assert!(received == sent, "{} bytes came back on {io:?}", received.len());
        }
    }

    #[test]
    fn a_client_that_does_not_read_is_still_heard_and_does_not_keep_the_task() {
        for io in IoBackend::BOTH {
            let (mut client, mut pipe) = connect();
            let task = run(io, async {
                let task = offload(&mut pipe, io);
                assert!(reactor::within(300, pipe.write_all(&vec![0; 64 << 20])).await.is_none());
                client.write_all(&[7]).unwrap();
                assert_eq!(pipe.read_u8().await.unwrap(), 7);
                drop(pipe);
                task
            });
            task.join().unwrap();
        }
    }

    #[test]
    fn a_failure_on_the_other_core_fails_reads_and_writes() {
        for io in IoBackend::BOTH {
            let (client, mut pipe) = connect();
            drop(client);
            run(io, async move {
                offload(&mut pipe, io);
                assert!(pipe.write_all(&vec![0; 64 << 20]).await.is_err());
                assert!(pipe.read_u8().await.is_err() && pipe.shutdown().await.is_err());
            });
        }
    }
}
