//! One core of the server, composed of the other modules, and every message between cores.
//!
//! Each executor has one `Core`. The first one also owns the orderer, the log and the leases.
//!
//! Invariants:
//! - `Core::step` is a pure function of the core and its input, so the runtime and the simulator
//!   run the same code.
//! - No write is answered before it is committed, durable and visible.
//! - K, the committed revision, is published before any shard applies it.
//!
//! Must not: do I/O, read a clock, or block.
//!
//! Tests: tests/sim.rs; tests/write_path.rs (interleavings chosen by hand).

mod access;
mod applier;
mod boot;
mod confirmations;
pub mod copy;
mod downgrade;
mod etcd_access;
pub mod import;
mod leadership;
mod mail;
mod member_log;
mod member_metrics;
mod member_state;
mod members;
mod notice;
pub mod offline;
mod reader;
mod renewer;
pub mod reshard;
mod shards;
mod snapshot;
mod submissions;
mod topology;
mod view;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::auth::Policy;
use crate::base::members::Members;
use crate::base::metrics::{Counter, Gauge, Histogram};
use crate::base::reject::Reject;
use crate::base::shared::Shared;
use crate::base::{CoreId, LeaseId, ShardId, Tick};
use crate::config::Membership;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::pages::HeldPages;
use crate::shard::wal::LogOp;
use crate::shard::{pages, store};
use crate::watch::{
    AskId, Compacted, DetachedWatches, Hub, HubOutput, HubSettings, Interest, More, WatchMetrics,
};
use crate::wire::auth::Caller;
use crate::wire::call::{Answer, CallId, MemberRequest, Reply, Request, WatchMessage};

pub use access::PasswordWork;
pub use boot::{Boot, Covered, Ownership, Refused, ShardStart};
pub use mail::{Mail, Origin, Saved, SharedToken, Submission, ToCore, ToOrderer, ToShard};
pub use member_log::{BootError, HashCheckSettings, MemberLog};
pub use member_metrics::{Applied, MemberMetrics};
pub use members::{Greeting, PeerMessage, described};
pub use notice::{HashCheck, Notice};
pub use snapshot::{Bucket, Contents, SaveAction, SaveOp};
pub use topology::Topology;

use applier::Applier;
use confirmations::Confirmations;
use reader::Reader;
use renewer::Renewer;
use snapshot::SnapshotBuilder;
use submissions::Submissions;

/// Rounds of mail and apply that one step of a core takes on before it lets others run.
const STEP_ROUNDS_MAX: usize = 64;

/// What one core's shards and reads count.
#[derive(Debug)]
pub struct NodeMetrics {
    /// Puts applied. What the log held at the start is not counted, here and below.
    pub puts: Counter,
    /// Bytes of their keys and values.
    pub put_bytes: Counter,
    /// Keys deleted.
    pub deletes: Counter,
    /// Transactions asked for on this core.
    pub txns: Counter,
    /// Ranges asked for on this core.
    pub ranges: Counter,
    /// Leases renewed by this core.
    pub renewals: Counter,
    /// Writes that failed because a leader was lost or missing.
    pub failed_proposals: Counter,
    /// Rounds that took long.
    pub slow_rounds: Counter,
    /// Reads whose round did not end in time.
    pub unconfirmed_reads: Counter,
    /// Reads that this core has under way.
    pub reads: Gauge,
    /// Versions forgotten after compactions.
    pub forgotten: Counter,
    /// Time that Hash took, by the ticks of its first and last step.
    pub hashes: Histogram<15>,
    /// The same of HashKV.
    pub kv_hashes: Histogram<15>,
    /// The same of snapshots that were taken to their end.
    pub snapshots: Histogram<17>,
}

impl Default for NodeMetrics {
    fn default() -> NodeMetrics {
        NodeMetrics {
            puts: Counter::default(),
            put_bytes: Counter::default(),
            deletes: Counter::default(),
            txns: Counter::default(),
            ranges: Counter::default(),
            renewals: Counter::default(),
            failed_proposals: Counter::default(),
            slow_rounds: Counter::default(),
            unconfirmed_reads: Counter::default(),
            reads: Gauge::default(),
            forgotten: Counter::default(),
            hashes: Histogram::new(10_000_000),
            kv_hashes: Histogram::new(10_000_000),
            snapshots: Histogram::new(10_000_000),
        }
    }
}

