//! The decisions of `backup run`, as `step(now, input, out)`.
//!
//! ```text
//! following   watch ──▶ segments ──▶ uploads ──▶ archive
//! keeping     snapshot ──▶ base ──▶ verification ──▶ retention;  audits;  merges
//! ```
//!
//! Invariants:
//! - A timeline continues only on a cluster that has repeated its last changes.
//! - A base is stored only after a mark that was asked for later than its download.
//! - The lag is that of a state which the archive was last seen to be able to restore.
//!
//! Tests: tests/sim/backup.rs.

mod following;
mod health;
mod keeping;
mod uploads;

use std::collections::BTreeMap;

pub use health::{BackupHealth, BackupNotice, BackupWork};

use super::jobs::{ArchiveJob, JobReport, MergePolicy};
use super::{ArchiveError, Object, Observation};
use crate::base::Tick;
use crate::base::prng::Prng;
use crate::wire::mvccpb::Event;
use following::Following;
use keeping::Keeping;
use uploads::Uploads;

/// After a signal: time for the cluster to name its newest revision, and for all to be stored.
const STOP_MS: (u64, u64) = (3_000, 20_000);

/// The two clocks. Only marks and names get the second.
#[derive(Clone, Copy, Debug)]
pub struct DaemonTime {
    pub tick: Tick,
    /// Milliseconds since 1970. It may jump.
    pub unix_ms: u64,
}

/// The flags.
#[derive(Clone, Copy, Debug)]
pub struct DaemonSettings {
    /// `None`: for ever.
    pub keep_ms: Option<u64>,
    pub base_every_ms: u64,
    pub merging: MergePolicy,
    /// Whether the archive may be that of another cluster.
    pub accepts_new_cluster: bool,
    /// Time between two marks.
    pub mark_every_ms: u64,
    /// The shortest time between two audits.
    pub audit_every_ms: u64,
    /// A random number.
    pub seed: u64,
}

/// What the connection to the cluster reports.
#[derive(Clone, Debug)]
pub enum ClusterReport {
    /// A linearizable read has returned this on a new connection.
    Connected { cluster: u64, revision: i64 },
    /// The events of one revision, and the TTLs of their leases.
    Changes(Vec<Event>, BTreeMap<i64, i64>),
    /// The watch is alive, though it may be pausing for the cluster's sake.
    Alive,
    /// The answer to `Read`.
    Newest(i64),
    /// The answer to `Observe`.
    Observed(Result<Observation, String>),
    /// The cluster has compacted at this revision, which the watch has not reached.
    Compacted(i64),
    /// An etcd writes faster than its backlog can be read without harm.
    OutOfReach,
    /// The connection is gone. A refusal would be the same next time.
    Lost { why: String, is_refusal: bool },
}

/// What the connection is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterOrder {
    Connect,
    /// Watch all keys from this revision on.
    Watch(i64),
    /// Make a linearizable read on the same connection.
    Read,
    /// Ask for access control and leases.
    Observe,
    /// End. No further report of this connection comes.
    Close,
}

/// What happens to the daemon.
#[derive(Clone, Debug)]
pub enum DaemonInput {
    /// Time has passed.
    Tick,
    /// A signal tells it to end.
    Stop,
    Cluster(ClusterReport),
    /// The last segment is held, but there is no room for more.
    SpoolFull,
    Uploaded(Object, Result<(), ArchiveError>),
    Done(BackupWork, Result<JobReport, ArchiveError>),
}

/// What the daemon has its shell do.
#[derive(Clone, Debug)]
pub enum DaemonOutput {
    Cluster(ClusterOrder),
    /// Seal these contents, and hold them until they are uploaded.
    Spool(Object, Vec<u8>),
    Upload(Object),
    Start(BackupWork, ArchiveJob),
    Log(BackupNotice),
    Exit(Result<(), String>),
}

/// One runner.
#[derive(Debug)]
pub struct BackupDaemon {
    settings: DaemonSettings,
    prng: Prng,
    writer: u32,
    now: DaemonTime,
    out: Vec<DaemonOutput>,
    following: Following,
    uploads: Uploads,
    keeping: Keeping,
    health: BackupHealth,
    /// When the signal came.
    stopped_at: Option<Tick>,
}

impl BackupDaemon {
    #[must_use]
    pub fn new(now: DaemonTime, settings: DaemonSettings) -> BackupDaemon {
        let mut prng = Prng::new(settings.seed);
        BackupDaemon {
            settings,
            writer: prng.next_u64() as u32,
            prng,
            now,
            out: Vec::new(),
            following: Following::default(),
            uploads: Uploads::new(now.tick),
            keeping: Keeping::default(),
            health: BackupHealth::new(settings.base_every_ms),
            stopped_at: None,
        }
    }

    /// The random number in the names of its objects.
    #[must_use]
    pub fn writer(&self) -> u32 {
        self.writer
    }

    #[must_use]
    pub fn health(&self) -> &BackupHealth {
        &self.health
    }

    /// Takes one input. None may follow `Exit`.
    pub fn step(&mut self, now: DaemonTime, input: DaemonInput, out: &mut Vec<DaemonOutput>) {
        self.see_clock(now);
        match input {
            DaemonInput::Tick => {}
            DaemonInput::Stop => {
                self.stopped_at.get_or_insert(now.tick);
                self.ask_again();
            }
            DaemonInput::Cluster(report) => self.on_cluster(report),
            DaemonInput::SpoolFull => self.pause_watch(),
            DaemonInput::Uploaded(segment, outcome) => self.on_uploaded(&segment, outcome),
            DaemonInput::Done(work, outcome) => self.on_done(work, outcome),
        }
        self.follow();
        self.upload();
        self.update_lag();
        match self.stopped_at {
            None => self.keep(),
            Some(since) => self.stop(since),
        }
        out.append(&mut self.out);
    }

    fn see_clock(&mut self, now: DaemonTime) {
        let expected_ms = self.now.unix_ms + now.tick.since(self.now.tick) / 1_000_000;
        if now.unix_ms.abs_diff(expected_ms) > super::run::STEADY_MS {
            self.health.clock_jumps += 1;
            self.log(BackupNotice::ClockJumped(
                now.unix_ms.cast_signed() - expected_ms.cast_signed(),
            ));
        }
        self.now = now;
    }

    fn stop(&mut self, since: Tick) {
        let is_over = |ms| self.now.tick >= since.plus_ms(ms);
        let (has_waited, is_overdue) = (is_over(STOP_MS.0), is_over(STOP_MS.1));
        let Some(is_complete) = self.end_watch(since, has_waited, is_overdue) else { return };
        if !self.uploads.is_empty() && !is_overdue {
            return;
        }
        let why = "the archive lacks the last changes: start again before the cluster compacts";
        let is_stored = is_complete && self.uploads.is_empty();
        self.out.push(DaemonOutput::Exit(if is_stored { Ok(()) } else { Err(why.to_owned()) }));
    }

    fn log(&mut self, notice: BackupNotice) {
        self.out.push(DaemonOutput::Log(notice));
    }
}
