//! Client sockets of one thread: connects, polls, and carries bytes between them and a handler that
//! knows nothing of sockets.
//!
//! A wake-up reads each socket that has something, hands the bytes over in one piece, and writes
//! what came of them in one write.

use std::io::{self, Read, Write};
use std::sync::Arc;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rustls::{ClientConfig, ClientConnection};

use crate::base::Tick;
use crate::client::endpoint::{self, Endpoint};
use crate::runtime::clock::Clock;
use crate::runtime::core::timerfd::Timer;
use crate::runtime::net::tls;

const EVENTS_PER_TURN: usize = 1_024;
const READ_BYTES: usize = 256 << 10;
/// Full reads of one socket before the others get their turn.
const READS_PER_TURN: usize = 4;
/// Written bytes at the head of an output that are kept rather than moved away.
const WRITTEN_BYTES_MAX: usize = 1 << 20;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    place: endpoint::ResolvedAddress,
    /// What a certificate is compared with.
    name: String,
}

impl ServerAddress {
    /// Finds the first address of a server.
    ///
    /// # Errors
    /// A sentence.
    pub fn resolve(endpoint: &Endpoint) -> Result<ServerAddress, String> {
        let place = endpoint.resolve()?.swap_remove(0);
        Ok(ServerAddress { place, name: endpoint.authority().to_owned() })
    }

    fn connect(&self) -> io::Result<TcpStream> {
        match &self.place {
            endpoint::ResolvedAddress::Tcp(address) => TcpStream::connect(*address),
            endpoint::ResolvedAddress::Unix(path) => {
                let stream = endpoint::unix(path)?;
                stream.set_nonblocking(true)?;
                Ok(TcpStream::from_std(stream))
            }
        }
    }
}

/// Whose bytes these are. Links are named by the handler, from 0.
pub trait Handler {
    /// A connect succeeded.
    fn connected(&mut self, now: Tick, link: usize);

    /// Bytes arrived.
    fn received(&mut self, now: Tick, link: usize, bytes: &[u8]);

    /// A connect failed or a connection is gone.
    fn lost(&mut self, now: Tick, link: usize, why: String);

    /// What waits to be written. The poller removes what it wrote.
    fn output(&mut self, link: usize) -> &mut Vec<u8>;

    /// Called once per wake-up, after everything that arrived: time passed.
    fn turn(&mut self, now: Tick, asks: &mut PollActions);
}

/// What a handler wants done.
#[derive(Debug, Default)]
pub struct PollActions {
    /// Links to connect; what they were connected to is closed.
    pub connect: Vec<(usize, ServerAddress)>,
    /// Links to close. Nothing is told of them any more.
    pub close: Vec<usize>,
    /// Links whose output grew without anything having arrived on them.
    pub flush: Vec<usize>,
    /// When to call again at the latest.
    pub wake_at: Option<Tick>,
    /// Leave.
    pub is_over: bool,
}

#[derive(Debug, Default)]
struct PolledSocket {
    stream: Option<TcpStream>,
    tls: Option<Box<ClientConnection>>,
    is_connected: bool,
    /// The kernel took no more; it will say when it does.
    is_full: bool,
    /// Bytes at the head of the output that are written already.
    written: usize,
}

/// The sockets of one thread.
#[derive(Debug)]
pub struct ClientPoller {
    poll: Poll,
    timer: Timer,
    clock: Clock,
    links: Vec<PolledSocket>,
    buffer: Vec<u8>,
    /// How connections are encrypted, if they are.
    tls: Option<Arc<ClientConfig>>,
    /// What one read held, decrypted.
    plain: Vec<u8>,
    /// Links that were left with more to read.
    unread: Vec<usize>,
}

const TIMER: Token = Token(usize::MAX);

impl ClientPoller {
    /// A poller without links, whose connections are encrypted if `tls` says how.
    ///
    /// # Errors
    /// When the kernel gives no poll or no timer.
    pub fn new(clock: Clock, tls: Option<Arc<ClientConfig>>) -> io::Result<ClientPoller> {
        let poll = Poll::new()?;
        let timer = Timer::new(poll.registry(), TIMER)?;
        let buffer = vec![0; READ_BYTES];
        let (links, plain, unread) = (Vec::new(), Vec::new(), Vec::new());
        Ok(ClientPoller { poll, timer, clock, links, buffer, tls, plain, unread })
    }

