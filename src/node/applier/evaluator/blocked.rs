//! Evaluations that wait: for a page of the store, or for a revision to be applied.
//!
//! ```text
//!             blocked by a page, and reads single keys only
//!  queue ---------------------------------------------------> aside   writes after it go on
//!    |  ^                                                       |
//!    |  `-------------------------------------------------------'     its page is read
//!    |
//!    |        blocked by a revision, or reads a range, or is a latched operation
//!    `------------------------------------------------------> parked  everything after it waits
//!       ^                                                       |
//!       `-------------------------------------------------------'     the revision is applied, or
//!                                                                     the page is read
//! ```
//!
//! A write that waits has no revision yet, so clients cannot observe that others pass it. One that
//! reads a range must not be passed: what it has read already would change.

use super::Evaluator;
use crate::base::Revision;
use crate::node::applier::{Awaited, ShardState, is_due};
use crate::node::mail::Origin;
use crate::node::view::Blocked;
use crate::node::{Outbox, StepContext};
use crate::shard::eval::ReadKey;
use crate::wire::call::Request;

#[derive(Debug)]
enum Until {
    /// This revision is applied.
    Applied(Revision),
    /// A page is read.
    Page(Awaited),
}

/// What everything else waits for, and what the latched operation wanted to read.
#[derive(Debug)]
pub(super) struct Parked {
    until: Until,
    asks: Vec<ReadKey>,
}

/// A write that others pass.
#[derive(Debug)]
pub(super) struct Aside {
    awaited: Awaited,
    pub(super) origin: Origin,
    pub(super) request: Request,
}

impl Evaluator {
    /// Whether the head of the queue waits for a revision to be applied.
    pub(in crate::node::applier) fn awaits_revision(&self) -> bool {
        matches!(self.parked, Some(Parked { until: Until::Applied(_), .. }))
    }

    /// The write at the head of the queue cannot be evaluated yet.
    pub(super) fn wait(
        &mut self,
        shard: &mut ShardState,
        (blocked, holds_up): (Blocked, bool),
        (origin, request): (Origin, Request),
        out: &mut Outbox,
    ) {
        match until(shard, blocked, out) {
            Until::Page(awaited) if !holds_up => {
                self.read_cache.get_mut().clear();
                self.window.set_aside(&request);
                self.aside.push(Aside { awaited, origin, request });
            }
            until => {
                self.queue_first(origin, request);
                self.parked = Some(Parked { until, asks: Vec::new() });
            }
        }
    }

    /// The latched operation cannot read all that it asks for yet.
    pub(super) fn park(
        &mut self,
        shard: &mut ShardState,
        blocked: Blocked,
        asks: Vec<ReadKey>,
        out: &mut Outbox,
    ) {
        let until = until(shard, blocked, out);
        self.parked = Some(Parked { until, asks });
    }

    /// Something was applied.
    pub(in crate::node::applier) fn on_applied(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        out: &mut Outbox,
    ) {
        let applied = shard.applied;
        self.window.applied(applied);
        let is_due = |parked: &mut Parked| match parked.until {
            Until::Applied(wanted) => wanted <= applied,
            Until::Page(_) => false,
        };
        match self.parked.take_if(is_due) {
            Some(parked) => self.resume(shard, ctx, parked, out),
            None => self.run(shard, ctx, out),
        }
    }

    /// A page was read; `None`: all that wait for one look again.
    pub(in crate::node::applier) fn on_read(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        read: Awaited,
        out: &mut Outbox,
    ) {
        for at in (0..self.aside.len()).rev() {
            if is_due(self.aside[at].awaited, read) {
                let Aside { origin, request, .. } = self.aside.swap_remove(at);
                self.window.take_back(&request);
                self.queue_first(origin, request);
            }
        }
        let is_parked = |parked: &mut Parked| match parked.until {
            Until::Page(awaited) => is_due(awaited, read),
            Until::Applied(_) => false,
        };
        match self.parked.take_if(is_parked) {
            Some(parked) => self.resume(shard, ctx, parked, out),
            None => self.run(shard, ctx, out),
        }
    }

    fn resume(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        parked: Parked,
        out: &mut Outbox,
    ) {
        match self.is_latched() {
            true => self.read_latched(shard, ctx, parked.asks, out),
            false => self.run(shard, ctx, out),
        }
    }
}

fn until(shard: &mut ShardState, blocked: Blocked, out: &mut Outbox) -> Until {
    match blocked {
        Blocked::Applied(revision) => Until::Applied(revision),
        Blocked::Pages(stop) => Until::Page(shard.request_pages(stop, out)),
    }
}
