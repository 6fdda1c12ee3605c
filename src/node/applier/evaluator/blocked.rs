//! Evaluations that wait: for a page of the store, for a revision to be applied, or for their next
//! slice.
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
use crate::wire::call::Request;

/// What an evaluation waits for.
#[derive(Debug)]
pub(super) enum Until {
    /// This revision is applied.
    Applied(Revision),
    /// A page is read.
    Page(Awaited),
    /// The next step begins a new slice.
    NextStep,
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
        matches!(self.parked, Some(Until::Applied(_)))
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
                self.parked = Some(until);
            }
        }
    }

    /// Nothing is evaluated, and nothing is read for a latch, until this is over.
    pub(super) fn park(&mut self, shard: &mut ShardState, blocked: Blocked, out: &mut Outbox) {
        self.parked = Some(until(shard, blocked, out));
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
        let is_due = |until: &Until| matches!(until, Until::Applied(wanted) if *wanted <= applied);
        self.resume_if(shard, ctx, is_due, out);
    }

    /// A page was read; `None`: all that wait for one look again.
    pub(in crate::node::applier) fn on_read(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        read: Awaited,
        out: &mut Outbox,
    ) {
        self.gatherings.on_read(read);
        for at in (0..self.aside.len()).rev() {
            if is_due(self.aside[at].awaited, read) {
                let Aside { origin, request, .. } = self.aside.swap_remove(at);
                self.window.take_back(&request);
                self.queue_first(origin, request);
            }
        }
        let is_read = |until: &Until| matches!(until, Until::Page(page) if is_due(*page, read));
        self.resume_if(shard, ctx, is_read, out);
    }

    pub(super) fn resume_if(
        &mut self,
        shard: &mut ShardState,
        ctx: &mut StepContext,
        is_over: impl Fn(&Until) -> bool,
        out: &mut Outbox,
    ) {
        match self.parked.take_if(|until| is_over(until)).is_some() && self.latch.is_some() {
            true => self.read_latched(shard, ctx, out),
            false => self.run(shard, ctx, out),
        }
    }
}

fn until(shard: &mut ShardState, blocked: Blocked, out: &mut Outbox) -> Until {
    match blocked {
        Blocked::Applied(revision) => Until::Applied(revision),
        Blocked::Pages(stop) => Until::Page(shard.request_pages(stop, out)),
        Blocked::Slice => Until::NextStep,
    }
}
