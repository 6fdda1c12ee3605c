//! What the names in an archive say: which states it can restore, how, and what may be deleted.

use std::collections::BTreeMap;

use super::Archive;
use super::name::{Object, ObjectKind, TimeMark, Timeline};

/// The objects of one timeline, each kind in the order of revisions.
#[derive(Debug, Default)]
struct TimelineObjects {
    bases: Vec<Object>,
    verified: Vec<Object>,
    segments: Vec<Object>,
    /// Segments that end before this were left out, and count as complete.
    listed_from: TimeMark,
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

/// A state that is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last one.
    Newest,
    /// That after a revision.
    Revision(i64),
    /// The last one that is known to be no later than a time.
    Time(u64),
}

/// The objects that make a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The base.
    pub base: Object,
    /// The segments after it, in order.
    pub segments: Vec<Object>,
    /// The revision of the state.
    pub revision: i64,
    /// The time of its mark, if it was found by one.
    pub time_ms: Option<u64>,
}

/// Why a target has no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outside {
    /// No timeline has it. This is the nearest state that can be restored, if there is any.
    Beyond(Option<(Timeline, TimeMark)>),
    /// Several timelines have it.
    Ambiguous(Vec<Timeline>),
    /// An object is missing. A sentence says which.
    Missing(String),
}

/// The list of an archive.
#[derive(Debug, Default)]
pub struct Catalog {
    timelines: BTreeMap<Timeline, TimelineObjects>,
    /// How many names are not ours, and the first of them.
    pub foreign: Option<(usize, String)>,
}

