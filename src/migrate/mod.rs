//! The move from etcd to Ringbolt, and back.
//!
//! Members of etcd and of Ringbolt are two sides of a partition in one raft group. Only one side
//! can have a quorum, and a member crosses once, with its log and its vote. A takeover crosses with
//! the files of a stopped etcd. A live move does most of that work while etcd serves.
//!
//! | state machine | runs in | decides |
//! |---|---|---|
//! | `supervisor` | the server's process | when etcd and the translator start and stop |
//! | `attempt` | the translator | whether this member is ready, and when all switch |
//! | `crossing` | the translator, or a takeover | whether this member may fence its etcd |
//! | `switch` | `utl move` | what the operator is told, and what an interrupt calls off |
//! | `back` | `ctl move-back` | when writes stop, and when they are let in again |
//!
//! Each has the form `step(now, input, out)`. `shell/` does their I/O, and `sim/migration/` runs
//! them against a model of etcd.
//!
//! Invariants:
//! - At most one of etcd and Ringbolt can start on a data directory, after a crash at any step.
//! - A member fences only if the data that can win an election is that of a quorum (`agreement`).
//! - A translator that fails does not stop etcd.
//! - No decision depends on the text of an error.
//!
//! Tests: tests/sim/migration.rs (seeds); tests/go/live_move_test.go and move_past_test.go
//! (real processes); in its files.

pub(crate) mod agreement;
pub(crate) mod attempt;
pub(crate) mod back;
pub(crate) mod back_proof;
pub(crate) mod back_steps;
mod backlog;
mod comparison;
pub(crate) mod crossing;
pub(crate) mod fence;
pub(crate) mod findings;
pub(crate) mod note;
pub(crate) mod resources;
mod rewind;
pub mod shell;
pub(crate) mod status;
pub(crate) mod supervisor;
pub(crate) mod switch;
pub mod translate;
pub mod v2_store;
