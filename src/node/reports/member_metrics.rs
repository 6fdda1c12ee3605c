//! What the orderer's core counts, and what it reports of every batch that became visible.

use std::sync::{Mutex, PoisonError};

use crate::base::alarms::{AlarmCause, Alarms};
use crate::base::batch::Effects;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::metrics::{Counter, Gauge, Histogram};
use crate::base::reject::Reject;
use crate::base::{MemberId, Tick};
use crate::orderer::Prepared;
use crate::wire::call::Answer;

/// Counters of the orderer's core.
#[derive(Debug)]
pub struct MemberMetrics {
    /// Batches committed.
    pub batches: Counter,
    /// Log writes begun.
    pub log_writes: Counter,
    /// Entries that have waited for further writes.
    pub paced_entries: Counter,
    /// Time that the shards took to forget what a compaction left unneeded.
    pub compactions: Histogram<14>,
    /// Checkpoints that all shards have ended.
    pub checkpoints: Counter,
    /// The tick at which the last of them ended, 0 before the first.
    pub last_compaction: Gauge,
    /// Times that a member, this one or another, became the leader.
    pub leader_changes: Counter,
    /// 1 while this member leads.
    pub leads: Gauge,
    /// Heartbeats that this leader sent more than two ticks late.
    pub late_heartbeats: Counter,
    /// 1 while this member's disk is full.
    pub is_disk_full: Gauge,
    /// Times that this member gave up its lead because it made no progress.
    pub stalled_leads: Counter,
    /// Bytes of log that only other members need.
    pub held_log_bytes: Gauge,
    /// Bytes of the batches in the ring.
    pub ring_bytes: Gauge,
    /// Bytes of the entries that are in memory for other members.
    pub tail_bytes: Gauge,
    /// The number of the storage format.
    pub storage_format: Gauge,
    /// Entries that were read from the log's files for other members.
    pub entries_from_files: Counter,
    /// Learners that this leader has promoted.
    pub promotions: Counter,
    /// Promotions that it refused, by [`MemberMetrics::PROMOTION_REFUSALS`].
    pub refused_promotions: [Counter; 3],
    /// Times that this member has freed all compacted space, because it was near its quota.
    pub reclaims: Counter,
    /// Writes that wait at this leader for space to be freed.
    pub awaiting_space: Gauge,
    /// NOSPACE alarms that this leader has cleared by itself.
    pub cleared_alarms: Counter,
    /// 1 while a NOSPACE alarm is on that the cluster does not clear by itself.
    pub needs_disarm: Gauge,
    /// Members whose logs have forked from this member's.
    pub forked_members: Gauge,
    /// 1 while this member does not serve because a quorum has contradicted it.
    pub is_suspect: Gauge,
    /// Connected members that do not answer at their peer URLs.
    pub unverified_members: Gauge,
    /// 1 while this member takes part in audits, and has others to compare with.
    pub is_auditing: Gauge,
    /// The tick at which the last audit ended in which it agreed with a quorum; 0 before the first.
    pub last_audit: Gauge,
    /// Spans that it has compared with other members.
    pub audited_spans: Counter,
    /// 1 from a difference between any members until an audit without one.
    pub audit_differs: Gauge,
    /// The index of the log's last entry. This and the next four are as of the last tick.
    pub last_index: Gauge,
    /// The term of that entry.
    pub last_term: Gauge,
    /// The bits of the cluster's history ID.
    pub history: Gauge,
    /// 1 while this member has a whole store.
    pub has_store: Gauge,
    /// 1 while an audit or an alarm says that this member differs, and no quorum has decided.
    pub is_disputed: Gauge,
    alarms: Mutex<Vec<(MemberId, AlarmKind)>>,
}

