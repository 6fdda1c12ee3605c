//! What cursors read from: versions by key, some of which may have to be brought into memory first.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::base::{ChangeId, Revision, Sub};

pub use crate::shard::tree::{ReadStop, Walk};

/// The state that a read sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AsOf {
    /// The newest there is, writes in flight included where the source has them.
    Newest,
    /// As of a revision that is applied and held.
    At(Revision),
}

/// What is wanted of the versions in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// How many there are.
    Count,
    /// All but their values.
    Keys,
    /// All of them.
    Values,
}

/// Part of a count that may take several slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialCount {
    /// The whole count.
    Total(u64),
    /// Go on from here.
    Partly(CountState),
}

/// How far a sliced count has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountState {
    /// Keys created less keys deleted, so far.
    pub net: i64,
    /// By the changes up to here.
    pub reached: ChangeId,
}

impl CountState {
    /// The start of a count as of `revision`.
    #[must_use]
    pub fn new(revision: Revision) -> CountState {
        CountState { net: 0, reached: (revision, Sub(u32::MAX)) }
    }
}

/// Sees each key of a walk with its live version, if it has one.
pub type VersionVisitor<'a> = dyn FnMut(&[u8], Option<&Arc<Record>>) -> ControlFlow<()> + 'a;

/// Versions by key.
pub trait VersionSource {
    /// Visits the keys of `range` in this direction, those without a live version too: all, or
    /// those that follow `after`. A version may share the memory of the page that it is read from.
    /// Unless values are wanted, it may come without its own.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged. What was visited before stays true.
    fn walk(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted: (AsOf, Content),
        visit: &mut VersionVisitor<'_>,
    ) -> Result<Walk, ReadStop>;

    /// Counts the live keys of `range`, looking at about `budget` changes.
    ///
    /// # Errors
    /// [`ReadStop`]: nothing was counted in this slice.
    fn count_slice(
        &self,
        range: &KeyRange,
        as_of: AsOf,
        from: CountState,
        budget: usize,
    ) -> Result<PartialCount, ReadStop>;

    /// Whether counting as of a revision costs more than walking the range would.
    fn counts_slower_than_walking(&self, range: &KeyRange, as_of: AsOf) -> bool;
}
