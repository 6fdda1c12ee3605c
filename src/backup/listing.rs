//! Lists an archive without reading all of its names: a month of segments has 2,600 pages.
//!
//! The outline has all objects but the segments of long timelines. Those are listed by ranges of
//! hours, in parallel, and only as far as they are needed.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::ops::RangeInclusive;

use super::catalog::{Catalog, TimelineObjects};
use super::name::{FORMAT_2, HOUR_MS, Object, ObjectKind, Timeline};
use super::run::{SegmentRun, fold_into};
use super::{Archive, ArchiveError, in_parallel};

/// Names in a page of S3.
const PAGE_NAMES: u64 = if cfg!(test) { 20 } else { 1_000 };
/// The hours between two bases are divided into so many ranges at most, and those after the last.
const RANGES_MAX: (u64, u64) = (6, 16);
/// Only these hours sort by their text as they do by their number.
const SORTED_HOURS: RangeInclusive<u64> = 100_000..=999_999;

/// Folders of a long timeline. The first range begins at 0, and the last ends at `u64::MAX`.
#[derive(Clone, Copy, Debug)]
pub(super) struct HourRange {
    pub(super) from: u64,
    until: u64,
    pub(super) is_listed: bool,
}

impl HourRange {
    /// Whether it may have segments of these times. An hour is added at both ends, for slow
    /// downloads and for clocks that differ.
    pub(super) fn meets(&self, from_ms: u64, until_ms: u64) -> bool {
        self.from <= until_ms / HOUR_MS + 1 && from_ms / HOUR_MS <= self.until
    }
}

/// A name that precedes all segments of this hour and later ones.
fn boundary(timeline: Timeline, hour: u64) -> String {
    match hour {
        0 => format!("{timeline}/!"),
        u64::MAX => format!("{timeline}/:"),
        _ => format!("{timeline}/{hour}"),
    }
}

