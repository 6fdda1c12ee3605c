//! Sockets that clients connect to: what a URL is bound to, and what may be asked there.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, Protocol, TcpKeepalive, Type};

use crate::config::{Scheme, Url};
use crate::runtime::core::mailbox::Serves;

/// The kernel takes the value of `net.core.somaxconn` where it is less.
const BACKLOG_MAX: i32 = i32::MAX;
/// Silence of a client after which the kernel asks whether it is still there.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Time between two such questions. After nine without an answer the connection ends.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

enum ListenSocket {
    Tcp(TcpListener),
    /// Its file goes when the socket does.
    Unix(UnixListener, PathBuf),
}

/// One bound socket. URLs that differ in `http` and `https` alone share it.
pub(in crate::runtime) struct Listener {
    socket: ListenSocket,
    pub(in crate::runtime) serves: Serves,
    pub(in crate::runtime) urls: Vec<Url>,
}

/// A URL that is served, for the log.
#[derive(Debug)]
pub(in crate::runtime) struct BoundUrl {
    pub(in crate::runtime) serves: Serves,
    pub(in crate::runtime) url: Url,
    /// The socket's host and port, or its path. For port 0 the kernel has chosen one.
    pub(in crate::runtime) address: String,
}

/// Whether a URL asks for TLS.
pub(in crate::runtime) fn is_secure(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Https | Scheme::Unixs)
}

/// Binds the sockets of all URLs that a flag names. With `shares_ports` another process that does
/// the same may bind them as well.
pub(in crate::runtime) fn open(
    flag: &str,
    urls: &[Url],
    serves: Serves,
    shares_ports: bool,
) -> Result<Vec<Listener>, String> {
    let mut opened: Vec<Listener> = Vec::new();
    for url in urls {
        // Port 0 is another one each time.
        let is_same = |other: &Url| other.is_same_socket(url) && (url.is_unix() || url.port() != 0);
        if let Some(listener) = opened.iter_mut().find(|listener| is_same(&listener.urls[0])) {
            listener.urls.push(url.clone());
            continue;
        }
        let bound = if url.is_unix() { bind_unix(url) } else { bind(url, urls, shares_ports) };
        let socket = bound.map_err(|error| {
            let remedy = remedy(&error);
            format!("cannot listen on {}: {error}: {remedy} in --{flag}", url.as_str())
        })?;
        opened.push(Listener { socket, serves, urls: vec![url.clone()] });
    }
    Ok(opened)
}

/// What to do about a socket that cannot be bound, up to the flag's name.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that serves there, or name another",
        io::ErrorKind::AddrNotAvailable => "this machine has no such address; name one of its own",
        io::ErrorKind::PermissionDenied => {
            "a port below 1024 takes CAP_NET_BIND_SERVICE, a socket's folder must be writable; \
             grant that, or name another"
        }
        _ => "name a place of this machine",
    }
}

fn bind_unix(url: &Url) -> io::Result<ListenSocket> {
    let path = PathBuf::from(url.host());
    remove_socket(&path)?;
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    Ok(ListenSocket::Unix(listener, path))
}

/// Binds a URL's address as a listener in Go does: all addresses of the machine are those of both
/// families. `all` are the flag's URLs: where they name IPv6 addresses one by one, these have
/// sockets of their own.
fn bind(url: &Url, all: &[Url], shares_ports: bool) -> io::Result<ListenSocket> {
    let found = (url.host(), url.port()).to_socket_addrs()?;
    let address = preferred(found).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let is_taken = |other: &Url| {
        let host = other.host().parse::<Ipv6Addr>();
        other.port() == url.port() && host.is_ok_and(|host| !host.is_unspecified())
    };
    if address.ip().is_unspecified() && !all.iter().any(is_taken) {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        match listen(both, shares_ports) {
            // A kernel without IPv6.
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
            bound => return bound,
        }
    }
    listen(address, shares_ports)
}

/// Of the addresses of a name the one that is bound: the first of IPv4, if there is any.
fn preferred(found: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    // The least by `false < true`; of equal ones the first.
    found.min_by_key(|address| !address.is_ipv4())
}

fn listen(address: SocketAddr, shares_ports: bool) -> io::Result<ListenSocket> {
    let domain = Domain::for_address(address);
    let socket = socket2::Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // A restart follows at once, though connections of the process before it are still ending.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shares_ports)?;
    // Connections have these from the socket that they come to.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE);
    socket.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE_INTERVAL).with_retries(9))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG_MAX)?;
    Ok(ListenSocket::Tcp(socket.into()))
}

/// Removes the socket that an earlier process left. Any other kind of file stays.
fn remove_socket(path: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => std::fs::remove_file(path),
        _ => Ok(()),
    }
}

impl Listener {
    /// Takes the next connection, and says where it comes from.
    pub(in crate::runtime) fn accept(&self) -> io::Result<(TcpStream, String)> {
        let (stream, from) = match &self.socket {
            ListenSocket::Tcp(listener) => {
                let (stream, from) = listener.accept()?;
                // Without it, a small answer waits for the acknowledgement of the one before. One
                // that fails is gone, which the next read will say.
                let _ = stream.set_nodelay(true);
                (stream, SocketAddr::new(from.ip().to_canonical(), from.port()).to_string())
            }
            // From here on the kind of stream does not matter.
            ListenSocket::Unix(listener, _) => {
                (TcpStream::from(OwnedFd::from(listener.accept()?.0)), "@".to_owned())
            }
        };
        stream.set_nonblocking(true)?;
        Ok((stream, from))
    }