/// What is fixed for the whole process.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member's ID.
    pub member: u64,
    /// The members of the group, this member among them, until the log names the members.
    pub founders: Members,
    /// Bytes that the quota allows; `None`: no quota.
    pub quota_bytes: Option<u64>,
    /// Milliseconds between raft's ticks.
    pub tick_ms: u64,
    /// Ticks without a leader until an election.
    pub election_ticks: usize,
    /// How large log entries get.
    pub entry_sizes: crate::orderer::EntrySizes,
    /// Automatic compaction.
    pub compaction: crate::compactor::Mode,
    /// Milliseconds between automatic progress messages of a watcher.
    pub progress_interval_ms: u64,
    /// Bytes queued on a watch stream above which its watchers lag.
    pub watch_stream_bytes: usize,
    /// Bytes of a watch message from which on it is cut, for a watcher that asked for fragments.
    pub watch_fragment_bytes: usize,
    /// Records that one slice of a long read visits.
    pub read_slice_records: usize,
    /// Bytes of pages in memory, of all shards.
    pub page_cache_bytes: usize,
    /// Pages in memory of each shard however large they are.
    pub page_cache_pages: usize,
    /// Bytes of changes in memory that are not on pages yet, of all shards.
    pub memtable_bytes: u64,
    /// What changes of members are allowed.
    pub membership: Membership,
    /// When members compare their hashes.
    pub hash_checks: HashCheckSettings,
    /// Whether tokens are simple ones, which other members have to be told.
    pub shares_tokens: bool,
    /// Records, or bytes of log, after which a checkpoint is due.
    pub checkpoint_behind: (u64, u64),
    /// Pause between two slices of a checkpoint that has time.
    pub checkpoint_pause_ns: u64,
    /// Passes over all pages.
    pub scrub: store::ScrubSettings,
    /// Sizes of pages.
    pub page_sizes: crate::shard::PageSizes,
    /// Seed of everything that is chosen at random.
    pub seed: u64,
}

/// What reaches a core.
#[derive(Debug)]
pub enum Input {
    /// A client's call, or one message of its watch stream.
    Call(CallId, Caller, Request),
    /// The client is gone, or has ended its stream.
    Gone(CallId),
    /// So many bytes of a watch stream's messages have left.
    Drained(CallId, usize),
    /// Mail from a core.
    Mail(CoreId, Mail),
    /// What another member says; only the first core takes any.
    Peer(u64, PeerMessage),
    /// A member says who it is; only the first core hears of it, and of the next two.
    Greeted(Greeting),
    /// A connection to a member is made.
    Connected(u64),
    /// The connection to a member broke. What was sent on it may be lost.
    Disconnected(u64),
    /// Another member wants to copy the store. The copy has this number.
    Lend(u64),
    /// That copy has ended, or was given up.
    TakeBack(u64),
    /// An operation of the log has ended.
    Disk(u64, Result<(), DiskFault>),
    /// A read of a shard's page file has ended: its bytes.
    PageRead(ShardId, Token, Result<Bytes, DiskFault>),
    /// Any other operation of a shard's page file has ended.
    PageDone(ShardId, Token, Result<(), DiskFault>),
}

