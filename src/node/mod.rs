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
//! Tests: tests/sim/member.rs; tests/sim/write_path.rs (interleavings chosen by hand).

pub(crate) mod access;
pub(crate) mod applier;
pub mod audit;
mod config;
pub(crate) mod copy;
mod downgrade;
mod leadership;
mod mail;
pub(crate) mod member_state;
pub(crate) mod members;
mod memory;
mod moving;
mod peer_message;
pub mod placement;
mod reads;
mod replica;
mod reports;
mod shards;
pub(crate) mod snapshot;
pub(crate) mod start;
mod step;
mod stop;
mod topology;
pub(crate) mod view;
mod work;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::auth::Policy;
use crate::base::garbage::Garbage;
use crate::base::reject::Reject;
use crate::base::shared::Shared;
use crate::base::{CoreId, LeaseId, MemberId, ShardId, Tick};
use crate::shard::store;
use crate::watch::{AskId, Compacted, Hub, HubOutput, HubSettings, More, WatchMetrics};
use crate::wire::call::{Answer, CallId, MemberRequest, Reply, Request};
use crate::wire::peer::Standing;

pub use config::{HashCheckSettings, NodeConfig};
pub use mail::{Mail, Origin, Saved, SharedToken, Submission, ToCore, ToOrderer, ToShard};
pub use members::described;
pub use moving::MovingWatches;
pub use peer_message::{
    Dispute, FollowerReport, Greeting, Introduction, LeaderReport, PeerMessage,
};
pub use replica::{BootError, PacingSettings, Replica};
pub use reports::member_metrics::{Applied, MemberMetrics};
pub use reports::node_metrics::{ClassMetrics, MemoryMetrics, NodeMetrics};
pub use reports::notice::{HashCheck, Mismatch, Notice, Obstacle, QuotaAlarmEvent};
pub use snapshot::buckets::{Bucket, Contents};
pub use start::boot::{Boot, Covered, Ownership, Refused, ShardStart, StoreState};
pub use start::marks::{Damage, Loss, Mark, Marks, Roster, SavedDigests, StoreCopy, Suspicion};
pub use start::startup::{Disks, REPAIRS_MAX, StartupPlan, startup_plan};
pub use step::{Input, LogRead, Outbox};
pub use stop::{Rejoin, RejoinCause, RejoinObstacle, Stop};
pub use work::{PasswordWork, SaveAction, SaveOp, SaveReport, ValueDemand};
pub use writes::forwarding::{ForwardedCall, Warrant};
pub use writes::quota::reserve_bytes;

pub use topology::Topology;

use applier::Applier;
use reads::confirmations::Confirmations;
use reads::reader::Reader;
use reports::page_waits::PageWaits;
use snapshot::builder::SnapshotBuilder;
use step::StepContext;
use writes::renewer::Renewer;
use writes::submissions::Submissions;

/// Rounds of mail and apply that one step of a core takes on before it lets others run.
const STEP_ROUNDS_MAX: usize = 64;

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
    page_waits: PageWaits,
    replica: Option<Box<Replica>>,
}

