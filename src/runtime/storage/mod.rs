//! Files and disks: the data directory, the log's and the pages' operations on rings, and what a
//! start reads.
//!
//! Invariants:
//! - A failed write or sync is reported once and never retried.
//! - The log and the pages are read and written past the kernel's page cache.
//!
//! Tests: in its files; tests/server/crash.rs, tests/server/full_disk.rs.

pub(in crate::runtime) mod codec_thread;
pub(crate) mod datadir;
pub(in crate::runtime) mod direct;
mod direct_writer;
pub(crate) mod disk;
pub(crate) mod file;
pub(in crate::runtime) mod mark_writer;
pub(crate) mod page_disk;
pub(crate) mod page_files;
pub(in crate::runtime) mod queue;
pub(crate) mod recovery;
pub(crate) mod segments;
pub(crate) mod snapshot_writer;
pub(crate) mod write_back;
pub(in crate::runtime) mod write_permits;
