//! One gRPC connection, with a thread that reads it. Nothing is retried.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection};

use crate::client::endpoint::Endpoint;
use crate::runtime::net::tls::{self, TlsSide};
use crate::wire::client::{
    CallStatus, ClientEvent, ClientHttp2, FlowWindows, SendRefusal, StreamId,
};

const READ_BYTES: usize = 256 << 10;
/// Of the first bytes that a server sends, so many tell what it speaks.
const GREETING_BYTES: usize = 16;
/// Messages of a call that its caller has not taken. Then nothing more is read.
const MESSAGES_WAITING_MAX: usize = 16;

/// Servers end connections that ping more often.
pub const SILENCE_MIN: Duration = Duration::from_secs(10);

/// How long a connection is waited for.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// To come about.
    pub dial: Duration,
    /// To say something while calls are under way, before it is asked whether it lives.
    pub silence: Duration,
    /// To answer that.
    pub ping: Duration,
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreached {
    /// A sentence.
    pub why: String,
    /// Client and server do not accept each other's TLS. Another try would fail, too.
    pub is_refused: bool,
}

/// A connection. Clones share it.
#[derive(Clone)]
pub struct Client(Arc<ClientShared>);

/// Without what waits to be sent, of which some may be secret.
impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

struct ClientShared {
    socket: TcpStream,
    state: Mutex<ClientState>,
}

struct ClientState {
    connection: ClientHttp2,
    tls: Option<ClientConnection>,
    calls: BTreeMap<u64, SyncSender<CallEvent>>,
    next_tag: u64,
    /// Why the connection is gone.
    lost: Option<String>,
    reader: Option<thread::JoinHandle<()>>,
}

#[derive(Debug)]
enum CallEvent {
    Message(Vec<u8>),
    End(CallStatus),
}

impl Client {
    /// Connects to a server, with TLS if there is a configuration for it.
    ///
    /// # Errors
    /// Why there is no connection, and whether another try may help.
    pub fn connect(
        endpoint: &Endpoint,
        tls: Option<&Arc<ClientConfig>>,
        patience: Patience,
    ) -> Result<Client, Unreached> {
        let authority = endpoint.authority();
        let unreached = |why| Unreached { why, is_refused: false };
        let socket = dial(endpoint, patience.dial).map_err(unreached)?;
        let mut connection = ClientHttp2::new(authority, FlowWindows::default());
        if tls.is_some() {
            connection.use_https();
        }
        let _ = socket.set_read_timeout(Some(patience.dial));
        let tls = tls.map(|config| greet(&socket, authority, config, connection.output()));
        let tls = tls.transpose().map_err(|error| Unreached {
            why: format!("no TLS with {endpoint}: {}", tls::reason_of_io(&error, TlsSide::Server)),
            is_refused: error.kind() == io::ErrorKind::InvalidData,
        })?;
        let state = ClientState {
            connection,
            tls,
            calls: BTreeMap::new(),
            next_tag: 0,
            lost: None,
            reader: None,
        };
        let client = Client(Arc::new(ClientShared { socket, state: Mutex::new(state) }));
        let reader = client.clone();
        let thread = thread::Builder::new().name("client".to_owned());
        let started = thread.spawn(move || reader.0.read(patience));
        let failed = |error| unreached(format!("cannot start a thread: {error}"));
        client.0.lock().reader = Some(started.map_err(failed)?);
        Ok(client)
    }

    /// Whether the server has spoken gRPC on this connection, and the connection is gone since.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let state = self.0.lock();
        state.lost.is_some() && state.connection.is_ready()
    }

    /// Ends the connection and waits for the end of its thread. All calls must have been dropped.
    pub fn close(self) {
        // It may be gone already.
        let _ = self.0.socket.shutdown(Shutdown::Both);
        let reader = self.0.lock().reader.take();
        if let Some(reader) = reader {
            let _ = reader.join();
        }
    }

    /// Begins a call. `metadata` goes with it.
    ///
    /// # Errors
    /// Why the connection does not take it.
    pub fn open(
        &self,
        path: &'static str,
        metadata: &[(&str, &str)],
    ) -> Result<ClientCall, CallStatus> {
        let mut state = self.0.lock();
        if let Some(why) = &state.lost {
            return Err(CallStatus::new(CallStatus::UNAVAILABLE, why.clone()));
        }
        let tag = state.next_tag;
        let stream = state.connection.open(path, metadata, tag).map_err(refused)?;
        let (sender, told) = sync_channel(MESSAGES_WAITING_MAX);
        state.next_tag += 1;
        state.calls.insert(tag, sender);
        Ok(ClientCall { sender: CallSender { client: self.clone(), stream }, tag, told })
    }

    /// A call of one message each way.
    ///
    /// # Errors
    /// Its status, if that is not success.
    pub fn unary(
        &self,
        path: &'static str,
        metadata: &[(&str, &str)],
        message: &[u8],
        patience: Option<Duration>,
    ) -> Result<Vec<u8>, CallStatus> {
        let call = self.open(path, metadata)?;
        call.send(message, true)?;
        let answer = call.next(patience)?;
        let none = || CallStatus::new(CallStatus::INTERNAL, "the answer has no message");
        let answer = answer.ok_or_else(none)?;
        // The status follows at once, and may be another than success.
        call.next(patience)?;
        Ok(answer)
    }
}

