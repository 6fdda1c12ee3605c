//! The member's part in the cluster. It exists once, on the first core.
//!
//! `Replica` owns the log and the parts around it, and [`Replica::advance`] states their order.
//!
//! | part | job |
//! |---|---|
//! | `log`, `checkpoints`, `log_space` | entries on their way to disk and to the shards |
//! | `expiry` | when old entries leave the memory |
//! | `role`, `terms`, `hand_over`, `leading` | who leads |
//! | `rounds`, `pruning`, `defragmenting`, `logins`, `hash_checks` | what calls wait for |
//! | `admission`, `backfill`, `copying`, `lending` | members that are new, lost or far behind |
//! | `standing`, `auditing`, `divergence` | members that disagree |
//! | `health`, `full_disks`, `peers` | whether members make progress |
//! | `space` | a store near its quota |
//! | `messages`, `mail`, `clock` | input from members, from cores, and from time |
//! | `invariants` | assertions across these parts |
//!
//! Invariants:
//! - A batch is published only when it is durable.
//! - An answer is sent only when its batch is visible.
//! - A term opens after the last `Evaluator` of the one before is gone, and its own first entry is
//!   applied.
//! - A member without a store publishes nothing.
//!
//! Must not: change a record's bytes, or retry a failed disk operation.
//!
//! Tests: tests/sim/member.rs, tests/sim/group.rs, tests/sim/write_path.rs.

mod admission;
mod auditing;
mod backfill;
mod checkpoints;
mod clock;
mod copying;
mod defragmenting;
mod divergence;
mod expiry;
mod full_disks;
mod hand_over;
mod hash_checks;
mod health;
mod invariants;
mod leading;
mod lending;
mod log;
mod log_space;
mod logins;
mod mail;
mod messages;
mod pacing;
mod peers;
mod pruning;
mod role;
mod rounds;
mod space;
mod standing;
mod terms;

use std::sync::Arc;

use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::format::StorageFormat;
use crate::base::record::Malformed;
use crate::base::shared::Shared;
use crate::base::{MemberId, RaftIndex, Revision, Term, Tick};
use crate::lease::LeaseMetrics;
use crate::node::audit::Standpoint;
use crate::node::leadership::Leadership;
use crate::node::member_state::{MemberState, SnapshotMeta};
use crate::node::reports::member_metrics::MemberMetrics;
use crate::node::writes::forwarding::{ForwardedCalls, PeerCallers};
use crate::node::{
    Boot, Introduction, Mark, NodeConfig, Notice, Outbox, PeerMessage, Roster, StepContext, Stop,
    StoreState, Topology,
};
use crate::shard::disk::{DiskFault, REMEDY, Token};
use crate::shard::wal::{Retention, Wal};

use admission::Admission;
use auditing::Auditing;
use backfill::Backfills;
use copying::Copying;
use defragmenting::Defragmenting;
use divergence::Divergence;
use expiry::Expiry;
use full_disks::FullDisks;
use hand_over::HandOver;
use hash_checks::HashChecks;
use health::Progress;
use lending::Lending;
use log::{MemberLog, WriteMode};
use log_space::LogSpace;
use logins::SharedLogins;
pub use pacing::PacingSettings;
use peers::PeerTable;
use pruning::Pruning;
use role::TermRole;
use rounds::Rounds;
use space::{Reclaiming, Recovery};
use terms::Terms;

/// Why a member cannot start from what it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootError {
    /// The checksums are right, but the content is invalid or of another format.
    Malformed(Malformed),
}

impl std::fmt::Display for BootError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let BootError::Malformed(Malformed(what)) = self;
        write!(
            f,
            "the log holds {what}: it was written by another version of ringbolt, or it is \
             damaged; in that case, {REMEDY}"
        )
    }
}

/// Time for a new cluster to set its storage format, before a member warns that it is too old.
const NEW_CLUSTER_FORMAT_MS: u64 = 10_000;

