//! Operations over several shards: latch all, read, decide once, release.
//!
//! ```text
//! coordinator          shard A           shard B
//!     |--- Latch(asks) --->|                 |     sent to all at once; mail is FIFO, so every
//!     |--- Latch(asks) ----|---------------->|     shard sees latches in one order: no deadlock
//!     |<-- Latched --------|                 |
//!     |<-- Latched --------|-----------------|     a latched shard evaluates nothing; it goes
//!     |    decide, take a revision, propose  |     on applying and reading
//!     |--- Release(records) ->|              |
//!     |--- Release(records) --|------------->|     the effects enter the overlays before any
//!                                                  later write is evaluated
//! ```
//!
//! The coordinator encodes the records of all shards itself. If each shard encoded its own, the
//! orderer would have to wait until the last of them has arrived.
//!
//! An operation that deletes a range or ends a lease has a phase before that. The shards first
//! gather its keys without a latch, so other writes do not wait for those pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::Outbox;
use crate::base::alarms::AlarmCause;
use crate::base::batch::ShardSet;
use crate::base::effect::AlarmKind;
use crate::base::garbage::Garbage;
use crate::base::{LeaseId, MemberId, Revision, ShardId};
use crate::node::StepContext;
use crate::node::mail::{
    DependsOn, GatherAsk, Guard, LatchedShare, OperationId, Origin, Submission, ToShard,
};
use crate::node::shards::shards_of_ask;
use crate::shard::eval::{Planner, ReadKey, ReadSet};
use crate::wire::auth::Caller;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;

/// Operations of clients whose keys the shards gather at a time. Each record that a shard applies
/// is checked against all of them. Further ones wait for their turn; an expiry does not.
const GATHERINGS_MAX: usize = 16;

/// What an operation is for.
#[derive(Debug)]
pub(super) enum OperationKind {
    /// A write over several shards, or one that a shard cannot refuse by itself.
    /// It may need a right to the keys on its leases.
    Write(Origin, Request, Guard),
    /// Ends leases and deletes their keys: one asked for, or those that are due.
    Revoke(Option<(Origin, Guard)>, Vec<LeaseId>),
    /// Forgets history.
    Compact(Option<Origin>, Revision, Physical),
    /// Raises or clears an alarm.
    Alarm(Option<Origin>, AlarmChange),
    /// Changes users and roles, if this caller may.
    Access(Origin, Caller, Request),
}

/// A change of alarms.
#[derive(Clone, Copy, Debug)]
pub(super) enum AlarmChange {
    Raise(MemberId, AlarmKind, AlarmCause),
    Clear(MemberId, AlarmKind),
    /// Clears a NOSPACE alarm, unless more than the quota has raised it by now.
    Lift(MemberId),
}

impl OperationKind {
    /// The call that was let in for it before all shards were latched, if anyone.
    pub(super) fn admitted(&self) -> Option<Origin> {
        match self {
            OperationKind::Write(origin, ..) => Some(*origin),
            OperationKind::Revoke(asked, _) => asked.as_ref().map(|(origin, _)| *origin),
            OperationKind::Compact(origin, ..) | OperationKind::Alarm(origin, _) => *origin,
            // It is let in again.
            OperationKind::Access(..) => None,
        }
    }

    /// The call that began it, if a client did: another leader may carry it out.
    pub(super) fn into_submission(self) -> Option<Submission> {
        match self {
            OperationKind::Write(origin, request, None) => {
                Some(Submission::Coordinate(origin, request))
            }
            OperationKind::Write(origin, request, Some(rights)) => {
                Some(Submission::Guarded(origin, rights, request))
            }
            OperationKind::Revoke(asked, ids) => {
                let (origin, guard) = asked?;
                let request = Request::LeaseRevoke(*ids.first()?);
                OperationKind::Write(origin, request, guard).into_submission()
            }
            OperationKind::Compact(origin, at, physical) => {
                let physical = physical == Physical::Yes;
                let request = pb::CompactionRequest { revision: at.0, physical };
                Some(Submission::Coordinate(origin?, Request::Compact(request)))
            }
            OperationKind::Alarm(origin, change) => {
                Some(Submission::Coordinate(origin?, Request::Alarm(change.request())))
            }
            OperationKind::Access(origin, caller, request) => {
                Some(Submission::Access(origin, caller, request))
            }
        }
    }
}

