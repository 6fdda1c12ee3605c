//! A connection on the core that serves it: which protocol it speaks, and
//! when it moves to another core.

use std::rc::Rc;
use std::sync::Arc;
use std::task::Context;

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncReadExt;

use crate::base::CoreId;
use crate::base::limits::PREFACE_TIMEOUT_MS;
use crate::frontend::Pings;
use crate::frontend::grpc::task::{ClientInfo, Http2Connection};
use crate::frontend::http;
use crate::frontend::http_call::HttpHandler;
use crate::frontend::port::FrontendContext;
use crate::frontend::sniff::{PREFACE, Protocol, sniff};
use crate::node::placement::ConnectionKind;
use crate::runtime::auth::logins::Peers;
use crate::runtime::core::event_loop::{ConnectionSink, EventLoop};
use crate::runtime::core::mailbox::{Arrival, ConnectionFacts, MovingConnection, Serves};
use crate::runtime::core::placement::{FreeSlot, PlacedConnection};
use crate::runtime::core::reactor;
use crate::runtime::net::client_pipe::ClientPipe;
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::Session;
use crate::runtime::peers::Links;

/// Handlers of plain HTTP, by listener.
#[derive(Clone)]
pub(in crate::runtime) struct Sites {
    pub(in crate::runtime) clients: Rc<dyn HttpHandler>,
    /// The same, for clients with TLS.
    pub(in crate::runtime) secure_clients: Rc<dyn HttpHandler>,
    pub(in crate::runtime) metrics: Rc<dyn HttpHandler>,
    pub(in crate::runtime) peers: Rc<dyn HttpHandler>,
}

impl Sites {
    fn of(&self, facts: &ConnectionFacts) -> Option<Rc<dyn HttpHandler>> {
        let site = match (facts.serves, facts.is_secure) {
            (Serves::Grpc | Serves::Dialed(..), _) => return None,
            (Serves::Metrics, _) => &self.metrics,
            (Serves::Peers, _) => &self.peers,
            (_, true) => &self.secure_clients,
            (_, false) => &self.clients,
        };
        Some(Rc::clone(site))
    }
}

/// Serves this core's connections.
pub(in crate::runtime) struct ConnectionServer {
    pub(in crate::runtime) core: CoreId,
    pub(in crate::runtime) event_loop: Rc<EventLoop>,
    pub(in crate::runtime) frontend: Rc<FrontendContext>,
    pub(in crate::runtime) sites: Sites,
    /// Connections to other members, on the core that has them.
    pub(in crate::runtime) links: Option<Rc<Links>>,
    pub(in crate::runtime) addresses: Peers,
}

impl ConnectionSink for Rc<ConnectionServer> {
    fn arrived(&self, arrival: Arrival) {
        if let (Serves::Dialed(member, channel), Some(links)) = (arrival.serves, &self.links) {
            return links.dialed(member, channel, arrival);
        }
        let Arrival { stream, serves, secure } = arrival;
        let FreeSlot { slot, next_call } = self.event_loop.placement().take_slot();
        self.frontend.close(slot, next_call);
        let (address, is_secure) = (stream.peer_addr().ok(), secure.is_some());
        self.addresses.borrow_mut().insert(slot, address);
        let facts = ConnectionFacts { slot, home: self.core, serves, is_secure, address };
        let pings = match is_secure && serves != Serves::Grpc {
            true => Pings::Unlimited,
            false => Pings::Limited,
        };
        let (common_name, session) = match secure {
            Some(secure) => (secure.common_name, Some(Session::new(secure.tls))),
            None => (None, None),
        };
        let (pipe, client) = (SocketPipe::new(stream, session), ClientInfo { common_name, pings });
        reactor::spawn(Rc::clone(self).serve(facts, pipe, client)).detach();
    }

    fn moved_in(&self, MovingConnection { facts, placed, connection }: MovingConnection) {
        self.addresses.borrow_mut().insert(facts.slot, facts.address);
        let connection = connection.attach(Rc::clone(&self.frontend), self.sites.of(&facts));
        reactor::spawn(Rc::clone(self).serve_http2(facts, placed, connection)).detach();
    }
}

impl ConnectionServer {
    async fn serve(
        self: Rc<Self>,
        facts: ConnectionFacts,
        mut pipe: SocketPipe,
        client: ClientInfo,
    ) {
        let told = reactor::within(PREFACE_TIMEOUT_MS, tell(&mut pipe)).await;
        let Some(Some((protocol, first))) = told else { return self.ended(&facts) };
        pipe.unread(first);
        let (frontend, slot) = (Rc::clone(&self.frontend), facts.slot);
        match (protocol, self.sites.of(&facts)) {
            (Protocol::Member, _) => {
                if let Some(links) = self.links.as_ref().filter(|_| facts.serves == Serves::Peers) {
                    links.accept(pipe, facts.address).await;
                }
            }
            (Protocol::Http2, http) if facts.serves.speaks_http2() => {
                let pipe = ClientPipe::new(pipe);
                let connection = Http2Connection::open(pipe, frontend, slot, client, http);
                let kind =
                    if facts.is_secure { ConnectionKind::Secure } else { ConnectionKind::Plain };
                let placed = PlacedConnection::new(kind, facts.home);
                return self.serve_http2(facts, placed, connection).await;
            }
            // A port for probes and metrics speaks HTTP/1 only, one for gRPC none of it.
            (Protocol::Http2, _) | (Protocol::Http1, None) => {}
            (Protocol::Http1, Some(site)) => http::conn::serve(pipe, frontend, slot, site).await,
        }
        self.ended(&facts);
    }

    /// Serves a connection until it ends or moves on.
    async fn serve_http2(
        self: Rc<Self>,
        facts: ConnectionFacts,
        placed: PlacedConnection,
        mut connection: Http2Connection<ClientPipe>,
    ) {
        let placement = self.event_loop.placement();
        let elsewhere = |pipe: &mut ClientPipe, cx: &Context<'_>| {
            if placement.review(&placed, self.core, pipe.bytes()) {
                self.move_tls(pipe, placed.place().tls_core, cx);
            }
            Some(placed.place().core).filter(|core| *core != self.core && !pipe.is_offloaded())
        };
        let charge = |turn_ns| placement.charge(&placed, self.core, turn_ns);
        if let Some(core) = reactor::in_turns(connection.run(elsewhere), charge).await {
            let connection = connection.detach(core, ClientPipe::release);
            self.event_loop.move_out(core, MovingConnection { facts, placed, connection });
        } else {
            drop(connection);
            self.ended(&facts);
        }
    }

    /// Begins the offload of a connection's TLS to a core, or ends it.
    fn move_tls(&self, pipe: &mut ClientPipe, to: Option<CoreId>, cx: &Context<'_>) {
        let Some(core) = to else { return pipe.recall() };
        if pipe.is_offloaded() {
            return;
        }
        let task = pipe.offload();
        let mailboxes = Arc::clone(&self.event_loop.mailboxes);
        self.event_loop.mailboxes.spawn_on(core, move || {
            reactor::in_turns(task.run(), move |turn_ns| mailboxes.placement.count(core, turn_ns))
        });
        self.frontend.meters.tls_offloads.one();
        cx.waker().wake_by_ref();
    }

    fn ended(&self, facts: &ConnectionFacts) {
        let (placement, slot) = (self.event_loop.placement(), facts.slot);
        placement.free_slot(FreeSlot { slot, next_call: self.frontend.next_call(slot) });
        // Only connections of clients are counted.
        if facts.serves != Serves::Peers {
            placement.close(facts.home);
        }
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
