//! Simulator: runs the server's cores on one thread with a simulated disk, clock, mail and faults.
//!
//! It drives the same objects as `runtime`. `world` compares the answers of one member with a naive
//! model of the store; `group` has several members that replicate; `histories` has
//! clusters that are restored, forced and rolled back; `migration` moves a cluster from etcd.
//!
//! Invariants:
//! - The seed determines everything.
//! - The model shares no code with the server except the types of `base` and `wire`.
//!
//! Must not: be called by the server, or read a clock.
//!
//! Tests: tests/sim/member.rs and tests/sim/group.rs (seeds); tests/sim/write_path.rs
//! (interleavings by hand).

pub mod backup;
pub mod checker;
pub(crate) mod clock;
pub mod disk;
pub mod group;
pub mod histories;
pub mod machine;
pub(crate) mod mail;
mod memory;
pub mod migration;
pub mod model;
pub mod page_disk;
pub mod requests;
pub(crate) mod reshard;
pub mod rig;
mod skip;
pub(crate) mod watched;
pub mod workload;
pub mod world;

pub use skip::not_checked;
