//! One seed of a group: members that elect a leader, replicate, lose messages, crash, copy stores,
//! come and go.
//!
//! `ledger` checks safety at each moment, `clients` checks each answer, and `liveness` checks that
//! writes resume while faults last. Handshakes, starts and copies are the server's own. After the
//! last fault the group has a leader within three election timeouts, and all members come to the
//! same store. [`Script`] drives the same group by hand, and [`forks`] makes its members disagree.

mod clients;
mod copies;
mod damage;
mod directory;
mod faults;
pub mod forks;
mod history;
mod images;
mod ledger;
mod links;
mod liveness;
mod member;
mod network;
mod script;
mod script_faults;
mod starts;
mod takeover;

use std::collections::BTreeSet;

use super::clock::SimClock;
use super::machine::MachinePlan;
use crate::base::members::{self, Members};
use crate::base::prng::Prng;
use crate::base::{CoreId, MemberId, Revision, ShardId, Tick};
use crate::node::{Input, PeerMessage};
use crate::peers::Channel;
use crate::shard::disk::Token;
use crate::wire::auth::Caller;
use crate::wire::call::{Answer, CallId, Request};
use clients::GroupClient;
use faults::Relief;
use forks::Forks;
use ledger::Ledger;
use member::SimMember;
use network::{Network, Route};
pub use script::Script;

const US: u64 = 1_000;
const MS: u64 = 1_000_000;
/// Events of one seed. More of them: something spins.
const EVENTS_MAX: u64 = 3_000_000;
/// The cluster's ID.
const CLUSTER: u64 = 1;
/// Time between two attempts of all members to make their missing connections.
const REDIAL_MS: u64 = 1_000;

/// A hash of a store, and the revision that it is of.
type StoreHash = (u32, Revision);

/// What happens next.
#[derive(Clone, Copy, Debug)]
enum GroupEvent {
    /// Within a member, if it is still in this life.
    Within(usize, u32, Internal),
    /// Messages arrive.
    Message(Route),
    Act(usize),
    Fault,
    Relief(Relief),
    /// The process of a member ends, if it is still in this life.
    Crash(usize, u32),
    /// The others notice that this life of a member has ended.
    Missed(usize, u32),
    Start(usize),
    Redial,
    /// Only moves the clock.
    Nothing,
}

#[derive(Clone, Copy, Debug)]
enum Internal {
    Step(CoreId),
    Wake(CoreId, Tick),
    Mail(CoreId, CoreId),
    Disk(Token),
    Page(ShardId, Token),
    /// The oldest mark is durable.
    Mark,
    /// The oldest read of the log ends.
    LogRead,
    /// The pass of this number goes on.
    CopyStep(u64),
}

/// What became of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupReport {
    /// Equal for equal runs.
    pub trace: u64,
    /// Writes that were answered.
    pub written: usize,
    /// Reads that were answered.
    pub read: usize,
    /// Writes that were refused because the leader changed.
    pub refused: usize,
    /// Leases that have expired.
    pub expired: usize,
    /// Terms that had a leader.
    pub terms: usize,
    /// Members that crashed.
    pub crashes: usize,
    /// Members whose disks were replaced by empty ones.
    pub wiped: usize,
    /// Stored entries that another leader has replaced.
    pub replaced: usize,
    /// Appends that were rejected.
    pub rejected: usize,
    /// Stores that were copied.
    pub copies: usize,
    /// Stores that were set aside, since the copy was not proven to continue them.
    pub set_aside: usize,
    /// Members that were added.
    pub added: usize,
    /// Members that were removed and have left.
    pub removed: usize,
    /// Times that a member found its disk full.
    pub full: usize,
    /// Comparisons of hashes between members.
    pub compared: usize,
    /// Members whose pages were damaged.
    pub damaged: usize,
    /// Passes of copies that have met a damaged page.
    pub damaged_sources: usize,
    /// Times that a member has advised a salvage.
    pub salvage_advised: usize,
    /// Members whose logs were damaged.
    pub damaged_logs: usize,
    /// Members that gave up their pages to make room for a copy.
    pub cut: usize,
    /// Members that got another address.
    pub moved: usize,
    /// Members that set their data aside and rejoined.
    pub rejoined: usize,
    /// Clones that ran at another address.
    pub clones: usize,
    /// Members that were rolled back to an image.
    pub rollbacks: usize,
    /// Times that a member found another one's log forked from its own.
    pub forks_found: usize,
    /// Times that a member found a difference in an audit.
    pub audits_differed: usize,
    /// Members that a quorum contradicted.
    pub suspects: usize,
    /// Suspects that agreed with a quorum afterwards.
    pub cleared: usize,
    /// Odd members that could not rejoin.
    pub stayed_stopped: usize,
    /// 1 if in the end no quorum agreed.
    pub undecided: usize,
    /// Handshakes that were refused.
    pub refused_peers: usize,
    /// Leaders that gave up because they made no progress.
    pub stalled_leaders: usize,
    /// Times that a member was sent all tokens.
    pub tokens_shared: usize,
    /// Entries that leaders read from their log's files.
    pub entries_from_files: u64,
    /// Times that writes resumed while all faults stayed.
    pub resumed: usize,
}

