//! A walk that goes on after pages that cannot be read, and says which keys they held.

use bytes::Bytes;

use super::TreeKind;
use super::aggregate::{Child, Root};
use super::leaf::Leaf;
use super::page::LeafEntry;
use super::read::open;
use crate::base::range::{Direction, KeyRange, RangeEnd};
use crate::shard::pages::Pages;

/// What such a walk comes to.
#[derive(Debug)]
pub enum TreeFind<'a> {
    /// An entry.
    Entry(LeafEntry<'a>),
    /// The entries of this range cannot be read.
    Unreadable {
        /// The range.
        range: KeyRange,
        /// At most so many of them are live.
        live_max: u64,
    },
}

/// A tree that may be damaged. A page that `pages` does not give counts as unreadable.
#[derive(Clone, Copy)]
pub struct DamagedTree<'a> {
    /// Which tree it is.
    pub kind: TreeKind,
    /// `None`: it is empty.
    pub root: Option<Root>,
    /// Its pages.
    pub pages: &'a dyn Pages,
}

impl std::fmt::Debug for DamagedTree<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DamagedTree({:?} at {:?})", self.kind, self.root)
    }
}

impl DamagedTree<'_> {
    /// Visits the entries and the unreadable parts of `range`, in order.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn walk<E>(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(TreeFind<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.root
            .map_or(Ok(()), |root| self.walk_page(&Child::of(&root), root.height, range, visit))
    }

    fn walk_page<E>(
        &self,
        child: &Child,
        level: u8,
        range: &KeyRange,
        visit: &mut dyn FnMut(TreeFind<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if level == 0 {
            // A leaf without its patch would give replaced values, so both have to be intact.
            let leaf = Leaf::open(self.pages, self.kind, child).ok();
            if let Some(entries) = leaf.as_ref().and_then(entries_of) {
                let mut wanted = entries.into_iter().filter(|entry| range.contains(entry.key()));
                return wanted.try_for_each(|entry| visit(TreeFind::Entry(entry)));
            }
        } else if let Some(children) = self.children(child, level, range) {
            let mut children = children.iter();
            return children
                .try_for_each(|(one, part)| self.walk_page(one, level - 1, part, visit));
        }
        visit(TreeFind::Unreadable { range: range.clone(), live_max: child.total.live })
    }

    /// The children of a branch that hold keys of `range`, each with its part of that range.
    fn children(
        &self,
        branch: &Child,
        level: u8,
        range: &KeyRange,
    ) -> Option<Vec<(Child, KeyRange)>> {
        let page = open(self.pages, self.kind, branch.at, level).ok()?;
        let (mut children, mut start) = (Vec::new(), Bytes::new());
        for place in 0..page.len() {
            let next = (place + 1 < page.len()).then(|| page.entry(place + 1)).transpose().ok()?;
            let next = next.map(|entry| Bytes::copy_from_slice(entry.key()));
            let own =
                KeyRange { start, end: next.clone().map_or(RangeEnd::Open, RangeEnd::Before) };
            if let Some(part) = range.intersection(&own) {
                children.push((page.child(place).ok()?, part));
            }
            start = next.unwrap_or_default();
        }
        Some(children)
    }
}

fn entries_of(leaf: &Leaf) -> Option<Vec<LeafEntry<'_>>> {
    let mut span = leaf.all();
    let entries = std::iter::from_fn(|| leaf.next(&mut span, Direction::Ascending).transpose());
    entries.collect::<Result<_, _>>().ok()
}
