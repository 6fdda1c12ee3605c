//! One seed: a member that lives, dies and lives again under random clients.

mod balance;
mod formats;
mod hazards;
mod lives;
mod moves;
mod pages;
mod reshards;
mod snapshots;
mod space;
mod watches;

use std::collections::BTreeMap;

use super::checker::{Checker, OpId};
use super::clock::SimClock;
use super::disk::SimLogDisk;
use super::machine::{Machine, MachinePlan};
use super::mail::CoreMail;
use super::model::shown;
use super::page_disk::SimPageDisk;
use super::watched::WatchedStream;
use super::workload::{Topic, Workload};
use crate::base::crc::crc32c_append;
use crate::base::prng::Prng;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, LeaseId, ShardId, Tick};
use crate::compactor::Mode;
use crate::node::{Input, Topology};
use crate::shard::disk::{DiskFault, Token};
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Reply, Request};
use hazards::Hazards;
use moves::Moves;
use snapshots::Snapshots;
use space::Space;

const US: u64 = 1_000;
const MS: u64 = 1_000_000;
/// Events of one seed. More of them: something spins.
const EVENTS_MAX: u64 = 2_000_000;
/// Chosen so that no seed of tests/sim/seeds.txt varies that was found before.
const VARIED_SALT: u64 = 0xa_0000_0000;
const DEPOSE_SALT: u64 = 0xb_0000_0000;

#[derive(Clone, Copy, Debug)]
enum WorldEvent {
    Step(CoreId),
    Wake(CoreId, Tick),
    Mail(CoreId, CoreId),
    Disk(Token),
    Page(ShardId, Token),
    Act(usize),
    Watch,
    Renew,
    Depose,
    Drain(CallId),
    MoveOut,
    MoveIn(u32),
    GiveUp(usize, OpId),
    Snapshot,
}

#[derive(Debug)]
struct WorldClient {
    core: CoreId,
    calls: u32,
    /// The operation under way, and a request that is to follow.
    op: Option<(OpId, CallId, Request)>,
    follow_up: Option<Request>,
}

/// What became of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorldReport {
    /// Equal for equal runs.
    pub trace: u64,
    /// Answers that were found right.
    pub judged: usize,
    /// Watch events seen.
    pub events: usize,
    /// Watch messages that were fragments.
    pub fragments: usize,
    /// Watchers that moved to another core with their connections.
    pub moved_watchers: usize,
    /// Lives that ended in a crash.
    pub crashes: usize,
    /// Those of them that ended before the member served.
    pub cut_starts: usize,
    /// Recoveries that found a torn end.
    pub torn: usize,
    /// Members that stopped for a fault of their disk.
    pub halts: usize,
    /// Terms that ended before their member did.
    pub deposed: usize,
    /// Starts from a checkpoint.
    pub checkpointed: usize,
    /// Starts from shards that were a checkpoint apart.
    pub apart: usize,
    /// Snapshots that were taken.
    pub snapshots: usize,
    /// Pages that were read.
    pub page_reads: usize,
    /// Pages that found no space.
    pub full: usize,
    /// Times that the store was written for another number of shards.
    pub resharded: usize,
    /// Times that this was cut short.
    pub reshards_cut: usize,
    /// The store's last revision.
    pub revision: i64,
}

