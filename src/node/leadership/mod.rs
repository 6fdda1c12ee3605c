//! What a term of this member has decided, and what it is about to decide.
//!
//! It is made when the term opens and dropped as a whole when the term ends: committed state is
//! elsewhere, so nothing has to be taken back.
//!
//! Invariants:
//! - Operations over several shards are decided once, while all of them are latched.
//! - What is decided counts for everything that is decided after it.
//! - When the term ends, each call is sent back to its core, refused, or waits for its entry.
//!
//! Must not: change committed state.
//!
//! Tests: tests/sim/member.rs, tests/sim/write_path.rs.

mod access;
mod alarms;
mod coordinator;
mod decide;
mod execution;
mod format;
mod leases;
mod members;
mod space;

use std::sync::Arc;

use super::mail::{DependsOn, GatherAsk, Guard, LatchedShare, OperationId, Origin, Submission};
use super::member_state::MemberState;
use super::writes::waiting_writes::write_of;
use super::{Outbox, StepContext};
use crate::auth::leases_of;
use crate::base::access::Directory;
use crate::base::alarms::Alarms;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::format::StorageFormat;
use crate::base::limits::OPERATIONS_MAX;
use crate::base::reject::Reject;
use crate::base::{Revision, Term, Tick};
use crate::compactor::Compactor;
use crate::orderer::{OrdererOutput, Proposal, Proposals};
use crate::shard::eval::{self, Conditions, DeletedRanges, Write};
use crate::wire::call::{Reply, Request};

use coordinator::{Coordinator, OperationKind, Physical};
use execution::Execution;
use leases::LeaseDecisions;
use members::MemberDecisions;
use space::SpaceDecisions;

/// An open term of this member.
#[derive(Debug)]
pub(super) struct Leadership {
    term: Term,
    /// Evaluated operations that are not in the log yet.
    pub(super) proposals: Proposals,
    coordinator: Coordinator,
    /// A large operation whose records are made in slices, while all shards are latched.
    execution: Option<Execution>,
    leases: LeaseDecisions,
    members: MemberDecisions,
    // As decided. The member's own state has what of it is committed.
    alarms: Alarms,
    directory: Arc<Directory>,
    compact: Revision,
    format: StorageFormat,
    compactor: Compactor,
    space: SpaceDecisions,
}