/// A call under way. Dropping it gives it up.
#[derive(Debug)]
pub struct ClientCall {
    sender: CallSender,
    tag: u64,
    told: Receiver<CallEvent>,
}

/// Sends a call's messages, from any thread.
#[derive(Clone, Debug)]
pub struct CallSender {
    client: Client,
    stream: StreamId,
}

impl CallSender {
    /// Sends a message; `is_last` ends our side. A server may end a call before its first message.
    /// The message is then dropped, and the reader of the call gets the server's status.
    ///
    /// # Errors
    /// When too much is unsent.
    pub fn send(&self, message: &[u8], is_last: bool) -> Result<(), CallStatus> {
        let mut state = self.client.0.lock();
        match state.connection.send(self.stream, message, is_last) {
            Ok(()) => self.client.0.flush(&mut state),
            Err(SendRefusal::Over) => {}
            Err(refusal) => return Err(refused(refusal)),
        }
        Ok(())
    }
}

impl ClientCall {
    /// What sends its messages.
    #[must_use]
    pub fn sender(&self) -> CallSender {
        self.sender.clone()
    }

    /// Sends a message; `is_last` ends our side.
    ///
    /// # Errors
    /// When too much is unsent.
    pub fn send(&self, message: &[u8], is_last: bool) -> Result<(), CallStatus> {
        self.sender.send(message, is_last)
    }

    /// The next message; none once the call ended well.
    ///
    /// # Errors
    /// The status it ended with, or that it took too long.
    pub fn next(&self, patience: Option<Duration>) -> Result<Option<Vec<u8>>, CallStatus> {
        if let Poll::Ready(message) = self.poll(patience.unwrap_or(Duration::MAX))? {
            return Ok(message);
        }
        let is_ready = self.sender.client.0.lock().connection.is_ready();
        let why =
            if is_ready { "did not answer" } else { "takes connections, but does not speak gRPC" };
        let patience = patience.unwrap_or_default();
        let why = format!("context deadline exceeded: the server {why} within {patience:?}");
        Err(CallStatus::new(CallStatus::DEADLINE_EXCEEDED, why))
    }

    /// The same, but it is no error if nothing comes within the time.
    ///
    /// # Errors
    /// The status it ended with.
    pub fn poll(&self, time: Duration) -> Result<Poll<Option<Vec<u8>>>, CallStatus> {
        match self.told.recv_timeout(time) {
            Ok(CallEvent::Message(message)) => Ok(Poll::Ready(Some(message))),
            Ok(CallEvent::End(status)) if status.is_ok() => Ok(Poll::Ready(None)),
            Ok(CallEvent::End(status)) => Err(status),
            Err(RecvTimeoutError::Timeout) => Ok(Poll::Pending),
            Err(RecvTimeoutError::Disconnected) => {
                Err(CallStatus::new(CallStatus::UNAVAILABLE, "the call is over"))
            }
        }
    }
}

impl Drop for ClientCall {
    fn drop(&mut self) {
        let CallSender { client, stream } = &self.sender;
        let mut state = client.0.lock();
        if state.calls.remove(&self.tag).is_some() {
            state.connection.cancel(*stream);
            client.0.flush(&mut state);
        }
    }
}

