//! How a member starts from what its disks hold.
//!
//! Invariants:
//! - The server, the offline tools and the simulator all decide by this code.
//!
//! Tests: tests/sim/member.rs, tests/server/crash.rs.

pub(crate) mod boot;
pub(super) mod marks;
pub(crate) mod read_pages;
pub(super) mod startup;
