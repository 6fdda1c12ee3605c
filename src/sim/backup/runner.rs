//! The model of a runner's process and its connection, around the real daemon and the real jobs.

use std::collections::BTreeMap;

use super::cluster::LEASES;
use super::{BackupSite, MARK_EVERY_MS, MINUTE_MS, START_MS};
use crate::backup::daemon::{
    BackupDaemon, BackupNotice, BackupWork, ClusterOrder, ClusterReport, DaemonInput, DaemonOutput,
    DaemonSettings, DaemonTime,
};
use crate::backup::jobs::{ArchiveJob, ArchiveWorker, MergePolicy};
use crate::backup::{Archive, ArchiveReader, Object, ScratchFile, Timeline};
use crate::base::Tick;

/// What a thread of the shell does, or has done.
enum ModelTask {
    Order(ClusterOrder),
    Upload(Object),
    Job(BackupWork, ArchiveJob),
    Report(DaemonInput),
}

/// A connection to one history of the cluster.
struct ModelConnection {
    history: usize,
    /// The next revision of its watch.
    next: Option<i64>,
}

struct RunnerProcess {
    daemon: BackupDaemon,
    /// Each with the time at which it happens.
    tasks: Vec<(u64, ModelTask)>,
    connection: Option<ModelConnection>,
    spool: BTreeMap<Object, Vec<u8>>,
    /// When something last happened that a timer may follow.
    busy_ms: u64,
}

pub(super) struct ModelRunner {
    process: Option<RunnerProcess>,
    start_at_ms: u64,
    merging: MergePolicy,
    pub(super) cut_off_until_ms: u64,
    /// By how much, and until when.
    pub(super) wrong_clock: (i64, u64),
    /// That of its last segment.
    pub(super) timeline: Option<Timeline>,
}

fn tick_of(now_ms: u64) -> Tick {
    Tick(0).plus_ms(now_ms - START_MS)
}

impl ModelRunner {
    pub(super) fn new(site: &mut BackupSite) -> ModelRunner {
        ModelRunner {
            process: None,
            start_at_ms: site.now_ms + site.prng.below(2) * MINUTE_MS,
            merging: if site.prng.percent(75) {
                MergePolicy::IfAllowed
            } else {
                MergePolicy::Never
            },
            cut_off_until_ms: 0,
            wrong_clock: (0, 0),
            timeline: None,
        }
    }

    pub(super) fn kill(&mut self, until_ms: u64) {
        (self.process, self.start_at_ms) = (None, until_ms);
    }

    pub(super) fn stop(&mut self, site: &mut BackupSite, until_ms: u64) {
        self.start_at_ms = until_ms;
        self.feed(site, DaemonInput::Stop);
    }

