//! Acceptor thread: accepts client connections and runs TLS handshakes, so that handshakes never
//! delay requests on the serving cores. Each connection goes to a core once it is ready to serve.
//!
//! A client that does not get on with its handshake holds one of a bounded number of places: the
//! oldest gives way, and time ends the others.
//!
//! A member that accepts no connections is useless: should the thread have to give up, the
//! process ends.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustls::ServerConnection;

use crate::base::Tick;
use crate::log;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::{Arrival, Serves};
use crate::runtime::net::listener::Listener;
use crate::runtime::net::tls::origin::{self, AddressClaim, LookUps};
use crate::runtime::net::tls::{PortTls, Secure, Speaks, TlsSide, common_name, reason};

/// A TLS handshake has to be done within this.
const HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
/// Its first byte has to arrive within this.
const HANDSHAKE_FIRST_BYTE_MS: u64 = 3_000;
/// Clients per second whose refusal is logged one by one; the others are counted.
const REFUSALS_LOGGED_MAX: u32 = 10;

/// Events looked at before new connections have their turn again.
const EVENTS: usize = 32;
/// How often deadlines are looked at while there are handshakes, and a socket that could not
/// accept is tried again.
const LOOK_MS: u64 = 100;
/// Time for a client to read why it is refused.
const FAREWELL_MS: u64 = 1_000;
const CALLED: Token = Token(usize::MAX);
/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 22;

/// Takes a connection that may be served.
pub(in crate::runtime) type Give = Box<dyn FnMut(Arrival) + Send>;

/// Tells the cores to look at [`Acceptor::failure`].
pub(in crate::runtime) type Alert = Box<dyn Fn() + Send>;

