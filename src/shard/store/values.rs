//! Reading the values that stand in the tree `values`.

use super::Store;
use crate::base::limits::PAGES_AHEAD;
use crate::base::record::Record;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::PageRef;
use crate::shard::tree::{StoredVersion, TreeKind, ValueRef, value_key};

/// Values that a read looks at to find the pages that it needs next.
const VALUES_AHEAD: usize = 128;

impl Store {
    /// A version with its value.
    pub(super) fn load(&self, version: &StoredVersion) -> Result<Record, ReadStop> {
        let Some(value) = version.separated else { return Ok(version.record.clone()) };
        let found = self.tree(TreeKind::Values).get(&value_key(value.number))?;
        self.values_read.set(self.values_read.get() + 1);
        version.join(found.as_deref()).map_err(|what| self.damaged(TreeKind::Values, what))
    }
}

/// Gathers the missing pages of the values that a read comes to next.
#[derive(Debug)]
pub(super) struct ReadAhead {
    wanted: Vec<PageRef>,
    left: usize,
}

impl ReadAhead {
    /// After the pages for which the read waits.
    pub(super) fn new(wanted: Vec<PageRef>) -> ReadAhead {
        ReadAhead { wanted, left: VALUES_AHEAD }
    }

    /// Takes the next version's value. False if the read has looked far enough.
    pub(super) fn add(&mut self, store: &Store, value: Option<ValueRef>) -> bool {
        let tree = store.tree(TreeKind::Values);
        let missing = value.and_then(|value| tree.missing(&value_key(value.number)));
        self.wanted.extend(missing.filter(|at| !self.wanted.contains(at)));
        self.left -= 1;
        self.left > 0 && self.wanted.len() < PAGES_AHEAD
    }

    pub(super) fn stop(self) -> ReadStop {
        ReadStop::Wanted(self.wanted)
    }
}
