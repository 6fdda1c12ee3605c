//! `ctl doctor`: says what is wrong with a cluster, and what to type next.
//!
//! ```text
//! client ports, peer ports, directories ──▶ shell ──▶ Examination ──▶ diagnose ──▶ show
//! ```
//!
//! Invariants:
//! - The diagnoses are a function of the examination. Only `shell` does I/O.
//! - No survivor is named before the operator has declared all missing members gone.
//! - An examination holds no key, no value and no secret.
//!
//! Tests: tests.rs; tests/cluster/doctor.rs and runbooks.rs; tests/go/doctor_test.go.

mod alerts;
mod availability;
mod backup;
pub(crate) mod diagnosis;
pub(crate) mod facts;
mod metrics;
mod roll;
pub(crate) mod shell;
pub(crate) mod show;
mod survivor;
#[cfg(test)]
mod tests;
mod upkeep;

use diagnosis::Diagnosis;
use facts::Examination;
use roll::Roll;

/// All that is wrong or worth knowing, the worst first.
pub(crate) fn diagnose(examination: &Examination) -> Vec<Diagnosis> {
    let roll = Roll::of(examination);
    let mut found = availability::diagnose(&roll);
    found.extend(alerts::diagnose(&roll));
    found.extend(backup::diagnose(examination));
    found.extend(upkeep::diagnose(&roll));
    found.sort_by_key(|diagnosis| diagnosis.urgency);
    found
}
