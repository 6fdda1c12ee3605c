//! One shard's part of a Range: what it is asked, and the run of versions that it answers.
//!
//! A run holds what the answer needs and little more, since a client may take its time over a long
//! answer: no values where keys are wanted, no more than the limit where the best of a range are
//! wanted, and no page of which it shows the smaller part.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::comparison::KeyComparison;
use super::cursor::{Budget, CursorStep, RangeCursor};
pub use super::source::Content;
use super::source::{AsOf, CountState, PartialCount, ReadStop, VersionSource};
use crate::base::Revision;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::wire::etcdserverpb::RangeRequest;
use crate::wire::etcdserverpb::range_request::SortTarget;

/// Bounds on revisions; 0 bounds nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Filter {
    min_mod: i64,
    max_mod: i64,
    min_create: i64,
    max_create: i64,
}

impl Filter {
    pub(super) fn of(request: &RangeRequest) -> Filter {
        Filter {
            min_mod: request.min_mod_revision,
            max_mod: request.max_mod_revision,
            min_create: request.min_create_revision,
            max_create: request.max_create_revision,
        }
    }

    pub(super) fn passes(&self, record: &Record) -> bool {
        let within =
            |at: i64, min: i64, max: i64| (min == 0 || at >= min) && (max == 0 || at <= max);
        within(record.revision.0, self.min_mod, self.max_mod)
            && within(record.create.0, self.min_create, self.max_create)
    }
}

/// An order of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sorting {
    pub(super) target: SortTarget,
    pub(super) direction: Direction,
}

impl Sorting {
    /// Equal targets follow each other as their keys do, ascending, whichever way the targets are
    /// sorted.
    pub(super) fn compare(self, a: &Record, b: &Record) -> Ordering {
        let ascending = match self.target {
            SortTarget::Key => a.key().cmp(b.key()),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create.cmp(&b.create),
            SortTarget::Mod => a.revision.cmp(&b.revision),
            SortTarget::Value => a.value().cmp(b.value()),
        };
        let by_target = match self.direction {
            Direction::Ascending => ascending,
            Direction::Descending => ascending.reverse(),
        };
        by_target.then_with(|| a.key().cmp(b.key()))
    }
}

/// What one shard is asked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardAsk {
    /// The keys.
    pub range: KeyRange,
    /// The state to read.
    pub as_of: AsOf,
    /// What is wanted of them.
    pub content: Content,
    /// The order in which they are read.
    pub direction: Direction,
    /// Where to go on, if this is not the first ask.
    pub after: Option<Bytes>,
    /// Versions at most; `None` for all.
    pub limit: Option<usize>,
    /// Whether the count is wanted.
    pub count: bool,
    pub(super) filter: Filter,
    /// The order by which the limit chooses, if that is not the order in which they are read.
    pub(super) best_by: Option<Sorting>,
    /// Only versions for which this does not hold are wanted.
    pub(super) violating: Option<KeyComparison>,
}

impl ShardAsk {
    /// Everything in a range, in key order.
    #[must_use]
    pub fn all(range: KeyRange, as_of: AsOf, content: Content) -> ShardAsk {
        ShardAsk {
            range,
            as_of,
            content,
            direction: Direction::Ascending,
            after: None,
            limit: None,
            count: true,
            filter: Filter::default(),
            best_by: None,
            violating: None,
        }
    }

    /// The number of live keys in a range, and the first of them for which a comparison fails.
    #[must_use]
    pub fn first_violating(range: KeyRange, comparison: KeyComparison) -> ShardAsk {
        let content = if comparison.needs_value() { Content::Values } else { Content::Keys };
        let all = ShardAsk::all(range, AsOf::Newest, content);
        ShardAsk { limit: Some(1), violating: Some(comparison), ..all }
    }

    /// The same of another state.
    #[must_use]
    pub fn read_at(&self, as_of: AsOf) -> ShardAsk {
        ShardAsk { as_of, ..self.clone() }
    }

    /// The same of a part of its range, with a limit that is higher by so many versions.
    #[must_use]
    pub fn part_with_more(&self, range: KeyRange, versions: usize) -> ShardAsk {
        let limit = self.limit.map(|limit| limit.saturating_add(versions));
        ShardAsk { range, limit, ..self.clone() }
    }
}

/// What one shard answers.
#[derive(Clone, Debug, Default)]
pub struct ShardRun {
    /// Live versions in the order in which they were asked for.
    pub records: Vec<Arc<Record>>,
    /// Whether the limit left out any that follow these.
    pub more: bool,
    /// Live keys of the range, filtered or not; 0 if they were not asked for.
    pub count: u64,
}

