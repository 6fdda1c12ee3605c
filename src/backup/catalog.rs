//! What the names in an archive say: which states it can restore, and where it has holes.

use std::collections::BTreeMap;

use super::listing::HourRange;
use super::name::{Object, ObjectKind, TimeMark, Timeline};
use super::run::{STEADY_MS, SegmentRun};

/// A time that is further ahead of the reader's clock comes from a wrong clock.
pub(super) const SKEW_MS: u64 = 60_000;

/// The objects of one timeline. Bases and runs are in the order of their revisions.
#[derive(Debug, Default)]
pub(super) struct TimelineObjects {
    pub(super) bases: Vec<Object>,
    /// The objects without contents.
    pub(super) labels: Vec<Object>,
    pub(super) runs: Vec<SegmentRun>,
    /// Empty if the outline had all segments.
    pub(super) hours: Vec<HourRange>,
}

/// Revisions of one timeline that can all be restored, as far as names tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The timeline.
    pub timeline: Timeline,
    /// Its first base.
    pub from: TimeMark,
    /// Its last revision, and the newest time.
    pub to: TimeMark,
    /// Bytes of its objects.
    pub bytes: u64,
    /// When one of its bases was last verified.
    pub verified_ms: Option<u64>,
}

/// Revisions that a timeline lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionHole {
    /// The object after which they are missing.
    pub before: Object,
    /// The next one that is there.
    pub after: Option<Object>,
}

impl std::fmt::Display for RevisionHole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (before, first) = (self.before, self.before.revisions().1 + 1);
        write!(f, "the segment from revision {first} on is missing, after {before}")?;
        self.after.map_or(Ok(()), |after| write!(f, " and before {after}"))
    }
}

/// The list of an archive.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(super) timelines: BTreeMap<Timeline, TimelineObjects>,
    /// When it was listed.
    pub(super) now_ms: u64,
    /// About how many requests that took.
    pub(super) requests: u64,
    /// Whether merged segments may replace their originals.
    pub may_merge: bool,
    /// How many names are not ours, and the first of them.
    pub foreign: Option<(usize, String)>,
}

impl Catalog {
    /// The timelines, the newest first.
    pub(super) fn by_age(&self) -> Vec<(Timeline, &TimelineObjects)> {
        let mut all: Vec<_> = self.timelines.iter().map(|(id, objects)| (*id, objects)).collect();
        all.retain(|(_, objects)| objects.last().is_some());
        all.sort_by_key(|(_, objects)| {
            std::cmp::Reverse(objects.claim_ms().max(newest_ms(objects.states(), self.now_ms)))
        });
        all
    }

    /// The bases of a timeline, the oldest first.
    #[must_use]
    pub fn bases(&self, timeline: Timeline) -> &[Object] {
        self.timelines.get(&timeline).map_or(&[], |objects| &objects.bases)
    }

    /// The newest timeline, if it has no base yet.
    #[must_use]
    pub fn unbased(&self) -> Option<Timeline> {
        self.by_age().first().filter(|(_, objects)| objects.bases.is_empty()).map(|(id, _)| *id)
    }

    /// The highest revision of any timeline, and the newest time.
    #[must_use]
    pub fn end(&self) -> TimeMark {
        let states = || self.timelines.values().flat_map(TimelineObjects::states);
        let revision = states().map(|run| run.last()).max().unwrap_or(0);
        TimeMark { revision, time_ms: newest_ms(states(), self.now_ms) }
    }

    /// The number of the objects that are listed, and their bytes.
    #[must_use]
    pub fn size(&self) -> (u64, u64) {
        let labels = self.timelines.values().flat_map(|it| &it.labels).map(SegmentRun::of);
        let all = self.timelines.values().flat_map(TimelineObjects::states).chain(labels);
        all.fold((0, 0), |sum, run| (sum.0 + run.objects, run.bytes.saturating_add(sum.1)))
    }

    /// The time before which segments were not listed, if there are any such.
    #[must_use]
    pub fn unlisted_before_ms(&self) -> Option<u64> {
        self.timelines.values().filter_map(|it| Some(it.listed_from()?.time_ms)).max()
    }

    /// What can be restored, the oldest first. Segments that were not listed count as complete.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        self.by_age().iter().rev().flat_map(|(_, objects)| objects.spans(self.now_ms)).collect()
    }

    /// Each place where a timeline lacks objects.
    #[must_use]
    pub fn holes(&self) -> Vec<RevisionHole> {
        self.timelines.values().flat_map(TimelineObjects::holes).collect()
    }

    /// From when to when no state can be restored.
    #[must_use]
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let (mut spans, mut gaps, mut reached_ms) = (self.spans(), Vec::new(), None);
        spans.sort_by_key(|span| span.from.time_ms);
        for Span { from, to, .. } in spans {
            gaps.extend(reached_ms.map(|since| (since, from.time_ms)).filter(|it| it.0 < it.1));
            reached_ms = reached_ms.max(Some(to.time_ms));
        }
        gaps
    }

    /// The marks between which the revisions of a span have no known time.
    #[must_use]
    pub fn untimed(&self, span: &Span) -> Vec<[TimeMark; 2]> {
        let objects = &self.timelines[&span.timeline];
        let from = objects.listed_from().map_or(span.from, |listed| listed.max(span.from));
        let mut runs: Vec<_> = objects.states().collect();
        runs.retain(|run| run.to() >= from && run.from().revision <= span.to.revision);
        runs.sort_by_key(|run| run.from().time_ms);
        let (mut stretches, mut reached) = (Vec::new(), from);
        for run in runs {
            let next = run.from();
            if next.time_ms > reached.time_ms + STEADY_MS && next.revision > reached.revision {
                stretches.push([reached, next]);
            }
            reached = std::cmp::max_by_key(reached, run.to(), |mark| mark.time_ms);
        }
        stretches
    }
}

