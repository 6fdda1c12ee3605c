//! Tests of one server process, through real clients, disks and signals.

#![allow(clippy::disallowed_methods, reason = "a test of real processes waits in real time")]

#[path = "../member/mod.rs"]
mod member;

mod auth;
mod bench;
mod crash;
mod damage;
mod diff;
mod full_disk;
mod large;
mod limits;
mod machine;
mod operator;
mod paste;
mod power_cut;
mod released;
mod reshard;
mod snapshot;
mod stalls;
mod tls;
mod wire;