/// The first core's own part.
#[derive(Debug)]
pub struct Replica {
    log: MemberLog,
    log_space: LogSpace,
    expiry: Expiry,
    store: StoreState,
    state: MemberState,
    role: TermRole,
    terms: Terms,
    hand_over: HandOver,

    rounds: Rounds,
    pruning: Pruning,
    reclaiming: Reclaiming,
    recovery: Recovery,
    defragmenting: Defragmenting,
    logins: SharedLogins,
    hash_checks: HashChecks,
    /// Calls of this member that another one evaluates.
    forwarded: ForwardedCalls,
    callers: PeerCallers,

    peers: PeerTable,
    health: Progress,
    full_disks: FullDisks,
    admission: Admission,
    backfills: Backfills,
    copying: Copying,
    lending: Lending,
    divergence: Divergence,
    auditing: Auditing,
    /// No member needs the entries up to this one.
    unneeded: RaftIndex,
    /// What the data directory says of the members, or will say when so many marks are written.
    roster: Option<Roster>,
    unsaved_rosters: usize,

    /// All that the start found to be committed is published.
    has_replayed: bool,
    is_stopping: bool,
    /// `None` before the first step.
    next_tick: Option<Tick>,
    /// Before then this member asks for no votes.
    campaigns_at: Tick,
    /// It was the only voter before its start. Until this entry is applied again, its list may
    /// still have members that were removed.
    alone_from: RaftIndex,
    /// From then on it may warn that the storage format is too old. `None`: it has checked that.
    checks_format_at: Option<Tick>,
    /// When the last step began.
    stepped: Tick,
}

impl Replica {
    /// The part over a recovered log. Disk operations begin in `out`.
    ///
    /// # Errors
    /// The log has entries of another format.
    pub fn boot(
        boot: Boot,
        config: &NodeConfig,
        topology: &Topology,
        now: Tick,
        out: &mut Outbox,
    ) -> Result<Replica, BootError> {
        let state = MemberState::new(&boot, config, boot.oldest().state.compact_revision, now)
            .map_err(BootError::Malformed)?;
        // Until a leader says otherwise, another member may need all that the files have.
        let bytes_max = if state.members.len() > 1 { config.log_retention_bytes } else { 0 };
        let retention = Retention { bytes_max, ..Retention::default() };
        let wal = Wal::open_retaining(boot.layout, retention, &boot.recovered, now, &mut out.disk);
        let (store, roster) = (boot.store, boot.marks.roster.clone());
        let (admission, copying) = (Admission::new(&boot, config.membership), Copying::new(&boot));
        let is_new = boot.recovered.last().index == RaftIndex(0);
        let was_alone = !boot.marks.has_peers && store == StoreState::Whole;
        let alone_from = if was_alone { boot.recovered.hard_state.commit } else { RaftIndex(0) };
        let may_upgrade =
            (is_new || config.has_moved) && config.initial_format == StorageFormat::NEWEST;
        let format_ms = if may_upgrade { NEW_CLUSTER_FORMAT_MS } else { 0 };
        let divergence = Divergence::new(&boot.marks, now);
        let auditing =
            Auditing::new(&state, boot.covered, divergence.suspicion(), config.seed, now);
        let is_trusted = store == StoreState::Whole && boot.marks.suspicion.is_none();
        let log = MemberLog::new(boot, wal, &state.members, config, topology);
        let wait_ms = if is_trusted { 0 } else { config.election_ms() };
        Ok(Replica {
            log: log.map_err(BootError::Malformed)?,
            log_space: LogSpace::new(now),
            expiry: Expiry::default(),
            store,
            reclaiming: Reclaiming::new(state.compact),
            recovery: Recovery::default(),
            state,
            role: TermRole::Follower { leader: None },
            terms: Terms::default(),
            hand_over: HandOver::default(),
            rounds: Rounds::default(),
            pruning: Pruning::default(),
            defragmenting: Defragmenting::default(),
            logins: SharedLogins::default(),
            hash_checks: HashChecks::new(config.hash_checks),
            forwarded: ForwardedCalls::default(),
            callers: PeerCallers::default(),
            peers: PeerTable::default(),
            health: Progress::new(config.election_ticks),
            full_disks: FullDisks::default(),
            admission,
            backfills: Backfills::default(),
            copying,
            lending: Lending::default(),
            divergence,
            auditing,
            unneeded: RaftIndex(0),
            roster,
            unsaved_rosters: 0,
            has_replayed: false,
            is_stopping: false,
            next_tick: None,
            campaigns_at: now.plus_ms(wait_ms),
            alone_from,
            checks_format_at: Some(now.plus_ms(format_ms)),
            stepped: now,
        })
    }

