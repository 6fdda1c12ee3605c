//! Writes on their way to the leader that evaluates them, and the rules that admit them.
//!
//! Invariants:
//! - A write that waits here has no revision yet.
//!
//! Tests: in its files; tests/sim/write_path.rs, tests/sim/group.rs.

pub(super) mod classes;
pub(super) mod forwarding;
pub(super) mod quota;
pub(super) mod renewer;
pub(super) mod submissions;
pub(super) mod waiting_writes;