/// The world of one seed.
pub struct World {
    plan: MachinePlan,
    prng: Prng,
    clock: SimClock<WorldEvent>,
    disk: SimLogDisk,
    pages: SimPageDisk,
    machine: Machine,
    post: CoreMail,
    checker: Checker,
    workload: Workload,
    clients: Vec<WorldClient>,
    streams: BTreeMap<CallId, WatchedStream>,
    calls: u32,
    /// Calls whose clients have given up.
    given_up: BTreeMap<CallId, OpId>,
    /// Batches of this life that the checker has seen.
    observed: RingIndex,
    stepping: Vec<bool>,
    waking: Vec<Option<Tick>>,
    /// Clients ask.
    is_busy: bool,
    /// What most of it is about.
    topic: Option<Topic>,
    /// Draws when the store is written for another number of shards.
    reshards: Option<Prng>,
    space: Option<Space>,
    moves: Option<Moves>,
    /// Of a large store.
    hazards: Option<Hazards>,
    snapshots: Snapshots,
    /// An operator upgrades the storage format after so many answers.
    upgrade_after: Option<usize>,
    /// The member has served: from then on an empty log is a lost one.
    is_used: bool,
    /// Draws when the member gives up its lead.
    deposes: Option<Prng>,
    /// Events until the next disk operation that ends fails.
    fault_in: Option<u64>,
    answered: usize,
    handled: u64,
    report: WorldReport,
    /// Where lines of the trace go, if anywhere.
    sink: Option<fn(&str)>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "World({:?}, {:?})", self.plan, self.report)
    }
}

/// Half of the seeds vary more, by draws of their own: what was added later leaves the other half
/// as it was, and with it the seeds that once found something.
fn varied(seed: u64) -> Option<Prng> {
    let mut prng = Prng::new(seed ^ VARIED_SALT);
    prng.percent(50).then_some(prng)
}

/// A quarter of the seeds end terms, by draws of their own.
fn deposes(seed: u64) -> Option<Prng> {
    let mut prng = Prng::new(seed ^ DEPOSE_SALT);
    prng.percent(25).then_some(prng)
}

/// Runs a seed to its end.
///
/// # Panics
/// If anything is not as it has to be; the message says what.
#[must_use]
pub fn run(seed: u64, sink: Option<fn(&str)>) -> WorldReport {
    let mut prng = Prng::new(seed);
    let mut plan = MachinePlan::draw(&mut prng);
    let mut varied = varied(seed);
    if let Some(prng) = &mut varied {
        plan.vary(prng);
    }
    let mut hazards = Hazards::drawn(seed);
    if let Some(hazards) = &mut hazards {
        plan.enlarge(&mut hazards.prng);
    }
    plan.draw_load(seed);
    plan.draw_memory(seed);
    plan.draw_pacing(seed);
    plan.draw_many_cores(seed);
    let (disk, pages) = (SimLogDisk::default(), SimPageDisk::new(plan.shards));
    let clock = SimClock::new(Tick(MS));
    let machine = Machine::boot(&plan, &disk, &pages, false, clock.now());
    let machine = machine.expect("empty disks are a new member's");
    let mut workload = Workload::new(prng.next_u64());
    let mut topic = None;
    if let Some(prng) = &mut varied {
        topic = [None, Some(Topic::Leases), Some(Topic::History)][prng.below(3) as usize];
        workload.vary(topic);
    }
    if hazards.is_some() {
        workload.enlarge();
    }
    if plan.node.quota_bytes.is_some() {
        workload.play_kubernetes();
    }
    let mut world = World {
        prng,
        clock,
        disk,
        pages,
        machine,
        post: CoreMail::default(),
        checker: checker_for(&plan, hazards.as_ref()),
        workload,
        clients: Vec::new(),
        streams: BTreeMap::new(),
        calls: 0,
        given_up: BTreeMap::new(),
        observed: 0,
        stepping: vec![false; plan.cores.into()],
        waking: vec![None; plan.cores.into()],
        is_busy: false,
        topic,
        reshards: reshards::drawn(seed),
        space: Space::drawn(seed),
        moves: Moves::drawn(seed),
        hazards,
        snapshots: Snapshots::default(),
        upgrade_after: formats::upgrade_after(seed),
        is_used: false,
        deposes: deposes(seed),
        fault_in: None,
        answered: 0,
        handled: 0,
        report: WorldReport::default(),
        sink,
        plan,
    };
    world.note(|world| format!("{:?}", world.plan));
    world.live();
    world.report.revision = world.checker.model().revision().0;
    world.report.judged = world.checker.judged;
    world.report
}

