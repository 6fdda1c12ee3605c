//! What the daemon tells of itself: notices for the log, and the values of its metrics.

use super::BackupDaemon;
use crate::backup::{Object, Timeline};
use crate::base::Tick;

/// Time after a failure. It doubles up to the second number.
const RETRY_MS: (u64, u64) = (250, 60_000);
/// Time between two lines about the same trouble.
const WARN_EVERY_MS: u64 = 30_000;

/// The kinds of work that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupWork {
    Watch,
    Observe,
    Upload,
    Locate,
    Audit,
    Base,
    Verify,
    Expire,
    Merge,
}

impl BackupWork {
    /// Each with its label in the metrics, and with what a failure means.
    pub const ALL: [(BackupWork, &str, &str); 9] = [
        (BackupWork::Watch, "watch", "cannot follow the cluster"),
        (BackupWork::Observe, "access_and_leases", "cannot ask for access control and leases"),
        (BackupWork::Upload, "upload", "cannot store a segment; changes wait in the spool"),
        (BackupWork::Locate, "locate", "cannot find the end of the archive"),
        (BackupWork::Audit, "audit", "cannot see whether the archive is complete"),
        (BackupWork::Base, "base", "cannot take or store a base"),
        (BackupWork::Verify, "verification", "cannot verify a base"),
        (BackupWork::Expire, "retention", "cannot delete what has expired"),
        (BackupWork::Merge, "merge", "cannot merge old segments"),
    ];
}

/// What goes into the log.
#[derive(Clone, Debug)]
pub enum BackupNotice {
    Failed(BackupWork, String),
    Recovered(BackupWork),
    Began(Timeline, i64),
    /// Another runner's timeline, or that of an earlier process.
    Continued(Timeline, i64),
    /// A timeline has ended at this revision, for this reason.
    Gap(Timeline, i64, String),
    /// The revisions between these have no known time.
    Untimed(i64, i64),
    /// By so many milliseconds.
    ClockJumped(i64),
    TakingBase(&'static str),
    StoredBase(Object),
    VerifiedBase(i64),
    FailedVerification(String),
    LostBase(Object),
    /// The end of the timeline cannot be restored, or a merge has found damage.
    Damage(String),
    Expired(usize),
    Merged(usize),
    /// It stops, and the cluster has not said whether there are later changes.
    StoppedUnsure,
}

/// One kind of work: when it is due, and whether it fails.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WorkState {
    pub(super) due: Tick,
    pub(super) is_running: bool,
    failing_since: Option<Tick>,
    retry_ms: u64,
    warn_at: Tick,
}

/// The values of the metrics. Times are milliseconds since 1970, or 0.
#[derive(Clone, Debug, Default)]
pub struct BackupHealth {
    /// The newest state that can be restored had this age at that tick.
    pub(super) restorable: Option<(Tick, u64)>,
    /// Since when users or roles differ from those of the last base.
    pub(super) access_changed_at: Option<Tick>,
    works: [WorkState; BackupWork::ALL.len()],
    pub base_every_ms: u64,
    pub revision: i64,
    pub gap_ms: u64,
    pub untimed_ms: u64,
    pub verified_ms: u64,
    pub failed_verifications: u64,
    pub clock_jumps: u64,
}

impl BackupHealth {
    pub(super) fn new(base_every_ms: u64) -> BackupHealth {
        BackupHealth { base_every_ms, ..BackupHealth::default() }
    }

    /// The age of the newest state that can be restored, once the archive has been seen.
    #[must_use]
    pub fn lag_ms(&self, now: Tick) -> Option<u64> {
        self.restorable.map(|(at, age_ms)| now.since(at) / 1_000_000 + age_ms)
    }

    /// For how long no base has had the cluster's users and roles.
    #[must_use]
    pub fn access_lag_ms(&self, now: Tick) -> u64 {
        self.access_changed_at.map_or(0, |since| now.since(since) / 1_000_000)
    }

    /// For how long a kind of work has failed.
    #[must_use]
    pub fn failing_ms(&self, work: BackupWork, now: Tick) -> u64 {
        self.works[work as usize].failing_since.map_or(0, |since| now.since(since) / 1_000_000)
    }
}

impl BackupDaemon {
    pub(super) fn work(&mut self, work: BackupWork) -> &mut WorkState {
        &mut self.health.works[work as usize]
    }

    pub(super) fn is_due(&self, work: BackupWork) -> bool {
        let state = &self.health.works[work as usize];
        !state.is_running && self.now.tick >= state.due
    }

    pub(super) fn is_running(&self, work: BackupWork) -> bool {
        self.health.works[work as usize].is_running
    }

    pub(super) fn is_failing(&self, work: BackupWork) -> bool {
        self.health.works[work as usize].failing_since.is_some()
    }

    /// Notes a failure, and lets the work wait.
    pub(super) fn fail(&mut self, work: BackupWork, why: String) {
        let now = self.now.tick;
        let state = self.work(work);
        state.failing_since.get_or_insert(now);
        state.retry_ms = (2 * state.retry_ms).clamp(RETRY_MS.0, RETRY_MS.1);
        state.due = now.plus_ms(state.retry_ms);
        if now >= state.warn_at {
            state.warn_at = now.plus_ms(WARN_EVERY_MS);
            self.log(BackupNotice::Failed(work, why));
        }
    }

    pub(super) fn succeed(&mut self, work: BackupWork) {
        let state = self.work(work);
        if state.failing_since.take().is_some() {
            (state.retry_ms, state.warn_at) = (0, Tick(0));
            self.log(BackupNotice::Recovered(work));
        }
    }
}
