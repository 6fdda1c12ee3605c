//! Connections between members. Each member dials two to every other one and sends on them. If it
//! cannot, it sends on those that the other member has dialed.
//!
//! Invariants:
//! - What is sent on a connection arrives in order, or the connection ends.
//! - When a call or its answer may be lost, the member hears that it is disconnected.
//!
//! Must not: read a message of raft, or wait for a member on the core that serves.
//!
//! Tests: tests/cluster/faults.rs, tests/cluster/membership.rs, tests/cluster/repair.rs.

mod call;
mod caller;
mod copier;
mod dialer;
mod greeting;
mod held_ports;
mod join;
mod lender;
mod link;
mod link_driver;
mod link_io;
mod links;
mod long_frames;
mod port;
mod survivors;

pub(crate) use call::HelloError;
pub(crate) use held_ports::{HeldPorts, check_credentials, greet};
pub use join::{Newcomer, ask_founders, is_among_etcds, join, recall};
pub(in crate::runtime) use links::Links;
pub(in crate::runtime) use port::{PeerPort, give_orderer, peer_setup};
pub(in crate::runtime) use survivors::warn_of_survivors;