/// What a step leaves to be done. The caller owns it, empties it and hands it in again.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Answers to calls of this core.
    pub replies: Vec<(CallId, Reply)>,
    /// Messages to watch streams of this core.
    pub watch: Vec<(CallId, WatchMessage)>,
    /// Passwords to be hashed elsewhere, after which their calls come in again.
    pub passwords: Vec<PasswordWork>,
    /// Mail to other cores, in order.
    pub mail: Vec<(CoreId, Mail)>,
    /// Messages to other members; only the orderer's core has any.
    pub peers: Vec<(u64, PeerMessage)>,
    /// Operations of the log; only the orderer's core has any.
    pub disk: Vec<LogOp>,
    /// Operations of page files, of shards that are at home on this core.
    pub pages: Vec<(ShardId, pages::PageOp)>,
    /// Work on scratch files of snapshots; only the orderer's core has any.
    pub saves: Vec<SaveOp>,
    /// Batches that became visible in this step; only the orderer's core has any.
    pub applied: Vec<Applied>,
    /// What members may copy, by the number of the copy. `None`: not now.
    pub lent: Vec<(u64, Option<Vec<HeldPages>>)>,
    /// The members of the group, if that has changed: whom to connect to.
    pub members: Option<Arc<Members>>,
    /// The other members no longer have the entries that this one needs: it has to copy a store.
    pub lacks_entries: bool,
    /// The member cannot go on: a fault of the machine, in a sentence.
    pub halt: Option<String>,
    /// That fault is a damaged page, so another member's store would help.
    pub is_damaged: bool,
    /// The member has become lost, or is no longer. This has to be durable before any operation of
    /// the log begins and before any message leaves.
    pub is_lost: Option<bool>,
    /// Tokens of logins at other members. They have to count before any message leaves.
    pub tokens: Vec<SharedToken>,
    /// Events for the log.
    pub notices: Vec<Notice>,
    /// Step again at this tick though nothing arrives.
    pub wake_at: Option<Tick>,
    /// Step again at once: there is more to do than one step takes on.
    pub more: bool,
}

impl Outbox {
    fn wake(&mut self, at: Tick) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// What a core's parts share during a step.
#[derive(Debug)]
pub(crate) struct StepContext {
    pub(crate) core: CoreId,
    pub(crate) now: Tick,
    pub(crate) topology: Arc<Topology>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metrics: Arc<NodeMetrics>,
    /// Mail to this very core, delivered within the step.
    pub(crate) own: VecDeque<Mail>,
}

impl StepContext {
    /// Sends mail, to this core too.
    pub(crate) fn send(&mut self, to: CoreId, mail: Mail, out: &mut Outbox) {
        if to == Topology::MEMBERS {
            return self.send_member(mail, out);
        }
        if to == Topology::ITSELF {
            // A call of its own that found no leader is dropped.
            if let Mail::Core(ToCore::Answers(replies)) = mail {
                self.send_orderer(ToOrderer::AnswerItself(replies), out);
            }
            return;
        }
        if to == self.core {
            self.own.push_back(mail);
        } else {
            out.mail.push((to, mail));
        }
    }

    /// Sends mail that is meant for the core of a client, where that is another member's.
    fn send_member(&mut self, mail: Mail, out: &mut Outbox) {
        match mail {
            Mail::Core(ToCore::Answers(replies)) => {
                self.send_orderer(ToOrderer::AnswerMembers(replies), out);
            }
            Mail::Core(ToCore::Returned(_, submission)) => {
                let call = submission.origin().call;
                self.send_orderer(ToOrderer::ReturnToMember(call), out);
            }
            other => unreachable!("{other:?} is for a core of this member"),
        }
    }

    /// Whether this member is the only one.
    pub(crate) fn is_alone(&self) -> bool {
        !self.shared.has_others()
    }

    /// Sends mail to the orderer's core.
    pub(crate) fn send_orderer(&mut self, mail: ToOrderer, out: &mut Outbox) {
        self.send(Topology::ORDERER, Mail::Orderer(mail), out);
    }

    /// Sends mail to a shard.
    pub(crate) fn send_shard(&mut self, shard: ShardId, mail: ToShard, out: &mut Outbox) {
        self.send(self.topology.home(shard), Mail::Shard(shard, mail), out);
    }

    /// Sends mail to a core.
    pub(crate) fn send_core(&mut self, core: CoreId, mail: ToCore, out: &mut Outbox) {
        self.send(core, Mail::Core(mail), out);
    }

    /// Bytes that the quota has left; `None` if there is no quota.
    pub(crate) fn quota_left(&self) -> Option<u64> {
        let quota = self.config.quota_bytes?;
        Some(quota.saturating_sub(self.shared.store_bytes()))
    }

    /// A shard of this core has applied something: moves V if that was the last to wait for.
    /// The orderer's core has answers to release then, and hubs have events to match.
    pub(crate) fn advance_visible(&mut self, out: &mut Outbox) {
        let before = self.shared.visible();
        if !self.shared.advance_visible() {
            return;
        }
        let visible = self.shared.visible();
        // A core that nothing concerns has to follow too, or the ring fills up behind it. It can
        // pass what is visible and no more, so it is rung as V goes on: from half the ring on at
        // every sixteenth batch.
        let sixteenth = before / 16 != visible / 16;
        let half = self.shared.ring_batches() / 2;
        for core in self.topology.all_cores() {
            let lags = sixteenth && visible.saturating_sub(self.shared.consumed(core)) >= half;
            let due = core == Topology::ORDERER || lags || self.shared.wants_visible(core);
            if core != self.core && due {
                out.mail.push((core, Mail::Core(ToCore::Ring)));
            }
        }
    }

