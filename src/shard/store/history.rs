//! What changed in a span of revisions that the trees hold.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Store;
use crate::base::range::{KeyRange, RangeEnd};
use crate::base::{ChangeId, Revision, Sub};
use crate::shard::memtable::net_of;
use crate::shard::mvcc::source::{CountState, ReadStop, Walk};
use crate::shard::tree::{TreeKind, UndoRecord, undo_key, undo_place};

impl Store {
    /// Visits what undoes each change after `after` that the trees hold, oldest first. What is
    /// visited shares the memory of its page.
    pub(super) fn walk_undo(
        &self,
        after: ChangeId,
        visit: &mut dyn FnMut(ChangeId, UndoRecord) -> ControlFlow<()>,
    ) -> Result<Walk, ReadStop> {
        let start = undo_key((after.0.max(Revision(0)), after.1));
        let range = KeyRange { start: Bytes::copy_from_slice(&start), end: RangeEnd::Open };
        let mut stop = None;
        let walked = self.tree(TreeKind::Undo).walk(&range, Some(&start), &mut |entry| {
            let found = undo_place(entry.key()).and_then(|place| {
                UndoRecord::decode(&entry.value_bytes()).map(|undone| (place, undone))
            });
            match found {
                Ok((place, undone)) => visit(place, undone),
                Err(what) => {
                    stop = Some(self.damaged(TreeKind::Undo, what));
                    ControlFlow::Break(())
                }
            }
        })?;
        stop.map_or(Ok(walked), Err)
    }

    /// Sums up at most `left` changes of `range` after the state's place that the trees hold. True
    /// when none is left.
    pub(super) fn pass_undo(
        &self,
        range: &KeyRange,
        state: &mut CountState,
        left: &mut usize,
    ) -> Result<bool, ReadStop> {
        let after = state.reached;
        let walked = self.walk_undo(after, &mut |place, undone| {
            if *left == 0 {
                return ControlFlow::Break(());
            }
            *left -= 1;
            state.reached = place;
            if range.contains(&undone.key) {
                state.net += i64::from(net_of(undone.turn));
            }
            ControlFlow::Continue(())
        })?;
        if walked == Walk::Broken {
            return Ok(false);
        }
        state.reached = state.reached.max((self.tree_revision, Sub(u32::MAX)));
        Ok(true)
    }
}