/// How a slice of a shard's part ended.
#[derive(Debug)]
pub enum SliceProgress {
    /// The run is complete.
    Done(ShardRun),
    /// The budget is used up.
    Paused,
}

/// A shard's part of a Range under way.
#[derive(Debug)]
pub struct ShardRange {
    ask: ShardAsk,
    cursor: RangeCursor,
    counting: Counting,
    stage: RunStage,
    run: ShardRun,
    /// Bytes of the versions in the run.
    bytes: usize,
    /// The last of the best so far: what comes after it is none of them.
    last_best: Option<Arc<Record>>,
}

/// How the count comes about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counting {
    /// Not at all.
    Not,
    /// By visiting the whole range.
    Walking,
    /// From the counts that the source keeps.
    Apart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunStage {
    /// Takes records up to the limit.
    Take,
    /// Counts what lies beyond the limit by visiting it.
    Pass,
    /// Counts apart from visiting.
    Count(CountState),
    Done,
}

impl ShardRange {
    /// Begins what was asked.
    #[must_use]
    pub fn new(ask: ShardAsk, source: &dyn VersionSource) -> ShardRange {
        let goes_on = ask.after.is_some();
        assert!(!goes_on || !ask.count, "a count was asked for from the middle of a range");
        let takes = ask.content != Content::Count;
        let visits_all =
            takes && (ask.limit.is_none() || ask.best_by.is_some() || ask.violating.is_some());
        let counting = match ask.count {
            false => Counting::Not,
            true if visits_all => Counting::Walking,
            true if source.counts_slower_than_walking(&ask.range, ask.as_of) => Counting::Walking,
            true => Counting::Apart,
        };
        let mut cursor = RangeCursor::new(ask.range.clone(), ask.direction, ask.as_of);
        cursor.want(ask.content);
        if let Some(after) = &ask.after {
            cursor = cursor.after(after.clone());
        }
        let (stage, run, last_best) = (RunStage::Take, ShardRun::default(), None);
        let mut begun = ShardRange { ask, cursor, counting, stage, run, bytes: 0, last_best };
        if !takes {
            begun.stage = begun.stage_after(RunStage::Take);
        }
        begun
    }

    /// All of what was asked at once: for callers that bound the work otherwise.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    #[cfg(test)]
    pub fn run(ask: ShardAsk, source: &dyn VersionSource) -> Result<ShardRun, ReadStop> {
        let mut range = ShardRange::new(ask, source);
        loop {
            if let SliceProgress::Done(run) = range.step(source, Budget::UNBOUNDED)? {
                return Ok(run);
            }
        }
    }

    /// What the run holds so far: how many versions, and their bytes.
    #[must_use]
    pub fn taken(&self) -> (usize, usize) {
        (self.run.records.len(), self.bytes)
    }

    /// How many keys it has looked at.
    #[must_use]
    pub fn visited(&self) -> usize {
        self.cursor.visited()
    }

    /// Goes on for one slice.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next slice goes on from there.
    pub fn step(
        &mut self,
        source: &dyn VersionSource,
        budget: Budget,
    ) -> Result<SliceProgress, ReadStop> {
        let bytes = if self.ask.content == Content::Values { budget.bytes } else { usize::MAX };
        let budget = Budget { bytes, ..budget };
        loop {
            let step = match self.stage {
                RunStage::Take => match self.ask.best_by {
                    Some(sorting) => self.take_best(source, budget, sorting)?,
                    None => self.take(source, budget)?,
                },
                RunStage::Pass => self.pass(source, budget)?,
                RunStage::Count(state) => self.count(source, budget, state)?,
                RunStage::Done => return Ok(SliceProgress::Done(std::mem::take(&mut self.run))),
            };
            match step {
                CursorStep::Ended => self.stage = self.stage_after(RunStage::Pass),
                CursorStep::Full => self.stage = self.stage_after(RunStage::Take),
                CursorStep::Paused => return Ok(SliceProgress::Paused),
            }
        }
    }

    /// What follows when a stage's own work is done; a walk that reached the end of the range
    /// has done the work of `Pass`, too.
    fn stage_after(&self, stage: RunStage) -> RunStage {
        match (stage, self.counting) {
            (RunStage::Take, Counting::Walking) => RunStage::Pass,
            _ if self.stage_counts() => RunStage::Done,
            (_, Counting::Apart) => RunStage::Count(match self.ask.as_of {
                AsOf::Newest => CountState::new(Revision::EMPTY),
                AsOf::At(revision) => CountState::new(revision),
            }),
            _ => RunStage::Done,
        }
    }

