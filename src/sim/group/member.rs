//! A member of a simulated group: its disks, and its cores while it lives.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::batch::Batch;
use crate::base::prng::Prng;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, RaftIndex, Revision, ShardId, Term, Tick};
use crate::node::{Boot, Greeting, Input, Mail, MemberLog, PeerMessage};
use crate::shard::disk::Token;
use crate::sim::disk::{Disk, End};
use crate::sim::machine::{Again, Machine, Plan};
use crate::sim::mail::CoreMail;
use crate::sim::page_disk::PageDisk;
use crate::wire::call::{CallId, Reply};

/// One member.
pub(super) struct Member {
    pub(super) plan: Plan,
    disk: Disk,
    pages: PageDisk,
    /// While it runs.
    pub(super) machine: Option<Machine>,
    /// Whether it has ever applied anything: from then on an empty log is a lost one.
    is_used: bool,
    pub(super) life: u32,
    pub(super) post: CoreMail,
    pub(super) stepping: Vec<bool>,
    pub(super) waking: Vec<Option<Tick>>,
    pub(super) paused_until: Option<Tick>,
    observed: RingIndex,
    /// The last entry of its log, and how often that went back: a leader has replaced entries.
    last: RaftIndex,
    pub(super) replaced: usize,
    replies: Vec<(CallId, Reply)>,
    /// What its disk holds while it does not run.
    stored: BTreeMap<RaftIndex, Term>,
}

impl Member {
    /// A member that runs over empty disks.
    pub(super) fn new(plan: Plan, now: Tick) -> Member {
        let (disk, pages) = (Disk::default(), PageDisk::new(plan.shards));
        let machine = Machine::boot(&plan, &disk, &pages, false, now);
        let cores = usize::from(plan.cores);
        Member {
            plan,
            disk,
            pages,
            machine: Some(machine.expect("empty disks are a new member's")),
            is_used: false,
            life: 0,
            post: CoreMail::default(),
            stepping: vec![false; cores],
            waking: vec![None; cores],
            paused_until: None,
            observed: 0,
            last: RaftIndex(0),
            replaced: 0,
            replies: Vec::new(),
            stored: BTreeMap::new(),
        }
    }

    /// The process ends as it stands.
    pub(super) fn crash(&mut self, prng: &mut Prng) {
        let end = if prng.percent(60) { End::PowerCut } else { End::Killed };
        self.begin_disk();
        self.begin_pages();
        self.is_used |= self.running().shared.visible_index() > RaftIndex(0);
        self.machine = None;
        self.disk.crash(end, prng);
        self.pages.crash(end, prng);
        let whose = self.plan.whose(self.is_used);
        let boot = Boot::recover(&self.disk, &self.pages, &whose, self.plan.layout);
        let boot = boot.unwrap_or_else(|refused| panic!("a start was refused: {refused}"));
        self.stored = boot.recovered.points().map(|point| (point.index, point.term)).collect();
    }

    /// It does not run yet, and nothing has reached its disks.
    pub(super) fn postpone(&mut self) {
        self.machine = None;
        self.wipe();
    }

    /// Its disks are replaced by empty ones, while it does not run.
    pub(super) fn wipe(&mut self) {
        (self.disk, self.pages) = (Disk::default(), PageDisk::new(self.plan.shards));
        self.is_used = false;
        self.stored.clear();
    }

    /// What it says of itself.
    pub(super) fn greeting(&self) -> Greeting {
        Greeting {
            member: self.plan.node.member,
            life: self.life.into(),
            name: String::new(),
            client_urls: Vec::new(),
            has_entries: self.has_entries(),
        }
    }

    /// Whether its log has any.
    pub(super) fn has_entries(&self) -> bool {
        let running = self.log().map(|log| log.last_index() > RaftIndex(0));
        running.unwrap_or(!self.stored.is_empty())
    }

