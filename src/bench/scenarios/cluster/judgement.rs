//! The objective: which waits count, and whether they were short enough.

use std::cmp::Reverse;
use std::ops::Range;

use super::model::series;
use crate::bench::latencies::Latencies;
use crate::bench::result::{ObjectiveCondition, ObjectiveResult, RunStall};
use crate::bench::scenarios::resources::KubeResource;

const MS: u64 = 1_000_000;
/// So much time after the leader's kill does not count.
pub(super) const EXCUSED_MS: u64 = 5_000;
const P99_LIMIT_NS: u64 = 100 * MS;
/// kube-apiserver's consistent reads time out after this.
const BEHIND_LIMIT_NS: u64 = 3_000 * MS;
/// A failure counts as a wait of at least this, so that quick refusals improve no percentile.
const FAILURE_NS: u64 = 10_000 * MS;
const STALLS_NAMED: usize = 8;

/// What a wait was for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JudgedKind {
    #[default]
    Write,
    FailedWrite,
    /// For the generator to send a write.
    Sending,
    WatchEvent,
    /// For a watch to reach the revision that the store had.
    WatchBehind,
}

/// The waits of one resource.
#[derive(Clone)]
pub(super) struct ResourceTally {
    resource: KubeResource,
    writes: Latencies,
    failed_writes: u64,
    events: Latencies,
    behind_ns: u64,
    seconds: Vec<WorstOfSecond>,
    pub(super) recent: RecentWaits,
}

/// For the progress line, which leaves nothing out.
#[derive(Clone, Default)]
pub(super) struct RecentWaits {
    pub(super) writes: u64,
    pub(super) longest_ns: u64,
}

/// The longest wait of a write or an event that was due in one second.
#[derive(Clone, Default)]
struct WorstOfSecond {
    kind: JudgedKind,
    due_ns: u64,
    length_ns: u64,
    unsent_ns: u64,
}

/// Ways in which a run was easier than it should have been.
#[derive(Default)]
pub(super) struct RunFaults {
    pub(super) unsent_writes: u64,
    pub(super) cold_caches: u64,
    pub(super) lost_events: u64,
    /// Gets, counts, lists and compactions that failed, and watches that were cancelled.
    pub(super) failed_calls: u64,
    /// Five seconds were left out, but no other leader followed.
    pub(super) is_election_missing: bool,
}

impl ResourceTally {
    pub(super) fn new(resource: KubeResource) -> ResourceTally {
        ResourceTally {
            resource,
            writes: Latencies::default(),
            failed_writes: 0,
            events: Latencies::default(),
            behind_ns: 0,
            seconds: Vec::new(),
            recent: RecentWaits::default(),
        }
    }

    /// Counts a wait. Its part within the time after the kill is left out, and so is a failure
    /// there.
    pub(super) fn count(&mut self, mut kind: JudgedKind, wait: Range<u64>, killed_ns: Option<u64>) {
        self.recent.writes += u64::from(kind == JudgedKind::Write);
        if kind != JudgedKind::WatchBehind {
            self.recent.longest_ns = self.recent.longest_ns.max(wait.end - wait.start);
        }
        let excused = killed_ns.map_or(0..0, |killed| killed..killed + EXCUSED_MS * MS);
        if excused.contains(&wait.end) {
            if excused.contains(&wait.start) {
                return;
            }
            if kind == JudgedKind::FailedWrite {
                kind = JudgedKind::Write;
            }
        }
        let excused_ns = wait.end.min(excused.end).saturating_sub(wait.start.max(excused.start));
        let length_ns = wait.end - wait.start - excused_ns;
        let second = (wait.start / MS / 1_000) as usize;
        if self.seconds.len() <= second {
            self.seconds.resize_with(second + 1, WorstOfSecond::default);
        }
        let worst = &mut self.seconds[second];
        match kind {
            JudgedKind::Write => self.writes.record(length_ns),
            JudgedKind::FailedWrite => {
                self.failed_writes += 1;
                self.writes.record(length_ns.max(FAILURE_NS));
            }
            JudgedKind::WatchEvent => self.events.record(length_ns),
            JudgedKind::Sending => worst.unsent_ns = worst.unsent_ns.max(length_ns),
            JudgedKind::WatchBehind => self.behind_ns = self.behind_ns.max(length_ns),
        }
        // A quiet watch may wait for the next progress request or two, which is no stall.
        let is_stall = match kind {
            JudgedKind::Sending => false,
            JudgedKind::WatchBehind => length_ns >= BEHIND_LIMIT_NS,
            _ => true,
        };
        if is_stall && length_ns > worst.length_ns {
            *worst = WorstOfSecond { kind, due_ns: wait.start, length_ns, ..*worst };
        }
    }

