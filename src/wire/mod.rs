//! Messages of the client API, generated from `proto/`, and the types between frontend and node.
//!
//! Invariants:
//! - Keys and values are slices of the buffer in which they arrived.
//! - No length from outside is trusted before it was checked.
//!
//! Must not: hold state.
//!
//! Tests: here (round trips), tests/server/wire.rs (an independent client).

mod answer_size;
pub mod auth;
pub mod call;
pub(crate) mod client;
pub(crate) mod descriptors;
pub(crate) mod insight;
pub(crate) mod json;
mod secrets;

/// `authpb`: users and roles.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}

/// `mvccpb`: keys and events.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

/// `etcdserverpb`: the client API.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

/// `v3lockpb`: the lock recipe.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

/// `v3electionpb`: the election recipe.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

/// `grpc.health.v1`.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// `peer`: what members of a group say to each other.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod peer {
    include!(concat!(env!("OUT_DIR"), "/peer.rs"));
}

/// `ringbolt`: services that etcd does not have.
#[allow(missing_docs, clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]
pub mod ringbolt {
    include!(concat!(env!("OUT_DIR"), "/ringbolt.rs"));
}
