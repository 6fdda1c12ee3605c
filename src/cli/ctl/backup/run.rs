//! `backup run`: its threads, what they share, and its metrics.
//!
//! ```text
//! follower   watch ──▶ segments ──▶ spool ──▶ uploader ──▶ archive
//! keeper     snapshot ──▶ base ──▶ archive ──▶ verification ──▶ retention
//! ```

use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::bases::Keeper;
use super::follow::ClusterFollower;
use super::inspect::gaps_between;
use super::{ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, Storage, length_ms};
use crate::backup::{BaseHead, Catalog, Head, Object, TimeMark, Timeline};
use crate::base::Tick;
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::cli::flag::flag;
use crate::log;
use crate::runtime::archive::{Spool, serve_metrics};
use crate::runtime::clock::{Clock, pause};
use crate::runtime::process::signals;

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "backup run",
    words: "",
    about: "Follows a cluster, and keeps each of its changes in the archive. Name all members in \
            --endpoints. With access control on, it needs root.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        flag(
            "keep",
            "7d",
            "time for which every moment can be restored; forever: nothing is deleted",
        ),
        flag("base-every", "6h", "longest time between two snapshots"),
        flag("listen-metrics", "", "address for /metrics, such as 127.0.0.1:2382"),
        flag("new-cluster", "false", "go on although the archive is that of another cluster"),
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run,
};

/// Time after a failure.
pub(super) const RETRY: Duration = Duration::from_millis(250);
/// Time between two lines about the same trouble.
const WARN_EVERY_MS: u64 = 30_000;
/// Time for the spool to drain after a signal.
const STOP_MS: u64 = 5_000;

/// What the threads share.
pub(super) struct Runner {
    pub(super) args: CtlArgs,
    pub(super) storage: Storage,
    pub(super) spool: Spool,
    /// A random number in the names of this process's objects.
    pub(super) writer: u32,
    pub(super) clock: Clock,
    state: Mutex<RunState>,
}

#[derive(Debug, Default)]
pub(super) struct RunState {
    /// The end of what the follower has taken, once the cluster has confirmed it.
    pub(super) head: Option<Head>,
    /// The newest mark in the archive.
    pub(super) archived: Option<(Timeline, TimeMark)>,
    /// The newest base from which the end of its timeline can be restored.
    pub(super) base: Option<(Object, BaseHead)>,
    /// The keeper waits for the next mark in the archive.
    pub(super) is_awaited: bool,
    /// The time of the newest state that can be restored.
    restorable_ms: u64,
    pub(super) gap_ms: u64,
    pub(super) verified_ms: u64,
    pub(super) failed_verifications: u64,
}

impl RunState {
    /// A mark is in the archive, or has no change after the last one there.
    pub(super) fn on_archived(&mut self, timeline: Timeline, mark: TimeMark) {
        if self.base.is_some_and(|(base, _)| base.timeline == timeline) {
            self.restorable_ms = mark.time_ms;
        }
    }
}

/// Logs a trouble that lasts, but not each time.
#[derive(Default)]
pub(super) struct LastingTrouble(Option<Tick>);

impl LastingTrouble {
    pub(super) fn warn(&mut self, now: Tick, what: &str, why: &str) {
        if self.0.is_none_or(|due| now >= due) {
            self.0 = Some(now.plus_ms(WARN_EVERY_MS));
            log!(Warn, what, "error" => why);
        }
    }

