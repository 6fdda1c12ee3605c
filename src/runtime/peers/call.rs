//! A connection to another member on which a thread waits for each answer.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use prost::Message as _;
use rustls::{Connection, StreamOwned};

use super::dialer::PeerAddress;
use super::greeting::failed;
use crate::base::limits::PEER_GREETING_MS;
use crate::peers::{Hello, Preamble, SPEAKS_HTTP};
use crate::runtime::net::tls::Secure;

/// Silence after which the other member is given up. It may make a checkpoint first.
const SILENCE_MS: u64 = 120_000;

/// Both directions of a connection.
pub(super) trait BlockingPipe: Read + Write {}
impl<T: Read + Write> BlockingPipe for T {}

/// Why no hello has come.
#[derive(Debug)]
pub(crate) enum HelloError {
    /// An HTTP server has answered, such as etcd, or an etcd has called.
    SpeaksHttp,
    Other(String),
}

impl From<String> for HelloError {
    fn from(why: String) -> HelloError {
        HelloError::Other(why)
    }
}

impl From<HelloError> for String {
    fn from(why: HelloError) -> String {
        match why {
            HelloError::SpeaksHttp => SPEAKS_HTTP.to_owned(),
            HelloError::Other(why) => why,
        }
    }
}

/// Dials a member and says who calls. The member's answer, and the connection. `on_dialed` gets
/// the socket before anything is sent.
pub(super) fn call(
    address: &PeerAddress,
    own: &Hello,
    on_dialed: impl FnOnce(&TcpStream),
) -> Result<(Hello, Box<dyn BlockingPipe>), HelloError> {
    let (stream, secure) = address.dial()?;
    let socket = stream.try_clone().map_err(failed)?;
    on_dialed(&socket);
    let mut pipe = blocking(stream, secure)?;
    pipe.write_all(&Preamble::encode(own)).and_then(|()| pipe.flush()).map_err(failed)?;
    let hello = read_hello(&mut pipe)?;
    set_timeouts(&socket, SILENCE_MS)?;
    Ok((hello, pipe))
}

fn set_timeouts(stream: &TcpStream, ms: u64) -> Result<(), String> {
    let wait = Some(Duration::from_millis(ms));
    stream.set_read_timeout(wait).and(stream.set_write_timeout(wait)).map_err(failed)
}

/// A connection whose reads and writes wait, as long as a greeting may take.
pub(super) fn blocking(
    stream: TcpStream,
    secure: Option<Box<Secure>>,
) -> Result<Box<dyn BlockingPipe>, String> {
    stream.set_nonblocking(false).map_err(failed)?;
    set_timeouts(&stream, PEER_GREETING_MS)?;
    Ok(match secure.map(|secure| secure.tls) {
        None => Box::new(stream),
        Some(Connection::Client(tls)) => Box::new(StreamOwned::new(tls, stream)),
        Some(Connection::Server(tls)) => Box::new(StreamOwned::new(tls, stream)),
    })
}

pub(super) fn read_hello(pipe: &mut dyn BlockingPipe) -> Result<Hello, HelloError> {
    let mut head = [0; Preamble::BYTES];
    pipe.read_exact(&mut head).map_err(failed)?;
    if Preamble::is_http(&head) || head.starts_with(b"GET /raft") {
        return Err(HelloError::SpeaksHttp);
    }
    let preamble = Preamble::decode(&head).map_err(|malformed| malformed.0.to_owned())?;
    let mut hello = vec![0; preamble.hello_len];
    pipe.read_exact(&mut hello).map_err(failed)?;
    Hello::decode(&hello[..]).map_err(|error| error.to_string().into())
}