    fn stalls(&self) -> impl Iterator<Item = RunStall> {
        self.seconds.iter().filter(|worst| worst.length_ns > 0).map(|worst| {
            let what = match worst.kind {
                JudgedKind::Write | JudgedKind::Sending => "write",
                JudgedKind::FailedWrite => "write, failed",
                JudgedKind::WatchEvent => "watch event",
                JudgedKind::WatchBehind => "watch behind",
            };
            RunStall {
                at_ms: worst.due_ns / MS,
                length_ns: worst.length_ns,
                name: format!("{} {what}", self.resource.kind()),
                unsent_ns: worst.unsent_ns,
                ..RunStall::default()
            }
        })
    }
}

pub(super) fn judge(tallies: &[ResourceTally], faults: &RunFaults) -> ObjectiveResult {
    let (mut writes, mut events) = (Latencies::default(), Latencies::default());
    for tally in tallies {
        writes.merge(&tally.writes);
        events.merge(&tally.events);
    }
    let leases = tallies.iter().filter(|tally| tally.resource == KubeResource::Leases);
    let behind_ns = tallies.iter().map(|tally| tally.behind_ns).max().unwrap_or(0);
    let condition = |name: &str, value, limit_ns: Option<u64>| ObjectiveCondition {
        name: name.to_owned(),
        held: value < limit_ns.unwrap_or(1),
        value,
        limit_ns,
    };
    let mut conditions = vec![
        condition("failed lease renewals", leases.map(|tally| tally.failed_writes).sum(), None),
        condition("p99 of writes", writes.quantile_ns(0.99), Some(P99_LIMIT_NS)),
        condition("p99 of watch events", events.quantile_ns(0.99), Some(P99_LIMIT_NS)),
        condition("furthest a watch was behind", behind_ns, Some(BEHIND_LIMIT_NS)),
    ];
    let faults = [
        condition("writes that were never sent", faults.unsent_writes, None),
        condition("watch events that were lost", faults.lost_events, None),
        condition("failed reads, compactions and watches", faults.failed_calls, None),
        condition("caches not filled again after the restart", faults.cold_caches, None),
        condition("lost leaders without an election", faults.is_election_missing.into(), None),
        condition("runs without a watch event", events.is_empty().into(), None),
    ];
    conditions.extend(faults.into_iter().filter(|fault| !fault.held));
    ObjectiveResult {
        held: conditions.iter().all(|condition| condition.held),
        conditions,
        stalls: worst_stalls(tallies),
        series: series::DERIVED.iter().map(|name| (*name).to_owned()).collect(),
    }
}

/// Waits that overlap are one stall, for which the longest stands.
fn worst_stalls(tallies: &[ResourceTally]) -> Vec<RunStall> {
    let mut all: Vec<RunStall> = tallies.iter().flat_map(ResourceTally::stalls).collect();
    all.sort_by_key(|stall| Reverse(stall.length_ns));
    let is_before = |one: &RunStall, other: &RunStall| one.at_ms + one.length_ns / MS < other.at_ms;
    let mut worst: Vec<RunStall> = Vec::new();
    for stall in all {
        let is_apart = |named: &RunStall| is_before(named, &stall) || is_before(&stall, named);
        if worst.len() < STALLS_NAMED && worst.iter().all(is_apart) {
            worst.push(stall);
        }
    }
    worst
}

#[cfg(test)]
mod tests {
    use super::JudgedKind::{FailedWrite, Sending, WatchBehind, WatchEvent, Write};
    use super::*;

    /// The leader is killed at 20 s.
    fn count(tally: &mut ResourceTally, kind: JudgedKind, ms: Range<u64>) {
        tally.count(kind, ms.start * MS..ms.end * MS, Some(20_000 * MS));
    }