fn checker_for(plan: &MachinePlan, hazards: Option<&Hazards>) -> Checker {
    let mut checker = Checker::default();
    checker.may_fill = plan.node.quota_bytes.is_some();
    // Disks that stall keep a write in its queue for longer than a request may take.
    checker.may_overflow = plan.node.writes_waiting_max < crate::base::limits::WRITES_WAITING_MAX
        || hazards.is_some() && (plan.node.write_window_bytes > 0 || checker.may_fill);
    checker.retention_ms = match plan.node.compaction {
        Mode::Periodic(ms) => Some(ms),
        Mode::Off | Mode::Revisions(_) => None,
    };
    checker
}

impl World {
    fn note(&mut self, line: impl FnOnce(&World) -> String) {
        let line = line(self);
        let crc = crc32c_append(self.clock.now().0 as u32, line.as_bytes());
        self.report.trace = self.report.trace.rotate_left(9) ^ u64::from(crc);
        if let Some(sink) = self.sink {
            sink(&format!("{:>12} {line}", self.clock.now().0 / US));
        }
    }

    // --- one thing after the other ----------------------------------------------------------

    /// Lets time pass.
    fn idle(&mut self, ms: u64) {
        let until = self.clock.now().plus_ms(ms);
        while self.clock.next_at().is_some_and(|at| at <= until) && !self.is_cut() {
            self.turn();
        }
    }

    fn turn(&mut self) {
        self.handled += 1;
        assert!(self.handled < EVENTS_MAX, "the world spins");
        if let Some(hazards) = &mut self.hazards {
            hazards.count_event();
        }
        let event = self.clock.advance().expect("a member always waits for its next tick");
        match event {
            WorldEvent::Step(core) => self.step(core),
            WorldEvent::Wake(core, at) => {
                if self.waking[usize::from(core.0)] == Some(at) {
                    self.wake(core, 0);
                }
            }
            WorldEvent::Mail(from, to) => {
                let mail = self.post.take(from, to).expect("mail arrives once");
                self.machine.give(to, Input::Mail(from, mail));
                self.wake_soon(to);
            }
            WorldEvent::Disk(token) => self.disk_done(token),
            WorldEvent::Page(shard, token) => self.page_done(shard, token),
            WorldEvent::Act(client) => self.act(client),
            WorldEvent::Watch => self.watch(),
            WorldEvent::Renew => self.renew(),
            WorldEvent::Depose => self.depose(),
            WorldEvent::Drain(call) => self.drain(call),
            WorldEvent::MoveOut => self.move_out(),
            WorldEvent::MoveIn(connection) => self.move_in(connection),
            WorldEvent::GiveUp(client, id) => self.give_up(client, id),
            WorldEvent::Snapshot => self.snapshot(),
        }
    }

    fn wake_soon(&mut self, core: CoreId) {
        let pause = if self.prng.percent(3) { 3 * MS } else { 20 * US };
        let pause = self.prng.below(pause) + self.stall_ns();
        self.wake(core, pause);
    }

    fn wake(&mut self, core: CoreId, pause_ns: u64) {
        if !std::mem::replace(&mut self.stepping[usize::from(core.0)], true) {
            self.clock.after_ns(pause_ns, WorldEvent::Step(core));
        }
    }

    fn step(&mut self, core: CoreId) {
        self.stepping[usize::from(core.0)] = false;
        let now = self.clock.now();
        let again = self.machine.step(core, now);
        let committed = self.machine.shared.ring.committed().position;
        while self.observed < committed {
            self.observed += 1;
            let batch = self.machine.shared.ring.batch(self.observed);
            let batch = batch.expect("the ring shows what was published in one step");
            self.checker.committed(&batch, now);
            self.note(|_| format!("committed {} to revision {}", batch.index, batch.last));
        }
        self.checker.visible(self.machine.shared.ring.visible().position);
        self.check_window();
        if again.more {
            self.wake(core, 5 * US);
        }
        self.waking[usize::from(core.0)] = again.wake_at;
        if let Some(at) = again.wake_at {
            self.clock.at(Tick(at.0.max(now.0 + US)), WorldEvent::Wake(core, at));
        }
        for (from, to, mail) in std::mem::take(&mut self.machine.sent) {
            // A read of the past has to be overtaken by what makes it past.
            let slow = if self.topic == Some(Topic::History) { 25 } else { 5 };
            let slowest = if self.prng.percent(slow) { 5 * MS } else { 50 * US };
            let delay = self.prng.below(slowest);
            let at = self.post.send(now, (from, to), mail, delay);
            self.clock.at(at, WorldEvent::Mail(from, to));
        }
        self.begin_disk();
        self.begin_pages();
        self.save();
        for (core, call, reply) in std::mem::take(&mut self.machine.replies) {
            self.answer(core, call, reply);
        }
        self.tell();
    }

