//! Follows the cluster over connections that come and go, and decides which timeline it continues.
//!
//! Each new connection first looks at the archive, since another runner may be further. A timeline
//! ends when the cluster does not repeat its last changes. The runner then tries the newest one of
//! the archive, and only then begins its own.

use std::collections::BTreeMap;

use super::uploads::StoredEnd;
use super::{BackupDaemon, BackupNotice, BackupWork, ClusterOrder, ClusterReport, DaemonOutput};
use crate::backup::jobs::ArchiveJob;
use crate::backup::run::STEADY_MS;
use crate::backup::segmenter::{Head, Segmenter};
use crate::backup::{Observation, TimeMark, Timeline};
use crate::base::Tick;
use crate::wire::mvccpb::Event;

const RECONNECT_MS: u64 = 250;
/// Time for which a connection waits for the archive, except at the start.
const LOCATE_MS: u64 = 2_000;
/// A member that takes longer for a read is left for another one.
const READ_MS: u64 = 3_000;
/// So is one whose watch is silent for so long while it has more.
const SILENCE_MS: u64 = 10_000;
/// Both times double with each watch that ends before it has caught up, so many times at most.
/// Otherwise a revision that takes longer than they do would never arrive.
const DOUBLINGS_MAX: u32 = 5;
/// Marks between two looks at access control and leases. In etcd each look is an entry of its log.
const MARKS_PER_OBSERVATION: u64 = 5;
/// Timelines of the archive that are tried after one has ended.
const TRIES_MAX: u32 = 3;

#[derive(Debug, Default)]
enum LinkPhase {
    #[default]
    Unstarted,
    /// The next connection is due then.
    Down(Tick),
    /// The spool has to drain first.
    Paused,
    /// The process ends. True if the watch has had all that is known.
    Ended(bool),
    Connecting,
    /// It waits for the archive until then.
    Locating {
        cluster: u64,
        newest: i64,
        until: Tick,
    },
    Watching(ClusterWatch),
}

#[derive(Debug)]
struct ClusterWatch {
    cluster: u64,
    newest: i64,
    heard_at: Tick,
    /// When the read under way was asked for, and the revision that the watch had then.
    read: Option<(Tick, i64)>,
    read_due: Tick,
    /// When the observation under way was asked for.
    observing: Option<Tick>,
    observation_due: Tick,
    /// When the last one that has ended was asked for.
    observed_at: Option<Tick>,
}

/// A timeline that the cluster does not continue.
#[derive(Debug)]
struct EndedTimeline {
    head: Head,
    why: String,
    /// The cluster has the same history, and only another ID.
    is_related: bool,
    tries: u32,
}

#[derive(Debug, Default)]
pub(super) struct Following {
    phase: LinkPhase,
    pub(super) segmenter: Option<Segmenter>,
    /// Whether a connection has confirmed the segmenter's head.
    is_adopted: bool,
    /// The ends of the archive. `None` before the first look.
    heads: Option<Vec<Head>>,
    /// Up to which revision the heads of each timeline are known not to continue.
    refuted: BTreeMap<Timeline, i64>,
    ended: Option<EndedTimeline>,
    /// The runner's own timeline, while it tries that of another one.
    parked: Option<Segmenter>,
    /// The compact revision, if the last watch began too early.
    compact: i64,
    doublings: u32,
    has_followed: bool,
    /// The newest revision that the cluster has named.
    newest: i64,
}

impl BackupDaemon {
    /// The end of the timeline that the cluster is known to continue.
    pub(super) fn head(&self) -> Option<Head> {
        self.following.segmenter.as_ref().filter(|_| self.following.is_adopted).map(Segmenter::head)
    }

