//! What a merge puts into a tree.

use std::collections::VecDeque;

use bytes::Bytes;

use super::page::{ENTRY_OVERHEAD_BYTES, LeafValue};
use crate::base::limits::MERGE_AHEAD_CHANGES;

/// What becomes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeChange {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` takes it out.
    pub value: Option<LeafValue>,
}

impl TreeChange {
    /// Bytes that it moves, and takes of a page.
    pub(in crate::shard) fn cost(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, LeafValue::len) + ENTRY_OVERHEAD_BYTES
    }
}

/// The changes, with some of them in sight.
pub(super) struct TreeChanges<I> {
    rest: I,
    ahead: VecDeque<TreeChange>,
    last: Option<Bytes>,
}

impl<I: Iterator<Item = TreeChange>> TreeChanges<I> {
    pub(super) fn new(rest: I) -> TreeChanges<I> {
        TreeChanges { rest, ahead: VecDeque::new(), last: None }
    }

    pub(super) fn peek(&mut self) -> Option<&TreeChange> {
        if self.ahead.is_empty() {
            self.fetch();
        }
        self.ahead.front()
    }

    /// The next one, if its key is below `upper`.
    pub(super) fn peek_below(&mut self, upper: Option<&[u8]>) -> Option<&TreeChange> {
        self.peek().filter(|change| upper.is_none_or(|upper| &change.key[..] < upper))
    }

    pub(super) fn next(&mut self) -> Option<TreeChange> {
        self.peek()?;
        self.ahead.pop_front()
    }

    /// The next ones, as far as they can be seen, and whether these are all.
    pub(super) fn in_sight(&mut self) -> (impl Iterator<Item = &TreeChange>, bool) {
        while self.ahead.len() < MERGE_AHEAD_CHANGES && self.fetch() {}
        (self.ahead.iter(), self.ahead.len() < MERGE_AHEAD_CHANGES)
    }

    fn fetch(&mut self) -> bool {
        let Some(change) = self.rest.next() else { return false };
        let ascends = self.last.as_ref().is_none_or(|last| *last < change.key);
        assert!(ascends, "changes of a merge are out of order at {:?}", change.key);
        self.last = Some(change.key.clone());
        self.ahead.push_back(change);
        true
    }
}
