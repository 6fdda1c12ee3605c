//! Carries out an operation that was accepted under its latches: makes its records, proposes them,
//! and releases the shards.
//!
//! An operation that has latched all shards does that in slices, one in each step. No other write
//! can take a revision meanwhile. So the operation takes its own only at the end, and if the term
//! ends before, it was never evaluated and the next leader carries it out.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::coordinator::{Operation, OperationKind};
use super::decide::Decided;
use super::{Leadership, Outbox};
use crate::base::batch::Placed;
use crate::base::effect::Effect;
use crate::base::garbage::Garbage;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{LeaseId, Revision, ShardId, Sub};
use crate::lease::Cause;
use crate::node::StepContext;
use crate::node::mail::{DependsOn, OperationId, Origin, Release, Submission, ToShard};
use crate::node::member_state::MemberState;
use crate::node::reads::txn_read::discard_txn;
use crate::node::writes::waiting_writes::write_of;
use crate::orderer::{LogOrder, Proposal};
use crate::shard::eval::{GatheredKeys, Materialiser, WriteOutcome, WritePlan, visit_merged};
use crate::wire::call::{Answer, Request};

/// An operation that is being carried out.
#[derive(Debug)]
pub(super) struct Execution {
    id: OperationId,
    operation: Operation,
    stage: ExecutionStage,
    releases: Releases,
}

impl Execution {
    pub(super) fn new(id: OperationId, operation: Operation, stage: ExecutionStage) -> Execution {
        Execution { id, operation, stage, releases: Releases::default() }
    }

    /// The term has ended: the client's call, which has had no effect.
    pub(super) fn abandon(self, garbage: &Garbage) -> Option<Submission> {
        self.stage.discard(garbage);
        self.operation.discard(garbage).into_submission()
    }
}

/// What is left to do for an operation.
#[derive(Debug)]
pub(super) enum ExecutionStage {
    Write(Box<WriteProgress>),
    Revocation(RevocationProgress),
}

/// How far a put, a delete or a transaction has come.
#[derive(Debug)]
pub(super) struct WriteProgress {
    materialiser: Materialiser,
    /// The revision of its records, or the header of its answer if it has none.
    revision: Revision,
    /// Whether it has latched all shards.
    is_sliced: bool,
    rests: DependsOn,
}

/// How far the ends of leases have come.
#[derive(Debug, Default)]
pub(super) struct RevocationProgress {
    /// How many of the leases are dealt with.
    done: usize,
    /// The tombstones of the next lease so far, once its end is decided, and their bytes.
    tombstones: Option<(Vec<Placed>, usize)>,
}

impl ExecutionStage {
    pub(super) fn of_write(
        ctx: &StepContext,
        operation: &Operation,
        plan: WritePlan,
        rests: DependsOn,
    ) -> ExecutionStage {
        let is_sliced = operation.shards == ctx.topology.router().all();
        let revision = match (plan.writes, is_sliced) {
            (false, _) => ctx.shared.ring.committed().revision.max(rests.revision),
            (true, true) => ctx.shared.writes.newest_taken().next(),
            (true, false) => ctx.shared.writes.take_revision(),
        };
        let gathered = operation.read.gathered.iter().map(|shard| shard.in_ranges.len());
        let records = gathered.sum::<usize>() + operation.read.answered();
        let materialiser = Materialiser::new(plan, revision, records);
        ExecutionStage::Write(Box::new(WriteProgress { materialiser, revision, is_sliced, rests }))
    }

    fn discard(self, garbage: &Garbage) {
        match self {
            ExecutionStage::Write(progress) => progress.materialiser.discard(garbage),
            ExecutionStage::Revocation(progress) => {
                progress.tombstones.into_iter().for_each(|(effects, _)| garbage.add(effects));
            }
        }
    }

    pub(super) fn of_revocation() -> ExecutionStage {
        ExecutionStage::Revocation(RevocationProgress::default())
    }
}

/// What the shards have to know of an operation when they are released.
#[derive(Debug, Default)]
pub(super) struct Releases {
    by_shard: BTreeMap<ShardId, Release>,
    records: usize,
    awaits: Option<Revision>,
}

