//! A member of a simulated group: its disks and its clock, and its cores while it lives.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Internal;
use super::copies::SimPass;
use super::directory::SimDirectory;
use super::images::SimImage;
use crate::base::batch::Batch;
use crate::base::canary::{ApplyBug, swap_apply_bug};
use crate::base::members::{Member, Members};
use crate::base::prng::Prng;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, MemberId, RaftIndex, Revision, ShardId, Term, Tick};
use crate::node::{
    Boot, Core, Input, LogRead, Loss, Mail, Mark, Replica, StartupPlan, StoreState, ToOrderer,
};
use crate::peers::{Handshake, Hello, Verdict};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::wal::Medium as _;
use crate::sim::disk::CrashKind;
use crate::sim::machine::{Again, Machine, MachinePlan};
use crate::sim::mail::CoreMail;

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
    pub(super) dir: SimDirectory,
    /// Where it listens.
    pub(super) address: String,
    /// If it is a clone: the machine that it was made of, and the end of that one's log.
    pub(super) original: Option<Box<SimImage>>,
    pub(super) cloned_at: RaftIndex,
    /// It will apply its next put wrongly.
    pub(super) apply_bug: Option<ApplyBug>,
    /// Whether it was added later. Then its first store is a copy.
    pub(super) has_joined: bool,
    /// It was told that it is removed, and never starts again.
    pub(super) has_left: bool,
    /// What a start would find, while it does not run.
    pub(super) stored: Option<Box<Boot>>,
    /// What its start has found, or would find.
    pub(super) store: StoreState,
    /// No entry up to this one can be sent to others, as of its last step.
    pub(super) unheld: RaftIndex,

    pub(super) is_paused: bool,
    pub(super) is_log_stalled: bool,
    pub(super) are_pages_stalled: bool,
    /// Time that each operation of its disks takes besides the usual.
    pub(super) disk_ms: u64,
    pub(super) is_full: bool,
    /// Only the disk of its log is full.
    pub(super) is_log_full: bool,
    /// Whether its disk has room for two stores.
    pub(super) has_room: bool,
    /// A frame that it holds for others may be damaged.
    pub(super) has_spoiled_log: bool,
    /// Its copy gets pages and never ends.
    pub(super) is_copy_held: bool,
    /// It hangs up on members that want its store.
    pub(super) refuses_copies: bool,
    /// What waits for the end of a pause or of a stall of the disk.
    pub(super) parked: Vec<Internal>,

    /// While it runs.
    pub(super) machine: Option<Machine>,
    pub(super) life: u32,
    pub(super) post: CoreMail,
    pub(super) stepping: Vec<bool>,
    pub(super) waking: Vec<Option<Tick>>,
    observed: RingIndex,
    /// The revision that it has to reach before it serves.
    pub(super) owed: Option<Revision>,
    pub(super) replies: BTreeMap<CallId, Reply>,
    /// The members as its connections know them.
    pub(super) told: Arc<Members>,
    /// What its threads are at.
    pub(super) marks: VecDeque<Mark>,
    pub(super) log_reads: VecDeque<LogRead>,
    pub(super) pass: Option<SimPass>,
}

impl SimMember {
    /// A member with empty disks that does not run yet.
    pub(super) fn new(plan: MachinePlan, has_joined: bool) -> SimMember {
        let cores = usize::from(plan.cores);
        let percent = 95 + plan.node.seed % 11;
        let own = plan.node.founders.get(plan.node.member).expect("a member is one of its group");
        SimMember {
            clock: DriftingClock { last: (Tick(0), Tick(0)), percent, is_frozen: false },
            dir: SimDirectory::new(&plan, has_joined),
            address: own.peer_urls[0].clone(),
            original: None,
            cloned_at: RaftIndex(0),
            apply_bug: None,
            has_room: true,
            plan,
            has_joined,
            has_left: false,
            stored: None,
            store: StoreState::Whole,
            unheld: RaftIndex(0),
            is_paused: false,
            is_log_stalled: false,
            are_pages_stalled: false,
            disk_ms: 0,
            is_full: false,
            is_log_full: false,
            has_spoiled_log: false,
            is_copy_held: false,
            refuses_copies: false,
            parked: Vec::new(),
            machine: None,
            life: 0,
            post: CoreMail::default(),
            stepping: vec![false; cores],
            waking: vec![None; cores],
            observed: 0,
            owed: None,
            replies: BTreeMap::new(),
            told: Arc::default(),
            marks: VecDeque::new(),
            log_reads: VecDeque::new(),
            pass: None,
        }
    }

