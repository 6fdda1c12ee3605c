//! Reading a tree: a view that never waits.
//!
//! Every call starts at the root and ends at what it was asked for or at a page that is missing.
//! Then it says which pages it wants and is called again, a walk after the last key that it
//! visited: in a leaf that may hold no further one, so that it needs the next leaf, too. A cache
//! has to hold two pages of each level, and of leaves the patches, too, and must not drop the first
//! page of a request for the others of it: the smallest one that does so only makes a reader slow.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::TreeKind;
use super::aggregate::{Aggregate, Child, Root, measure, measure_and_hash};
use super::leaf::Leaf;
use super::page::{LeafEntry, Page};
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::PAGES_AHEAD;
use crate::base::range::{Direction, KeyRange, RangeEnd};
use crate::base::record::Malformed;
use crate::shard::pages::{PageRef, Pages};

/// A page that is not what it has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// The page.
    pub page: PageRef,
    /// What is wrong with it.
    pub what: &'static str,
}

impl std::fmt::Display for Damaged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Damaged { page, what } = self;
        write!(f, "the page of {} units at unit {} is damaged: {what}", page.units, page.unit)
    }
}

/// Why a call did not get to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadStop {
    /// These pages have to be in memory first, the first of them above all. What was visited
    /// before stays true.
    Wanted(Vec<PageRef>),
    /// The tree cannot be read here.
    Damaged(Damaged),
}

/// How a walk ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// There is no further entry in the range.
    Ended,
    /// The visitor broke off.
    Broken,
}

/// Sees each entry of a walk.
pub type EntryVisitor<'a> = dyn FnMut(LeafEntry<'_>) -> ControlFlow<()> + 'a;

/// A tree as of one root. Holds nothing: it is made for a call and thrown away.
#[derive(Clone, Copy)]
pub struct TreeReader<'a> {
    kind: TreeKind,
    root: Option<Root>,
    pages: &'a dyn Pages,
}

impl std::fmt::Debug for TreeReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TreeReader({:?} at {:?})", self.kind, self.root)
    }
}

/// The pages of a leaf on a way through all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafPages {
    /// The branches that it is the first leaf of, then its own.
    pub pages: Vec<PageRef>,
    /// What the next one begins at.
    pub next: Option<Vec<u8>>,
}

/// Which entries a walk or a sum is about.
#[derive(Clone, Copy)]
pub(super) struct Bounds<'a> {
    from: Bound<&'a [u8]>,
    to: Bound<&'a [u8]>,
}

impl<'a> TreeReader<'a> {
    /// Reads the tree `kind` at `root`; none is the empty tree.
    #[must_use]
    pub fn new(kind: TreeKind, root: Option<Root>, pages: &'a dyn Pages) -> TreeReader<'a> {
        TreeReader { kind, root, pages }
    }

    /// The value beside `key`, if the tree holds it.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadStop> {
        let Some(root) = self.root else { return Ok(None) };
        let mut child = Child::of(&root);
        for level in (1..=root.height).rev() {
            let page = open(self.pages, self.kind, child.at, level)?;
            let below = page.child_of(key).and_then(|place| page.child(place));
            child = below.map_err(|what| damaged(child.at, what))?;
        }
        if is_planted(Canary::PatchIgnored) {
            child.patch = None;
        }
        let leaf = Leaf::open(self.pages, self.kind, &child)?;
        Ok(leaf.get(key)?.map(|entry| entry.value_bytes()))
    }

    /// The first page on the way to `key` that is not in memory, and its level. That counts as no
    /// use of the leaf.
    #[must_use]
    pub fn missing(&self, key: &[u8]) -> Option<(PageRef, u8)> {
        let root = self.root?;
        let mut at = root.page;
        let mut level = root.height;
        while level > 0 {
            // The read that needs a damaged page reports it.
            let Ok(page) = open(self.pages, self.kind, at, level) else { break };
            at = page.child_of(key).and_then(|place| page.child(place)).ok()?.at;
            level -= 1;
        }
        (!self.pages.holds(at)).then_some((at, level))
    }

