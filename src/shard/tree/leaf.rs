//! A leaf and its patch.
//!
//! Where a checkpoint changes little of a leaf of `current`, it does not write the leaf again but
//! puts what changed into a page of its own beside it, the **patch**: a page like a leaf, whose
//! entries stand before those of the same key in the leaf. A patch only puts: what takes entries
//! out writes the leaf again, as does a change that finds a patch grown too large.

use std::cmp::Ordering;

use bytes::Bytes;

use super::TreeKind;
use super::aggregate::{Aggregate, Child, measure_and_hash};
use super::page::{LeafEntry, Page};
use super::read::{Bounds, Measure, ReadStop, damaged, open};
use crate::base::range::Direction;
use crate::base::record::Malformed;
use crate::shard::pages::{PageRef, Pages};

/// A leaf as its patch changes it.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    page: Sheet,
    patch: Option<Sheet>,
}

/// A page and where it is from.
#[derive(Clone, Debug)]
struct Sheet {
    at: PageRef,
    page: Page,
}

/// The entries that a way through a leaf has ahead.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeafSpan {
    page: LeafRun,
    patch: LeafRun,
}

/// Entries of one page, from the first to before the second.
#[derive(Clone, Copy, Debug, Default)]
struct LeafRun {
    low: usize,
    high: usize,
}

impl Leaf {
    /// Opens the leaf that is `child`. What of its pages is missing is wanted at once.
    pub(super) fn open(pages: &dyn Pages, kind: TreeKind, child: &Child) -> Result<Leaf, ReadStop> {
        let sheet = |at| Ok(Sheet { at, page: open(pages, kind, at, 0)? });
        match (sheet(child.at), child.patch.map(sheet).transpose()) {
            (Ok(page), Ok(patch)) => Ok(Leaf { page, patch }),
            (Err(ReadStop::Wanted(mut wanted)), Err(ReadStop::Wanted(patch))) => {
                wanted.extend(patch);
                Err(ReadStop::Wanted(wanted))
            }
            (Err(stop), _) | (_, Err(stop)) => Err(stop),
        }
    }

    /// The entry of `key`.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<LeafEntry<'_>>, ReadStop> {
        for sheet in self.patch.iter().chain([&self.page]) {
            if let Ok(place) = sheet.page.find(key).map_err(|what| damaged(sheet.at, what))? {
                return sheet.entry(place).map(Some);
            }
        }
        Ok(None)
    }

    /// The same leaf with another patch.
    pub(super) fn with_patch(
        self,
        kind: TreeKind,
        at: PageRef,
        bytes: Bytes,
    ) -> Result<Leaf, ReadStop> {
        let page = Page::open(bytes, kind, 0).map_err(|what| damaged(at, what))?;
        Ok(Leaf { patch: Some(Sheet { at, page }), ..self })
    }

    /// All of it.
    pub(super) fn all(&self) -> LeafSpan {
        let run = |sheet: &Sheet| LeafRun { low: 0, high: sheet.page.len() };
        LeafSpan {
            page: run(&self.page),
            patch: self.patch.as_ref().map_or(LeafRun::default(), run),
        }
    }

    /// The entries of its patch alone.
    pub(super) fn patched(&self) -> LeafSpan {
        LeafSpan { page: LeafRun::default(), ..self.all() }
    }

    /// What of it is within `bounds`.
    pub(super) fn within(&self, bounds: Bounds<'_>) -> Result<LeafSpan, ReadStop> {
        let run = |sheet: &Sheet| {
            let run = bounds.within(&sheet.page, 0).map_err(|what| damaged(sheet.at, what))?;
            Ok(LeafRun { low: run.0, high: run.1 })
        };
        let patch = self.patch.as_ref().map(run).transpose()?;
        Ok(LeafSpan { page: run(&self.page)?, patch: patch.unwrap_or_default() })
    }

    /// The next entry on a way through `span`, which is after it afterwards.
    pub(super) fn next(
        &self,
        span: &mut LeafSpan,
        direction: Direction,
    ) -> Result<Option<LeafEntry<'_>>, ReadStop> {
        let of_page = self.page.at_edge(span.page, direction)?;
        let of_patch = match &self.patch {
            Some(patch) => patch.at_edge(span.patch, direction)?,
            None => None,
        };
        let order = match (&of_page, &of_patch) {
            (Some(page), Some(patch)) if direction == Direction::Ascending => {
                page.key().cmp(patch.key())
            }
            (Some(page), Some(patch)) => patch.key().cmp(page.key()),
            (_, None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        if order != Ordering::Greater {
            span.page.pass(direction);
        }
        if order != Ordering::Less {
            span.patch.pass(direction);
        }
        Ok(if order == Ordering::Less { of_page } else { of_patch })
    }

    /// Sums up what is in `span`.
    pub(super) fn sum(
        &self,
        kind: TreeKind,
        mut span: LeafSpan,
        measure: Measure,
    ) -> Result<Aggregate, ReadStop> {
        let mut sum = Aggregate::EMPTY;
        while let Some(entry) = self.next(&mut span, Direction::Ascending)? {
            let one = measure(kind, 0, entry.key_and_value(), entry.key().len());
            sum.add(&one.map_err(|what| damaged(self.page.at, what))?);
        }
        Ok(sum)
    }

    /// `total` and the entries at these places of its patch.
    pub(super) fn plus(
        &self,
        kind: TreeKind,
        mut total: Aggregate,
        places: &[usize],
    ) -> Result<Aggregate, ReadStop> {
        let patch = self.patch.as_ref().expect("a leaf with a patch");
        for place in places {
            let one = total_of(kind, &patch.entry(*place)?);
            total.add(&one.map_err(|what| damaged(patch.at, what))?);
        }
        Ok(total)
    }
}

/// What an entry of a leaf counts as, its hash included.
pub(super) fn total_of(kind: TreeKind, entry: &LeafEntry<'_>) -> Result<Aggregate, Malformed> {
    measure_and_hash(kind, 0, entry.key_and_value(), entry.key().len())
}

impl Sheet {
    fn entry(&self, place: usize) -> Result<LeafEntry<'_>, ReadStop> {
        self.page.entry(place).map_err(|what| damaged(self.at, what))
    }

    fn at_edge(
        &self,
        run: LeafRun,
        direction: Direction,
    ) -> Result<Option<LeafEntry<'_>>, ReadStop> {
        if run.low >= run.high {
            return Ok(None);
        }
        self.entry(if direction == Direction::Ascending { run.low } else { run.high - 1 }).map(Some)
    }
}

impl LeafRun {
    fn pass(&mut self, direction: Direction) {
        match direction {
            _ if self.low >= self.high => {}
            Direction::Ascending => self.low += 1,
            Direction::Descending => self.high -= 1,
        }
    }
}
