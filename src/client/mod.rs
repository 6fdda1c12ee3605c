//! A blocking client of the etcd API, for the tools, the backup, the move, discovery and tracing.
//!
//! `Client` is one gRPC connection, and retries nothing. `Api` finds an endpoint that serves, logs
//! in, and connects again.
//!
//! Invariants:
//! - A write is sent again only if the server has refused it without executing it.
//! - Callers decide by `CallFailure`. Only `error.rs` and `login.rs` read a server's message.
//!
//! Must not: know a command line.
//!
//! Tests: connection/tests.rs; tests/go/ctl_test.go.

mod api;
mod connection;
mod dial;
pub mod endpoint;
mod error;
mod login;
pub mod scrape;
mod snapshot;
pub mod traces;

pub(crate) use api::{Api, ApiSender, ApiSettings, ApiStream};
pub(crate) use connection::{Client, Patience, SILENCE_MIN};
pub(crate) use error::{CallFailure, ClientError};
pub use login::UserCredentials;
