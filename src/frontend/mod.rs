//! Client connections: gRPC over HTTP/2, from bytes to requests and back.
//!
//! Invariants:
//! - Every call is answered once or cancelled.
//! - A message is given to h2 only when the client's window has room for it.
//! - An admitted write is released exactly once.
//!
//! Must not: know which shard owns a key, read a clock, or be async outside the `conn` files and
//! `http/bridge.rs`.
//!
//! Tests: at the end of each file; tests.rs runs whole connections over an in-memory pipe.

mod answer;
mod auth;
mod authority;
pub mod check;
mod cluster;
pub mod concurrency;
pub mod conn;
mod connection;
pub mod encoding;
mod flood_guard;
pub mod frame;
pub mod gateway;
mod header;
mod health;
pub mod http;
pub mod http_call;
mod intake;
mod json_intake;
mod kv;
mod large_range;
mod lease;
pub mod machine;
mod maintenance;
pub mod message;
pub mod meters;
pub mod methods;
mod migration;
mod output;
mod overflow;
mod pages;
mod pipe;
pub mod port;
mod range_stream;
mod request;
mod room;
pub mod settings;
pub mod slow;
mod snapshot;
pub mod sniff;
pub mod status;
mod storage;
mod streams;
mod wakes;
mod watch;

/// The etcd release whose contract is kept.
pub const ETCD_VERSION: &str = "3.7.3";
/// Its storage version.
pub const ETCD_STORAGE_VERSION: &str = "3.7.0";

pub use conn::serve;
pub use flood_guard::Pings;
pub use header::Header;
pub use port::{Delivery, FrontendContext, Inbox, Port};
pub use request::decode;
pub use settings::FrontendSettings;
pub use wakes::Wakes;

#[cfg(test)]
mod tests;
