//! Authentication and authorization: users, roles, permissions and tokens.
//!
//! The set of users and roles (the directory) is part of the replicated state. This module holds
//! its rules: which change is valid, what a caller may do.
//!
//! Invariants:
//! - Only `Policy::admit` grants access. It checks what a request does, not its method's name.
//! - The match that lists what a request needs has no wildcard arm, so a new request cannot be
//!   forgotten.
//! - Secrets are never printed.
//!
//! Must not: do I/O, read a clock, or hash a password (hashing takes too long for a core).
//!
//! Tests: here; tests/server/auth.rs calls every method as every kind of caller.

pub(crate) mod jwt;
mod keys;
mod needs;
mod policy;
mod rights;
mod rules;
pub(crate) mod tokens;

pub use keys::KeyFile;
pub use needs::leases_of;
pub use policy::{Permit, Policy};
pub use rights::{KeySpan, Right, Rights};
pub use rules::{change, lookup};
