//! Logins: password hashes on threads of their own, and tokens.
//!
//! Invariants:
//! - A password is hashed on no core that serves requests.
//!
//! Tests: in its files; tests/server/auth.rs.

pub(in crate::runtime) mod logins;
pub(in crate::runtime) mod tokens;