    /// Serves a handler until it wants to leave. Connections stay open for the next one.
    ///
    /// # Errors
    /// When polling itself fails.
    pub fn run(&mut self, handler: &mut impl Handler) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        let mut asks = PollActions::default();
        let mut armed = None;
        loop {
            let now = self.clock.now();
            handler.turn(now, &mut asks);
            self.carry_out(handler, &mut asks);
            if asks.is_over {
                return Ok(());
            }
            let wake_at = asks.wake_at.take();
            let mut timeout = None;
            if !self.unread.is_empty() || wake_at.is_some_and(|at| at <= now) {
                timeout = Some(std::time::Duration::ZERO);
            } else if let Some(at) = wake_at.filter(|_| wake_at != armed) {
                self.timer.set(at.since(now))?;
                armed = wake_at;
            }
            if let Err(error) = self.poll.poll(&mut events, timeout)
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error);
            }
            for link in std::mem::take(&mut self.unread) {
                self.read(handler, link);
                self.write(handler, link);
            }
            for event in &events {
                if event.token() == TIMER {
                    armed = None;
                    continue;
                }
                self.ready(handler, event);
            }
        }
    }

    fn ready(&mut self, handler: &mut impl Handler, event: &mio::event::Event) {
        let link = event.token().0;
        let Some(found) = self.links.get_mut(link) else { return };
        if found.stream.is_none() {
            return;
        }
        if event.is_writable() || event.is_error() {
            found.is_full = false;
            if !found.is_connected && !self.finish_connect(handler, link) {
                return;
            }
        }
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.read(handler, link);
        }
        self.write(handler, link);
    }

    /// False if the link is not connected yet, or never will be.
    fn finish_connect(&mut self, handler: &mut impl Handler, link: usize) -> bool {
        let found = &mut self.links[link];
        let Some(stream) = &found.stream else { return false };
        match stream.take_error() {
            Ok(None) => {}
            Ok(Some(error)) | Err(error) => {
                self.lose(handler, link, format!("cannot connect: {error}"));
                return false;
            }
        }
        // A Unix socket has a peer, but no address that this type could tell.
        if stream.peer_addr().is_err_and(|error| error.kind() == io::ErrorKind::NotConnected) {
            // Not there yet; another event will come.
            return false;
        }
        // A socket without it is slow, not wrong.
        let _ = stream.set_nodelay(true);
        found.is_connected = true;
        handler.connected(self.clock.now(), link);
        true
    }

    fn read(&mut self, handler: &mut impl Handler, link: usize) {
        for _ in 0..READS_PER_TURN {
            let found = &mut self.links[link];
            let Some(stream) = found.stream.as_mut().filter(|_| found.is_connected) else { return };
            match stream.read(&mut self.buffer) {
                Ok(0) => return self.lose(handler, link, "the server closed it".to_owned()),
                Ok(length) => {
                    let mut bytes = &self.buffer[..length];
                    if let Some(tls) = &mut found.tls {
                        self.plain.clear();
                        if let Err(error) = tls::client::decrypt(tls, bytes, &mut self.plain) {
                            return self.lose(handler, link, error.to_string());
                        }
                        bytes = &self.plain;
                    }
                    if !bytes.is_empty() {
                        handler.received(self.clock.now(), link, bytes);
                    }
                    // A read that left room took all there was; new bytes make a new event.
                    if length < self.buffer.len() {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.lose(handler, link, error.to_string()),
            }
        }
        // Listed twice, a link with a long answer would take more of each turn than of the last.
        if !self.unread.contains(&link) {
            self.unread.push(link);
        }
    }

    fn write(&mut self, handler: &mut impl Handler, link: usize) {
        let found = &mut self.links[link];
        if !found.is_connected || found.is_full {
            return;
        }
        let Some(stream) = found.stream.as_mut() else { return };
        let out = handler.output(link);
        if let Some(tls) = &mut found.tls {
            // The library keeps what the kernel does not take, and all until hands are shaken.
            let sent = tls.writer().write_all(out).and_then(|()| send(tls, stream));
            out.clear();
            match sent {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => found.is_full = true,
                Err(error) => self.lose(handler, link, error.to_string()),
            }
            return;
        }
        while found.written < out.len() {
            match stream.write(&out[found.written..]) {
                Ok(length) => found.written += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    found.is_full = true;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.lose(handler, link, error.to_string()),
            }
        }
        if found.written == out.len() {
            out.clear();
            found.written = 0;
        } else if found.written > WRITTEN_BYTES_MAX {
            out.drain(..found.written);
            found.written = 0;
        }
    }

    fn lose(&mut self, handler: &mut impl Handler, link: usize, why: String) {
        self.links[link] = PolledSocket::default();
        handler.lost(self.clock.now(), link, why);
    }

    fn carry_out(&mut self, handler: &mut impl Handler, asks: &mut PollActions) {
        for link in asks.close.drain(..) {
            if let Some(found) = self.links.get_mut(link) {
                // Dropping a socket closes it and takes it out of the poll.
                *found = PolledSocket::default();
            }
        }
        for (link, address) in asks.connect.drain(..) {
            if self.links.len() <= link {
                self.links.resize_with(link + 1, PolledSocket::default);
            }
            if let Err(error) = self.connect(link, &address) {
                self.lose(handler, link, format!("cannot connect: {error}"));
            }
        }
        for link in asks.flush.drain(..) {
            if link < self.links.len() {
                self.write(handler, link);
            }
        }
    }

    fn connect(&mut self, link: usize, address: &ServerAddress) -> io::Result<()> {
        let tls = self.tls.as_ref().map(|config| {
            let name = tls::client::server_name(&address.name)?;
            let tls = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
            Ok::<_, io::Error>(Box::new(tls))
        });
        let mut tls = tls.transpose()?;
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(None);
        }
        let mut stream = address.connect()?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut stream, Token(link), interest)?;
        self.links[link] = PolledSocket { stream: Some(stream), tls, ..PolledSocket::default() };
        Ok(())
    }
}

