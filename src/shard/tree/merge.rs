//! A merge: an old root and sorted changes into a new root, in slices.
//!
//! The old tree is gone through in key order. What no change touches is passed by reference to
//! the level that names it; what is touched is taken apart, freed, and put into the pages of its
//! level again. A page passed by reference closes the levels below it, and where they would leave
//! a page too empty it is taken apart, too: a leaf that overflows is so spread over several. A leaf
//! of which little changes is passed by reference as well, with what changes in its patch.
//!
//! A merge holds the old branches above its place, one old leaf, and what waits to be written: a
//! few pages of each level.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;

use super::TreeKind;
use super::aggregate::{Aggregate, Child, Root, measure_and_hash, measure_leaf};
use super::changes::{TreeChange, TreeChanges};
use super::leaf::{self, LeafSpan};
use super::level::Level;
use super::page::{Item, LeafValue, Page, build};
use super::read::{Damaged, ReadStop, damaged, open};
use super::undo::{Form, UndoRecord};
use super::values::{ValueSweep, is_marked};
use crate::base::Revision;
use crate::base::limits::{PAGE_PACK_BYTES, PAGES_AHEAD, TREE_HEIGHT_MAX};
use crate::base::range::Direction;
use crate::base::record::Malformed;
use crate::shard::PageSizes;
use crate::shard::pages::{PageRef, PageSink, Pages};

/// A leaf of which a checkpoint changes less than this share gets what changes beside it, and is
/// not written again until that came to as much.
const PATCH_SHARE: usize = 4;

/// In a row of new leaves, so many pages and bytes are made before the first of them is written.
/// Another thread may compress them meanwhile.
const MADE_PAGES_MAX: usize = 16;
const MADE_BYTES_MAX: usize = 1 << 20;

/// What it costs beside its bytes to make a delta of what was replaced.
pub const REPLACED_COST_BYTES: usize = 512;

/// Sees each change in order and what the old tree held beside its key, and says what is put there:
/// nothing if the change has no value, else something.
pub type Take<'a> = dyn FnMut(&TreeChange, Option<Bytes>) -> Option<LeafValue> + 'a;

/// How a step of a merge ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeStep {
    /// The budget is used up.
    Paused,
    /// These pages have to be in memory first, the first of them above all.
    Wanted(Vec<PageRef>),
    /// The new tree; none if it is empty.
    Done(Option<Root>),
}

/// A merge under way.
pub struct TreeMerge<I> {
    kind: TreeKind,
    sizes: PageSizes,
    drop_below: Revision,
    /// Entries of `undo` at that revision lose what they replaced.
    forgets_replaced: bool,
    /// Bytes of the leaves that it may still write again only for their waste.
    purges_bytes: usize,
    sweep: ValueSweep,
    changes: TreeChanges<I>,
    /// The old branches above the place that is reached, the root's first.
    path: Vec<Branch>,
    leaf: Option<OldLeaf>,
    /// What is built, leaves first.
    levels: Vec<Level>,
    /// Oldest first.
    made: VecDeque<NewPage>,
}

/// A page that is made and not written yet.
struct NewPage {
    level: usize,
    separator: Vec<u8>,
    page: Bytes,
    total: Aggregate,
}

/// An old branch that is gone through.
struct Branch {
    page: Page,
    at: PageRef,
    level: u8,
    next: usize,
    /// What all its keys are below.
    upper: Option<Vec<u8>>,
}

/// An old leaf that is gone through.
struct OldLeaf {
    entries: leaf::Leaf,
    ahead: LeafSpan,
    at: PageRef,
    total: Aggregate,
    upper: Option<Vec<u8>>,
}

/// What a piece of work came to.
enum MergeWork {
    /// About so many bytes were looked at, moved or written.
    Cost(usize),
    Done(Option<Root>),
}