/// The world of one seed.
struct Group {
    prng: Prng,
    clock: SimClock<GroupEvent>,
    members: Vec<SimMember>,
    network: Network,
    clients: Vec<GroupClient>,
    calls: u32,
    is_busy: bool,
    has_faults: bool,
    /// Something has happened after which writes have to resume.
    wants_check: bool,
    /// While all faults stay as they are: their ends, and the next faults.
    postponed: Option<Vec<GroupEvent>>,
    /// Copies that were asked for.
    loans: u64,
    /// Clients change the members, and keep at least so many voters.
    voters_min: Option<usize>,
    /// Members that a client has asked to remove.
    dismissed: BTreeSet<MemberId>,
    ledger: Ledger,
    /// If members may come to disagree.
    forks: Option<Forks>,
    report: GroupReport,
    sink: Option<fn(&str)>,
}

/// Runs a seed to its end.
///
/// # Panics
/// If anything is not as it has to be; the message says what.
#[must_use]
pub fn run(seed: u64, sink: Option<fn(&str)>) -> GroupReport {
    let mut prng = Prng::new(seed);
    let plans = draw_founders(seed, &mut prng);
    let voters_min = [None, None, Some(3), Some(1)][prng.below(4) as usize];
    let mut group = Group { sink, voters_min, has_faults: true, ..Group::new(plans, prng) };
    group.suffer();
    group.recover();
    group.compare();
    group.report
}

fn draw_founders(seed: u64, prng: &mut Prng) -> Vec<MachinePlan> {
    let count = if prng.percent(75) { 3 } else { 5 };
    let mut plans = founders(count, prng);
    for plan in &mut plans {
        vary(plan, prng);
        plan.draw_load(seed);
        plan.draw_memory(seed);
        plan.draw_pacing(seed);
        plan.draw_many_cores(seed);
        plan.node.audit.interval_ms = 300 + 400 * (seed % 3);
        plan.node.audit.span_ns = [3_000, 15_000, 50_000_000][(seed / 3 % 3) as usize];
        // A leader of near members forms fewer entries.
        plan.round_trip_ns = if seed.is_multiple_of(4) { 200_000 } else { 0 };
    }
    plans
}

fn founders(count: u64, prng: &mut Prng) -> Vec<MachinePlan> {
    let plan = |id| {
        let mut plan = MachinePlan::new(1, 1, prng.next_u64());
        plan.ring = 1_024;
        plan.node.member = MemberId(id);
        plan.node.founders = Members::founding(
            (1..=count)
                .map(|id| (MemberId(id), member_at(MemberId(id), &format!("http://m{id}:2380")))),
        );
        plan.node.membership.is_strict = false;
        plan.node.entry_sizes.entry_effects_max = 2;
        plan
    };
    (1..=count).map(plan).collect()
}

/// A member as its flags describe it.
fn member_at(MemberId(id): MemberId, address: &str) -> members::Member {
    let (peer_urls, client_urls) = (vec![address.to_owned()], vec![format!("http://m{id}:2379")]);
    members::Member { name: format!("m{id}"), peer_urls, client_urls, ..Default::default() }
}

