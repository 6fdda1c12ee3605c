//! Holds a member's ports while it takes over from etcd, and finds out how far the others are.

use std::io::{Read, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::call::{blocking, call, read_hello};
use super::dialer::{PeerAddress, local_address};
use super::port::require_peer_tls;
use crate::base::MemberId;
use crate::base::members::Members;
use crate::config::{Config, TakeOver, Url};
use crate::log;
use crate::node::moving::{PeerStage, divergence, may_fence};
use crate::peers::{Hello, Preamble, SPEAKS_HTTP};
use crate::runtime::auth::tokens::TokenProvider;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Arrival;
use crate::runtime::net::acceptor::{Acceptor, Give};
use crate::runtime::net::listener::Listener;
use crate::runtime::process::notify;
use crate::runtime::serve::{credentials, listeners};
use crate::runtime::storage::datadir::NewMember;
use crate::wire::peer::Digests;

const ASK_EVERY: Duration = Duration::from_millis(50);
/// Time until a member says whom it waits for, and between two such lines.
const WAITING_MS: (u64, u64) = (1_000, 10_000);
/// Handshakes under way at each port.
const CALLERS_MAX: usize = 16;
/// Bytes of a probe's request that are read.
const PROBE_BYTES_MAX: usize = 4 << 10;

/// The ports of a member that has not fenced etcd yet.
pub(in crate::runtime) struct Rendezvous {
    hello: Hello,
    /// Set when the import is done.
    digests: Arc<OnceLock<Digests>>,
    _ports: (Vec<Listener>, [Acceptor; 2]),
}

impl Rendezvous {
    /// Loads the certificates and binds all ports, so that neither fails after the fence.
    pub(in crate::runtime) fn open(
        config: &Config,
        member: &NewMember,
    ) -> Result<Rendezvous, String> {
        if !member.founders.is_empty() {
            require_peer_tls(config)?;
        }
        TokenProvider::load(&config.tokens)?;
        let [_, metrics_tls, peer_tls] = credentials(config)?;
        let [clients, metrics, peers] = listeners(config)?;
        let hello = Hello {
            cluster: member.cluster_id,
            from: member.member_id.0,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            peer_urls: member.peer_urls.clone(),
            has_entries: true,
            takes_over: true,
            ..Hello::default()
        };
        let digests = Arc::<OnceLock<Digests>>::default();
        let (own, known) = (hello.clone(), Arc::clone(&digests));
        let accept = |listeners, tls, give: Give| {
            let calls = (give, Box::new(|| ()) as _);
            let acceptor = Acceptor::new(listeners, tls, CALLERS_MAX, Clock::new(), calls);
            acceptor.inspect(Acceptor::open).map_err(|why| format!("cannot start a thread: {why}"))
        };
        // A caller that gets no answer asks again.
        let for_peers = move |arrival| _ = answer_member(arrival, &own, known.get());
        let acceptors = [
            accept(peers, peer_tls, Box::new(for_peers))?,
            accept(metrics, metrics_tls, Box::new(|arrival| _ = answer_probe(arrival)))?,
        ];
        Ok(Rendezvous { hello, digests, _ports: (clients, acceptors) })
    }

    /// Returns when this member may fence etcd.
    ///
    /// # Errors
    /// Another member has imported other data.
    pub(in crate::runtime) fn wait(
        self,
        config: &Config,
        members: &Members,
        digests: Digests,
        wanted: TakeOver,
    ) -> Result<(), String> {
        let (digests, clock) = (self.digests.get_or_init(|| digests), Clock::new());
        let mut tell_at = clock.now().plus_ms(WAITING_MS.0);
        loop {
            let others = members.voters().filter(|id| *id != self.hello.sender());
            let others = others.map(|id| Ok((id, self.ask(config, members, id, digests)?)));
            let others = others.collect::<Result<Vec<_>, String>>()?;
            if may_fence(members, &others, wanted) {
                return Ok(());
            }
            if clock.now() >= tell_at {
                tell_at = clock.now().plus_ms(WAITING_MS.1);
                tell_waiting(members, &others);
            }
            std::thread::sleep(ASK_EVERY);
        }
    }

    fn ask(
        &self,
        config: &Config,
        members: &Members,
        member: MemberId,
        digests: &Digests,
    ) -> Result<PeerStage, String> {
        let urls = members.get(member).map(|it| it.peer_urls.join(",")).unwrap_or_default();
        let (tls, data_dir) = (config.peer_tls.clone(), config.data_dir.clone());
        let (urls, local) = (Url::parse_list(&urls)?, local_address(config));
        let address = PeerAddress { member, urls, tls, data_dir, local };
        let (to, own) = (member.0, Some(digests.clone()));
        let hello = Hello { to, asks_members: true, digests: own, ..self.hello.clone() };
        let answer = match call(&address, &hello, |_| ()) {
            Ok((answer, _)) => answer,
            Err(why) if why == SPEAKS_HTTP => return Ok(PeerStage::Etcd),
            Err(why) => return Ok(PeerStage::Absent(why)),
        };
        let absent = |why: &str| Ok(PeerStage::Absent(why.to_owned()));
        match &answer.digests {
            _ if (answer.cluster, answer.from) != (hello.cluster, to) => {
                absent("another member answers")
            }
            None if answer.takes_over => absent("it imports"),
            None => absent("it runs Ringbolt, but not on the data of etcd"),
            Some(theirs) => match divergence(digests, theirs) {
                None if answer.takes_over => Ok(PeerStage::Ready),
                None => Ok(PeerStage::Fenced),
                Some(index) => Err(format!(
                    "this member and member {member:x} have different data after entry {index}: \
                     find the damaged one with `etcdctl endpoint hashkv`, and replace it"
                )),
            },
        }
    }
}

fn tell_waiting(members: &Members, others: &[(MemberId, PeerStage)]) {
    let missing = others.iter().filter_map(|(id, stage)| {
        let why = match stage {
            PeerStage::Etcd => "it runs etcd",
            PeerStage::Absent(why) => why,
            PeerStage::Ready | PeerStage::Fenced => return None,
        };
        Some(format!("{} ({id:x}): {why}", members.get(*id)?.name))
    });
    let missing = missing.collect::<Vec<_>>().join("; ");
    log!(Warn, "the takeover waits until all voters run with --take-over; etcd's files are \
                unchanged; if a member is gone for good, give --take-over=majority",
         "waits-for" => missing.as_str());
    notify::waiting(&format!("waiting for {}", missing.replace('\n', " ")));
}

fn answer_member(arrival: Arrival, own: &Hello, digests: Option<&Digests>) -> Option<()> {
    let mut pipe = blocking(arrival.stream, arrival.secure).ok()?;
    let theirs = read_hello(&mut pipe).ok()?;
    let refusal = format!("member {:x} is still taking over from etcd", own.from);
    let answer = Hello { to: theirs.from, refusal, digests: digests.cloned(), ..own.clone() };
    pipe.write_all(&Preamble::encode(&answer)).and_then(|()| pipe.flush()).ok()
}

/// The member lives, and is not ready.
fn answer_probe(arrival: Arrival) -> Option<()> {
    let mut pipe = blocking(arrival.stream, arrival.secure).ok()?;
    let mut request = [0; PROBE_BYTES_MAX];
    let len = pipe.read(&mut request).ok()?;
    let (status, body) = match request[..len].starts_with(b"GET /livez") {
        true => ("200 OK", "ok\n"),
        false => ("503 Service Unavailable", "this member is taking over from etcd\n"),
    };
    let len = body.len();
    let text =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{body}");
    pipe.write_all(text.as_bytes()).and_then(|()| pipe.flush()).ok()
}
