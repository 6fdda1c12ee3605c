//! HashKV of a translated store. It is made in the translator's spare time, so later entries are
//! applied meanwhile.

use std::collections::BTreeSet;

use super::Translator;
use crate::base::crc::crc32c;
use crate::base::{ChangeId, LeaseId, RaftIndex};
use crate::migrate::comparison::{EtcdContents, MoveComparison, compare};
use crate::shard::mvcc::hash::{HashOf, HashSum, HashedVersion, bucket_key};
use crate::shard::reshard::{ReshardError, ReshardOp};
use crate::shard::store::HashList;

/// Keys that one step looks at.
const HASH_SLICE_KEYS: usize = 2_000;

/// A comparison under way.
#[derive(Debug)]
pub(super) struct Hashing {
    of: HashOf,
    at: RaftIndex,
    /// The shards that are not listed yet, the current one last.
    unlisted: Vec<HashList>,
    lists: Vec<Vec<HashedVersion>>,
    /// The leases that were granted or revoked since it began.
    pub(super) changed_leases: BTreeSet<LeaseId>,
}

impl Hashing {
    pub(super) fn is_listed(&self) -> bool {
        self.unlisted.is_empty()
    }
}

impl Translator {
    /// Begins to hash the store as it is now.
    pub fn begin_comparison(&mut self) -> HashOf {
        let any_live = self.shards.iter().any(|shard| shard.store.live_keys() > 0);
        let any_live = any_live || !self.restore_marks.is_empty();
        let of = HashOf { revision: self.state.revision, compact: self.state.compact, any_live };
        self.doubts.begin_test(of);
        self.hashing = Some(Hashing {
            of,
            at: self.last.0,
            unlisted: self.shards.iter().map(|_| HashList::new(of)).collect(),
            lists: vec![hashed_marks(&self.restore_marks, of)],
            changed_leases: BTreeSet::new(),
        });
        of
    }

    /// Ends the comparison, once our hash is complete and the entries up to etcd's list of leases
    /// are translated. `theirs` is `None` if etcd has not answered.
    pub(in crate::migrate) fn end_comparison(
        &mut self,
        theirs: Option<&EtcdContents>,
    ) -> Option<MoveComparison> {
        let Some(theirs) = theirs else {
            return self.hashing.take().map(|_| MoveComparison::Inconclusive);
        };
        let is_due = self.last.0 >= theirs.listed_at;
        let hashing = self.hashing.take_if(|hashing| is_due && hashing.is_listed())?;
        let hash = HashSum::new(hashing.lists).step(usize::MAX).expect("all versions are summed");
        let mut odd_leases = self.state.leases.symmetric_difference(&theirs.leases).copied();
        let odd_lease = odd_leases.find(|id| !hashing.changed_leases.contains(id));
        let result = compare(hashing.of, hash, theirs, odd_lease);
        if result != MoveComparison::Equal {
            return Some(result);
        }
        self.doubts.confirm(hashing.at);
        Some(if self.doubts.first().is_none() { result } else { MoveComparison::Inconclusive })
    }

    /// Lists a slice of the versions. False if there is nothing to do.
    pub(super) fn hash_slice(&mut self, out: &mut Vec<ReshardOp>) -> Result<bool, ReshardError> {
        let Some(hashing) = self.hashing.as_mut().filter(|it| !it.is_listed()) else {
            return Ok(false);
        };
        let place = hashing.unlisted.len() - 1;
        let shard = &mut self.shards[place];
        match hashing.unlisted[place].step(&shard.store, HASH_SLICE_KEYS) {
            Ok(true) => hashing.lists.extend(hashing.unlisted.pop().map(HashList::finish)),
            Ok(false) => {}
            Err(stop) => return shard.request(stop, out).map(|()| !shard.has_operations()),
        }
        Ok(true)
    }
}

/// etcd takes the marks of `etcdutl snapshot restore --bump-revision` for versions of a key without
/// a name. So no compaction removes the newest one, and HashKV includes it.
fn hashed_marks(marks: &[ChangeId], of: HashOf) -> Vec<HashedVersion> {
    let counts = |at: &&ChangeId| at.0 > of.compact || Some(*at) == marks.last();
    let hashed = |at: &ChangeId| {
        let (key, len) = bucket_key(*at, false);
        HashedVersion { at: *at, crc: crc32c(&key[..len]), len: len as u32 }
    };
    marks.iter().filter(counts).map(hashed).collect()
}
