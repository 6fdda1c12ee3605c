//! Reader and writer for bbolt files, the format of etcd's store and of its snapshots.
//!
//! Both need memory for one page per level of a tree, whatever the length of the file.
//!
//! Invariants:
//! - The sizes of the entries alone decide which page lies where.
//! - A file is written from front to back.
//! - Every page is reachable, so that bbolt's own check finds nothing.
//!
//! Must not: do I/O, or know what a bucket means.
//!
//! Tests: beside the code; `tests/go` opens the files with bbolt itself.

pub mod copy;
pub mod layout;
pub mod read;
pub(crate) mod write;
