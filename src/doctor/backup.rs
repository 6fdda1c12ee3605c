//! The rules that docs/deploy/alerts.yaml has about the continuous backup.

use super::alerts::{HOUR_S, age};
use super::diagnosis::Urgency::{Critical, Note, Warning};
use super::diagnosis::{Diagnosis, Urgency};
use super::facts::Examination;

const LOG: &str = "The log of `ringbolt backup run` names the cause.";
const STATUS: &str = "Run `ringbolt backup status`.";

pub(super) fn diagnose(examination: &Examination) -> Vec<Diagnosis> {
    let Some(page) = &examination.backup else { return Vec::new() };
    let mut found = Vec::new();
    let mut add = |urgency: Urgency, name, evidence: &str, next: &str| {
        found.push(urgency.of(name, evidence).next(next, "docs/backup.md#check-it"));
    };
    let most = |name: &str| {
        page.series(&format!("ringbolt_backup_{name}")).map(|it| it.1).reduce(f64::max)
    };
    let is_above = |name: &str, limit: f64| most(name).is_some_and(|value| value > limit);
    let since_s = |name: &str| {
        let at_s = most(&format!("last_{name}_timestamp_seconds")).filter(|at_s| *at_s > 0.0);
        at_s.map(|at_s| examination.now_s as f64 - at_s)
    };
    match most("lag_seconds") {
        None => {
            let next = "Start `ringbolt backup run` before the cluster compacts, or it gets a gap.";
            add(Critical, "RingboltBackupIsDown", "No backup answers at --backup.", next);
        }
        Some(lag_s) if lag_s > 60.0 => {
            let evidence = format!("The newest state in the backup is {} old.", age(lag_s));
            add(Critical, "RingboltBackupLags", &evidence, LOG);
        }
        Some(_) if most("revision") == Some(0.0) => {
            add(Warning, "BackupIsEmpty", "The backup has stored nothing since its start.", LOG);
        }
        Some(_) => {}
    }
    if is_above("failed_verifications_total", 0.0) {
        let (evidence, next) = ("The backup is damaged.", "Run `ringbolt backup verify`.");
        add(Critical, "RingboltBackupFailsVerification", evidence, next);
    }
    if since_s("verification")
        .zip(most("base_every_seconds"))
        .is_some_and(|(age_s, every_s)| age_s > 2.0 * every_s + HOUR_S)
    {
        let evidence = "No base of the backup has been verified for twice --base-every.";
        add(Critical, "RingboltBackupHasNoNewBase", evidence, LOG);
    }
    if since_s("gap").is_some_and(|age_s| age_s < HOUR_S) {
        add(Warning, "RingboltBackupHasAGap", "The backup has a new gap.", STATUS);
    }
    if is_above("failing_seconds", 900.0) {
        add(Warning, "RingboltBackupWorkFails", "The backup's work has failed for 15 min.", LOG);
    }
    if is_above("access_lag_seconds", 1_800.0) {
        let evidence = "No base of the backup has the present users and roles.";
        add(Warning, "RingboltBackupLacksUsers", evidence, LOG);
    }
    if is_above("clock_jumps_total", 0.0) {
        let evidence = "The clock of the backup's machine has jumped since the backup's start.";
        add(Note, "RingboltBackupClockJumped", evidence, "See to NTP there.");
    }
    if since_s("untimed").is_some_and(|age_s| age_s < HOUR_S) {
        let evidence = "A part of the last hour can be restored only by revision.";
        add(Note, "RingboltBackupLacksTimes", evidence, STATUS);
    }
    found
}
