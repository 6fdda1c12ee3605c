//! Reading the values that stand in the tree `values`.

use super::Store;
use crate::base::record::Record;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageRef;
use crate::shard::tree::{StoredVersion, TreeKind, ValueRef, value_key};

/// Values that a read looks at to find the pages that it needs next, and the most of these.
const VALUES_AHEAD: usize = 256;
const VALUE_PAGES_AHEAD: usize = 64;

impl Store {
    /// A version with its value.
    pub(super) fn load(&self, version: &StoredVersion) -> Result<Record, ReadStop> {
        let Some(value) = version.separated else { return Ok(version.record.clone()) };
        let found = self.tree(TreeKind::Values).get(&value_key(value.number))?;
        self.values_read.set(self.values_read.get() + 1);
        version.join(found.as_deref()).map_err(|what| self.damaged(TreeKind::Values, what))
    }
}

/// Gathers the values that a read comes to next.
#[derive(Debug)]
pub(super) struct ReadAhead {
    numbers: Vec<u64>,
    left: usize,
}

impl ReadAhead {
    pub(super) fn new(store: &Store) -> ReadAhead {
        // Each value may have a leaf of its own, and new pages get only a tenth of the cache.
        let leaves = store.settings.cache_bytes / 10 / store.settings.sizes.leaf_bytes;
        ReadAhead { numbers: Vec::new(), left: leaves.clamp(1, VALUES_AHEAD) }
    }

    /// Takes the next version's value. False if the read has looked far enough.
    pub(super) fn add(&mut self, value: Option<ValueRef>) -> bool {
        self.numbers.extend(value.map(|value| value.number));
        self.left -= 1;
        self.left > 0
    }

    /// Adds their missing pages to those for which the read waits. It goes on after the value at
    /// which the last call has ended, if that is among them.
    pub(super) fn stop(self, store: &Store, mut wanted: Vec<PageRef>) -> ReadStop {
        let (tree, last) = (store.tree(TreeKind::Values), &store.read_ahead_to);
        let known = self.numbers.iter().position(|number| Some(*number) == last.get());
        for number in &self.numbers[known.map_or(0, |place| place + 1)..] {
            if wanted.len() >= VALUE_PAGES_AHEAD {
                break;
            }
            wanted.extend(tree.missing(&value_key(*number)).filter(|at| !wanted.contains(at)));
            last.set(Some(*number));
        }
        ReadStop::Wanted(wanted)
    }
}
