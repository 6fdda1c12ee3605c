//! Finds the state that an operator asks for, or says which ones can be had instead.

use std::fmt;
use std::time::Duration;

use super::catalog::{Catalog, SKEW_MS, TimelineObjects};
use super::name::{Object, TimeMark, Timeline};
use super::reader::ArchiveReader;
use super::run::{STEADY_MS, SegmentRun};
use super::{ArchiveError, ArchiveFault};

/// The newest state gets a warning if it is older.
pub const FRESH_MS: u64 = 60_000;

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

/// A state of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its revision.
    pub revision: i64,
    /// The cluster had it at a time between these.
    pub between_ms: (u64, u64),
    /// Users, roles and leases change without a revision. Those of later times do not count.
    pub until_ms: u64,
    /// Why the operator may have meant another state.
    pub warnings: Vec<String>,
}

/// Why a target has no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outside {
    /// No timeline has it. This is the nearest state that can be restored, if there is any.
    Beyond(Option<(Timeline, TimeMark)>),
    /// The revisions around that time have no known time. These states are next to them.
    Untimed(Timeline, Vec<TimeMark>),
    /// Several timelines have that revision.
    Ambiguous(Vec<Timeline>),
    /// The archive cannot be read.
    Failed(ArchiveError),
}

impl From<ArchiveError> for Outside {
    fn from(why: ArchiveError) -> Outside {
        Outside::Failed(why)
    }
}

/// A time as `--time` takes it.
#[must_use]
pub fn exact_time(unix_ms: u64) -> String {
    let mut text = String::new();
    crate::runtime::log::put_time(&mut text, Duration::from_millis(unix_ms));
    text
}

/// The flags that restore a state, and its time.
pub(super) fn flags_of(timeline: Timeline, mark: TimeMark) -> String {
    format!("--timeline={timeline} --revision={}, of {}", mark.revision, exact_time(mark.time_ms))
}

impl fmt::Display for Outside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outside::Failed(why) => write!(f, "{why}"),
            Outside::Beyond(None) => {
                f.write_str("the archive has no base: check --archive and --timeline")
            }
            Outside::Beyond(Some((timeline, mark))) => {
                let flags = flags_of(*timeline, *mark);
                write!(f, "the archive does not have that state; the nearest one is {flags}")
            }
            Outside::Untimed(timeline, marks) => {
                f.write_str(
                    "no runner was watching at that time, so the archive does not know which \
                     revision the cluster had. Name a revision instead. These are the nearest \
                     ones with a known time:",
                )?;
                marks.iter().try_for_each(|TimeMark { revision, time_ms }| {
                    let (command, time) = ("ringbolt backup restore", exact_time(*time_ms));
                    write!(
                        f,
                        "\n  {command} --timeline={timeline} --revision={revision} FILE  # {time}"
                    )
                })
            }
            Outside::Ambiguous(timelines) => {
                let names = Vec::from_iter(timelines.iter().map(Timeline::to_string)).join(", ");
                write!(f, "several timelines have that state: name one of {names} in --timeline")
            }
        }
    }
}

/// What a timeline knows of a time, from the best to the worst.
#[derive(Clone, Copy, Debug)]
enum TimeFinding {
    /// A run has marks before and after it.
    Within(SegmentRun),
    /// It lies between two runs, which are close in time or have the same revision.
    Between(TimeMark),
    /// The timeline has ended shortly before.
    After(TimeMark),
    Untimed([TimeMark; 2]),
}

impl TimeFinding {
    /// The lowest is the best. A clock that was wrong for a while has left only short runs.
    fn rank(&self) -> (u8, u64) {
        match self {
            TimeFinding::Within(run) => (0, u64::MAX - run.duration_ms()),
            TimeFinding::Between(_) => (1, 0),
            TimeFinding::After(_) => (2, 0),
            TimeFinding::Untimed([before, after]) => (3, after.time_ms - before.time_ms),
        }
    }
}