/// What becomes of an old page.
enum Fate {
    /// It goes, unread.
    Drop,
    /// It stays.
    Keep,
    /// Its entries are put in again; perhaps only because the page before it would be too empty.
    Open { is_pull: bool },
    /// It stays, with what changes beside it.
    Patch,
    /// It is written elsewhere as it is.
    Move,
    /// What is ahead of it at this level has to be written first.
    Close(usize),
}

impl<I> std::fmt::Debug for TreeMerge<I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TreeMerge({:?}, dropping below {})", self.kind, self.drop_below)
    }
}

impl<I: Iterator<Item = TreeChange>> TreeMerge<I> {
    /// Begins to merge `changes`, whose keys ascend, into the tree at `root`.
    ///
    /// What a compaction at `drop_below` no longer needs goes on the way: tombstones of `current`
    /// and entries of `undo` below that revision. Changes of `undo` lie above all that it holds.
    #[must_use]
    pub fn new(
        (kind, sizes): (TreeKind, PageSizes),
        root: Option<Root>,
        drop_below: Revision,
        changes: I,
    ) -> TreeMerge<I> {
        let path = root.into_iter().map(|root| above(kind, root)).collect();
        TreeMerge {
            kind,
            sizes,
            drop_below,
            forgets_replaced: false,
            purges_bytes: usize::MAX,
            sweep: ValueSweep::default(),
            changes: TreeChanges::new(changes),
            path,
            leaf: None,
            levels: vec![Level::new(kind, 0, &sizes)],
            made: VecDeque::new(),
        }
    }

    /// Entries of `undo` at the compact revision stay for watchers, but no read sees what they
    /// replaced. This merge leaves that out: it may be the values of a large deletion.
    pub fn forget_replaced(&mut self) {
        self.forgets_replaced = true;
    }

    /// Leaves the waste in the leaves after so many bytes. Deleted keys may be in every leaf, and
    /// to write them all again would hold up the writers.
    pub fn limit_purge(&mut self, bytes: usize) {
        self.purges_bytes = bytes;
    }

    /// Has a merge of `values` mark and clean the old leaves.
    pub fn sweep(&mut self, sweep: ValueSweep) {
        self.sweep = sweep;
    }

    /// Bytes of old leaves that it may still purge or clean. At 0 it may have left some.
    #[must_use]
    pub fn cleans_bytes(&self) -> usize {
        match self.kind {
            TreeKind::Current => self.purges_bytes,
            _ => self.sweep.cleans_bytes,
        }
    }

    /// Purges or cleans no more leaves. Those that hold nothing needed still go.
    pub fn stop_cleaning(&mut self) {
        match self.kind {
            TreeKind::Current => self.purges_bytes = 0,
            _ => self.sweep.cleans_bytes = 0,
        }
    }

    /// Goes on until about `budget` bytes were moved or written; at least a little.
    ///
    /// # Errors
    /// [`Damaged`] ends the merge: the old tree cannot be read.
    pub fn step(
        &mut self,
        file: &mut dyn PageSink,
        take: &mut Take<'_>,
        budget: usize,
    ) -> Result<MergeStep, Damaged> {
        let mut left = budget;
        loop {
            match self.unit(file, take, left) {
                Ok(MergeWork::Cost(cost)) if cost >= left => return Ok(MergeStep::Paused),
                Ok(MergeWork::Cost(cost)) => left -= cost,
                Ok(MergeWork::Done(root)) => return Ok(MergeStep::Done(root)),
                Err(ReadStop::Wanted(pages)) => return Ok(MergeStep::Wanted(pages)),
                Err(ReadStop::Damaged(damaged)) => return Err(damaged),
            }
        }
    }

    fn unit(
        &mut self,
        file: &mut dyn PageSink,
        take: &mut Take<'_>,
        left: usize,
    ) -> Result<MergeWork, ReadStop> {
        if !self.may_make_more()
            && let Some(made) = self.made.pop_front()
        {
            return Ok(self.write(made, file));
        }
        if let Some(level) = self.levels.iter().position(Level::is_due) {
            return Ok(self.make(level, file));
        }
        if let Some(leaf) = self.leaf.take() {
            return self.merge_leaf(leaf, take, left);
        }
        match self.path.last() {
            Some(branch) if branch.next == branch.page.len() => {
                self.path.pop();
                Ok(MergeWork::Cost(0))
            }
            Some(_) => self.next_child(file, take),
            None if self.changes.peek().is_some() => Ok(self.append(take, left)),
            None => Ok(self.finish()),
        }
    }

