//! Segments that follow each other are known as one run. So a month of history is a few hundred
//! runs in memory, whether its segments are merged or not.

use super::name::{Object, ObjectKind, TimeMark};

/// Marks that are further apart leave the revisions between them without a time.
pub(super) const STEADY_MS: u64 = 15_000;

/// Segments of one writer and one hour, without a hole in their revisions or their times. A base
/// counts as a run without changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentRun {
    /// The first and the last object. Both are the same for a base and for a merged object.
    pub(super) front: Object,
    pub(super) back: Object,
    pub(super) bytes: u64,
    pub(super) objects: u64,
}

impl SegmentRun {
    pub(super) fn of(object: &Object) -> SegmentRun {
        SegmentRun { front: *object, back: *object, bytes: object.bytes, objects: 1 }
    }

    /// Adds a segment, if it continues the run.
    pub(super) fn extend(&mut self, next: &Object) -> bool {
        let (back, steady) = (&self.back, self.to().time_ms..=self.to().time_ms + STEADY_MS);
        let continues = back.is_segment()
            && (back.timeline, back.writer, back.hour())
                == (next.timeline, next.writer, next.hour())
            && next.revisions().0 == self.last() + 1
            && steady.contains(&next.mark.time_ms);
        if continues {
            (self.back, self.objects) = (*next, self.objects + 1);
            self.bytes = self.bytes.saturating_add(next.bytes);
        }
        continues
    }

    /// Its first revision. Without changes that is `last() + 1`.
    pub(super) fn first(&self) -> i64 {
        self.front.revisions().0 + i64::from(self.is_base())
    }

    pub(super) fn last(&self) -> i64 {
        self.back.revisions().1
    }

    /// Its first mark.
    pub(super) fn from(&self) -> TimeMark {
        match self.front.kind {
            ObjectKind::Merged { from, .. } => from,
            _ => self.front.mark,
        }
    }

    /// Its last mark.
    pub(super) fn to(&self) -> TimeMark {
        self.back.mark
    }

    pub(super) fn duration_ms(&self) -> u64 {
        self.to().time_ms - self.from().time_ms
    }

    pub(super) fn is_base(&self) -> bool {
        self.front.kind == ObjectKind::Base
    }

    pub(super) fn is_merged(&self) -> bool {
        matches!(self.front.kind, ObjectKind::Merged { .. })
    }

    /// By revisions. A base precedes the changes after it, and merged segments their originals.
    pub(super) fn order(&self) -> (i64, bool, u64, bool) {
        (self.first(), !self.is_base(), self.from().time_ms, !self.is_merged())
    }
}

/// Adds the next segment of a listing. The segments of several runners may alternate.
pub(super) fn fold_into(runs: &mut Vec<SegmentRun>, segment: &Object) {
    if !runs.iter_mut().rev().take(16).any(|run| run.extend(segment)) {
        runs.push(SegmentRun::of(segment));
    }
}
