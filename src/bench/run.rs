//! One run: threads that send, and a coordinator that keeps the time, looks at processes and tells
//! how it goes.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use super::args::Common;
use super::cost::CostMeter;
use super::engine::Phase;
use super::engine::link::{BenchLink, LinkRoute};
use super::engine::shared::{PhaseBoard, WorkerReport};
use super::engine::worker::{RunLimits, Worker};
use super::recorder::{Collector, Recorder};
use super::result::{BenchRun, GeneratorCost};
use super::scenarios::BenchPlan;
use super::schedule::Share;
use super::{tokens, verdict};
use crate::base::Tick;
use crate::bench::client_poller::{ClientPoller, ServerAddress};
use crate::bench::procfs::{self, ProcSample};
use crate::client::endpoint::Endpoint;
use crate::client::scrape;
use crate::console::progress::ProgressLine;
use crate::runtime::clock::Clock;

/// After the last answer, for events that are still under way to watchers.
const LINGER_MS: u64 = 300;
/// Between the word to begin and the first operation, so that all threads begin together.
const LEAD_MS: u64 = 3;

/// The signal that has asked for the result so far, or 0.
pub static INTERRUPT: AtomicI32 = AtomicI32::new(0);

fn is_interrupted() -> bool {
    INTERRUPT.load(Ordering::Relaxed) != 0
}

/// Carries a plan out.
///
/// # Errors
/// A sentence, when there is no result.
pub fn run(
    plan: &BenchPlan,
    common: &Common,
    progress: &mut ProgressLine<'_>,
) -> Result<BenchRun, String> {
    let addresses = common.endpoints.iter().map(ServerAddress::resolve);
    let addresses = addresses.collect::<Result<Vec<ServerAddress>, String>>()?;
    let clock = Clock::new();
    let stage = PhaseBoard::default();
    stage.set_token(tokens::log_in(common)?);
    let (running, is_over) = mpsc::channel();
    let mut collector = Collector::new(&plan.series);
    let (tell, told) = mpsc::channel();
    let phases = plan.phases.as_slice();
    let started_unix_ms = Clock::unix_ms();
    std::thread::scope(|scope| {
        for worker in 0..common.threads {
            let share = Share { worker, workers: common.threads };
            let recorder: Recorder = collector.recorder();
            let (tell, stage) = (tell.clone(), &stage);
            let load = (plan.load)(share);
            let link = |route: &LinkRoute| BenchLink::along(route, &common.endpoints, &addresses);
            let links = (plan.routes)(common, share).iter().map(link).collect();
            let limits = RunLimits {
                slots: common.clients(share),
                timeout_ms: common.timeout_ms,
                seed: common.seed,
            };
            let tls = common.tls.clone();
            scope.spawn(move || {
                let said = tell.clone();
                let mut worker =
                    Worker::new((load, links), (phases, stage), (recorder, tell), (share, limits));
                if let Err(error) =
                    ClientPoller::new(clock, tls).and_then(|mut poller| poller.run(&mut worker))
                {
                    let _ = said
                        .send(WorkerReport::Fatal(format!("this machine cannot poll: {error}")));
                }
            });
        }
        drop(tell);
        if common.login.is_renewed() {
            let stage = &stage;
            scope.spawn(move || tokens::renew(common, stage, &is_over));
        }
        let mut coordinator = RunCoordinator::new((plan, common), clock, (&stage, told), collector);
        let result = coordinator.all_phases(progress);
        stage.leave();
        drop::<mpsc::Sender<()>>(running);
        progress.end();
        result.map(|()| BenchRun { started_unix_ms, ..coordinator.finish() })
    })
}

struct RunCoordinator<'c> {
    plan: &'c BenchPlan,
    common: &'c Common,
    clock: Clock,
    stage: &'c PhaseBoard,
    told: Receiver<WorkerReport>,
    collector: Collector,
    meters: Vec<CostMeter>,
    opens: Option<Tick>,
    warmup_ms: u64,
    closes: Option<Tick>,
    ticks: Tick,
    own: Option<ProcSample>,
    own_cpu_ns: u64,
    phase: &'static str,
    notes: Vec<String>,
}