    pub(super) fn on_cluster(&mut self, report: ClusterReport) {
        let now = self.now.tick;
        match (report, &mut self.following.phase) {
            (ClusterReport::Lost { why, is_refusal }, _) => {
                match is_refusal && !self.following.has_followed {
                    // A wrong certificate or password shows at the start.
                    true => self.exit(why),
                    false => self.lose(why),
                }
            }
            (ClusterReport::Connected { cluster, revision: newest }, LinkPhase::Connecting) => {
                self.following.phase =
                    LinkPhase::Locating { cluster, newest, until: now.plus_ms(LOCATE_MS) };
                self.locate();
            }
            (ClusterReport::Alive, LinkPhase::Watching(watch)) => {
                (watch.heard_at, self.following.has_followed) = (now, true);
            }
            (ClusterReport::Changes(events, leases), LinkPhase::Watching(watch)) => {
                watch.heard_at = now;
                let cluster = watch.cluster;
                self.on_changes(cluster, &events, leases);
            }
            (ClusterReport::Newest(revision), LinkPhase::Watching(_)) => self.on_newest(revision),
            (ClusterReport::Observed(seen), LinkPhase::Watching(watch)) => {
                watch.observed_at = watch.observing.take();
                let asked_at = watch.observed_at.expect("it was asked for");
                self.on_observed(asked_at, seen);
            }
            (ClusterReport::Compacted(compact), LinkPhase::Watching(_)) => {
                self.on_compacted(compact)
            }
            (ClusterReport::OutOfReach, LinkPhase::Watching(_)) => {
                self.refute(
                    "etcd writes faster than its backlog can be read without stopping it".into(),
                    false,
                );
            }
            (report, phase) => unreachable!("{report:?} comes in {phase:?}"),
        }
    }

    fn exit(&mut self, why: String) {
        self.disconnect(LinkPhase::Ended(false));
        self.out.push(DaemonOutput::Exit(Err(why)));
    }

    fn locate(&mut self) {
        if !std::mem::replace(&mut self.work(BackupWork::Locate).is_running, true) {
            let own = self.following.segmenter.as_ref().map(|it| it.head().timeline);
            let job = ArchiveJob::Locate(own, self.settings.merging);
            self.out.push(DaemonOutput::Start(BackupWork::Locate, job));
        }
    }

    pub(super) fn on_located(&mut self, heads: Result<Vec<Head>, String>) {
        match heads {
            Ok(heads) => self.following.heads = Some(heads),
            Err(why) if self.following.heads.is_none() => self.exit(why),
            Err(why) => self.fail(BackupWork::Locate, why),
        }
    }

    /// Whether the archive has never answered yet.
    pub(super) fn is_starting(&self) -> bool {
        self.following.heads.is_none()
    }

    /// Does what is due.
    pub(super) fn follow(&mut self) {
        let now = self.now.tick;
        match self.following.phase {
            LinkPhase::Unstarted => {
                self.locate();
                self.connect();
            }
            LinkPhase::Down(due) if now >= due => self.connect(),
            LinkPhase::Paused if self.uploads.is_empty() && self.stopped_at.is_none() => {
                self.following.phase = LinkPhase::Down(now.plus_ms(RECONNECT_MS));
            }
            LinkPhase::Locating { cluster, newest, until }
                if !self.is_starting()
                    && (now >= until || !self.is_running(BackupWork::Locate)) =>
            {
                self.begin_watch(cluster, newest);
            }
            LinkPhase::Watching(_) => self.tend_watch(),
            _ => {}
        }
    }

    fn connect(&mut self) {
        self.following.phase = LinkPhase::Connecting;
        self.out.push(DaemonOutput::Cluster(ClusterOrder::Connect));
    }

    fn begin_watch(&mut self, cluster: u64, newest: i64) {
        let now = self.now.tick;
        self.choose_head();
        let compact = std::mem::take(&mut self.following.compact);
        let start = if let Some(segmenter) = &mut self.following.segmenter {
            segmenter.resume(cluster, newest, compact)
        } else if self.begin_timeline(cluster, newest) {
            Ok(newest + 1)
        } else {
            return;
        };
        let start = match start {
            Ok(start) => start,
            Err(why) => return self.refute(why, false),
        };
        self.following.newest = newest;
        self.following.phase = LinkPhase::Watching(ClusterWatch {
            cluster,
            newest,
            heard_at: now,
            read: None,
            read_due: now,
            observing: None,
            observation_due: now,
            observed_at: None,
        });
        self.out.push(DaemonOutput::Cluster(ClusterOrder::Watch(start)));
        if self.following.segmenter.as_ref().is_some_and(Segmenter::is_confirmed) {
            self.adopt();
        }
    }