impl Core {
    /// A core of the placement. `starts` are those of all shards, by number; `replica` goes to
    /// the orderer's core.
    #[must_use]
    pub fn new(
        core: CoreId,
        topology: Arc<Topology>,
        shared: Arc<Shared>,
        config: Arc<NodeConfig>,
        starts: &[ShardStart],
        replica: Option<Replica>,
    ) -> Core {
        assert_eq!(replica.is_some(), core == Topology::ORDERER, "the member's log on {core}");
        let shards_count = topology.router().shards();
        let shards = topology.shards_on(core).iter().map(|shard| {
            let (cache_bytes, memtable_bytes) = config.shard_memory(shards_count);
            let settings = store::StoreSettings {
                cache_bytes,
                cache_pages: config.page_cache_pages,
                memtable_bytes,
                seed: config.seed ^ u64::from(shard.0),
                scrub: config.scrub,
                sizes: config.page_sizes,
            };
            Applier::new(shard, &starts[usize::from(shard.0)], settings)
        });
        let shards = shards.collect();
        let oldest = starts.iter().min_by_key(|start| start.superblock.state.applied.index);
        let oldest = oldest.expect("a member has a shard").superblock.state;
        shared.begin_at(oldest.revision, oldest.compact_revision, oldest.applied.index);
        let settings = HubSettings {
            stream_bytes: config.watch_stream_bytes,
            kept_bytes: config.memory.kept_windows_bytes(),
            slice: 4 * config.read_slice_records,
            pack_events: (config.read_slice_records / 4).max(2),
            cores: topology.all_cores().count(),
            ..HubSettings::new(
                shards_count,
                config.progress_interval_ms,
                config.watch_fragment_bytes,
            )
        };
        let prng = crate::base::prng::Prng::new(config.seed ^ u64::from(core.0));
        let watch_metrics = Arc::new(WatchMetrics::default());
        let hub = Hub::new(core, settings, prng, oldest.revision, Arc::clone(&watch_metrics));
        let ctx = StepContext {
            core,
            now: Tick(0),
            awake_ns: 0,
            topology,
            shared,
            config,
            metrics: Arc::default(),
            own: VecDeque::new(),
            garbage: Garbage::default(),
            batches_left: 0,
            has_moved_visible: false,
        };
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
            page_waits: PageWaits::default(),
            replica: replica.map(Box::new),
        }
    }

    /// This member's ID.
    #[must_use]
    pub fn member(&self) -> MemberId {
        self.ctx.config.member
    }

    /// The orderer's part, if this core has it.
    #[must_use]
    pub fn replica(&self) -> Option<&Replica> {
        self.replica.as_deref()
    }

    /// What this member says of itself in a handshake, if this core has the log.
    #[must_use]
    pub fn introduction(&self) -> Option<Introduction> {
        Some(self.replica()?.introduction(&self.ctx.shared))
    }

    /// How this member's log stands, for the same handshake.
    #[must_use]
    pub fn standing(&self, to: MemberId) -> Option<Standing> {
        Some(self.replica()?.standing(to, &self.ctx.shared))
    }

    /// This member gives up its lead, if it has it. Another election follows.
    pub fn step_down(&mut self, now: Tick, out: &mut Outbox) {
        self.ctx.now = now;
        if let Some(replica) = &mut self.replica {
            replica.step_down(&mut self.ctx, out);
        }
    }

    /// Another member takes over the lead, if this one has it and another can.
    pub fn hand_over(&mut self, now: Tick) {
        self.ctx.now = now;
        if let Some(replica) = &mut self.replica {
            replica.hand_over();
        }
    }

    /// The process is told to stop: no more work of the core's own, and a stamp after the log.
    pub fn stop(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.stop();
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
        held.extend(self.replica.iter().flat_map(|replica| replica.held()));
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

    /// The core's thread has been awake for so long since its start.
    pub fn note_awake(&mut self, awake_ns: u64) {
        self.ctx.awake_ns = awake_ns;
    }

    /// Takes all input and does what follows from it.
    pub fn step(&mut self, now: Tick, inputs: &mut VecDeque<Input>, out: &mut Outbox) {
        self.ctx.now = now;
        out.wake_at = None;
        out.more = false;
        self.ctx.batches_left = self.ctx.shared.ring.capacity() / 2;
        let page_ops = out.pages.len();
        if let Some(replica) = &mut self.replica {
            replica.begin_step(&self.ctx);
        }
        while let Some(input) = inputs.pop_front() {
            self.input(input, out);
            self.own_mail(out);
        }
        for round in 0.. {
            self.confirmations.ask(&mut self.ctx, out);
            let mut moved = self.follow_ring(out);
            if let Some(replica) = &mut self.replica {
                moved |= replica.advance(&mut self.ctx, out);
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
        out.more |= self.ctx.batches_left == 0;
        self.ctx.has_moved_visible = false;
        self.background(out);
        self.hub_step(out);
        self.own_mail(out);
        self.confirmations.ask(&mut self.ctx, out);
        out.more |= !self.ctx.own.is_empty() || !self.ctx.garbage.is_empty();
        // What that mail began.
        out.more |= self.reader.has_work() || self.shards.iter().any(Applier::has_jobs);
        out.more |= self.hub.has_turns() || !self.hub_out.messages.is_empty();
        out.more |= self.ctx.has_moved_visible;
        let StepContext { core, shared, .. } = &self.ctx;
        for shard in self.shards.iter().filter(|shard| shard.awaits_revision()) {
            out.more |= !shared.commit_waiters.register(*core, &shared.ring, shard.position());
        }
        shared.read_flags.end_step(*core, self.reader.holds());
        self.page_waits.begun(out.pages.len() - page_ops, &self.ctx);
    }

    fn input(&mut self, input: Input, out: &mut Outbox) {
        match input {
            Input::Call(call, caller, request) => self.call(call, caller, request, out),
            Input::Gone(call) => {
                self.reader.cancel(call);
                self.hub.on_gone(call);
            }
            Input::Drained(call, bytes) => self.hub.on_drained(call, bytes),
            Input::Mail(_, mail) => self.mail(mail, out),
            Input::PageRead(shard, token, result) => {
                self.page_waits.ended();
                let (role, ctx) = self.shard(shard);
                role.on_page_read(ctx, token, result, out);
            }
            Input::PageDone(shard, token, result) => {
                self.page_waits.ended();
                let (role, ctx) = self.shard(shard);
                role.on_page_done(ctx, token, result, out);
            }
            Input::Peer(member, message) => self.receive(member, message, out),
            Input::Resized(sizes) => self.resize(sizes, out),
            input => {
                let replica = self.replica.as_mut().expect("only the first core has a log");
                replica.input(&mut self.ctx, input, out);
            }
        }
    }

    fn own_mail(&mut self, out: &mut Outbox) {
        // Mail may cause mail; what is left after a bound goes on in the next step.
        for _ in 0..crate::base::limits::MAIL_MAX {
            let Some(mail) = self.ctx.own.pop_front() else { return };
            self.mail(mail, out);
        }
    }

    /// Sends a client's call on its way, once it is let in.
    fn route(&mut self, call: CallId, origin: Origin, request: Request, out: &mut Outbox) {
        if matches!(request, Request::Txn(_)) {
            self.ctx.metrics.txns.one();
        }
        let is_read_only = reads::confirmations::is_read_only(&request);
        match request {
            Request::Txn(txn) if is_read_only => self.reader.txn(&mut self.ctx, origin, txn, out),
            Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => {
                let write = shards::route_write(origin, request, self.ctx.topology.router());
                self.submit(write, out);
            }
            Request::Range(range) => {
                self.ctx.metrics.ranges.one();
                self.reader.range(&mut self.ctx, origin, range, out);
            }
            Request::HashKv(revision) => {
                self.reader.hash_kv(&mut self.ctx, origin, revision, out);
            }
            Request::Hash => self.reader.hash(&mut self.ctx, origin, out),
            Request::Insight(request) => self.insight(origin, *request, out),
            Request::Defragment => {
                self.ctx.send_orderer(ToOrderer::Defragment(origin), out);
            }
            Request::Downgrade(request) => {
                let revision = self.ctx.shared.ring.visible().revision;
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
            | Request::UpgradeFormat
            | Request::Alarm(_) => self.submit(Submission::Coordinate(origin, request), out),
            Request::ChangeMembers(request) => self.change_members(origin, request, out),
            Request::LeaseLeases | Request::Status | Request::Format | Request::MoveLeader(_) => {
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
            Err(reject) => self.ctx.answer(origin, Err(reject), out),
        }
    }

    fn member_list(&self, linearizable: bool) -> Reply {
        if linearizable && !self.ctx.shared.status.follows_leader() {
            return Err(Reject::NoLeader);
        }
        Ok(Answer::MemberList(described(&self.ctx.shared.status.members())))
    }

    /// Renews a lease here if this core knows it, else on the orderer's.
    fn keep_alive(&mut self, origin: Origin, id: LeaseId, out: &mut Outbox) {
        if self.ctx.is_alone()
            && let Some(ttl_s) = self.renewer.renew(id, self.ctx.now)
        {
            self.ctx.metrics.renewals.one();
            let revision = self.ctx.shared.ring.committed().revision;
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
    fn receive(&mut self, member: MemberId, message: PeerMessage, out: &mut Outbox) {
        let replica = self.replica.as_mut().expect("only the first core has a log");
        if let Some(forwarded) = replica.receive(&mut self.ctx, member, message, out) {
            self.submit(forwarded, out);
        }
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
                let replica = self.replica.as_deref().expect("mail for the orderer's core");
                let parts = (&mut self.reader, replica);
                self.snapshot.ask(&mut self.ctx, parts, origin, &ticket, out);
            }
            Mail::Orderer(ToOrderer::Saved(number, saved)) => {
                self.snapshot.saved(&mut self.ctx, &mut self.reader, number, saved, out);
            }
            Mail::Orderer(mail) => {
                let replica = self.replica.as_mut().expect("mail for the orderer's core");
                replica.mail(&mut self.ctx, mail, out);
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
                self.hub.on_window(AskId(number), shard, window);
            }
            ToCore::LeaseKeys(origin, ask, guard) => {
                self.reader.lease_keys(&mut self.ctx, origin, (ask, guard), out);
            }
            ToCore::SharedDeadline(id, deadline) => self.renewer.know(id, deadline),
            ToCore::ReleaseReaders(below) => self.reader.release_readers(&mut self.ctx, below, out),
            ToCore::Hash(origin, at) => self.reader.hash_kv(&mut self.ctx, origin, at, out),
            ToCore::Audit(ask) => self.reader.audit(&mut self.ctx, *ask, out),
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
        self.note_memory();
        out.more |= self.reader.background(&mut self.ctx, out);
        if let Some(replica) = &mut self.replica {
            replica.background(&mut self.ctx, out);
        }
        self.ctx.garbage.free_slice();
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
                    filter: Arc::clone(&ask.filter),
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
        let orderer = std::mem::take(&mut self.hub_out.wakes_orderer).then_some(Topology::ORDERER);
        for core in self.hub_out.wakes.drain(..).chain(orderer) {
            match core == self.ctx.core {
                true => out.more = true,
                false => out.wake_core(core),
            }
        }
    }
}
