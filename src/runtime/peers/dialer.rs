//! Dials a member on a thread of its own: a name may take seconds to resolve, a dead address as
//! long to fail.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use socket2::{SockAddr, Socket, Type};

use crate::base::MemberId;
use crate::base::limits::PEER_GREETING_MS;
use crate::config::{Config, Tls, Url};
use crate::log;
use crate::node::Topology;
use crate::peers::Channel;
use crate::runtime::core::mailbox::{Arrival, Mailboxes, Serves};
use crate::runtime::net::listener::is_secure;
use crate::runtime::net::tls::{Secure, TlsSide, client, reason_of_io};

/// Time for one address of a member to answer.
const PEER_DIAL_MS: u64 = 2_000;
/// Pause before a member is dialed again: the first one, and the longest.
const PEER_REDIAL_MS: (u64, u64) = (50, 1_000);

/// A connection, or why there is none.
type DialResult = Result<(TcpStream, Option<Box<Secure>>), String>;

/// A member, where it is reached, and how.
pub(super) struct PeerAddress {
    pub(super) member: MemberId,
    pub(super) urls: Vec<Url>,
    pub(super) tls: Result<Tls, String>,
    pub(super) data_dir: PathBuf,
    /// Where connections come from; none: the kernel chooses.
    pub(super) local: Option<IpAddr>,
}

/// The address that this member dials from, if the gate `SetMemberLocalAddr` asks for one.
pub(super) fn local_address(config: &Config) -> Option<IpAddr> {
    let urls = config.group.advertise_peer.iter().filter(|url| !url.is_unix());
    urls.filter_map(|url| url.host().parse::<IpAddr>().ok())
        .find(|address| !address.is_loopback() && !address.is_unspecified())
        .filter(|_| config.gates.is_on("SetMemberLocalAddr"))
}

/// Makes connections to a member.
pub(super) struct Dialer {
    pub(super) address: PeerAddress,
    pub(super) mailboxes: Arc<Mailboxes>,
    /// What the member's URLs have last resolved to. Gone with the member: then dialing stops.
    pub(super) resolved: Weak<Mutex<Vec<SocketAddr>>>,
}

impl Dialer {
    /// Starts the thread. It makes each connection that it is asked for, however long that takes.
    /// Unparking it ends its pause between two attempts.
    pub(super) fn start(self) -> io::Result<(Sender<Channel>, Thread)> {
        let (ask, asked) = mpsc::channel();
        let name = "ringbolt-dial".to_owned();
        let started = thread::Builder::new().name(name).spawn(move || self.run(&asked))?;
        Ok((ask, started.thread().clone()))
    }

    fn run(&self, asked: &Receiver<Channel>) {
        let mut known = String::new();
        while let Ok(channel) = asked.recv() {
            let (least_ms, most_ms) = PEER_REDIAL_MS;
            let mut pause_ms = least_ms;
            let (stream, secure) = loop {
                let mut resolved = Vec::new();
                let dialed = self.address.dial_noting(&mut resolved);
                if let Some(shared) = self.resolved.upgrade() {
                    *shared.lock().expect("no panic") = resolved;
                }
                match dialed {
                    Ok(connection) => break connection,
                    // Said once, and again when it changes.
                    Err(why) if why != known => {
                        log!(Warn, "cannot reach a member; trying on",
                             "remote-peer-id" => format!("{:x}", self.address.member),
                             "error" => why.as_str());
                        known = why;
                    }
                    Err(_) => {}
                }
                thread::park_timeout(Duration::from_millis(pause_ms));
                if self.resolved.strong_count() == 0 {
                    return;
                }
                pause_ms = (2 * pause_ms).min(most_ms);
            };
            known.clear();
            let serves = Serves::Dialed(self.address.member, channel);
            self.mailboxes.arrive(Topology::ORDERER, Arrival { stream, serves, secure });
        }
    }
}

impl PeerAddress {
    /// Tries all addresses.
    pub(super) fn dial(&self) -> DialResult {
        self.dial_noting(&mut Vec::new())
    }

    fn dial_noting(&self, resolved: &mut Vec<SocketAddr>) -> DialResult {
        let mut faults = Vec::new();
        for url in &self.urls {
            let failed = |why: String| format!("{}: {why}", url.as_str());
            let addresses = match resolve(url) {
                Ok(addresses) => addresses,
                Err(error) => {
                    faults.push(failed(error.to_string()));
                    continue;
                }
            };
            resolved.extend(addresses.iter().filter_map(SockAddr::as_socket));
            for address in addresses {
                match self.connect(&address).and_then(|stream| self.greet(url, stream)) {
                    Ok(connection) => return Ok(connection),
                    Err(why) => faults.push(failed(why)),
                }
            }
        }
        Err(faults.join("; "))
    }

    fn connect(&self, address: &SockAddr) -> Result<TcpStream, String> {
        let plain = |error: io::Error| error.to_string();
        let socket = Socket::new(address.domain(), Type::STREAM, None).map_err(plain)?;
        if let Some(remote) = address.as_socket() {
            socket.set_tcp_nodelay(true).map_err(plain)?;
            if let Some(local) = self.local.filter(|local| local.is_ipv4() == remote.is_ipv4()) {
                socket.bind(&SocketAddr::new(local, 0).into()).map_err(|error| {
                    format!(
                        "cannot dial from {local}: {error}; name a local address in \
                         --initial-advertise-peer-urls, or turn SetMemberLocalAddr off in \
                         --feature-gates"
                    )
                })?;
            }
        }
        socket.connect_timeout(address, Duration::from_millis(PEER_DIAL_MS)).map_err(plain)?;
        // From here on the kind of stream does not matter.
        Ok(socket.into())
    }

    /// Makes a connection ready for the executor, with TLS if the URL asks for it.
    fn greet(&self, url: &Url, mut stream: TcpStream) -> DialResult {
        let plain = |error: io::Error| error.to_string();
        let mut secure = None;
        if is_secure(url) {
            let config = client::for_peers(self.tls.as_ref()?, &self.data_dir)?;
            let tls = ClientConnection::new(config, server_name(url).map_err(plain)?);
            let mut tls = tls.map_err(|error| error.to_string())?;
            let wait = Some(Duration::from_millis(PEER_GREETING_MS));
            stream.set_read_timeout(wait).and(stream.set_write_timeout(wait)).map_err(plain)?;
            while tls.is_handshaking() || tls.wants_write() {
                tls.complete_io(&mut stream)
                    .map_err(|error| reason_of_io(&error, TlsSide::Member))?;
            }
            secure = Some(Box::new(Secure { tls: tls.into(), common_name: None }));
        }
        stream.set_nonblocking(true).map_err(plain)?;
        Ok((stream, secure))
    }
}

fn resolve(url: &Url) -> io::Result<Vec<SockAddr>> {
    if url.is_unix() {
        return Ok(vec![SockAddr::unix(url.host())?]);
    }
    // The percent sign before the zone of an IPv6 address is escaped in a URL.
    let host = url.host().replace("%25", "%");
    Ok((host, url.port()).to_socket_addrs()?.map(SockAddr::from).collect())
}

/// What the certificate of the member at a URL must name. A socket's path stands for localhost.
fn server_name(url: &Url) -> io::Result<ServerName<'static>> {
    let host = url.host();
    if url.is_unix() {
        return client::server_name(if host.contains('/') { "localhost" } else { host });
    }
    let host = host.split_once('%').map_or(host, |(address, _zone)| address);
    client::server_name(&format!("{host}:{}", url.port()))
}