    /// Its URLs, with the address that they are bound to.
    pub(in crate::runtime) fn bound(&self) -> impl Iterator<Item = BoundUrl> {
        let address = match &self.socket {
            ListenSocket::Tcp(socket) => socket.local_addr().map(|address| address.to_string()),
            ListenSocket::Unix(_, path) => Ok(path.display().to_string()),
        };
        let (serves, address) = (self.serves, address.unwrap_or_default());
        self.urls.iter().map(move |url| BoundUrl {
            serves,
            url: url.clone(),
            address: address.clone(),
        })
    }

    /// Whether some URL is served in the clear.
    pub(in crate::runtime) fn is_plain(&self) -> bool {
        self.urls.iter().any(|url| !is_secure(url))
    }

    /// Whether some URL is served with TLS.
    pub(in crate::runtime) fn is_secure(&self) -> bool {
        self.urls.iter().any(is_secure)
    }
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        match &self.socket {
            ListenSocket::Tcp(listener) => listener.as_raw_fd(),
            ListenSocket::Unix(listener, _) => listener.as_raw_fd(),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let ListenSocket::Unix(_, path) = &self.socket {
            // It may have been removed already.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use socket2::SockRef;

    use super::*;

    /// The socket of a URL, and its port.
    fn opened(url: &str, shares_ports: bool) -> Result<(Listener, u16), String> {
        let urls = Url::parse_list(url).expect("URLs");
        let mut opened = open("listen-client-urls", &urls, Serves::Clients, shares_ports)?;
        let listener = opened.pop().expect("a socket");
        let ListenSocket::Tcp(socket) = &listener.socket else { unreachable!("no Unix socket") };
        let port = socket.local_addr().expect("an address").port();
        Ok((listener, port))
    }

    #[test]
    fn of_a_names_addresses_the_one_of_ipv4_is_bound() {
        let addresses = ["[::1]:1", "127.0.0.1:1", "127.0.0.2:1"].map(|text| text.parse());
        let addresses = addresses.map(|address| address.expect("an address"));
        assert_eq!(preferred(addresses.into_iter()), Some(addresses[1]));
        assert_eq!(preferred(addresses.into_iter().take(1)), Some(addresses[0]));
        assert_eq!(preferred([].into_iter()), None);
    }

    #[test]
    fn all_addresses_are_those_of_both_families() {
        for host in ["0.0.0.0", "[::]"] {
            let (_entrance, port) = opened(&format!("http://{host}:0"), false).expect("a socket");
            TcpStream::connect(("127.0.0.1", port)).expect("IPv4 is served");
            if TcpListener::bind("[::1]:0").is_ok() {
                TcpStream::connect(("::1", port)).expect("IPv6 is served");
            }
        }
    }

    #[test]
    fn addresses_that_are_named_one_by_one_have_their_own_sockets() {
        if TcpListener::bind("[::1]:0").is_err() {
            return crate::sim::not_checked("there is no IPv6");
        }
        let port = opened("http://127.0.0.1:0", false).expect("a free port").1;
        let urls = format!("http://0.0.0.0:{port},http://[::1]:{port}");
        let urls = Url::parse_list(&urls).expect("URLs");
        let opened = open("listen-client-urls", &urls, Serves::Clients, false);
        assert_eq!(opened.expect("two sockets").len(), 2);
    }

    #[test]
    fn urls_of_one_address_share_a_socket() {
        let port = opened("http://127.0.0.1:0", false).expect("a free port").1;
        let urls = format!("http://127.0.0.1:{port},https://[::ffff:127.0.0.1]:{port}");
        let urls = Url::parse_list(&urls).expect("URLs");
        let opened = open("listen-client-urls", &urls, Serves::Clients, false);
        assert_eq!(opened.expect("one socket").len(), 1);
    }

    #[test]
    fn connections_are_kept_alive() {
        let (listener, port) = opened("http://127.0.0.1:0", false).expect("a socket");
        let _client = TcpStream::connect(("127.0.0.1", port)).expect("a listener");
        let (stream, from) = listener.accept().expect("a client");
        assert!(from.starts_with("127.0.0.1:"), "{from}");
        let stream = SockRef::from(&stream);
        assert!(stream.keepalive().expect("an option"));
        assert_eq!(stream.tcp_keepalive_time().expect("an option"), KEEPALIVE_IDLE);
        assert_eq!(stream.tcp_keepalive_interval().expect("an option"), KEEPALIVE_INTERVAL);
    }

    #[test]
    fn ports_are_shared_only_if_both_say_so() {
        let (_first, port) = opened("http://127.0.0.1:0", true).expect("a socket");
        let url = format!("http://127.0.0.1:{port}");
        let why = opened(&url, false).err().expect("a refusal");
        assert!(why.contains("in use") && why.contains("--listen-client-urls"), "{why}");
        assert_eq!(opened(&url, true).map(|(_, port)| port), Ok(port));
    }
}