    /// Whether the pages that are made may wait. All other work needs the levels above them.
    fn may_make_more(&mut self) -> bool {
        let bytes: usize = self.made.iter().map(|made| made.page.len()).sum();
        if self.made.len() >= MADE_PAGES_MAX || bytes >= MADE_BYTES_MAX {
            return false;
        }
        let is_appending = self.path.is_empty() && self.changes.peek().is_some();
        is_appending || self.leaf.is_some() || self.levels[0].is_due()
    }

    // --- what is old ----------------------------------------------------------------------

    fn next_child(
        &mut self,
        file: &mut dyn PageSink,
        take: &mut Take<'_>,
    ) -> Result<MergeWork, ReadStop> {
        let branch = self.path.last().expect("a branch is gone through");
        let (mut child, level) = (branch.child(branch.next)?, branch.level - 1);
        let lower = branch.lower_of(branch.next)?;
        let upper = branch.upper_of(branch.next)?;
        let mut cost = Child::ENCODED_BYTES;
        let moves_from = file.moves_from();
        let has_values = self.kind == TreeKind::Values && level == 0;
        let fate = if has_values {
            let marked = self.sweep.marked(child, upper.as_deref());
            child = marked.map_err(|what| damaged(branch.at, what))?;
            self.fate_of_values(&child, moves_from)
        } else {
            self.fate(&child, level, upper.as_deref(), moves_from)
        };
        match fate {
            Fate::Drop => child.pages().for_each(|at| file.free(at)),
            Fate::Keep => {
                if has_values && child.total.live == 0 {
                    file.evict(child.at);
                }
                self.pass(level, lower, &child);
            }
            Fate::Move => {
                let page = file.page(child.at).ok_or_else(|| ReadStop::Wanted(vec![child.at]))?;
                cost += page.len();
                file.free(child.at);
                self.pass(level, lower, &Child { at: file.write(page, false), ..child });
            }
            Fate::Patch => {
                let (child, patched) = self.patch(&child, upper.as_deref(), file, take)?;
                self.pass(level, lower, &child);
                cost += patched;
            }
            Fate::Close(level) => {
                self.levels[level].close();
                return Ok(MergeWork::Cost(0));
            }
            Fate::Open { is_pull } => {
                self.take_apart(&child, level, lower, upper.clone(), file)?;
                if level == 0 && child.has_waste(self.drop_below) {
                    self.purges_bytes = self.purges_bytes.saturating_sub(child.at.logical as usize);
                }
                if has_values {
                    let left = self.sweep.cleans_bytes.saturating_sub(child.at.logical as usize);
                    self.sweep.cleans_bytes = left;
                    self.sweep.pass(upper.as_deref());
                }
                if is_pull {
                    self.levels[usize::from(level)].pull();
                }
                return Ok(MergeWork::Cost(cost));
            }
        }
        if has_values {
            self.sweep.pass(upper.as_deref());
        }
        self.path.last_mut().expect("a branch is gone through").next += 1;
        Ok(MergeWork::Cost(cost))
    }

    /// Passes a child by reference.
    fn pass(&mut self, level: u8, lower: Vec<u8>, child: &Child) {
        self.levels[0].interrupt();
        self.put_child(usize::from(level) + 1, lower, child);
    }

    /// What becomes of a leaf of `values` that has its marks. Only cleaning takes it apart.
    fn fate_of_values(&self, leaf: &Child, moves_from: u32) -> Fate {
        let is_moved = leaf.at.unit >= moves_from;
        if is_dropped(self.kind, self.drop_below, leaf) {
            Fate::Drop
        } else if self.sweep.cleans(leaf, self.drop_below) {
            Fate::Open { is_pull: false }
        } else if !self.levels[0].is_empty() {
            Fate::Close(0)
        } else if is_moved {
            Fate::Move
        } else {
            Fate::Keep
        }
    }

