//! Replays the changes after a base. No server takes part: its leases would expire and shift the
//! revisions. Where a segment is damaged or gone, any other copy of its revisions serves.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::ArchiveError;
use super::ArchiveFault::{Damaged, Missing};
use super::catalog::Catalog;
use super::contents::{Segment, records_of, revision_of};
use super::last_changes::LastChanges;
use super::name::Object;
use super::reader::{ArchiveReader, OpenBase, StoredSegment};
use super::run::SegmentRun;
use crate::base::ChangeId;
use crate::base::record::Record;

pub(super) type RecordVisit<'v> = dyn FnMut(&Record) -> Result<(), String> + 'v;

/// The way from a base to a later revision of its timeline.
#[derive(Clone, Debug)]
pub(super) struct ReplayRoute {
    pub(super) base: Object,
    pub(super) revision: i64,
    /// The runs that touch those revisions, in their order.
    runs: Vec<SegmentRun>,
    now_ms: u64,
}

impl ReplayRoute {
    /// Bytes of its segments, or more.
    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().fold(0, |sum, run| run.bytes.saturating_add(sum))
    }
}

/// What a replay reads, and whom it tells.
pub(super) struct ReplayVisitor<'v> {
    /// Whether a segment with changes is read. Others count as replayed.
    pub(super) is_wanted: &'v dyn Fn(&Object) -> bool,
    /// The times of which segments without changes are read.
    pub(super) idle_ms: Range<u64>,
    /// Gets each segment that was read, without its events.
    pub(super) segment: &'v mut dyn FnMut(&Object, Segment),
    pub(super) record: &'v mut RecordVisit<'v>,
}

/// How far a replay is.
struct ReplayCursor {
    reached: i64,
    /// The digests of the revisions in the last segment, and that segment.
    digests: BTreeMap<i64, u64>,
    last: Object,
    /// Why the next revision could not be read.
    obstacle: Option<ArchiveError>,
}