    // --- disk -----------------------------------------------------------------------------

    fn begin_disk(&mut self) {
        for op in std::mem::take(&mut self.machine.disk) {
            let delay = self.disk_delay_ns();
            self.clock.after_ns(delay, WorldEvent::Disk(op.token));
            self.disk.begin(op);
        }
    }

    fn disk_delay_ns(&mut self) -> u64 {
        let slowest = if self.prng.percent(5) { 20 * MS } else { MS };
        20 * US + self.prng.below(slowest) + self.stall_ns()
    }

    /// What the operation that ends now fails with, if its turn to fail has come.
    fn disk_fault(&mut self) -> Option<DiskFault> {
        let left = self.fault_in.as_mut()?;
        *left = left.saturating_sub(1);
        if *left > 0 {
            return None;
        }
        self.fault_in = None;
        let full = self.prng.percent(40);
        Some(if full { DiskFault::NoSpace } else { DiskFault::Os(5) })
    }

    fn disk_done(&mut self, token: Token) {
        let fault = self.disk_fault().or_else(|| self.segment_fault(token));
        let result = fault.map_or(Ok(()), Err);
        let is_final = result.is_err() && self.disk.is_write(token);
        self.checker.may_fill |= fault == Some(DiskFault::NoSpace);
        match result {
            Ok(()) => self.disk.finish(token),
            Err(_) => {
                self.note(|_| format!("{token:?} fails: {result:?}"));
                self.disk.fail(token, &mut self.prng);
            }
        }
        self.machine.give(Topology::ORDERER, Input::Disk(token, result));
        if is_final {
            self.step(Topology::ORDERER);
            assert!(self.machine.halted.is_some(), "a member lives on without its log");
        } else {
            self.wake_soon(Topology::ORDERER);
        }
    }

    // --- clients --------------------------------------------------------------------------

    fn begin_clients(&mut self) {
        let cores = u64::from(self.plan.cores);
        for at in 0..2 + self.prng.below(10) as usize {
            let core = CoreId(self.prng.below(cores) as u16);
            self.clients.push(WorldClient { core, calls: 0, op: None, follow_up: None });
            self.clock.after_ns(self.prng.below(MS), WorldEvent::Act(at));
        }
        self.clock.after_ns(self.prng.below(MS), WorldEvent::Watch);
        self.clock.after_ns(MS, WorldEvent::Depose);
        if self.moves.is_some() {
            self.clock.after_ns(MS, WorldEvent::MoveOut);
        }
        if self.hazards.is_some() {
            self.clock.after_ns(MS, WorldEvent::Snapshot);
        }
        if self.topic == Some(Topic::Leases) {
            self.clock.after_ns(MS, WorldEvent::Renew);
        }
    }

    /// The term ends while the member goes on. Another one opens after an election.
    fn depose(&mut self) {
        let Some(prng) = self.deposes.as_mut().filter(|_| self.is_busy) else { return };
        let longest = [MS, 20 * MS, 3_000 * MS][prng.below(3) as usize];
        let pause_ns = prng.below(longest);
        self.clock.after_ns(pause_ns, WorldEvent::Depose);
        if self.machine.is_open() {
            self.report.deposed += 1;
            self.note(|_| "leads no more".to_owned());
            self.machine.step_down(self.clock.now());
            self.wake(Topology::ORDERER, 0);
        }
    }

