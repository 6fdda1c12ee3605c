//! The member's log and what all members keep of it: raft, the write-ahead log, leases, alarms,
//! users, pruning and checkpoints. It exists once, on the first core.
//!
//! While this member leads, it also owns the `Leadership`: everything that the term has decided
//! and that is not committed. The end of a term drops that as a whole.
//!
//! Invariants:
//! - A batch is published only when it is durable.
//! - An answer is sent only when its batch is visible.
//! - A term opens after the last `Evaluator` of the one before is gone, and its own first entry is
//!   applied.
//!
//! Must not: change a record's bytes, or retry a failed disk operation.
//!
//! Tests: tests/sim.rs, tests/write_path.rs.

mod admission;
mod checkpoints;
mod full_disks;
mod hand_over;
mod hash_checks;
mod lending;
mod log_space;
mod logins;
mod messages;
mod pruning;
mod rounds;
mod terms;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::canary::{Canary, is_planted};
use crate::base::limits::BATCHES_IN_FLIGHT_MAX;
use crate::base::log::HardState;
use crate::base::record::Malformed;
use crate::base::shared::RingIndex;
use crate::base::{CoreId, RaftIndex, Term, Tick};
use crate::lease::LeaseMetrics;
use crate::node::PeerMessage;
use crate::node::leadership::Leadership;
use crate::node::mail::{Mail, Origin, ToCore};
use crate::node::member_metrics::{Applied, MemberMetrics};
use crate::node::member_state::{MemberState, SnapshotMeta};
use crate::node::members::{ForwardedCalls, PeerCallers};
use crate::node::{Boot, NodeConfig, Outbox, StepContext, Topology};
use crate::orderer::{Base, Committed, GroupConfig, Orderer, OrdererOutput, Prepared};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::wal::{ChainPoint, Wal};
use crate::wire::call::{Answer, Request, StatusAnswer};

use admission::Admission;
use checkpoints::Checkpoints;
use full_disks::FullDisks;
use hand_over::{HandOver, Movers};

use hash_checks::HashChecks;
use lending::Lending;
use log_space::LogSpace;
use logins::SharedLogin;
use pruning::Pruning;
use rounds::Rounds;

/// Why a member cannot start from what it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootError {
    /// The log's entries are intact and yet no effects of this format.
    Malformed(Malformed),
}

impl std::fmt::Display for BootError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let BootError::Malformed(Malformed(what)) = self;
        write!(f, "the log holds {what}: it was written by another version of ringbolt")
    }
}

/// A committed batch whose answers wait until it is visible.
#[derive(Debug)]
struct PublishedBatch {
    position: RingIndex,
    answers: Vec<Prepared>,
    credit: usize,
    /// `None`: an earlier life has written it.
    applied: Option<Applied>,
}

/// The first core's own part.
#[derive(Debug)]
pub struct Replica {
    orderer: Orderer,
    /// What the group has brought about and is not dealt with.
    group: OrdererOutput,
    wal: Wal,
    /// What the newest log write carries beside its entries.
    hard_state: HardState,
    awaiting: VecDeque<PublishedBatch>,
    published: RingIndex,
    state: MemberState,
    pruning: Pruning,
    rounds: Rounds,
    admission: Admission,
    /// Calls of this member that another one evaluates.
    forwarded: ForwardedCalls,
    callers: PeerCallers,
    checkpoints: Checkpoints,
    lending: Lending,
    log_space: LogSpace,
    full_disks: FullDisks,
    hash_checks: HashChecks,
    logins: Vec<SharedLogin>,
    /// The last entry that the start found.
    found: RaftIndex,
    // The term.
    /// The term that this member leads.
    leading: Option<Term>,
    /// Position in the ring of its first entry, once published.
    own_entry: Option<RingIndex>,
    /// While the term is open.
    leadership: Option<Box<Leadership>>,
    hand_over: HandOver,
    movers: Movers,
    /// The member that leads, if another one does.
    followed: Option<u64>,
    /// Leader and term as raft last named them, and the newest term whose leader was known.
    known_leader: (u64, Term),
    led_term: Term,
    /// Until then clients are told that there is a leader.
    leader_expected_until: Tick,
    /// The newest term of this member that has ended, and cores that have yet to hear of it.
    closed: Term,
    closing: BTreeSet<CoreId>,
    // Time.
    is_started: bool,
    /// All that the start found to be committed is published.
    has_begun: bool,
    is_stopping: bool,
    next_tick: Tick,
    /// When the last step began.
    stepped: Tick,
}