    /// Answers a call, wherever it was taken.
    pub(crate) fn answer(&mut self, origin: Origin, reply: Reply, out: &mut Outbox) {
        if origin.core == self.core {
            out.replies.push((origin.call, reply));
        } else {
            self.send_core(origin.core, ToCore::Answers(vec![(origin.call, reply)]), out);
        }
    }
}

/// One executor's share of the member.
#[derive(Debug)]
pub struct Core {
    ctx: StepContext,
    shards: Vec<Applier>,
    policy: Policy,
    reader: Reader,
    renewer: Renewer,
    snapshot: SnapshotBuilder,
    hub: Hub,
    hub_out: HubOutput,
    watch_metrics: Arc<WatchMetrics>,
    submissions: Submissions,
    confirmations: Confirmations,
    member_log: Option<Box<MemberLog>>,
}

impl Core {
    /// A core of the placement. `starts` are those of all shards, by number; `member_log` goes to
    /// the orderer's core.
    #[must_use]
    pub fn new(
        core: CoreId,
        topology: Arc<Topology>,
        shared: Arc<Shared>,
        config: Arc<NodeConfig>,
        starts: &[ShardStart],
        member_log: Option<MemberLog>,
    ) -> Core {
        assert_eq!(member_log.is_some(), core == Topology::ORDERER, "the member's log on {core}");
        let shards = topology.shards_on(core).iter().map(|shard| {
            let shards = topology.router().shards();
            let settings = store::StoreSettings {
                cache_bytes: config.page_cache_bytes / usize::from(shards),
                cache_pages: config.page_cache_pages,
                memtable_bytes: config.memtable_bytes / u64::from(shards),
                seed: config.seed ^ u64::from(shard.0),
                scrub: config.scrub,
                sizes: config.page_sizes,
            };
            Applier::new(shard, &starts[usize::from(shard.0)], settings)
        });
        let shards = shards.collect();
        let shards_count = topology.router().shards();
        let oldest = starts.iter().min_by_key(|start| start.superblock.state.applied.index);
        let oldest = oldest.expect("a member has a shard").superblock.state;
        shared.begin_at(oldest.revision, oldest.compact_revision, oldest.applied.index);
        let settings = HubSettings {
            stream_bytes: config.watch_stream_bytes,
            ..HubSettings::new(
                shards_count,
                config.progress_interval_ms,
                config.watch_fragment_bytes,
            )
        };
        let prng = crate::base::prng::Prng::new(config.seed ^ u64::from(core.0));
        let watch_metrics = Arc::new(WatchMetrics::default());
        let hub = Hub::new(settings, prng, (0, oldest.revision), Arc::clone(&watch_metrics));
        let own = VecDeque::new();
        let metrics = Arc::default();
        let ctx = StepContext { core, now: Tick(0), topology, shared, config, metrics, own };
        Core {
            ctx,
            shards,
            policy: Policy::default(),
            reader: Reader::default(),
            renewer: Renewer::default(),
            snapshot: SnapshotBuilder::default(),
            hub,
            hub_out: HubOutput::default(),
            watch_metrics,
            submissions: Submissions::default(),
            confirmations: Confirmations::default(),
            member_log: member_log.map(Box::new),
        }
    }

    /// This member's ID.
    #[must_use]
    pub fn member(&self) -> u64 {
        self.ctx.config.member
    }

    /// The orderer's part, if this core has it.
    #[must_use]
    pub fn member_log(&self) -> Option<&MemberLog> {
        self.member_log.as_deref()
    }

    /// How many calls of this core wait for a leader.
    #[must_use]
    pub fn awaits_leader(&self) -> usize {
        self.submissions.waiting()
    }

    /// This member gives up its lead, if it has it. Another election follows.
    pub fn step_down(&mut self, now: Tick, out: &mut Outbox) {
        self.ctx.now = now;
        if let Some(member_log) = &mut self.member_log {
            member_log.step_down(&mut self.ctx, out);
        }
    }

