//! The loop of `backup run`. It owns the daemon. The connection, each upload and each job have a
//! thread of their own, and report through one channel.

use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::scratch::Spool;
use super::{BackupStorage, ClusterAccess, random, telling, watch};
use crate::backup::daemon::{
    BackupDaemon, BackupHealth, ClusterOrder, ClusterReport, DaemonInput, DaemonOutput,
    DaemonSettings, DaemonTime,
};
use crate::backup::jobs::ArchiveWorker;
use crate::backup::shell::metrics_port::serve_metrics;
use crate::backup::{ArchiveError, Object};
use crate::client::{CallFailure, ClientError};
use crate::log;
use crate::runtime::clock::Clock;
use crate::runtime::process::signals;

const TICK_EVERY: Duration = Duration::from_millis(20);
/// Inputs that may wait. Then the watch waits too.
const INPUTS_MAX: usize = 64;

enum RunnerEvent {
    Input(DaemonInput),
    /// A report of the connection with this number.
    Cluster(u64, Result<ClusterReport, ClientError>),
}

/// What the threads share.
struct RunnerShared {
    storage: BackupStorage,
    cluster: ClusterAccess,
    writer: u32,
    spool: Spool,
    health: Mutex<BackupHealth>,
    events: SyncSender<RunnerEvent>,
}

/// Runs until a signal comes, or an error that the operator has to see to. No other thread may run
/// yet. `open` may start some.
///
/// # Errors
/// That error, or the archive lacks the last changes.
pub fn run<E: From<ClientError>>(
    settings: DaemonSettings,
    metrics_address: &str,
    open: impl FnOnce() -> Result<(BackupStorage, ClusterAccess), E>,
) -> Result<(), E> {
    let (events, inputs) = sync_channel(INPUTS_MAX);
    let signaled = events.clone();
    signals::on_stop(move || drop(signaled.send(RunnerEvent::Input(DaemonInput::Stop))))
        .map_err(|why| failed(format!("cannot wait for signals: {why}")))?;
    let ((storage, cluster), clock) = (open()?, Clock::new());
    let now = || DaemonTime { tick: clock.now(), unix_ms: Clock::unix_ms() };
    log!(Info, "keeping a backup", "archive" => storage.place.as_str());
    let mut daemon = BackupDaemon::new(now(), settings);
    let (spool, health) = (Spool::new(&storage.scratch).map_err(failed)?, daemon.health().clone());
    let (writer, health) = (daemon.writer(), Mutex::new(health));
    let shared = Arc::new(RunnerShared { storage, cluster, writer, spool, health, events });
    if !metrics_address.is_empty() {
        let shared = Arc::clone(&shared);
        let text = move || {
            let health = shared.health.lock().unwrap_or_else(PoisonError::into_inner).clone();
            telling::metrics(&health, shared.spool.bytes(), clock.now())
        };
        let refusal =
            |why| format!("cannot listen on {metrics_address}: {why}; check --listen-metrics");
        serve_metrics(metrics_address, text).map_err(refusal).map_err(failed)?;
    }
    let mut shell = RunnerShell { shared, connection: (0, None), loss: None, is_spool_full: false };
    let mut out = Vec::new();
    loop {
        let input = match std::mem::take(&mut shell.is_spool_full) {
            true => DaemonInput::SpoolFull,
            false => {
                inputs.recv_timeout(TICK_EVERY).map_or(DaemonInput::Tick, |it| shell.input_of(it))
            }
        };
        daemon.step(now(), input, &mut out);
        shell
            .shared
            .health
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_from(daemon.health());
        for output in out.drain(..) {
            if let DaemonOutput::Exit(outcome) = output {
                // A refusal of the cluster keeps its exit code.
                let error =
                    |why| shell.loss.take().filter(|it| it.text == why).unwrap_or(failed(why));
                return Ok(outcome.map_err(error)?);
            }
            shell.carry_out(output).map_err(failed)?;
        }
    }
}

