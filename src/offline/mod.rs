//! Work on a store that no member runs: import from etcd, reshard, save, salvage and diff.
//!
//! Invariants:
//! - Only `shell` does I/O. The rest decides, so the simulator runs it.
//! - The old store stays whole until the new one is durable.
//!
//! Tests: in its folders; tests/server/reshard.rs.

pub(crate) mod diff;
pub mod import;
pub(crate) mod last_state;
pub(crate) mod reshard;
pub(crate) mod salvage;
pub(crate) mod shell;
pub(crate) mod snapshot;
pub mod store;
