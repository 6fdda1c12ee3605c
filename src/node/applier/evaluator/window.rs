//! The writes of a shard that are in flight. A write that has a revision keeps its place for good,
//! so further writes wait while this window is full.

use std::collections::VecDeque;

use crate::base::Revision;
use crate::base::canary::{Canary, is_planted};
use crate::node::StepContext;
use crate::node::writes::waiting_writes::{window, window_bytes};
use crate::wire::call::Request;

/// The writes of a shard that have had their turn.
#[derive(Debug, Default)]
pub(super) struct WriteWindow {
    /// Writes that are not applied yet, and what each takes of the window.
    in_flight: VecDeque<(Revision, u64)>,
    /// What they take together, with the writes that wait for a page.
    window_bytes: u64,
}

impl WriteWindow {
    /// Whether another write may be evaluated. An empty window takes one of any size.
    pub(super) fn has_room(&self, ctx: &StepContext) -> bool {
        let share = window(ctx).div_ceil(ctx.topology.router().shards().into());
        self.window_bytes < share || is_planted(Canary::WindowIgnored)
    }

    /// A write has got its revision.
    pub(super) fn evaluated(&mut self, revision: Revision, bytes: u64) {
        self.in_flight.push_back((revision, bytes));
        self.window_bytes += bytes;
    }

    /// The shard has applied all writes up to a revision.
    pub(super) fn applied(&mut self, applied: Revision) {
        let count = self.in_flight.partition_point(|(at, _)| *at <= applied);
        self.window_bytes -= self.in_flight.drain(..count).map(|(_, bytes)| bytes).sum::<u64>();
    }

    /// A write waits for a page, and keeps its place in the window meanwhile.
    pub(super) fn set_aside(&mut self, request: &Request) {
        self.window_bytes += window_bytes(request);
    }

    /// Its page has come.
    pub(super) fn take_back(&mut self, request: &Request) {
        self.window_bytes -= window_bytes(request);
    }

    /// Writes that have their revision and are not applied.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}