    /// Another member takes over the lead, if this one has it and another can.
    pub fn hand_over(&mut self, now: Tick) {
        self.ctx.now = now;
        if let Some(member_log) = &mut self.member_log {
            member_log.hand_over();
        }
    }

    /// Takes out the watch streams of a connection that moves to another core.
    pub fn detach_watches(&mut self, connection: u32) -> DetachedWatches {
        self.hub.detach(connection, &mut self.hub_out)
    }

    /// Goes on with the watch streams of a connection that has moved here. A step has to follow.
    pub fn attach_watches(&mut self, now: Tick, watches: DetachedWatches) {
        self.hub.attach(now, watches, &self.ctx.shared, &mut self.hub_out);
    }

    /// The process is told to stop: no more work of the core's own, and a stamp after the log.
    pub fn stop(&mut self) {
        if let Some(member_log) = &mut self.member_log {
            member_log.stop();
        }
    }

    /// What this core holds for work under way, each kind with its number: nothing once all calls
    /// are answered and all that is committed is applied.
    #[must_use]
    pub fn held(&self) -> Vec<(&'static str, usize)> {
        let mut held = vec![
            ("reads", self.reader.under_way()),
            ("reads that wait for a round", self.confirmations.waiting()),
            ("calls that wait for a leader", self.submissions.waiting()),
            ("snapshots", self.snapshot.under_way()),
            ("mail to itself", self.ctx.own.len()),
        ];
        held.extend(self.shards.iter().flat_map(Applier::held));
        held.extend(self.member_log.iter().flat_map(|member_log| member_log.held()));
        held.retain(|(_, count)| *count > 0);
        held
    }

    /// What the shards and reads count.
    #[must_use]
    pub fn metrics(&self) -> Arc<NodeMetrics> {
        Arc::clone(&self.ctx.metrics)
    }

    /// The watch hub's counters.
    #[must_use]
    pub fn watch_metrics(&self) -> Arc<WatchMetrics> {
        Arc::clone(&self.watch_metrics)
    }

    /// Takes all input and does what follows from it.
    pub fn step(&mut self, now: Tick, inputs: &mut VecDeque<Input>, out: &mut Outbox) {
        self.ctx.now = now;
        out.wake_at = None;
        out.more = false;
        if let Some(member_log) = &mut self.member_log {
            member_log.begin_step(&self.ctx);
        }
        while let Some(input) = inputs.pop_front() {
            self.input(input, out);
            self.own_mail(out);
        }
        for round in 0.. {
            self.confirmations.ask(&mut self.ctx, out);
            let mut moved = self.follow_ring(out);
            if let Some(member_log) = &mut self.member_log {
                moved |= member_log.advance(&mut self.ctx, out);
            }
            moved |= !self.ctx.own.is_empty();
            self.own_mail(out);
            if !moved {
                break;
            }
            if round == STEP_ROUNDS_MAX {
                out.more = true;
                break;
            }
        }
        self.background(out);
        self.hub_step(out);
        self.own_mail(out);
        self.confirmations.ask(&mut self.ctx, out);
        out.more |= !self.ctx.own.is_empty();
        // What that mail began.
        out.more |= self.reader.has_work() || self.shards.iter().any(Applier::has_jobs);
        out.more |= self.hub.has_turns() || !self.hub_out.messages.is_empty();
        // Said before looking: what is published from here on rings this core.
        let parked = self.shards.iter().any(Applier::awaits_revision);
        self.ctx.shared.want_committed(self.ctx.core, parked);
        let (_, committed) = self.ctx.shared.committed();
        let behind = |role: &Applier| role.awaits_revision() && role.position() < committed;
        out.more |= self.shards.iter().any(behind);
    }

