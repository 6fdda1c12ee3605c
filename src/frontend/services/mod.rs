//! The services of the API: from each request message to a call of the node, and from its answer to
//! the response message.
//!
//! Invariants:
//! - A service knows no stream and no connection. `methods.rs` names its functions.
//!
//! Tests: at the end of each file.

pub(super) mod answer;
pub(super) mod auth;
pub(crate) mod check;
pub(super) mod cluster;
pub(crate) mod concurrency;
pub(super) mod health;
pub(super) mod insight;
pub(super) mod kv;
pub(super) mod large_range;
pub(super) mod lease;
pub(super) mod maintenance;
pub(super) mod pages;
pub(super) mod range_stream;
pub(super) mod request;
pub(super) mod snapshot;
pub(super) mod storage;
pub(super) mod watch;
