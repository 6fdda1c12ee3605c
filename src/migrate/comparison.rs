//! Compares a translated store with the etcd that serves: first HashKV, then the leases.

use std::collections::BTreeSet;

use crate::base::{LeaseId, RaftIndex, Revision};
use crate::shard::mvcc::hash::HashOf;

/// The result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveComparison {
    /// The stores are equal, and no request is in doubt.
    Equal,
    /// etcd has compacted meanwhile, or has not answered.
    Inconclusive,
    /// How they differ.
    Differs(String),
}

/// What etcd has answered.
#[derive(Clone, Debug)]
pub(super) struct EtcdContents {
    pub(super) hash: u32,
    /// The revision up to which it has hashed, and its compact revision.
    pub(super) revision: Revision,
    pub(super) compact: Revision,
    pub(super) leases: BTreeSet<LeaseId>,
    /// An index that was committed after the leases were listed.
    pub(super) listed_at: RaftIndex,
}

/// `odd_lease` is one that only one of the two has.
pub(super) fn compare(
    of: HashOf,
    hash: u32,
    theirs: &EtcdContents,
    odd_lease: Option<LeaseId>,
) -> MoveComparison {
    if (theirs.revision, theirs.compact) != (of.revision, of.compact) {
        return MoveComparison::Inconclusive;
    }
    if theirs.hash != hash {
        let how = format!("HashKV at revision {} is {hash} and {}", of.revision, theirs.hash);
        return MoveComparison::Differs(how);
    }
    let differs = |id: LeaseId| MoveComparison::Differs(format!("only one has lease {:x}", id.0));
    odd_lease.map_or(MoveComparison::Equal, differs)
}