impl Replica {
    /// The part over a recovered log. Disk operations begin in `out`.
    ///
    /// # Errors
    /// [`BootError`].
    pub fn boot(
        boot: Boot,
        config: &NodeConfig,
        topology: &Topology,
        now: Tick,
        out: &mut Outbox,
    ) -> Result<Replica, BootError> {
        let router = topology.router();
        let oldest = boot.oldest().state;
        let state = MemberState::new(&boot, config, oldest.compact_revision, now);
        let group = GroupConfig {
            member: config.member,
            voters: state.members.voters().collect(),
            learners: state.members.learners().collect(),
            election_ticks: config.election_ticks,
            heartbeat_ticks: 1,
            shards: router.all(),
            tail_bytes: usize::try_from(config.memtable_bytes).unwrap_or(usize::MAX),
            seed: config.seed,
        };
        let hard_state = boot.recovered.hard_state;
        let admission = Admission::new(&boot, config.membership.is_forced);
        let ChainPoint { index, term, .. } = oldest.applied;
        let found = boot.recovered.last().index;
        let log = (found, boot.recovered.log_bytes);
        let checkpoints = Checkpoints::new((index, term), oldest.revision, log);
        let base = Base { index, term, revision: oldest.revision };
        let place = move |key: &[u8]| router.shard_of(key);
        let orderer = Orderer::recover(&group, hard_state, base, boot.entries, place)
            .map_err(BootError::Malformed)?;
        let wal = Wal::open(boot.layout, &boot.recovered, now, &mut out.disk);
        Ok(Replica {
            orderer,
            group: OrdererOutput::default(),
            wal,
            hard_state,
            awaiting: VecDeque::new(),
            published: 0,
            state,
            pruning: Pruning::default(),
            rounds: Rounds::default(),
            admission,
            forwarded: ForwardedCalls::default(),
            callers: PeerCallers::default(),
            checkpoints,
            lending: Lending::default(),
            log_space: LogSpace::new(now),
            full_disks: FullDisks::default(),
            hash_checks: HashChecks::new(config.hash_checks),
            logins: Vec::new(),
            found,
            leading: None,
            own_entry: None,
            leadership: None,
            hand_over: HandOver::None,
            movers: Movers::default(),
            followed: None,
            known_leader: (0, Term(0)),
            led_term: Term(0),
            leader_expected_until: now,
            closed: Term(0),
            closing: BTreeSet::new(),
            is_started: false,
            has_begun: false,
            is_stopping: false,
            next_tick: now,
            stepped: now,
        })
    }

