//! The log and the metrics of `backup run`.

use std::fmt::Write as _;

use crate::backup::daemon::{BackupHealth, BackupNotice, BackupWork};
use crate::base::Tick;
use crate::log;

pub(super) fn log(notice: BackupNotice) {
    match notice {
        BackupNotice::Failed(work, why) => {
            log!(Warn, BackupWork::ALL[work as usize].2, "error" => why)
        }
        BackupNotice::Recovered(BackupWork::Watch) => log!(Info, "following the cluster again"),
        BackupNotice::Recovered(BackupWork::Upload) => {
            log!(Info, "the archive takes segments again")
        }
        BackupNotice::Recovered(work) => {
            log!(Info, "this work succeeds again", "work" => BackupWork::ALL[work as usize].1);
        }
        BackupNotice::Began(timeline, revision) => {
            log!(Info, "began a timeline",
                 "timeline" => timeline.to_string(), "revision" => revision);
        }
        BackupNotice::Continued(timeline, revision) => {
            log!(Info, "continuing a timeline",
                 "timeline" => timeline.to_string(), "revision" => revision);
        }
        BackupNotice::Gap(timeline, revision, why) => {
            log!(Error, "the archive has a gap; a new timeline begins with a new base",
                 "reason" => why, "timeline" => timeline.to_string(), "last-revision" => revision);
        }
        BackupNotice::Untimed(after, until) => {
            log!(Warn, "no runner has seen when these revisions were made, so only --revision \
                        restores them", "after-revision" => after, "before-revision" => until);
        }
        BackupNotice::ClockJumped(ms) => {
            log!(Warn, "the clock has jumped; the archive's times are those of this clock",
                 "seconds" => ms / 1_000);
        }
        BackupNotice::TakingBase(reason) => log!(Info, "taking a base", "reason" => reason),
        BackupNotice::StoredBase(base) => {
            log!(Info, "stored a base",
                 "name" => base.to_string(), "revision" => base.mark.revision,
                 "bytes" => base.bytes);
        }
        BackupNotice::VerifiedBase(revision) => {
            log!(Info, "verified a base", "revision" => revision)
        }
        BackupNotice::FailedVerification(why) => {
            log!(Error, "a verification has failed; run `ringbolt backup verify`", "error" => why);
        }
        BackupNotice::LostBase(base) => {
            log!(Error, "the archive has lost its last base, and so has a gap",
                 "name" => base.to_string());
        }
        BackupNotice::Damage(why) => {
            log!(Error, "the archive is damaged, so a new base follows", "error" => why);
        }
        BackupNotice::Expired(objects) => {
            log!(Info, "deleted what has expired", "objects" => objects)
        }
        BackupNotice::Merged(segments) => log!(Info, "merged old segments", "segments" => segments),
        BackupNotice::StoppedUnsure => {
            log!(
                Warn,
                "the cluster does not answer, so it may have changes that the archive lacks"
            );
        }
    }
}

pub(super) fn metrics(health: &BackupHealth, spool_bytes: u64, now: Tick) -> String {
    let (mut text, seconds) = (String::new(), |ms: u64| ms as f64 / 1e3);
    let mut add = |name: &str, help: &str, samples: &[(String, f64)]| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("ringbolt_backup_{name}");
        // Memory takes every byte.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        samples.iter().for_each(|(labels, value)| _ = writeln!(text, "{name}{labels} {value}"));
    };
    // A runner that fails at each start must not look healthy.
    let lag = health.lag_ms(now).map(|lag_ms| (String::new(), seconds(lag_ms)));
    add("lag_seconds", "Age of the newest state that can be restored.", lag.as_slice());
    for (name, value, help) in [
        (
            "access_lag_seconds",
            seconds(health.access_lag_ms(now)),
            "Time for which no base has had the cluster's users and roles.",
        ),
        ("revision", health.revision as f64, "A revision that this process has lately stored."),
        ("spool_bytes", spool_bytes as f64, "Bytes of segments that wait for the archive."),
        ("base_every_seconds", seconds(health.base_every_ms), "The value of --base-every."),
        (
            "last_gap_timestamp_seconds",
            seconds(health.gap_ms),
            "When the last gap has ended; 0: there is none.",
        ),
        (
            "last_untimed_timestamp_seconds",
            seconds(health.untimed_ms),
            "When this process last stored revisions without a known time.",
        ),
        (
            "last_verification_timestamp_seconds",
            seconds(health.verified_ms),
            "When a base was last verified.",
        ),
        (
            "failed_verifications_total",
            health.failed_verifications as f64,
            "Verifications that have found damage.",
        ),
        ("clock_jumps_total", health.clock_jumps as f64, "Jumps of the wall clock by over 15 s."),
    ] {
        add(name, help, &[(String::new(), value)]);
    }
    let failing = BackupWork::ALL.map(|(work, label, _)| {
        (format!("{{work=\"{label}\"}}"), seconds(health.failing_ms(work, now)))
    });
    add("failing_seconds", "Time for which a kind of work has failed; 0: it succeeds.", &failing);
    text
}