/// The last time of some runs. One in the future counts only if there is no other.
pub(super) fn newest_ms(runs: impl Iterator<Item = SegmentRun>, now_ms: u64) -> u64 {
    let times = runs.map(|run| run.to().time_ms);
    times.max_by_key(|time_ms| (*time_ms <= now_ms + SKEW_MS, *time_ms)).unwrap_or(0)
}

impl TimelineObjects {
    /// The bases, and then the runs.
    pub(super) fn states(&self) -> impl Iterator<Item = SegmentRun> {
        self.bases.iter().map(SegmentRun::of).chain(self.runs.iter().copied())
    }

    /// What has the highest revision. A segment knows more of that than a base.
    pub(super) fn last(&self) -> Option<SegmentRun> {
        self.states().max_by_key(|run| (run.last(), !run.is_base(), run.to().time_ms))
    }

    /// The latest time in its names, right or wrong.
    pub(super) fn latest_ms(&self) -> u64 {
        self.states().map(|run| run.to().time_ms).max().unwrap_or(0)
    }

    /// The time of its last revision.
    pub(super) fn end_ms(&self, now_ms: u64) -> u64 {
        let last = self.last().map_or(0, |run| run.last());
        newest_ms(self.states().filter(|run| run.last() == last), now_ms)
    }

    /// The time that its labels say it is later than, or 0.
    pub(super) fn claim_ms(&self) -> u64 {
        let claims = self.labels.iter().filter(|label| label.kind == ObjectKind::Newest);
        claims.map(|label| label.mark.time_ms).max().unwrap_or(0)
    }

    /// When a base was last verified.
    pub(super) fn verified_ms(&self, base: &Object) -> Option<u64> {
        let own = (ObjectKind::Verified, base.mark.revision, base.writer);
        let labels = self.labels.iter().filter(|it| (it.kind, it.mark.revision, it.writer) == own);
        labels.map(|it| it.mark.time_ms).max().filter(|time_ms| *time_ms >= base.mark.time_ms)
    }

    /// The base from which on all segments are listed, unless they are from the first.
    fn listed_from(&self) -> Option<TimeMark> {
        let unlisted = self.hours.iter().rfind(|hours| !hours.is_listed)?;
        let is_early = |base: &Object| unlisted.meets(base.mark.time_ms, u64::MAX);
        let after = self.bases.iter().rposition(is_early)? + 1;
        self.bases.get(after).or(self.bases.last()).map(|base| base.mark)
    }

    /// The first hole after a base, or else the end of the timeline.
    pub(super) fn reach(&self, base: &Object) -> RevisionHole {
        let mut before = *base;
        for run in &self.runs {
            if run.first() > before.revisions().1 + 1 {
                return RevisionHole { before, after: Some(run.front) };
            } else if run.last() > before.revisions().1 {
                before = run.back;
            }
        }
        RevisionHole { before, after: None }
    }

    fn in_order(&self) -> Vec<SegmentRun> {
        let mut all: Vec<_> = self.states().collect();
        all.sort_by_key(SegmentRun::order);
        all
    }

    fn spans(&self, now_ms: u64) -> Vec<Span> {
        // Runs without a hole between them. A span begins at the first base among them.
        let mut chains: Vec<Vec<SegmentRun>> = vec![Vec::new()];
        let mut reached = self.listed_from().map_or(0, |mark| mark.revision);
        for run in self.in_order() {
            chains.extend((run.first() > reached + 1).then(Vec::new));
            chains.last_mut().expect("there is one").push(run);
            reached = reached.max(run.last());
        }
        let span_of = |chain: Vec<SegmentRun>| {
            let bases = || chain.iter().filter(|run| run.is_base()).map(|run| run.front);
            let (first, revision) = (bases().next()?, chain.iter().map(SegmentRun::last).max()?);
            let at_end = chain.iter().copied().filter(|run| run.last() == revision);
            Some(Span {
                timeline: first.timeline,
                from: first.mark,
                to: TimeMark { revision, time_ms: newest_ms(at_end, now_ms) },
                bytes: chain.iter().fold(0, |sum, run| run.bytes.saturating_add(sum)),
                verified_ms: bases().filter_map(|base| self.verified_ms(&base)).max(),
            })
        };
        chains.into_iter().filter_map(span_of).collect()
    }

    fn holes(&self) -> Vec<RevisionHole> {
        let Some(start) = self.listed_from().or(self.bases.first().map(|base| base.mark)) else {
            return Vec::new();
        };
        let (mut holes, mut before) = (Vec::new(), None::<Object>);
        for run in self.in_order().into_iter().filter(|run| run.last() >= start.revision) {
            let reached = before.map_or(start.revision, |before| before.revisions().1);
            if run.first() > reached + 1 {
                holes.extend(before.map(|before| RevisionHole { before, after: Some(run.front) }));
            }
            if run.last() >= reached {
                before = Some(run.back);
            }
        }
        holes
    }
}