    /// Takes a head of the archive if that is further than the runner's own, or if it has none.
    fn choose_head(&mut self) {
        let Following { segmenter, heads, refuted, ended, .. } = &self.following;
        let mut heads =
            heads.iter().flatten().filter(|it| refuted.get(&it.timeline) < Some(&it.revision));
        let head = match segmenter.as_ref().map(Segmenter::head) {
            Some(own) => heads.find(|it| it.timeline == own.timeline && it.revision > own.revision),
            None => heads.next().filter(|_| ended.as_ref().is_none_or(|it| it.tries < TRIES_MAX)),
        };
        if let Some(head) = head.copied() {
            self.following.segmenter = Some(Segmenter::new(head, self.writer, self.now.tick));
            self.following.is_adopted = false;
        }
    }

    /// False if the operator has to allow that first.
    fn begin_timeline(&mut self, cluster: u64, revision: i64) -> bool {
        if let Some(EndedTimeline { head, why, is_related: false, .. }) = &self.following.ended
            && head.cluster != cluster
            && !self.settings.accepts_new_cluster
        {
            self.exit(format!(
                "the archive is that of cluster {:x}, and cluster {cluster:x} does not continue it \
                 ({why}): check --endpoints, name another --archive, or give --new-cluster",
                head.cluster
            ));
            return false;
        }
        let (timeline, mark) = (
            Timeline(self.prng.next_u64() as u32),
            TimeMark { revision, time_ms: self.now.unix_ms },
        );
        let (digest, recent, refill_from) = (None, None, None);
        let head = Head {
            timeline,
            cluster,
            revision,
            digest,
            recent,
            refill_from,
            changed_bytes: 0,
            mark,
        };
        self.following.segmenter = Some(Segmenter::new(head, self.writer, self.now.tick));
        self.log(BackupNotice::Began(timeline, revision));
        self.uploads.end = Some(StoredEnd { timeline, revision, mark: None });
        self.keeping.enter_timeline(true);
        true
    }

    /// The cluster continues the segmenter's timeline.
    fn adopt(&mut self) {
        let head = self.following.segmenter.as_ref().expect("there is a timeline").head();
        (self.following.is_adopted, self.following.parked) = (true, None);
        if let Some(ended) =
            self.following.ended.take().filter(|it| it.head.timeline != head.timeline)
        {
            self.health.gap_ms = self.now.unix_ms;
            self.log(BackupNotice::Gap(ended.head.timeline, ended.head.revision, ended.why));
        }
        if self.uploads.end.is_none_or(|end| end.timeline != head.timeline) {
            self.log(BackupNotice::Continued(head.timeline, head.revision));
            self.keeping.enter_timeline(false);
            self.work(BackupWork::Audit).due = self.now.tick;
            // A segment that is filled in again is closed at once, and so waits already.
            self.close_segment(true);
            let revision =
                self.uploads.unstored_from(head.timeline).map_or(head.revision, |it| it - 1);
            self.uploads.end = Some(StoredEnd { timeline: head.timeline, revision, mark: None });
        }
    }

    /// The cluster does not continue the segmenter's timeline.
    fn refute(&mut self, why: String, is_related: bool) {
        self.disconnect(LinkPhase::Down(self.now.tick));
        let following = &mut self.following;
        let head = following.segmenter.take().expect("there was a timeline").head();
        (following.segmenter, following.doublings) = (following.parked.take(), 0);
        following.is_adopted = following.segmenter.is_some();
        following.refuted.insert(head.timeline, head.revision);
        if !following.is_adopted {
            following
                .ended
                .get_or_insert(EndedTimeline { head, why, is_related, tries: 0 })
                .tries += 1;
        }
    }

