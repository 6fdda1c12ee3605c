//! A member of a simulated group: its disks and its clock, and its cores while it lives.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Internal;
use super::copies::Borrowing;
use crate::base::batch::Batch;
use crate::base::members::Members;
use crate::base::prng::Prng;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, RaftIndex, ShardId, Term, Tick};
use crate::node::{Boot, Greeting, Input, Replica};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::wal::Recovered;
use crate::sim::disk::{CrashKind, SimLogDisk};
use crate::sim::machine::{Again, Machine, MachinePlan};
use crate::sim::mail::CoreMail;
use crate::sim::page_disk::SimPageDisk;
use crate::wire::call::{CallId, Reply};

/// The clock of a member. It drifts, stands still and jumps.
#[derive(Clone, Copy, Debug)]
pub(super) struct DriftingClock {
    /// The true time of the last reading, and that reading.
    last: (Tick, Tick),
    /// Its speed.
    pub(super) percent: u64,
    pub(super) is_frozen: bool,
}

impl DriftingClock {
    pub(super) fn read(&mut self, now: Tick) -> Tick {
        let passed_ns =
            if self.is_frozen { 0 } else { now.since(self.last.0) * self.percent / 100 };
        self.last = (now, self.last.1.plus_ns(passed_ns));
        self.last.1
    }

    pub(super) fn jump(&mut self, ms: u64) {
        self.last.1 = self.last.1.plus_ms(ms);
    }

    /// True nanoseconds until it shows a time.
    pub(super) fn ns_until(&mut self, shown: Tick, now: Tick) -> u64 {
        shown.0.saturating_sub(self.read(now).0) * 100 / self.percent
    }
}

/// One member.
pub(super) struct SimMember {
    pub(super) plan: MachinePlan,
    pub(super) clock: DriftingClock,
    pub(super) disk: SimLogDisk,
    pub(super) pages: SimPageDisk,
    /// Whether it has ever served: from then on an empty log is a lost one.
    is_used: bool,
    /// Whether it was added later. Then its first store is a copy.
    pub(super) has_joined: bool,
    /// It copies a store before it starts.
    pub(super) is_behind: bool,
    pub(super) borrowing: Option<Borrowing>,
    /// It was told that it is removed, and never starts again.
    pub(super) has_left: bool,
    /// What its log holds while it does not run.
    pub(super) stored: Option<Recovered>,

    pub(super) is_paused: bool,
    pub(super) is_stalled: bool,
    pub(super) is_full: bool,
    /// What waits for the end of a pause or of a stall of the disk.
    pub(super) parked: Vec<Internal>,

    /// While it runs.
    pub(super) machine: Option<Machine>,
    pub(super) life: u32,
    pub(super) post: CoreMail,
    pub(super) stepping: Vec<bool>,
    pub(super) waking: Vec<Option<Tick>>,
    observed: RingIndex,
    pub(super) replies: BTreeMap<CallId, Reply>,
    /// The members as its connections know them.
    pub(super) told: Arc<Members>,
}