    /// Moves everything that can move. True if anything did.
    pub(in crate::node) fn advance(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // What the disk and the other members have committed goes to the shards.
        let mut moved = self.next_tick.is_some() && self.log.persist();
        moved |= self.follow_term(ctx, out);
        self.make_room(ctx, out);
        moved |= self.publish(ctx, out);
        if let Some((index, what)) = self.log.group.invalid_entry {
            // The member's state may have a part of that entry, so it must not be saved.
            out.stop(Stop::invalid_entry(index, what));
            return false;
        }
        self.publish_members(ctx, out);
        moved |= self.keep_space(ctx, out);
        moved |= self.begin_checkpoint(ctx, out);
        // Calls end whose entries the shards have applied.
        if self.log.release(ctx, |prepared| self.pruning.await_answer(prepared), out) {
            self.pruning.ask_readers(ctx, out);
            moved = true;
        }
        self.forwarded.release(ctx, out);
        self.forwarded.send_waiting(ctx, self.role.followed(), out);
        let follows = self.follows() && self.has_store() && !self.admission.is_silent();
        moved |= self.rounds.poll(ctx, &mut self.log, follows, out);
        self.logins.poll(ctx, out);
        // The role follows from that, and from the time.
        moved |= self.open_term(ctx, out);
        self.admission.poll(&self.log, out);
        if let Some(term) = self.role.term() {
            self.admission.admit(term, self.log.committed(), out);
            self.look_at_learners();
        }
        self.check_hashes(ctx, out);
        // A member can win an election while its removal is in the log and not committed.
        if self.role.leadership().is_some_and(Leadership::leaves)
            || self.state.members.is_removed(self.state.own)
        {
            self.hand_over();
        }
        moved |= self.time(ctx, out);
        self.advance_hand_over(ctx, out);
        // New entries go to the disk and to the other members.
        self.assert_promises_are_durable();
        moved |= self.write(ctx, out);
        self.log.refuse_abandoned(ctx, out);
        self.send(ctx, out);
        self.wake(ctx.now, out);
        self.assert_invariants(ctx);
        moved
    }

    /// Takes the new sizes of the configuration.
    pub(in crate::node) fn resize(&mut self, config: &NodeConfig) {
        let tail_bytes = config.memory.log_tail_bytes(config.memtable_bytes);
        self.log.orderer.resize(tail_bytes, config.memory.unwritten_entries_bytes());
    }