fn vary(plan: &mut MachinePlan, prng: &mut Prng) {
    plan.cores = 1 + prng.below(2) as u16;
    plan.reshard(1 + prng.below(2) as u16);
    plan.layout.depth = 1 + prng.below(3) as usize;
    // Most transactions span several entries.
    plan.node.entry_sizes.entry_effects_max = 1 + prng.below(5) as usize;
    if prng.percent(50) {
        plan.node.checkpoint_behind.0 = 20 + prng.below(200);
    }
    if prng.percent(40) {
        // The leader's memory soon fails to reach a member that is away, and perhaps its files too.
        plan.node.memtable_bytes = 60_000 + prng.below(100_000);
        plan.node.log_retention_bytes = [0, 1 << 20, 4 << 30][prng.below(3) as usize];
    }
    plan.node.shares_tokens = prng.percent(30);
    plan.node.hash_checks.at_start = prng.percent(20);
    plan.node.hash_checks.period_ms = if prng.percent(20) { 2_000 } else { 0 };
}

impl Group {
    fn new(plans: Vec<MachinePlan>, prng: Prng) -> Group {
        let mut group = Group {
            ledger: Ledger::new(plans[0].node.founders.clone()),
            members: plans.into_iter().map(|plan| SimMember::new(plan, false)).collect(),
            network: Network::default(),
            clients: Vec::new(),
            calls: 0,
            prng,
            clock: SimClock::new(Tick(MS)),
            is_busy: true,
            has_faults: false,
            wants_check: false,
            postponed: None,
            loans: 0,
            voters_min: None,
            dismissed: BTreeSet::new(),
            forks: None,
            report: GroupReport::default(),
            sink: None,
        };
        group.clock.after_ns(REDIAL_MS * MS, GroupEvent::Redial);
        group
    }

    /// Clients work while faults happen.
    fn suffer(&mut self) {
        for at in 0..self.members.len() {
            self.members[at].has_room = self.prng.percent(20);
            // One founder may come late, when the others have a log.
            let longest_ms = if at == 0 && self.prng.percent(30) { 6_000 } else { 100 };
            self.within_ms(longest_ms, GroupEvent::Start(at));
        }
        let clients = 2 + self.prng.below(3) as usize;
        self.add_clients(clients);
        self.within_ms(2_000, GroupEvent::Fault);
        let mut left_ms = 4_000 + self.prng.below(8_000);
        while left_ms > 0 {
            let begun = self.clock.now();
            let is_early = self.turn_until(left_ms, |group| group.wants_check);
            let took_ms = self.clock.now().since(begun) / MS;
            left_ms = if is_early { left_ms.saturating_sub(took_ms) } else { 0 };
            self.expect_writes();
        }
    }

    fn add_clients(&mut self, count: usize) {
        for at in 0..count {
            self.clients.push(GroupClient::default());
            self.within_ms(1_000, GroupEvent::Act(at));
        }
    }

    /// All faults end, and the group serves again.
    fn recover(&mut self) {
        self.has_faults = false;
        self.relieve_all();
        let is_whole = self.members.iter().all(SimMember::is_whole);
        let has_leader = self.turn_until(3_000, |group| group.leader().is_some());
        assert!(has_leader || !is_whole, "no leader three election timeouts after the last fault");
        let written = self.report.written;
        let is_served = |group: &Group| group.report.written > written + 3;
        let serves = self.turn_until(30_000, is_served);
        assert!(serves, "the group does not serve after its last fault: {:?}", self.describe());
        // A member that has moved may not know where the leader is.
        self.turn_until(30_000, |group| group.change_of_address().is_none());
        self.is_busy = false;
    }

    /// All members come to the same store, and hold nothing for calls any more.
    fn compare(&mut self) {
        let is_settled = |group: &Group| {
            let rests = |at: usize| group.members[at].rests_at(group.ledger.newest());
            group.clients.iter().all(GroupClient::is_idle) && group.present().all(rests)
        };
        if !self.turn_until(30_000, is_settled) {
            let all = self.describe();
            panic!("the members do not come to rest at entry {}: {all:?}", self.ledger.newest());
        }
        self.report.entries_from_files +=
            self.members.iter().map(SimMember::entries_from_files).sum::<u64>();
        let present: Vec<usize> = self.present().collect();
        let hash = |at| self.hash_of(at).unwrap_or_else(|| panic!("member {at} has no hash"));
        let hashes: BTreeSet<StoreHash> = present.into_iter().map(hash).collect();
        assert_eq!(hashes.len(), 1, "members differ: {hashes:?}");
    }

    /// What a member that runs answers to `HashKV`.
    fn hash_of(&mut self, at: usize) -> Option<StoreHash> {
        match self.ask(at, Request::HashKv(Revision(0)))? {
            Answer::HashKv { hash, hashed, .. } => Some((hash, hashed)),
            other => panic!("member {at} answers HashKV with {other:?}"),
        }
    }