impl ArchiveReader<'_> {
    /// Lists what the way needs. That is the hours up to `until_ms`, unless a clock has jumped.
    pub(super) fn route(
        &self,
        catalog: &mut Catalog,
        base: &Object,
        revision: i64,
        until_ms: u64,
    ) -> Result<ReplayRoute, ArchiveError> {
        let is_own =
            |bases: &[Object]| bases.first().is_some_and(|it| it.timeline == base.timeline);
        let (from_ms, now_ms) = (base.mark.time_ms, catalog.now_ms);
        catalog.list_hours(self.archive, |it, hours| {
            is_own(&it.bases) && hours.meets(from_ms, until_ms.max(from_ms))
        })?;
        loop {
            let gone = || Missing.because("it is missing").of(base);
            let objects = catalog.timelines.get(&base.timeline).ok_or_else(gone)?;
            let end = objects.reach(base);
            if end.before.revisions().1 >= revision {
                let mut runs = objects.runs.clone();
                runs.retain(|run| run.last() >= base.mark.revision && run.first() <= revision + 1);
                return Ok(ReplayRoute { base: *base, revision, runs, now_ms });
            } else if !catalog.list_hours(self.archive, |it, _| is_own(&it.bases))? {
                return Err(Missing.because(end));
            }
        }
    }

    /// Visits each record of the base, and then each change up to the route's revision once.
    pub(super) fn replay(
        &self,
        route: &ReplayRoute,
        base: &OpenBase,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<(), ArchiveError> {
        self.each_of_base(&route.base, base, visitor.record)?;
        self.replay_after(route.base.mark.revision, route, visitor)
    }

    /// Visits each record of a base, in the order of their revisions.
    pub(super) fn each_of_base(
        &self,
        base: &Object,
        file: &OpenBase,
        visit: &mut RecordVisit<'_>,
    ) -> Result<(), ArchiveError> {
        let damaged = |why| Damaged.because(why).of(base);
        let mut records = file.records().map_err(damaged)?;
        while let Some((revision, record)) = records.next_record().map_err(damaged)? {
            if revision.0 > base.mark.revision {
                return Err(Damaged.because("it has later revisions than its name").of(base));
            }
            record.iter().try_for_each(|record| visit(record))?;
        }
        Ok(())
    }

    /// Reads the changes of a route that follow a revision, to see that they are intact.
    pub(super) fn check_after(
        &self,
        revision: i64,
        route: &ReplayRoute,
    ) -> Result<(), ArchiveError> {
        let (segment, record) = (&mut |_: &Object, _| (), &mut |_: &Record| Ok(()));
        let visitor = &mut ReplayVisitor { is_wanted: &|_| true, idle_ms: 0..0, segment, record };
        self.replay_after(revision.max(route.base.mark.revision), route, visitor)
    }

    /// Visits each change of a route that follows a revision.
    pub(super) fn replay_after(
        &self,
        reached: i64,
        route: &ReplayRoute,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<(), ArchiveError> {
        if reached > route.revision {
            return Ok(());
        }
        let (digests, last) = (BTreeMap::new(), route.base);
        let mut cursor = ReplayCursor { reached, digests, last, obstacle: None };
        let (mut route, mut listed_at) = (route.clone(), None);
        loop {
            let has_lost = self.follow(&route, &mut cursor, visitor)?;
            if cursor.reached >= route.revision {
                return Ok(());
            } else if !has_lost || listed_at.replace(cursor.reached) == Some(cursor.reached) {
                let lost = || Missing.because("the next segment is missing").of(&cursor.last);
                return Err(cursor.obstacle.take().unwrap_or_else(lost));
            }
            // The segments may have been merged since the listing.
            let mut catalog = Catalog::outline(self.archive, route.now_ms)?;
            let until_ms = route.runs.iter().map(|run| run.to().time_ms).max().unwrap_or(0);
            route = self.route(&mut catalog, &route.base, route.revision, until_ms)?;
        }
    }

    /// Goes as far as the runs lead. True if an object has gone since the listing.
    fn follow(
        &self,
        route: &ReplayRoute,
        cursor: &mut ReplayCursor,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<bool, ArchiveError> {
        let (mut runs, mut has_lost) = (route.runs.iter().peekable(), false);
        let mut open: Vec<VecDeque<StoredSegment>> = Vec::new();
        loop {
            let next = cursor.reached + 1;
            let begins = |segments: &&mut VecDeque<StoredSegment>| {
                segments.front().is_some_and(|it| it.segment.revisions().0 <= next)
            };
            let outcome = if let Some(segments) = open.iter_mut().find(begins) {
                self.take_batch(segments, route.revision, cursor, visitor)?
            } else if let Some(run) = runs.next_if(|run| run.first() <= next) {
                let Range { start, end } = visitor.idle_ms;
                let is_needed =
                    run.last() >= next || run.from().time_ms < end && start <= run.to().time_ms;
                let segments = if is_needed { self.segments(run) } else { Ok(Vec::new()) };
                open.retain(|segments| !segments.is_empty());
                segments.map(|segments| open.push(segments.into()))
            } else {
                return Ok(has_lost);
            };
            if let Err(why) = outcome {
                has_lost |= why.fault == Missing;
                cursor.obstacle =
                    Some(Some(why.clone()).filter(|it| it.is_of_object()).ok_or(why)?);
            }
        }
    }

    /// Replays the next segments of a run. After the inner error another copy may do.
    fn take_batch(
        &self,
        segments: &mut VecDeque<StoredSegment>,
        until: i64,
        cursor: &mut ReplayCursor,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<Result<(), ArchiveError>, ArchiveError> {
        let reached = cursor.reached;
        let is_read = |StoredSegment { segment, .. }: &StoredSegment| match segment.revisions() {
            (first, last) if first > last => {
                (reached..=until).contains(&last) && visitor.idle_ms.contains(&segment.mark.time_ms)
            }
            (first, last) => last > reached && first <= until && (visitor.is_wanted)(segment),
        };
        let wanted: Vec<_> = segments.iter().copied().filter(is_read).take(4_096).collect();
        let mut fetched =
            if wanted.is_empty() { Vec::new() } else { self.fetch(&wanted) }.into_iter();
        while let Some(stored) = segments.front().copied() {
            let (first, last) = stored.segment.revisions();
            if !is_read(&stored) {
                cursor.reached = cursor.reached.max(last.min(until));
                segments.pop_front();
                continue;
            }
            let Some(sealed) = fetched.next() else { break };
            segments.pop_front();
            let read = sealed.and_then(|sealed| self.unseal(&stored, &sealed));
            match read.and_then(|it| changes_of(it).map_err(|why| stored.blame(why))) {
                Ok((segment, changes)) => {
                    cursor.take(&stored, segment.previous, &changes, until, visitor.record)?;
                    (visitor.segment)(&stored.segment, segment);
                }
                Err(why) if first > last && why.is_of_object() => {}
                Err(why) => return Ok(Err(why)),
            }
        }
        Ok(Ok(()))
    }

    /// Visits the place and the hash of each version that is live at the end of a route.
    pub(super) fn each_live(
        &self,
        route: &ReplayRoute,
        base: &OpenBase,
        idle_ms: Range<u64>,
        segment: &mut dyn FnMut(&Object, Segment),
        visit: &mut dyn FnMut(ChangeId, u64),
    ) -> Result<(), ArchiveError> {
        let mut changes = LastChanges::new(self.scratch)?;
        let record = &mut |record: &Record| changes.add(record);
        let segment = &mut |object: &Object, notes| segment(object, notes);
        self.replay(
            route,
            base,
            &mut ReplayVisitor { is_wanted: &|_| true, idle_ms, segment, record },
        )?;
        Ok(changes.each_live(visit)?)
    }

    /// The number of keys at the end of a route, and a sum over all of their fields.
    pub(super) fn digest(&self, route: &ReplayRoute) -> Result<(u64, u64), ArchiveError> {
        let (mut keys, mut sum) = (0, 0_u64);
        let mut add = |_, version| (keys, sum) = (keys + 1, sum.wrapping_add(version));
        let base = self.base(&route.base)?;
        self.each_live(route, &base, 0..0, &mut |_, _| (), &mut add)?;
        Ok((keys, sum))
    }
}

/// The records of one revision, and their digest.
struct RevisionChanges {
    revision: i64,
    records: Vec<Record>,
    digest: u64,
}

/// Takes the events out of a segment.
fn changes_of(mut segment: Segment) -> Result<(Segment, Vec<RevisionChanges>), ArchiveError> {
    let events = std::mem::take(&mut segment.events);
    let revisions = events.chunk_by(|one, next| revision_of(one) == revision_of(next));
    let changes = revisions.map(|events| {
        let (records, digest) = records_of(events)?;
        Some(RevisionChanges { revision: revision_of(&events[0]), records, digest })
    });
    let malformed = || Damaged.because("it holds a malformed change");
    Ok((segment, changes.collect::<Option<_>>().ok_or_else(malformed)?))
}

impl ReplayCursor {
    /// Visits what is new in a segment. `previous` is its digest of the revision before it.
    fn take(
        &mut self,
        stored: &StoredSegment,
        previous: Option<u64>,
        changes: &[RevisionChanges],
        until: i64,
        visit: &mut RecordVisit<'_>,
    ) -> Result<(), ArchiveError> {
        let (first, last) = stored.segment.revisions();
        assert!(first <= self.reached + 1, "a replay skips revisions");
        if !changes.iter().map(|it| it.revision).eq(first..=last) {
            return Err(
                stored.blame(Damaged.because("it holds other revisions than its name says"))
            );
        } else if changes.is_empty() {
            return Ok(());
        }
        let digests = changes.iter().map(|it| (it.revision, it.digest));
        let digests: BTreeMap<_, _> = digests.chain(previous.map(|it| (first - 1, it))).collect();
        let differs = |(at, own): &(&i64, &u64)| self.digests.get(at).is_some_and(|it| it != *own);
        if let Some((revision, _)) = digests.iter().find(differs) {
            let why = format!("{} has other changes at revision {revision}", self.last);
            return Err(stored.blame(Damaged.because(why)));
        }
        for changes in changes.iter().filter(|it| (self.reached + 1..=until).contains(&it.revision))
        {
            changes.records.iter().try_for_each(&mut *visit)?;
        }
        (self.reached, self.digests, self.last) = (last.min(until), digests, stored.segment);
        self.obstacle = None;
        Ok(())
    }
}