    /// Goes on with a large operation, one slice in each step.
    pub(in crate::node) fn background(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.continue_execution(&mut self.state, ctx, out);
        }
    }

    /// Publishes committed batches, in order, while the ring has room.
    fn publish(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let mut moved = false;
        while ctx.can_publish()
            && let Some(committed) = self.log.group.committed.pop_front()
        {
            moved = true;
            assert!(
                self.role.leadership().is_none_or(|open| open.term() == committed.batch.term),
                "an entry of another term is published while a term is open"
            );
            if let Err(what) = self.observe(ctx, &committed.batch, out) {
                self.log.group.invalid_entry = Some((committed.batch.index, what));
                self.log.group.committed.clear();
                return false;
            }
            if !self.has_store() {
                self.log.checkpoints.passed(&committed.batch);
                continue;
            }
            let (term, is_empty) = (committed.batch.term, committed.batch.effects.is_empty());
            let is_first = committed.batch.index == RaftIndex(1);
            let position = self.log.publish(ctx, committed, self.role.term(), out);
            if let TermRole::Elected { term: own, first_entry } = &mut self.role
                && is_empty
                && term == *own
            {
                first_entry.get_or_insert(position);
                self.state.has_founded |= is_first;
            }
            self.state.metrics.batches.one();
        }
        self.state.publish_access(ctx);
        if moved {
            ctx.advance_visible(out);
        }
        moved
    }

    /// Takes from a committed batch what this core keeps for itself.
    fn observe(
        &mut self,
        ctx: &mut StepContext,
        batch: &Batch,
        out: &mut Outbox,
    ) -> Result<(), Malformed> {
        // Without a store, only the members are known as of the entry before.
        let has_store = self.has_store();
        let mut has_changed = false;
        let mut has_members = false;
        for placed in batch
            .effects
            .outline()
            .filter(|one| has_store || matches!(one.effect, Effect::Member(_)))
        {
            if !self.state.apply(batch.index, &placed.effect, ctx.now)? {
                continue;
            }
            has_changed |= !matches!(placed.effect, Effect::Record(_));
            has_members |= matches!(placed.effect, Effect::Member(_));
            match &placed.effect {
                Effect::Compact { at } => self.pruning.compacted(ctx, *at),
                Effect::Upgrade(format) => out.notices.push(Notice::Upgraded(*format)),
                Effect::Member(change) => {
                    self.log.orderer.set_members(&self.state.members)?;
                    // A leader may have stepped down because it was removed.
                    self.follow_term(ctx, out);
                    self.next_tick = self.next_tick.min(Some(ctx.now.plus_ms(ctx.config.tick_ms)));
                    self.state.member_changed(change, self.log.last());
                }
                _ => {}
            }
            if let Some(leadership) = self.role.leadership_mut() {
                leadership.committed(&mut self.state, ctx, &placed.effect, out);
            }
        }
        if has_changed {
            self.auditing.sums.note(batch.index, &self.state, has_members);
        }
        Ok(())
    }

    /// Tells the cores, the runtime and the data directory who the members are.
    fn publish_members(&mut self, ctx: &StepContext, out: &mut Outbox) {
        if self.state.publish_members(ctx, self.log.committed(), out) {
            self.logins.update_receivers(ctx, &self.state, out);
        }
        let (members, history) = (&self.state.members, self.state.history);
        let is_saved = self.roster.as_ref().is_some_and(|saved| {
            (&saved.members, saved.history) == (members, history)
                && saved.as_of.is_some() == self.state.knows_voters()
        });
        // Within the replay of a start the members pass through old states.
        if !is_saved && self.has_replayed && (members.is_recorded() || history != 0) {
            let roster = self.state.roster(self.log.checkpoints.newest().0);
            out.marks.push(Mark::Roster(self.roster.insert(roster).clone()));
            self.unsaved_rosters += 1;
        }
    }

    /// Begins a checkpoint if one is due. True if it did.
    fn begin_checkpoint(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let is_awaited = self.pruning.is_awaited(ctx.now)
            || self.lending.is_awaited()
            || self.defragmenting.is_awaited()
            || self.reclaiming.is_under_way();
        ctx.shared.store.set_checkpoint_awaited(is_awaited);
        // Within the replay of a start a shard may be ahead of what is published. A change of
        // members stays in the log until the roster has it.
        let is_ready = self.has_store() && self.log.group.committed.is_empty();
        let is_due = self.log.checkpoints.is_due(ctx) && is_ready && self.unsaved_rosters == 0;
        if is_due {
            self.save_digests(out);
            self.log.checkpoints.begin(ctx, &mut self.log.wal, self.lending.is_due(), out);
            self.lending.begun(self.log.orderer.digests());
            ctx.advance_visible(out);
        }
        is_due
    }

    fn check_hashes(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let (leads, takes_part) = (self.is_open(), self.takes_part());
        for alarm in self.hash_checks.poll(ctx, &self.state, leads, takes_part, out) {
            self.submit(ctx, alarm, out);
        }
        if let Some((finding, revision)) = self.hash_checks.take_finding() {
            // HashKV covers too little to clear a suspect, or to overrule what an audit has found.
            if self.is_trusted() && !self.is_disputed() {
                let has_agreed = finding.standpoint == Standpoint::WithQuorum;
                self.count_audit(ctx.now, has_agreed, finding.differing.is_empty());
            }
            self.note_difference(finding, revision, ctx.now, out);
        }
    }

    fn write(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        // A member that waits for its admission leaves its log as it has found it.
        if self.admission.is_silent() {
            return false;
        }
        let is_stalled =
            self.health.is_log_slow() && !ctx.is_alone() && !self.log.wal.is_out_of_space();
        let mode = WriteMode { is_stopping: self.is_stopping, is_stalled };
        self.log.write(ctx, self.role.proposals(), mode, &self.state.metrics, out)
    }

    /// Sends raft's messages.
    fn send(&mut self, ctx: &StepContext, out: &mut Outbox) {
        if let Some(fork) = self.log.group.fork.take() {
            self.forked(ctx, fork, out);
        }
        let messages = self.log.group.messages.drain(..);
        for mut message in messages.filter(|message| !self.divergence.shuns(message.to)) {
            self.admission.limit(&mut message);
            self.log.orderer.add_digest(&mut message);
            out.peers.push((message.to, PeerMessage::Raft(message)));
        }
    }

    /// A disk operation has ended. A failure is final.
    fn on_disk(&mut self, token: Token, result: Result<(), DiskFault>, out: &mut Outbox) {
        self.health.disk_ended();
        if let Err(fault) = self.log.wal.on_done(token, result, &mut out.disk) {
            out.stop(Stop::Fault(fault.to_string()));
        }
    }

    /// Looks for room in the log if there is none ahead.
    fn make_room(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let is_wanted = self.role.leadership().is_none_or(|term| !term.proposals.is_empty());
        if self.log_space.poll(ctx, &mut self.log, is_wanted, self.role.leadership().is_some(), out)
        {
            self.lacks_space(ctx, out);
        }
    }

    /// An operation of this member found no space.
    fn lacks_space(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.full_disks.lacks_space(ctx.now, &self.state, &mut self.log.wal, out) {
            self.act_on_full_disks(ctx, out);
        }
        let is_full = self.full_disks.contains(self.state.own);
        if let Some(leadership) = self.role.leadership_mut().filter(|_| is_full && ctx.is_alone()) {
            leadership.raise_for_disk(ctx, self.state.own, out);
        }
    }

    // --- what the runtime asks ------------------------------------------------------------

    /// Whether a term of this member is open: it evaluates.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.role.leadership().is_some()
    }

    /// Whether the shards have a store.
    #[must_use]
    pub fn has_store(&self) -> bool {
        self.store == StoreState::Whole
    }

    /// Whether this member waits for a leader to admit it.
    #[must_use]
    pub fn is_unadmitted(&self) -> bool {
        self.admission.is_silent()
    }

    /// Whether another member leads, and this one is connected to it.
    #[must_use]
    pub fn follows(&self) -> bool {
        self.role.followed().is_some()
    }

    /// What this member waits for before clients may come.
    #[must_use]
    pub fn awaited(&self) -> Option<&'static str> {
        if self.divergence.is_expelled() {
            Some("its turn to rejoin, since its data differs from that of a quorum")
        } else if self.admission.is_silent() {
            Some(self.admission.awaited())
        } else if !self.is_open() && !self.follows() && self.divergence.is_in_doubt() {
            Some("a leader whose log has not forked from its own")
        } else if !self.is_open() && !self.follows() {
            Some(
                "a leader: most members have to run and to reach each other; `ringbolt ctl \
                 doctor` says what to do, and whether any member needs --force-new-cluster",
            )
        } else if !self.has_store() || self.copying.is_active() {
            Some("a copy of another member's store")
        } else if !self.takes_part() {
            Some("the entries that it has missed")
        } else if self.divergence.suspicion().is_some() {
            Some(
                "an audit that agrees, since a quorum has contradicted its data; only a leader \
                  with --audit-interval above 0 starts one",
            )
        } else {
            self.hash_checks.holds_start().then_some("the comparison of its store with the others")
        }
    }

    /// Whether this member has caught up with a leader, and the log has its name and client URLs.
    fn takes_part(&self) -> bool {
        let follows = self.follows() && !self.admission.is_lost() && !self.health.lags();
        (self.is_open() || follows && self.rounds.has_caught_up()) && self.state.is_published()
    }

    /// What this member says of itself in a handshake.
    pub(super) fn introduction(&self, shared: &Shared) -> Introduction {
        let members = &self.state.members;
        let is_steady = self.role.leadership().is_some_and(|term| !term.changes_members());
        let is_replaying_alone = shared.ring.visible().index < self.alone_from;
        let is_current = self.is_open() || self.takes_part() || is_replaying_alone;
        let is_sole_voter = members.voters().eq([self.state.own]) && !self.state.has_leavers();
        Introduction {
            has_entries: self.log.last() > RaftIndex(0),
            has_leader: self.role.term().is_some() || self.follows(),
            lacks_store: self.store == StoreState::Missing,
            revision: if self.has_store() { shared.ring.visible().revision } else { Revision(0) },
            keys: shared.store.keys(),
            is_sole_voter: is_steady && is_sole_voter,
            history: self.state.history,
            format: self.state.format,
            is_lone_founder: is_steady && members.len() == 1 && !members.is_recorded(),
            takes_strangers: members.len() > 1 && !is_current,
        }
    }

    /// The member that leads, as far as this one knows, and the term.
    #[must_use]
    pub fn leader(&self) -> (Option<MemberId>, Term) {
        (self.log.orderer.leader(), self.log.orderer.term())
    }

    /// The term that this member leads, if it does.
    #[must_use]
    pub fn leading(&self) -> Option<Term> {
        self.role.term()
    }

    /// The last entry of the log, stored or not.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        self.log.last()
    }

    /// The term of that entry. Raft compares logs by it first.
    #[must_use]
    pub fn last_term(&self) -> Term {
        self.log.orderer.point(self.log.last()).unwrap_or_default().term
    }

    /// No entry up to this one can be sent to another member.
    #[must_use]
    pub fn unheld(&self) -> RaftIndex {
        self.log.unheld()
    }

    /// The last entry that is committed and on this member's disk.
    #[must_use]
    pub fn durable_commit(&self) -> RaftIndex {
        self.log.orderer.handed_out()
    }

    /// The term of an entry that is on this member's disk.
    #[must_use]
    pub fn stored_term(&self, index: RaftIndex) -> Option<Term> {
        let wal = &self.log.wal;
        wal.point(index).filter(|point| point.index <= wal.durable()).map(|point| point.term)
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
        self.log.orderer.uncommitted() + self.role.leadership().map_or(0, Leadership::pending)
    }

    /// What it holds for calls under way.
    pub(in crate::node) fn held(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let own = [
            ("entries that are not committed", self.log.orderer.uncommitted()),
            ("answers of replaced entries", self.log.orderer.replaced()),
            ("batches that are not visible", self.log.invisible()),
            ("compactions that cores hold up", self.pruning.held_up()),
            ("calls of other members", self.forwarded.len()),
        ];
        own.into_iter().chain(self.role.leadership().into_iter().flat_map(Leadership::held))
    }

    /// What a snapshot has besides the records.
    pub(in crate::node) fn kept(&self) -> SnapshotMeta {
        self.state.kept(self.log.checkpoints.newest())
    }

    /// Takes no more time-driven work on and stamps the log as soon as it is idle.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether everything is durable, witnessed and answered.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        // The log of a follower never rests while others write, and they have what it lacks.
        let follows = self.role.term().is_none() && !self.log.orderer.is_lone();
        self.is_stopping && (follows || self.log.is_at_rest())
    }
}
