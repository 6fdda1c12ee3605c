//! Holds a member's ports while it takes over from etcd, and asks how far the others are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::etcd_state::{entries_after, of_store, read_store};
use super::fence::Fence;
use crate::base::members::Members;
use crate::base::{MemberId, Tick};
use crate::config::{Config, TakeOver};
use crate::log;
use crate::migrate::agreement::{Agreement, Likeness};
use crate::migrate::crossing::{Crossing, CrossingOutput, PeerStage};
use crate::migrate::rewind::Rewind;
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
    /// It has digests when the import is done.
    hello: Mutex<Hello>,
    /// The last call of each member.
    calls: Mutex<BTreeMap<MemberId, TakeoverCall>>,
    clock: Clock,
}

struct TakeoverCall {
    hello: Hello,
    at: Tick,
    /// Whether the agreement has its digests.
    is_heard: bool,
}

impl Rendezvous {
    pub(super) fn open(config: &Config, member: &NewMember) -> Result<Rendezvous, String> {
        check_credentials(config, !member.founders.is_empty())?;
        let hello = hello((member.cluster_id, member.member_id), member.peer_urls.clone());
        let shared = Arc::new(RendezvousShared {
            hello: Mutex::new(hello),
            calls: Mutex::default(),
            clock: Clock::new(),
        });
        let known = Arc::clone(&shared);
        let ports = HeldPorts::open(config, move |theirs| known.answer(theirs))?;
        Ok(Rendezvous { shared, _ports: ports })
    }

    /// Returns when this member may fence etcd, with the digests for members that come later.
    /// Without `patience_ms` it waits for ever.
    pub(super) fn wait(
        self,
        config: &Config,
        members: &Members,
        digests: Digests,
        wanted: TakeOver,
        patience_ms: Option<u64>,
    ) -> Result<Digests, String> {
        let shared = &*self.shared;
        let clock = shared.clock;
        let own_id = locked(&shared.hello).sender();
        let deadline = patience_ms.map(|ms| clock.now().plus_ms(ms));
        let mut crossing = Crossing::new(clock.now(), members.clone(), wanted, deadline);
        let mut agreement = Agreement::new(members.clone(), own_id, digests);
        let others = || members.voters().filter(|id| *id != own_id);
        loop {
            let own = shared.publish(agreement.own());
            let ask = |id| ask(config, &own, id, &members.get(id).expect("a voter").peer_urls);
            let callers = shared.hear_calls(&own, &mut agreement);
            let mut stages = Vec::new();
            for id in others() {
                let called = callers.get(&id).map(|stage| (stage.clone(), None));
                let (stage, digests) = called.unwrap_or_else(|| ask(id));
                digests.into_iter().for_each(|digests| agreement.hear(id, digests));
                stages.push((id, stage));
            }
            // A member that was just found gone may have called with its last findings.
            shared.hear_calls(&own, &mut agreement);
            if let Some((member, rewind)) = agreement.next_rewind() {
                agreement.record(member, compare_with_history(config, member, &rewind));
                continue;
            }
            let mut out = Vec::new();
            crossing.step(clock.now(), &stages, &agreement.verdict(&stages), &mut out);
            // This port closes after the last step. The others learn the rest from this call.
            let call_last = |is_told: &dyn Fn(&MemberId) -> bool| {
                std::thread::scope(|scope| {
                    for id in others().filter(is_told) {
                        scope.spawn(move || ask(id));
                    }
                });
            };
            for output in out {
                match output {
                    CrossingOutput::Report(missing) => report_waiting(&missing),
                    CrossingOutput::ReportObstacle { why, missing } => {
                        report_obstacle(&why, &missing);
                    }
                    CrossingOutput::AskAgain => pause(ASK_EVERY),
                    CrossingOutput::GiveUp(why) => {
                        call_last(&|id| agreement.has_difference() && agreement.knows(*id));
                        return Err(why);
                    }
                    CrossingOutput::Fence => {
                        call_last(&|id| shared.has_called(*id));
                        return Ok(agreement.into_own());
                    }
                }
            }
        }
    }
}

impl RendezvousShared {
    /// Answers with these digests from now on. Returns the hello that has them.
    fn publish(&self, digests: &Digests) -> Hello {
        let mut hello = locked(&self.hello);
        hello.digests = Some(digests.clone());
        hello.clone()
    }