/// The thread's handle. It closes the listeners when it is dropped.
pub(in crate::runtime) struct Acceptor {
    failure: Arc<OnceLock<String>>,
    begin: SyncSender<()>,
    caller: Arc<Waker>,
    is_shut: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Acceptor {
    /// Starts the thread, which accepts nothing until [`Acceptor::open`]. `pending_max` handshakes
    /// may be under way.
    pub(in crate::runtime) fn new(
        listeners: Vec<Listener>,
        credentials: Option<PortTls>,
        pending_max: usize,
        clock: Clock,
        calls: (Give, Alert),
    ) -> io::Result<Acceptor> {
        Acceptor::on(Poll::new()?, listeners, credentials, pending_max, clock, calls)
    }

    fn on(
        poll: Poll,
        listeners: Vec<Listener>,
        credentials: Option<PortTls>,
        pending_max: usize,
        clock: Clock,
        (give, alert): (Give, Alert),
    ) -> io::Result<Acceptor> {
        let caller = Arc::new(Waker::new(poll.registry(), CALLED)?);
        let is_shut = Arc::new(AtomicBool::new(false));
        let (begin, begun) = sync_channel(1);
        let failure = Arc::default();
        let keeper = AcceptorThread {
            poll,
            is_shut: Arc::clone(&is_shut),
            next: listeners.len(),
            listeners,
            credentials,
            pending: BTreeMap::new(),
            pending_max,
            look_ups: LookUps::new(Arc::clone(&caller), clock),
            is_starved: false,
            refusals: Refusals::default(),
            clock,
            give,
            alert,
            failure: Arc::clone(&failure),
        };
        let thread = std::thread::Builder::new()
            .name("ringbolt-door".to_owned())
            .spawn(move || keeper.run(&begun))?;
        Ok(Acceptor { failure, begin, caller, is_shut, thread: Some(thread) })
    }

    /// Lets clients in.
    pub(in crate::runtime) fn open(&self) {
        // Only the first call counts.
        let _ = self.begin.try_send(());
    }

    /// Why no client can connect any more, if that is so.
    pub(in crate::runtime) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.is_shut.store(true, Ordering::SeqCst);
        // Whichever of the two it waits for.
        self.open();
        let _ = self.caller.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A connection that has not come through yet.
struct PendingConnection {
    stream: TcpStream,
    from: String,
    /// Which socket it came to.
    listener: usize,
    came: Tick,
    /// None until the client has said something.
    tls: Option<Box<ServerConnection>>,
    /// Hands are shaken, and DNS has yet to confirm this.
    claim: Option<AddressClaim>,
    /// It was refused then and may read why.
    refused: Option<Tick>,
}

/// What a step of a handshake came to.
enum HandshakeStep {
    /// The client has to say more.
    Waits,
    /// It speaks no TLS, and need not.
    Plain,
    /// Hands are shaken.
    Done,
    /// It has hung up.
    Gone,
    /// It is not let in.
    Refused(String),
}

struct AcceptorThread {
    poll: Poll,
    is_shut: Arc<AtomicBool>,
    listeners: Vec<Listener>,
    credentials: Option<PortTls>,
    /// By age.
    pending: BTreeMap<usize, PendingConnection>,
    pending_max: usize,
    look_ups: LookUps,
    next: usize,
    /// A socket could not accept for want of something.
    is_starved: bool,
    refusals: Refusals,
    clock: Clock,
    give: Give,
    alert: Alert,
    failure: Arc<OnceLock<String>>,
}

impl AcceptorThread {
    fn run(mut self, begun: &Receiver<()>) {
        if begun.recv().is_err() || self.is_shut.load(Ordering::SeqCst) {
            return;
        }
        if let Err(error) = self.serve() {
            let why = format!(
                "no client can connect any more: epoll failed: {error}; start this member again"
            );
            self.failure.get_or_init(|| why);
            (self.alert)();
        }
    }

    /// Accepts until the handle is dropped.
    fn serve(&mut self) -> io::Result<()> {
        self.listen()?;
        let mut events = Events::with_capacity(EVENTS);
        loop {
            let has_work = !self.pending.is_empty() || self.is_starved;
            let wait = has_work.then_some(Duration::from_millis(LOOK_MS));
            match self.poll.poll(&mut events, wait) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            if self.is_shut.load(Ordering::SeqCst) {
                return Ok(());
            }
            let tokens: Vec<usize> = events.iter().map(|event| event.token().0).collect();
            let (sockets, shaking): (Vec<usize>, Vec<usize>) =
                tokens.into_iter().partition(|token| *token < self.listeners.len());
            if std::mem::take(&mut self.is_starved) {
                (0..self.listeners.len()).for_each(|listener| self.accept(listener));
            } else {
                sockets.into_iter().for_each(|listener| self.accept(listener));
            }
            shaking.into_iter().for_each(|token| self.advance(token));
            self.settle_claims();
            self.expire();
        }
    }

    fn listen(&self) -> io::Result<()> {
        for (index, listener) in self.listeners.iter().enumerate() {
            let fd = listener.as_raw_fd();
            self.poll.registry().register(&mut SourceFd(&fd), Token(index), Interest::READABLE)?;
        }
        Ok(())
    }

    /// Takes all connections that wait at one socket.
    fn accept(&mut self, index: usize) {
        loop {
            let listener = &self.listeners[index];
            match listener.accept() {
                Ok((stream, from)) if listener.is_secure() => self.begin(stream, from, index),
                Ok((stream, _)) => {
                    let serves = listener.serves;
                    (self.give)(Arrival { stream, serves, secure: None });
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    // Out of descriptors or memory: those that end will free some.
                    log!(Warn, "cannot accept a connection", "error" => error);
                    self.is_starved = true;
                    return;
                }
            }
        }
    }

    /// Waits for the client's first word.
    fn begin(&mut self, stream: TcpStream, from: String, listener: usize) {
        if self.pending.len() >= self.pending_max {
            // The oldest has had its time.
            self.pending.pop_first();
        }
        let token = self.next;
        self.next += 1;
        let fd = stream.as_raw_fd();
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) =
            self.poll.registry().register(&mut SourceFd(&fd), Token(token), interest)
        {
            log!(Warn, "cannot wait for a connection's handshake", "error" => error);
            return;
        }
        let came = self.clock.now();
        let pending = PendingConnection {
            stream,
            from,
            listener,
            came,
            tls: None,
            claim: None,
            refused: None,
        };
        self.pending.insert(token, pending);
    }

    /// Goes on with a handshake.
    fn advance(&mut self, token: usize) {
        let Some(mut pending) = self.pending.remove(&token) else { return };
        let listener = &self.listeners[pending.listener];
        match pending.step(listener, self.credentials.as_mut()) {
            HandshakeStep::Waits => {
                self.pending.insert(token, pending);
            }
            HandshakeStep::Gone => {}
            HandshakeStep::Plain => self.pass(pending),
            HandshakeStep::Done => match self.check_address(&pending) {
                Ok(None) => self.pass(pending),
                Ok(claim) => {
                    self.pending.insert(token, PendingConnection { claim, ..pending });
                }
                Err(why) => self.refuse(token, pending, &why),
            },
            HandshakeStep::Refused(why) => self.refuse(token, pending, &why),
        }
    }

    fn refuse(&mut self, token: usize, pending: PendingConnection, why: &str) {
        let now = self.clock.now();
        self.refusals.log(now, &pending, self.listeners[pending.listener].serves, why);
        // Closed at once, the client would often lose the alert that says why.
        let _ = pending.stream.shutdown(Shutdown::Write);
        self.pending
            .insert(token, PendingConnection { claim: None, refused: Some(now), ..pending });
    }

    /// Compares a caller's certificate with its address. A claim is left for DNS to confirm.
    fn check_address(
        &mut self,
        pending: &PendingConnection,
    ) -> Result<Option<AddressClaim>, String> {
        let is_wanted = self.credentials.as_ref().is_some_and(PortTls::checks_address);
        let claim = match (&pending.tls, pending.from.parse::<SocketAddr>()) {
            // A caller at a Unix socket has no address.
            (Some(tls), Ok(from)) if is_wanted => origin::check(tls, from.ip())?,
            _ => None,
        };
        if let Some(claim) = &claim {
            self.look_ups.begin(claim)?;
        }
        Ok(claim)
    }

    /// Lets in or refuses those about whom DNS has answered, or has not in time.
    fn settle_claims(&mut self) {
        while let Some((claim, verdict)) = self.look_ups.verdict() {
            let waiting = self.pending.extract_if(.., |_, one| one.claim.as_ref() == Some(&claim));
            for (token, pending) in waiting.collect::<Vec<_>>() {
                match &verdict {
                    Ok(()) => self.pass(pending),
                    Err(why) => self.refuse(token, pending, why),
                }
            }
        }
    }

    /// Gives a connection to a core.
    fn pass(&mut self, pending: PendingConnection) {
        let fd = pending.stream.as_raw_fd();
        if let Err(error) = self.poll.registry().deregister(&mut SourceFd(&fd)) {
            log!(Warn, "cannot hand a connection over", "error" => error);
            return;
        }
        let names_users = self.credentials.as_ref().is_some_and(PortTls::names_users);
        let secure = pending.tls.map(|tls| {
            let common_name = names_users.then(|| common_name(&tls)).flatten();
            Box::new(Secure { tls: (*tls).into(), common_name })
        });
        let serves = self.listeners[pending.listener].serves;
        (self.give)(Arrival { stream: pending.stream, serves, secure });
    }

    fn expire(&mut self) {
        let now = self.clock.now();
        self.pending.retain(|_, pending| {
            let end = match (&pending.refused, &pending.tls) {
                (Some(refused), _) => refused.plus_ms(FAREWELL_MS),
                (None, None) => pending.came.plus_ms(HANDSHAKE_FIRST_BYTE_MS),
                (None, Some(_)) => pending.came.plus_ms(HANDSHAKE_TIMEOUT_MS),
            };
            now < end
        });
    }
}

impl PendingConnection {
    fn step(&mut self, listener: &Listener, credentials: Option<&mut PortTls>) -> HandshakeStep {
        if self.refused.is_some() {
            return self.see_off();
        }
        if self.claim.is_some() {
            return HandshakeStep::Waits;
        }
        if self.tls.is_none() {
            let mut first = [0];
            match self.stream.peek(&mut first) {
                Ok(0) => return HandshakeStep::Gone,
                Ok(_) if first[0] != HANDSHAKE && listener.is_plain() => {
                    return HandshakeStep::Plain;
                }
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return HandshakeStep::Waits;
                }
                Err(_) => return HandshakeStep::Gone,
            }
            if first[0] != HANDSHAKE {
                return HandshakeStep::Refused(
                    "the client speaks no TLS; it has to call https:// here".to_owned(),
                );
            }
            let speaks = if listener.serves.speaks_http2() { Speaks::Both } else { Speaks::Http1 };
            let credentials = credentials.expect("a socket with TLS has credentials");
            let begin = |config| ServerConnection::new(config).map_err(|error| error.to_string());
            match credentials.current(speaks).and_then(begin) {
                Ok(tls) => self.tls = Some(Box::new(tls)),
                Err(why) => return HandshakeStep::Refused(why),
            }
        }
        let tls = self.tls.as_mut().expect("it was just made");
        let peer = if listener.serves == Serves::Peers { TlsSide::Member } else { TlsSide::Client };
        shake(tls, &mut self.stream, peer)
    }

