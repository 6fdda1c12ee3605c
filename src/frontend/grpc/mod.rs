//! One HTTP/2 connection and its streams: frames in, calls to the node, messages out.
//!
//! Invariants:
//! - Only `task.rs` is async. `connection.rs` is the state machine that it drives.
//!
//! Tests: at the end of each file; frontend/tests.rs.

pub(super) mod authority;
pub(super) mod connection;
pub(crate) mod encoding;
mod errands;
pub(super) mod flood_guard;
pub mod frame;
pub(super) mod intake;
pub(super) mod json_intake;
mod json_output;
pub(super) mod migration;
pub(super) mod output;
pub(super) mod overflow;
pub(super) mod pipe;
mod recv_half;
pub(super) mod room;
pub(super) mod streams;
mod tally;
pub mod task;
mod unary;
pub(super) mod wakes;