    /// Tries the timeline of another runner, so that both come to write the same.
    pub(super) fn try_rival(&mut self, rival: Head) {
        let is_refuted = self.following.refuted.get(&rival.timeline) >= Some(&rival.revision);
        let is_same_cluster = self.head().is_some_and(|own| own.cluster == rival.cluster);
        if is_same_cluster && rival.digest.is_some() && !is_refuted && self.stopped_at.is_none() {
            self.disconnect(LinkPhase::Down(self.now.tick));
            let segmenter = Segmenter::new(rival, self.writer, self.now.tick);
            self.following.parked = self.following.segmenter.replace(segmenter);
            self.following.is_adopted = false;
        }
    }

    fn on_changes(&mut self, cluster: u64, events: &[Event], leases: BTreeMap<i64, i64>) {
        let segmenter = self.following.segmenter.as_mut().expect("a watch has a timeline");
        let was_confirmed = segmenter.is_confirmed();
        match segmenter.add(events, leases) {
            Err(why) => self.refute(why, false),
            Ok(()) if was_confirmed || !segmenter.is_confirmed() => {}
            Ok(()) if cluster == segmenter.head().cluster => self.adopt(),
            Ok(()) => {
                self.following.is_adopted = false;
                self.refute("the cluster has another ID".to_owned(), true);
            }
        }
    }

    fn on_compacted(&mut self, compact: i64) {
        let segmenter = self.following.segmenter.as_ref().expect("a watch has a timeline");
        if !segmenter.is_confirmed() && compact <= segmenter.head().revision {
            self.following.compact = compact;
            self.disconnect(LinkPhase::Down(self.now.tick));
        } else {
            self.refute(format!("the cluster has compacted at revision {compact}"), false);
        }
    }

    fn on_newest(&mut self, revision: i64) {
        let LinkPhase::Watching(watch) = &mut self.following.phase else { return };
        let (asked_at, reached) = watch.read.take().expect("it was asked for");
        if revision < reached {
            return self.lose("the revision has gone back".to_owned());
        }
        (watch.newest, self.following.newest) = (revision, revision);
        // Rounded up, so that no state is later than its time.
        let mark = TimeMark { revision, time_ms: self.now.unix_ms + 1 };
        self.following.segmenter.as_mut().expect("a watch has a timeline").mark(mark, asked_at);
    }

    fn on_observed(&mut self, asked_at: Tick, seen: Result<Observation, String>) {
        match seen {
            Err(why) => self.fail(BackupWork::Observe, why),
            Ok(_) if self.keeping.is_outdated(asked_at) => {}
            Ok(seen) => {
                self.succeed(BackupWork::Observe);
                self.keeping.access = Some(seen.access);
                self.following.segmenter.as_mut().expect("a watch has a timeline").observe(seen);
                if let LinkPhase::Watching(watch) = &mut self.following.phase
                    && self.stopped_at.is_some()
                {
                    watch.read_due = self.now.tick;
                }
            }
        }
    }

    /// Has the next mark and the next observation asked for at once.
    pub(super) fn ask_again(&mut self) {
        if let LinkPhase::Watching(watch) = &mut self.following.phase {
            (watch.read_due, watch.observation_due) = (self.now.tick, self.now.tick);
        }
    }

