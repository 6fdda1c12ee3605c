//! Holds a member's ports while it takes over from etcd, and finds out how far the others are.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::call::{blocking, call, read_hello};
use super::dialer::{PeerAddress, local_address};
use super::port::require_peer_tls;
use crate::base::members::Members;
use crate::base::{MemberId, Tick};
use crate::config::{Config, TakeOver, Url};
use crate::log;
use crate::node::moving::{PeerStage, divergence, may_fence};
use crate::peers::{Hello, Preamble, SPEAKS_HTTP};
use crate::runtime::auth::tokens::TokenProvider;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Arrival;
use crate::runtime::net::acceptor::{Acceptor, Give};
use crate::runtime::process::notify;
use crate::runtime::serve::{credentials, listeners};
use crate::runtime::storage::datadir::NewMember;
use crate::wire::peer::Digests;

const ASK_EVERY: Duration = Duration::from_millis(20);
/// Time for which a member's call counts as its answer.
const CALL_COUNTS_MS: u64 = 500;
/// Time until a member says whom it waits for, and between two such lines.
const WAITING_MS: (u64, u64) = (1_000, 10_000);
/// Callers at each port. One more is hung up on.
const CALLERS_MAX: usize = 16;
/// Bytes of a probe's request that are read.
const PROBE_BYTES_MAX: usize = 4 << 10;

/// The ports for peers and metrics of a member that has not fenced etcd yet.
pub(in crate::runtime) struct Rendezvous {
    hello: Hello,
    shared: Arc<RendezvousShared>,
    _ports: [Acceptor; 2],
}

struct RendezvousShared {
    /// Set when the import is done.
    digests: OnceLock<Digests>,
    /// The last hello of each member that has called, and its time.
    callers: Mutex<BTreeMap<MemberId, (Hello, Tick)>>,
    clock: Clock,
}

impl Rendezvous {
    /// Refuses flags and files with which the member could not start after the fence.
    pub(in crate::runtime) fn check(config: &Config, has_peers: bool) -> Result<(), String> {
        if has_peers {
            require_peer_tls(config)?;
        }
        TokenProvider::load(&config.tokens).and_then(|_| credentials(config)).map(drop)
    }

    pub(in crate::runtime) fn open(
        config: &Config,
        member: &NewMember,
    ) -> Result<Rendezvous, String> {
        Rendezvous::check(config, !member.founders.is_empty())?;
        let [_, metrics_tls, peer_tls] = credentials(config)?;
        let [metrics, peers] = listeners(config)?;
        let hello = hello((member.cluster_id, member.member_id), member.peer_urls.clone());
        let (digests, callers, clock) = (OnceLock::new(), Mutex::default(), Clock::new());
        let shared = Arc::new(RendezvousShared { digests, callers, clock });
        let (own, known) = (hello.clone(), Arc::clone(&shared));
        let accept = |listeners, tls, give: Give| {
            let acceptor =
                Acceptor::new(listeners, tls, CALLERS_MAX, clock, (give, Box::new(|| ())));
            acceptor.inspect(Acceptor::open).map_err(|why| format!("cannot start a thread: {why}"))
        };
        let ports = [
            accept(peers, peer_tls, on_threads(move |it| answer_member(it, &own, &known)))?,
            accept(metrics, metrics_tls, on_threads(answer_probe))?,
        ];
        Ok(Rendezvous { hello, shared, _ports: ports })
    }

    /// Returns when this member may fence etcd.
    ///
    /// # Errors
    /// Another member has imported other data, or the patience is over.
    pub(in crate::runtime) fn wait(
        self,
        config: &Config,
        (members, digests): (&Members, Digests),
        (wanted, patience): (TakeOver, Option<Duration>),
    ) -> Result<(), String> {
        let (digests, clock) = (self.shared.digests.get_or_init(|| digests), Clock::new());
        let own = Hello { digests: Some(digests.clone()), ..self.hello.clone() };
        let mut tell_at = clock.now().plus_ms(WAITING_MS.0);
        loop {
            let others = members.voters().filter(|id| *id != own.sender());
            let others = others.map(|id| {
                let answer =
                    self.last_call_of(id).map_or_else(|| ask(config, &own, members, id), Ok);
                Ok((id, judge(&own, id, answer)?))
            });
            let others = others.collect::<Result<Vec<_>, String>>()?;
            if may_fence(members, &others, wanted) {
                // This port closes now. Members that have called learn from this call instead.
                std::thread::scope(|scope| {
                    for (id, _) in others.iter().filter(|(id, _)| self.last_call_of(*id).is_some())
                    {
                        scope.spawn(|| ask(config, &own, members, *id));
                    }
                });
                return Ok(());
            }
            match patience {
                Some(patience) if Duration::from_nanos(clock.now().0) >= patience => {
                    return Err(format!("waited in vain for {}", missing(members, &others)));
                }
                None if clock.now() >= tell_at => {
                    tell_at = clock.now().plus_ms(WAITING_MS.1);
                    tell_waiting(&missing(members, &others));
                }
                _ => std::thread::sleep(ASK_EVERY),
            }
        }
    }

