//! gRPC client over HTTP/2 for `ringbolt bench` and `ringbolt ctl`.
//!
//! The caller moves the bytes: this module knows neither sockets nor clocks.
//!
//! Invariants:
//! - Every call ends exactly once, with a status.
//! - A hostile server can make it use only a bounded amount of memory.
//!
//! Must not: retry.
//!
//! Tests: tests.rs, against the h2 crate as the server.

pub mod connection;
mod frame;
mod gather;
pub mod hpack;
pub(crate) mod huffman;
pub mod message;
pub mod status;
mod streams;
#[cfg(test)]
mod tests;

pub use connection::{
    ClientEvent, ClientHttp2, ConnectionError, FlowWindows, SendRefusal, StreamId,
};
pub use status::CallStatus;
