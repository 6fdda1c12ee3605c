//! Keeps the timeline restorable: takes and verifies bases, audits the names, deletes what has
//! expired, and merges old segments.

use std::collections::BTreeMap;

use super::{BackupDaemon, BackupNotice, BackupWork, DaemonOutput};
use crate::backup::contents::BaseHead;
use crate::backup::jobs::{
    ArchiveEnds, ArchiveJob, AuditOrder, AuditReport, BaseVerdict, ChainState, JobReport,
    SealedBase,
};
use crate::backup::segmenter::Head;
use crate::backup::{AccessState, ArchiveError, ArchiveFault, Object, TimeMark, Timeline};
use crate::base::Tick;

/// A base is due when the changes since the last one exceed twice its size, and this.
const CHANGED_BYTES_MIN: u64 = 1 << 30;
/// Readers look for segments from the hour before a base on. So a clock that goes back further than
/// this needs a new base.
const CLOCK_BACK_MS: u64 = 1_800_000;
/// Bases for changes of users and roles take at most this part of the time, and are so far apart.
const ACCESS_BASE_SHARE: u64 = 10;
const ACCESS_BASE_MS_MIN: u64 = 5_000;
/// Time after a base that cannot be read back.
const UNUSABLE_MS: u64 = 60_000;
/// Time between two audits, for each request that one takes.
const AUDIT_MS_PER_REQUEST: u64 = 5_000;
/// An audit reads the new segments, and so often all since the last base.
const READ_ALL_EVERY_MS: u64 = 3_600_000;
const MERGE_EVERY_MS: u64 = 600_000;
/// While the archive refuses writes, retention takes at most this part of the time.
const EXPIRY_SHARE: u64 = 20;
const EXPIRY_MS_MIN: u64 = 5_000;

/// The base from which the end of the timeline can be restored.
#[derive(Clone, Copy, Debug)]
struct CurrentBase {
    object: Object,
    head: BaseHead,
    /// When this process stored or found it.
    since: Tick,
    is_verified: bool,
}

#[derive(Debug, Default)]
pub(super) struct Keeping {
    base: Option<CurrentBase>,
    /// Whether the archive's bases of this timeline are known.
    is_audited: bool,
    /// Why a base is due, whatever the archive has.
    demand: Option<&'static str>,
    /// A base that waits for a later mark in the archive.
    taken: Option<SealedBase>,
    /// When the last download began and ended.
    download: (Tick, Tick),
    /// As it was last observed.
    pub(super) access: Option<AccessState>,
    /// The revision up to which audits have read, and when they begin again.
    read: (i64, Tick),
    others: BTreeMap<Timeline, TimeMark>,
    may_merge: bool,
    wants_expiry: bool,
    expiry_began: Tick,
    /// Failed writes cause no expiry before then.
    room_due: Tick,
}

impl Keeping {
    pub(super) fn enter_timeline(&mut self, is_new: bool) {
        (self.base, self.taken, self.demand, self.access) = (None, None, None, None);
        (self.is_audited, self.read) = (is_new, Default::default());
    }

    /// Whether an observation may be older than the last base.
    pub(super) fn is_outdated(&self, asked_at: Tick) -> bool {
        asked_at < self.download.1
    }
}

impl BackupDaemon {
    fn start(&mut self, work: BackupWork, job: ArchiveJob) {
        assert!(!self.is_running(work), "{work:?} runs twice");
        self.work(work).is_running = true;
        self.out.push(DaemonOutput::Start(work, job));
    }