    fn input(&mut self, input: Input, out: &mut Outbox) {
        match input {
            Input::Call(call, caller, request) => self.call(call, caller, request, out),
            Input::Gone(call) => self.hub.on_gone(call),
            Input::Drained(call, bytes) => self.hub.on_drained(call, bytes),
            Input::Mail(_, mail) => self.mail(mail, out),
            Input::PageRead(shard, token, result) => {
                let (role, ctx) = self.shard(shard);
                role.on_page_read(ctx, token, result, out);
            }
            Input::PageDone(shard, token, result) => {
                let (role, ctx) = self.shard(shard);
                role.on_page_done(ctx, token, result, out);
            }
            Input::Peer(member, message) => self.receive(member, message, out),
            Input::Greeted(greeting) => self.log_mut().greeted(greeting, out),
            Input::Lend(copy) => self.log_mut().lend(copy, out),
            Input::TakeBack(copy) => {
                let member_log = self.member_log.as_mut().expect("only the first core has a log");
                member_log.take_back(&mut self.ctx, copy, out);
            }
            Input::Connected(member) => {
                let now = self.ctx.now;
                self.log_mut().connected(member, now);
            }
            Input::Disconnected(member) => {
                let member_log = self.member_log.as_mut().expect("only the first core has a log");
                member_log.disconnected(&mut self.ctx, member, out);
            }
            Input::Disk(token, result) => self.log_mut().on_disk(token, result, out),
        }
    }

    fn own_mail(&mut self, out: &mut Outbox) {
        // Mail may cause mail; what is left after a bound goes on in the next step.
        for _ in 0..crate::base::limits::MAIL_MAX {
            let Some(mail) = self.ctx.own.pop_front() else { return };
            self.mail(mail, out);
        }
    }

    /// Sends a call on its way, once it is let in.
    fn route(&mut self, origin: Origin, request: Request, out: &mut Outbox) {
        let call = origin.call;
        let topology = Arc::clone(&self.ctx.topology);
        let router = topology.router();
        match request {
            Request::Put(ref put) => {
                let shard = router.shard_of(&put.key);
                self.submit(Submission::Write(origin, shard, request), out);
            }
            Request::DeleteRange(_) | Request::Txn(_) => {
                if matches!(request, Request::Txn(_)) {
                    self.ctx.metrics.txns.one();
                }
                let named = shards::shards_named(&request, router);
                if confirmations::is_read_only(&request) {
                    let Request::Txn(txn) = request else { unreachable!("only a Txn reads only") };
                    self.reader.txn(&mut self.ctx, origin, txn, out);
                } else if named.len() <= 1 {
                    // One that names no key at all, of empty transactions, is anyone's.
                    let shard = named.iter().next().unwrap_or(ShardId(0));
                    self.submit(Submission::Write(origin, shard, request), out);
                } else {
                    self.submit(Submission::Coordinate(origin, request), out);
                }
            }
            Request::Range(range) => {
                self.ctx.metrics.ranges.one();
                self.reader.range(&mut self.ctx, origin, range, out);
            }
            Request::HashKv(revision) => {
                self.reader.hash_kv(&mut self.ctx, origin, revision, out);
            }
            Request::Hash => self.reader.hash(&mut self.ctx, origin, out),
            Request::Defragment => {
                // The next checkpoint leaves out what a compaction has cut.
                self.ctx.send_orderer(ToOrderer::WantsCheckpoint, out);
                let revision = self.ctx.shared.visible_revision();
                out.replies.push((call, Ok(Answer::Header(revision))));
            }
            Request::Downgrade(request) => {
                let revision = self.ctx.shared.visible_revision();
                out.replies.push((call, downgrade::reply(&request, revision)));
            }
            Request::MemberList { linearizable } => {
                out.replies.push((call, self.member_list(linearizable)));
            }
            Request::Watch(request) => {
                let (now, shared) = (self.ctx.now, &self.ctx.shared);
                self.hub.on_request(now, call, request, shared, &mut self.hub_out);
            }
            Request::LeaseKeepAlive(id) => self.keep_alive(origin, id, out),
            Request::Snapshot(ticket) => {
                self.ctx.send_orderer(ToOrderer::Snapshot(origin, ticket), out);
            }
            Request::Compact(_)
            | Request::LeaseGrant(_)
            | Request::LeaseRevoke(_)
            | Request::LeaseTimeToLive { .. }
            | Request::Alarm(_) => self.submit(Submission::Coordinate(origin, request), out),
            Request::ChangeMembers(request) => self.change_members(origin, request, out),
            Request::LeaseLeases | Request::Status | Request::MoveLeader(_) => {
                self.ctx.send_orderer(ToOrderer::Ask(origin, request), out);
            }
            Request::Auth(_) => unreachable!("it is answered where callers are let in"),
        }
    }