impl AlarmChange {
    fn request(self) -> pb::AlarmRequest {
        use pb::alarm_request::AlarmAction;
        let (action, member_id, kind) = match self {
            AlarmChange::Raise(member, kind, _) => (AlarmAction::Activate, member, kind),
            AlarmChange::Clear(member, kind) => (AlarmAction::Deactivate, member, kind),
            AlarmChange::Lift(_) => unreachable!("no client asks for that"),
        };
        let alarm = match kind {
            AlarmKind::NoSpace => pb::AlarmType::Nospace,
            AlarmKind::Corrupt => pb::AlarmType::Corrupt,
        };
        pb::AlarmRequest { action: action.into(), member_id: member_id.0, alarm: alarm.into() }
    }
}

/// When a compaction is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Physical {
    /// Once the old revisions are refused.
    No,
    /// Once they are gone.
    Yes,
}

/// An operation under way.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) kind: OperationKind,
    pub(super) shards: ShardSet,
    /// What the shards have read for it.
    pub(super) read: ReadSet,
    /// Shards that have yet to answer.
    awaited: u32,
    pub(super) rests: DependsOn,
    /// A shard has found no room for the ranges of its answer.
    pub(super) lacks_room: bool,
    /// The plan of a write, between two of its slices.
    pub(super) planner: Option<Box<Planner>>,
}

impl Operation {
    /// Has what was read and planned for it freed in slices.
    pub(super) fn discard(self, garbage: &Garbage) -> OperationKind {
        self.read.discard(garbage);
        self.planner.into_iter().for_each(|planner| planner.discard(garbage));
        self.kind
    }
}

/// Operations by number.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    operations: BTreeMap<OperationId, Operation>,
    next: OperationId,
    /// Operations whose keys the shards gather or keep up to date, and those that wait for that.
    gathering: BTreeSet<OperationId>,
    waiting: VecDeque<(OperationId, GatherAsk)>,
    /// The operation whose plan goes on with the next step. It has latched all shards.
    paused: Option<OperationId>,
}

impl Coordinator {
    /// Begins an operation over `shards`, and latches them.
    pub(super) fn begin(
        &mut self,
        ctx: &mut StepContext,
        kind: OperationKind,
        shards: ShardSet,
        out: &mut Outbox,
    ) {
        let id = self.add(kind, shards);
        self.latch(ctx, id, out);
    }

    /// Begins an operation over all shards. They gather its keys before they are latched.
    pub(super) fn begin_gathering(
        &mut self,
        ctx: &mut StepContext,
        kind: OperationKind,
        ask: GatherAsk,
        out: &mut Outbox,
    ) {
        let is_expiry = matches!(kind, OperationKind::Revoke(None, _));
        let id = self.add(kind, ctx.topology.router().all());
        match is_expiry || self.gathering.len() < GATHERINGS_MAX {
            true => self.gather(ctx, id, ask, out),
            false => self.waiting.push_back((id, ask)),
        }
    }

    fn add(&mut self, kind: OperationKind, shards: ShardSet) -> OperationId {
        self.next += 1;
        let (read, rests) = (ReadSet::new(), DependsOn::default());
        let operation =
            Operation { kind, shards, read, awaited: 0, rests, lacks_room: false, planner: None };
        self.operations.insert(self.next, operation);
        self.next
    }

    fn gather(&mut self, ctx: &mut StepContext, id: OperationId, ask: GatherAsk, out: &mut Outbox) {
        let (operation, ask) = (self.operations.get_mut(&id).expect("it was added"), Arc::new(ask));
        operation.awaited = operation.shards.len();
        for shard in operation.shards.iter() {
            ctx.send_shard(shard, ToShard::Gather(id, Arc::clone(&ask)), out);
        }
        self.gathering.insert(id);
    }

