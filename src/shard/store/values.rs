//! Reading the values that stand in the tree `values`.

use super::Store;
use crate::base::record::Record;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageRef;
use crate::shard::tree::{StoredVersion, TreeKind, ValueRef, value_key};

/// Values that a read looks at to find the pages that it needs next, and the bytes of their leaves.
const VALUES_AHEAD: usize = 256;
const VALUE_BYTES_AHEAD: usize = 16 << 20;
/// Pages that it asks for at a time.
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
    bytes_left: usize,
    leaf_bytes: usize,
}

impl ReadAhead {
    pub(super) fn new(store: &Store) -> ReadAhead {
        // New pages get only a tenth of the cache.
        let bytes_left = VALUE_BYTES_AHEAD.min(store.settings.cache_bytes / 10);
        let leaf_bytes = store.settings.sizes.leaf_bytes;
        ReadAhead { numbers: Vec::new(), left: VALUES_AHEAD, bytes_left, leaf_bytes }
    }

    /// Takes the next version's value. False if the read has looked far enough.
    pub(super) fn add(&mut self, value: Option<ValueRef>) -> bool {
        if let Some(value) = value {
            // It may be the only value that is wanted of its leaf.
            let bytes = self.leaf_bytes.max(value.kv_len as usize);
            let Some(left) = self.bytes_left.checked_sub(bytes) else { return false };
            self.bytes_left = left;
            self.numbers.push(value.number);
        }
        self.left -= 1;
        self.left > 0
    }

    /// Adds their missing pages to those for which the read waits. It goes on after the value at
    /// which the last call has ended, if that is among them.
    pub(super) fn stop(self, store: &Store, mut wanted: Vec<PageRef>) -> ReadStop {
        let (tree, last) = (store.tree(TreeKind::Values), &store.read_ahead_to);
        let known = self.numbers.iter().position(|number| Some(*number) == last.get());
        let mut lacks_branch = false;
        for number in &self.numbers[known.map_or(0, |place| place + 1)..] {
            if wanted.len() >= VALUE_PAGES_AHEAD {
                break;
            }
            if let Some((at, level)) = tree.missing(&value_key(*number)) {
                wanted.extend(Some(at).filter(|at| !wanted.contains(at)));
                lacks_branch |= level > 0;
            }
            if !lacks_branch {
                last.set(Some(*number));
            }
        }
        ReadStop::Wanted(wanted)
    }
}
