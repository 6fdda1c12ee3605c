//! Keep-alives that a core answers by itself, for leases that it has heard of.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::{LeaseId, Tick};
use crate::lease::{Renewal, SharedDeadline};

/// Leases that a core renews without asking the orderer's. One more, and it forgets them all.
const LIFELINES_PER_CORE_MAX: usize = 65_536;

/// Deadlines of the leases that were kept alive on this core.
#[derive(Debug, Default)]
pub(in crate::node) struct Renewer {
    lines: BTreeMap<LeaseId, Arc<SharedDeadline>>,
}

impl Renewer {
    /// The TTL in seconds of a lease that lives on. `None`: the orderer's core has to be asked,
    /// who knows whether the lease is new, going or gone.
    pub(in crate::node) fn renew(&mut self, id: LeaseId, now: Tick) -> Option<i64> {
        let renewal = self.lines.get(&id)?.renew(now);
        if let Renewal::Renewed(ttl_s) = renewal {
            return Some(ttl_s);
        }
        self.lines.remove(&id);
        None
    }

    /// The orderer's core has renewed this lease for this one.
    pub(in crate::node) fn know(&mut self, id: LeaseId, line: Arc<SharedDeadline>) {
        if self.lines.len() >= LIFELINES_PER_CORE_MAX {
            self.lines.clear();
        }
        self.lines.insert(id, line);
    }
}
