//! One request on a connection of its own, such as the GET of a server's /metrics. It blocks: for
//! before and after a measurement, not for within one.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::client::endpoint::Endpoint;
use crate::client::{CallFailure, ClientError};
use crate::runtime::net::tls::{self, TlsSide};

/// Longest that connecting, and each read, may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest answer.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The body of `path` at a server, over HTTP, encrypted if `tls` says how.
///
/// # Errors
/// A sentence, if there is no page of status 200 and text.
pub fn get(
    endpoint: &Endpoint,
    path: &str,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<String, String> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let page = ShortCall::new(endpoint, tls, TIMEOUT).page(path);
    page.map_err(|why| format!("{scheme}://{}{path} was not read: {why}", endpoint.authority()))
}

/// Requests to a server that closes the connection after its answer.
pub(crate) struct ShortCall<'a> {
    endpoint: &'a Endpoint,
    tls: Option<&'a Arc<ClientConfig>>,
    time: Duration,
    /// When the first of the certificates expires that the server has shown, in seconds since 1970.
    pub(crate) expiry_s: Option<u64>,
}

impl<'a> ShortCall<'a> {
    /// `time` limits connecting, and each read.
    pub(crate) fn new(
        endpoint: &'a Endpoint,
        tls: Option<&'a Arc<ClientConfig>>,
        time: Duration,
    ) -> ShortCall<'a> {
        ShortCall { endpoint, tls, time: time.max(Duration::from_millis(1)), expiry_s: None }
    }

    /// The text of a page of status 200.
    pub(crate) fn page(&mut self, path: &str) -> Result<String, ClientError> {
        // 1.0: the page ends with the connection, and nothing comes in chunks.
        let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.endpoint.authority());
        let failed = |what: &str| ClientError::new(CallFailure::Other, what);
        let text = String::from_utf8(self.ask(request.as_bytes())?)
            .map_err(|_| failed("it is no text"))?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or_else(|| failed("it has no end"))?;
        let status = head.split_whitespace().nth(1).unwrap_or("nothing");
        if !head.starts_with("HTTP/1.") || status != "200" {
            return Err(failed(&format!("the answer is {status}")));
        }
        Ok(body.to_owned())
    }

    /// All that the server answers to these bytes.
    pub(crate) fn ask(&mut self, request: &[u8]) -> Result<Vec<u8>, ClientError> {
        let socket = self.endpoint.connect(self.time);
        let socket = socket.map_err(|why| ClientError::new(CallFailure::Unavailable, why))?;
        self.exchange(socket, request).map_err(|error| {
            let is_tls = error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>());
            let failure = match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => CallFailure::TimedOut,
                _ if is_tls => CallFailure::TlsRefused,
                _ => CallFailure::Other,
            };
            ClientError::new(failure, tls::reason_of_io(&error, TlsSide::Server))
        })
    }

    fn exchange(&mut self, mut socket: TcpStream, request: &[u8]) -> io::Result<Vec<u8>> {
        socket.set_read_timeout(Some(self.time))?;
        socket.set_write_timeout(Some(self.time))?;
        let Some(config) = self.tls else { return read_answer(&mut socket, request) };
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = tls::client::server_name(self.endpoint.authority())?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(session, socket);
        let answer = read_answer(&mut stream, request);
        let shown = stream.conn.peer_certificates().into_iter().flatten();
        self.expiry_s = shown.filter_map(|it| tls::expiry_s(it)).min().or(self.expiry_s);
        answer
    }
}

fn read_answer(stream: &mut (impl Read + Write), request: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(request)?;
    let mut answer = Vec::new();
    match stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer) {
        // A member closes its peer connections without a last word of TLS.
        Err(why) if why.kind() == ErrorKind::UnexpectedEof && !answer.is_empty() => Ok(answer),
        read => read.map(|_| answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn served(answer: &'static [u8]) -> Result<String, String> {
        let socket = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("an address").to_string();
        let endpoint = Endpoint::parse(&address, None).expect("an endpoint");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = socket.accept().expect("a client");
            let mut asked = [0; 512];
            let length = stream.read(&mut asked).expect("a request");
            stream.write_all(answer).expect("room");
            String::from_utf8_lossy(&asked[..length]).into_owned()
        });
        let got = get(&endpoint, "/metrics", None);
        let asked = server.join().expect("a request");
        assert!(asked.starts_with("GET /metrics HTTP/1.0\r\nHost: 127.0.0.1:"), "{asked}");
        got
    }

    #[test]
    fn a_page_is_read_and_others_are_told() {
        assert_eq!(
            served(b"HTTP/1.1 200 OK\r\nA: b\r\n\r\nx 1\n\r\n\r\n"),
            Ok("x 1\n\r\n\r\n".into())
        );
        let cases: [(&[u8], &str); 4] = [
            (b"HTTP/1.1 404 Not Found\r\n\r\n", "the answer is 404"),
            (b"", "it has no end"),
            (b"\x00\xff\r\n\r\n", "it is no text"),
            (b"SSH-2.0 200\r\n\r\n", "the answer is 200"),
        ];
        for (answer, expect) in cases {
            let why = served(answer).expect_err(expect);
            assert!(why.ends_with(expect), "{why}");
        }
        // A port without a listener.
        let gone = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = gone.local_addr().expect("an address").to_string();
        drop(gone);
        let parsed = Endpoint::parse(&endpoint, None).expect("an endpoint");
        let why = get(&parsed, "/metrics", None).expect_err("no listener");
        assert!(why.starts_with(&format!("http://{endpoint}/metrics was not read")), "{why}");
    }
}