    /// Starts what is due.
    pub(super) fn keep(&mut self) {
        let now = self.now.tick;
        if let Some(keep_ms) = self.settings.keep_ms
            && self.keeping.wants_expiry
            && self.is_due(BackupWork::Expire)
        {
            let unseen_ms = now.since(self.uploads.stored_at) / 1_000_000;
            (self.keeping.wants_expiry, self.keeping.expiry_began) = (false, now);
            self.start(BackupWork::Expire, ArchiveJob::Expire { keep_ms, unseen_ms });
        }
        let Some((head, stored)) = self.head().zip(self.uploads.end) else { return };
        if self.is_due(BackupWork::Audit) {
            let (base, others) =
                (self.keeping.base.map(|it| it.object), self.keeping.others.clone());
            if now >= self.keeping.read.1 {
                self.keeping.read = (0, now.plus_ms(READ_ALL_EVERY_MS));
            }
            let (timeline, read) = (head.timeline, self.keeping.read.0);
            let order = AuditOrder { timeline, stored: stored.revision, read, base, others };
            self.start(BackupWork::Audit, ArchiveJob::Audit(order));
        }
        // Each of these needs scratch space.
        if [BackupWork::Base, BackupWork::Verify, BackupWork::Merge]
            .iter()
            .any(|it| self.is_running(*it))
        {
            return;
        }
        let unverified = self.keeping.base.filter(|base| !base.is_verified);
        if let Some(taken) = self.keeping.taken.clone() {
            let end = (taken.object.mark.revision, self.keeping.download.1);
            let is_reached = stored.mark.is_some_and(|mark| mark.0 >= end.0 && mark.1 >= end.1);
            if is_reached && self.is_due(BackupWork::Base) {
                self.start(BackupWork::Base, ArchiveJob::StoreBase(taken));
            }
        } else if let Some(base) = unverified.filter(|_| self.is_due(BackupWork::Verify)) {
            self.start(BackupWork::Verify, ArchiveJob::Verify(base.object));
        } else if let Some(reason) =
            self.reason_for_base(&head).filter(|_| self.is_due(BackupWork::Base))
        {
            self.log(BackupNotice::TakingBase(reason));
            self.keeping.download.0 = now;
            self.start(BackupWork::Base, ArchiveJob::TakeBase(head));
        } else if self.keeping.may_merge
            && self.keeping.base.is_some()
            && self.is_due(BackupWork::Merge)
        {
            self.start(BackupWork::Merge, ArchiveJob::Merge);
        }
    }