impl Leadership {
    /// Opens a term while the store stands at `revision`.
    pub(super) fn open(
        state: &MemberState,
        ctx: &StepContext,
        (term, revision): (Term, Revision),
    ) -> Leadership {
        assert_eq!(
            ctx.shared.writes.newest_taken(),
            revision,
            "a revision was taken outside a term"
        );
        ctx.shared.access.set_decided(&state.directory);
        Leadership {
            term,
            proposals: Proposals::new(revision, ctx.config.entry_sizes),
            coordinator: Coordinator::default(),
            execution: None,
            leases: LeaseDecisions::new(ctx.config.seed ^ term.0),
            members: MemberDecisions::begin(),
            alarms: state.alarms.clone(),
            directory: Arc::clone(&state.directory),
            compact: state.compact,
            format: state.format,
            compactor: Compactor::new(ctx.config.compaction),
            space: SpaceDecisions::default(),
        }
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Operations that are not in the log.
    pub(super) fn pending(&self) -> usize {
        self.proposals.len() + self.operations()
    }

    fn operations(&self) -> usize {
        self.coordinator.len() + usize::from(self.execution.is_some())
    }

    /// What it holds for operations under way.
    pub(super) fn held(&self) -> [(&'static str, usize); 4] {
        [
            ("proposals", self.proposals.len()),
            ("operations over several shards", self.operations()),
            ("decisions about leases", self.leases.in_flight()),
            ("writes that have met the quota", self.space.waiting()),
        ]
    }

    /// The term has ended.
    pub(super) fn abandon(
        self,
        ctx: &mut StepContext,
        group: &mut OrdererOutput,
        out: &mut Outbox,
    ) {
        let (answers, credit) = self.leave(ctx, out).abandon(&ctx.garbage);
        group.refuse(answers);
        group.credit += credit;
    }

    /// Ends evaluation, and gives what was evaluated and is not in the log. Calls that were not
    /// evaluated go back to the cores that took them.
    pub(super) fn leave(self, ctx: &mut StepContext, out: &mut Outbox) -> Proposals {
        let executing = self.execution.and_then(|execution| execution.abandon(&ctx.garbage));
        let unevaluated = executing
            .into_iter()
            .chain(self.coordinator.abandon(&ctx.garbage))
            .chain(self.leases.abandon());
        for submission in unevaluated.chain(self.members.abandon()).chain(self.space.abandon()) {
            ctx.send_back(Some(self.term), submission, out);
        }
        self.proposals
    }

    /// Takes a call that the coordinator or the lease table has to deal with.
    pub(super) fn submit(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        submission: Submission,
        out: &mut Outbox,
    ) {
        if self.coordinator.len() >= OPERATIONS_MAX && begins_operation(&submission) {
            return ctx.answer(submission.origin(), Err(Reject::TooManyRequests), out);
        }
        if !submission.request().fits(self.format) {
            return ctx.answer(submission.origin(), Err(Reject::UpgradeNeeded), out);
        }
        match submission {
            Submission::Coordinate(origin, request) => {
                self.coordinate(state, ctx, origin, request, out);
            }
            Submission::Guarded(origin, rights, request) => {
                self.guarded(state, ctx, (origin, Some(rights)), request, out);
            }
            Submission::Access(origin, caller, request) => {
                self.access(state, ctx, (origin, caller), request, out);
            }
            Submission::Write(..) => unreachable!("its shard evaluates it"),
        }
    }

    fn coordinate(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        origin: Origin,
        request: Request,
        out: &mut Outbox,
    ) {
        match request {
            Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => {
                self.write(ctx, (origin, None), request, out);
            }
            Request::Compact(request) => {
                let physical = if request.physical { Physical::Yes } else { Physical::No };
                self.compact(ctx, Some(origin), Revision(request.revision), physical, out);
            }
            Request::LeaseGrant(request) => self.grant(state, ctx, origin, request, out),
            Request::LeaseRevoke(id) => self.revoke(ctx, Some((origin, None)), vec![id], out),
            Request::LeaseKeepAlive(id) => self.renew(state, ctx, origin, id, out),
            Request::LeaseTimeToLive { id, keys } => {
                self.left(state, ctx, (origin, None), (id, keys), out);
            }
            Request::Alarm(request) => self.alarm(state, ctx, origin, request, out),
            Request::ChangeMembers(request) => {
                self.change_members(state, ctx, (origin, request), out);
            }
            Request::UpgradeFormat => self.upgrade(state, ctx, origin, out),
            other => unreachable!("{other:?} needs no coordinator"),
        }
    }

    /// Begins a put, a delete or a transaction. A large one latches all shards, so that no other
    /// write takes a revision between its slices.
    fn write(
        &mut self,
        ctx: &mut StepContext,
        (origin, guard): (Origin, Guard),
        request: Request,
        out: &mut Outbox,
    ) {
        let (write, router) = (write_of(&request), ctx.topology.router());
        let ranges = DeletedRanges::of(write);
        let leases = if guard.is_some() { leases_of(&request) } else { Vec::new() };
        let shards = match guard.is_some() || eval::is_large(write, ctx.config.read_slice_records) {
            true => router.all(),
            false => super::shards::shards_named(&request, router),
        };
        let kind = OperationKind::Write(origin, request, guard.clone());
        if ranges.is_empty() && leases.is_empty() {
            return self.coordinator.begin(ctx, kind, shards, out);
        }
        let ask = GatherAsk { ranges, leases, guard, lease_keys_max: usize::MAX };
        self.coordinator.begin_gathering(ctx, kind, ask, out);
    }

    fn compact(
        &mut self,
        ctx: &mut StepContext,
        origin: Option<Origin>,
        at: Revision,
        physical: Physical,
        out: &mut Outbox,
    ) {
        let shards = ctx.topology.router().all();
        let kind = OperationKind::Compact(origin, at, physical);
        self.coordinator.begin(ctx, kind, shards, out);
    }

    /// A shard has gathered the keys of an operation.
    pub(super) fn gathered(&mut self, ctx: &mut StepContext, id: OperationId, out: &mut Outbox) {
        self.coordinator.gathered(ctx, id, out);
    }

    /// A shard is latched and has answered. Decides the operation once all have.
    pub(super) fn latched(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        id: OperationId,
        share: LatchedShare,
        out: &mut Outbox,
    ) {
        if let Some(operation) = self.coordinator.latched(ctx, id, share, out) {
            self.decide(state, ctx, id, operation, out);
        }
    }

    /// An effect of this term is committed.
    pub(super) fn committed(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        effect: &Effect,
        out: &mut Outbox,
    ) {
        match effect {
            Effect::Grant { id, .. } => self.leases.granted(*id),
            Effect::Revoke { id } => self.lease_ended(state, ctx, *id, out),
            Effect::Member(change) => self.member_changed(state, ctx, change, out),
            Effect::Alarm { member, kind: AlarmKind::NoSpace, raised } => {
                self.space.alarm_committed(state, *member, *raised, out);
            }
            Effect::Compact { at } => {
                assert!(*at <= self.compact, "a compaction at {at} is committed but not decided");
            }
            Effect::Upgrade(format) => {
                assert!(*format <= self.format, "an upgrade is committed but not decided");
            }
            _ => {}
        }
    }

    /// What is due by the clock: leases that expire, and automatic compaction. True if anything
    /// was.
    pub(super) fn time(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) -> bool {
        let mut moved = self.expire(state, ctx, out) | self.keep_members(state, ctx);
        moved |= self.keep_format(state, ctx);
        let revision = ctx.shared.ring.visible().revision;
        if let Some(at) = self.compactor.tick(ctx.now, revision) {
            self.compact(ctx, None, at, Physical::No, out);
            moved = true;
        }
        moved
    }

    /// When something is due though nothing arrives.
    pub(super) fn wake_at(&self, state: &MemberState) -> Option<Tick> {
        let expiry = state.leases.next_deadline().filter(|_| self.may_expire());
        expiry.into_iter().chain(self.compactor.wake_at()).min()
    }

    /// Whether a change of alarms or a compaction is decided and not committed: an answer that
    /// changes nothing rests on it.
    fn is_unsettled(&self, state: &MemberState, ctx: &StepContext) -> bool {
        self.alarms != state.alarms || self.compact > ctx.shared.ring.visible().compact
    }

    /// What an answer that changes nothing rests on, beside what it read: on all that was taken,
    /// if anything is unsettled or other members may have shown it already.
    fn rests(&self, state: &MemberState, ctx: &StepContext, read: DependsOn) -> DependsOn {
        match self.is_unsettled(state, ctx) || !ctx.is_alone() {
            true => read.and(DependsOn::on(ctx.shared.writes.newest_taken())),
            false => read,
        }
    }

    /// Answers a call that changes nothing, once what it rests on is committed, and a round has
    /// proved that this member still leads.
    fn answer(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        reply: Reply,
        rests: DependsOn,
        out: &mut Outbox,
    ) {
        if rests.is_settled(ctx.is_alone()) {
            return ctx.answer(origin, reply, out);
        }
        self.proposals.offer(Proposal::barrier(origin.prepared(reply), rests.revision));
    }

    /// Whether the space alarm is on.
    fn lacks_space(&self) -> bool {
        self.alarms.has(AlarmKind::NoSpace)
    }

    /// Whether the corruption alarm is on.
    fn is_corrupt(&self) -> bool {
        self.alarms.has(AlarmKind::Corrupt)
    }

    /// What holds for a write at this moment.
    fn conditions(&self, ctx: &StepContext, write: Write<'_>) -> Conditions {
        Conditions {
            current: ctx.shared.writes.newest_taken(),
            compact: self.compact,
            corrupt: self.is_corrupt(),
            room: ctx.room(&self.alarms, write),
        }
    }
}

/// Whether a call begins an operation of the coordinator.
fn begins_operation(submission: &Submission) -> bool {
    let Submission::Coordinate(_, request) = submission else { return true };
    matches!(
        request,
        Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::Compact(_)
            | Request::LeaseRevoke(_)
            | Request::Alarm(_)
    )
}