    /// What becomes of any other child of the branch that is gone through.
    fn fate(&mut self, child: &Child, level: u8, upper: Option<&[u8]>, moves_from: u32) -> Fate {
        if is_dropped(self.kind, self.drop_below, child) {
            return if level == 0 { Fate::Drop } else { Fate::Open { is_pull: false } };
        }
        let is_touched = self.is_touched(child, level, upper);
        let is_patched = is_touched && self.is_patched(child, level, upper);
        // Any branch may have such a page below it.
        let is_moved =
            moves_from < u32::MAX && (level > 0 || child.pages().any(|at| at.unit >= moves_from));
        let has_replaced = self.forgets_replaced && child.total.oldest == self.drop_below;
        let is_purged = self.purges_bytes > 0 && child.has_waste(self.drop_below);
        let has_waste = is_purged || self.sweep.enters(child, upper);
        if is_touched != is_patched || has_waste || has_replaced || is_moved {
            return Fate::Open { is_pull: false };
        }
        let below = self.levels.iter().take(usize::from(level) + 1);
        match below.enumerate().find(|(_, level)| !level.is_empty()) {
            None if is_patched => Fate::Patch,
            None => Fate::Keep,
            Some((at, waiting)) => {
                let is_next = at == usize::from(level);
                let is_large = is_next && waiting.may_be_large(child);
                match waiting.wants_more() && !is_large {
                    true => Fate::Open { is_pull: is_next },
                    false => Fate::Close(at),
                }
            }
        }
    }

    fn is_touched(&mut self, child: &Child, level: u8, upper: Option<&[u8]>) -> bool {
        let Some(change) = self.changes.peek() else { return false };
        if upper.is_some_and(|upper| &change.key[..] >= upper) {
            return false;
        }
        // A full leaf at the right edge stays full.
        let appends = self.kind == TreeKind::Undo && level == 0 && upper.is_none();
        !(appends && self.levels[0].is_full(child, change.cost()))
    }

    /// Whether so little changes in a leaf that it is to stand beside it. What a root is has no
    /// place for more than one page.
    fn is_patched(&mut self, child: &Child, level: u8, upper: Option<&[u8]>) -> bool {
        let leaf_bytes = child.at.logical as usize;
        let room = leaf_bytes / PATCH_SHARE;
        let has_place = self.kind == TreeKind::Current && level == 0 && self.path.len() > 1;
        let is_usual = child.at.units >= self.sizes.patched_units_min
            && leaf_bytes <= self.kind.page_bytes(0, &self.sizes);
        let is_full = child.patch.is_some_and(|patch| patch.logical as usize > room);
        if !has_place || !is_usual || is_full {
            return false;
        }
        let (kind, drop_below) = (self.kind, self.drop_below);
        let mut bytes = 0;
        let (changes, are_all) = self.changes.in_sight();
        for change in changes {
            if upper.is_some_and(|upper| &change.key[..] >= upper) {
                return true;
            }
            bytes += change.cost();
            let value = change.value.as_ref();
            let put = value.map(|value| measured(kind, &change.key, value));
            if bytes > room || put.is_none_or(|put| put.oldest < drop_below) {
                return false;
            }
        }
        are_all
    }