    pub(super) fn id(&self) -> MemberId {
        self.plan.node.member
    }

    /// The process ends as it stands.
    pub(super) fn crash(&mut self, end: CrashKind, prng: &mut Prng) {
        self.machine = None;
        self.dir.log.crash(end, prng);
        self.dir.pages.crash(end, prng);
        if let Some(mark) = self.marks.front().filter(|_| prng.percent(50)) {
            self.dir.save(mark, self.plan.node.member);
        }
        self.look_at_disks();
    }

    /// Notes what a start would find.
    pub(super) fn look_at_disks(&mut self) {
        match self.dir.plan(&self.plan, self.dir.marks.clone()) {
            Ok(StartupPlan::Boot(boot)) => (self.store, self.stored) = (boot.store, Some(boot)),
            other => panic!("a start was refused: {:?}", other.err().map(|why| why.to_string())),
        }
    }

    /// Its disks are replaced by empty ones, while it does not run.
    pub(super) fn wipe(&mut self) {
        self.dir = SimDirectory::new(&self.plan, self.has_joined);
        (self.unheld, self.has_spoiled_log) = (RaftIndex(0), false);
        self.look_at_disks();
    }

    /// Runs from what is `stored`. Clients have seen the revision `seen` by now.
    pub(super) fn start(&mut self, now: Tick, seed: u64, seen: Revision) {
        (self.plan.node.seed, self.plan.node.peer_urls) = (seed, vec![self.address.clone()]);
        // Flags do not say where the others serve clients.
        let (own, founders) = (self.id(), &mut self.plan.node.founders);
        *founders = Members::founding(founders.iter().map(|(id, member)| {
            let client_urls = if id == own { member.client_urls.clone() } else { Vec::new() };
            (id, Member { client_urls, ..member.clone() })
        }));
        self.resume();
        let (now, boot) = (self.clock.read(now), self.stored.take().expect("a plan"));
        self.store = boot.store;
        self.dir.history.keep_upto(boot.covered.max(boot.recovered.hard_state.commit));
        self.life += 1;
        self.plan.node.audit.life = self.life.into();
        self.machine = Some(Machine::start(&self.plan, *boot, now));
        self.post = CoreMail::default();
        self.stepping.fill(false);
        self.waking.fill(None);
        self.parked.clear();
        self.marks.clear();
        self.log_reads.clear();
        self.replies.clear();
        (self.observed, self.owed, self.told) = (0, Some(seen), Arc::default());
    }

    /// It and its disks go on.
    pub(super) fn resume(&mut self) {
        (self.is_paused, self.clock.is_frozen) = (false, false);
        (self.is_log_stalled, self.are_pages_stalled) = (false, false);
    }

