//! Dials a member on a thread of its own: a name may take seconds to resolve, a dead address as
//! long to fail.

use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use rustls::ClientConnection;

use crate::base::limits::PEER_GREETING_MS;
use crate::config::{Tls, Url};
use crate::log;
use crate::node::Topology;
use crate::peers::Channel;
use crate::runtime::core::mailbox::{Arrival, Mailboxes, Serves};
use crate::runtime::net::listener::is_secure;
use crate::runtime::net::tls::{Peer, Secure, client, reason_of_io};

/// Time for one address of a member to answer.
const PEER_DIAL_MS: u64 = 2_000;
/// Pause before a member is dialed again: the first one, and the longest.
const PEER_REDIAL_MS: (u64, u64) = (50, 1_000);

/// A member, where it is reached, and how.
pub(super) struct Address {
    pub(super) member: u64,
    pub(super) urls: Vec<Url>,
    pub(super) tls: Option<Tls>,
    pub(super) data_dir: PathBuf,
}

/// Makes connections to a member.
pub(super) struct Dialer {
    pub(super) address: Address,
    pub(super) mailboxes: Arc<Mailboxes>,
    /// Gone with the member: then nobody dials it any more.
    pub(super) member: Weak<()>,
}

impl Dialer {
    /// Starts the thread. It makes each connection that it is asked for, however long that takes.
    pub(super) fn start(self) -> io::Result<Sender<Channel>> {
        let (ask, asked) = mpsc::channel();
        let name = "ringbolt-dial".to_owned();
        thread::Builder::new().name(name).spawn(move || self.run(&asked))?;
        Ok(ask)
    }

    fn run(&self, asked: &Receiver<Channel>) {
        let mut known = String::new();
        while let Ok(channel) = asked.recv() {
            let (least_ms, most_ms) = PEER_REDIAL_MS;
            let mut pause_ms = least_ms;
            let (stream, secure) = loop {
                match self.address.dial() {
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
                thread::sleep(Duration::from_millis(pause_ms));
                if self.member.strong_count() == 0 {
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

impl Address {
    /// Tries all addresses.
    pub(super) fn dial(&self) -> Result<(TcpStream, Option<Box<Secure>>), String> {
        let mut faults = Vec::new();
        for url in &self.urls {
            let failed = |why: String| format!("{}: {why}", url.as_str());
            let addresses = match (url.host(), url.port()).to_socket_addrs() {
                Ok(addresses) => addresses,
                Err(error) => {
                    faults.push(failed(error.to_string()));
                    continue;
                }
            };
            for address in addresses {
                let wait = Duration::from_millis(PEER_DIAL_MS);
                let stream = TcpStream::connect_timeout(&address, wait);
                let connection = stream.map_err(|error| error.to_string());
                match connection.and_then(|stream| self.greet(url, stream)) {
                    Ok(connection) => return Ok(connection),
                    Err(why) => faults.push(failed(why)),
                }
            }
        }
        Err(faults.join("; "))
    }

    /// Makes a connection ready for the executor, with TLS if the URL asks for it.
    fn greet(
        &self,
        url: &Url,
        mut stream: TcpStream,
    ) -> Result<(TcpStream, Option<Box<Secure>>), String> {
        let plain = |error: io::Error| error.to_string();
        stream.set_nodelay(true).map_err(plain)?;
        let mut secure = None;
        if is_secure(url) {
            let tls =
                self.tls.as_ref().ok_or("--peer-cert-file and --peer-key-file are missing")?;
            let name = client::server_name(&format!("{}:{}", url.host(), url.port()));
            let config = client::for_peers(tls, &self.data_dir)?;
            let tls = ClientConnection::new(config, name.map_err(plain)?);
            let mut tls = tls.map_err(|error| error.to_string())?;
            let wait = Some(Duration::from_millis(PEER_GREETING_MS));
            stream.set_read_timeout(wait).and(stream.set_write_timeout(wait)).map_err(plain)?;
            while tls.is_handshaking() || tls.wants_write() {
                tls.complete_io(&mut stream).map_err(|error| reason_of_io(&error, Peer::Server))?;
            }
            secure = Some(Box::new(Secure { tls: tls.into(), common_name: None }));
        }
        stream.set_nonblocking(true).map_err(plain)?;
        Ok((stream, secure))
    }
}
