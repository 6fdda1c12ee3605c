//! Copy-on-write B+trees on pages. A checkpoint merges a layer into them.
//!
//! Invariants:
//! - A page never changes. A merge writes new pages and frees each replaced one exactly once.
//! - A branch holds the sums of each subtree: counts, bytes, revisions and hash.
//! - Between two calls a reader holds no page. It finds its position again by key, on the newest
//!   root.
//!
//! Must not: do I/O, wait, know where a page lies, or trust what a page holds.
//!
//! Tests: in its files; tests/ compares with a plain map, with a cache that evicts pages.

mod aggregate;
mod changes;
mod entries;
mod leaf;
mod level;
mod merge;
mod offset_coding;
mod page;
mod read;
mod salvage;
mod stored;
mod undo;
mod values;

pub use self::aggregate::{Aggregate, Root, entry_sum};
pub use self::changes::TreeChange;
pub use self::entries::{lease_of, leased_key, undo_key, undo_place};
pub use self::merge::{MergeStep, REPLACED_COST_BYTES, Take, TreeMerge};
pub use self::page::{LeafEntry, LeafValue, check, references};
pub use self::read::{Damaged, EntryVisitor, LeafPages, ReadStop, TreeReader, Walk};
pub use self::salvage::{DamagedTree, TreeFind};
pub use self::stored::{StoredVersion, ValueRef, reference_of};
pub use self::undo::{Delta, Form, Replaced, UndoChain, UndoRecord, undone_key};
pub use self::values::{Replacement, ValueSweep, value_key};

use crate::shard::PageSizes;
use crate::shard::pages::PageForm;

/// A source of the pages of trees.
pub const FORM: PageForm = PageForm {
    check,
    encode: offset_coding::encode,
    decode: offset_coding::decode,
    is_read_alone: |page| page.starts_with(&[0, TreeKind::Values.tag()]),
};

/// The trees of a shard. All are alike but for what an entry counts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeKind {
    /// Key to its newest version and the chain after it.
    Current,
    /// Place of a change to what undoes it; grows at its right edge, is cut at its left.
    Undo,
    /// Lease to nothing, lease and key to nothing.
    Leased,
    /// Small key to bytes.
    Meta,
    /// Number to a version whose value is large.
    Values,
}

impl TreeKind {
    /// All of them, in the order of their roots in a superblock.
    pub const ALL: [TreeKind; 5] =
        [TreeKind::Current, TreeKind::Undo, TreeKind::Leased, TreeKind::Meta, TreeKind::Values];

    /// Whether entries are only ever added after all others.
    fn is_appended(self) -> bool {
        matches!(self, TreeKind::Undo | TreeKind::Values)
    }

    /// The byte that a page names its tree by.
    fn tag(self) -> u8 {
        match self {
            TreeKind::Current => 1,
            TreeKind::Undo => 2,
            TreeKind::Leased => 3,
            TreeKind::Meta => 4,
            TreeKind::Values => 5,
        }
    }

    /// The tree that a page names by this byte.
    fn of_tag(tag: u8) -> Option<TreeKind> {
        TreeKind::ALL.into_iter().find(|kind| kind.tag() == tag)
    }

    /// What a page of this level holds at most, but for entries that are larger by themselves.
    fn page_bytes(self, level: u8, sizes: &PageSizes) -> usize {
        match (self, level) {
            (TreeKind::Current, 0) => sizes.current_leaf_bytes,
            (TreeKind::Undo, 0) => sizes.undo_leaf_bytes,
            (_, 0) => sizes.leaf_bytes,
            _ => sizes.branch_bytes,
        }
    }
}

#[cfg(test)]
mod tests;