impl Catalog {
    /// Lists an archive.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn read(archive: &dyn Archive) -> Result<Catalog, String> {
        Catalog::read_some(archive, |_| true)
    }

    /// Lists all bases, and no segment.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn read_bases(archive: &dyn Archive) -> Result<Catalog, String> {
        Catalog::read_some(archive, |_| false)
    }

    /// Lists what a runner needs: all bases, and of each timeline the segments since its last base
    /// but one. Bases after `newest` do not count for that.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn read_recent(archive: &dyn Archive, newest: Option<&Object>) -> Result<Catalog, String> {
        let start = |(timeline, objects): (Timeline, TimelineObjects)| {
            let counts =
                |base: &&Object| newest.is_none_or(|it| it.timeline != timeline || *base <= it);
            Some((timeline, objects.bases.iter().filter(counts).nth_back(1)?.mark))
        };
        let starts: BTreeMap<Timeline, TimeMark> =
            Catalog::read_bases(archive)?.timelines.into_iter().filter_map(start).collect();
        let is_recent = |it: &Object| starts.get(&it.timeline).is_none_or(|from| it.end() >= *from);
        let mut catalog = Catalog::read_some(archive, is_recent)?;
        for (timeline, objects) in &mut catalog.timelines {
            objects.listed_from = starts.get(timeline).copied().unwrap_or_default();
        }
        Ok(catalog)
    }

    fn read_some(
        archive: &dyn Archive,
        wants_segment: impl Fn(&Object) -> bool,
    ) -> Result<Catalog, String> {
        let mut catalog = Catalog::default();
        archive.list(&mut |name, bytes| {
            let Some(object) = Object::parse(name, bytes) else {
                return catalog.foreign.get_or_insert_with(|| (0, name.to_owned())).0 += 1;
            };
            let objects = catalog.timelines.entry(object.timeline).or_default();
            match object.kind {
                ObjectKind::Base => objects.bases.push(object),
                ObjectKind::Verified => objects.verified.push(object),
                ObjectKind::Segment { .. } => {
                    objects.segments.extend(Some(object).filter(&wants_segment));
                }
            }
        })?;
        for TimelineObjects { bases, verified, segments, .. } in catalog.timelines.values_mut() {
            [bases, verified, segments].into_iter().for_each(|objects| objects.sort_unstable());
        }
        Ok(catalog)
    }

    /// Takes note of a [`ObjectKind::Verified`] that was stored after the listing.
    pub fn add_verified(&mut self, verified: Object) {
        self.timelines.entry(verified.timeline).or_default().verified.push(verified);
    }

    /// All objects.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.timelines.values().flat_map(|it| it.states().chain(&it.verified))
    }

    /// The last object of the timeline that was written last.
    #[must_use]
    pub fn newest(&self) -> Option<&Object> {
        self.timelines.values().max_by_key(|it| it.end_ms())?.last()
    }

    /// The bases of a timeline, the oldest first.
    #[must_use]
    pub fn bases(&self, timeline: Timeline) -> &[Object] {
        self.timelines.get(&timeline).map_or(&[], |objects| &objects.bases)
    }

    /// When the base at a revision was last verified.
    #[must_use]
    pub fn verified_ms(&self, base: &Object) -> Option<u64> {
        self.timelines.get(&base.timeline)?.verified_ms(base)
    }

    /// The highest revision of any timeline.
    #[must_use]
    pub fn highest_revision(&self) -> i64 {
        self.objects().map(|object| object.revisions().1).max().unwrap_or(0)
    }

    /// What can be restored, the oldest first.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> =
            self.timelines.values().flat_map(TimelineObjects::spans).collect();
        spans.sort_by_key(|span| span.from.time_ms);
        spans
    }

    /// A sentence for each place where a timeline lacks objects.
    #[must_use]
    pub fn holes(&self) -> Vec<String> {
        self.timelines.values().flat_map(TimelineObjects::holes).collect()
    }

    /// The objects that lead from a base to a later revision of its timeline.
    ///
    /// # Errors
    /// A sentence that says which are missing.
    pub fn plan_from(&self, base: &Object, revision: i64) -> Result<Plan, String> {
        self.timelines[&base.timeline].plan(base, revision)
    }

    /// The objects of a state, in one timeline or in any.
    ///
    /// # Errors
    /// [`Outside`].
    pub fn plan(&self, target: Target, only: Option<Timeline>) -> Result<Plan, Outside> {
        let is_asked = |timeline: &Timeline| only.is_none_or(|only| only == *timeline);
        let asked = || self.timelines.iter().filter(|(id, _)| is_asked(id));
        let newest_ms = asked().map(|(_, objects)| objects.end_ms()).max();
        let found = asked().filter_map(|(id, objects)| {
            let (revision, time_ms) = match target {
                Target::Newest if Some(objects.end_ms()) != newest_ms => return None,
                Target::Newest => (objects.last()?.revisions().1, None),
                Target::Revision(revision) => (revision, None),
                Target::Time(time_ms) => {
                    objects.mark_at(time_ms).map(|it| (it.revision, Some(it.time_ms)))?
                }
            };
            // Users and roles change without a revision, so a base must not be later either.
            let until_ms = if let Target::Time(time_ms) = target { time_ms } else { u64::MAX };
            let mut bases = objects.bases.iter().filter(|base| base.mark.revision <= revision);
            let base = bases.clone().rfind(|it| it.mark.time_ms <= until_ms).or(bases.next())?;
            let is_within = revision <= objects.last()?.revisions().1;
            is_within.then(|| (*id, objects.plan(base, revision).map(|it| Plan { time_ms, ..it })))
        });
        let mut found: Vec<_> = found.collect();
        if found.len() > 1 {
            return Err(Outside::Ambiguous(found.into_iter().map(|(id, _)| id).collect()));
        }
        let spans = self.spans().into_iter().filter(|span| is_asked(&span.timeline));
        let ends = spans.flat_map(|span| [(span.timeline, span.from), (span.timeline, span.to)]);
        let distance = |(_, mark): &(Timeline, TimeMark)| match target {
            Target::Newest => u64::MAX - mark.time_ms,
            Target::Revision(revision) => revision.abs_diff(mark.revision),
            Target::Time(time_ms) => time_ms.abs_diff(mark.time_ms),
        };
        found
            .pop()
            .ok_or_else(|| Outside::Beyond(ends.min_by_key(distance)))?
            .1
            .map_err(Outside::Missing)
    }

    /// What no state since `from_ms` needs, in the order in which it may be deleted. The newest
    /// verified base before that time stays, and all that follows it. At most `segments_max`
    /// segments are named.
    ///
    /// # Errors
    /// Those of the archive.
    pub fn expired(
        &self,
        archive: &dyn Archive,
        from_ms: u64,
        segments_max: usize,
    ) -> Result<Vec<Object>, String> {
        let anchor = |objects: &TimelineObjects| {
            let is_fit = |base: &&Object| {
                base.mark.time_ms <= from_ms && objects.verified_ms(base).is_some()
            };
            objects.bases.iter().rfind(is_fit).map(|base| base.mark)
        };
        let newest_ms = self.timelines.values().filter_map(anchor).map(|it| it.time_ms).max();
        let kept_from = |(timeline, objects): (&Timeline, &TimelineObjects)| {
            let is_over = newest_ms.is_some_and(|newest_ms| objects.end_ms() < newest_ms);
            // A runner may have gone on with this timeline since the listing.
            let end = objects.states().chain(&objects.verified).map(Object::end).max();
            let end = end.map(|end| TimeMark { time_ms: end.time_ms + 1, ..end });
            Some((*timeline, if is_over { end } else { anchor(objects) }?))
        };
        let kept_from: BTreeMap<_, _> = self.timelines.iter().filter_map(kept_from).collect();
        let (mut expired, mut segments) = (Vec::new(), Vec::new());
        archive.list(&mut |name, bytes| {
            let Some(object) = Object::parse(name, bytes) else { return };
            // An idle cluster adds bases and empty segments at the anchor's revision.
            if kept_from.get(&object.timeline).is_none_or(|from| object.end() >= *from) {
                return;
            }
            if !matches!(object.kind, ObjectKind::Segment { .. }) {
                expired.push(object);
            } else if segments.len() < segments_max {
                segments.push(object);
            }
        })?;
        // Without its segments a base would seem to have a hole after it.
        expired.sort_unstable();
        expired.append(&mut segments);
        Ok(expired)
    }
}

