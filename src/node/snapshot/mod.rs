//! Snapshots of a running member, in the format of etcd's files.
//!
//! Invariants:
//! - A snapshot shows the store at one revision.
//!
//! Tests: in its files; tests/server/snapshot.rs.

pub(super) mod buckets;
pub(super) mod builder;
pub(crate) mod etcd_access;