impl SimMember {
    /// A member with empty disks that does not run yet.
    pub(super) fn new(plan: MachinePlan) -> SimMember {
        let cores = usize::from(plan.cores);
        let percent = 95 + plan.node.seed % 11;
        SimMember {
            clock: DriftingClock { last: (Tick(0), Tick(0)), percent, is_frozen: false },
            disk: SimLogDisk::default(),
            pages: SimPageDisk::new(plan.shards),
            plan,
            is_used: false,
            has_joined: false,
            is_behind: false,
            borrowing: None,
            has_left: false,
            stored: None,
            is_paused: false,
            is_stalled: false,
            is_full: false,
            parked: Vec::new(),
            machine: None,
            life: 0,
            post: CoreMail::default(),
            stepping: vec![false; cores],
            waking: vec![None; cores],
            observed: 0,
            replies: BTreeMap::new(),
            told: Arc::default(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.plan.node.member
    }

    /// The process ends as it stands.
    pub(super) fn crash(&mut self, end: CrashKind, prng: &mut Prng) {
        self.is_used |= self.log().is_some_and(|log| log.awaited().is_none());
        self.machine = None;
        self.disk.crash(end, prng);
        self.pages.crash(end, prng);
        let log = Boot::recover_log(&self.disk, &self.pages, &self.plan.whose(self.is_used));
        self.stored = Some(log.unwrap_or_else(|refused| panic!("a start was refused: {refused}")));
    }

    /// Its disks are replaced by empty ones, while it does not run.
    pub(super) fn wipe(&mut self) {
        (self.disk, self.pages) = (SimLogDisk::default(), SimPageDisk::new(self.plan.shards));
        (self.is_used, self.plan.is_lost, self.stored) = (false, false, None);
        self.is_behind = self.has_joined;
    }

    pub(super) fn start(&mut self, now: Tick, seed: u64) {
        self.plan.node.seed = seed;
        (self.is_paused, self.is_stalled, self.clock.is_frozen) = (false, false, false);
        let now = self.clock.read(now);
        let machine = Machine::boot(&self.plan, &self.disk, &self.pages, self.is_used, now);
        self.machine =
            Some(machine.unwrap_or_else(|refused| panic!("a start was refused: {refused}")));
        self.life += 1;
        self.post = CoreMail::default();
        self.stepping.fill(false);
        self.waking.fill(None);
        self.parked.clear();
        self.observed = 0;
        self.replies.clear();
        (self.stored, self.told) = (None, Arc::default());
    }

    /// What it says of itself.
    pub(super) fn greeting(&self) -> Greeting {
        Greeting {
            member: self.id(),
            life: self.life.into(),
            name: String::new(),
            client_urls: Vec::new(),
            has_entries: self.last_index() > RaftIndex(0),
        }
    }

    pub(super) fn last_index(&self) -> RaftIndex {
        let stored = self.stored.as_ref().map(|log| log.last().index);
        self.log().map(Replica::last_index).or(stored).unwrap_or_default()
    }

    /// Whether it has a store and a log that it can vouch for, or has left.
    pub(super) fn is_whole(&self) -> bool {
        let has_served = self.is_used || self.log().is_some_and(|log| log.awaited().is_none());
        self.has_left || has_served && !self.is_behind && !self.plan.is_lost
    }

    pub(super) fn runs(&self) -> bool {
        self.machine.is_some()
    }

    pub(super) fn is_in_life(&self, life: u32) -> bool {
        self.runs() && self.life == life
    }

    pub(super) fn running(&mut self) -> &mut Machine {
        self.machine.as_mut().expect("a member that runs")
    }

    pub(super) fn log(&self) -> Option<&Replica> {
        self.machine.as_ref().and_then(Machine::replica)
    }

    /// The term that it leads.
    pub(super) fn leading(&self) -> Option<Term> {
        self.log().and_then(Replica::leading)
    }

    /// Whether it serves, has applied an entry, and holds nothing for any call.
    pub(super) fn rests_at(&self, index: RaftIndex) -> bool {
        self.log().is_some_and(|log| log.awaited().is_none())
            && self.machine.as_ref().is_some_and(|machine| {
                machine.shared.visible_index() == index && machine.held().is_empty()
            })
    }

    pub(super) fn describe(&self) -> String {
        let running = self.machine.as_ref().zip(self.log()).map(|(machine, log)| {
            (machine.shared.visible_index(), log.leader(), log.awaited(), machine.held())
        });
        format!("member {}: log up to {}, {running:?}", self.id(), self.last_index())
    }

    /// Whether its disk has an entry, or a checkpoint that covers it.
    pub(super) fn stores(&self, index: RaftIndex, term: Term) -> bool {
        if let Some(log) = &self.stored {
            let mut points = log.points();
            return index <= log.base().index
                || points.any(|at| (at.index, at.term) == (index, term));
        }
        let Some((machine, log)) = self.machine.as_ref().zip(self.log()) else { return false };
        log.stored_term(index).map_or(index <= machine.shared.visible_index(), |own| own == term)
    }

    pub(super) fn step(&mut self, core: CoreId, now: Tick) -> Again {
        self.stepping[usize::from(core.0)] = false;
        let now = self.clock.read(now);
        let again = self.running().step(core, now);
        assert_eq!(self.running().halted, None, "a member halts without a fault of its disk");
        for (_, call, reply) in std::mem::take(&mut self.running().replies) {
            self.replies.insert(call, reply);
        }
        if let Some(is_lost) = self.running().first_outbox().is_lost.take() {
            self.plan.is_lost = is_lost;
        }
        again
    }

    /// The next batch that it has committed.
    pub(super) fn observe(&mut self) -> Option<Arc<Batch>> {
        let shared = &self.machine.as_ref()?.shared;
        (self.observed < shared.committed().1).then(|| {
            self.observed += 1;
            shared.batch(self.observed).expect("the ring shows what one step publishes")
        })
    }

    /// Mail arrives. The core that hears of it, here and below.
    pub(super) fn deliver(&mut self, from: CoreId, to: CoreId) -> CoreId {
        let mail = self.post.take(from, to).expect("mail arrives once");
        self.running().give(to, Input::Mail(from, mail));
        to
    }

    pub(super) fn begin_disk(&mut self) -> Vec<Token> {
        let ops = std::mem::take(&mut self.running().disk);
        let tokens = ops.iter().map(|op| op.token).collect();
        ops.into_iter().for_each(|op| self.disk.begin(op));
        tokens
    }

    pub(super) fn begin_pages(&mut self) -> Vec<(ShardId, Token)> {
        let ops = std::mem::take(&mut self.running().pages);
        let tokens = ops.iter().map(|(shard, op)| (*shard, op.token)).collect();
        ops.into_iter().for_each(|(shard, op)| self.pages.begin(shard, op));
        tokens
    }

    pub(super) fn disk_done(&mut self, token: Token, prng: &mut Prng) -> CoreId {
        let result = if self.is_full && self.disk.takes_space(token) {
            self.disk.fail(token, prng);
            Err(DiskFault::NoSpace)
        } else {
            self.disk.finish(token);
            Ok(())
        };
        self.running().give(CoreId(0), Input::Disk(token.0, result));
        CoreId(0)
    }

    pub(super) fn page_done(&mut self, shard: ShardId, token: Token, prng: &mut Prng) -> CoreId {
        let input = match self.is_full && self.pages.is_page_write(shard, token) {
            true => self.pages.fail(shard, token, DiskFault::NoSpace, prng),
            false => self.pages.finish(shard, token),
        };
        let core = self.running().topology.home(shard);
        self.running().give(core, input);
        core
    }
}