impl<'c> RunCoordinator<'c> {
    fn new(
        (plan, common): (&'c BenchPlan, &'c Common),
        clock: Clock,
        (stage, told): (&'c PhaseBoard, Receiver<WorkerReport>),
        collector: Collector,
    ) -> RunCoordinator<'c> {
        let meters = common.endpoints.iter().enumerate().map(|(at, endpoint)| {
            let pid = common.pids.get(at).copied().or_else(|| local_listener(endpoint));
            CostMeter::new(&endpoint.to_string(), pid)
        });
        RunCoordinator {
            plan,
            common,
            clock,
            stage,
            told,
            collector,
            meters: meters.collect(),
            opens: None,
            warmup_ms: 0,
            closes: None,
            ticks: Tick(0),
            own: None,
            own_cpu_ns: 0,
            phase: "",
            notes: Vec::new(),
        }
    }

    fn all_phases(&mut self, progress: &mut ProgressLine<'_>) -> Result<(), String> {
        // Time begins when all threads are connected: thousands of connections take seconds.
        self.await_all(&WorkerReport::Connected, progress)?;
        let last = self.plan.phases.iter().rposition(|phase| phase.is_measured);
        for (number, phase) in self.plan.phases.iter().enumerate() {
            self.phase = phase.name;
            self.begin(phase, Some(number) == last);
            self.await_all(&WorkerReport::Finished, progress)?;
            let ends_early = is_interrupted();
            if ends_early {
                let now = self.clock.now();
                if self.opens.is_none_or(|opens| now <= opens) {
                    return Err("interrupted before the measurement began".to_owned());
                }
                self.closes.take_if(|closes| now < *closes);
            }
            if ends_early || Some(number) == last {
                self.close();
                self.linger(progress)?;
            }
            if ends_early {
                break;
            }
        }
        Ok(())
    }

    fn begin(&mut self, phase: &Phase, is_last: bool) {
        if phase.is_measured && self.opens.is_none() {
            for (meter, endpoint) in self.meters.iter_mut().zip(&self.common.endpoints) {
                if let Ok(text) = scrape::get(endpoint, "/metrics", self.common.tls.as_ref()) {
                    meter.metrics_before(&text);
                }
            }
        }
        let start = self.clock.now().plus_ms(LEAD_MS);
        if phase.is_measured && self.opens.is_none() {
            self.warmup_ms = if phase.is_timed { self.common.warmup_ms } else { 0 };
            let opens = start.plus_ms(self.warmup_ms);
            self.opens = Some(opens);
            self.collector.open(opens);
            self.ticks = opens;
        }
        let mut end = Tick(u64::MAX);
        if phase.is_timed {
            let warmup_ms = if self.opens >= Some(start) { self.warmup_ms } else { 0 };
            end = start.plus_ms(warmup_ms + self.common.duration_ms);
            if is_last {
                self.closes = Some(end);
                self.collector.close(end);
            }
        }
        self.stage.begin(start, end);
    }

