//! Counts a shard's live keys and their bytes by prefix, in slices. It reads no separated value.
//!
//! It walks the keys in order. Where a group goes on and the layers have none of its next keys, it
//! takes the sums of the tree's branches instead. Each key counts once, whenever a checkpoint ends.
//! The count of the history follows.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Store;
use super::usage_history::HistoryCount;
use crate::base::Revision;
use crate::base::range::{Direction, KeyRange, RangeEnd};
use crate::base::usage::{Usage, UsageQuery, UsageTable};
use crate::shard::memtable::Versions;
use crate::shard::mvcc::source::{ReadStop, Walk};
use crate::shard::tree::{StoredVersion, TreeKind};

/// After so many keys of one group in a row, a sum is cheaper than the walk. It counts as so many.
const JUMP_KEYS: usize = 64;

/// A count under way.
#[derive(Debug)]
pub struct UsageScan {
    query: UsageQuery,
    /// The keys that are not counted yet.
    rest: KeyRange,
    /// The group whose next keys are summed up.
    jump: Option<KeyRange>,
    has_counted_live: bool,
    history: HistoryCount,
    table: UsageTable,
}

impl UsageScan {
    /// Begins. The history is counted up to a revision that the shard has applied.
    #[must_use]
    pub fn new(query: UsageQuery, upto: Revision) -> UsageScan {
        let rest = KeyRange::of_prefix(query.prefix.clone());
        let (history, table) = (HistoryCount::new(upto), UsageTable::default());
        UsageScan { query, rest, jump: None, has_counted_live: false, history, table }
    }

    /// Looks at about `keys` more keys. The table, once it is complete.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next step goes on from there.
    pub fn step(&mut self, store: &Store, mut keys: usize) -> Result<Option<UsageTable>, ReadStop> {
        while keys > 0 && !self.has_counted_live {
            let walked = match self.jump.clone() {
                Some(group) => {
                    keys = keys.saturating_sub(JUMP_KEYS);
                    self.sum(store, group)?
                }
                None => self.walk(store, &mut keys)?,
            };
            self.has_counted_live = walked == Walk::Ended;
        }
        let is_complete = keys > 0
            && self.history.step(store, (&self.query, &mut self.table), keys)? == Walk::Ended;
        Ok(is_complete.then(|| std::mem::take(&mut self.table)))
    }

    /// Sums up the rest of a group, as far as the next key of the layers.
    fn sum(&mut self, store: &Store, group: KeyRange) -> Result<Walk, ReadStop> {
        let mut span = KeyRange { start: self.rest.start.clone(), end: group.end };
        if let Some((key, _)) = store.above(&span, Direction::Ascending, None).next() {
            span.end = RangeEnd::Before(Bytes::copy_from_slice(key));
        }
        let sum = store.tree(TreeKind::Current).count(&span)?;
        self.table.add(&group.start, Usage { keys: sum.live, bytes: sum.bytes });
        self.jump = None;
        let RangeEnd::Before(end) = span.end else { return Ok(Walk::Ended) };
        self.rest.start = end;
        Ok(Walk::Broken)
    }

    fn walk(&mut self, store: &Store, keys: &mut usize) -> Result<Walk, ReadStop> {
        let UsageScan { query, rest, jump, table, .. } = self;
        let mut above = store.above(rest, Direction::Ascending, None).peekable();
        let (mut last, mut run, mut wrong) = (Vec::new(), 0, None);
        let mut count = |key: &[u8], bytes: Option<usize>, is_below: bool| {
            let (group, is_whole) = query.group_of(key);
            bytes.inspect(|bytes| table.add(group, Usage { keys: 1, bytes: *bytes as u64 }));
            run = if is_below && is_whole && last.starts_with(group) { run + 1 } else { 0 };
            last.clear();
            last.extend_from_slice(key);
            *jump = (run == JUMP_KEYS).then(|| KeyRange::of_prefix(Bytes::copy_from_slice(group)));
            *keys -= 1;
            if *keys == 0 || jump.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let walked = store.tree(TreeKind::Current).walk(rest, None, &mut |entry| {
            while let Some((key, layers)) = above.next_if(|(key, _)| *key <= entry.key()) {
                count(key, live_bytes(layers), false)?;
                if key == entry.key() {
                    return ControlFlow::Continue(());
                }
            }
            match StoredVersion::head(entry.value()) {
                Ok(head) => count(entry.key(), (!head.is_tombstone).then_some(head.kv_len), true),
                Err(what) => {
                    wrong = Some(store.damaged(TreeKind::Current, what));
                    ControlFlow::Break(())
                }
            }
        });
        let walked = walked.map(|walked| {
            let mut only_above =
                || above.try_for_each(|(key, it)| count(key, live_bytes(it), false));
            if walked == Walk::Ended && only_above().is_continue() { walked } else { Walk::Broken }
        });
        if !last.is_empty() {
            last.push(0);
            rest.start = last.into();
        }
        wrong.map_or(walked, Err)
    }
}

/// Bytes of a key's newest version in the layers, if that is live.
fn live_bytes(layers: [Option<&Versions>; 2]) -> Option<usize> {
    let newest = layers.into_iter().flatten().find_map(Versions::last)?;
    (!newest.is_tombstone()).then(|| newest.kv().len())
}