    /// Visits the entries of `range` above `after`, in order.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn walk(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        let Bounds { mut from, to } = Bounds::of(range);
        if let Some(after) = after.filter(|after| *after >= &range.start[..]) {
            from = Bound::Excluded(after);
        }
        self.walk_within(range, Bounds { from, to }, Direction::Ascending, visit)
    }

    /// Visits the entries of `range` below `before`, the last one first.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn walk_back(
        &self,
        range: &KeyRange,
        before: Option<&[u8]>,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        let Bounds { from, mut to } = Bounds::of(range);
        if let Some(before) = before.filter(|before| !range.ends_before(before)) {
            to = Bound::Excluded(before);
        }
        self.walk_within(range, Bounds { from, to }, Direction::Descending, visit)
    }

    /// Sums up `range` but for its hash, at the cost of one descent to each of its ends.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn count(&self, range: &KeyRange) -> Result<Aggregate, ReadStop> {
        self.sum(range, measure)
    }

    /// Sums up `range`, its hash included, which is more expensive by the leaves at its ends.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn digest(&self, range: &KeyRange) -> Result<Aggregate, ReadStop> {
        self.sum(range, measure_and_hash)
    }

    /// The pages of the leaf that holds `from` if the tree does, with the branches that it is the
    /// first leaf of; and what the next leaf begins at, if there is one.
    ///
    /// # Errors
    /// [`ReadStop`] when a branch is missing or damaged.
    pub fn leaf_at(&self, from: &[u8]) -> Result<Option<LeafPages>, ReadStop> {
        let Some(root) = self.root else { return Ok(None) };
        let mut found = LeafPages { pages: Vec::new(), next: None };
        let mut child = Child::of(&root);
        for level in (1..=root.height).rev() {
            let at = child.at;
            let page = open(self.pages, self.kind, at, level)?;
            let read = |what: Malformed| damaged(at, what);
            let place = page.child_of(from).map_err(read)?;
            if place == 0 {
                found.pages.push(at);
            } else {
                // Only what is above all of these branches is entered here for the first time.
                found.pages.clear();
            }
            if place + 1 < page.len() {
                found.next = Some(page.entry(place + 1).map_err(read)?.key().to_vec());
            }
            child = page.child(place).map_err(read)?;
        }
        found.pages.extend(child.pages());
        Ok(Some(found))
    }

    fn walk_within(
        &self,
        range: &KeyRange,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        let Some(root) = self.root.filter(|_| !range.is_empty()) else { return Ok(Walk::Ended) };
        match self.walk_page(&Child::of(&root), root.height, bounds, direction, visit)? {
            ControlFlow::Continue(()) => Ok(Walk::Ended),
            ControlFlow::Break(()) => Ok(Walk::Broken),
        }
    }

    fn walk_page(
        &self,
        child: &Child,
        level: u8,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<ControlFlow<()>, ReadStop> {
        if level == 0 {
            let leaf = Leaf::open(self.pages, self.kind, child)?;
            let mut span = leaf.within(bounds)?;
            while let Some(entry) = leaf.next(&mut span, direction)? {
                if visit(entry).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        }
        let page = open(self.pages, self.kind, child.at, level)?;
        let read = |what: Malformed| damaged(child.at, what);
        let (low, high) = bounds.within(&page, level).map_err(read)?;
        let place = |step: usize| match direction {
            Direction::Ascending => low + step,
            Direction::Descending => high - 1 - step,
        };
        let steps = high.saturating_sub(low);
        for step in 0..steps {
            let below = page.child(place(step)).map_err(read)?;
            match self.walk_page(&below, level - 1, bounds, direction, visit) {
                Ok(ControlFlow::Continue(())) => {}
                // A walk that came through a whole leaf reads ahead. One that begins does not: it
                // may end here, or go on where it stopped with the next leaf in memory already.
                // Nor does one that has a part of the leaf, which a small cache would drop for it.
                Err(ReadStop::Wanted(mut wanted))
                    if level == 1 && step > 0 && below.pages().eq(wanted.iter().copied()) =>
                {
                    for step in step + 1..steps {
                        let below = page.child(place(step)).map_err(read)?;
                        wanted.extend(below.pages().filter(|at| !self.pages.holds(*at)));
                        if wanted.len() >= PAGES_AHEAD {
                            break;
                        }
                    }
                    return Err(ReadStop::Wanted(wanted));
                }
                other => return other,
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn sum(&self, range: &KeyRange, measure: Measure) -> Result<Aggregate, ReadStop> {
        let Some(root) = self.root.filter(|_| !range.is_empty()) else {
            return Ok(Aggregate::EMPTY);
        };
        match Bounds::of(range) {
            Bounds { from: Bound::Unbounded, to: Bound::Unbounded } => Ok(root.total),
            bounds => self.sum_page(&Child::of(&root), root.height, bounds, measure),
        }
    }

    fn sum_page(
        &self,
        child: &Child,
        level: u8,
        bounds: Bounds<'_>,
        measure: Measure,
    ) -> Result<Aggregate, ReadStop> {
        if level == 0 {
            let leaf = Leaf::open(self.pages, self.kind, child)?;
            return leaf.sum(self.kind, leaf.within(bounds)?, measure);
        }
        let page = open(self.pages, self.kind, child.at, level)?;
        let read = |what: Malformed| damaged(child.at, what);
        let (low, high) = bounds.within(&page, level).map_err(read)?;
        let mut sum = Aggregate::EMPTY;
        // Both ends are asked for at once.
        let mut wanted = Vec::new();
        for place in low..high {
            let below = page.child(place).map_err(read)?;
            // What lies between the ends is whole.
            let from = if place == low { bounds.from } else { Bound::Unbounded };
            let to = if place == high - 1 { bounds.to } else { Bound::Unbounded };
            if (from, to) == (Bound::Unbounded, Bound::Unbounded) {
                sum.add(&below.total);
                continue;
            }
            match self.sum_page(&below, level - 1, Bounds { from, to }, measure) {
                Ok(part) => sum.add(&part),
                Err(ReadStop::Wanted(pages)) => wanted.extend(pages),
                Err(stop) => return Err(stop),
            }
        }
        if wanted.is_empty() { Ok(sum) } else { Err(ReadStop::Wanted(wanted)) }
    }
}

/// What an entry counts as.
pub(super) type Measure = fn(TreeKind, u8, &[u8], usize) -> Result<Aggregate, Malformed>;

impl<'a> Bounds<'a> {
    fn of(range: &'a KeyRange) -> Bounds<'a> {
        let from = match &range.start[..] {
            [] if range.end != RangeEnd::Single => Bound::Unbounded,
            start => Bound::Included(start),
        };
        let to = match &range.end {
            RangeEnd::Single => Bound::Included(&range.start[..]),
            RangeEnd::Open => Bound::Unbounded,
            RangeEnd::Before(end) => Bound::Excluded(&end[..]),
        };
        Bounds { from, to }
    }

    /// The entries of a page that these bounds are about: of a branch, the children that may
    /// hold such. From the first to before the second; none if they cross.
    pub(super) fn within(&self, page: &Page, level: u8) -> Result<(usize, usize), Malformed> {
        let is_leaf = level == 0;
        let low = match self.from {
            Bound::Unbounded => 0,
            Bound::Included(key) | Bound::Excluded(key) if !is_leaf => page.child_of(key)?,
            Bound::Included(key) => page.find(key)?.unwrap_or_else(|at| at),
            Bound::Excluded(key) => page.find(key)?.map_or_else(|at| at, |at| at + 1),
        };
        let high = match self.to {
            Bound::Unbounded => page.len(),
            Bound::Included(key) => page.find(key)?.map_or_else(|at| at, |at| at + 1),
            Bound::Excluded(key) => page.find(key)?.unwrap_or_else(|at| at),
        };
        // What is below the first separator would be in the first child.
        Ok((low, if is_leaf { high } else { high.max(1) }))
    }
}

pub(super) fn damaged(page: PageRef, what: Malformed) -> ReadStop {
    ReadStop::Damaged(Damaged { page, what: what.0 })
}

/// The page at `at`, if it is in memory and what it has to be.
pub(super) fn open(
    pages: &dyn Pages,
    kind: TreeKind,
    at: PageRef,
    level: u8,
) -> Result<Page, ReadStop> {
    let Some(bytes) = pages.page(at) else { return Err(ReadStop::Wanted(vec![at])) };
    if bytes.len() != at.logical as usize {
        return Err(damaged(at, Malformed("a page of another length than its branch says")));
    }
    Page::open(bytes, kind, level).map_err(|what| damaged(at, what))
}
