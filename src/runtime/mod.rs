//! Linux for the server: executors, io_uring, sockets, files, signals, clocks, the log output.
//!
//! Invariants:
//! - No other process writes to the files of a running member.
//! - When the server refuses to start, it names the reason in one sentence.
//!
//! Must not: make a decision that another module could make without I/O.
//!
//! Tests: in its folders.

mod auth;
pub(crate) mod clock;
pub(crate) mod core;
pub mod log;
pub(crate) mod names;
pub(crate) mod net;
pub(crate) mod peers;
pub mod process;
pub(crate) mod routes;
pub mod serve;
pub(crate) mod storage;