    fn stage_counts(&self) -> bool {
        matches!(self.stage, RunStage::Count(_))
    }

    /// Takes what comes first, up to the limit.
    fn take(&mut self, source: &dyn VersionSource, budget: Budget) -> Result<CursorStep, ReadStop> {
        let ShardRange { ask, cursor, counting, run, .. } = self;
        let limit = ask.limit.unwrap_or(usize::MAX);
        let first = run.records.len();
        let mut seen = 0;
        let step = cursor.step(source, budget, |record| {
            let passes = ask.filter.passes(record)
                && ask.violating.as_ref().is_none_or(|comparison| !comparison.holds(Some(record)));
            if passes && run.records.len() >= limit {
                run.more = true;
                return ControlFlow::Break(());
            }
            seen += 1;
            run.count += u64::from(*counting == Counting::Walking);
            if passes {
                run.records.push(shown(record, ask.content));
            }
            ControlFlow::Continue(())
        });
        // What shares the memory of a page keeps all of it. That saves a copy where most of the
        // page is shown, which a short run and one that passes over much do not tell.
        let taken = &mut run.records[first..];
        if first == 0 || taken.len() < seen / 2 {
            taken.iter_mut().for_each(own);
        }
        self.bytes += bytes_of(taken);
        step
    }

    /// Looks at everything and keeps what is best, up to the limit.
    fn take_best(
        &mut self,
        source: &dyn VersionSource,
        budget: Budget,
        sorting: Sorting,
    ) -> Result<CursorStep, ReadStop> {
        let ShardRange { ask, cursor, counting, run, last_best, .. } = self;
        let limit = ask.limit.unwrap_or(usize::MAX);
        let step = cursor.step(source, budget, |record| {
            run.count += u64::from(*counting == Counting::Walking);
            let is_behind = |last: &Arc<Record>| sorting.compare(last, record).is_lt();
            if !ask.filter.passes(record) || last_best.as_ref().is_some_and(is_behind) {
                return ControlFlow::Continue(());
            }
            let mut record = shown(record, ask.content);
            own(&mut record);
            run.records.push(record);
            if run.records.len() >= limit.saturating_mul(2) {
                *last_best = keep_best(&mut run.records, limit, sorting);
            }
            ControlFlow::Continue(())
        })?;
        self.bytes = bytes_of(&run.records);
        if step == CursorStep::Ended {
            keep_best(&mut run.records, limit, sorting);
            run.records.sort_unstable_by(|a, b| ask.direction.compare(a.key(), b.key()));
        }
        Ok(step)
    }

    fn pass(&mut self, source: &dyn VersionSource, budget: Budget) -> Result<CursorStep, ReadStop> {
        let run = &mut self.run;
        let budget = Budget { bytes: usize::MAX, ..budget };
        self.cursor.want(Content::Count);
        self.cursor.step(source, budget, |_| {
            run.count += 1;
            ControlFlow::Continue(())
        })
    }

    fn count(
        &mut self,
        source: &dyn VersionSource,
        budget: Budget,
        state: CountState,
    ) -> Result<CursorStep, ReadStop> {
        let counted = source.count_slice(&self.ask.range, self.ask.as_of, state, budget.keys)?;
        Ok(match counted {
            PartialCount::Total(count) => {
                self.run.count = count;
                CursorStep::Ended
            }
            PartialCount::Partly(state) => {
                self.stage = RunStage::Count(state);
                CursorStep::Paused
            }
        })
    }
}

fn bytes_of(records: &[Arc<Record>]) -> usize {
    records.iter().map(|record| record.kv().len()).sum()
}

/// What a run keeps of a version.
fn shown(record: &Arc<Record>, content: Content) -> Arc<Record> {
    match content {
        Content::Values => Arc::clone(record),
        Content::Keys | Content::Count => Arc::new(record.without_value()),
    }
}

/// Gives a version memory of its own.
pub(in crate::shard) fn own(record: &mut Arc<Record>) {
    if record.shares_memory() {
        *record = Arc::new(record.copied());
    }
}

/// Drops all but the first `limit` by an order. The last of them, if any was dropped.
fn keep_best(
    records: &mut Vec<Arc<Record>>,
    limit: usize,
    sorting: Sorting,
) -> Option<Arc<Record>> {
    let last = limit.checked_sub(1).filter(|_| records.len() > limit)?;
    let (_, last, _) = records.select_nth_unstable_by(last, |a, b| sorting.compare(a, b));
    let last = Arc::clone(last);
    records.truncate(limit);
    Some(last)
}
