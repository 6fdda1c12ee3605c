//! One shard: a part of the keyspace with its history, owned by one core.
//!
//! Invariants:
//! - Writes are evaluated in the order of their revisions.
//! - Only the owning core touches the state of a shard.
//!
//! Must not: do I/O, read a clock, or know other shards.
//!
//! Tests: in its modules.

pub mod disk;
pub mod eval;
pub mod memtable;
pub mod mvcc;
pub mod pages;
pub mod reshard;
mod sizes;
pub mod store;
pub mod tree;
pub mod wal;

pub use sizes::PageSizes;
