//! Client connections: gRPC over HTTP/2, from bytes to requests and back.
//!
//! Invariants:
//! - Every call is answered once or cancelled.
//! - A message is given to h2 only when the client's window has room for it.
//! - An admitted write is released exactly once.
//!
//! Must not: know which shard owns a key, read a clock, or be async outside `grpc/task.rs` and
//! `http/`.
//!
//! Tests: at the end of each file; tests.rs runs whole connections over an in-memory pipe.

pub mod budget;
pub(crate) mod gateway;
pub mod grpc;
mod header;
pub mod http;
pub(crate) mod http_call;
mod json_list;
pub mod machine;
pub mod message;
pub mod meters;
pub mod methods;
mod off_core;
pub mod port;
pub(crate) mod services;
pub mod settings;
pub mod slow;
pub(crate) mod sniff;
pub(crate) mod spans;
pub(crate) mod status;

/// The etcd release whose contract is kept.
pub const ETCD_VERSION: &str = "3.7.3";
/// Its storage version.
pub const ETCD_STORAGE_VERSION: &str = "3.7.0";

pub use grpc::flood_guard::Pings;
pub use grpc::task::serve;
pub use grpc::wakes::Wakes;
pub use header::Header;
pub use port::{Delivery, FrontendContext, Inbox, Port};
pub use services::request::decode;
pub use settings::FrontendSettings;

#[cfg(test)]
mod tests;
mod text_room;