    /// It starts again.
    pub(super) fn start(&mut self, now: Tick, seed: u64) {
        self.plan.node.seed = seed;
        let machine = Machine::boot(&self.plan, &self.disk, &self.pages, self.is_used, now);
        self.machine =
            Some(machine.unwrap_or_else(|refused| panic!("a start was refused: {refused}")));
        self.life += 1;
        self.post = CoreMail::default();
        self.stepping.fill(false);
        self.waking.fill(None);
        self.paused_until = None;
        self.observed = 0;
        self.last = RaftIndex(0);
        self.replies.clear();
        self.stored.clear();
    }

    pub(super) fn is_in_life(&self, life: u32) -> bool {
        self.machine.is_some() && self.life == life
    }

    fn running(&mut self) -> &mut Machine {
        self.machine.as_mut().expect("a member that runs")
    }

    fn log(&self) -> Option<&MemberLog> {
        self.machine.as_ref().and_then(Machine::member_log)
    }

    /// The term that it leads.
    pub(super) fn leading(&self) -> Option<Term> {
        self.log().and_then(MemberLog::leading)
    }

    /// The revision that its clients see; 0 while it does not run.
    pub(super) fn revision(&self) -> Revision {
        let machine = self.machine.as_ref();
        machine.map_or(Revision(0), |machine| machine.shared.visible_revision())
    }

    /// Whether its disk has an entry.
    pub(super) fn stores(&self, index: RaftIndex, term: Term) -> bool {
        match self.log() {
            Some(log) => log.stored_term(index) == Some(term),
            None => self.stored.get(&index) == Some(&term),
        }
    }

    // --- what it does -----------------------------------------------------------------------

    pub(super) fn give(&mut self, core: CoreId, input: Input) {
        self.running().give(core, input);
    }

    pub(super) fn step(&mut self, core: CoreId, now: Tick) -> Again {
        self.stepping[usize::from(core.0)] = false;
        let again = self.running().step(core, now);
        assert_eq!(self.running().halted, None, "a member halts without a fault of its disk");
        let replies = std::mem::take(&mut self.running().replies);
        self.replies.extend(replies.into_iter().map(|(_, call, reply)| (call, reply)));
        let last = self.log().map_or(self.last, MemberLog::last_index);
        self.replaced += usize::from(last < self.last);
        self.last = last;
        again
    }

    /// Batches that it has committed since this was last asked.
    pub(super) fn observe(&mut self) -> Vec<Arc<Batch>> {
        let (_, committed) = self.running().shared.committed();
        let from = std::mem::replace(&mut self.observed, committed);
        let shared = Arc::clone(&self.running().shared);
        let batch = |at| shared.batch(at).expect("the ring shows what one step publishes");
        (from + 1..=committed).map(batch).collect()
    }

    pub(super) fn take_mail(&mut self) -> Vec<(CoreId, CoreId, Mail)> {
        std::mem::take(&mut self.running().sent)
    }

    pub(super) fn take_messages(&mut self) -> Vec<(u64, PeerMessage)> {
        std::mem::take(&mut self.running().peers)
    }

    pub(super) fn deliver(&mut self, from: CoreId, to: CoreId) {
        let mail = self.post.take(from, to).expect("mail arrives once");
        self.give(to, Input::Mail(from, mail));
    }

    pub(super) fn reply(&self, call: CallId) -> Option<&Reply> {
        self.replies.iter().find(|(answered, _)| *answered == call).map(|(_, reply)| reply)
    }

    pub(super) fn take_reply(&mut self, call: CallId) -> Option<Reply> {
        let at = self.replies.iter().position(|(answered, _)| *answered == call)?;
        Some(self.replies.swap_remove(at).1)
    }

    // --- disks ------------------------------------------------------------------------------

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

    pub(super) fn disk_done(&mut self, token: Token) {
        self.disk.finish(token);
        self.give(CoreId(0), Input::Disk(token.0, Ok(())));
    }

    /// An operation on a page file has ended. The core that hears of it.
    pub(super) fn page_done(&mut self, shard: ShardId, token: Token) -> CoreId {
        let input = self.pages.finish(shard, token);
        let core = self.running().topology.home(shard);
        self.give(core, input);
        core
    }
}
