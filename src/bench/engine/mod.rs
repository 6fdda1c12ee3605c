//! Engine of the load generator: starts operations when they are due and times their answers.
//!
//! Invariants:
//! - An open loop starts operations on schedule, whatever the server does. Latency counts from the
//!   scheduled time.
//! - Every operation ends exactly once: answered, failed, timed out, or counted as left over.
//! - A lost connection is opened again, at the next of its servers if it has several.
//!
//! Must not: know what the operations do.
//!
//! Tests: engine/tests.rs (a server that stalls, in virtual time), tests/server/bench.rs.

pub(crate) mod io;
pub(crate) mod link;
pub(crate) mod load;
mod retry;
pub(crate) mod shared;
#[cfg(test)]
mod tests;
pub(crate) mod worker;

pub use io::{BenchCallId, BenchOp, Io};
pub use load::{Load, LoadSource, Pace, Phase};
pub use retry::RetriedCall;