    /// Its metric, if it runs.
    pub(super) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        self.process.as_ref()?.daemon.health().lag_ms(tick_of(now_ms))
    }

    /// When it has something to do.
    pub(super) fn due_ms(&self, now_ms: u64) -> u64 {
        let Some(process) = &self.process else {
            return self.start_at_ms.min(now_ms + MARK_EVERY_MS);
        };
        let tick_ms = if now_ms < process.busy_ms + 1_000 { 300 } else { MARK_EVERY_MS / 3 + 1 };
        process.tasks.iter().map(|(at_ms, _)| *at_ms).fold(now_ms + tick_ms, u64::min)
    }

    fn wall_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(if now_ms < self.wrong_clock.1 {
            self.wrong_clock.0
        } else {
            0
        })
    }

    fn time(&self, now_ms: u64) -> DaemonTime {
        DaemonTime { tick: tick_of(now_ms), unix_ms: self.wall_ms(now_ms) }
    }

    pub(super) fn step(&mut self, site: &mut BackupSite) {
        if self.process.is_none() && site.now_ms >= self.start_at_ms {
            let settings = DaemonSettings {
                keep_ms: Some(site.keep_ms),
                base_every_ms: site.keep_ms / 4,
                merging: self.merging,
                accepts_new_cluster: false,
                mark_every_ms: MARK_EVERY_MS,
                audit_every_ms: site.keep_ms / 12,
                seed: site.prng.next_u64(),
            };
            let (daemon, busy_ms) =
                (BackupDaemon::new(self.time(site.now_ms), settings), site.now_ms);
            let (tasks, spool) = Default::default();
            self.process = Some(RunnerProcess { daemon, tasks, connection: None, spool, busy_ms });
        }
        self.watch(site);
        while let Some(process) = &mut self.process
            && let Some(at) = process.tasks.iter().position(|(at_ms, _)| *at_ms <= site.now_ms)
        {
            let (_, task) = process.tasks.remove(at);
            self.work_on(site, task);
        }
        self.feed(site, DaemonInput::Tick);
    }

    /// Delivers what the watch has.
    fn watch(&mut self, site: &mut BackupSite) {
        while let Some(connection) = self.process.as_mut().and_then(|it| it.connection.as_mut()) {
            let history = site.cluster.history();
            if connection.history + 1 < site.cluster.histories.len()
                || site.now_ms < self.cut_off_until_ms
            {
                let why = "the connection is lost".to_owned();
                return self.feed(
                    site,
                    DaemonInput::Cluster(ClusterReport::Lost { why, is_refusal: false }),
                );
            }
            let Some(next) = connection.next else { return };
            let report = match history.revisions.range(next..).next() {
                _ if next < history.compact => ClusterReport::Compacted(history.compact),
                Some((revision, changes)) => {
                    connection.next = Some(revision + 1);
                    if changes.events.is_empty() {
                        continue;
                    }
                    ClusterReport::Changes(changes.events.clone(), [LEASES[0]].into())
                }
                None => return,
            };
            self.feed(site, DaemonInput::Cluster(report));
        }
    }

    fn work_on(&mut self, site: &mut BackupSite, task: ModelTask) {
        let (wall_ms, is_cut_off) =
            (self.wall_ms(site.now_ms), site.now_ms < self.cut_off_until_ms);
        let process = self.process.as_mut().expect("it has tasks");
        let (history, revision) =
            (site.cluster.histories.len() - 1, site.cluster.history().newest());
        let input = match task {
            ModelTask::Report(input) => input,
            ModelTask::Order(order) => DaemonInput::Cluster(match order {
                ClusterOrder::Connect if is_cut_off => {
                    ClusterReport::Lost { why: "no route".to_owned(), is_refusal: false }
                }
                ClusterOrder::Connect => {
                    process.connection = Some(ModelConnection { history, next: None });
                    ClusterReport::Connected { cluster: 7, revision }
                }
                ClusterOrder::Watch(start) => {
                    process.connection.as_mut().expect("it has connected").next = Some(start);
                    ClusterReport::Alive
                }
                ClusterOrder::Read => ClusterReport::Newest(revision),
                ClusterOrder::Observe => ClusterReport::Observed(Ok(site.cluster.observe())),
                ClusterOrder::Close => unreachable!("it is done at once"),
            }),
            ModelTask::Upload(segment) => {
                site.bucket.now_ms = Some(site.now_ms);
                let sealed = &process.spool[&segment];
                let stored =
                    site.bucket.put(&segment.to_string(), &mut &sealed[..], sealed.len() as u64);
                if stored.is_ok() {
                    process.spool.remove(&segment);
                }
                DaemonInput::Uploaded(segment, stored)
            }
            ModelTask::Job(work, job) => {
                site.bucket.now_ms = Some(site.now_ms);
                if let ArchiveJob::TakeBase(head) = &job {
                    site.checker.see_history(head.timeline, history);
                }
                let promised =
                    matches!(job, ArchiveJob::Expire { .. }).then(|| super::checks::promised(site));
                let done =
                    with_worker(site, process.daemon.writer(), wall_ms, |worker| worker.run(job));
                promised.inspect(|promised| super::checks::check_retention(site, promised));
                // Much may happen before the daemon hears of it.
                let report = ModelTask::Report(DaemonInput::Done(work, done));
                return process.tasks.push((site.now_ms + site.prng.below(300), report));
            }
        };
        self.feed(site, input);
    }

    fn feed(&mut self, site: &mut BackupSite, input: DaemonInput) {
        let (now, mut out) = (self.time(site.now_ms), Vec::new());
        let Some(process) = &mut self.process else { return };
        let history = process.connection.as_ref().map(|it| it.history);
        process.daemon.step(now, input, &mut out);
        for output in out {
            let is_slow = site.now_ms < site.bucket.slow_until_ms;
            let stored_at_ms = site.now_ms + if is_slow { site.prng.below(MINUTE_MS) } else { 0 };
            match output {
                DaemonOutput::Cluster(ClusterOrder::Close) => {
                    process.tasks.retain(|(_, task)| !matches!(task, ModelTask::Order(_)));
                    // A long partition takes few steps.
                    (process.connection, process.busy_ms) =
                        (None, if site.now_ms < self.cut_off_until_ms { 0 } else { site.now_ms });
                }
                DaemonOutput::Cluster(order) => {
                    process.tasks.push((site.now_ms, ModelTask::Order(order)))
                }
                DaemonOutput::Spool(segment, contents) => {
                    let sealed = with_worker(site, 0, 0, |worker| worker.seal(&segment, &contents));
                    process.spool.insert(segment, sealed.expect("there is a salt"));
                    site.checker.see_segment(&segment, history, now.unix_ms != site.now_ms);
                    self.timeline = Some(segment.timeline);
                }
                DaemonOutput::Upload(segment) => {
                    process.tasks.push((stored_at_ms, ModelTask::Upload(segment)))
                }
                DaemonOutput::Start(work, job) => {
                    process.tasks.push((stored_at_ms, ModelTask::Job(work, job)))
                }
                DaemonOutput::Log(notice) => count(site, &notice, self.timeline),
                DaemonOutput::Exit(_) => {
                    self.start_at_ms = self.start_at_ms.max(site.now_ms + 5_000);
                    return self.process = None;
                }
            }
        }
    }
}

fn count(site: &mut BackupSite, notice: &BackupNotice, before: Option<Timeline>) {
    let report = &mut site.report;
    match notice {
        BackupNotice::Gap(..) => report.gaps += 1,
        BackupNotice::Continued(timeline, _) => {
            report.joins += usize::from(before.is_some_and(|it| it != *timeline))
        }
        BackupNotice::Expired(objects) => report.expired += objects,
        BackupNotice::Merged(segments) => report.merged += segments,
        BackupNotice::FailedVerification(why) => site.checker.failures.push(why.clone()),
        _ => {}
    }
}

impl BackupSite {
    pub(super) fn reader(&self) -> ArchiveReader<'_> {
        ArchiveReader {
            archive: &self.bucket,
            keys: &self.keys,
            scratch: &self.bucket,
            progress: &|_| (),
        }
    }
}

fn with_worker<R>(
    site: &BackupSite,
    writer: u32,
    wall_ms: u64,
    work: impl FnOnce(&ArchiveWorker<'_>) -> R,
) -> R {
    let snapshot = |_| {
        let file = site.cluster.snapshot();
        let bytes = file.len() as u64;
        Ok((Box::new(file) as Box<dyn ScratchFile>, bytes))
    };
    work(&ArchiveWorker {
        reader: site.reader(),
        writer,
        snapshot: &snapshot,
        salt: &|| Ok([0; 32]),
        clock: &|| wall_ms,
    })
}