    /// Until all threads have said so, or a signal comes.
    fn await_all(
        &mut self,
        what: &WorkerReport,
        progress: &mut ProgressLine<'_>,
    ) -> Result<(), String> {
        let mut left = self.common.threads;
        while left > 0 && !is_interrupted() {
            let now = self.clock.now();
            self.pass(now, progress);
            match self.told.recv_timeout(self.pause(now)) {
                Ok(said) if said == *what => left -= 1,
                Ok(said) => self.hear(said, progress)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err("the generator's threads are gone".to_owned());
                }
            }
        }
        Ok(())
    }

    fn hear(&mut self, said: WorkerReport, progress: &mut ProgressLine<'_>) -> Result<(), String> {
        match said {
            WorkerReport::Fatal(text) => return Err(text),
            WorkerReport::Note(text) => progress.note(&text),
            WorkerReport::Connected | WorkerReport::Finished => {}
        }
        Ok(())
    }

    fn linger(&mut self, progress: &mut ProgressLine<'_>) -> Result<(), String> {
        let until = self.clock.now().plus_ms(LINGER_MS);
        loop {
            let left = until.since(self.clock.now());
            if left == 0 {
                return Ok(());
            }
            if let Ok(said) = self.told.recv_timeout(Duration::from_nanos(left)) {
                self.hear(said, progress)?;
            }
        }
    }

    /// Until something has to be done.
    fn pause(&self, now: Tick) -> Duration {
        let tick = self.opens.map(|_| self.ticks.plus_ms(1_000));
        let ahead = |at: &Tick| *at > now;
        let opens = self.opens.filter(ahead);
        let closes = self.closes.filter(ahead);
        let next = [tick, opens, closes].into_iter().flatten().min();
        let ns = next.map_or(100_000_000, |next| next.since(now).min(100_000_000));
        Duration::from_nanos(ns.max(100_000))
    }

    /// Does what the time asks for.
    fn pass(&mut self, now: Tick, progress: &mut ProgressLine<'_>) {
        let Some(opens) = self.opens else {
            if let Some(own) = &self.plan.progress
                && now >= self.ticks.plus_ms(1_000)
            {
                self.ticks = now;
                progress.line(&format!("{}  | {}", self.phase, own()));
            }
            return;
        };
        if now < opens {
            return;
        }
        let is_closed = self.closes.is_some_and(|closes| now >= closes);
        if self.own.is_none() {
            self.sample(now);
        }
        if is_closed {
            self.close();
        }
        if now >= self.ticks.plus_ms(1_000) {
            self.ticks = now;
            self.collector.tick(now);
            if !is_closed {
                self.sample(now);
            }
            progress.line(&self.progress_line(now, opens));
        }
    }

    /// The window is over: the last look at all processes.
    fn close(&mut self) {
        let now = self.clock.now();
        if self.closes.is_none() {
            self.collector.close(now);
            self.closes = Some(now);
        }
        if self.own_cpu_ns == 0 {
            self.sample(now);
            let own = procfs::own().ok();
            let used = own.zip(self.own).map(|(own, before)| own.cpu_ns - before.cpu_ns);
            // At least 1, so that it is done once.
            self.own_cpu_ns = used.unwrap_or(0).max(1);
        }
    }

    fn sample(&mut self, now: Tick) {
        if self.own_cpu_ns > 0 {
            return;
        }
        if self.own.is_none() {
            self.own = procfs::own().ok();
        }
        for (meter, endpoint) in self.meters.iter_mut().zip(&self.common.endpoints) {
            let Some(pid) = meter.pid() else { continue };
            let sample = procfs::sample(pid).or_else(|gone| {
                // A server that was started again is another process.
                let pid = local_listener(endpoint).ok_or(gone)?;
                meter.follow(pid);
                procfs::sample(pid)
            });
            match sample {
                Ok(sample) => meter.sample(now, sample),
                Err(_) => meter.missed(),
            }
        }
    }

    fn progress_line(&self, now: Tick, opens: Tick) -> String {
        let second = now.since(opens) / 1_000_000_000;
        let mut line = format!("{second:>5} s  {}", self.phase);
        if let Some(own) = &self.plan.progress {
            return format!("{line}  | {}", own());
        }
        for (name, point) in self.collector.latest() {
            let seconds = point.length_ms.max(1) as f64 / 1_000.0;
            let rate = point.done as f64 / seconds;
            let ms = |ns: u64| ns as f64 / 1e6;
            let (p50, p99) = (ms(point.p50_ns), ms(point.p99_ns));
            line += &format!("  | {name} {rate:.0}/s p50 {p50:.3} ms p99 {p99:.3} ms");
            if point.errors > 0 {
                line += &format!(" errors {}", point.errors);
            }
        }
        line
    }

    fn finish(mut self) -> BenchRun {
        let now = self.clock.now();
        let (opens, closes) = (self.opens.unwrap_or(now), self.closes.unwrap_or(now));
        let window_ns = closes.since(opens).max(1) as f64;
        let share = window_ns / (window_ns + self.warmup_ms as f64 * 1e6);
        for (meter, endpoint) in self.meters.iter_mut().zip(&self.common.endpoints) {
            if let Ok(text) = scrape::get(endpoint, "/metrics", self.common.tls.as_ref()) {
                meter.metrics_after(&text, share);
            }
        }
        let (mut series, lag) = self.collector.finish(now);
        for series in &mut series {
            series.is_derived = self.plan.derived.contains(&series.name.as_str());
        }
        let generator = GeneratorCost {
            cpu_us: self.own_cpu_ns / 1_000,
            threads: u32::try_from(self.common.threads).unwrap_or(u32::MAX),
            lag,
        };
        let mut run = BenchRun {
            endpoints: self.common.endpoints.iter().map(Endpoint::to_string).collect(),
            warmup_seconds: self.warmup_ms as f64 / 1_000.0,
            measured_seconds: closes.since(opens) as f64 / 1e9,
            model: self.plan.model.clone(),
            is_interrupted: is_interrupted(),
            series,
            servers: self.meters.into_iter().map(CostMeter::finish).collect(),
            generator,
            notes: self.notes,
            ..BenchRun::default()
        };
        run.gone_at_ms = verdict::gone_at_ms(&run);
        run.figures = (self.plan.figures)(&run);
        (self.plan.judge)(&mut run);
        run.notes.extend(verdict::notes(&run));
        run
    }
}

/// The process at an endpoint of this machine.
fn local_listener(endpoint: &Endpoint) -> Option<u32> {
    procfs::listener(endpoint.local_port()?)
}