impl Releases {
    /// Adds a proposal. Up to a slice of records go into the overlays. If there are more, the
    /// shards wait until they have applied them instead.
    fn add(&mut self, ctx: &StepContext, proposal: &Proposal) {
        let is_record = |placed: &&Placed| matches!(placed.effect, Effect::Record(_));
        // A proposal has its records first.
        let others = proposal.effects.iter().rev().take_while(|placed| !is_record(placed)).count();
        let (records, others) = proposal.effects.split_at(proposal.effects.len() - others);
        self.records += records.len();
        match proposal.place {
            LogOrder::At(revision) if self.records > ctx.config.read_slice_records => {
                self.awaits = Some(revision);
            }
            _ => records.iter().for_each(|placed| self.add_record(placed)),
        }
        for shard in ctx.topology.router().all().iter().filter(|_| !others.is_empty()) {
            let effects = others.iter().map(|placed| placed.effect.clone());
            self.by_shard.entry(shard).or_default().effects.extend(effects);
        }
    }

    fn add_record(&mut self, placed: &Placed) {
        let (Effect::Record(record), Some(shard)) = (&placed.effect, placed.shard) else {
            unreachable!("{placed:?} stands among the records of a proposal")
        };
        self.by_shard.entry(shard).or_default().records.push(Arc::clone(record));
    }
}

impl Leadership {
    /// Does this step's slice of the operation that is under way, if there is one.
    pub(in crate::node) fn continue_execution(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) {
        if let Some(execution) = self.execution.take() {
            self.execute(state, ctx, execution, out);
            // What it has proposed goes to the log with the next step.
            out.more = true;
        } else if let Some((id, operation)) = self.coordinator.resume() {
            match operation.read.has_missing() {
                true => self.coordinator.ask_more(ctx, id, operation, out),
                false => self.decide(state, ctx, id, operation, out),
            }
            out.more = true;
        }
    }

    /// Does one slice of an operation, and concludes it if that was the last.
    pub(super) fn execute(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        mut execution: Execution,
        out: &mut Outbox,
    ) {
        let Execution { operation, stage, releases, .. } = &mut execution;
        let decided = match (&operation.kind, stage) {
            (OperationKind::Write(origin, request, _), ExecutionStage::Write(progress)) => {
                progress.step(ctx, *origin, request, operation)
            }
            (OperationKind::Revoke(asked, ids), ExecutionStage::Revocation(progress)) => {
                let origin = asked.as_ref().map(|(origin, _)| *origin);
                let leases = EndingLeases { origin, ids, gathered: &operation.read.gathered };
                self.revoke_slice(state, ctx, &leases, progress, releases).then(Decided::default)
            }
            (kind, stage) => unreachable!("{kind:?} is carried out as {stage:?}"),
        };
        let Some(decided) = decided else {
            let other = self.execution.replace(execution);
            assert!(other.is_none(), "two operations have latched all shards");
            out.more = true;
            return;
        };
        execution.stage.discard(&ctx.garbage);
        self.conclude(ctx, (execution.id, execution.operation), execution.releases, decided, out);
    }

    /// Proposes what was decided and lets the shards go on.
    pub(super) fn conclude(
        &mut self,
        ctx: &mut StepContext,
        (id, operation): (OperationId, Operation),
        mut releases: Releases,
        decided: Decided,
        out: &mut Outbox,
    ) {
        for proposal in decided.proposals {
            releases.add(ctx, &proposal);
            self.proposals.offer(proposal);
        }
        let Releases { mut by_shard, awaits, .. } = releases;
        for shard in operation.shards.iter() {
            let release = Release { awaits, ..by_shard.remove(&shard).unwrap_or_default() };
            ctx.send_shard(shard, ToShard::Release(id, release), out);
        }
        assert!(by_shard.is_empty(), "an operation changed a shard that it had not latched");
        if let Some((origin, reply)) = decided.answer {
            self.answer(ctx, origin, reply, DependsOn::default(), out);
        }
        if let OperationKind::Write(_, Request::Txn(txn), _) = operation.discard(&ctx.garbage) {
            discard_txn(txn, &ctx.garbage);
        }
    }

    /// Ends leases for one slice, each at a revision of its own. Returns true after the last.
    fn revoke_slice(
        &mut self,
        state: &mut MemberState,
        ctx: &StepContext,
        leases: &EndingLeases<'_>,
        progress: &mut RevocationProgress,
        releases: &mut Releases,
    ) -> bool {
        let cause = if leases.origin.is_some() { Cause::Revoked } else { Cause::Expired };
        let mut budget = ctx.config.read_slice_records;
        while let Some(id) = leases.get(progress.done) {
            if budget == 0 {
                return false;
            }
            // Each lease is looked at once more under the latch, and stays if it was renewed since
            // it was found due. From here on nothing saves it.
            if progress.tombstones.is_some()
                || self.lease_stands(state, id) && self.end_lease(state, id, cause, ctx.now)
            {
                let Some(proposal) = progress.delete_keys(ctx, leases, &mut budget) else {
                    return false;
                };
                releases.add(ctx, &proposal);
                self.proposals.offer(proposal);
            }
            progress.done += 1;
            budget = budget.saturating_sub(1);
        }
        self.leases.is_expiring &= cause != Cause::Expired;
        true
    }
}

