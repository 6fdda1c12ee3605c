//! A checkpoint's part in the storage format 2: which values go into the tree `values`, and which
//! are replaced there.
//!
//! The newest version of each key in a layer gets the next number if its value is large. So the
//! values of one checkpoint stand in key order, and a list reads each of their leaves once.
//!
//! A store that comes from format 1 is **converted**: each checkpoint goes through a stretch of
//! `current`, and writes the large versions that it finds there again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Store;
use crate::base::Revision;
use crate::base::range::KeyRange;
use crate::base::record::{Malformed, Record};
use crate::shard::memtable::Memtable;
use crate::shard::mvcc::source::{ReadStop, Walk};
use crate::shard::pages::Separation;
use crate::shard::tree::{
    LeafValue, Replacement, StoredVersion, TreeChange, TreeKind, UndoChain, ValueRef, ValueSweep,
    value_key,
};

/// What one checkpoint does with large values.
#[derive(Debug)]
pub(super) struct Separator {
    /// A value of so many bytes is large.
    bytes_min: usize,
    /// `None` in format 1.
    pub(super) state: Option<Separation>,
    appended: Vec<TreeChange>,
    /// Bytes of these.
    pub(super) appended_bytes: usize,
    replaced: BTreeMap<u64, Replacement>,
}

impl Separator {
    pub(super) fn new(state: Option<Separation>, bytes_min: usize) -> Separator {
        let bytes_min = state.map_or(usize::MAX, |_| bytes_min.max(1));
        let (appended, replaced) = Default::default();
        Separator { bytes_min, state, appended, appended_bytes: 0, replaced }
    }

    /// Bytes of the shortest value that is separated.
    pub(super) fn bytes_min(&self) -> usize {
        self.bytes_min
    }

    /// The stored form of a key's newest version.
    pub(super) fn store(&mut self, record: &Record) -> Bytes {
        let Some(state) = self.state.as_mut().filter(|_| record.value().len() >= self.bytes_min)
        else {
            return record.log().clone();
        };
        let number = state.next_number;
        state.next_number += 1;
        let key = Bytes::copy_from_slice(&value_key(number));
        self.appended_bytes += record.log().len();
        self.appended.push(TreeChange { key, value: Some(record.log().clone().into()) });
        StoredVersion::separate(record, number)
    }

    /// The entry of `current` for one that is converted.
    pub(super) fn convert(&mut self, old: &Bytes) -> Result<LeafValue, Malformed> {
        let (stored, chain) = UndoChain::split(old)?;
        let record = Record::decode(stored)?;
        Ok(chain.after(self.store(&record), record.revision))
    }

    /// The version of this value is replaced at a revision.
    pub(super) fn replace(&mut self, value: ValueRef, revision: Revision) {
        let bytes = Record::log_len_of(value.kv_len as usize) as u64;
        self.replaced.insert(value.number, Replacement { revision, bytes });
    }

    /// The new values in order, and what becomes of the old ones. Each replaced value leaves as
    /// much to clean as it takes itself, so the sweep may clean twice the new bytes besides
    /// `spare_bytes`.
    pub(super) fn take(&mut self, spare_bytes: Option<usize>) -> (Vec<TreeChange>, ValueSweep) {
        let cleans_bytes = spare_bytes.map_or(0, |spare| spare + 2 * self.appended_bytes);
        let replaced = std::mem::take(&mut self.replaced);
        let sweep = ValueSweep { replaced, cleans_bytes, ..ValueSweep::default() };
        (std::mem::take(&mut self.appended), sweep)
    }
}

/// The stretch of `current` that one checkpoint converts.
#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The last key that was looked at.
    pub(super) after: Option<Bytes>,
    bytes: usize,
    /// Its large entries. They keep their pages in memory until the checkpoint has written them.
    found: VecDeque<TreeChange>,
    /// Their keys, until the merge takes them.
    keys: VecDeque<Bytes>,
}

impl Conversion {
    pub(super) fn after(key: Option<Bytes>) -> Conversion {
        Conversion { after: key, ..Conversion::default() }
    }

    /// Looks at about `budget` more bytes. `Some` when the stretch is complete: `Walk::Ended` if it
    /// is the last one.
    pub(super) fn step(
        &mut self,
        store: &Store,
        layer: &Memtable,
        budget: usize,
    ) -> Result<Option<Walk>, ReadStop> {
        let (sizes, until, mut wrong) = (store.settings.sizes, self.bytes + budget, None);
        let (tree, after) = (store.tree(TreeKind::Current), self.after.clone());
        let walked = tree.walk(&KeyRange::all(), after.as_deref(), &mut |entry| {
            let (key, value) = (Bytes::copy_from_slice(entry.key()), entry.value_bytes());
            let version = match store.version(&value) {
                Ok((version, _)) => version,
                Err(stop) => {
                    wrong = Some(stop);
                    return ControlFlow::Break(());
                }
            };
            self.bytes += key.len() + value.len();
            let is_large = version.record.value().len() >= sizes.separated_bytes_min.max(1);
            if is_large && layer.versions_of(&key).is_none() {
                self.keys.push_back(key.clone());
                // By its old length the merge sees that a patch would leave much of a leaf unused.
                self.found.push_back(TreeChange { key: key.clone(), value: Some(value.into()) });
            }
            self.after = Some(key);
            if self.bytes < until { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let is_complete = walked == Walk::Ended || self.bytes >= sizes.sweep_bytes / 2;
        wrong.map_or(Ok(is_complete.then_some(walked)), Err)
    }

    /// The changes of the layer, and those of this stretch between them.
    pub(super) fn among<I: Iterator<Item = TreeChange>>(
        &mut self,
        changes: I,
    ) -> impl Iterator<Item = TreeChange> + use<I> {
        let (mut found, mut changes) = (std::mem::take(&mut self.found), changes.peekable());
        std::iter::from_fn(move || {
            let is_first = |change: &TreeChange| found.front().is_none_or(|it| change.key < it.key);
            changes.next_if(is_first).or_else(|| found.pop_front())
        })
    }

    /// Whether the key that the merge takes next is one of this stretch.
    pub(super) fn takes(&mut self, key: &[u8]) -> bool {
        self.keys.front().is_some_and(|next| next == key) && self.keys.pop_front().is_some()
    }
}