    /// The answer of a member that runs, if it gives one in time and does not refuse.
    fn ask(&mut self, at: usize, request: Request) -> Option<Answer> {
        let call = self.call(at, Caller::Member, request);
        self.turn_until(5_000, |group| group.members[at].replies.contains_key(&call));
        self.members[at].replies.remove(&call)?.ok()
    }

    fn describe(&self) -> Vec<String> {
        let network = format!("held: {:?}, cut: {:?}", self.network.held, self.network.cuts);
        self.present().map(|at| self.members[at].describe()).chain([network]).collect()
    }

    /// The members that were not removed.
    fn present(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|at| !self.ledger.members.is_removed(self.members[*at].id()))
    }

    /// The member that leads the newest term.
    fn leader(&self) -> Option<usize> {
        let leaders = self
            .members
            .iter()
            .enumerate()
            .filter(|(_, one)| !one.dir.is_foreign)
            .filter_map(|(at, one)| Some((one.leading()?, at)));
        leaders.max().map(|(_, at)| at)
    }

    fn place_of(&self, id: MemberId) -> Option<usize> {
        self.members.iter().position(|member| member.id() == id)
    }

    /// Makes a call at any core of a member that runs.
    fn call(&mut self, at: usize, caller: Caller, request: Request) -> CallId {
        self.calls += 1;
        let call = CallId { connection: 0, call: self.calls };
        let core = CoreId(self.prng.below(u64::from(self.members[at].plan.cores)) as u16);
        self.members[at].running().give(core, Input::Call(call, caller, request));
        self.wake(at, core, 0);
        call
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        self.report.trace = self.report.trace.rotate_left(9) ^ self.clock.now().0;
        if let Some(sink) = self.sink {
            sink(&format!("{:>12} {}", self.clock.now().0 / US, line()));
        }
    }

    /// Sets an event for any moment within a time.
    fn within_ms(&mut self, ms: u64, event: GroupEvent) {
        self.clock.after_ns(self.prng.below(ms * MS), event);
    }

    fn pass_ms(&mut self, ms: u64) {
        // The clock stands at the last event, so the time ends with one that does nothing.
        self.clock.after_ns(ms * MS, GroupEvent::Nothing);
        self.turn_until(ms, |_| false);
    }

    /// Lets time pass until something holds. False if it does not within `ms`.
    fn turn_until(&mut self, ms: u64, holds: impl Fn(&Group) -> bool) -> bool {
        let until = self.clock.now().plus_ms(ms);
        for _ in 0..EVENTS_MAX {
            if holds(self) {
                return true;
            }
            if self.clock.next_at().is_none_or(|at| at > until) {
                return false;
            }
            let event = self.clock.advance().expect("it was looked at just now");
            self.turn(event);
        }
        panic!("the world spins")
    }

    fn turn(&mut self, event: GroupEvent) {
        if let Some(postponed) = &mut self.postponed
            && matches!(event, GroupEvent::Fault | GroupEvent::Relief(_) | GroupEvent::Start(_))
        {
            return postponed.push(event);
        }
        match event {
            GroupEvent::Within(at, life, internal) if self.members[at].is_in_life(life) => {
                self.turn_within(at, internal)
            }
            GroupEvent::Message(route) => {
                let (from, to, _) = route;
                let ids = (self.members[from].id(), self.members[to].id());
                while let Some(message) = self.network.take(route, ids, self.clock.now()) {
                    self.see_arrival(to, &message);
                    self.tell(to, Input::Peer(ids.0, message));
                }
            }
            GroupEvent::Act(client) => self.act(client),
            GroupEvent::Fault if self.has_faults => self.fault(),
            GroupEvent::Relief(relief) => self.relieve(relief),
            GroupEvent::Crash(at, life) if self.has_faults && self.members[at].is_in_life(life) => {
                self.crash_for(at, 100)
            }
            GroupEvent::Missed(at, life) if self.members[at].life == life => self.disconnect(at),
            GroupEvent::Start(at) => self.start(at),
            GroupEvent::Redial => {
                (0..self.members.len()).for_each(|at| self.redial(at));
                self.clock.after_ns(REDIAL_MS * MS, GroupEvent::Redial);
            }
            GroupEvent::Within(..)
            | GroupEvent::Nothing
            | GroupEvent::Fault
            | GroupEvent::Crash(..)
            | GroupEvent::Missed(..) => {}
        }
    }

    fn turn_within(&mut self, at: usize, internal: Internal) {
        let member = &mut self.members[at];
        let is_stalled = match internal {
            Internal::Step(_) | Internal::Wake(..) | Internal::Mail(..) => false,
            Internal::Disk(_) | Internal::LogRead => member.is_log_stalled,
            Internal::Page(..) | Internal::Mark | Internal::CopyStep(_) => member.are_pages_stalled,
        };
        if member.is_paused || is_stalled {
            return member.parked.push(internal);
        }
        let (core, pause_ns) = match internal {
            Internal::Step(core) => return self.step(at, core),
            Internal::Wake(core, tick) => {
                let is_wanted = member.waking[usize::from(core.0)].take_if(|at| *at == tick);
                let Some(_) = is_wanted else { return };
                (core, 0)
            }
            Internal::Mail(from, to) => (member.deliver(from, to), self.prng.below(20 * US)),
            Internal::Disk(token) => (member.disk_done(token, &mut self.prng), 0),
            Internal::Page(shard, token) => (member.page_done(shard, token, &mut self.prng), 0),
            Internal::Mark => (member.mark_done(), 0),
            Internal::LogRead => (member.log_read_done(), 0),
            Internal::CopyStep(number) => return self.step_copy(at, number),
        };
        self.wake(at, core, pause_ns);
    }

    fn after_ns(&mut self, ns: u64, at: usize, internal: Internal) {
        self.clock.after_ns(ns, GroupEvent::Within(at, self.members[at].life, internal));
    }

    fn wake(&mut self, at: usize, core: CoreId, pause_ns: u64) {
        if !std::mem::replace(&mut self.members[at].stepping[usize::from(core.0)], true) {
            self.after_ns(pause_ns, at, Internal::Step(core));
        }
    }

    /// Tells a member something, if it runs.
    fn tell(&mut self, at: usize, input: Input) {
        if let Some(machine) = &mut self.members[at].machine {
            machine.give(CoreId(0), input);
            self.wake(at, CoreId(0), 0);
        }
    }

    fn step(&mut self, at: usize, core: CoreId) {
        let now = self.clock.now();
        let again = self.members[at].step(core, now);
        self.see_member(at);
        if again.more {
            self.wake(at, core, 5 * US);
        }
        let waking = &mut self.members[at].waking[usize::from(core.0)];
        if let Some(tick) = again.wake_at.filter(|tick| waking.replace(*tick) != Some(*tick)) {
            let ns = self.members[at].clock.ns_until(tick, now);
            self.after_ns(ns + US, at, Internal::Wake(core, tick));
        }
        for (from, to, mail) in std::mem::take(&mut self.members[at].running().sent) {
            let delay_ns = self.prng.below(50 * US);
            let tick = self.members[at].post.send(now, (from, to), mail, delay_ns);
            self.after_ns(tick.since(now), at, Internal::Mail(from, to));
        }
        for token in self.members[at].begin_disk() {
            let delay_ns = 20 * US + self.delay_ns(5, 20 * MS) + self.members[at].disk_ms * MS;
            self.after_ns(delay_ns, at, Internal::Disk(token));
        }
        for (shard, token) in self.members[at].begin_pages() {
            self.after_ns(
                100 * US + self.members[at].disk_ms * MS,
                at,
                Internal::Page(shard, token),
            );
        }
        for (to, message) in std::mem::take(&mut self.members[at].running().peers) {
            self.send(at, to, message);
        }
        self.answers(at);
        self.serve_runtime(at);
    }

    /// Up to a millisecond, and longer in so many of a hundred cases while there are faults.
    fn delay_ns(&mut self, percent: u64, longest_ns: u64) -> u64 {
        let is_slow = self.has_faults && self.prng.percent(percent);
        self.prng.below(if is_slow { longest_ns } else { MS })
    }

    fn send(&mut self, from: usize, to: MemberId, message: PeerMessage) {
        self.see_departure(from, &message);
        let Some(to) = self.place_of(to).filter(|to| self.members[*to].runs()) else { return };
        let route = (from, to, Channel::of(&message));
        let due = self.clock.now().plus_ns(50 * US + self.delay_ns(3, 50 * MS));
        if let Some(tick) = self.network.send(route, message, due) {
            self.clock.at(tick, GroupEvent::Message(route));
        }
    }
}