impl TimelineObjects {
    fn findings_at(&self, time_ms: u64) -> Vec<TimeFinding> {
        let Some(first) = self.bases.first() else { return Vec::new() };
        let states = || self.states().filter(|run| run.to().revision >= first.mark.revision);
        let has_it = |run: &SegmentRun| (run.from().time_ms..=run.to().time_ms).contains(&time_ms);
        let within: Vec<_> = states().filter(has_it).map(TimeFinding::Within).collect();
        let before = states().map(|run| run.to()).filter(|mark| mark.time_ms < time_ms);
        let Some(before) = before.max_by_key(|it| it.time_ms).filter(|_| within.is_empty()) else {
            return within;
        };
        let after = states().map(|run| run.from()).filter(|mark| mark.time_ms > time_ms);
        let after = after.filter(|it| it.revision >= before.revision).min_by_key(|it| it.time_ms);
        Vec::from_iter(match after {
            Some(it)
                if it.revision > before.revision && it.time_ms > before.time_ms + STEADY_MS =>
            {
                Some(TimeFinding::Untimed([before, it]))
            }
            // If earlier revisions have times between the two, a clock was behind.
            Some(it) => Some(TimeFinding::Between(before)).filter(|_| {
                let is_between =
                    |mark: TimeMark| (before.time_ms + SKEW_MS..it.time_ms).contains(&mark.time_ms);
                !self
                    .states()
                    .any(|run| run.from().revision < before.revision && is_between(run.from()))
            }),
            None => (time_ms <= before.time_ms + STEADY_MS).then_some(TimeFinding::After(before)),
        })
    }
}