    /// Merges the changes of a leaf into its patch. The child that it is with that, and what it
    /// cost.
    fn patch(
        &mut self,
        child: &Child,
        upper: Option<&[u8]>,
        file: &mut dyn PageSink,
        take: &mut Take<'_>,
    ) -> Result<(Child, usize), ReadStop> {
        let leaf = self.open_leaf(child, file)?;
        let (mut ahead, mut items, mut cost) = (leaf.patched(), Vec::new(), 0);
        let (mut total, mut put) = (Some(child.total), Vec::new());
        loop {
            let mut behind = ahead;
            let kept = leaf.next(&mut behind, Direction::Ascending)?;
            let change = self.changes.peek_below(upper);
            match (kept, change) {
                (None, None) => break,
                (Some(kept), change) if change.is_none_or(|one| kept.key() < &one.key[..]) => {
                    items.push(kept.item());
                    ahead = behind;
                    continue;
                }
                (Some(kept), Some(change)) if kept.key() == &change.key[..] => ahead = behind,
                _ => {}
            }
            let change = self.changes.next().expect("a change was looked at");
            let old = leaf.get(&change.key)?;
            if let Some(old) = &old {
                let old = leaf::total_of(self.kind, old).map_err(|what| damaged(child.at, what))?;
                total = total.and_then(|total| total.without(&old));
            }
            let old = old.map(|old| old.value_bytes());
            cost += change.cost() + old.as_ref().map_or(0, |_| REPLACED_COST_BYTES);
            let value = take(&change, old).expect("a change with a value puts one");
            put.push(items.len());
            items.push(Item::sharing(change.key, value));
        }
        let page = build(self.kind, 0, items.iter());
        cost += page.len();
        let at = file.write(page.clone(), true);
        child.patch.into_iter().for_each(|before| file.free(before));
        let leaf = leaf.with_patch(self.kind, at, page)?;
        let total = match total {
            Some(total) => leaf.plus(self.kind, total, &put)?,
            None => leaf.sum(self.kind, leaf.all(), measure_and_hash)?,
        };
        Ok((Child { patch: Some(at), total, ..*child }, cost))
    }

    /// The missing pages that the merge comes to next: of the branch that is gone through, the
    /// child that it is at and those that changes in sight touch.
    fn wanted(&mut self, pages: &dyn Pages) -> Result<Vec<PageRef>, ReadStop> {
        let branch = self.path.last().expect("a branch is gone through");
        let (kind, drop_below, is_purging) = (self.kind, self.drop_below, self.purges_bytes > 0);
        let mut wanted = Vec::new();
        // Changes of `undo` lie above all of its pages, and may be too large to hold many at once.
        let in_sight = (kind != TreeKind::Undo).then(|| self.changes.in_sight().0);
        let mut changes = in_sight.into_iter().flatten().peekable();
        for place in branch.next..branch.page.len() {
            let child = branch.child(place)?;
            let upper = branch.upper_of(place)?;
            let mut is_touched = place == branch.next || is_purging && child.has_waste(drop_below);
            while changes.next_if(|change| upper.as_ref().is_none_or(|u| change.key < u)).is_some()
            {
                is_touched = true;
            }
            let is_leaf = branch.level == 1;
            if is_touched && !(is_leaf && is_dropped(kind, drop_below, &child)) {
                wanted.extend(child.pages().filter(|at| !pages.holds(*at)));
            }
            if wanted.len() >= PAGES_AHEAD {
                break;
            }
        }
        Ok(wanted)
    }

    /// Opens the leaf that the merge is at.
    fn open_leaf(&mut self, child: &Child, pages: &dyn Pages) -> Result<leaf::Leaf, ReadStop> {
        match leaf::Leaf::open(pages, self.kind, child) {
            // A small cache would drop a part of the leaf that is there for pages further on.
            Err(ReadStop::Wanted(wanted)) if child.pages().eq(wanted.iter().copied()) => {
                Err(ReadStop::Wanted(self.wanted(pages)?))
            }
            other => other,
        }
    }

    /// Opens the child that the merge is at, to go through it.
    fn take_apart(
        &mut self,
        child: &Child,
        level: u8,
        lower: Vec<u8>,
        upper: Option<Vec<u8>>,
        file: &mut dyn PageSink,
    ) -> Result<(), ReadStop> {
        let at = child.at;
        let next = match level {
            0 => {
                let entries = self.open_leaf(child, file)?;
                self.levels[0].begin_at(lower);
                self.leaf =
                    Some(OldLeaf { ahead: entries.all(), entries, at, total: child.total, upper });
                None
            }
            _ => match open(&*file, self.kind, at, level) {
                Err(ReadStop::Wanted(_)) => return Err(ReadStop::Wanted(self.wanted(&*file)?)),
                page => Some(Branch { page: page?, at, level, next: 0, upper }),
            },
        };
        child.pages().for_each(|at| file.free(at));
        self.path.last_mut().expect("a branch is gone through").next += 1;
        self.path.extend(next);
        Ok(())
    }

