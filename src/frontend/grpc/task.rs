//! The task of one connection.
//!
//! A turn collects everything the wake-up brought (new streams, messages, the node's answers),
//! hands requests to the node, writes what is ready, and leaves the pipe with one write. Then
//! the node has its turn on the same core, and its answers are the next wake-up.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Handshake};
use h2::{Ping, PingPong};
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::Connection;
use super::flood_guard::{Flood, FloodGuard, Pings};
use super::migration::DetachedState;
use super::pipe::Pipe;
use super::streams::Listed;
use super::wakes::{Wakes, connection_waker};
use crate::base::{CoreId, Tick, limits};
use crate::frontend::budget::WindowLoan;
use crate::frontend::http_call::HttpHandler;
use crate::frontend::port::{FrontendContext, Sleep};
use crate::frontend::settings::FrontendSettings;

/// Streams that the client opened and reset again before they were looked at. More of them: GOAWAY
/// (rapid reset). A client may do so with all of its streams while the server stalls. What is read
/// at once, `ROUND_READ_BYTES`, holds fewer, so they take little memory.
const PENDING_RESETS_MAX: usize = limits::STREAMS_PER_CONNECTION as usize;
/// Streams that one connection, as long as it lives, may make the server reset by what breaks the
/// rules. More of them: GOAWAY (MadeYouReset). What a stream had begun ends with it, so they cost
/// little.
const LOCAL_RESETS_MAX: usize = limits::STREAMS_PER_CONNECTION as usize;
/// The server remembers the streams that it has reset, so that late frames for them break no rule:
/// as many as a client may believe to be open, for as long as the rest of a request may take.
const RESET_STREAMS_KEPT: usize = limits::STREAMS_PER_CONNECTION as usize;
const RESET_STREAMS_KEPT_FOR: Duration = Duration::from_millis(limits::REQUEST_REST_MS);
/// Receive window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Receive window of a connection, besides its [`WindowLoan`].
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Rounds of one turn before others have theirs.
const ROUNDS_MAX: usize = 8;
/// More than this leaves at once though the node is about to answer.
const LINGER_BYTES_MAX: usize = 4 << 10;
/// A timer that ends so soon is asked whether it has ended already.
const TIMER_SLACK_NS: u64 = 5_000_000;
/// A connection that could not move looks at its streams again after this.
const MOVE_RETRY_MS: u64 = 100;

/// What is known of a client before it says anything.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    /// The name in its certificate, if that was verified.
    pub common_name: Option<Arc<str>>,
    /// How often it may ping.
    pub pings: Pings,
}

/// Serves an [`Http2Connection`] on this core until it ends.
pub async fn serve<P>(
    pipe: P,
    ctx: Rc<FrontendContext>,
    connection: u32,
    client: ClientInfo,
    http: Option<Rc<dyn HttpHandler>>,
) where
    P: AsyncRead + AsyncWrite + Unpin,
{
    Http2Connection::open(pipe, ctx, connection, client, http).run(|_, _| None).await;
}

fn builder(settings: &FrontendSettings) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(settings.streams_max)
        .max_header_list_size(limits::HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(Some(LOCAL_RESETS_MAX))
        .max_concurrent_reset_streams(RESET_STREAMS_KEPT)
        .reset_stream_duration(RESET_STREAMS_KEPT_FOR)
        // The library's limit on small DATA frames also counts, for ever, those that it discards
        // for a stream that has ended. `ROUND_READ_BYTES` and `RecvHalf` bound its memory instead.
        .data_frame_budget(usize::MAX)
        .max_send_buffer_size(limits::SEND_BUFFER_BYTES)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    builder
}

enum ConnectionPhase<P> {
    Handshake(Box<Handshake<Pipe<P>, Bytes>>),
    Open(Box<h2::server::Connection<Pipe<P>, Bytes>>),
}

/// The connection is over.
struct Over;