impl ArchiveReader<'_> {
    /// Finds a state in one timeline or in any. The catalog has to be `recent` at least.
    ///
    /// # Errors
    /// [`Outside`].
    pub fn plan(
        &self,
        catalog: &mut Catalog,
        target: Target,
        only: Option<Timeline>,
    ) -> Result<Plan, Outside> {
        catalog.list_hours(self.archive, |objects, hours| match target {
            Target::Newest => false,
            Target::Time(time_ms) => hours.meets(time_ms, time_ms),
            Target::Revision(revision) => objects.bases.windows(2).any(|pair| {
                (pair[0].mark.revision..pair[1].mark.revision).contains(&revision)
                    && hours.meets(pair[0].mark.time_ms, pair[1].mark.time_ms)
            }),
        })?;
        let mut may_list_again = true;
        loop {
            let planned = match target {
                Target::Newest => self.newest(catalog, only),
                Target::Revision(revision) => self.at_revision(catalog, revision, only),
                Target::Time(time_ms) => self.at_time(catalog, time_ms, only),
            };
            match planned {
                // Segments have been merged since the listing.
                Err(Outside::Failed(why))
                    if why.fault == ArchiveFault::Missing && may_list_again =>
                {
                    (*catalog, may_list_again) =
                        (Catalog::whole(self.archive, catalog.now_ms)?, false);
                }
                Err(Outside::Untimed(..)) if catalog.list_hours(self.archive, |_, _| true)? => {}
                planned => return planned,
            }
        }
    }

    fn newest(&self, catalog: &Catalog, only: Option<Timeline>) -> Result<Plan, Outside> {
        let timelines = catalog.with_bases(only);
        let &(timeline, objects) = timelines.first().ok_or(Outside::Beyond(None))?;
        let last = objects.last().expect("it has a base");
        let mut end = TimeMark { revision: last.last(), time_ms: objects.end_ms(catalog.now_ms) };
        let hole = objects.reach(&objects.bases[objects.bases.len() - 1]);
        if hole.after.is_some() {
            // Uploads run side by side, so a runner that dies may leave a later one alone.
            let (reached, segments) = (hole.before.end(), self.segments(&last)?);
            let unstored = self.segment(&segments[segments.len() - 1])?.unstored_from;
            end = if unstored.is_some_and(|it| it <= reached.revision + 1) { reached } else { end };
        }
        let mut warnings = Vec::new();
        let age_ms = catalog.now_ms.saturating_sub(end.time_ms);
        if age_ms > FRESH_MS {
            warnings.push(format!(
                "the newest state is {} old. Later changes of the cluster are not in the archive",
                rough_time(age_ms)
            ));
        }
        warnings.extend(catalog.unbased().filter(|_| only.is_none()).map(|newer| {
            format!("timeline {newer} is newer, but it has no base and cannot be restored")
        }));
        warnings.extend(timelines[1..].iter().find_map(|(other, theirs)| {
            let why = looks_likelier(theirs, objects, catalog.now_ms)?;
            let (revision, time_ms) = (theirs.last()?.last(), theirs.end_ms(catalog.now_ms));
            Some(format!(
                "this is the newest timeline, {timeline}, but {why}. If the cluster has lost its \
                 data, you want --timeline={other}, which ends at revision {revision}, of {}",
                exact_time(time_ms)
            ))
        }));
        let (revision, between_ms) = (end.revision, (end.time_ms, end.time_ms));
        Ok(Plan { timeline, revision, between_ms, until_ms: u64::MAX, warnings })
    }

    fn at_revision(
        &self,
        catalog: &Catalog,
        revision: i64,
        only: Option<Timeline>,
    ) -> Result<Plan, Outside> {
        let mut found = catalog.with_bases(only);
        found.retain(|(_, objects)| {
            objects.bases[0].mark.revision <= revision
                && objects.last().is_some_and(|run| revision <= run.last())
        });
        let (timeline, objects) = match found[..] {
            [] => return Err(catalog.beyond(only, |mark| revision.abs_diff(mark.revision))),
            [one] => one,
            _ => return Err(Outside::Ambiguous(found.iter().map(|(id, _)| *id).collect())),
        };
        let mut marks: Vec<_> = objects.states().flat_map(|run| [run.from(), run.to()]).collect();
        let has_it =
            |run: &&SegmentRun| (run.from().revision..=run.to().revision).contains(&revision);
        if let Some(run) = objects.runs.iter().find(has_it) {
            // The time is only shown, so damage is left to the replay.
            marks.extend(self.segments(run).into_iter().flatten().map(|it| it.segment.mark));
        }
        let after = marks.iter().filter(|it| it.revision >= revision).min();
        let before = marks.iter().filter(|it| it.revision < revision).max();
        let before = after.filter(|it| it.revision == revision).or(before).expect("a base is");
        let between_ms = (before.time_ms, after.unwrap_or(before).time_ms.max(before.time_ms));
        Ok(Plan { timeline, revision, between_ms, until_ms: u64::MAX, warnings: Vec::new() })
    }

    fn at_time(
        &self,
        catalog: &Catalog,
        time_ms: u64,
        only: Option<Timeline>,
    ) -> Result<Plan, Outside> {
        let mut findings = Vec::new();
        for (timeline, objects) in catalog.with_bases(only) {
            findings.extend(objects.findings_at(time_ms).into_iter().map(|it| (timeline, it)));
        }
        findings.sort_by_key(|(_, finding)| finding.rank());
        let mut states: Vec<(Timeline, TimeMark, TimeFinding)> = Vec::new();
        for (timeline, finding) in findings {
            let mark = match (finding, states.first()) {
                // Another runner has seen the same.
                (TimeFinding::Within(run), Some((best, _, TimeFinding::Within(own))))
                    if *best == timeline
                        && run.first() <= own.last() + 1
                        && own.first() <= run.last() + 1 =>
                {
                    continue;
                }
                (TimeFinding::Within(run), _) => {
                    self.mark_within(&run, catalog.bases(timeline), time_ms)?
                }
                (_, Some(_)) => break,
                (TimeFinding::Between(mark) | TimeFinding::After(mark), None) => mark,
                (TimeFinding::Untimed(marks), None) => {
                    let is_there = |mark: &TimeMark| catalog.has_state(timeline, mark.revision);
                    return Err(Outside::Untimed(
                        timeline,
                        marks.into_iter().filter(is_there).collect(),
                    ));
                }
            };
            let has_base = mark.revision >= catalog.bases(timeline)[0].mark.revision;
            states.extend(has_base.then_some((timeline, mark, finding)));
        }
        let Some(&(timeline, mark, _)) = states.first() else {
            return Err(catalog.beyond(only, |mark| time_ms.abs_diff(mark.time_ms)));
        };
        let warnings = states[1..].iter().map(|(other, mark, _)| {
            let why = "two runners were not on one timeline, or a clock was wrong";
            format!("that time has another state too, since {why}: {}", flags_of(*other, *mark))
        });
        let unwatched = (time_ms > mark.time_ms + STEADY_MS).then(|| {
            format!(
                "no runner was watching at that time. No key changed, but access control, users \
                 and leases are those of {}: check them",
                exact_time(mark.time_ms)
            )
        });
        let (revision, between_ms) = (mark.revision, (mark.time_ms, mark.time_ms));
        let warnings = warnings.chain(unwatched).collect();
        Ok(Plan { timeline, revision, between_ms, until_ms: time_ms, warnings })
    }

    /// The last mark up to a time. A base of that moment may be further than the segments.
    fn mark_within(
        &self,
        run: &SegmentRun,
        bases: &[Object],
        time_ms: u64,
    ) -> Result<TimeMark, ArchiveError> {
        let segments = if run.is_base() { Vec::new() } else { self.segments(run)? };
        let marks = segments.iter().map(|it| it.segment.mark).filter(|it| it.time_ms <= time_ms);
        let mark = marks.max().unwrap_or(run.from());
        let is_beside = |base: &&Object| {
            (mark.time_ms..=time_ms).contains(&base.mark.time_ms)
                && base.mark.revision <= run.last()
        };
        Ok(bases.iter().filter(is_beside).map(|base| base.mark).fold(mark, TimeMark::max))
    }
}