    /// Merges an old leaf with the changes of its stretch.
    fn merge_leaf(
        &mut self,
        mut leaf: OldLeaf,
        take: &mut Take<'_>,
        left: usize,
    ) -> Result<MergeWork, ReadStop> {
        let mut cost = 0;
        while cost < left && !self.levels[0].is_due() {
            let mut behind = leaf.ahead;
            let entry = leaf.entries.next(&mut behind, Direction::Ascending)?;
            let change = self.changes.peek_below(leaf.upper.as_deref());
            let order = match (&entry, change) {
                (None, None) => return Ok(MergeWork::Cost(cost)),
                (None, Some(_)) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some(entry), Some(change)) => entry.key().cmp(&change.key),
            };
            match entry {
                Some(entry) if order == Ordering::Less => {
                    let put = self.put_old(entry.item(), &leaf.total);
                    cost += put.map_err(|what| damaged(leaf.at, what))?;
                }
                Some(entry) if order == Ordering::Equal => {
                    cost += self.put_next(take, Some(entry.value_bytes()));
                }
                _ => cost += self.put_next(take, None),
            }
            if order != Ordering::Greater {
                leaf.ahead = behind;
            }
        }
        self.leaf = Some(leaf);
        Ok(MergeWork::Cost(cost))
    }

    fn put_old(&mut self, item: Item, leaf: &Aggregate) -> Result<usize, Malformed> {
        let cost = item.cost();
        let measured = measure_leaf(self.kind, item.key(), item.value(), item.value().len())?;
        if self.levels[0].last_key().is_some_and(|last| last >= item.key()) {
            return Err(Malformed("keys are out of order"));
        }
        if self.kind == TreeKind::Values && is_marked(leaf, item.key())? {
            return Ok(cost);
        }
        if self.forgets_replaced && measured.oldest == self.drop_below {
            let undo = UndoRecord::decode(&Bytes::copy_from_slice(item.value()))?;
            let value = Form::Nothing.encode(undo.turn, &undo.key);
            self.levels[0].push(Item::sharing(Bytes::copy_from_slice(item.key()), value));
        } else if measured.oldest >= self.drop_below {
            self.levels[0].push(item);
        }
        Ok(cost)
    }

    // --- what is new ----------------------------------------------------------------------

    /// Puts the changes after the end of the old tree.
    fn append(&mut self, take: &mut Take<'_>, left: usize) -> MergeWork {
        let mut cost = 0;
        while cost < left && !self.levels[0].is_due() && self.changes.peek().is_some() {
            cost += self.put_next(take, None);
        }
        MergeWork::Cost(cost)
    }

    fn put_next(&mut self, take: &mut Take<'_>, old: Option<Bytes>) -> usize {
        let change = self.changes.next().expect("a change was looked at");
        let cost = change.cost() + old.as_ref().map_or(0, |_| REPLACED_COST_BYTES);
        let Some(value) = take(&change, old) else { return cost };
        if measured(self.kind, &change.key, &value).oldest >= self.drop_below {
            self.levels[0].push(Item::sharing(change.key, value));
        }
        cost
    }

    fn put_child(&mut self, level: usize, separator: Vec<u8>, child: &Child) {
        let is_first = self.levels.iter().skip(1).all(|level| level.pushed() == 0);
        while self.levels.len() <= level {
            let next = u8::try_from(self.levels.len()).unwrap_or(u8::MAX);
            assert!(next <= TREE_HEIGHT_MAX + 1, "a tree higher than {TREE_HEIGHT_MAX}");
            self.levels.push(Level::new(self.kind, next, &self.sizes));
        }
        // Whatever comes to stand before all else goes into the first child.
        let separator = if is_first { Vec::new() } else { separator };
        self.levels[level].push(Item::new(&separator, &child.encode()));
    }

    fn make(&mut self, level: usize, file: &mut dyn PageSink) -> MergeWork {
        let packs = self.path.is_empty() && self.changes.peek().is_none();
        let (separator, page, total) = self.levels[level].make(packs);
        let cost = page.len();
        file.announce(&page);
        self.made.push_back(NewPage { level, separator, page, total });
        MergeWork::Cost(cost)
    }

    fn write(&mut self, made: NewPage, file: &mut dyn PageSink) -> MergeWork {
        if !file.prepare(&made.page) {
            self.made.push_front(made);
            return MergeWork::Cost(PAGE_PACK_BYTES);
        }
        let NewPage { level, separator, page, total } = made;
        // What leaves of `undo` hold is seldom asked for.
        let is_kept = level > 0 || self.kind != TreeKind::Undo && !self.sweep.are_unread;
        let at = file.write(page, is_kept);
        self.put_child(level + 1, separator, &Child { at, total, patch: None });
        MergeWork::Cost(at.stored as usize)
    }

    /// Writes what is left, the lowest level first, up to where one child is all there is.
    fn finish(&mut self) -> MergeWork {
        let top = self.levels.iter().rposition(|level| level.pushed() > 0);
        let waiting = self.levels.iter().position(|level| !level.is_empty());
        let (Some(top), Some(waiting)) = (top, waiting) else { return MergeWork::Done(None) };
        let only = self.levels[top].only().filter(|_| top > 0 && waiting == top);
        let only = only.filter(|_| self.levels[top].pushed() == 1);
        let child = only.map(|item| Child::decode(item.value()).expect("own encoding"));
        match child.filter(|child| child.patch.is_none()) {
            Some(child) => {
                let height = u8::try_from(top - 1).expect("a tree's height is bounded");
                MergeWork::Done(Some(Root { page: child.at, height, total: child.total }))
            }
            None => {
                self.levels[waiting].close();
                MergeWork::Cost(0)
            }
        }
    }
}

