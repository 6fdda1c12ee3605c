//! Holds a member's ports while it takes over from etcd, and asks how far the others are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use crate::base::members::Members;
use crate::base::{MemberId, Tick};
use crate::config::{Config, TakeOver};
use crate::log;
use crate::migrate::crossing::{Crossing, CrossingOutput, PeerStage};
use crate::peers::Hello;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::peers::{HeldPorts, HelloError, check_credentials, greet};
use crate::runtime::process::notify;
use crate::runtime::storage::datadir::NewMember;
use crate::wire::peer::Digests;

const ASK_EVERY: Duration = Duration::from_millis(20);
/// Time for which a member's call counts as its answer.
const CALL_COUNTS_MS: u64 = 500;
/// Callers that are remembered.
const CALLERS_MAX: usize = 16;

pub(super) struct Rendezvous {
    shared: Arc<RendezvousShared>,
    _ports: HeldPorts,
}

struct RendezvousShared {
    hello: Hello,
    /// Set when the import is done.
    digests: OnceLock<Digests>,
    /// The last hello of each member that has called, and its time.
    callers: Mutex<BTreeMap<MemberId, (Hello, Tick)>>,
    clock: Clock,
}

impl Rendezvous {
    pub(super) fn open(config: &Config, member: &NewMember) -> Result<Rendezvous, String> {
        check_credentials(config, !member.founders.is_empty())?;
        let hello = hello((member.cluster_id, member.member_id), member.peer_urls.clone());
        let (digests, callers, clock) = (OnceLock::new(), Mutex::default(), Clock::new());
        let shared = Arc::new(RendezvousShared { hello, digests, callers, clock });
        let known = Arc::clone(&shared);
        let ports = HeldPorts::open(config, move |theirs| known.answer(theirs))?;
        Ok(Rendezvous { shared, _ports: ports })
    }

    /// Returns when this member may fence etcd. Without `patience_ms` it waits for ever.
    pub(super) fn wait(
        self,
        config: &Config,
        members: &Members,
        digests: Digests,
        wanted: TakeOver,
        patience_ms: Option<u64>,
    ) -> Result<(), String> {
        let (shared, clock) = (&*self.shared, self.shared.clock);
        let digests = Some(shared.digests.get_or_init(|| digests).clone());
        let own = Hello { digests, ..shared.hello.clone() };
        let deadline = patience_ms.map(|ms| clock.now().plus_ms(ms));
        let mut crossing = Crossing::new(clock.now(), members.clone(), wanted, deadline);
        let others = || members.voters().filter(|id| *id != own.sender());
        let ask = |id| ask(config, &own, id, &members.get(id).expect("a voter").peer_urls);
        let stage_of = |id| match shared.last_call_of(id) {
            Some(call) => (id, PeerStage::of_answer(&own, id, &call)),
            None => (id, ask(id)),
        };
        loop {
            let (stages, mut out) = (others().map(stage_of).collect::<Vec<_>>(), Vec::new());
            crossing.step(clock.now(), &stages, &mut out);
            for output in out {
                match output {
                    CrossingOutput::Report(missing) => report_waiting(&missing),
                    CrossingOutput::AskAgain => pause(ASK_EVERY),
                    CrossingOutput::GiveUp(why) => return Err(why),
                    CrossingOutput::Fence => {
                        // This port closes now. Members that have called learn from this call.
                        std::thread::scope(|scope| {
                            for id in others().filter(|id| shared.last_call_of(*id).is_some()) {
                                scope.spawn(move || ask(id));
                            }
                        });
                        return Ok(());
                    }
                }
            }
        }
    }
}

impl RendezvousShared {
    /// A member that has found all ready closes its port until it serves. Its call says enough.
    fn last_call_of(&self, member: MemberId) -> Option<Hello> {
        let callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        let (hello, at) = callers.get(&member)?;
        (self.clock.now() < at.plus_ms(CALL_COUNTS_MS)).then(|| hello.clone())
    }

    fn answer(&self, theirs: Hello) -> Hello {
        let refusal = format!("member {:x} is still taking over from etcd", self.hello.from);
        let digests = self.digests.get().cloned();
        let answer = Hello { to: theirs.from, refusal, digests, ..self.hello.clone() };
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room = callers.len() < CALLERS_MAX || callers.contains_key(&theirs.sender());
        if has_room && theirs.takes_over && theirs.digests.is_some() {
            callers.insert(theirs.sender(), (theirs, self.clock.now()));
        }
        answer
    }
}

/// How far another member is, for one with these IDs of cluster and member that still runs etcd.
pub(super) fn probe(
    config: &Config,
    ids: (u64, MemberId),
    member: MemberId,
    urls: &[String],
) -> PeerStage {
    let own_urls = config.group.advertise_peer.iter().map(|url| url.as_str().to_owned());
    ask(config, &hello(ids, own_urls.collect()), member, urls)
}

fn hello((cluster, member): (u64, MemberId), peer_urls: Vec<String>) -> Hello {
    Hello {
        cluster,
        from: member.0,
        release: crate::base::VERSION.to_owned(),
        peer_urls,
        has_entries: true,
        takes_over: true,
        ..Hello::default()
    }
}

fn ask(config: &Config, own: &Hello, member: MemberId, urls: &[String]) -> PeerStage {
    match greet(config, urls, &Hello { to: member.0, asks_members: true, ..own.clone() }) {
        Ok(answer) => PeerStage::of_answer(own, member, &answer),
        Err(HelloError::SpeaksHttp) => PeerStage::Etcd,
        Err(HelloError::Other(why)) => PeerStage::Absent(why),
    }
}

fn report_waiting(missing: &str) {
    log!(Warn, "the takeover waits until all voters run with --take-over; etcd's files are \
                unchanged; if a member is gone for good, give --take-over=majority",
         "waits-for" => missing);
    notify::waiting(&format!("waiting for {}", missing.replace('\n', " ")));
}
