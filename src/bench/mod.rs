//! `ringbolt bench`: a load generator for any server of the etcd API.
//!
//! It takes a scenario and endpoints, and reports each run as a table, JSON, a HdrHistogram log or
//! an HTML page.
//!
//! Invariants:
//! - Latency counts from when a request was due, not from when it could be sent.
//! - No latency is clamped or left out. Operations that did not finish are counted as such.
//! - The report includes the generator's own CPU time and lateness.
//!
//! Tests: at the end of each file, tests/server/bench.rs.

pub(crate) mod args;
mod chart;
mod client_poller;
pub(crate) mod cost;
mod engine;
pub(crate) mod hdrlog;
pub(crate) mod html;
pub(crate) mod json;
pub(crate) mod latencies;
mod objective;
mod procfs;
pub(crate) mod recorder;
pub(crate) mod result;
pub(crate) mod run;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod scenarios;
mod schedule;
pub(crate) mod table;
mod tokens;
pub mod values;
mod verdict;

use crate::client::endpoint;
use crate::console::{login, units};
