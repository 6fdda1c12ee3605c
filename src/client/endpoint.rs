//! Servers as clients name them, and sockets that lead there.

use std::fmt;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A server's address: `127.0.0.1:2379`, `https://etcd-0:2379`, `unix:///run/etcd.sock`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    place: EndpointTarget,
    /// What requests and certificates call the server, as `host:port`.
    authority: String,
    /// Whether the scheme asks for TLS; none if it leaves that to the flags.
    is_secure: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum EndpointTarget {
    /// `host:port`.
    Tcp(String),
    Unix(PathBuf),
}

/// What an endpoint resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResolvedAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Endpoint {
    /// Reads an endpoint. `port` stands in for one that is missing.
    ///
    /// # Errors
    /// A sentence.
    pub fn parse(text: &str, port: Option<u16>) -> Result<Endpoint, String> {
        let text = text.trim();
        let wrong = || {
            format!(
                "{text:?} is no endpoint such as 127.0.0.1:2379, https://etcd-0:2379 or \
                 unix:///run/etcd.sock"
            )
        };
        for (scheme, is_secure) in [("unix:", None), ("unixs:", Some(true))] {
            if let Some(rest) = text.strip_prefix(scheme) {
                let path = rest.strip_prefix("//").unwrap_or(rest);
                return Endpoint::unix(Path::new(path), is_secure).ok_or_else(wrong);
            }
        }
        let (is_secure, bare) = match text.split_once("://") {
            Some(("http", bare)) => (Some(false), bare),
            Some(("https", bare)) => (Some(true), bare),
            _ => (None, text),
        };
        let bare = bare.trim_end_matches('/');
        let has_port = bare.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let authority = match port {
            _ if bare.is_empty() || bare.contains('/') => return Err(wrong()),
            _ if has_port => bare.to_owned(),
            Some(port) => format!("{bare}:{port}"),
            None => return Err(wrong()),
        };
        Ok(Endpoint { place: EndpointTarget::Tcp(authority.clone()), authority, is_secure })
    }

    /// etcd compares a certificate with the file name of the socket, without its port.
    fn unix(path: &Path, is_secure: Option<bool>) -> Option<Endpoint> {
        let name = path.file_name()?.to_string_lossy();
        let is_host = name.chars().all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c));
        let authority = if is_host { name.into_owned() } else { "localhost".to_owned() };
        Some(Endpoint { place: EndpointTarget::Unix(path.to_owned()), authority, is_secure })
    }

    /// What requests and certificates call the server.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Whether the scheme asks for TLS; none if it leaves that to the flags.
    #[must_use]
    pub fn is_secure(&self) -> Option<bool> {
        self.is_secure
    }

    /// The port, if the server is on this machine and listens on one.
    #[must_use]
    pub fn local_port(&self) -> Option<u16> {
        let EndpointTarget::Tcp(authority) = &self.place else { return None };
        let (host, port) = authority.rsplit_once(':')?;
        let is_local = host == "localhost" || host == "[::1]" || host.starts_with("127.");
        port.parse().ok().filter(|_| is_local)
    }

    /// Finds all addresses of the server.
    pub(crate) fn resolve(&self) -> Result<Vec<ResolvedAddress>, String> {
        let name = match &self.place {
            EndpointTarget::Unix(path) => return Ok(vec![ResolvedAddress::Unix(path.clone())]),
            EndpointTarget::Tcp(name) => name,
        };
        let found = name.to_socket_addrs().map_err(|error| format!("cannot find {name}: {error}"));
        let found: Vec<ResolvedAddress> = found?.map(ResolvedAddress::Tcp).collect();
        if found.is_empty() { Err(format!("{name} has no address")) } else { Ok(found) }
    }

    /// Connects to the first address that answers, each within this time.
    pub(crate) fn connect(&self, patience: Duration) -> Result<TcpStream, String> {
        let mut why = String::new();
        for address in self.resolve()? {
            match address.connect(patience) {
                Ok(socket) => return Ok(socket),
                Err(error) => why = format!("cannot connect to {address}: {error}"),
            }
        }
        Err(why)
    }
}

impl ResolvedAddress {
    fn connect(&self, patience: Duration) -> std::io::Result<TcpStream> {
        match self {
            ResolvedAddress::Tcp(address) => TcpStream::connect_timeout(address, patience),
            ResolvedAddress::Unix(path) => unix(path),
        }
    }
}

/// Connects to a Unix socket. The kernel reads, writes and closes both kinds with the same calls,
/// so that the type for TCP serves both.
pub(crate) fn unix(path: &Path) -> std::io::Result<TcpStream> {
    UnixStream::connect(path).map(|stream| TcpStream::from(OwnedFd::from(stream)))
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            EndpointTarget::Tcp(authority) => f.write_str(authority),
            EndpointTarget::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl fmt::Display for ResolvedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ResolvedAddress::Tcp(address) => write!(f, "{address}"),
            ResolvedAddress::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_read_as_etcds_client_reads_them() {
        let cases = [
            ("127.0.0.1:2379", "127.0.0.1:2379", "127.0.0.1:2379", None),
            (" http://a:1/ ", "a:1", "a:1", Some(false)),
            ("https://[::1]:1", "[::1]:1", "[::1]:1", Some(true)),
            ("unix:///run/etcd.sock", "unix:///run/etcd.sock", "etcd.sock", None),
            ("unix://etcd.socket:2379", "unix://etcd.socket:2379", "etcd.socket:2379", None),
            ("unixs://localhost:17", "unix://localhost:17", "localhost:17", Some(true)),
            ("unix:run/a b", "unix://run/a b", "localhost", None),
        ];
        for (text, shown, authority, is_secure) in cases {
            let endpoint = Endpoint::parse(text, None).expect(text);
            assert_eq!((endpoint.to_string(), endpoint.authority()), (shown.to_owned(), authority));
            assert_eq!(endpoint.is_secure(), is_secure, "{text}");
        }
        for text in ["", "a", "https://", "a:1/b", "ftp://a:1", "unix://", "unixs:", "a:70000"] {
            let why = Endpoint::parse(text, None).expect_err(text);
            assert!(why.starts_with(&format!("{text:?} is no endpoint such as ")), "{why}");
        }
        let endpoint = Endpoint::parse("https://a", Some(2379)).expect("a port is added");
        assert_eq!((endpoint.authority(), endpoint.local_port()), ("a:2379", None));
        let endpoint = Endpoint::parse("localhost:7", None).expect("an endpoint");
        assert_eq!(endpoint.local_port(), Some(7));
    }

    #[test]
    fn a_socket_that_is_not_there_is_named() {
        let endpoint = Endpoint::parse("unix:///no/such/socket", None).expect("an endpoint");
        let why = endpoint.connect(Duration::from_secs(1)).expect_err("no listener");
        assert!(why.starts_with("cannot connect to /no/such/socket: No such file"), "{why}");
    }
}
