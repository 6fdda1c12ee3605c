//! What the threads of a run note for each other, for the progress line and for the verdict.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::judgement::{EXCUSED_MS, JudgedKind, ResourceTally, RunFaults, judge};
use super::model::series;
use crate::base::Tick;
use crate::bench::engine::Io;
use crate::bench::result::{BenchRun, RunMark, Series};
use crate::bench::scenarios::resources::KubeResource;
use crate::console::units;
use crate::runtime::clock::Clock;

pub(super) struct ClusterJournal {
    objects: u64,
    filled: AtomicU64,
    lost_events: AtomicU64,
    /// The newest revision of any answer to a write.
    revision: AtomicI64,
    tallies: [Mutex<ResourceTally>; KubeResource::ALL.len()],
    marks: Mutex<Vec<RunMark>>,
    /// When the window opened, in milliseconds since 1970.
    opened_unix_ms: OnceLock<u64>,
    restart: OnceLock<PlannedRestart>,
    /// Caches that the restarted API server has yet to fill.
    cold_caches: AtomicU64,
    /// When a leader was first lost, since the window opened.
    killed_ns: OnceLock<u64>,
    is_election_awaited: AtomicBool,
}

struct PlannedRestart {
    at: Tick,
    /// The same since the window opened.
    at_ms: u64,
}

const RESTART: &str = "API server restarts";

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ClusterJournal {
    pub(super) fn new(objects: u64) -> ClusterJournal {
        ClusterJournal {
            objects,
            filled: AtomicU64::new(0),
            lost_events: AtomicU64::new(0),
            revision: AtomicI64::new(0),
            tallies: KubeResource::ALL.map(|resource| Mutex::new(ResourceTally::new(resource))),
            marks: Mutex::default(),
            opened_unix_ms: OnceLock::new(),
            restart: OnceLock::new(),
            cold_caches: AtomicU64::new(0),
            killed_ns: OnceLock::new(),
            is_election_awaited: AtomicBool::new(false),
        }
    }

    pub(super) fn add_filled(&self, objects: u64) {
        self.filled.fetch_add(objects, Relaxed);
    }

    pub(super) fn add_lost_events(&self, events: u64) {
        self.lost_events.fetch_add(events, Relaxed);
    }

    pub(super) fn saw_revision(&self, revision: i64) {
        self.revision.fetch_max(revision, Relaxed);
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision.load(Relaxed)
    }

    /// A wait that ends now, in nanoseconds since the window opened.
    pub(super) fn count(&self, resource: KubeResource, kind: JudgedKind, wait: Range<u64>) {
        self.opened_unix_ms.get_or_init(|| Clock::unix_ms().saturating_sub(wait.end / 1_000_000));
        lock(&self.tallies[resource as usize]).count(kind, wait, self.killed_ns.get().copied());
    }

    /// Notes something that began at `from` and ends now.
    pub(super) fn mark(&self, name: &str, from: Tick, io: &Io) {
        if let Some(at_ns) = io.measured_ns(from) {
            let (at_ms, length_ms) = (at_ns / 1_000_000, io.now().since(from) / 1_000_000);
            lock(&self.marks).push(RunMark { at_ms, length_ms, name: name.to_owned() });
        }
    }

    /// One more cache of the API server will be empty then.
    pub(super) fn expect_restart(&self, at: Tick, io: &Io) {
        let at_ms = io.measured_ns(at).unwrap_or(0) / 1_000_000;
        self.restart.get_or_init(|| PlannedRestart { at, at_ms });
        self.cold_caches.fetch_add(1, Relaxed);
    }

    /// Such a cache is up to date again.
    pub(super) fn cache_is_warm(&self, io: &Io) {
        if self.cold_caches.fetch_sub(1, Relaxed) == 1
            && let Some(restart) = self.restart.get()
        {
            self.mark(RESTART, restart.at, io);
        }
    }

    pub(super) fn is_restarting(&self, at: Tick) -> bool {
        self.restart.get().is_some_and(|restart| at >= restart.at)
            && self.cold_caches.load(Relaxed) > 0
    }

    /// The leader was last heard of then. Only the first such loss is excused.
    pub(super) fn leader_lost(&self, at_ns: u64) {
        if self.killed_ns.set(at_ns).is_ok() {
            self.is_election_awaited.store(true, Relaxed);
            let (at_ms, name) = (at_ns / 1_000_000, "leader killed".to_owned());
            lock(&self.marks).push(RunMark { at_ms, length_ms: EXCUSED_MS, name });
        }
    }

    pub(super) fn leader_elected(&self, io: &Io) {
        self.is_election_awaited.store(false, Relaxed);
        self.mark("new leader", io.now(), io);
    }

    /// How far the fill is, or what the writes did since the last call.
    pub(super) fn progress(&self) -> String {
        if self.opened_unix_ms.get().is_none() {
            let filled = self.filled.load(Relaxed);
            let percent = filled * 100 / self.objects;
            let [filled, all] = [filled, self.objects].map(units::count);
            return format!("{filled} of {all} objects, {percent} %");
        }
        let recent = self.tallies.each_ref().map(|tally| std::mem::take(&mut lock(tally).recent));
        let writes = units::count(recent.iter().map(|one| one.writes).sum());
        let longest_ns = recent.iter().map(|one| one.longest_ns).max().unwrap_or(0);
        format!("{writes} writes, longest wait {}", units::time(longest_ns as f64))
    }

    pub(super) fn judge(&self, run: &mut BenchRun) {
        let others =
            [series::GET, series::COUNT, series::COMPACT, series::WATCH_LAG, series::PERIODIC_LIST];
        let writes =
            run.series[..=series::EVENT.0].iter().chain([&run.series[series::WORKLOAD_UPDATE.0]]);
        let faults = RunFaults {
            lost_events: self.lost_events.load(Relaxed),
            failed_calls: others.iter().flat_map(|id| run.series[id.0].errors.values()).sum(),
            unsent_writes: writes.map(Series::unfinished).sum(),
            cold_caches: self.cold_caches.load(Relaxed),
            is_election_missing: self.is_election_awaited.load(Relaxed),
        };
        let tallies = self.tallies.each_ref().map(|tally| lock(tally).clone());
        // After an interrupt, calls and lists are still under way.
        let counted = RunFaults {
            lost_events: faults.lost_events,
            failed_calls: faults.failed_calls,
            ..RunFaults::default()
        };
        let mut objective = judge(&tallies, if run.is_interrupted { &counted } else { &faults });
        if run.gone_at_ms.is_some() {
            objective.conditions.iter_mut().for_each(|condition| condition.held = false);
        }
        objective.held &= run.gone_at_ms.is_none() && !run.is_interrupted;
        for stall in &mut objective.stalls {
            stall.unix_ms = self.opened_unix_ms.get().unwrap_or(&0) + stall.at_ms;
        }
        run.objective = Some(objective);
        run.marks.clone_from(&lock(&self.marks));
        if let Some(&PlannedRestart { at_ms, .. }) = self.restart.get()
            && faults.cold_caches > 0
            && let Some(length_ms) = ((run.measured_seconds * 1e3) as u64).checked_sub(at_ms)
        {
            run.marks.push(RunMark { at_ms, length_ms, name: RESTART.to_owned() });
        }
        run.marks.sort_by_key(|mark| mark.at_ms);
    }
}