    fn change_members(&mut self, origin: Origin, request: MemberRequest, out: &mut Outbox) {
        match members::checked(request) {
            Ok(request) => {
                let request = Request::ChangeMembers(request);
                self.submit(Submission::Coordinate(origin, request), out);
            }
            Err(reject) => out.replies.push((origin.call, Err(reject))),
        }
    }

    fn member_list(&self, linearizable: bool) -> Reply {
        if linearizable && !self.ctx.shared.has_leader() {
            return Err(Reject::NoLeader);
        }
        Ok(Answer::MemberList(described(&self.ctx.shared.members())))
    }

    /// Renews a lease here if this core knows it, else on the orderer's.
    fn keep_alive(&mut self, origin: Origin, id: LeaseId, out: &mut Outbox) {
        if self.ctx.is_alone()
            && let Some(ttl_s) = self.renewer.renew(id, self.ctx.now)
        {
            self.ctx.metrics.renewals.one();
            let revision = self.ctx.shared.committed().0;
            self.ctx.answer(origin, Ok(Answer::LeaseKeepAlive { revision, id, ttl_s }), out);
        } else {
            let request = Request::LeaseKeepAlive(id);
            self.submit(Submission::Coordinate(origin, request), out);
        }
    }

    fn submit(&mut self, submission: Submission, out: &mut Outbox) {
        self.submissions.submit(&mut self.ctx, submission, out);
    }

    /// Takes what another member says.
    fn receive(&mut self, member: u64, message: PeerMessage, out: &mut Outbox) {
        let member_log = self.member_log.as_mut().expect("only the first core has a log");
        let call = member_log.receive(&mut self.ctx, member, message, out);
        let Some(call) = call else { return };
        // Members place keys on shards of their own.
        let call = match call {
            Submission::Write(origin, _, request) => {
                let named = shards::shards_named(&request, self.ctx.topology.router());
                match named.len() {
                    0 | 1 => {
                        let shard = named.iter().next().unwrap_or(ShardId(0));
                        Submission::Write(origin, shard, request)
                    }
                    _ => Submission::Coordinate(origin, request),
                }
            }
            call => call,
        };
        self.submit(call, out);
    }

    fn log_mut(&mut self) -> &mut MemberLog {
        self.member_log.as_mut().expect("only the first core has a log")
    }

    fn shard(&mut self, shard: ShardId) -> (&mut Applier, &mut StepContext) {
        let role = self.shards.iter_mut().find(|role| role.id() == shard);
        (role.expect("mail for a shard of another core"), &mut self.ctx)
    }

    fn mail(&mut self, mail: Mail, out: &mut Outbox) {
        match mail {
            Mail::Shard(shard, mail) => {
                let (role, ctx) = self.shard(shard);
                role.mail(ctx, mail, out);
            }
            Mail::Orderer(ToOrderer::Snapshot(origin, ticket)) => {
                let member_log = self.member_log.as_deref().expect("mail for the orderer's core");
                let parts = (&mut self.reader, member_log);
                self.snapshot.ask(&mut self.ctx, parts, origin, &ticket, out);
            }
            Mail::Orderer(ToOrderer::Saved(number, saved)) => {
                self.snapshot.saved(&mut self.ctx, &mut self.reader, number, saved, out);
            }
            Mail::Orderer(mail) => {
                let member_log = self.member_log.as_mut().expect("mail for the orderer's core");
                member_log.mail(&mut self.ctx, mail, out);
            }
            Mail::Core(mail) => self.own(mail, out),
        }
    }

