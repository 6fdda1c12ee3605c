//! A new connection on the core that serves it: which protocol it speaks, and who goes on.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncReadExt;

use crate::base::CoreId;
use crate::base::limits::{PREFACE_TIMEOUT_MS, TLS_READ_BYTES};
use crate::frontend::Pings;
use crate::frontend::conn;
use crate::frontend::http;
use crate::frontend::http_call::HttpHandler;
use crate::frontend::port::FrontendContext;
use crate::frontend::sniff::{PREFACE, Protocol, sniff};
use crate::runtime::auth::logins::{ClientNetwork, Peers};
use crate::runtime::core::mailbox::{Arrival, Serves};
use crate::runtime::core::reactor;
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::{Scratch, Session};
use crate::runtime::peers::Links;

/// Bounds of a connection's first moments.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct ConnectionLimits {
    /// Time until the protocol is known.
    pub(in crate::runtime) first_bytes_ms: u64,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits { first_bytes_ms: PREFACE_TIMEOUT_MS }
    }
}

/// Who answers plain HTTP, by listener.
#[derive(Clone)]
pub(in crate::runtime) struct Sites {
    pub(in crate::runtime) clients: Rc<dyn HttpHandler>,
    /// The same, for those who call with TLS.
    pub(in crate::runtime) secure_clients: Rc<dyn HttpHandler>,
    pub(in crate::runtime) metrics: Rc<dyn HttpHandler>,
    pub(in crate::runtime) peers: Rc<dyn HttpHandler>,
}

impl Sites {
    fn of(&self, serves: Serves, is_secure: bool) -> Option<Rc<dyn HttpHandler>> {
        let site = match (serves, is_secure) {
            (Serves::Grpc | Serves::Dialed(..), _) => return None,
            (Serves::Metrics, _) => &self.metrics,
            (Serves::Peers, _) => &self.peers,
            (_, true) => &self.secure_clients,
            (_, false) => &self.clients,
        };
        Some(Rc::clone(site))
    }
}

/// Takes this core's connections in.
pub(in crate::runtime) struct ConnectionServer {
    core: CoreId,
    frontend: Rc<FrontendContext>,
    loads: Arc<Vec<AtomicU32>>,
    limits: ConnectionLimits,
    sites: Sites,
    /// Connections to other members, on the core that has them.
    links: Option<Rc<Links>>,
    /// Slots that are free below the highest ever used.
    free: Rc<RefCell<Vec<u32>>>,
    used: RefCell<u32>,
    peers: Peers,
    scratch: Scratch,
}

impl ConnectionServer {
    pub(in crate::runtime) fn new(
        core: CoreId,
        frontend: &Rc<FrontendContext>,
        loads: &Arc<Vec<AtomicU32>>,
        limits: ConnectionLimits,
        sites: Sites,
        (peers, links): (Peers, Option<Rc<Links>>),
    ) -> ConnectionServer {
        ConnectionServer {
            core,
            frontend: Rc::clone(frontend),
            loads: Arc::clone(loads),
            limits,
            sites,
            links,
            free: Rc::default(),
            used: RefCell::new(0),
            peers,
            scratch: Rc::new(RefCell::new(vec![0; TLS_READ_BYTES].into_boxed_slice())),
        }
    }

    /// Serves a connection until it ends.
    pub(in crate::runtime) fn take(&self, arrival: Arrival) {
        let Arrival { stream, serves, secure } = arrival;
        let links = self.links.as_ref().filter(|_| serves == Serves::Peers).cloned();
        let peer = (ClientNetwork::of(&stream), stream.peer_addr().ok());
        let http = self.sites.of(serves, secure.is_some());
        let pings = match secure.is_some() && serves != Serves::Grpc {
            true => Pings::Unlimited,
            false => Pings::Limited,
        };
        let (common_name, session) = match secure {
            Some(secure) => (secure.common_name, Some(Session::new(secure.tls, &self.scratch))),
            None => (None, None),
        };
        let client = conn::ClientInfo { common_name, pings };
        let pipe = SocketPipe::new(stream, session);
        let slot = self.free.borrow_mut().pop().unwrap_or_else(|| {
            let mut used = self.used.borrow_mut();
            *used += 1;
            *used - 1
        });
        self.peers.borrow_mut().insert(slot, peer);
        let frontend = Rc::clone(&self.frontend);
        let (free, loads) = (Rc::clone(&self.free), Arc::clone(&self.loads));
        let (core, limits) = (usize::from(self.core.0), self.limits);
        reactor::spawn(async move {
            serve(pipe, (frontend, links), slot, serves, limits, client, http).await;
            free.borrow_mut().push(slot);
            // Only connections of clients are counted.
            if serves != Serves::Peers {
                loads[core].fetch_sub(1, Ordering::Relaxed);
            }
        })
        .detach();
    }
}

async fn serve(
    mut pipe: SocketPipe,
    (frontend, links): (Rc<FrontendContext>, Option<Rc<Links>>),
    slot: u32,
    serves: Serves,
    limits: ConnectionLimits,
    client: conn::ClientInfo,
    http: Option<Rc<dyn HttpHandler>>,
) {
    let told = reactor::within(limits.first_bytes_ms, tell(&mut pipe)).await;
    let Some(Some((protocol, first))) = told else { return };
    pipe.unread(first);
    match (protocol, http) {
        (Protocol::Member, _) => {
            if let Some(links) = links {
                links.accept(pipe).await;
            }
        }
        (Protocol::Http2, http) if serves.speaks_http2() => {
            conn::serve(pipe, frontend, slot, client, http).await;
        }
        // A port for probes and metrics speaks HTTP/1 only, one for gRPC none of it.
        (Protocol::Http2, _) | (Protocol::Http1, None) => {}
        (Protocol::Http1, Some(site)) => http::conn::serve(pipe, frontend, slot, site).await,
    }
}

/// Reads until the protocol is known. `None`: the client is gone.
async fn tell(pipe: &mut SocketPipe) -> Option<(Protocol, Bytes)> {
    let mut first = BytesMut::new();
    loop {
        if let Some(protocol) = sniff(&first) {
            return Some((protocol, first.freeze()));
        }
        let mut more = [0; PREFACE.len()];
        let free = PREFACE.len() - first.len();
        let read = pipe.read(&mut more[..free]).await.ok().filter(|read| *read > 0)?;
        first.extend_from_slice(&more[..read]);
    }
}