/// Sends what is encrypted.
fn send(tls: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<()> {
    while tls.wants_write() {
        match tls.write_tls(stream) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            sent => {
                sent?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Sends `left` bytes and counts what comes back.
    #[derive(Default)]
    struct Echo {
        address: Option<ServerAddress>,
        out: Vec<u8>,
        expected: usize,
        received: usize,
        lost: Vec<String>,
        turns: Vec<Tick>,
        wake_ms: u64,
    }

    impl Handler for Echo {
        fn connected(&mut self, _: Tick, _: usize) {
            self.out = vec![7; self.expected];
        }

        fn received(&mut self, _: Tick, _: usize, bytes: &[u8]) {
            assert!(bytes.iter().all(|byte| *byte == 7));
            self.received += bytes.len();
        }

        fn lost(&mut self, _: Tick, _: usize, why: String) {
            self.lost.push(why);
        }

        fn output(&mut self, _: usize) -> &mut Vec<u8> {
            &mut self.out
        }

        fn turn(&mut self, now: Tick, asks: &mut PollActions) {
            self.turns.push(now);
            asks.connect.extend(self.address.take().map(|address| (0, address)));
            let is_waiting = self.wake_ms > 0 && self.turns.len() < 2;
            asks.wake_at = is_waiting.then(|| now.plus_ms(self.wake_ms));
            let is_echoed = self.wake_ms == 0 && self.received == self.expected;
            asks.is_over =
                is_echoed || !self.lost.is_empty() || self.turns.len() >= 2 && self.wake_ms > 0;
        }
    }

    fn resolve(address: &str) -> Option<ServerAddress> {
        Endpoint::parse(address, None).and_then(|endpoint| ServerAddress::resolve(&endpoint)).ok()
    }

    #[test]
    fn more_than_the_kernel_holds_goes_there_and_back() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut bytes = vec![0; 8 << 20];
            stream.read_exact(&mut bytes).expect("all of it");
            stream.write_all(&bytes).expect("a reader");
            // Until the other side has left.
            let _ = stream.read(&mut bytes);
        });
        let mut echo =
            Echo { address: resolve(&address.to_string()), expected: 8 << 20, ..Echo::default() };
        ClientPoller::new(Clock::new(), None)
            .and_then(|mut poller| poller.run(&mut echo))
            .expect("polls");
        assert_eq!((echo.received, echo.lost.len(), echo.out.len()), (8 << 20, 0, 0));
        server.join().expect("a server");
    }

    #[test]
    fn unix_sockets_carry_bytes_too() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut bytes = vec![0; 1 << 20];
            stream.read_exact(&mut bytes).expect("all of it");
            stream.write_all(&bytes).expect("a reader");
            let _ = stream.read(&mut bytes);
        });
        let address = resolve(&format!("unix://{}", path.display()));
        let mut echo = Echo { address, expected: 1 << 20, ..Echo::default() };
        ClientPoller::new(Clock::new(), None)
            .and_then(|mut poller| poller.run(&mut echo))
            .expect("polls");
        assert_eq!((echo.received, echo.lost.len()), (1 << 20, 0));
        server.join().expect("a server");
    }

    #[test]
    fn an_absent_server_is_lost() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        drop(listener);
        let mut echo =
            Echo { address: resolve(&address.to_string()), expected: 1, ..Echo::default() };
        ClientPoller::new(Clock::new(), None)
            .and_then(|mut poller| poller.run(&mut echo))
            .expect("polls");
        assert!(echo.lost[0].starts_with("cannot connect: "), "{:?}", echo.lost);
    }

    #[test]
    fn time_passes() {
        let mut echo = Echo { wake_ms: 5, expected: 1, ..Echo::default() };
        ClientPoller::new(Clock::new(), None)
            .and_then(|mut poller| poller.run(&mut echo))
            .expect("polls");
        assert!(echo.turns[1].since(echo.turns[0]) >= 5_000_000);
    }
}