    fn reason_for_base(&self, end: &Head) -> Option<&'static str> {
        let Keeping { base, is_audited, demand, download, .. } = &self.keeping;
        let Some(base) = base.filter(|_| demand.is_none()) else {
            return demand.or(is_audited.then_some("the timeline has none"));
        };
        let (now, time_ms) = (self.now, base.object.mark.time_ms);
        let held_ms = now.tick.since(base.since) / 1_000_000;
        let changed_bytes = end.changed_bytes.saturating_sub(base.head.changed_bytes);
        let rest_ms = ACCESS_BASE_SHARE * download.1.since(download.0) / 1_000_000;
        if now.unix_ms.saturating_sub(time_ms).max(held_ms) >= self.settings.base_every_ms {
            Some("the last one is old")
        } else if now.unix_ms + CLOCK_BACK_MS < time_ms {
            Some("the clock has gone back")
        } else if changed_bytes > CHANGED_BYTES_MIN.max(base.head.snapshot_bytes.saturating_mul(2))
        {
            Some("much has changed")
        } else if self.changed_access()?.is_enabled != base.head.is_auth_enabled {
            Some("access control was turned on or off")
        } else {
            (held_ms >= rest_ms.max(ACCESS_BASE_MS_MIN)).then_some("users or roles have changed")
        }
    }

    /// Users and roles, if the base has older ones.
    fn changed_access(&self) -> Option<AccessState> {
        let head = self.keeping.base?.head;
        let of_base =
            AccessState { is_enabled: head.is_auth_enabled, revision: head.auth_revision };
        self.keeping.access.filter(|seen| *seen != of_base && seen.revision >= of_base.revision)
    }

    /// Whether a base waits for a mark that the open segment has.
    pub(super) fn awaits_mark(&self) -> bool {
        let marked_at = self.following.segmenter.as_ref().and_then(|it| it.marked_at());
        let is_later = |at: Option<Tick>| at >= Some(self.keeping.download.1);
        let stored_at = self.uploads.end.and_then(|end| end.mark).map(|mark| mark.1);
        self.keeping.taken.is_some()
            && is_later(marked_at)
            && !is_later(stored_at)
            && self.uploads.is_empty()
    }

    pub(super) fn update_lag(&mut self) {
        let since = self.health.access_changed_at.unwrap_or(self.now.tick);
        self.health.access_changed_at = self.changed_access().map(|_| since);
        let Some(stored) = self.uploads.end.filter(|_| self.keeping.base.is_some()) else { return };
        // While nothing changes, a mark needs no segment.
        let idle = self.following.segmenter.as_ref().filter(|segmenter| {
            segmenter.head().timeline == stored.timeline
                && segmenter.is_closed()
                && self.uploads.is_empty()
        });
        if let Some(at) = idle.and_then(|it| it.marked_at()).or(stored.mark.map(|mark| mark.1)) {
            self.health.restorable = Some((at, 0));
        }
    }

    /// The archive may be full.
    pub(super) fn make_room(&mut self) {
        self.keeping.wants_expiry |=
            self.now.tick >= self.keeping.room_due && !self.is_running(BackupWork::Expire);
    }

    pub(super) fn on_done(&mut self, work: BackupWork, outcome: Result<JobReport, ArchiveError>) {
        assert!(std::mem::take(&mut self.work(work).is_running), "{work:?} was not begun");
        let (now, report) = match outcome {
            Ok(report) => (self.now.tick, report),
            Err(why) if work == BackupWork::Locate => return self.on_located(Err(why.text)),
            Err(why) => {
                self.keeping.wants_expiry |= work == BackupWork::Expire;
                if work != BackupWork::Audit && work != BackupWork::Expire {
                    self.make_room();
                }
                return self.fail(work, why.text);
            }
        };
        if !matches!(report, JobReport::Taken(_)) {
            self.succeed(work);
        }
        match report {
            JobReport::Located(ends) => self.on_ends(ends),
            JobReport::Audited(order, report) => self.on_audited(&order, *report),
            JobReport::Taken(base) => self.on_taken(base),
            JobReport::Stored(SealedBase { object, head, .. }) => {
                self.log(BackupNotice::StoredBase(object));
                if self.keeping.taken.take_if(|taken| taken.object == object).is_some() {
                    self.keeping.base =
                        Some(CurrentBase { object, head, since: now, is_verified: false });
                }
            }
            JobReport::Verified(base, verdict) => self.on_verified(&base, verdict),
            JobReport::Expired(objects) => {
                let took_ms = now.since(self.keeping.expiry_began) / 1_000_000;
                self.keeping.room_due = now.plus_ms(EXPIRY_MS_MIN.max(EXPIRY_SHARE * took_ms));
                self.out.extend(
                    (objects > 0).then_some(DaemonOutput::Log(BackupNotice::Expired(objects))),
                );
            }
            JobReport::Merged(report) => {
                self.work(work).due =
                    now.plus_ms(if report.segments > 0 { 0 } else { MERGE_EVERY_MS });
                self.out.extend(
                    (report.segments > 0)
                        .then_some(DaemonOutput::Log(BackupNotice::Merged(report.segments))),
                );
                if let Some(why) = report.damage {
                    self.health.failed_verifications += 1;
                    self.keeping.demand = Some("a segment is damaged");
                    self.log(BackupNotice::Damage(why));
                }
            }
        }
    }

    fn on_ends(&mut self, ends: ArchiveEnds) {
        if self.is_starting() {
            let age_ms = ends.restorable_ms.map_or(0, |it| self.now.unix_ms.saturating_sub(it));
            self.health.restorable = Some((self.now.tick, age_ms));
            (self.health.gap_ms, self.health.verified_ms) = (ends.gap_ms, ends.verified_ms);
        }
        self.keeping.may_merge |= ends.may_merge;
        self.on_located(Ok(ends.heads));
    }

    fn on_taken(&mut self, base: SealedBase) {
        let is_own = |it: &&mut crate::backup::segmenter::Segmenter| {
            it.head().timeline == base.object.timeline
        };
        self.keeping.download.1 = self.now.tick;
        let Some(segmenter) = self.following.segmenter.as_mut().filter(is_own) else { return };
        segmenter.learn(&base.object, base.head.digest);
        (self.keeping.taken, self.keeping.demand, self.keeping.access) = (Some(base), None, None);
        self.ask_again();
    }

    fn on_audited(&mut self, order: &AuditOrder, report: AuditReport) {
        let now = self.now.tick;
        let pause_ms = self.settings.audit_every_ms.max(AUDIT_MS_PER_REQUEST * report.requests);
        self.keeping.others = report.others;
        let believed =
            (self.head().map(|head| head.timeline), self.keeping.base.map(|it| it.object));
        if believed != (Some(order.timeline), order.base) {
            return;
        }
        self.work(BackupWork::Audit).due = now.plus_ms(pause_ms);
        self.keeping.wants_expiry |= !std::mem::replace(&mut self.keeping.is_audited, true);
        if matches!(report.chain, ChainState::AsBelieved | ChainState::From(..)) {
            self.keeping.read.0 = order.stored;
        }
        match (report.chain, order.base) {
            (ChainState::AsBelieved, _) | (ChainState::NoBase, None) => {}
            (ChainState::From(..), _)
                if self.keeping.demand.is_some() || self.keeping.taken.is_some() => {}
            (ChainState::From(object, head, is_verified), _) => {
                self.keeping.base = Some(CurrentBase { object, head, since: now, is_verified });
            }
            (ChainState::NoBase, Some(base)) => {
                (self.keeping.base, self.health.gap_ms) = (None, self.now.unix_ms);
                self.log(BackupNotice::LostBase(base));
            }
            (ChainState::Broken(why, restorable_ms), _) => {
                (self.keeping.base, self.health.gap_ms) = (None, self.now.unix_ms);
                self.health.restorable =
                    Some((now, self.now.unix_ms.saturating_sub(restorable_ms)));
                self.log(BackupNotice::Damage(why));
            }
        }
        report.rival.into_iter().for_each(|rival| self.try_rival(rival));
    }

    fn on_verified(&mut self, object: &Object, verdict: BaseVerdict) {
        let Some(base) = self.keeping.base.as_mut().filter(|it| it.object == *object) else {
            return;
        };
        base.is_verified = true;
        let failure = match verdict.clone() {
            BaseVerdict::Intact => None,
            BaseVerdict::IntactAfter(why) => Some(why.text),
            BaseVerdict::Differs(how) => Some(how),
            // The audit tells whether it is lost or has expired.
            BaseVerdict::Unusable(why) if why.fault == ArchiveFault::Missing => {
                return self.work(BackupWork::Audit).due = self.now.tick;
            }
            BaseVerdict::Unusable(why) => {
                (self.keeping.base, self.keeping.demand) = (None, Some("the last one is damaged"));
                self.work(BackupWork::Base).due = self.now.tick.plus_ms(UNUSABLE_MS);
                Some(why.text)
            }
        };
        if let Some(why) = failure {
            self.health.failed_verifications += 1;
            self.log(BackupNotice::FailedVerification(why));
        }
        if matches!(verdict, BaseVerdict::Intact | BaseVerdict::IntactAfter(_)) {
            (self.health.verified_ms, self.keeping.wants_expiry) = (self.now.unix_ms, true);
            self.log(BackupNotice::VerifiedBase(object.mark.revision));
        }
    }
}