    /// Reads on, so that the client gets to read the alert, until it hangs up.
    fn see_off(&mut self) -> HandshakeStep {
        let mut bytes = [0; 1 << 10];
        // A client that sends more than this does not read the alert, and others wait to be
        // accepted.
        for _ in 0..1_024 {
            match io::Read::read(&mut self.stream, &mut bytes) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return HandshakeStep::Waits;
                }
                _ => return HandshakeStep::Gone,
            }
        }
        HandshakeStep::Gone
    }
}

/// Goes on with a handshake until it is done or waits for the client.
fn shake(tls: &mut ServerConnection, stream: &mut TcpStream, peer: TlsSide) -> HandshakeStep {
    loop {
        while tls.wants_write() {
            match tls.write_tls(stream) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return HandshakeStep::Waits;
                }
                _ => return HandshakeStep::Gone,
            }
        }
        if !tls.is_handshaking() {
            return HandshakeStep::Done;
        }
        match tls.read_tls(stream) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return HandshakeStep::Waits,
            _ => return HandshakeStep::Gone,
        }
        if let Err(error) = tls.process_new_packets() {
            // The alert; a client that does not take it is not waited for.
            let _ = tls.write_tls(stream);
            return HandshakeStep::Refused(reason(&error, peer));
        }
    }
}

