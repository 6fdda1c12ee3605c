//! Counts a shard's history by prefix and by key, in slices. It reads no separated value.
//!
//! It goes through the changes since the compaction, oldest first, and counts the version that each
//! has replaced. So each version counts once, whenever a checkpoint ends. A version that is stored
//! as a delta counts with the delta's bytes: that is what it takes of the quota.

use std::ops::ControlFlow;

use super::Store;
use crate::base::range::KeyRange;
use crate::base::record::{KeyTransition, Malformed, Record};
use crate::base::usage::{Usage, UsageQuery, UsageTable};
use crate::base::{ChangeId, Revision, Sub};
use crate::shard::mvcc::source::{ReadStop, Walk};
use crate::shard::tree::{
    LeafEntry, Replaced, StoredVersion, TreeKind, UndoRecord, undo_key, undo_place,
};

/// A change is as much work as so many live keys.
const CHANGE_COST: usize = 24;
/// So are so many bytes of an entry of `undo`.
const COST_BYTES: usize = 256;

/// A count under way.
#[derive(Debug)]
pub(super) struct HistoryCount {
    /// The last change that was looked at.
    after: ChangeId,
    upto: Revision,
}

impl HistoryCount {
    /// Of the changes up to a revision, which the shard has applied.
    pub(super) fn new(upto: Revision) -> HistoryCount {
        HistoryCount { after: (Revision(0), Sub(0)), upto }
    }

    /// Goes on for as much work as `keys` live keys are.
    pub(super) fn step(
        &mut self,
        store: &Store,
        (query, table): (&UsageQuery, &mut UsageTable),
        mut keys: usize,
    ) -> Result<Walk, ReadStop> {
        self.after = self.after.max((store.floor, Sub(u32::MAX)));
        let mut count = |key: &[u8], bytes: usize| {
            let usage = Usage { keys: 1, bytes: bytes as u64 };
            table.history.add(query.group_of(key).0, usage);
            table.history_by_key.add(key, usage);
        };
        let (after, mut wrong) = (undo_key(self.after), None);
        let walked =
            store.tree(TreeKind::Undo).walk(&KeyRange::all(), Some(&after), &mut |entry| {
                keys = keys.saturating_sub(CHANGE_COST + entry.value().len() / COST_BYTES);
                match undone(&entry) {
                    Ok((place, _)) if place.0 > self.upto => self.after = place,
                    Ok((place, undone)) => {
                        self.after = place;
                        let bytes =
                            stored_bytes(&undone).filter(|_| undone.key.starts_with(&query.prefix));
                        bytes.inspect(|bytes| count(&undone.key, *bytes));
                    }
                    Err(what) => wrong = Some(store.damaged(TreeKind::Undo, what)),
                }
                match keys == 0 || wrong.is_some() || self.after.0 > self.upto {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })?;
        wrong.map_or(Ok(()), Err)?;
        if walked == Walk::Broken && self.after.0 <= self.upto {
            return Ok(Walk::Broken);
        }
        let (after, upto) = (self.after, self.upto);
        let layers = [store.frozen.as_ref().map(|frozen| &*frozen.table), Some(&store.active)];
        let changes = layers.into_iter().flatten().flat_map(|layer| layer.history_after(after));
        let changes = changes.map(|(record, _)| record);
        for record in changes.take_while(|record| record.revision <= upto) {
            if record.turn() != KeyTransition::Created && record.key().starts_with(&query.prefix) {
                replaced_bytes(store, record)?.inspect(|bytes| count(record.key(), *bytes));
            }
            (self.after, keys) = (record.at(), keys.saturating_sub(CHANGE_COST));
            if keys == 0 {
                return Ok(Walk::Broken);
            }
        }
        Ok(Walk::Ended)
    }
}

fn undone(entry: &LeafEntry<'_>) -> Result<(ChangeId, UndoRecord), Malformed> {
    Ok((undo_place(entry.key())?, UndoRecord::decode(&entry.value_bytes())?))
}

/// Bytes of the live version that a change in `undo` has replaced, if there was one.
fn stored_bytes(undone: &UndoRecord) -> Option<usize> {
    match &undone.replaced {
        Replaced::Whole { version, .. } if !version.record.is_tombstone() => Some(version.kv_len()),
        Replaced::Delta(delta) => Some(undone.key.len() + delta.frame.len()),
        Replaced::Whole { .. } | Replaced::Nothing => None,
    }
}

/// The same for a change in the layers. What they lack is the newest version below them.
fn replaced_bytes(store: &Store, record: &Record) -> Result<Option<usize>, ReadStop> {
    let before = record.revision.before();
    let in_layers = store.layers().find_map(|it| it.versions_of(record.key())?.last_at(before));
    if let Some(replaced) = in_layers {
        return Ok(Some(replaced.kv().len()));
    }
    let below = store.tree(TreeKind::Current).get(record.key())?;
    let head = below.map(|value| StoredVersion::head(&value)).transpose();
    Ok(head.map_err(|what| store.damaged(TreeKind::Current, what))?.map(|head| head.kv_len))
}