impl Default for MemberMetrics {
    fn default() -> MemberMetrics {
        MemberMetrics {
            batches: Counter::default(),
            log_writes: Counter::default(),
            paced_entries: Counter::default(),
            compactions: Histogram::new(100_000_000),
            checkpoints: Counter::default(),
            last_compaction: Gauge::default(),
            leader_changes: Counter::default(),
            leads: Gauge::default(),
            late_heartbeats: Counter::default(),
            is_disk_full: Gauge::default(),
            stalled_leads: Counter::default(),
            held_log_bytes: Gauge::default(),
            ring_bytes: Gauge::default(),
            tail_bytes: Gauge::default(),
            storage_format: Gauge::default(),
            entries_from_files: Counter::default(),
            promotions: Counter::default(),
            refused_promotions: Default::default(),
            reclaims: Counter::default(),
            awaiting_space: Gauge::default(),
            cleared_alarms: Counter::default(),
            needs_disarm: Gauge::default(),
            forked_members: Gauge::default(),
            is_suspect: Gauge::default(),
            unverified_members: Gauge::default(),
            is_auditing: Gauge::default(),
            last_audit: Gauge::default(),
            audited_spans: Counter::default(),
            audit_differs: Gauge::default(),
            last_index: Gauge::default(),
            last_term: Gauge::default(),
            history: Gauge::default(),
            has_store: Gauge::default(),
            is_disputed: Gauge::default(),
            alarms: Mutex::default(),
        }
    }
}

impl MemberMetrics {
    /// Why promotions are refused, with the labels of etcd's metric.
    pub const PROMOTION_REFUSALS: [(Reject, &'static str); 3] = [
        (
            Reject::LearnerNotReady,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        (Reject::MemberNotFound, "membership: ID not found"),
        (Reject::MemberNotLearner, "membership: can only promote a learner member"),
    ];

    /// Counts a promotion, or its refusal.
    pub(in crate::node) fn count_promotion(&self, refusal: Option<Reject>) {
        let Some(refusal) = refusal else { return self.promotions.one() };
        if let Some(at) = Self::PROMOTION_REFUSALS.iter().position(|(known, _)| *known == refusal) {
            self.refused_promotions[at].one();
        }
    }

    /// Counters of a start at which these alarms are in force.
    pub(in crate::node) fn starting_with(alarms: &Alarms) -> MemberMetrics {
        let metrics = MemberMetrics::default();
        metrics.set_alarms(alarms);
        metrics
    }

    /// Alarms in force, by member.
    #[must_use]
    pub fn alarms(&self) -> Vec<(MemberId, AlarmKind)> {
        self.alarms.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notes which alarms are in force. They change rarely.
    pub(in crate::node) fn set_alarms(&self, alarms: &Alarms) {
        let mut known = self.alarms.lock().unwrap_or_else(PoisonError::into_inner);
        *known = alarms.iter().collect();
        let cause = alarms.worst(AlarmKind::NoSpace);
        self.needs_disarm.set(cause.is_some_and(|cause| cause != AlarmCause::Quota).into());
    }
}

/// A batch that became visible in a step: its operations by kind, and since when it is
/// committed. A step has no clock; the event loop that drives it knows how long that took.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    /// The tick of the step that published it.
    pub committed: Tick,
    /// How many of each of [`Applied::NAMES`].
    pub counts: [u32; 7],
}

impl Applied {
    /// The kinds of operations, by their names in etcd's metrics.
    pub const NAMES: [&'static str; 7] =
        ["Put", "DeleteRange", "Txn", "Compaction", "LeaseGrant", "LeaseRevoke", "Alarm"];

    /// Counts a batch. The leader counts a write of keys by its answer. A follower has no answers,
    /// and counts each revision by its first change. Everything else is counted by its effect.
    pub(in crate::node) fn of(
        committed: Tick,
        effects: &Effects,
        answers: Option<&[Prepared]>,
    ) -> Applied {
        let mut counts = [0; 7];
        for prepared in answers.unwrap_or_default() {
            match &prepared.reply {
                Ok(Answer::Put(_)) => counts[0] += 1,
                Ok(Answer::DeleteRange(_)) => counts[1] += 1,
                Ok(Answer::Txn(_)) => counts[2] += 1,
                _ => {}
            }
        }
        for placed in effects.outline() {
            match &placed.effect {
                Effect::Record(record) if answers.is_none() && record.sub.0 == 0 => {
                    counts[usize::from(record.is_tombstone())] += 1;
                }
                Effect::Record(_) | Effect::Access(_) | Effect::Member(_) | Effect::Upgrade(_) => {}
                Effect::Compact { .. } => counts[3] += 1,
                Effect::Grant { .. } => counts[4] += 1,
                Effect::Revoke { .. } => counts[5] += 1,
                Effect::Alarm { .. } => counts[6] += 1,
            }
        }
        Applied { committed, counts }
    }
}
