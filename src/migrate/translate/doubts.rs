//! Transactions that the newest etcd refuses, and that older releases carry out.
//!
//! The translator assumes that etcd has refused such a transaction. If HashKV is equal afterwards,
//! that is proven, also for later ones that fail the same checks. A takeover has no etcd to compare
//! with, so it refuses.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{RaftIndex, Revision};
use crate::shard::mvcc::hash::HashOf;

/// A check of a transaction that not every release makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TxnCheck {
    /// The right to write a key, or to compare it. All releases check that, unless it is nested.
    Plain,
    /// The right to read a range.
    Range,
    /// The right to read the previous value of a put.
    PreviousValue,
    /// The right to write all keys of a lease.
    Lease,
    /// Whether the revision of a range exists.
    Revision,
}

/// The checks that a transaction fails, each with whether it is in a nested transaction.
pub(super) type FailedChecks = BTreeSet<(TxnCheck, bool)>;

/// A transaction that would have written if etcd had not refused it.
#[derive(Clone, Debug)]
pub(super) struct Doubt {
    pub(super) index: RaftIndex,
    /// The revision before it.
    pub(super) revision: Revision,
    /// Names its user and key.
    pub(super) text: String,
}

#[derive(Debug, Default)]
pub(super) struct Doubts {
    /// The newest doubt of each kind.
    open: BTreeMap<FailedChecks, Doubt>,
    /// Those that the running comparison covers.
    tested: BTreeSet<FailedChecks>,
    /// etcd makes at least one check of each of these sets.
    proven: BTreeSet<FailedChecks>,
}

impl Doubts {
    /// True unless it is proven that etcd refuses the transaction.
    pub(super) fn add(&mut self, checks: FailedChecks, doubt: Doubt) -> bool {
        let is_open = !is_implied(&self.proven, &checks);
        if is_open {
            self.open.insert(checks, doubt);
        }
        is_open
    }

    pub(super) fn first(&self) -> Option<&Doubt> {
        self.open.values().min_by_key(|doubt| doubt.index)
    }

    /// A hash begins. It shows nothing of a write that a compaction has passed.
    pub(super) fn begin_test(&mut self, of: HashOf) {
        let visible = self.open.iter().filter(|(_, doubt)| doubt.revision >= of.compact);
        self.tested = visible.map(|(checks, _)| checks.clone()).collect();
    }

    /// The hashes were equal at this index.
    pub(super) fn confirm(&mut self, hashed: RaftIndex) {
        self.proven.append(&mut self.tested);
        self.open.retain(|checks, it| it.index > hashed && !is_implied(&self.proven, checks));
    }
}

fn is_implied(proven: &BTreeSet<FailedChecks>, checks: &FailedChecks) -> bool {
    proven.iter().any(|proven| proven.is_subset(checks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_proves_only_the_checks_that_it_could_see() {
        let doubt = |index: u64| {
            let revision = Revision(index.cast_signed());
            Doubt { index: RaftIndex(index), revision, text: String::new() }
        };
        let [range, lease] = [TxnCheck::Range, TxnCheck::Lease].map(|check| (check, false));
        let mut doubts = Doubts::default();
        assert!(doubts.add([lease].into(), doubt(3)) && doubts.add([range].into(), doubt(8)));
        doubts.begin_test(HashOf { revision: Revision(9), compact: Revision(5), any_live: true });
        assert!(doubts.add([range].into(), doubt(10)));
        doubts.confirm(RaftIndex(9));
        assert!(doubts.first().is_none());
        assert!(!doubts.add([range, lease].into(), doubt(11)));
        assert!(doubts.add([lease].into(), doubt(12)), "the compaction hid the first one");
        assert!(doubts.add([(TxnCheck::Range, true)].into(), doubt(13)));
    }
}
