//! The shard's part in an operation of the coordinator: it stands still, reads, and is released.

use std::collections::{BTreeSet, VecDeque};

use super::{Evaluator, QueuedWork};
use crate::base::LeaseId;
use crate::base::effect::Effect;
use crate::base::limits::PAGES_AHEAD;
use crate::node::applier::ShardState;
use crate::node::applier::reads::{READ_SLICE_BYTES, hold_for_write};
use crate::node::mail::{LatchedShare, OperationId, Release, ToOrderer};
use crate::node::view::{Blocked, EvalView};
use crate::node::{Outbox, StepContext};
use crate::shard::eval::ReadKey;
use crate::shard::mvcc::cursor::Budget;

/// The operation for which the shard stands still.
#[derive(Debug)]
pub(super) struct Latch {
    operation: OperationId,
    /// What the shard has yet to read for it, and what it has read.
    asks: VecDeque<ReadKey>,
    share: LatchedShare,
    /// The keys of ranges that it has visited, and the bytes that it has taken of them.
    taken: (usize, usize),
    /// Leases whose end was applied before the release came: the log may be faster than the mail.
    pub(super) ended: BTreeSet<LeaseId>,
}

impl Evaluator {
    /// The coordinator wants this shard to stand still and to read.
    pub(in crate::node::applier) fn latch(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        (operation, asks): (OperationId, Vec<ReadKey>),
        out: &mut Outbox,
    ) {
        if let Some(latch) = self.latch.as_mut().filter(|latch| latch.operation == operation) {
            latch.asks = asks.into();
            return self.read_latched(shard, ctx, out);
        }
        // Operations are bounded where they begin, and each waits here once.
        self.queue.push_back(QueuedWork::Latch(operation, asks));
        self.run(shard, ctx, out);
    }

    /// It is an operation's turn: the shard stands still from here on.
    pub(super) fn close_latch(&mut self, operation: OperationId, asks: Vec<ReadKey>) {
        let (gathered, rests) = self.gatherings.finish(operation, &self.overlay).unzip();
        let share =
            LatchedShare { gathered, rests: rests.unwrap_or_default(), ..Default::default() };
        let (asks, taken, ended) = (asks.into(), (0, 0), BTreeSet::new());
        self.latch = Some(Latch { operation, asks, share, taken, ended });
    }

    /// Reads a slice for the operation that holds the latch, and answers when it has read all.
    pub(super) fn read_latched(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) {
        let Latch { operation, asks, share, taken, .. } =
            self.latch.as_mut().expect("a latched shard");
        let budget = Budget { keys: ctx.config.read_slice_records, bytes: READ_SLICE_BYTES };
        let view = EvalView::new(&shard.store, &self.overlay, shard.applied, &self.read_cache);
        let (mut view, mut missed) = (view.within(budget), Vec::new());
        // It goes on past a few missing pages, so that these are read together.
        while view.has_budget()
            && missed.len() < PAGES_AHEAD
            && let Some(ask) = asks.pop_front()
        {
            let is_unwatched = |key| !ctx.shared.previous_watchers.may_watch(key);
            view.omit_values(matches!(&ask, ReadKey::Head(key) if is_unwatched(key)));
            match view.give(&ask) {
                Ok(given) => share.given.push((ask, given)),
                Err(_) => missed.push(ask),
            }
        }
        missed.into_iter().rev().for_each(|ask| asks.push_front(ask));
        share.rests = share.rests.and(view.rests());
        *taken = (taken.0 + view.taken().0, taken.1 + view.taken().1);
        share.lacks_room = !hold_for_write(ctx, &mut share.held, *taken);
        if asks.is_empty() || share.lacks_room {
            *taken = (0, 0);
            self.read_cache.borrow_mut().trim();
            let share = Box::new(std::mem::take(share));
            return ctx.send_orderer(ToOrderer::Latched(*operation, share), out);
        }
        let blocked = view.blocked();
        self.park(shard, blocked, out);
    }

    /// The operation is decided: its effects enter the overlay before anything else is
    /// evaluated.
    pub(in crate::node::applier) fn release(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        (operation, release): (OperationId, Release),
        out: &mut Outbox,
    ) {
        let latch = self.latch.take().filter(|latch| latch.operation == operation);
        let latch = latch.expect("a shard is released by the operation that latched it");
        // What is applied is not in flight any more.
        let applied = shard.store.last_change();
        for record in release.records.iter().filter(|record| record.at() > applied) {
            self.overlay.insert(record);
        }
        for effect in &release.effects {
            match effect {
                Effect::Revoke { id } => {
                    if !latch.ended.contains(id) {
                        self.overlay.leases_gone.insert(*id);
                    }
                }
                Effect::Compact { at } => self.compact = self.compact.max(*at),
                Effect::Alarm { member, kind, raised } => {
                    self.alarms.set((*member, *kind), *raised);
                }
                // Evaluation compares with a word that all cores share.
                Effect::Access(_) | Effect::Member(_) => {}
                Effect::Record(_) | Effect::Grant { .. } | Effect::Upgrade(_) => {
                    unreachable!("{effect:?} is not released as an effect")
                }
            }
        }
        self.read_cache.get_mut().clear();
        if let Some(revision) = release.awaits.filter(|revision| *revision > shard.applied) {
            self.park(shard, Blocked::Applied(revision), out);
        }
        self.run(shard, ctx, out);
    }
}
