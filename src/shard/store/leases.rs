//! Leases and the keys on them.
//!
//! A lease may have so many keys that the cache does not hold their pages together. So a caller
//! that asks for them keeps what was found, and goes on from there when a page has come.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Store;
use crate::base::range::{KeyRange, RangeEnd};
use crate::base::{ChangeId, LeaseId, Revision, Sub};
use crate::shard::mvcc::source::ReadStop;
use crate::shard::tree::{TreeKind, lease_of, leased_key};

/// Keys of a lease that the trees hold, as far as they were found.
#[derive(Debug, Default)]
pub struct LeasedBelow {
    /// In which state of the trees.
    of: Revision,
    keys: Vec<Bytes>,
}

/// Finds the keys that were on a lease at a revision: some of those that are, or changed since.
#[derive(Debug)]
pub struct LeaseKeysAt {
    id: LeaseId,
    at: Revision,
    stage: LeaseStage,
    /// Keys that may have been on it.
    leased: Vec<Bytes>,
    others: BTreeSet<Bytes>,
    /// Changes up to here were looked at.
    reached: ChangeId,
    found: Vec<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseStage {
    /// Gathers the keys that are on it.
    Leased,
    /// Gathers the keys that have changed since.
    Changed,
    /// Looks at each of them.
    Versions,
}

impl LeaseKeysAt {
    /// Begins to look for them in a store that has applied that revision.
    #[must_use]
    pub fn new(store: &Store, id: LeaseId, at: Revision) -> LeaseKeysAt {
        // What a layer holds now may be in the trees later, after the place that is reached there.
        let others = store.layers().flat_map(|layer| layer.keys_on(id)).collect();
        let (stage, reached) = (LeaseStage::Leased, (at, Sub(u32::MAX)));
        LeaseKeysAt { id, at, stage, leased: Vec::new(), others, reached, found: Vec::new() }
    }

    /// Goes on. The keys, ascending, when it has them all.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn step(&mut self, store: &Store) -> Result<Vec<Bytes>, ReadStop> {
        if self.stage == LeaseStage::Leased {
            store.leased_below(self.id, &mut self.leased)?;
            self.others.extend(self.leased.drain(..));
            self.stage = LeaseStage::Changed;
        }
        if self.stage == LeaseStage::Changed {
            self.pass_changes(store)?;
            self.stage = LeaseStage::Versions;
        }
        while let Some(key) = self.others.first() {
            let version = store.at(key, self.at)?;
            let key = self.others.pop_first().expect("it was looked at just now");
            self.found.extend(version.filter(|it| it.lease == self.id).map(|_| key));
        }
        Ok(std::mem::take(&mut self.found))
    }

    fn pass_changes(&mut self, store: &Store) -> Result<(), ReadStop> {
        let LeaseKeysAt { at, others, reached, .. } = self;
        if reached.0 < store.tree_revision {
            store.walk_undo(*reached, &mut |place, undone| {
                if !others.contains(&undone.key) {
                    others.insert(Bytes::copy_from_slice(&undone.key));
                }
                *reached = place;
                ControlFlow::Continue(())
            })?;
        }
        for (record, _) in store.layers().flat_map(|layer| layer.history(*at)) {
            if !others.contains(record.key()) {
                others.insert(Bytes::copy_from_slice(record.key()));
            }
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

    /// The keys whose newest version is on a lease, ascending. `below` is empty at first, and is
    /// handed in again as long as the newest versions are the same.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged.
    pub fn keys_of(&self, id: LeaseId, below: &mut LeasedBelow) -> Result<Vec<Bytes>, ReadStop> {
        if below.of != self.tree_revision {
            *below = LeasedBelow { of: self.tree_revision, keys: Vec::new() };
        }
        self.leased_below(id, &mut below.keys)?;
        let mut keys = below.keys.clone();
        // A layer knows better than what is below it.
        keys.retain(|key| self.layers().all(|layer| layer.versions_of(key).is_none()));
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.table.keys_on(id));
        keys.extend(frozen.filter(|key| self.active.versions_of(key).is_none()));
        keys.extend(self.active.keys_on(id));
        keys.sort_unstable();
        Ok(keys)
    }

    /// Adds the keys of a lease that the trees hold to those that were found before, ascending.
    fn leased_below(&self, id: LeaseId, keys: &mut Vec<Bytes>) -> Result<(), ReadStop> {
        let start = Bytes::from(leased_key(id, b""));
        let range = KeyRange { start, end: RangeEnd::Open };
        let after = keys.last().map(|last| leased_key(id, last));
        let mut wrong = None;
        self.tree(TreeKind::Leased).walk(&range, after.as_deref(), &mut |entry| {
            match lease_of(entry.key()) {
                Ok((lease, _)) if lease != id => return ControlFlow::Break(()),
                Ok((_, key)) => keys.extend(key.map(Bytes::copy_from_slice)),
                Err(what) => {
                    wrong = Some(self.damaged(TreeKind::Leased, what));
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        wrong.map_or(Ok(()), Err)
    }
}