    /// Gives the digests of new calls to `agreement`. Returns how far the recent callers are.
    fn hear_calls(&self, own: &Hello, agreement: &mut Agreement) -> BTreeMap<MemberId, PeerStage> {
        let mut stages = BTreeMap::new();
        for (id, call) in locked(&self.calls).iter_mut() {
            let stage = PeerStage::of_answer(own, *id, &call.hello);
            if stage == PeerStage::Ready && !std::mem::replace(&mut call.is_heard, true) {
                call.hello.digests.iter().for_each(|digests| agreement.hear(*id, digests.clone()));
            }
            stages.extend(self.is_recent(call).then_some((*id, stage)));
        }
        stages
    }

    fn has_called(&self, member: MemberId) -> bool {
        locked(&self.calls).get(&member).is_some_and(|call| self.is_recent(call))
    }

    /// A member that has found all ready closes its port until it serves. Its call says enough.
    fn is_recent(&self, call: &TakeoverCall) -> bool {
        self.clock.now() < call.at.plus_ms(CALL_COUNTS_MS)
    }

    fn answer(&self, theirs: Hello) -> Hello {
        let own = locked(&self.hello).clone();
        let refusal = format!("member {:x} is still taking over from etcd", own.from);
        let answer = Hello { to: theirs.from, refusal, ..own };
        let mut calls = locked(&self.calls);
        let has_room = calls.len() < CALLERS_MAX || calls.contains_key(&theirs.sender());
        if has_room && theirs.takes_over && theirs.digests.is_some() {
            let at = self.clock.now();
            calls.insert(theirs.sender(), TakeoverCall { hello: theirs, at, is_heard: false });
        }
        answer
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the files of the stopped etcd again, to compare them with an earlier state of `member`.
fn compare_with_history(config: &Config, member: MemberId, rewind: &Rewind) -> Likeness {
    log!(Info, "comparing with a member whose etcd stopped earlier",
         "remote-peer-id" => format!("{member:x}"));
    notify::waiting("comparing with a member whose etcd stopped earlier");
    let fence = Fence::of(config);
    let entries = rewind.wanted_log().and_then(|after| entries_after(&fence, after));
    let compared = read_store(&fence).and_then(|(file, _)| {
        rewind.compare(&file, &entries.unwrap_or_default()).map_err(of_store)
    });
    compared.unwrap_or_else(|why| {
        log!(Warn, "cannot read the history of etcd", "error" => why);
        Likeness::Unknown
    })
}

/// How far another member is, for one with these IDs of cluster and member that still runs etcd.
pub(super) fn probe(
    config: &Config,
    ids: (u64, MemberId),
    member: MemberId,
    urls: &[String],
) -> PeerStage {
    let own_urls = config.group.advertise_peer.iter().map(|url| url.as_str().to_owned());
    ask(config, &hello(ids, own_urls.collect()), member, urls).0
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

/// How far a member is, and its digests if it has imported.
fn ask(
    config: &Config,
    own: &Hello,
    member: MemberId,
    urls: &[String],
) -> (PeerStage, Option<Digests>) {
    match greet(config, urls, &Hello { to: member.0, asks_members: true, ..own.clone() }) {
        Ok(answer) => match PeerStage::of_answer(own, member, &answer) {
            stage @ (PeerStage::Ready | PeerStage::Fenced) => (stage, answer.digests),
            stage => (stage, None),
        },
        Err(HelloError::SpeaksHttp) => (PeerStage::Etcd, None),
        Err(HelloError::Other(why)) => (PeerStage::Absent(why), None),
    }
}

fn report_waiting(missing: &str) {
    log!(Warn, "the takeover waits until all voters run with --take-over; etcd's files are \
                unchanged; if a member is gone for good, give --take-over=majority",
         "waits-for" => missing,
         "caution" => "read the log of each missing member first: a member that has stopped \
                       because the data differs is not gone");
    notify::waiting(&format!("waiting for {}", missing.replace('\n', " ")));
}

fn report_obstacle(why: &str, missing: &str) {
    log!(Warn, "the takeover waits, because no majority is known to have the same data; etcd's \
                files are unchanged",
         "reason" => why, "waits-for" => missing);
    notify::waiting(&why.replace('\n', " "));
}