impl Catalog {
    /// Lists all but the segments of long timelines.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn outline(archive: &dyn Archive, now_ms: u64) -> Result<Catalog, ArchiveError> {
        let (mut catalog, mut after) = (Catalog { now_ms, ..Catalog::default() }, String::new());
        let mut long = Vec::new();
        loop {
            let (mut names, mut cut) = (0, None);
            archive.list(&after, &mut |name, bytes| {
                names += 1;
                let is_page_full = names % PAGE_NAMES == 0;
                cut = catalog.add(name, bytes).filter(|it| it.is_segment() && is_page_full);
                if cut.is_some() { Break(()) } else { Continue(()) }
            })?;
            catalog.requests += 1 + names.saturating_sub(1) / PAGE_NAMES;
            let Some(Object { timeline, .. }) = cut else { break };
            after = boundary(timeline, u64::MAX);
            long.push(timeline);
        }
        for (timeline, objects) in &mut catalog.timelines {
            objects.bases.sort_unstable();
            if long.contains(timeline) {
                objects.divide_into_hours(now_ms);
            }
            objects.runs.sort_by_key(SegmentRun::order);
        }
        Ok(catalog)
    }

    /// Lists the outline, and of each timeline the segments since its last base.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn recent(archive: &dyn Archive, now_ms: u64) -> Result<Catalog, ArchiveError> {
        let mut catalog = Catalog::outline(archive, now_ms)?;
        catalog.list_hours(archive, |objects, hours| {
            let since_ms = objects.bases.last().map_or(now_ms, |base| base.mark.time_ms);
            hours.meets(since_ms.min(now_ms), u64::MAX)
        })?;
        Ok(catalog)
    }

    /// Lists everything.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn whole(archive: &dyn Archive, now_ms: u64) -> Result<Catalog, ArchiveError> {
        let mut catalog = Catalog::outline(archive, now_ms)?;
        catalog.list_hours(archive, |_, _| true).map(|_| catalog)
    }

    /// Lists as much as this catalog has.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn list_again(&self, archive: &dyn Archive, now_ms: u64) -> Result<Catalog, ArchiveError> {
        let (mut catalog, from_ms) = (Catalog::recent(archive, now_ms)?, self.unlisted_before_ms());
        catalog.list_hours(archive, |_, hours| hours.meets(from_ms.unwrap_or(0), u64::MAX))?;
        Ok(catalog)
    }

    /// Lists some more segments, the newest first. False if all were listed already.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn list_older(&mut self, archive: &dyn Archive) -> Result<bool, ArchiveError> {
        let unlisted = self.timelines.values().flat_map(|it| &it.hours).filter(|it| !it.is_listed);
        let starts: BTreeSet<u64> = unlisted.map(|hours| hours.from).collect();
        let from = starts.into_iter().nth_back(archive.width() - 1).unwrap_or(0);
        self.list_hours(archive, |_, hours| hours.from >= from)
    }

    /// Lists the ranges that are wanted. False if there was none left.
    pub(super) fn list_hours(
        &mut self,
        archive: &dyn Archive,
        is_wanted: impl Fn(&TimelineObjects, &HourRange) -> bool,
    ) -> Result<bool, ArchiveError> {
        let mut wanted = Vec::new();
        for (timeline, objects) in &self.timelines {
            let ranges = objects.hours.iter().copied().enumerate();
            let ranges = ranges.filter(|(_, it)| !it.is_listed && is_wanted(objects, it));
            wanted.extend(ranges.map(|(at, hours)| (*timeline, at, hours)));
        }
        let listed = in_parallel(archive.width(), &wanted, |(timeline, _, hours)| {
            let [after, until] = [hours.from, hours.until].map(|it| boundary(*timeline, it));
            list_runs(archive, &after, &until)
        });
        for ((timeline, at, _), runs) in wanted.iter().zip(listed) {
            let (objects, runs) = (self.timelines.entry(*timeline).or_default(), runs?);
            self.requests += 1 + runs.iter().map(|run| run.objects).sum::<u64>() / PAGE_NAMES;
            objects.hours[*at].is_listed = true;
            objects.runs.extend(runs);
        }
        // Segments that were merged since the outline are in neither listing.
        for timeline in BTreeSet::from_iter(wanted.iter().map(|(timeline, ..)| *timeline)) {
            let [after, until] = ["merged", "merged0"].map(|it| format!("{timeline}/{it}"));
            let runs = &mut self.timelines.entry(timeline).or_default().runs;
            runs.retain(|run| !run.is_merged());
            runs.extend(list_runs(archive, &after, &until)?);
            runs.sort_by_key(SegmentRun::order);
        }
        Ok(!wanted.is_empty())
    }

    fn add(&mut self, name: &str, bytes: u64) -> Option<Object> {
        let Some(object) = Object::parse(name, bytes) else {
            match name {
                FORMAT_2 => self.may_merge = true,
                _ => self.foreign.get_or_insert_with(|| (0, name.to_owned())).0 += 1,
            }
            return None;
        };
        let objects = self.timelines.entry(object.timeline).or_default();
        match object.kind {
            ObjectKind::Base => objects.bases.push(object),
            ObjectKind::Verified | ObjectKind::Newest => objects.labels.push(object),
            ObjectKind::Segment { .. } => fold_into(&mut objects.runs, &object),
            ObjectKind::Merged { .. } => objects.runs.push(SegmentRun::of(&object)),
        }
        Some(object)
    }
}

fn list_runs(
    archive: &dyn Archive,
    after: &str,
    until: &str,
) -> Result<Vec<SegmentRun>, ArchiveError> {
    let mut runs = Vec::new();
    archive.list(after, &mut |name, bytes| {
        if name >= until {
            return Break(());
        }
        match Object::parse(name, bytes) {
            Some(segment) if segment.is_segment() => fold_into(&mut runs, &segment),
            merged => runs.extend(merged.as_ref().map(SegmentRun::of)),
        }
        Continue(())
    })?;
    Ok(runs)
}

impl TimelineObjects {
    /// Forgets the segments of the first page. The bases tell which hours have any.
    fn divide_into_hours(&mut self, now_ms: u64) {
        let first = self.runs.iter().find(|run| !run.is_merged()).map_or(0, |run| run.front.hour());
        self.runs.retain(SegmentRun::is_merged);
        let known = self.bases.iter().map(Object::hour).chain([first, now_ms / HOUR_MS]);
        let known: BTreeSet<u64> = known.filter(|hour| *hour >= first).collect();
        let mut starts = known.clone();
        for (from, until) in known.iter().zip(known.iter().skip(1)) {
            let count = if known.last() == Some(until) { RANGES_MAX.1 } else { RANGES_MAX.0 };
            starts.extend((*from..*until).step_by((until - from).div_ceil(count) as usize));
        }
        starts.retain(|hour| *hour > first && SORTED_HOURS.contains(hour));
        let ends = starts.iter().copied().chain([u64::MAX]);
        let ranges = [0].into_iter().chain(starts.iter().copied()).zip(ends);
        self.hours =
            ranges.map(|(from, until)| HourRange { from, until, is_listed: false }).collect();
    }
}
