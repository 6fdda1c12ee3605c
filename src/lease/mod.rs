//! Lease table: TTLs, and on the leader the deadline of each lease.
//!
//! Invariants:
//! - Leases have deadlines only while this member leads.
//! - A deadline only moves forward.
//! - A lease whose expiry has begun is neither renewed nor reported as due again.
//!
//! Must not: read a clock, know keys, or decide that a lease is gone (the log decides that).
//!
//! Tests: at the end of each file (rules, and a model on random steps).

mod shared_deadline;
mod table;

use crate::base::limits::LEASE_TTL_MAX_S;
use crate::base::metrics::{Counter, Histogram};

pub use shared_deadline::{Renewal, SharedDeadline};
pub use table::LeaseTable;

/// Why a lease is about to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A client asked for it.
    Revoked,
    /// Its deadline has come.
    Expired,
}

/// What the lease table counts.
#[derive(Debug)]
pub struct LeaseMetrics {
    /// Leases granted.
    pub granted: Counter,
    /// Leases ended, expired ones included.
    pub revoked: Counter,
    /// Leases that this member ended as their leader because their time had come.
    pub expired: Counter,
    /// TTLs granted, from one second on.
    pub ttl: Histogram<24>,
}

impl Default for LeaseMetrics {
    fn default() -> LeaseMetrics {
        LeaseMetrics {
            granted: Counter::default(),
            revoked: Counter::default(),
            expired: Counter::default(),
            ttl: Histogram::new(1_000_000_000),
        }
    }
}

/// The least TTL in seconds: one and a half elections, so that no lease ends while the group is
/// between two leaders.
#[must_use]
pub fn min_ttl_s(election_ticks: usize, heartbeat_ms: u64) -> i64 {
    let ticks = 3 * election_ticks as u64 / 2;
    let ms = ticks.saturating_mul(heartbeat_ms);
    i64::try_from(ms.div_ceil(1_000)).unwrap_or(LEASE_TTL_MAX_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_ttl_is_one_and_a_half_elections_rounded_up() {
        for (ticks, heartbeat_ms, expect) in
            [(10, 100, 2), (10, 500, 8), (3, 100, 1), (100, 100, 15), (11, 1_000, 16)]
        {
            assert_eq!(min_ttl_s(ticks, heartbeat_ms), expect, "{ticks} of {heartbeat_ms} ms");
        }
    }
}