impl WriteProgress {
    /// Goes on for a slice. Returns what the write comes to after the last one.
    fn step(
        &mut self,
        ctx: &StepContext,
        origin: Origin,
        request: &Request,
        operation: &Operation,
    ) -> Option<Decided> {
        let view = operation.read.with_leases(|id| unreachable!("the plan has checked lease {id}"));
        let (router, slice) = (ctx.topology.router(), ctx.config.read_slice_records);
        let budget = if self.is_sliced { slice } else { usize::MAX };
        let WriteOutcome { effects, bytes, answer } = self.materialiser.step(
            &view,
            write_of(request),
            &|key| router.shard_of(key),
            budget,
        )?;
        if effects.is_empty() {
            return Some(Decided::unchanged(origin, Ok(answer), self.rests));
        }
        if self.is_sliced {
            take_revision(ctx, self.revision);
        }
        let (place, answer) = (LogOrder::At(self.revision), Some(origin.prepared(Ok(answer))));
        let proposals = vec![Proposal { place, effects, bytes, credit: 0, answer }];
        Some(Decided { proposals, answer: None })
    }
}

/// The leases of a revocation or an expiry, and their keys.
struct EndingLeases<'a> {
    origin: Option<Origin>,
    ids: &'a [LeaseId],
    gathered: &'a [GatheredKeys],
}

impl EndingLeases<'_> {
    /// A lease by its number, unless a shard has left it for the next pass.
    fn get(&self, number: usize) -> Option<LeaseId> {
        let is_gathered = self.gathered.iter().all(|shard| number < shard.on_leases.len());
        self.ids.get(number).copied().filter(|_| is_gathered)
    }
}

impl RevocationProgress {
    /// Makes up to `budget` more tombstones for the next lease. Returns its end after the last one.
    fn delete_keys(
        &mut self,
        ctx: &StepContext,
        leases: &EndingLeases<'_>,
        budget: &mut usize,
    ) -> Option<Proposal> {
        let maps = || leases.gathered.iter().map(|shard| &shard.on_leases[self.done]);
        let keys: usize = maps().map(BTreeMap::len).sum();
        let (mut effects, mut bytes) =
            self.tombstones.take().unwrap_or_else(|| (Vec::with_capacity(keys + 1), 0));
        let (router, newest) = (ctx.topology.router(), ctx.shared.writes.newest_taken());
        let after = effects.last().and_then(|last| match &last.effect {
            Effect::Record(record) => Some(record.key().to_vec()),
            _ => None,
        });
        visit_merged(maps(), (&KeyRange::all(), after.as_deref()), &mut |key, _| {
            let sub = Sub(u32::try_from(effects.len()).expect("fewer keys than fit in memory"));
            let tombstone = Effect::Record(Arc::new(Record::tombstone(key, newest.next(), sub)));
            bytes += tombstone.log_len();
            effects.push(Placed::new(Some(router.shard_of(key)), tombstone));
            *budget -= 1;
            if *budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if effects.len() < keys {
            self.tombstones = Some((effects, bytes));
            return None;
        }
        let (place, header) = match keys {
            0 => (LogOrder::After(newest), newest),
            _ => (LogOrder::At(take_revision(ctx, newest.next())), newest.next()),
        };
        let revoke = Effect::Revoke { id: leases.ids[self.done] };
        bytes += revoke.log_len();
        effects.push(Placed::new(None, revoke));
        let answer = leases.origin.map(|origin| origin.prepared(Ok(Answer::LeaseRevoke(header))));
        Some(Proposal { place, effects, bytes, credit: 0, answer })
    }
}

/// Takes the revision for which the records of a sliced operation were made.
fn take_revision(ctx: &StepContext, expected: Revision) -> Revision {
    let taken = ctx.shared.writes.take_revision();
    assert_eq!(taken, expected, "a revision was taken while all shards were latched");
    taken
}