    fn tend_watch(&mut self) {
        let (now, every_ms) = (self.now.tick, self.settings.mark_every_ms);
        let Following {
            phase: LinkPhase::Watching(watch),
            segmenter: Some(segmenter),
            doublings,
            ..
        } = &mut self.following
        else {
            unreachable!("a watch has a timeline");
        };
        let (reached, is_confirmed) = (segmenter.head().revision, segmenter.is_confirmed());
        let is_over = |since: Tick, ms: u64| now > since.plus_ms(ms << *doublings);
        // The answer to a read waits for the events before it.
        if watch.read.is_some_and(|(asked_at, _)| is_over(asked_at.max(watch.heard_at), READ_MS)) {
            return self.lose("the member does not answer".to_owned());
        }
        let is_current = is_confirmed && watch.newest <= reached;
        if !is_current && is_over(watch.heard_at, SILENCE_MS) {
            return match is_confirmed || watch.newest > reached {
                true => self.lose("the watch has fallen silent".to_owned()),
                false => self.refute(format!("revision {reached} has no changes any more"), false),
            };
        }
        let is_well = is_current && watch.read.is_none() && segmenter.marked_at().is_some();
        if is_well {
            (watch.heard_at, *doublings) = (now, 0);
        }
        if watch.read.is_none() && now >= watch.read_due {
            (watch.read, watch.read_due) = (Some((now, reached)), now.plus_ms(every_ms));
            self.out.push(DaemonOutput::Cluster(ClusterOrder::Read));
        }
        if is_confirmed && watch.observing.is_none() && now >= watch.observation_due {
            watch.observation_due = now.plus_ms(MARKS_PER_OBSERVATION * every_ms);
            watch.observing = Some(now);
            self.out.push(DaemonOutput::Cluster(ClusterOrder::Observe));
        }
        if is_well {
            self.succeed(BackupWork::Watch);
        }
        self.close_segment(self.awaits_mark());
    }

    fn close_segment(&mut self, is_urgent: bool) {
        let Some(head) = self.head() else { return };
        let segmenter = self.following.segmenter.as_mut().expect("it has a head");
        let (before, unstored_from) =
            (segmenter.closed_mark(), self.uploads.unstored_from(head.timeline));
        let Some((segment, contents)) = segmenter.close(self.now.tick, is_urgent, unstored_from)
        else {
            return;
        };
        self.uploads.push(segment, segmenter.marked_at());
        self.out.push(DaemonOutput::Spool(segment, contents));
        if segment.mark.time_ms > before.time_ms + STEADY_MS
            && segment.mark.revision > before.revision
        {
            self.health.untimed_ms = self.now.unix_ms;
            self.log(BackupNotice::Untimed(before.revision, segment.mark.revision));
        }
    }

    fn lose(&mut self, why: String) {
        let is_behind = matches!(&self.following.phase, LinkPhase::Watching(_));
        self.following.doublings =
            DOUBLINGS_MAX.min(self.following.doublings + u32::from(is_behind));
        self.disconnect(LinkPhase::Down(self.now.tick.plus_ms(RECONNECT_MS)));
        self.fail(BackupWork::Watch, why);
    }

    pub(super) fn pause_watch(&mut self) {
        self.disconnect(LinkPhase::Paused);
    }

    fn disconnect(&mut self, next: LinkPhase) {
        self.close_segment(true);
        self.following.phase = next;
        self.out.push(DaemonOutput::Cluster(ClusterOrder::Close));
    }

    /// After a signal at `since`: ends the watch when it has all that the cluster had then. Returns
    /// whether it has all that is known, once it has ended.
    pub(super) fn end_watch(
        &mut self,
        since: Tick,
        has_waited: bool,
        is_overdue: bool,
    ) -> Option<bool> {
        let following = &self.following;
        let is_behind = self.head().is_some_and(|head| head.revision < following.newest);
        let marked_at = following.segmenter.as_ref().and_then(Segmenter::marked_at);
        let is_marked = marked_at >= Some(since);
        match &following.phase {
            LinkPhase::Ended(is_complete) => return Some(*is_complete),
            LinkPhase::Paused => return Some(false),
            LinkPhase::Watching(watch)
                if is_marked && watch.observed_at >= Some(since) && watch.read.is_none() => {}
            LinkPhase::Watching(_) if is_behind && !is_overdue => return None,
            _ if has_waited && is_marked => {}
            _ if has_waited => self.log(BackupNotice::StoppedUnsure),
            _ => return None,
        }
        self.disconnect(LinkPhase::Ended(is_marked || !is_behind));
        Some(is_marked || !is_behind)
    }
}