    /// Takes mail to this core as such.
    fn own(&mut self, mail: ToCore, out: &mut Outbox) {
        match mail {
            ToCore::Answers(replies) => out.replies.extend(replies),
            ToCore::Open(term) => {
                for role in &mut self.shards {
                    role.open(&mut self.ctx, term, out);
                }
                self.submissions.open(&mut self.ctx, term, out);
            }
            ToCore::Close(term) => {
                for role in &mut self.shards {
                    role.close(&mut self.ctx, term, out);
                }
                self.submissions.close(term);
                self.ctx.send_orderer(ToOrderer::Closed(self.ctx.core), out);
            }
            ToCore::Follow(follows) => self.submissions.follow(&mut self.ctx, follows, out),
            ToCore::Returned(term, submission) => {
                term.into_iter().for_each(|term| self.submissions.close(term));
                self.submit(submission, out);
            }
            ToCore::Confirmed(number) => {
                for (call, caller, request) in self.confirmations.confirmed(&self.ctx, number) {
                    self.admit(call, caller, request, out);
                }
            }
            ToCore::Share(id, _, share) if self.snapshot.awaits(id) => {
                self.snapshot.share(&mut self.ctx, &mut self.reader, id, share, out);
            }
            ToCore::Share(id, shard, share) => {
                self.reader.share(&mut self.ctx, id, shard, share, out);
            }
            ToCore::HistoryWindow(number, shard, window) => {
                let window = window.map_err(Compacted);
                self.hub.on_window(AskId(number), shard, window, &mut self.hub_out);
            }
            ToCore::LeaseKeys(origin, ask, guard) => {
                self.reader.lease_keys(&mut self.ctx, origin, (ask, guard), out);
            }
            ToCore::SharedDeadline(id, deadline) => self.renewer.know(id, deadline),
            ToCore::ReleaseReaders(below) => self.reader.release_readers(&mut self.ctx, below, out),
            ToCore::Hash(origin, at) => self.reader.hash_kv(&mut self.ctx, origin, at, out),
            ToCore::Ring => {}
        }
    }

    /// Lets the shards apply what is committed. True if anything was.
    fn follow_ring(&mut self, out: &mut Outbox) -> bool {
        let mut applied = false;
        for role in &mut self.shards {
            applied |= role.follow_ring(&mut self.ctx, out);
        }
        if applied {
            self.ctx.advance_visible(out);
        }
        applied
    }

    /// Sliced work that no one waits for at this moment.
    fn background(&mut self, out: &mut Outbox) {
        for role in &mut self.shards {
            out.more |= role.background(&mut self.ctx, out);
            if let Some(at) = role.wake_at(self.ctx.now) {
                out.wake(at);
            }
        }
        out.more |= self.reader.background(&mut self.ctx, out);
        if let Some(at) = self.submissions.expire(&mut self.ctx, out) {
            out.wake(at);
        }
        if let Some(at) = self.confirmations.expire(&self.ctx, out) {
            out.wake(at);
        }
        self.snapshot.submit_pending(&mut self.ctx, &mut self.reader, out);
    }

    fn hub_step(&mut self, out: &mut Outbox) {
        let more = self.hub.advance(self.ctx.now, &self.ctx.shared, &mut self.hub_out);
        out.more |= matches!(more, More::Yes);
        out.watch.append(&mut self.hub_out.messages);
        for ask in self.hub_out.asks.drain(..) {
            for shard in self.ctx.topology.router().all().iter() {
                let catch_up = mail::CatchUp {
                    core: self.ctx.core,
                    number: ask.id.0,
                    range: ask.range.clone(),
                    after: ask.after,
                    upto: ask.upto,
                    bytes_max: ask.bytes_max,
                };
                self.ctx.send_shard(shard, ToShard::CatchUp(catch_up), out);
            }
        }
        if let Some(at) = self.hub.wake_at() {
            out.wake(at);
        }
        let interested = !matches!(self.hub.interest(), Interest::None);
        self.ctx.shared.want_visible(self.ctx.core, interested);
        // V may have moved between the hub's look and the request: no core sent a wake-up for that.
        out.more |= interested && self.ctx.shared.visible() > self.hub.position();
        let shards = self.shards.iter().map(Applier::position);
        let consumed = shards.chain([self.hub.position()]).min().unwrap_or(0);
        let before = self.ctx.shared.consumed(self.ctx.core);
        self.ctx.shared.consumed_to(self.ctx.core, consumed);
        let makes_room = consumed > before && self.ctx.shared.wants_room();
        if makes_room && self.ctx.core != Topology::ORDERER {
            out.mail.push((Topology::ORDERER, Mail::Core(ToCore::Ring)));
        }
        out.more |= makes_room && self.ctx.core == Topology::ORDERER;
    }
}

/// Milliseconds without a leader until an election.
fn election_ms(config: &NodeConfig) -> u64 {
    config.tick_ms * config.election_ticks as u64
}