impl TimelineObjects {
    /// The bases, and then the segments.
    fn states(&self) -> impl Iterator<Item = &Object> {
        self.bases.iter().chain(&self.segments)
    }

    fn last(&self) -> Option<&Object> {
        self.states().max_by_key(|object| (object.revisions().1, object.mark.time_ms))
    }

    fn end_ms(&self) -> u64 {
        self.states().map(|object| object.mark.time_ms).max().unwrap_or(0)
    }

    fn verified_ms(&self, base: &Object) -> Option<u64> {
        let is_of_base =
            |it: &&Object| (it.mark.revision, it.writer) == (base.mark.revision, base.writer);
        let times = self.verified.iter().filter(is_of_base).map(|it| it.mark.time_ms);
        times.max().filter(|time_ms| *time_ms >= base.mark.time_ms)
    }

    /// The last mark up to a time within the timeline.
    fn mark_at(&self, time_ms: u64) -> Option<TimeMark> {
        let first = self.bases.first()?.mark.revision;
        let marks = self.states().map(|object| object.mark);
        let marks = marks.filter(|mark| mark.time_ms <= time_ms && mark.revision >= first);
        // A base has the time at which its download has ended.
        let mark = marks.max()?;
        // Marks may be missing with their segments. The revision after the hole has no plan then.
        let earlier = self.states().filter(|it| it.mark.time_ms <= time_ms);
        let reached = earlier.map(|it| it.revisions().1).max()?;
        let next = self.segments.iter().find(|it| it.revisions().1 > reached);
        let hole_end = next.map(|it| it.revisions().0 - 1).filter(|end| *end > reached);
        let revision = hole_end.unwrap_or(mark.revision);
        (time_ms <= self.end_ms()).then_some(TimeMark { revision, ..mark })
    }

    fn plan(&self, base: &Object, revision: i64) -> Result<Plan, String> {
        let (from, mut segments) = (base.mark.revision, Vec::new());
        let (mut reached, mut before) = (from, base);
        for segment in self.segments.iter().filter(|it| it.revisions().1 > from) {
            let (first, last) = segment.revisions();
            if first > revision && reached >= revision {
                break;
            } else if first > reached + 1 {
                return Err(missing(before, reached, Some(segment)));
            } else if last > reached {
                (reached, before) = (last, segment);
            }
            segments.extend((first <= last).then_some(*segment));
        }
        match reached >= revision {
            true => Ok(Plan { base: *base, segments, revision, time_ms: None }),
            false => Err(missing(before, reached, None)),
        }
    }

    /// Bases and segments by their first revision; a segment precedes the base that it reaches.
    fn in_order(&self) -> Vec<&Object> {
        let mut all: Vec<&Object> = self.states().collect();
        all.sort_by_key(|object| (object.revisions().0, object.kind == ObjectKind::Base));
        all
    }

    fn spans(&self) -> Vec<Span> {
        let (mut spans, mut is_open) = (Vec::<Span>::new(), false);
        // A segment may begin before a base and end after it.
        let mut reached = self.listed_from;
        for object in self.in_order() {
            let ((first, last), is_base) = (object.revisions(), object.kind == ObjectKind::Base);
            is_open &= first <= reached.revision + i64::from(!is_base);
            reached = TimeMark {
                revision: reached.revision.max(last),
                time_ms: reached.time_ms.max(object.mark.time_ms),
            };
            if is_base && !is_open {
                let (timeline, from) = (object.timeline, object.mark);
                spans.push(Span { timeline, from, to: reached, bytes: 0, verified_ms: None });
                is_open = true;
            }
            if let Some(span) = spans.last_mut().filter(|_| is_open) {
                (span.to, span.bytes) = (reached, span.bytes + object.bytes);
                span.verified_ms =
                    span.verified_ms.max(self.verified_ms(object).filter(|_| is_base));
            }
        }
        spans
    }

    fn holes(&self) -> Vec<String> {
        let (mut holes, mut before) = (Vec::new(), None::<&Object>);
        let start = self.bases.first().map_or(i64::MAX, |base| base.mark.revision);
        for object in self.in_order().into_iter().filter(|it| it.revisions().1 >= start) {
            let reached = before.map_or(start, |before| before.revisions().1);
            if object.revisions().0 > reached + i64::from(object.kind != ObjectKind::Base) {
                holes.extend(before.map(|before| missing(before, reached, Some(object))));
            }
            if object.revisions().1 >= reached {
                before = Some(object);
            }
        }
        holes
    }
}

fn missing(before: &Object, reached: i64, after: Option<&Object>) -> String {
    let next = after.map(|after| format!(" and before {after}")).unwrap_or_default();
    format!("the segment from revision {} on is missing, after {before}{next}", reached + 1)
}