    /// A thousand quick writes and events, and this wait so many times.
    fn tally(
        resource: KubeResource,
        kind: JudgedKind,
        ms: Range<u64>,
        times: u64,
    ) -> ResourceTally {
        let mut tally = ResourceTally::new(resource);
        for at in 0..1_000 {
            count(&mut tally, Write, at..at + 1);
            count(&mut tally, WatchEvent, at..at + 2);
        }
        (0..times).for_each(|_| count(&mut tally, kind, ms.clone()));
        tally
    }

    fn missed(tally: ResourceTally) -> String {
        let result = judge(&[tally], &RunFaults::default());
        let missed: String =
            result.conditions.into_iter().filter(|one| !one.held).map(|one| one.name).collect();
        assert_eq!(result.held, missed.is_empty());
        missed
    }

    #[test]
    fn each_condition_has_its_limit() {
        let cases = [
            (Write, 0..99, 500, ""),
            (Write, 0..900, 9, ""),
            (Write, 0..100, 11, "p99 of writes"),
            (WatchEvent, 0..100, 11, "p99 of watch events"),
            (WatchBehind, 0..2_999, 500, ""),
            (WatchBehind, 0..3_000, 1, "furthest a watch was behind"),
            (FailedWrite, 0..1, 1, "failed lease renewals"),
        ];
        for (kind, ms, times, expect) in cases {
            assert_eq!(missed(tally(KubeResource::Leases, kind, ms, times)), expect, "{kind:?}");
        }
    }

    #[test]
    fn refused_writes_count_as_slow_ones() {
        assert_eq!(missed(tally(KubeResource::Pods, FailedWrite, 0..1, 1)), "");
        assert_eq!(missed(tally(KubeResource::Pods, FailedWrite, 0..1, 11)), "p99 of writes");
    }

    #[test]
    fn only_five_seconds_after_the_kill_are_left_out() {
        let cases = [
            (FailedWrite, 19_000..19_999, false),
            (FailedWrite, 19_990..24_990, true),
            (FailedWrite, 20_000..24_999, true),
            (FailedWrite, 20_000..30_000, false),
            (Write, 19_990..25_050, true),
            (Write, 24_000..25_100, false),
            (FailedWrite, 25_000..25_001, false),
            (Write, 19_800..21_000, false),
            (WatchBehind, 17_000..21_000, false),
            (WatchBehind, 19_000..24_000, true),
            (WatchBehind, 25_000..28_000, false),
        ];
        for (kind, ms, holds) in cases {
            let missed = missed(tally(KubeResource::Leases, kind, ms.clone(), 50));
            assert_eq!(missed.is_empty(), holds, "{kind:?} {ms:?}: {missed}");
        }
    }

    #[test]
    fn a_run_that_was_too_easy_does_not_hold() {
        let none = RunFaults::default;
        let quick = [tally(KubeResource::Leases, Write, 0..1, 0)];
        assert!(judge(&quick, &none()).held);
        assert!(!judge(&quick, &RunFaults { unsent_writes: 1, ..none() }).held);
        assert!(!judge(&quick, &RunFaults { lost_events: 1, ..none() }).held);
        assert!(!judge(&quick, &RunFaults { failed_calls: 1, ..none() }).held);
        assert!(!judge(&quick, &RunFaults { cold_caches: 1, ..none() }).held);
        assert!(!judge(&quick, &RunFaults { is_election_missing: true, ..none() }).held);
        assert!(!judge(&[ResourceTally::new(KubeResource::Leases)], &none()).held);
    }

    #[test]
    fn a_stall_is_named_once() {
        let mut pods = tally(KubeResource::Pods, Write, 4_900..5_300, 1);
        count(&mut pods, Sending, 4_900..4_907);
        count(&mut pods, Write, 5_000..5_300);
        count(&mut pods, WatchEvent, 9_000..9_150);
        count(&mut pods, Write, 21_000..23_000);
        let stalls = worst_stalls(&[pods, tally(KubeResource::Leases, Write, 4_950..5_300, 1)]);
        let found: Vec<_> = stalls
            .iter()
            .map(|one| (&*one.name, one.at_ms, one.length_ns / MS, one.unsent_ns / MS))
            .collect();
        assert_eq!(found[..2], [("Pod write", 4_900, 400, 7), ("Pod watch event", 9_000, 150, 0)]);
    }
}