/// Lines about clients that were not let in: so many a second, and the number of the others.
#[derive(Default)]
struct Refusals {
    since: Option<Tick>,
    logged: u32,
    unlogged: u64,
}

impl Refusals {
    fn log(&mut self, now: Tick, pending: &PendingConnection, serves: Serves, why: &str) {
        if self.since.is_none_or(|since| since.plus_ms(1_000) <= now) {
            if self.unlogged > 0 {
                log!(Warn, "rejected more connections than are logged one by one",
                     "connections" => self.unlogged);
            }
            *self = Refusals { since: Some(now), logged: 0, unlogged: 0 };
        }
        if self.logged >= REFUSALS_LOGGED_MAX {
            self.unlogged += 1;
            return;
        }
        self.logged += 1;
        let name = pending.tls.as_ref().and_then(|tls| tls.server_name()).unwrap_or_default();
        let message = match serves {
            Serves::Metrics => "rejected connection on metrics endpoint",
            Serves::Peers => "rejected connection on peer endpoint",
            _ => "rejected connection on client endpoint",
        };
        log!(Warn, message, "remote-addr" => pending.from, "server-name" => name, "error" => why);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::RawFd;

    use super::*;

    /// Puts another file in the place of a descriptor's.
    fn replace(fd: RawFd, with: &File) {
        // SAFETY: both descriptors are open, and their owners stay the same.
        #[expect(unsafe_code, reason = "std replaces no descriptor")]
        let result = unsafe { libc::dup2(with.as_raw_fd(), fd) };
        assert_eq!(result, fd, "{}", io::Error::last_os_error());
    }

    #[test]
    fn a_door_that_cannot_be_kept_says_so() {
        let (told, alerted) = std::sync::mpsc::channel();
        let alert: Alert = Box::new(move || told.send(()).expect("the test listens"));
        let give: Give = Box::new(|_| unreachable!("no client comes"));
        let poll = Poll::new().expect("an epoll");
        let fd = poll.as_raw_fd();
        let door = Acceptor::on(poll, Vec::new(), None, 1, Clock::new(), (give, alert));
        let door = door.expect("a thread");
        assert_eq!(door.failure(), None);
        replace(fd, &File::open("/dev/null").expect("a file that is no epoll"));
        door.open();
        alerted.recv_timeout(Duration::from_secs(60)).expect("an alert");
        let why = door.failure().expect("a sentence");
        assert!(why.contains("no client can connect any more"), "{why}");
    }
}
