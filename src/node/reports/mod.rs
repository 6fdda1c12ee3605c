//! What a core tells others about its work: metrics, events for the log, and the progress of its
//! page operations.
//!
//! Invariants:
//! - Nothing here changes the replicated state.
//!
//! Tests: tests/server/operator.rs.

pub(super) mod member_metrics;
pub(super) mod node_metrics;
pub(super) mod notice;
pub(super) mod page_waits;
