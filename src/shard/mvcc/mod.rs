//! etcd's read semantics: ranges, counts, hashes and history at a revision.
//!
//! Invariants:
//! - A cursor gives the same result however often it is interrupted. Between two steps it holds
//!   keys and records, but no position in a store.
//! - What was read at a revision stays true.
//!
//! Must not: know where a version is stored, choose a revision, or write.
//!
//! Tests: tests.rs compares with the naive model of `sim`.

pub(crate) mod comparison;
pub(crate) mod cursor;
pub mod hash;
pub(crate) mod range;
pub(crate) mod remaining;
pub mod run;
pub mod source;

#[cfg(test)]
mod tests;