/// Why an operator may mean an earlier timeline and not the newest.
fn looks_likelier(
    earlier: &TimelineObjects,
    newest: &TimelineObjects,
    now_ms: u64,
) -> Option<&'static str> {
    if earlier.last()?.last() > newest.last()?.last() {
        Some("an earlier one has higher revisions")
    } else if earlier.bases.last()?.bytes / 2 > newest.bases.last()?.bytes {
        Some("an earlier one has more than twice the data")
    } else {
        let [theirs, own] = [earlier, newest].map(|objects| objects.end_ms(now_ms));
        (own > now_ms + SKEW_MS || theirs > own + SKEW_MS && theirs <= now_ms)
            .then_some("a clock was wrong")
    }
}

/// A length of time for people.
#[must_use]
pub fn rough_time(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

impl Catalog {
    /// The timelines that can be restored, the newest first.
    fn with_bases(&self, only: Option<Timeline>) -> Vec<(Timeline, &TimelineObjects)> {
        let mut timelines = self.by_age();
        timelines.retain(|(id, it)| !it.bases.is_empty() && only.is_none_or(|only| only == *id));
        timelines
    }

    fn has_state(&self, timeline: Timeline, revision: i64) -> bool {
        let mut spans = self.spans().into_iter().filter(|span| span.timeline == timeline);
        spans.any(|span| (span.from.revision..=span.to.revision).contains(&revision))
    }

    fn beyond(&self, only: Option<Timeline>, distance: impl Fn(TimeMark) -> u64) -> Outside {
        let spans =
            self.spans().into_iter().filter(|it| only.is_none_or(|only| only == it.timeline));
        let ends = spans.flat_map(|span| [(span.timeline, span.from), (span.timeline, span.to)]);
        Outside::Beyond(ends.min_by_key(|(_, mark)| distance(*mark)))
    }
}
