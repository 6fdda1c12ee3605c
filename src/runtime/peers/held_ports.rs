//! The ports for peers and metrics of a member that is still taking over from etcd, and its calls
//! to the others.

use std::io::Write;
use std::sync::Arc;

use http::StatusCode;

use super::call::{HelloError, blocking, call, read_hello};
use super::dialer::{PeerAddress, local_address};
use super::port::require_peer_tls;
use crate::base::MemberId;
use crate::config::{Config, Url};
use crate::frontend::http::HttpReply;
use crate::frontend::http::blocking::respond;
use crate::peers::{Hello, Preamble};
use crate::runtime::auth::tokens::TokenProvider;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Arrival;
use crate::runtime::net::acceptor::{Acceptor, Give};
use crate::runtime::process::signals;
use crate::runtime::serve::{credentials, listeners};

/// Callers at each port. One more is hung up on.
const CALLERS_MAX: usize = 16;

/// The ports are open while this lives.
pub(crate) struct HeldPorts {
    _ports: [Acceptor; 2],
}

impl HeldPorts {
    /// Members get what `answer` makes of their hello. Probes find a member that is not ready.
    pub(crate) fn open(
        config: &Config,
        answer: impl Fn(Hello) -> Hello + Send + Sync + 'static,
    ) -> Result<HeldPorts, String> {
        let [_, metrics_tls, peer_tls] = credentials(config)?;
        let [metrics, peers] = listeners(config)?;
        let accept = |listeners, tls, give: Give| {
            let handlers = (give, Box::new(|| ()) as _);
            let acceptor = Acceptor::new(listeners, tls, CALLERS_MAX, Clock::new(), handlers);
            acceptor.inspect(Acceptor::open).map_err(|why| format!("cannot start a thread: {why}"))
        };
        let answer_member = move |arrival: Arrival| {
            let mut pipe = blocking(arrival.stream, arrival.secure).ok()?;
            let own = answer(read_hello(&mut pipe).ok()?);
            pipe.write_all(&Preamble::encode(&own)).and_then(|()| pipe.flush()).ok()
        };
        let peers = accept(peers, peer_tls, on_threads(answer_member))?;
        Ok(HeldPorts { _ports: [peers, accept(metrics, metrics_tls, on_threads(answer_probe))?] })
    }
}

/// Refuses certificates, keys and flags of TLS with which a member could not start.
pub(crate) fn check_credentials(config: &Config, has_peers: bool) -> Result<(), String> {
    if has_peers {
        require_peer_tls(config)?;
    }
    TokenProvider::load(&config.tokens).and_then(|_| credentials(config)).map(drop)
}

/// Sends a hello to a member at these URLs, and returns its answer.
pub(crate) fn greet(config: &Config, urls: &[String], hello: &Hello) -> Result<Hello, HelloError> {
    let (tls, data_dir) = (config.peer_dial_tls.clone(), config.data_dir.clone());
    let (urls, local) = (Url::parse_list(&urls.join(","))?, local_address(config));
    let address = PeerAddress { member: MemberId(hello.to), urls, tls, data_dir, local };
    call(&address, hello, |_| ()).map(|(answer, _)| answer)
}

/// Answers each caller on a thread, so that a silent one holds up no other. A caller that gets no
/// answer asks again.
fn on_threads(answer: impl Fn(Arrival) -> Option<()> + Send + Sync + 'static) -> Give {
    let answer = Arc::new(answer);
    Box::new(move |arrival| {
        if Arc::strong_count(&answer) <= CALLERS_MAX {
            let answer = Arc::clone(&answer);
            let _ = std::thread::Builder::new().spawn(move || {
                // This thread may outlive the ports. It must not take a signal that the server
                // waits for later. The call fails only for an invalid signal.
                let _ = signals::block();
                answer(arrival)
            });
        }
    })
}

/// The member lives, and is not ready.
fn answer_probe(arrival: Arrival) -> Option<()> {
    let mut pipe = blocking(arrival.stream, arrival.secure).ok()?;
    let route = |path: &str| match path.starts_with("/livez") {
        true => HttpReply::text("ok\n".to_owned()),
        false => {
            let text = "this member is taking over from etcd";
            HttpReply::error(StatusCode::SERVICE_UNAVAILABLE, text)
        }
    };
    respond(&mut pipe, route).ok()
}
