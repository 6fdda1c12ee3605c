//! The process and its machine: signals, systemd, memory, limits, control groups, and `/proc`.
//!
//! Invariants:
//! - A limit that the process cannot raise is reported with its remedy.
//!
//! Tests: in its files; tests/server/machine.rs.

pub(in crate::runtime) mod affinity;
pub(in crate::runtime) mod cgroup;
pub(in crate::runtime) mod locked;
pub(crate) mod machine;
pub mod memory;
pub(in crate::runtime) mod metrics;
pub(crate) mod notify;
pub(crate) mod probe;
pub mod rlimits;
pub mod signals;
pub(in crate::runtime) mod threads;
