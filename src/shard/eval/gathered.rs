//! The keys that an operation may delete, as the shards have gathered them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use crate::base::answers::Reservation;
use crate::base::garbage::Garbage;
use crate::base::range::KeyRange;
use crate::base::record::Record;

/// Live keys, each with its version if a client wants that.
pub type KeyMap = BTreeMap<Box<[u8]>, Option<Arc<Record>>>;

/// Sees a live key, with its version if that was read.
pub type KeyVisitor<'a> = dyn FnMut(&[u8], Option<&Arc<Record>>) -> ControlFlow<()> + 'a;

/// What one shard has gathered for an operation.
#[derive(Debug, Default)]
pub struct GatheredKeys {
    /// The keys of all ranges that the operation may delete.
    pub in_ranges: KeyMap,
    /// The keys of each lease, in the order in which they were asked for. The last leases of an
    /// expiry may be left out.
    pub on_leases: Vec<KeyMap>,
    /// How many keys on the leases the caller may not write.
    pub forbidden: usize,
    /// What the account of answers holds for the versions, if they are large.
    pub held: Option<Reservation>,
    /// That account is full, so the ranges whose versions are wanted are incomplete.
    pub lacks_versions: bool,
}

impl GatheredKeys {
    /// Has its memory freed in slices.
    pub(crate) fn discard(self, garbage: &Garbage) {
        self.on_leases.into_iter().chain([self.in_ranges]).for_each(|keys| garbage.add(keys));
    }
}

/// Visits the keys of several shards in ascending order: those of a range that follow `after`.
pub fn visit_merged<'a>(
    maps: impl Iterator<Item = &'a KeyMap>,
    (range, after): (&KeyRange, Option<&[u8]>),
    visit: &mut KeyVisitor<'_>,
) {
    let from = after.map_or(Bound::Included(&range.start[..]), Bound::Excluded);
    let mut runs: Vec<_> = maps.map(|map| map.range::<[u8], _>((from, Bound::Unbounded))).collect();
    let mut versions = vec![None; runs.len()];
    let mut heads = BinaryHeap::with_capacity(runs.len());
    for (shard, run) in runs.iter_mut().enumerate() {
        let Some((key, version)) = run.next() else { continue };
        versions[shard] = version.as_ref();
        heads.push(Reverse((key, shard)));
    }
    while let Some(Reverse((key, shard))) = heads.pop() {
        if range.ends_before(key) || visit(key, versions[shard]).is_break() {
            return;
        }
        let Some((key, version)) = runs[shard].next() else { continue };
        versions[shard] = version.as_ref();
        heads.push(Reverse((key, shard)));
    }
}