    pub(super) fn end(&mut self, what: &str) {
        if self.0.take().is_some() {
            log!(Info, what);
        }
    }
}

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup run accepts no arguments")?;
    let args = ctl.args.clone();
    let keep_ms = (args.text("keep") != "forever").then(|| length_ms(&args, "keep")).transpose()?;
    let base_every_ms = length_ms(&args, "base-every")?;
    if base_every_ms < 1_000 {
        return Err(CtlError::new(BAD_ARGS, "--base-every has to be at least 1s"));
    }
    let (stop, stopped) = std::sync::mpsc::channel();
    let signaled = stop.clone();
    signals::on_stop(move || drop(signaled.send(Ok(()))))
        .map_err(|why| format!("cannot wait for signals: {why}"))?;
    let storage = Storage::open(&args, true)?;
    let spool = Spool::new(&storage.scratch)?;
    let catalog = Catalog::read_recent(&*storage.archive, None)?;
    let head = catalog.newest().map(|last| storage.replayer(&|_| ()).head(last)).transpose();
    let head = head.map_err(|why| {
        format!("cannot go on after {why}; if it is damaged, move it out of the archive")
    })?;
    let spans = catalog.spans();
    let state = RunState {
        restorable_ms: spans
            .iter()
            .map(|span| span.to.time_ms)
            .max()
            .unwrap_or_else(Clock::unix_ms),
        gap_ms: gaps_between(&spans).last().map_or(0, |(_, end_ms)| *end_ms),
        verified_ms: spans.iter().filter_map(|span| span.verified_ms).max().unwrap_or(0),
        ..RunState::default()
    };
    let (writer, clock, state) = (signals::random_seed() as u32, Clock::new(), Mutex::new(state));
    let runner = Arc::new(Runner { args, storage, spool, writer, clock, state });
    let mut keeper = Keeper::new(Arc::clone(&runner), (keep_ms, base_every_ms));
    keeper.resume(&catalog, head);
    drop(catalog);
    if let Some(address) = Some(runner.args.text("listen-metrics")).filter(|it| !it.is_empty()) {
        let runner = Arc::clone(&runner);
        serve_metrics(address, move || runner.metrics())?;
    }
    let (follower, uploader) =
        (ClusterFollower::new(Arc::clone(&runner), head), Arc::clone(&runner));
    spawn("uploader", move || uploader.upload())?;
    spawn("keeper", move || keeper.run())?;
    spawn("follower", move || drop(stop.send(Err(follower.run()))))?;
    let end = stopped.recv().unwrap_or(Ok(()));
    let deadline = clock.now().plus_ms(STOP_MS);
    while runner.spool.bytes() > 0 && clock.now() < deadline {
        pause(Duration::from_millis(20));
    }
    if runner.spool.bytes() > 0 {
        log!(Warn, "the archive lacks the last changes; start again before the cluster compacts");
    }
    end
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(work);
    thread.map(drop).map_err(|why| format!("cannot start a thread: {why}"))
}

impl Runner {
    pub(super) fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the segments in their order, so that a crash leaves no hole.
    fn upload(&self) {
        let mut trouble = LastingTrouble::default();
        loop {
            let stored =
                self.spool.first().map_err(|why| why.to_string()).and_then(|(object, sealed)| {
                    self.storage.archive.put(
                        &object.to_string(),
                        &mut &sealed[..],
                        object.bytes,
                    )?;
                    Ok(object)
                });
            match stored {
                Ok(object) => {
                    self.spool.pop();
                    let mut state = self.state();
                    state.archived = Some((object.timeline, object.mark));
                    state.on_archived(object.timeline, object.mark);
                    trouble.end("the archive takes segments again");
                }
                Err(why) => {
                    trouble.warn(
                        self.clock.now(),
                        "cannot store a segment; changes wait in the spool",
                        &why,
                    );
                    pause(RETRY);
                }
            }
        }
    }

    fn metrics(&self) -> String {
        let spooled = self.spool.bytes() as f64;
        let (state, seconds) = (self.state(), |ms: u64| ms as f64 / 1e3);
        let lag = seconds(Clock::unix_ms().saturating_sub(state.restorable_ms));
        let revision = state.archived.map_or(0, |(_, mark)| mark.revision) as f64;
        let mut text = String::new();
        for (name, value, help) in [
            ("lag_seconds", lag, "Age of the newest state that can be restored."),
            ("revision", revision, "A revision that this process has lately stored."),
            ("spool_bytes", spooled, "Bytes of segments that wait for the archive."),
            (
                "last_gap_timestamp_seconds",
                seconds(state.gap_ms),
                "When the last gap has ended; 0: there is none.",
            ),
            (
                "last_verification_timestamp_seconds",
                seconds(state.verified_ms),
                "When a base was last verified.",
            ),
            (
                "failed_verifications_total",
                state.failed_verifications as f64,
                "Bases that have failed that.",
            ),
        ] {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let name = format!("ringbolt_backup_{name}");
            // Memory takes every byte.
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
        }
        text
    }
}
