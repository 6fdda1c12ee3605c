//! Everything that knows Linux: executors, io_uring, sockets, files, signals, clocks, the log
//! output.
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
mod core;
pub mod endpoint;
pub mod log;
pub(crate) mod metrics_port;
pub(crate) mod names;
pub(crate) mod net;
pub(crate) mod offline;
pub(crate) mod peers;
pub mod process;
pub(crate) mod routes;
pub mod serve;
pub(crate) mod storage;
pub(crate) mod tools;