impl ClientShared {
    fn lock(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes what waits. A failure shows where the connection is read.
    fn flush(&self, state: &mut ClientState) {
        let (out, mut socket) = (state.connection.output(), &self.socket);
        let written = match &mut state.tls {
            None => socket.write_all(out),
            Some(tls) => tls.writer().write_all(out).and_then(|()| {
                while tls.wants_write() {
                    tls.write_tls(&mut socket)?;
                }
                Ok(())
            }),
        };
        if written.is_err() {
            let _ = self.socket.shutdown(Shutdown::Both);
        }
        out.clear();
    }

    /// Reads until the connection is gone, and tells every call.
    fn read(&self, patience: Patience) {
        let mut buffer = vec![0; READ_BYTES];
        // What came with the end of a handshake is there already.
        let mut read = 0;
        let mut is_pinged = false;
        let mut greeting = Vec::new();
        let why = loop {
            match self.received(&buffer[..read]) {
                // The caller has given the call up.
                Ok(all) => all.into_iter().for_each(|(call, told)| drop(call.send(told))),
                Err(why) => break why,
            }
            read = 0;
            let wait = if is_pinged { patience.ping } else { patience.silence };
            let _ = self.socket.set_read_timeout(Some(wait));
            match (&self.socket).read(&mut buffer) {
                Ok(0) => break "the server closed the connection".to_owned(),
                Ok(bytes) => {
                    (read, is_pinged) = (bytes, false);
                    if greeting.is_empty() {
                        greeting.extend_from_slice(&buffer[..bytes.min(GREETING_BYTES)]);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // What a read timeout looks like.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if is_pinged {
                        break format!("the server was silent for {wait:?} after a ping");
                    }
                    is_pinged = self.ping();
                }
                Err(error) => break format!("the connection is lost: {error}"),
            }
        };
        let mut state = self.lock();
        let is_stranger = state.tls.is_none() && !state.connection.is_ready();
        let why = if is_stranger { guess(&greeting).to_owned() } else { why };
        state.lost = Some(why.clone());
        let calls = std::mem::take(&mut state.calls);
        drop(state);
        for call in calls.into_values() {
            let _ =
                call.send(CallEvent::End(CallStatus::new(CallStatus::UNAVAILABLE, why.clone())));
        }
    }

    /// Asks whether the server lives, if anyone waits for it.
    fn ping(&self) -> bool {
        let mut state = self.lock();
        let is_awaited = !state.calls.is_empty();
        if is_awaited {
            state.connection.ping();
            self.flush(&mut state);
        }
        is_awaited
    }

    /// Takes what was read. What came of it is told once the lock is free.
    fn received(&self, bytes: &[u8]) -> Result<Vec<(SyncSender<CallEvent>, CallEvent)>, String> {
        let mut state = self.lock();
        let mut all = Vec::new();
        let mut plain = Vec::new();
        let mut bytes = bytes;
        if let Some(tls) = &mut state.tls {
            let opened = tls::client::decrypt(tls, bytes, &mut plain);
            if let Err(error) = opened {
                // Let the server know, if it still listens.
                self.flush(&mut state);
                return Err(format!("the connection is lost: {error}"));
            }
            bytes = &plain;
        }
        let done = loop {
            match state.connection.receive(&mut bytes) {
                Ok(Some(ClientEvent::Message(tag, body))) => {
                    if let Some(call) = state.calls.get(&tag) {
                        all.push((call.clone(), CallEvent::Message(body.into_vec())));
                    }
                }
                Ok(Some(ClientEvent::End(tag, status))) => {
                    let call = state.calls.remove(&tag);
                    all.extend(call.map(|call| (call, CallEvent::End(status))));
                }
                Ok(None) => break Ok(all),
                Err(broken) => break Err(broken.to_string()),
            }
        };
        self.flush(&mut state);
        done
    }
}

/// What a server may be that ended a connection in the clear before it spoke HTTP/2.
fn guess(greeting: &[u8]) -> &'static str {
    /// How an alert of TLS begins.
    const ALERT: [u8; 2] = [0x15, 0x03];
    if greeting.is_empty() || greeting.starts_with(&ALERT) || greeting.starts_with(b"HTTP/1.0 400")
    {
        return "the server closed the connection at once: it may want TLS, as with https:// or \
                --cacert";
    }
    "the server does not speak gRPC: is this its port for clients?"
}

fn refused(refusal: SendRefusal) -> CallStatus {
    match refusal {
        SendRefusal::Busy => {
            CallStatus::new(CallStatus::RESOURCE_EXHAUSTED, "the connection is full")
        }
        SendRefusal::Closing => {
            CallStatus::new(CallStatus::UNAVAILABLE, "the server takes no more calls")
        }
        SendRefusal::Over => CallStatus::new(CallStatus::UNAVAILABLE, "the call is over"),
    }
}

/// Runs the TLS handshake, sends the greeting and waits for the first answer. In TLS 1.3 the server
/// verifies the client's certificate after the client has finished its handshake.
fn greet(
    mut socket: &TcpStream,
    authority: &str,
    config: &Arc<ClientConfig>,
    greeting: &mut Vec<u8>,
) -> io::Result<ClientConnection> {
    let name = tls::client::server_name(authority)?;
    let mut tls = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
    // The connection above it has a bound of its own.
    tls.set_buffer_limit(None);
    tls.writer().write_all(greeting)?;
    greeting.clear();
    loop {
        // If the server has closed the connection, its alert can still be read.
        while tls.wants_write() && tls.write_tls(&mut socket).is_ok() {}
        if tls.read_tls(&mut socket)? == 0 {
            let text = "the server closed the connection; it may not speak TLS there";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        match tls.process_new_packets() {
            Ok(state) if state.plaintext_bytes_to_read() > 0 => return Ok(tls),
            Ok(_) => {}
            Err(error) => {
                // The alert tells the server why.
                let _ = tls.write_tls(&mut socket);
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

fn dial(endpoint: &Endpoint, patience: Duration) -> Result<TcpStream, String> {
    let socket = endpoint.connect(patience)?;
    // Messages are written whole; waiting for more would only delay them.
    let _ = socket.set_nodelay(true);
    let _ = socket.set_write_timeout(Some(patience.max(Duration::from_secs(10))));
    Ok(socket)
}

#[cfg(test)]
mod tests;