fn failed(why: String) -> ClientError {
    ClientError::new(CallFailure::Other, why)
}

struct RunnerShell {
    shared: Arc<RunnerShared>,
    /// Its number, and where it takes orders.
    connection: (u64, Option<Sender<ClusterOrder>>),
    /// Why the last one has ended.
    loss: Option<ClientError>,
    is_spool_full: bool,
}

impl RunnerShell {
    fn input_of(&mut self, event: RunnerEvent) -> DaemonInput {
        match event {
            RunnerEvent::Input(input) => input,
            RunnerEvent::Cluster(number, _) if number != self.connection.0 => DaemonInput::Tick,
            RunnerEvent::Cluster(_, Ok(report)) => DaemonInput::Cluster(report),
            RunnerEvent::Cluster(_, Err(loss)) => {
                let (why, is_refusal) = (loss.text.clone(), !loss.failure.is_transient());
                self.loss = Some(loss);
                DaemonInput::Cluster(ClusterReport::Lost { why, is_refusal })
            }
        }
    }

    fn carry_out(&mut self, output: DaemonOutput) -> Result<(), String> {
        match output {
            DaemonOutput::Cluster(ClusterOrder::Connect) => return self.connect(),
            DaemonOutput::Cluster(ClusterOrder::Close) => {
                self.connection = (self.connection.0 + 1, None)
            }
            // A connection that has ended reports that.
            DaemonOutput::Cluster(order) => _ = self.connection.1.as_ref().map(|it| it.send(order)),
            DaemonOutput::Spool(segment, contents) => {
                let sealed = self.shared.with_worker(|worker| worker.seal(&segment, &contents));
                self.is_spool_full |=
                    !self.shared.spool.push(segment, sealed.map_err(|why| why.text)?);
            }
            DaemonOutput::Upload(segment) => {
                return self.spawn(move |it| {
                    RunnerEvent::Input(DaemonInput::Uploaded(segment, it.upload(&segment)))
                });
            }
            DaemonOutput::Start(work, job) => {
                return self.spawn(move |shared| {
                    RunnerEvent::Input(DaemonInput::Done(
                        work,
                        shared.with_worker(|it| it.run(job)),
                    ))
                });
            }
            DaemonOutput::Log(notice) => telling::log(notice),
            DaemonOutput::Exit(_) => unreachable!("it ends the loop"),
        }
        Ok(())
    }

    fn connect(&mut self) -> Result<(), String> {
        let ((orders, taken), number) = (channel(), self.connection.0);
        self.connection.1 = Some(orders);
        self.spawn(move |shared| {
            let report =
                |report| drop(shared.events.send(RunnerEvent::Cluster(number, Ok(report))));
            match watch::follow(&shared.cluster, &taken, &report) {
                Ok(()) => RunnerEvent::Input(DaemonInput::Tick),
                Err(why) => RunnerEvent::Cluster(number, Err(why)),
            }
        })
    }

    fn spawn(
        &self,
        work: impl FnOnce(&RunnerShared) -> RunnerEvent + Send + 'static,
    ) -> Result<(), String> {
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().spawn(move || drop(shared.events.send(work(&shared))));
        thread.map(drop).map_err(|why| format!("cannot start a thread: {why}"))
    }
}

impl RunnerShared {
    fn with_worker<R>(&self, work: impl FnOnce(&ArchiveWorker<'_>) -> R) -> R {
        work(&ArchiveWorker {
            reader: self.storage.reader(&|_| ()),
            writer: self.writer,
            snapshot: &|cluster| self.cluster.download(cluster, &self.storage.scratch),
            salt: &random,
            clock: &Clock::unix_ms,
        })
    }

    fn upload(&self, segment: &Object) -> Result<(), ArchiveError> {
        let sealed = self.spool.read(segment)?;
        self.storage.archive.put(&segment.to_string(), &mut &sealed[..], sealed.len() as u64)?;
        self.spool.remove(segment);
        Ok(())
    }
}