    /// A client renews leases at the last moment, or just too late.
    fn renew(&mut self) {
        if !self.is_busy {
            return;
        }
        let now = self.clock.now();
        let is_due = |at: Tick| at <= now && now.since(at) < MS;
        let due: Vec<LeaseId> =
            self.checker.deadlines().filter(|(_, at)| is_due(*at)).map(|(id, _)| id).collect();
        for id in due {
            if let Some(at) = self.clients.iter().position(|client| client.op.is_none()) {
                let request = Request::LeaseKeepAlive(id);
                self.send(at, request.clone(), request);
            }
        }
        let next = self.checker.deadlines().map(|(_, at)| at).filter(|at| *at > now).min();
        let next = next.unwrap_or(now.plus_ms(500));
        self.clock.at(Tick(next.0 + self.prng.below(100 * US)), WorldEvent::Renew);
    }

    fn act(&mut self, at: usize) {
        if !self.is_busy || self.clients[at].op.is_some() {
            return;
        }
        if let Some(request) = self.clients[at].follow_up.take() {
            self.send(at, request.clone(), request);
            return;
        }
        let newest = self.machine.shared.writes.newest_taken();
        let (request, checked) = self.workload.next(self.checker.model_mut(), newest);
        self.send(at, request, checked);
    }

    /// An operation of a client of its own.
    fn ask(&mut self, core: CoreId, request: Request) {
        self.clients.push(WorldClient { core, calls: 0, op: None, follow_up: None });
        self.send(self.clients.len() - 1, request.clone(), request);
    }

    fn send(&mut self, at: usize, request: Request, checked: Request) {
        let visible = self.machine.shared.ring.visible().position;
        let id = self.checker.sent(request.clone(), visible, self.clock.now());
        let client = &mut self.clients[at];
        client.calls += 1;
        let call = CallId { connection: at as u32, call: client.calls };
        let core = client.core;
        client.op = Some((id, call, request));
        self.machine.give(core, Input::Call(call, Caller::Anonymous, checked.clone()));
        self.note(|_| format!("#{id} {core} {checked:?}"));
        if let Some(patience_ns) = self.patience_ns() {
            self.clock.after_ns(patience_ns, WorldEvent::GiveUp(at, id));
        }
        self.wake_soon(core);
    }

    /// A client waits no longer and asks something else.
    fn give_up(&mut self, at: usize, id: OpId) {
        let op = self.clients[at].op.take_if(|(waited, ..)| *waited == id);
        let Some((id, call, _)) = op else { return };
        self.note(|_| format!("#{id} is given up"));
        self.checker.gave_up(id);
        self.given_up.insert(call, id);
        self.clock.after_ns(MS, WorldEvent::Act(at));
    }

    fn answer(&mut self, core: CoreId, call: CallId, reply: Reply) {
        if call.connection == formats::CONNECTION {
            return;
        }
        if call.connection == snapshots::CONNECTION {
            return self.leave_snapshot();
        }
        let committed = self.machine.shared.ring.committed().position;
        if let Some(id) = self.given_up.remove(&call) {
            return self.checker.answered_cancelled(id, &reply, committed);
        }
        let at = call.connection as usize;
        let client = &mut self.clients[at];
        let (id, asked, request) = client.op.take().expect("an answer to what was asked");
        assert_eq!((asked, client.core), (call, core), "an answer to another call");
        self.answered += 1;
        if self.prng.percent(30) {
            client.follow_up = Workload::next_page(&request, &reply);
        }
        self.note(|_| format!("#{id} answered: {}", shown(&reply)));
        self.checker.answered(id, reply, committed);
        let long = if self.topic == Some(Topic::Leases) { 88 } else { 98 };
        let pause = match self.prng.below(100) {
            0..70 => 200 * US,
            later if later < long => 3 * MS,
            _ => 3_000 * MS,
        };
        let pause = self.prng.below(pause);
        self.clock.after_ns(pause, WorldEvent::Act(at));
    }
}
