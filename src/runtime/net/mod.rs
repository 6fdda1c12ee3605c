//! Client connections: listening, accepting, TLS, and the pipe that HTTP reads from.
//!
//! Invariants:
//! - A TLS handshake never delays a request: the acceptor thread does it.
//!
//! Tests: in its files; tests/server/tls.rs.

pub(in crate::runtime) mod acceptor;
pub(in crate::runtime) mod client_pipe;
pub(in crate::runtime) mod connection;
pub(in crate::runtime) mod listener;
mod offload;
pub(in crate::runtime) mod pipe;
pub(in crate::runtime) mod socket;
pub(crate) mod tls;
