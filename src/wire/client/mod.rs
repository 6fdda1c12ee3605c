//! gRPC client over HTTP/2 for `ringbolt bench` and `ringbolt ctl`.
//!
//! The caller moves the bytes: this module knows neither sockets nor clocks.
//!
//! It does not use the h2 crate, because a load generator has to cost less than the server that it
//! measures. A small call costs a server 6 to 9 us of CPU time with h2, and 3 us with such a codec.
//!
//! Invariants:
//! - Every call ends exactly once, with a status.
//! - A hostile server can make it use only a bounded amount of memory.
//!
//! Must not: retry.
//!
//! Tests: tests.rs, against the h2 crate as the server.

pub(crate) mod connection;
mod frame;
mod gather;
pub(crate) mod hpack;
pub(crate) mod huffman;
pub(crate) mod message;
pub(crate) mod status;
mod streams;
#[cfg(test)]
mod tests;

pub use connection::{ClientEvent, ClientHttp2, FlowWindows, SendRefusal, StreamId};
pub use status::CallStatus;