    /// Whether a term of this member is open: it evaluates.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.leadership.is_some()
    }

    /// What this member waits for before clients may come.
    #[must_use]
    pub fn awaited(&self) -> Option<&'static str> {
        if self.admission.is_silent() {
            Some("a leader that most of the other members follow, since its own log is incomplete")
        } else if !self.takes_part() {
            Some("a leader: most members have to run and to reach each other")
        } else {
            self.hash_checks.holds_start.then_some("the comparison of its store with the others")
        }
    }

    /// Whether this member leads or follows, and the log has its name and client URLs.
    fn takes_part(&self) -> bool {
        let follows = self.followed.is_some() && !self.admission.is_lost();
        (self.is_open() || follows && self.wal.durable() > RaftIndex(0))
            && self.state.is_published()
    }

    /// The member that leads, as far as this one knows, and the term; 0: no leader is known.
    #[must_use]
    pub fn leader(&self) -> (u64, Term) {
        (self.orderer.leader(), self.orderer.term())
    }

    /// The term that this member leads, if it does.
    #[must_use]
    pub fn leading(&self) -> Option<Term> {
        self.leading
    }

    /// The last entry of the log, stored or not.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        self.orderer.indexes().0
    }

    /// The term of an entry that is on this member's disk.
    #[must_use]
    pub fn stored_term(&self, index: RaftIndex) -> Option<Term> {
        let point = self.wal.point(index).filter(|point| point.index <= self.wal.durable());
        point.map(|point| point.term)
    }

    /// Counters.
    #[must_use]
    pub fn metrics(&self) -> Arc<MemberMetrics> {
        Arc::clone(&self.state.metrics)
    }

    /// The lease table's counters.
    #[must_use]
    pub fn lease_metrics(&self) -> Arc<LeaseMetrics> {
        Arc::clone(&self.state.lease_metrics)
    }

    /// Operations that wait for the log: proposals pending.
    #[must_use]
    pub fn pending(&self) -> usize {
        let evaluated = self.leadership.as_ref().map_or(0, |leadership| leadership.pending());
        self.orderer.uncommitted() + evaluated
    }

    /// What it holds for calls under way.
    pub(in crate::node) fn held(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let own = [
            ("entries that are not committed", self.orderer.uncommitted()),
            ("answers of replaced entries", self.orderer.replaced()),
            ("batches that are not visible", self.awaiting.len() + self.group.committed.len()),
            ("compactions that cores hold up", self.pruning.held_up()),
            ("calls of other members", self.forwarded.len()),
        ];
        own.into_iter().chain(self.leadership.iter().flat_map(|leadership| leadership.held()))
    }

    /// Takes no more time-driven work on and stamps the log as soon as it is idle.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether everything is durable, witnessed and answered.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        // The log of a follower never rests while others write, and they have what it lacks.
        if self.is_stopping && self.leading.is_none() && !self.orderer.is_lone() {
            return true;
        }
        self.is_stopping
            && self.wal.is_idle()
            && self.wal.stamp_due().is_none()
            && !self.orderer.has_unwritten()
            && self.orderer.uncommitted() == 0
            && self.awaiting.is_empty()
    }

    /// A disk operation has ended. A failure is final.
    pub(in crate::node) fn on_disk(
        &mut self,
        token: u64,
        result: Result<(), DiskFault>,
        out: &mut Outbox,
    ) {
        if let Err(fault) = self.wal.on_done(Token(token), result, &mut out.disk) {
            out.halt.get_or_insert_with(|| fault.to_string());
        }
    }

    /// Moves everything that can move. True if anything did.
    ///
    /// ```text
    ///  proposals --> 1 write --> disk --> 2 persisted --> 3 publish --> shards apply --> 4 release
    /// ```
    pub(in crate::node) fn advance(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let mut moved = self.persisted();
        moved |= self.follow_term(ctx, out);
        self.make_room(ctx, out);
        moved |= self.publish(ctx, out);
        moved |= self.release(ctx, out);
        self.forwarded.release(ctx, out);
        moved |= self.run_rounds(ctx, out);
        moved |= self.open_term(ctx, out);
        self.advance_admission(out);
        self.look_at_learners();
        self.answer_logins(ctx, out);
        self.check_hashes(ctx, out);
        self.state.publish_members(ctx, self.orderer.indexes().1, out);
        if self.leadership.as_ref().is_some_and(|leadership| leadership.leaves()) {
            self.hand_over();
        }
        moved |= self.time(ctx, out);
        self.advance_hand_over(ctx, out);
        moved |= self.write(ctx, out);
        self.refuse_lost(ctx, out);
        self.wake(ctx.now, out);
        moved
    }

    // --- 1: to disk -----------------------------------------------------------------------

    /// Gives waiting entries to free lanes, a vote that no entry carries, and a stamp to an idle
    /// log.
    fn write(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let mut moved = false;
        while self.wal.has_free_lane() && self.in_flight() < BATCHES_IN_FLIGHT_MAX {
            moved |= self.form_entry(ctx, out);
            if !self.orderer.has_unwritten() {
                break;
            }
            self.hard_state = self.orderer.hard_state();
            let entries = self.orderer.unwritten();
            self.wal.append(ctx.now, entries, Some(self.hard_state), &mut out.disk);
            self.state.metrics.log_writes.one();
            moved = true;
        }
        let is_due = self.wal.stamp_due().is_some_and(|due| due <= ctx.now || self.is_stopping);
        let is_idle = self.wal.is_idle() && !self.orderer.has_unwritten();
        let has_voted = !self.hard_state.covers(&self.orderer.hard_state());
        let wants_stamp = is_due && is_idle || has_voted && !self.orderer.has_unwritten();
        if wants_stamp && self.wal.has_free_lane() {
            self.hard_state = self.orderer.hard_state();
            self.wal.stamp(ctx.now, Some(self.hard_state), &mut out.disk);
            moved = true;
        }
        moved
    }

    fn in_flight(&self) -> usize {
        let logged = self.wal.last().index.0 - self.wal.durable().0;
        usize::try_from(logged).unwrap_or(usize::MAX)
    }

    /// Puts what was evaluated into the next entry. True if anything was.
    fn form_entry(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let proposals = self.hand_over.proposals(&mut self.leadership);
        let Some(proposals) = proposals else { return false };
        let mut unchanged = Vec::new();
        let draft = proposals.next(&mut unchanged);
        let moved = !unchanged.is_empty();
        if moved && (self.orderer.is_lone() || is_planted(Canary::UnchangedWithoutRound)) {
            let settled = self.orderer.attach(unchanged);
            self.settle(ctx, settled, out);
        } else if moved {
            self.await_round_of_answers(unchanged);
        }
        let Some(draft) = draft else { return moved };
        if let Err(draft) = self.orderer.propose(draft, &mut self.group) {
            let proposals = self.hand_over.proposals(&mut self.leadership);
            proposals.expect("they have formed the entry").put_back(draft);
            return moved;
        }
        true
    }

    /// Answers that rest on nothing in the log any more leave with the newest batch.
    fn settle(&mut self, ctx: &mut StepContext, settled: Vec<Prepared>, out: &mut Outbox) {
        if settled.is_empty() {
            return;
        }
        if let Some(last) = self.group.committed.back_mut() {
            last.answers.extend(settled);
        } else if let Some(last) = self.awaiting.back_mut() {
            last.answers.extend(settled);
        } else {
            settled.into_iter().for_each(|prepared| answer(ctx, prepared, out));
        }
    }

    // --- 2: durable -----------------------------------------------------------------------

    /// Tells raft what is durable.
    fn persisted(&mut self) -> bool {
        if !self.is_started || self.wal.fault().is_some() {
            return false;
        }
        let before = self.group.committed.len();
        let (mut durable, hard_state) = (self.wal.durable(), self.wal.durable_hard_state());
        if is_planted(Canary::AcknowledgedBeforeSync) {
            durable = self.wal.last().index;
        }
        self.orderer.persisted(durable, &hard_state, &mut self.group);
        self.group.committed.len() != before
    }

    // --- 3: committed ---------------------------------------------------------------------

    /// Publishes committed batches, in order, while the ring has room.
    fn publish(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let mut moved = false;
        while ctx.shared.has_room() {
            let Some(Committed { batch, answers, credit }) = self.group.committed.pop_front()
            else {
                break;
            };
            moved = true;
            self.observe(ctx, &batch, out);
            self.checkpoints.passed(&batch);
            let (index, term, shards) = (batch.index, batch.term, batch.shards);
            let is_new = index > self.found;
            let evaluated = (Some(term) == self.leading).then_some(&answers[..]);
            let applied = is_new.then(|| Applied::of(ctx.now, &batch.effects, evaluated));
            let is_own = batch.effects.is_empty() && Some(term) == self.leading;
            self.published = ctx.shared.publish(batch);
            if is_own && self.own_entry.is_none() {
                self.own_entry = Some(self.published);
            }
            self.state.metrics.batches.one();
            let position = self.published;
            self.awaiting.push_back(PublishedBatch { position, answers, credit, applied });
            for core in ctx.topology.all_cores().filter(|core| *core != ctx.core) {
                let concerned = ctx.topology.shards_on(core).iter().any(|s| shards.contains(s));
                if concerned || ctx.shared.wants_committed(core) {
                    out.mail.push((core, Mail::Core(ToCore::Ring)));
                }
            }
        }
        self.state.publish_access(ctx);
        moved |= self.begin_checkpoint(ctx, out);
        // Said before looking again: a core that makes room from here on rings this core.
        ctx.shared.want_room(!self.group.committed.is_empty());
        if moved {
            ctx.advance_visible(out);
        }
        moved || !self.group.committed.is_empty() && ctx.shared.has_room()
    }

    // --- 4: visible -----------------------------------------------------------------------

    /// Releases the answers of what is visible.
    fn release(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let visible = ctx.shared.visible();
        let mut moved = false;
        let mut elsewhere: BTreeMap<CoreId, Vec<_>> = BTreeMap::new();
        while self.awaiting.front().is_some_and(|front| front.position <= visible) {
            let Some(done) = self.awaiting.pop_front() else { break };
            moved = true;
            ctx.shared.return_credit(done.credit);
            out.applied.extend(done.applied);
            for prepared in done.answers {
                if prepared.pruned.is_some() {
                    self.pruning.await_answer(prepared);
                    continue;
                }
                let Prepared { core, call, reply, .. } = prepared;
                if core == ctx.core {
                    out.replies.push((call, reply));
                } else {
                    elsewhere.entry(core).or_default().push((call, reply));
                }
            }
        }
        for (core, replies) in elsewhere {
            ctx.send_core(core, ToCore::Answers(replies), out);
        }
        if moved {
            self.pruning.ask_readers(ctx, out);
        }
        moved
    }

    /// Refuses the calls whose operations never take effect.
    fn refuse_lost(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let credit = std::mem::take(&mut self.group.credit);
        if credit > 0 {
            ctx.shared.return_credit(credit);
        }
        for prepared in std::mem::take(&mut self.group.refused) {
            ctx.metrics.failed_proposals.one();
            answer(ctx, prepared, out);
        }
        if let Some(why) = self.group.contradiction {
            out.halt.get_or_insert_with(|| {
                format!(
                    "{why}: part of its data directory is lost, or the directory is an old copy; \
                     put the newest one back"
                )
            });
        }
        let behind = std::mem::take(&mut self.group.out_of_reach);
        let gone = self.orderer.base();
        out.peers.extend(behind.into_iter().map(|member| (member, PeerMessage::OutOfReach(gone))));
        let messages = self.group.messages.drain(..);
        out.peers.extend(messages.map(|message| (message.to, PeerMessage::Raft(message))));
    }

    // --- time -----------------------------------------------------------------------------

    /// A step begins, before it takes any input. This core steps with every tick of raft's clock at
    /// least. If an election timeout has passed since the last step, the process stood still: a
    /// paused process or a frozen virtual machine. Keepalives wait in its sockets, so leases get
    /// their whole TTL again, as after a change of leader.
    pub(in crate::node) fn begin_step(&mut self, ctx: &StepContext) {
        let passed_ns = ctx.now.since(std::mem::replace(&mut self.stepped, ctx.now));
        let election_ms = ctx.config.election_ms();
        if passed_ns > election_ms.saturating_mul(1_000_000) && self.is_open() {
            self.state.leases.prolong(ctx.now, election_ms);
        }
    }

    fn time(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let before = self.group.committed.len();
        if !self.is_started {
            self.is_started = true;
            self.next_tick = ctx.now.plus_ms(ctx.config.tick_ms);
            // What the log proves to be committed may say that there are other voters by now.
            self.orderer.replay(&mut self.group);
        }
        // A lone voter needs no timeout to know that there is no other leader. Its own entry goes
        // to disk first, as all do.
        let has_applied = self.group.committed.is_empty() || is_planted(Canary::VotersOfCheckpoint);
        let may_lead = !self.admission.is_lost();
        if may_lead && has_applied && !self.has_begun && self.orderer.is_lone() {
            self.orderer.campaign(&mut self.group);
        }
        self.has_begun |= has_applied;
        let is_tick = self.next_tick <= ctx.now;
        if is_tick {
            self.tick(ctx, out);
        }
        if may_lead && self.leading.is_none() && !self.is_stopping {
            // Members tick at different moments, so they do not split the vote.
            let is_leader_gone = is_tick && self.orderer.leader() != 0 && self.followed.is_none();
            self.orderer.campaign_if_due(is_leader_gone, &mut self.group);
        }
        let mut moved = self.group.committed.len() != before;
        moved |= self.follow_term(ctx, out);
        if let Some(leadership) = self.leadership.as_mut().filter(|_| !self.is_stopping) {
            moved |= leadership.time(&mut self.state, ctx, out);
        }
        moved
    }

    fn tick(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let is_late = self.next_tick.plus_ms(2 * ctx.config.tick_ms) < ctx.now;
        if is_late && self.leading.is_some() && !ctx.is_alone() {
            self.state.metrics.late_heartbeats.one();
        }
        // A lone leader sends no heartbeats. It ticks only to tell a pause from idleness.
        let is_idle = self.is_open() && self.state.members.len() == 1;
        let ticks = if is_idle { ctx.config.election_ticks as u64 / 2 } else { 1 };
        self.next_tick = ctx.now.plus_ms(ticks * ctx.config.tick_ms);
        if self.admission.is_silent() {
            self.ask_admission(out);
        } else {
            self.orderer.tick(&mut self.group);
        }
        self.state.tick(self.orderer.leader() != 0);
        self.look_at_disks(ctx, out);
        self.ask_round();
        self.forwarded.expire(ctx);
        self.forwarded.send_again(ctx, out);
    }

    fn wake(&self, now: Tick, out: &mut Outbox) {
        out.wake(self.next_tick);
        // While a write is under way, or no lane is free, the disk is what wakes this core.
        let stamp = self.wal.stamp_due().filter(|due| *due > now);
        let leadership = self.leadership.as_ref().filter(|_| !self.is_stopping);
        let term = leadership.and_then(|leadership| leadership.wake_at(&self.state));
        for at in [stamp, term].into_iter().flatten() {
            out.wake(at);
        }
    }

    // --- questions ------------------------------------------------------------------------

    /// Answers what any member can say by itself.
    fn ask(&mut self, ctx: &mut StepContext, origin: Origin, request: &Request, out: &mut Outbox) {
        let answer = match request {
            Request::LeaseLeases => {
                let revision = ctx.shared.committed().0;
                Answer::LeaseLeases { revision, ids: self.state.leases.by_expiry() }
            }
            Request::Status => Answer::Status(self.status(ctx)),
            Request::MoveLeader(target) => {
                return self.move_leader(ctx, (origin, *target), out);
            }
            other => unreachable!("{other:?} is a matter of the leader"),
        };
        ctx.answer(origin, Ok(answer), out);
    }

    fn status(&self, ctx: &StepContext) -> StatusAnswer {
        let bytes = ctx.shared.store_bytes();
        let quota = ctx.config.quota_bytes.unwrap_or(0);
        StatusAnswer {
            revision: ctx.shared.visible_revision(),
            db_bytes: ctx.shared.file_bytes(),
            db_bytes_in_use: bytes,
            quota_bytes: i64::try_from(quota).unwrap_or(i64::MAX),
            leader: self.orderer.leader(),
            index: self.orderer.indexes().1,
            applied: ctx.shared.visible_index(),
            term: self.orderer.term(),
            alarms: self.state.alarms.iter().copied().collect(),
            is_learner: ctx.shared.is_learner(),
            is_disk_full: !ctx.is_alone() && self.full_disks.contains(self.state.own),
        }
    }

    /// What a snapshot has beside the records.
    pub(in crate::node) fn kept(&self) -> SnapshotMeta {
        self.state.kept(self.checkpoints.newest())
    }
}

/// Gives an answer that has nothing more to wait for.
fn answer(ctx: &mut StepContext, prepared: Prepared, out: &mut Outbox) {
    let Prepared { core, call, reply, .. } = prepared;
    ctx.answer(Origin { core, call, access: 0 }, reply, out);
}
