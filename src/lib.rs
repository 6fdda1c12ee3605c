//! Ringbolt: a drop-in replacement for the etcd server, with one pinned thread per core.
//! docs/ARCHITECTURE.md describes the modules and how a request passes them.
//!
//! This library serves only the binary, the tests and the benches of this package. It has no stable
//! interface, and a module is public only if one of them names it.

mod auth;
pub mod base;
pub mod wire;

pub mod frontend;
pub mod orderer;
pub mod router;
pub mod shard;
pub mod watch;

pub mod bolt;
mod compactor;
pub mod config;
mod lease;

pub mod node;
pub mod peers;

pub mod runtime;

mod backup;
pub mod bench;
pub mod client;
mod console;
mod doctor;
pub mod migrate;
pub mod offline;
pub mod sim;

pub mod cli;
