//! What the command-line tools need of Linux: the sockets of the load generator, the terminal, and
//! commands that `lock` runs.
//!
//! Invariants:
//! - The server uses none of it.
//!
//! Tests: in its files; tests/server/bench.rs.

pub(crate) mod child;
pub(crate) mod client_poller;
pub(crate) mod screen;
pub(crate) mod terminal;