impl Branch {
    fn child(&self, at: usize) -> Result<Child, ReadStop> {
        self.page.child(at).map_err(|what| damaged(self.at, what))
    }

    /// What no key of a child is below.
    fn lower_of(&self, at: usize) -> Result<Vec<u8>, ReadStop> {
        let entry = self.page.entry(at).map_err(|what| damaged(self.at, what))?;
        Ok(entry.key().to_vec())
    }

    /// What all keys of a child are below.
    fn upper_of(&self, at: usize) -> Result<Option<Vec<u8>>, ReadStop> {
        if at + 1 == self.page.len() {
            return Ok(self.upper.clone());
        }
        self.lower_of(at + 1).map(Some)
    }
}

/// A branch above a root, so that the root is a child like others.
fn above(kind: TreeKind, root: Root) -> Branch {
    let level = root.height + 1;
    let bytes = build(kind, level, [Item::new(&[], &Child::of(&root).encode())].iter());
    let page = Page::open(bytes, kind, level).expect("own layout");
    Branch { page, at: root.page, level, next: 0, upper: None }
}

/// Whether nothing below a child is needed any more.
fn is_dropped(kind: TreeKind, drop_below: Revision, child: &Child) -> bool {
    match kind {
        TreeKind::Undo => child.total.newest < drop_below,
        TreeKind::Values => child.total.live == 0 && child.total.newest <= drop_below,
        TreeKind::Current | TreeKind::Leased | TreeKind::Meta => false,
    }
}

/// What a new entry counts as.
fn measured(kind: TreeKind, key: &[u8], value: &LeafValue) -> Aggregate {
    let measured = measure_leaf(kind, key, &value.start, value.len());
    measured.unwrap_or_else(|what| panic!("a change holds {}", what.0))
}