    fn handshake<T>(&self, look: impl FnOnce(Handshake<'_>) -> T) -> T {
        let Member { name, peer_urls, client_urls, .. } =
            super::member_at(self.id(), &self.address);
        let (cluster, from, life) = (super::CLUSTER, self.id(), self.life.into());
        let fixed =
            Hello { cluster, from: from.0, life, name, peer_urls, client_urls, ..Hello::default() };
        let audits = self.plan.node.audit.interval_ms > 0;
        let fixed = Hello { lineage: Some(self.dir.lineage), audits, ..fixed };
        let core = self.machine.as_ref().map(Machine::first_core);
        let own = core.and_then(Core::introduction).unwrap_or_default();
        look(Handshake { fixed: &fixed, own, core, members: &self.told, set_aside: "" })
    }

    /// What it says of itself.
    pub(super) fn hello(&self, to: MemberId) -> Hello {
        self.handshake(|handshake| handshake.hello(to))
    }

    /// Where it calls back a member that has called.
    pub(super) fn address_of(&self, theirs: &Hello) -> Vec<String> {
        self.handshake(|handshake| handshake.address_of(theirs))
    }

    /// Its verdict on a member that calls, and its answer.
    pub(super) fn answer(&self, theirs: &Hello) -> (Verdict, Hello) {
        self.handshake(|handshake| {
            let verdict = handshake.judge_caller(theirs);
            let answer = handshake.answer(theirs, &verdict);
            (verdict, answer)
        })
    }

    /// Its verdict on the answer of a member that it has called.
    pub(super) fn judge(&self, expected: MemberId, theirs: &Hello) -> Verdict {
        self.handshake(|handshake| handshake.judge(expected, theirs))
    }

    pub(super) fn last_index(&self) -> RaftIndex {
        let stored = self.stored.as_ref().map(|boot| boot.recovered.last().index);
        self.log().map(Replica::last_index).or(stored).unwrap_or_default()
    }

    /// The last entry that it has and knows to be committed.
    pub(super) fn committed(&self) -> RaftIndex {
        let stored = self.stored.as_ref().map(|boot| boot.recovered.hard_state.commit);
        self.log().map(Replica::durable_commit).or(stored).unwrap_or_default()
    }

    /// Entries that it has read from its log's files in this life.
    pub(super) fn entries_from_files(&self) -> u64 {
        self.log().map_or(0, |log| log.metrics().entries_from_files.value())
    }

    /// Whether it has forgotten nothing.
    fn has_its_log(&self) -> bool {
        let is_intact = self.stored.as_ref().is_none_or(|boot| boot.log_damage.is_none());
        let is_admitted = self.log().is_none_or(|log| !log.is_unadmitted());
        self.dir.is_used
            && !self.dir.is_foreign
            && self.dir.marks.loss == Loss::None
            && is_intact
            && is_admitted
            && !self.marks.iter().any(|mark| matches!(mark, Mark::Loss(_)) && self.runs())
    }

    /// Whether it has a log that it can vouch for, and holds all of it that others need.
    pub(super) fn keeps_log(&self) -> bool {
        self.has_its_log()
            && !self.is_full
            && !self.has_spoiled_log
            && self.plan.node.log_retention_bytes > 1 << 30
    }

    /// Whether it has a store and a log that it can vouch for, or has left.
    pub(super) fn is_whole(&self) -> bool {
        self.has_left
            || self.has_its_log() && self.store == StoreState::Whole && !self.dir.has_latent_damage
    }

    /// Whether clients of the cluster may call it.
    pub(super) fn takes_calls(&self) -> bool {
        self.runs() && self.store == StoreState::Whole && !self.dir.is_foreign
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
            && !self.dir.has_latent_damage
            && self.machine.as_ref().is_some_and(|machine| {
                machine.shared.ring.visible().index == index && machine.held().is_empty()
            })
    }

    pub(super) fn describe(&self) -> String {
        let running = self.machine.as_ref().zip(self.log()).map(|(machine, log)| {
            (machine.shared.ring.visible().index, log.leader(), log.awaited(), machine.held())
        });
        format!("member {:x}: log up to {}, {running:?}", self.id(), self.last_index())
    }

    /// Whether its disk has an entry, or a checkpoint that covers it.
    pub(super) fn stores(&self, index: RaftIndex, term: Term) -> bool {
        if let Some(boot) = &self.stored {
            let mut points = boot.recovered.points();
            return index <= boot.covered || points.any(|at| (at.index, at.term) == (index, term));
        }
        let Some(log) = self.log() else { return false };
        log.stored_term(index).map_or(index <= log.durable_commit(), |own| own == term)
    }

    pub(super) fn step(&mut self, core: CoreId, now: Tick) -> Again {
        self.stepping[usize::from(core.0)] = false;
        let now = self.clock.read(now);
        swap_apply_bug(self.apply_bug);
        let again = self.running().step(core, now);
        let planted = std::mem::replace(&mut self.apply_bug, swap_apply_bug(None));
        if planted != self.apply_bug {
            self.dir.history.misapplied_by = Some(self.id());
        }
        for (_, call, reply) in std::mem::take(&mut self.running().replies) {
            self.replies.insert(call, reply);
        }
        let (machine, log) = self.machine.as_ref().zip(self.log()).expect("it runs");
        assert!(
            log.has_store() || machine.pages.is_empty(),
            "a member without a store writes pages"
        );
        let (revision, serves) = (machine.shared.ring.visible().revision, log.awaited().is_none());
        self.unheld = log.unheld();
        if let Some(owed) = self.owed.take_if(|_| serves) {
            assert!(
                revision >= owed || self.dir.is_foreign,
                "a member serves before it has caught up"
            );
            self.dir.is_used = true;
        }
        again
    }

    pub(super) fn mark_done(&mut self) -> CoreId {
        let mark = self.marks.pop_front().expect("a mark under way");
        self.dir.save(&mark, self.plan.node.member);
        let mail = Mail::Orderer(ToOrderer::Marked(Box::new(mark), Ok(())));
        self.running().give(CoreId(0), Input::Mail(CoreId(0), mail));
        CoreId(0)
    }

    pub(super) fn log_read_done(&mut self) -> CoreId {
        let read = self.log_reads.pop_front().expect("a read under way");
        let spans = read.spans.iter();
        let bytes = spans
            .map(|span| self.dir.log.read(span.segment, span.offset, span.len as usize))
            .collect();
        self.running().give(CoreId(0), Input::LogRead(read, bytes));
        CoreId(0)
    }

    /// The next batch that it has committed.
    pub(super) fn observe(&mut self) -> Option<Arc<Batch>> {
        let shared = &self.machine.as_ref()?.shared;
        (self.observed < shared.ring.committed().position).then(|| {
            self.observed += 1;
            shared.ring.batch(self.observed).expect("the ring shows what one step publishes")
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
        ops.into_iter().for_each(|op| self.dir.log.begin(op));
        tokens
    }

    pub(super) fn begin_pages(&mut self) -> Vec<(ShardId, Token)> {
        let ops = std::mem::take(&mut self.running().pages);
        let tokens = ops.iter().map(|(shard, op)| (*shard, op.token)).collect();
        ops.into_iter().for_each(|(shard, op)| self.dir.pages.begin(shard, op));
        tokens
    }

    pub(super) fn disk_done(&mut self, token: Token, prng: &mut Prng) -> CoreId {
        let result = if (self.is_full || self.is_log_full) && self.dir.log.takes_space(token) {
            self.dir.log.fail(token, prng);
            Err(DiskFault::NoSpace)
        } else {
            self.dir.log.finish(token);
            Ok(())
        };
        self.running().give(CoreId(0), Input::Disk(token, result));
        CoreId(0)
    }

    pub(super) fn page_done(&mut self, shard: ShardId, token: Token, prng: &mut Prng) -> CoreId {
        let input = match self.is_full && self.dir.pages.is_page_write(shard, token) {
            true => self.dir.pages.fail(shard, token, DiskFault::NoSpace, prng),
            false => self.dir.pages.finish(shard, token),
        };
        let core = self.running().topology.home(shard);
        self.running().give(core, input);
        core
    }
}