/// The pipe and the HTTP/2 library above it.
struct Transport<P> {
    phase: ConnectionPhase<P>,
    pipe: Pipe<P>,
    opened: Tick,
    /// When the client was last heard.
    heard: Tick,
    /// When it was pinged since.
    pinged: Option<Tick>,
    ping_pong: Option<PingPong>,
    loan: WindowLoan,
}

/// A connection between two cores.
pub struct DetachedConnection<P> {
    transport: Transport<P>,
    state: DetachedState,
}

impl<P> std::fmt::Debug for DetachedConnection<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DetachedConnection").finish_non_exhaustive()
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> DetachedConnection<P> {
    /// Goes on at the core of `ctx`, in the same slot.
    #[must_use]
    pub fn attach(
        self,
        ctx: Rc<FrontendContext>,
        http: Option<Rc<dyn HttpHandler>>,
    ) -> Http2Connection<P> {
        Http2Connection::new(self.transport, self.state.attach(ctx, http))
    }
}

/// A connection on the core that serves it.
pub struct Http2Connection<P> {
    transport: Transport<P>,
    /// What was gathered waits for the node's turn.
    lingers: bool,
    timer: Option<(Tick, Sleep)>,
    waker: Waker,
    ready: Vec<usize>,
    state: Connection,
    settings: FrontendSettings,
    wakes: Arc<Wakes>,
}

