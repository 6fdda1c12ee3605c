//! Reading the values that stand in the tree `values`.

use std::sync::Arc;

use super::Store;
use crate::base::ChangeId;
use crate::base::record::Record;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageRef;
use crate::shard::tree::{StoredVersion, TreeKind, ValueRef, value_key};

/// Values that a read looks at to find the pages that it needs next, and the bytes of their leaves.
const VALUES_AHEAD: usize = 256;
const VALUE_BYTES_AHEAD: usize = 16 << 20;
/// Pages that it asks for at a time.
const VALUE_PAGES_AHEAD: usize = 64;

/// Where the value of a version stands. That holds while the version's revision can be read.
#[derive(Clone, Copy, Debug)]
pub struct LargeValue {
    /// The version.
    pub at: ChangeId,
    /// Its value.
    pub value: ValueRef,
}

impl Store {
    /// A version with its value.
    pub(super) fn load(&self, version: &StoredVersion) -> Result<Record, ReadStop> {
        let Some(value) = version.separated else { return Ok(version.record.clone()) };
        let record = self.large_value(LargeValue { at: version.record.at(), value })?;
        self.values_read.set(self.values_read.get() + 1);
        Ok(record)
    }

    fn large_value(&self, LargeValue { at, value }: LargeValue) -> Result<Record, ReadStop> {
        let found = self.tree(TreeKind::Values).get(&value_key(value.number))?;
        value.join(at, found.as_deref()).map_err(|what| self.damaged(TreeKind::Values, what))
    }
}

/// Reads the versions of some large values. In the order of their numbers, it reads each leaf once.
#[derive(Debug)]
pub struct ValueCursor {
    values: Vec<LargeValue>,
    records: Vec<Arc<Record>>,
}

impl ValueCursor {
    /// At the first of them.
    #[must_use]
    pub fn new(values: Vec<LargeValue>) -> ValueCursor {
        ValueCursor { records: Vec::with_capacity(values.len()), values }
    }

    /// Goes on for about so many bytes. Returns all versions after the last.
    ///
    /// # Errors
    /// [`ReadStop`]. The versions of this slice are kept.
    pub fn step(
        &mut self,
        store: &Store,
        mut bytes: usize,
    ) -> Result<Option<Vec<Arc<Record>>>, ReadStop> {
        while let [value, later @ ..] = &self.values[self.records.len()..] {
            if bytes == 0 {
                return Ok(None);
            }
            let record = store.large_value(*value).map_err(|stop| {
                let ReadStop::Wanted(pages) = stop else { return stop };
                let mut ahead = ReadAhead::new(store);
                later.iter().all(|next| ahead.add(Some(next.value)));
                ahead.stop(store, pages)
            })?;
            bytes = bytes.saturating_sub(record.log().len());
            self.records.push(Arc::new(record));
        }
        Ok(Some(std::mem::take(&mut self.records)))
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
        let bytes_left = VALUE_BYTES_AHEAD.min(store.file.ahead_bytes_max());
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
