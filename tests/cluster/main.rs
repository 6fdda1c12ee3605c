//! Tests of clusters of real processes.

#![allow(clippy::disallowed_methods, reason = "a test of real processes waits in real time")]

#[path = "../member/mod.rs"]
mod member;

mod busy_links;
mod discovery;
mod divergence;
mod doctor;
mod faults;
mod membership;
mod peer_tls;
mod repair;
mod runbooks;
mod salvage;
mod set_aside;