impl<P> std::fmt::Debug for Http2Connection<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Http2Connection").field("slot", &self.state.id).finish_non_exhaustive()
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> Http2Connection<P> {
    /// A new connection in the free slot `connection`. `http` answers what is not gRPC.
    #[must_use]
    pub fn open(
        pipe: P,
        ctx: Rc<FrontendContext>,
        connection: u32,
        client: ClientInfo,
        http: Option<Rc<dyn HttpHandler>>,
    ) -> Http2Connection<P> {
        ctx.meters.connections_opened.one();
        let state = Connection::open(ctx, connection, Arc::default(), client.common_name, http);
        let settings = &state.ctx.settings;
        let pipe = Pipe::new(pipe, FloodGuard::new(client.pings, settings.ping_interval_min_ms));
        let transport = Transport {
            phase: ConnectionPhase::Handshake(Box::new(builder(settings).handshake(pipe.clone()))),
            pipe,
            opened: state.now,
            heard: state.now,
            pinged: None,
            ping_pong: None,
            loan: WindowLoan::new(&settings.budget),
        };
        Http2Connection::new(transport, state)
    }

    fn new(transport: Transport<P>, state: Connection) -> Http2Connection<P> {
        Http2Connection {
            transport,
            lingers: false,
            timer: None,
            waker: connection_waker(&state.wakes),
            ready: Vec::new(),
            settings: state.ctx.settings.clone(),
            wakes: Arc::clone(&state.wakes),
            state,
        }
    }

    /// Serves until the connection ends, or until it can move to the core that `elsewhere` names.
    /// That is asked after each turn, and may change the pipe.
    pub async fn run(
        &mut self,
        mut elsewhere: impl FnMut(&mut P, &Context<'_>) -> Option<CoreId>,
    ) -> Option<CoreId> {
        let mut stays_until = Tick(0);
        poll_fn(|cx| {
            if self.poll(cx).is_ready() {
                return Poll::Ready(None);
            }
            let core = self.transport.pipe.with_inner(|pipe| elsewhere(pipe, cx));
            if let Some(core) = core.filter(|_| stays_until <= self.state.now) {
                if self.state.may_move() {
                    return Poll::Ready(Some(core));
                }
                stays_until = self.state.now.plus_ms(MOVE_RETRY_MS);
            }
            Poll::Pending
        })
        .await
    }

    /// Leaves for the core that [`Self::run`] has named. `release` ends what the pipe waits for on
    /// this core.
    #[must_use]
    pub fn detach(self, to: CoreId, release: impl FnOnce(&mut P)) -> DetachedConnection<P> {
        self.transport.pipe.with_inner(release);
        self.wakes.forget_task();
        DetachedConnection { transport: self.transport, state: self.state.detach(to) }
    }

    /// One turn. Ready when the connection is over.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_new_waker = self.wakes.begin(cx.waker());
        self.state.now = self.state.ctx.port.now();
        self.transport.pipe.begin_turn(self.state.now);
        if self.turn().is_err() || self.keep_time(cx, is_new_waker).is_err() {
            return Poll::Ready(());
        }
        self.state.end_turn();
        if self.transport.pipe.is_turn_spent() {
            self.wakes.signal();
        }
        self.wakes.end();
        Poll::Pending
    }

    fn turn(&mut self) -> Result<(), Over> {
        for _ in 0..ROUNDS_MAX {
            self.wakes.take_connection();
            self.transport.pipe.begin_round(self.state.slots.len() > 0);
            self.receive()?;
            self.poll_streams();
            self.state.take_mail();
            self.stop();
            let has_written = self.state.write();
            if has_written || self.wakes.is_wanted() || self.state.has_mail() {
                continue;
            }
            if self.linger() {
                return Ok(());
            }
            if !self.drain()? {
                return Ok(());
            }
            if !self.state.has_output() && !self.wakes.is_wanted() {
                return Ok(());
            }
        }
        // More to do, but not now: the mark makes the end of this turn the start of the next.
        self.drain()?;
        self.wakes.signal();
        Ok(())
    }

    /// Lets the library read, write and tell of new streams.
    fn receive(&mut self) -> Result<(), Over> {
        let waker = self.waker.clone();
        let mut cx = Context::from_waker(&waker);
        if let ConnectionPhase::Handshake(handshake) = &mut self.transport.phase {
            match Pin::new(handshake).poll(&mut cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(_)) => return Err(Over),
                Poll::Ready(Ok(connection)) => {
                    self.transport.phase = ConnectionPhase::Open(Box::new(connection))
                }
            }
        }
        let ConnectionPhase::Open(connection) = &mut self.transport.phase else {
            return Ok(());
        };
        loop {
            match connection.poll_accept(&mut cx) {
                Poll::Ready(Some(Ok((request, send)))) => self.state.accept(request, send),
                // The client has closed, or broke the protocol: GOAWAY is written already.
                Poll::Ready(Some(Err(_)) | None) => return Err(Over),
                Poll::Pending => break,
            }
        }
        match self.transport.pipe.flood() {
            Some(flood) => self.flooded(flood, &mut cx),
            None => Ok(()),
        }
    }

    fn flooded(&mut self, flood: Flood, cx: &mut Context<'_>) -> Result<(), Over> {
        self.state.ctx.meters.floods.one();
        self.transport.pipe.go_away(flood);
        // One attempt: a client that floods is not waited for.
        let _ = self.transport.pipe.drain(cx);
        Err(Over)
    }

    fn poll_streams(&mut self) {
        loop {
            self.ready.clear();
            self.wakes.take_streams(&mut self.ready);
            if self.ready.is_empty() {
                return;
            }
            for index in std::mem::take(&mut self.ready) {
                self.poll_stream(index);
            }
        }
    }

    fn poll_stream(&mut self, index: usize) {
        let Some(slot) = self.state.slots.slot(index) else {
            return;
        };
        slot.wake.clear();
        let Some(stream) = slot.stream.as_mut() else {
            return;
        };
        if stream.listed == Listed::Window {
            stream.listed = Listed::No;
            self.state.list(index);
        }
        self.state.finish_errand(index);
        self.state.read(index);
        self.state.watch_reset(index);
    }

    fn stop(&mut self) {
        if self.state.stop()
            && let ConnectionPhase::Open(connection) = &mut self.transport.phase
        {
            connection.graceful_shutdown();
        }
    }

    /// Whether what was gathered leaves with the next turn, which follows after the node's: the
    /// node begins what was asked before the acknowledgement of a PING costs a system call, and
    /// its first answers leave in the same write. Once only, so that nothing waits for long.
    fn linger(&mut self) -> bool {
        let has_asked = self.state.take_asked();
        let few = (1..=LINGER_BYTES_MAX).contains(&self.transport.pipe.gathered());
        self.lingers = has_asked && few && !self.lingers;
        if self.lingers {
            self.wakes.signal();
        }
        self.lingers
    }

    /// Writes out. True if everything has left.
    fn drain(&mut self) -> Result<bool, Over> {
        match self.transport.pipe.drain(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(Ok(())) => {
                self.state.set_unsent(0);
                Ok(true)
            }
            Poll::Ready(Err(_)) => Err(Over),
            Poll::Pending => Ok(false),
        }
    }

    // --- time -----------------------------------------------------------------------------

    fn keep_time(&mut self, cx: &mut Context<'_>, is_new_waker: bool) -> Result<(), Over> {
        let now = self.state.now;
        if self.transport.pipe.take_heard() {
            self.transport.heard = now;
            self.transport.pinged = None;
        }
        let mut is_due = false;
        if let Some((at, sleep)) = &mut self.timer {
            // The timer holds the task's waker: asking it again and again would only cost.
            is_due = *at <= now;
            if !is_due && (is_new_waker || at.since(now) < TIMER_SLACK_NS) {
                is_due = sleep.as_mut().poll(cx).is_ready();
            }
        }
        if is_due {
            self.timer = None;
            self.keep_house()?;
        }
        let wake_at = self.wake_at();
        if self.timer.as_ref().is_none_or(|(at, _)| *at > wake_at) {
            let mut sleep = self.state.ctx.port.sleep_until(wake_at);
            if sleep.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
            self.timer = Some((wake_at, sleep));
        }
        Ok(())
    }

    /// When something has to be looked at next.
    fn wake_at(&self) -> Tick {
        if !self.transport.pipe.has_settings() {
            return self.transport.opened.plus_ms(self.settings.preface_timeout_ms);
        }
        if let Some(period_ms) = self.state.housekeeping_ms() {
            // All connections at the same moments: one wake-up of the core serves them together.
            return self.state.now.plus_ms(1).rounded_up_ms(period_ms);
        }
        match self.transport.pinged {
            Some(pinged) => pinged.plus_ms(self.settings.keepalive_timeout_ms),
            None => self.transport.heard.plus_ms(self.settings.keepalive_interval_ms),
        }
    }

    fn keep_house(&mut self) -> Result<(), Over> {
        let now = self.state.now;
        let preface_end = self.transport.opened.plus_ms(self.settings.preface_timeout_ms);
        if !self.transport.pipe.has_settings() && preface_end <= now {
            return Err(Over);
        }
        self.state.keep_house();
        self.adjust_window();
        // What was ended is written by the next turn, which follows at once.
        self.wakes.signal();
        match self.transport.pinged {
            Some(pinged) if pinged.plus_ms(self.settings.keepalive_timeout_ms) <= now => Err(Over),
            None if self.transport.heard.plus_ms(self.settings.keepalive_interval_ms) <= now => {
                self.ping();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Streams that are not read would use up the connection's window, and stop all its other
    /// calls. So the window grows by their backlog.
    fn adjust_window(&mut self) {
        if let Some(bytes) = self.transport.loan.resize(self.state.slots.backlog())
            && let ConnectionPhase::Open(connection) = &mut self.transport.phase
        {
            connection.set_target_window_size(CONNECTION_WINDOW_BYTES + bytes);
        }
    }

    fn ping(&mut self) {
        let ConnectionPhase::Open(connection) = &mut self.transport.phase else {
            return;
        };
        if self.transport.ping_pong.is_none() {
            self.transport.ping_pong = connection.ping_pong();
        }
        if let Some(ping_pong) = &mut self.transport.ping_pong {
            // The last pong, if it was not taken yet; any byte counts as a sign of life.
            let _ = ping_pong.poll_pong(&mut Context::from_waker(&self.waker));
            let _ = ping_pong.send_ping(Ping::opaque());
        }
        self.transport.pinged = Some(self.state.now);
    }
}