    /// A shard has gathered the keys of an operation. All are latched once all have.
    pub(super) fn gathered(&mut self, ctx: &mut StepContext, id: OperationId, out: &mut Outbox) {
        let operation = self.operations.get_mut(&id).expect("keys without an operation");
        operation.awaited -= 1;
        if operation.awaited == 0 {
            self.latch(ctx, id, out);
        }
    }

    fn latch(&mut self, ctx: &mut StepContext, id: OperationId, out: &mut Outbox) {
        let operation = self.operations.get_mut(&id).expect("it was added");
        ask(ctx, id, operation, operation.shards, Vec::new(), out);
    }

    /// A shard is latched and has answered. Gives the operation back once all have.
    pub(super) fn latched(
        &mut self,
        ctx: &mut StepContext,
        id: OperationId,
        share: LatchedShare,
        out: &mut Outbox,
    ) -> Option<Operation> {
        let operation = self.operations.get_mut(&id).expect("a latch without an operation");
        for (ask, given) in share.given {
            operation.read.give(ask, given);
        }
        operation.read.gathered.extend(share.gathered);
        share.held.into_iter().for_each(|held| operation.read.hold(Arc::new(held)));
        operation.lacks_room |= share.lacks_room;
        operation.rests = operation.rests.and(share.rests);
        operation.awaited -= 1;
        if operation.awaited > 0 {
            return None;
        }
        self.gathering.remove(&id);
        if self.gathering.len() < GATHERINGS_MAX
            && let Some((next, ask)) = self.waiting.pop_front()
        {
            self.gather(ctx, next, ask, out);
        }
        self.operations.remove(&id)
    }

    /// An operation needs more from shards that it has latched.
    pub(super) fn ask_more(
        &mut self,
        ctx: &mut StepContext,
        id: OperationId,
        mut operation: Operation,
        out: &mut Outbox,
    ) {
        assert_eq!(operation.awaited, 0, "an operation was evaluated before all shards answered");
        let asks = operation.read.take_missing();
        ask(ctx, id, &mut operation, ShardSet::default(), asks, out);
        self.operations.insert(id, operation);
    }

    /// Keeps an operation until the next step.
    pub(super) fn pause(&mut self, id: OperationId, operation: Operation, out: &mut Outbox) {
        assert!(self.paused.replace(id).is_none(), "two operations have latched all shards");
        self.operations.insert(id, operation);
        out.more = true;
    }

    /// Gives that operation back.
    pub(super) fn resume(&mut self) -> Option<(OperationId, Operation)> {
        self.operations.remove_entry(&self.paused.take()?)
    }

    /// The term has ended: calls of clients that were not carried out.
    pub(super) fn abandon(self, garbage: &Garbage) -> Vec<Submission> {
        let kinds = self.operations.into_values().map(|operation| operation.discard(garbage));
        kinds.filter_map(OperationKind::into_submission).collect()
    }

    /// Operations under way.
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }
}

/// Sends each ask to the shards that it concerns, and a latch to all of `to`.
fn ask(
    ctx: &mut StepContext,
    id: OperationId,
    operation: &mut Operation,
    to: ShardSet,
    asks: Vec<ReadKey>,
    out: &mut Outbox,
) {
    let router = ctx.topology.router();
    let mut by_shard: BTreeMap<ShardId, Vec<ReadKey>> =
        to.iter().map(|s| (s, Vec::new())).collect();
    for ask in asks {
        for shard in shards_of_ask(&ask, router).iter() {
            by_shard.entry(shard).or_default().push(ask.clone());
        }
    }
    operation.awaited = u32::try_from(by_shard.len()).expect("at most SHARDS_MAX");
    for (shard, asks) in by_shard {
        assert!(operation.shards.contains(shard), "shard {shard} would never be released");
        ctx.send_shard(shard, ToShard::Latch(id, asks), out);
    }
}
