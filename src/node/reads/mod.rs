//! The reads that a core answers for its clients, from the shards' shares.
//!
//! Invariants:
//! - A read sees one committed revision.
//!
//! Tests: tests/sim/member.rs, tests/sim/group.rs.

mod audit_read;
pub(super) mod confirmations;
pub(super) mod insight;
pub(super) mod lease_read;
pub(super) mod reader;
pub(super) mod txn_read;
