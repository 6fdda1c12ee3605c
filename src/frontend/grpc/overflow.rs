//! Which writes are admitted while more are under way than the fair queues hold.
//!
//! A burst can get here before the queues have refused its surplus. So most of the reserve is for
//! critical writes, and some of it for every flow but the one that floods.

use std::cell::Cell;

use crate::base::kube_key::{Class, KeyFlow};
use crate::base::limits::{ADMITTED_MAX, ADMITTED_RESERVE};
use crate::frontend::port::FrontendContext;
use crate::wire::call::Request;

/// The part of the reserve that writes of other flows than the flood may take.
const BYSTANDERS_MAX: i64 = ADMITTED_RESERVE / 4;
/// A new flood is recognised after at most so many of its writes.
const VOTES_MAX: u32 = 64;

/// Finds the flow that most of the surplus belongs to (Boyer and Moore's majority vote).
#[derive(Debug, Default)]
pub(in crate::frontend) struct Majority(Cell<(u64, u32)>);

impl Majority {
    /// Counts a write. True if its flow leads.
    fn vote(&self, flow: u64) -> bool {
        let (leader, votes) = match self.0.get() {
            (leader, votes) if leader == flow => (flow, VOTES_MAX.min(votes + 1)),
            (_, 0) => (flow, 1),
            (leader, votes) => (leader, votes - 1),
        };
        self.0.set((leader, votes));
        leader == flow
    }
}

impl FrontendContext {
    /// Whether a write is admitted that is one of so many under way.
    pub(in crate::frontend) fn has_place(
        &self,
        request: &Request,
        flow: KeyFlow,
        admitted: i64,
    ) -> bool {
        if admitted <= ADMITTED_MAX {
            return true;
        }
        let reserve = match request {
            Request::LeaseGrant(_)
            | Request::LeaseRevoke(_)
            | Request::Compact(_)
            | Request::Alarm(_) => ADMITTED_RESERVE,
            _ if flow.class == Class::Critical => ADMITTED_RESERVE,
            _ if self.flood.vote(flow.id) => 0,
            _ => BYSTANDERS_MAX,
        };
        admitted <= ADMITTED_MAX + reserve
    }
}
