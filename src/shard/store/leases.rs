//! Leases and the keys on them.
//!
//! A lease may have millions of keys. So they are found in slices, between which the store goes on
//! applying changes and writing checkpoints. No value is read for that.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Store;
use crate::base::range::{KeyRange, RangeEnd};
use crate::base::{ChangeId, LeaseId, Revision, Sub};
use crate::shard::memtable::Memtable;
use crate::shard::mvcc::source::{AsOf, ReadStop, Walk};
use crate::shard::tree::{TreeKind, lease_of, leased_key};

/// Finds the keys that are on a lease.
///
/// Each key that it reports is on the lease at that moment. It reports every key that stays on the
/// lease from its start to its end, some of them twice. A key only ever moves from a layer into the
/// tree, so the scan cannot miss one if it looks into the tree last.
#[derive(Debug)]
pub struct LeaseScan {
    id: LeaseId,
    /// The layers that are left, each by its first change. The last one is next.
    layers: Vec<ChangeId>,
    /// Where it goes on in that layer.
    next_number: u32,
    /// The last entry of the tree that it has seen.
    after: Option<Vec<u8>>,
}

impl LeaseScan {
    /// Begins a scan.
    #[must_use]
    pub fn new(store: &Store, id: LeaseId) -> LeaseScan {
        let layers = store.layers().filter_map(Memtable::first_change).collect();
        LeaseScan { id, layers, next_number: 0, after: None }
    }

    /// Looks at up to `budget` more keys, and takes them off the budget. Returns whether the scan
    /// has ended.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next step goes on from there.
    pub fn step(
        &mut self,
        store: &Store,
        budget: &mut usize,
        mut found: impl FnMut(&[u8]),
    ) -> Result<bool, ReadStop> {
        let id = self.id;
        let mut check = |key: &[u8]| {
            // A newer layer knows better.
            if store.in_layers_as_of(key, AsOf::Newest).is_none_or(|newest| newest.lease == id) {
                found(key);
            }
        };
        while let Some(first) = self.layers.last() {
            let layer = store.layers().find(|layer| layer.first_change() == Some(*first));
            let next = self.next_number;
            for (number, key) in layer.into_iter().flat_map(|layer| layer.keys_on(id, next)) {
                let Some(left) = budget.checked_sub(1) else { return Ok(false) };
                (*budget, self.next_number) = (left, number + 1);
                check(key);
            }
            self.layers.pop();
            self.next_number = 0;
        }
        self.step_in_tree(store, budget, check)
    }

    fn step_in_tree(
        &mut self,
        store: &Store,
        budget: &mut usize,
        mut check: impl FnMut(&[u8]),
    ) -> Result<bool, ReadStop> {
        let range = KeyRange { start: leased_key(self.id, b"").into(), end: RangeEnd::Open };
        let (after, mut has_ended) = (self.after.clone(), Ok(true));
        store.tree(TreeKind::Leased).walk(&range, after.as_deref(), &mut |entry| {
            match lease_of(entry.key()) {
                Ok((lease, _)) if lease != self.id => {}
                Ok(_) if *budget == 0 => has_ended = Ok(false),
                Ok((_, key)) => {
                    *budget -= 1;
                    key.into_iter().for_each(&mut check);
                    entry.key().clone_into(self.after.get_or_insert_default());
                    return ControlFlow::Continue(());
                }
                Err(what) => has_ended = Err(store.damaged(TreeKind::Leased, what)),
            }
            ControlFlow::Break(())
        })?;
        has_ended
    }
}

/// Finds the keys that were on a lease at a revision. It scans for those that are on it now, and
/// then checks each key that has changed between that revision and the end of the scan.
#[derive(Debug)]
pub struct LeaseKeysAt {
    scan: LeaseScan,
    at: Revision,
    /// The last change when the scan ended.
    upto: Option<ChangeId>,
    /// The keys of the changes up to here are checked, or wait in `changed`.
    reached: ChangeId,
    changed: Vec<Bytes>,
    keys: BTreeSet<Bytes>,
    /// The result, as far as it has been taken from `keys`.
    sorted: Vec<Bytes>,
}

impl LeaseKeysAt {
    /// Begins to look for them in a store that has applied that revision.
    #[must_use]
    pub fn new(store: &Store, id: LeaseId, at: Revision) -> LeaseKeysAt {
        store.check_readable(at);
        let (scan, reached) = (LeaseScan::new(store, id), (at, Sub(u32::MAX)));
        let (changed, keys, sorted) = Default::default();
        LeaseKeysAt { scan, at, upto: None, reached, changed, keys, sorted }
    }

    /// Looks at up to `budget` more keys, and takes them off the budget. Returns the keys in
    /// ascending order when it has them all.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next step goes on from there.
    pub fn step(
        &mut self,
        store: &Store,
        budget: &mut usize,
    ) -> Result<Option<Vec<Bytes>>, ReadStop> {
        if self.upto.is_none() {
            let found = |key: &[u8]| self.keys.extend([Bytes::copy_from_slice(key)]);
            self.upto = self.scan.step(store, budget, found)?.then(|| store.last_change());
        }
        let Some(upto) = self.upto else { return Ok(None) };
        while *budget > 0 {
            if let Some(key) = self.changed.last() {
                let version = store.head_at(key, self.at)?;
                match version.is_some_and(|version| version.lease == self.scan.id) {
                    true => self.keys.insert(key.clone()),
                    false => self.keys.remove(key),
                };
                self.changed.pop();
            } else if self.reached < upto {
                self.find_changed(store, upto, *budget)?;
                continue;
            } else if let Some(key) = self.keys.pop_first() {
                self.sorted.push(key);
            } else {
                return Ok(Some(std::mem::take(&mut self.sorted)));
            }
            *budget -= 1;
        }
        Ok(None)
    }

    /// Takes the keys of the next changes, `count` at most.
    fn find_changed(
        &mut self,
        store: &Store,
        upto: ChangeId,
        count: usize,
    ) -> Result<(), ReadStop> {
        let after = self.reached;
        let mut take = |place: ChangeId, key: &[u8]| {
            self.reached = place;
            self.changed.push(Bytes::copy_from_slice(key));
            let goes_on = place < upto && self.changed.len() < count;
            if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        if after < (store.tree_revision, Sub(u32::MAX))
            && store.walk_undo(after, &mut |place, undone| take(place, &undone.key))?
                == Walk::Broken
        {
            return Ok(());
        }
        let frozen = store.frozen.iter().flat_map(|frozen| frozen.table.history_after(after));
        let mut changes = frozen.chain(store.active.history_after(after));
        if changes.try_for_each(|(record, _)| take(record.at(), record.key())).is_continue() {
            self.reached = upto;
        }
        Ok(())
    }
}

impl Store {
    /// Whether a lease exists.
    #[must_use]
    pub fn has_lease(&self, id: LeaseId) -> bool {
        self.leases.contains(&id)
    }
}
