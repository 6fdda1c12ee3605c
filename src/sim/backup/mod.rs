//! Runs the daemon of `backup/` and its jobs against a model cluster and a model bucket, with real
//! objects. It draws kills, compactions, restores of the cluster, a second runner, wrong clocks,
//! and a bucket that is slow, full or failing.
//!
//! Invariants:
//! - Each revision that `status` lists restores exactly, and so does each time that a runner saw.
//! - Retention deletes no state of the time that `--keep` promises.
//! - A lag that is low means that a plain restore gives a fresh state. After a wrong clock, it may
//!   instead name the timeline that has one, until the next audit.
//! - Once the faults end, all runners write one timeline, and its end is the cluster's.
//!
//! Tests: tests/sim/backup.rs.

pub(crate) mod bucket;
pub(crate) mod checks;
pub(crate) mod cluster;
mod runner;

use crate::backup::Keys;
use crate::base::prng::Prng;
use bucket::ModelBucket;
use checks::ArchiveChecker;
use cluster::BackedCluster;
use runner::ModelRunner;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// When each seed begins, in 2030.
const START_MS: u64 = 1_900_000_000_000;
/// Marks are as far apart as their times allow, so that a week takes few steps.
const MARK_EVERY_MS: u64 = 10_000;
/// Time after the last fault until all is well, beside that for three audits.
const RECOVERY_MS: u64 = 10 * MINUTE_MS;

/// What a seed has come across.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// States that were restored and compared.
    pub restores: usize,
    /// Timelines that have ended.
    pub gaps: usize,
    /// Times that a runner has gone over to another one's timeline.
    pub joins: usize,
    /// Objects that retention has deleted.
    pub expired: usize,
    /// Segments that were merged.
    pub merged: usize,
    /// Times that were refused, since no runner was watching.
    pub untimed: usize,
}

/// What the runners and the checker share.
struct BackupSite {
    /// The true time.
    now_ms: u64,
    prng: Prng,
    keys: Keys,
    cluster: BackedCluster,
    bucket: ModelBucket,
    keep_ms: u64,
    checker: ArchiveChecker,
    report: BackupReport,
}

/// Runs one seed for so many hours of simulated time.
///
/// # Panics
/// If an invariant is broken.
#[must_use]
pub fn run(seed: u64, hours: u64) -> BackupReport {
    let mut prng = Prng::new(seed);
    let mut keys = Keys::default();
    keys.is_plain = true;
    let mut site = BackupSite {
        now_ms: START_MS + prng.below(HOUR_MS),
        keep_ms: (hours * HOUR_MS / (2 + prng.below(3))).min(7 * DAY_MS),
        cluster: BackedCluster::default(),
        bucket: ModelBucket::new(prng.next_u64()),
        checker: ArchiveChecker::default(),
        report: BackupReport::default(),
        keys,
        prng,
    };
    let mut runners = Vec::from_iter((0..=site.prng.below(2)).map(|_| ModelRunner::new(&mut site)));
    let calm_at = site.now_ms + hours * HOUR_MS;
    let fault_every_ms = (hours * HOUR_MS / 60).min(2 * HOUR_MS);
    let [mut write_at, mut fault_at, mut check_at] = [site.now_ms; 3];
    while site.now_ms < calm_at + RECOVERY_MS + site.keep_ms / 4 {
        if site.now_ms >= write_at {
            site.cluster.write(site.now_ms, &mut site.prng);
            let is_idle = site.prng.percent(1);
            write_at = site.now_ms + site.prng.below(if is_idle { HOUR_MS / 4 } else { MINUTE_MS });
        }
        if site.now_ms >= fault_at && site.now_ms < calm_at {
            draw_fault(&mut site, &mut runners, calm_at);
            // Faults often come together.
            let is_close = site.prng.percent(40);
            fault_at = site.now_ms
                + site.prng.below(if is_close { MINUTE_MS } else { 3 * fault_every_ms });
        }
        runners.iter_mut().for_each(|runner| runner.step(&mut site));
        if site.now_ms >= check_at {
            checks::check(&mut site, &runners);
            check_at = site.now_ms + site.prng.below(6 * fault_every_ms);
        }
        let due_ms = runners.iter().map(|runner| runner.due_ms(site.now_ms)).min();
        site.now_ms = due_ms.expect("there is a runner").max(site.now_ms + 1);
    }
    checks::check(&mut site, &runners);
    checks::check_recovery(&mut site, &runners);
    site.report
}

/// No fault outlasts `calm_at`.
fn draw_fault(site: &mut BackupSite, runners: &mut [ModelRunner], calm_at: u64) {
    let most_ms = [5_000, MINUTE_MS, HOUR_MS / 2][site.prng.below(3) as usize];
    let until_ms = calm_at.min(site.now_ms + site.prng.below(most_ms));
    let runner = &mut runners[site.prng.below(runners.len() as u64) as usize];
    match site.prng.below(14) {
        0 | 1 => runner.kill(until_ms),
        2 => runner.stop(site, until_ms),
        3 => runner.cut_off_until_ms = until_ms,
        4 => {
            let offset_ms = [MINUTE_MS, 3 * HOUR_MS, 30 * DAY_MS][site.prng.below(3) as usize];
            let sign = if site.prng.percent(60) { 1 } else { -1 };
            runner.wrong_clock =
                (sign * offset_ms.cast_signed(), until_ms.min(site.now_ms + MINUTE_MS));
        }
        5..=7 => site.cluster.compact(&mut site.prng),
        8 | 9 => site.cluster.restore(site.now_ms, &mut site.prng),
        10 => site.cluster.change_access(site.now_ms, &mut site.prng),
        11 => site.bucket.slow_until_ms = until_ms,
        12 => site.bucket.full_until_ms = until_ms,
        _ => site.bucket.failing_until_ms = until_ms,
    }
}
