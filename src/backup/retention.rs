//! Decides what `--keep` no longer needs.
//!
//! One clock cannot be trusted with deleting history. So a state expires only if it is old by two
//! measures: by the wall clock, and by the time that the marks after it have ticked away, second by
//! second. A jump of the clock adds nothing to the second measure, and neither does an outage.

use std::collections::BTreeMap;

use super::catalog::{Catalog, TimelineObjects, newest_ms};
use super::name::{Object, ObjectKind, TimeMark, Timeline};
use super::run::SegmentRun;
use crate::base::canary::{Canary, is_planted};

/// What of a timeline stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retained {
    /// A verified base, and all that follows it.
    From(TimeMark),
    /// Nothing up to its end. A runner may have continued it since the listing.
    After(TimeMark),
}

impl Retained {
    pub(super) fn has_expired(self, object: &Object) -> bool {
        match (self, object.kind) {
            (Retained::From(base), ObjectKind::Newest) => object.mark.time_ms < base.time_ms,
            // An idle cluster adds bases and empty segments at the revision of that base.
            (Retained::From(base), _) => object.end() < base,
            (Retained::After(_), ObjectKind::Verified | ObjectKind::Newest) => true,
            (Retained::After(end), _) => object.end() <= end,
        }
    }
}

impl Catalog {
    /// What stays of the timelines that lose anything. All has to be listed. `unseen_ms` have
    /// passed on a monotonic clock since the newest mark was stored.
    pub(super) fn retained(&self, keep_ms: u64, unseen_ms: u64) -> BTreeMap<Timeline, Retained> {
        let (timelines, before_ms) = (self.by_age(), self.now_ms.saturating_sub(keep_ms));
        let is_clock_trusted = is_planted(Canary::RetentionTrustsTheClock);
        let mut left_ms = if is_clock_trusted { 0 } else { keep_ms.saturating_sub(unseen_ms) };
        // Two timelines may cover the same time, which counts once.
        let mut until_ms = u64::MAX;
        let mut anchors = timelines.iter().enumerate().filter_map(|(place, (_, objects))| {
            let early = objects.early_bases(before_ms, self.now_ms);
            let anchor = objects.anchor(&early, &mut left_ms, until_ms);
            until_ms = objects.bases.first().map_or(until_ms, |it| it.mark.time_ms.min(until_ms));
            Some((place, anchor?))
        });
        let Some((place, anchor)) = anchors.next() else { return BTreeMap::new() };
        let mut retained = BTreeMap::from([(anchor.timeline, Retained::From(anchor.mark))]);
        for (timeline, objects) in &timelines[place + 1..] {
            let end = objects.states().map(|run| run.back.end()).max().unwrap_or_default();
            if newest_ms(objects.states(), self.now_ms) < anchor.mark.time_ms {
                retained.insert(*timeline, Retained::After(end));
            } else if let Some(own) = objects.early_bases(anchor.mark.time_ms, self.now_ms).last() {
                retained.insert(*timeline, Retained::From(own.mark));
            }
        }
        retained
    }
}

impl TimelineObjects {
    /// The verified bases before a time. A base is no older than the revisions before it, whatever
    /// a clock that was behind has said.
    fn early_bases(&self, before_ms: u64, now_ms: u64) -> Vec<Object> {
        let marks = self.states().flat_map(|run| [run.from(), run.to()]);
        let later = marks.filter(|mark| (before_ms + 1..=now_ms).contains(&mark.time_ms));
        let until = later.map(|mark| mark.revision).min().unwrap_or(i64::MAX);
        let is_early =
            |base: &&Object| base.mark.time_ms <= before_ms && base.mark.revision <= until;
        self.bases
            .iter()
            .filter(is_early)
            .filter(|it| self.verified_ms(it).is_some())
            .copied()
            .collect()
    }

    /// The newest of some bases after which `left_ms` have ticked away. What this timeline covers
    /// up to `until_ms` is taken from `left_ms`.
    fn anchor(&self, early: &[Object], left_ms: &mut u64, until_ms: u64) -> Option<Object> {
        let first = self.bases.first()?.mark.revision;
        if *left_ms == 0 {
            return early.last().copied();
        }
        for run in self.ticks().into_iter().filter(|run| run.last() >= first) {
            let (from_ms, to_ms) = (run.from().time_ms, run.to().time_ms.min(until_ms));
            if to_ms.saturating_sub(from_ms) < *left_ms {
                *left_ms -= to_ms.saturating_sub(from_ms);
                continue;
            }
            let within = from_ms..=to_ms - std::mem::take(left_ms);
            return early.iter().copied().rfind(|base| {
                let is_own = base.writer == run.front.writer && base.mark.revision <= run.last();
                base.mark <= run.from() || is_own && within.contains(&base.mark.time_ms)
            });
        }
        None
    }

    /// Runs that follow each other, the newest first. Of two runners only one counts at a time.
    fn ticks(&self) -> Vec<SegmentRun> {
        let (mut runs, mut reached) = (self.runs.clone(), None::<TimeMark>);
        runs.sort_by_key(|run| std::cmp::Reverse((run.to(), run.duration_ms())));
        runs.retain(|run| {
            let is_earlier = reached.is_none_or(|reached| run.to() <= reached);
            reached = if is_earlier { Some(run.from()) } else { reached };
            is_earlier
        });
        runs
    }
}