    /// A member that has found all ready closes its port until it serves. Its call says enough.
    fn last_call_of(&self, member: MemberId) -> Option<Hello> {
        let callers = self.shared.callers.lock().unwrap_or_else(PoisonError::into_inner);
        let (hello, at) = callers.get(&member)?;
        (self.shared.clock.now() < at.plus_ms(CALL_COUNTS_MS)).then(|| hello.clone())
    }
}

/// How far another member is, for one that still runs etcd.
pub(in crate::runtime) fn stage_of_peer(
    config: &Config,
    ids: (u64, MemberId),
    members: &Members,
    member: MemberId,
) -> PeerStage {
    let own = hello(ids, members.get(ids.1).map(|it| it.peer_urls.clone()).unwrap_or_default());
    judge(&own, member, ask(config, &own, members, member)).unwrap_or_else(PeerStage::Absent)
}

fn hello((cluster, member): (u64, MemberId), peer_urls: Vec<String>) -> Hello {
    Hello {
        cluster,
        from: member.0,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        peer_urls,
        has_entries: true,
        takes_over: true,
        ..Hello::default()
    }
}

fn ask(config: &Config, own: &Hello, members: &Members, member: MemberId) -> Result<Hello, String> {
    let urls = members.get(member).map(|it| it.peer_urls.join(",")).unwrap_or_default();
    let (tls, data_dir) = (config.peer_dial_tls.clone(), config.data_dir.clone());
    let (urls, local) = (Url::parse_list(&urls)?, local_address(config));
    let address = PeerAddress { member, urls, tls, data_dir, local };
    let hello = Hello { to: member.0, asks_members: true, ..own.clone() };
    call(&address, &hello, |_| ()).map(|(answer, _)| answer)
}

fn judge(
    own: &Hello,
    member: MemberId,
    answer: Result<Hello, String>,
) -> Result<PeerStage, String> {
    let answer = match answer {
        Ok(answer) => answer,
        Err(why) if why == SPEAKS_HTTP => return Ok(PeerStage::Etcd),
        Err(why) => return Ok(PeerStage::Absent(why)),
    };
    let absent = |why: &str| Ok(PeerStage::Absent(why.to_owned()));
    match &answer.digests {
        _ if (answer.cluster, answer.from) != (own.cluster, member.0) => {
            absent("another member answers")
        }
        None if answer.takes_over => absent("it imports"),
        None => absent("it runs Ringbolt, but not on the data of etcd"),
        Some(theirs) => match own.digests.as_ref().and_then(|own| divergence(own, theirs)) {
            None if answer.takes_over => Ok(PeerStage::Ready),
            None => Ok(PeerStage::Fenced),
            Some(index) => Err(format!(
                "this member and member {member:x} have different data after entry {index}: find \
                 the damaged one with `etcdctl endpoint hashkv`, and replace it"
            )),
        },
    }
}

fn missing(members: &Members, others: &[(MemberId, PeerStage)]) -> String {
    let missing = others.iter().filter_map(|(id, stage)| {
        let why = match stage {
            PeerStage::Etcd => "it runs etcd",
            PeerStage::Absent(why) => why,
            PeerStage::Ready | PeerStage::Fenced => return None,
        };
        Some(format!("{} ({id:x}): {why}", members.get(*id)?.name))
    });
    missing.collect::<Vec<_>>().join("; ")
}

fn tell_waiting(missing: &str) {
    log!(Warn, "the takeover waits until all voters run with --take-over; etcd's files are \
                unchanged; if a member is gone for good, give --take-over=majority",
         "waits-for" => missing);
    notify::waiting(&format!("waiting for {}", missing.replace('\n', " ")));
}

/// Answers each caller on a thread, so that a silent one holds up no other. A caller that gets no
/// answer asks again.
fn on_threads(answer: impl Fn(Arrival) -> Option<()> + Send + Sync + 'static) -> Give {
    let answer = Arc::new(answer);
    Box::new(move |arrival| {
        if Arc::strong_count(&answer) <= CALLERS_MAX {
            let answer = Arc::clone(&answer);
            let _ = std::thread::Builder::new().spawn(move || answer(arrival));
        }
    })
}

fn answer_member(arrival: Arrival, own: &Hello, shared: &RendezvousShared) -> Option<()> {
    let mut pipe = blocking(arrival.stream, arrival.secure).ok()?;
    let theirs = read_hello(&mut pipe).ok()?;
    let refusal = format!("member {:x} is still taking over from etcd", own.from);
    let digests = shared.digests.get().cloned();
    let answer = Hello { to: theirs.from, refusal, digests, ..own.clone() };
    let mut callers = shared.callers.lock().unwrap_or_else(PoisonError::into_inner);
    let has_room = callers.len() < CALLERS_MAX || callers.contains_key(&theirs.sender());
    if has_room && theirs.takes_over && theirs.digests.is_some() {
        callers.insert(theirs.sender(), (theirs, shared.clock.now()));
    }
    drop(callers);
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
