//! One connection as the engine keeps it: where it leads, and when to try again.

use std::collections::VecDeque;
use std::mem;

use crate::base::Tick;
use crate::base::secret::Secret;
use crate::bench::client_poller::ServerAddress;
use crate::client::endpoint::Endpoint;
use crate::wire::client::{ClientHttp2, FlowWindows};

const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 5_000;
/// A connection that has not brought the server's settings by then is given up.
const CONNECT_MS: u64 = 5_000;
/// A silent server is left for another after this time, as by kube-apiserver's keepalive.
const SILENT_MS: u64 = 40_000;

/// The places in `--endpoints` of a connection's servers, in the order in which it tries them.
pub type LinkRoute = Vec<usize>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// To be connected from then on.
    Down(Tick),
    /// Under way since then.
    Connecting(Tick),
    /// Takes calls.
    Ready,
}

/// A connection's endpoint and its state.
#[derive(Debug)]
pub struct BenchLink {
    pub(super) endpoint: Endpoint,
    pub(super) address: ServerAddress,
    pub(super) connection: ClientHttp2,
    pub(super) state: LinkState,
    /// It worked once: what fails later is reported, not fatal.
    pub(super) was_ready: bool,
    /// When the server last sent something.
    pub(super) heard: Tick,
    /// The servers to try when this one is lost.
    others: VecDeque<(Endpoint, ServerAddress)>,
    token: Option<Secret>,
    backoff_ms: u64,
}

impl BenchLink {
    pub(super) fn new(endpoint: &Endpoint, address: ServerAddress) -> BenchLink {
        BenchLink {
            endpoint: endpoint.clone(),
            address,
            connection: ClientHttp2::new(endpoint.authority(), FlowWindows::default()),
            state: LinkState::Down(Tick(0)),
            was_ready: false,
            heard: Tick(0),
            others: VecDeque::new(),
            token: None,
            backoff_ms: BACKOFF_MS_MIN,
        }
    }

    /// A connection to the first server of a route.
    pub fn along(
        route: &[usize],
        endpoints: &[Endpoint],
        addresses: &[ServerAddress],
    ) -> BenchLink {
        let others = route[1..].iter().map(|at| (endpoints[*at].clone(), addresses[*at].clone()));
        let first = BenchLink::new(&endpoints[route[0]], addresses[route[0]].clone());
        BenchLink { others: others.collect(), ..first }
    }

    /// The next attempt goes to another server, if there is one.
    pub(super) fn move_on(&mut self) {
        if let Some((endpoint, address)) = self.others.pop_front() {
            let endpoint = mem::replace(&mut self.endpoint, endpoint);
            self.others.push_back((endpoint, mem::replace(&mut self.address, address)));
        }
    }

    /// Whether calls have waited in silence for so long that another server is the better choice.
    pub(super) fn is_silent(&self, now: Tick) -> bool {
        let is_waiting = self.is_ready() && self.connection.open_streams() > 0;
        is_waiting && !self.others.is_empty() && now >= self.heard.plus_ms(SILENT_MS)
    }

    /// All calls from now on carry this token, on later connections too.
    pub(super) fn set_token(&mut self, token: Option<Secret>) {
        self.token.clone_from(&token);
        self.connection.set_token(token);
    }

    pub(super) fn is_ready(&self) -> bool {
        self.state == LinkState::Ready
    }

    pub(super) fn connecting(&mut self, now: Tick) {
        self.connection = ClientHttp2::new(self.endpoint.authority(), FlowWindows::default());
        self.connection.set_token(self.token.clone());
        self.state = LinkState::Connecting(now);
    }

    pub(super) fn ready(&mut self) {
        self.state = LinkState::Ready;
        self.was_ready = true;
        self.backoff_ms = BACKOFF_MS_MIN;
    }

    pub(super) fn down(&mut self, now: Tick) {
        self.state = LinkState::Down(now.plus_ms(self.backoff_ms));
        self.backoff_ms = (self.backoff_ms * 2).min(BACKOFF_MS_MAX);
    }

    pub(super) fn is_overdue(&self, now: Tick) -> bool {
        matches!(self.state, LinkState::Connecting(since) if now >= since.plus_ms(CONNECT_MS))
    }

    /// When something has to be done about it.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        match self.state {
            LinkState::Down(at) => Some(at),
            LinkState::Connecting(since) => Some(since.plus_ms(CONNECT_MS)),
            LinkState::Ready => None,
        }
    }
}
