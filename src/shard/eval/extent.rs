//! How much a write may touch, as far as the request alone tells.

use super::Write;
use crate::base::range::KeyRange;
use crate::base::range_set::RangeSet;
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{DeleteRangeRequest, TxnRequest};

/// The ranges that a write may delete, in whichever branch. Single keys are left out. So are the
/// ranges whose versions a transaction wants: they are read only if their branch runs.
#[derive(Debug, Default)]
pub struct DeletedRanges {
    /// Those of which only the keys are needed.
    pub keys: RangeSet,
    /// Those whose versions the client wants to see.
    pub versions: RangeSet,
}

impl DeletedRanges {
    /// The ranges of a write.
    #[must_use]
    pub fn of(write: Write<'_>) -> DeletedRanges {
        let mut ranges = DeletedRanges::default();
        match write {
            Write::Put(_) => {}
            Write::Delete(delete) => ranges.add(delete),
            Write::Txn(txn) => ranges.add_all(txn),
        }
        ranges
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.versions.is_empty()
    }

    fn add(&mut self, delete: &DeleteRangeRequest) {
        if !delete.range_end.is_empty() {
            let set = if delete.prev_kv { &mut self.versions } else { &mut self.keys };
            set.insert(&KeyRange::from_request(delete.key.clone(), delete.range_end.clone()));
        }
    }

    fn add_all(&mut self, txn: &TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestDeleteRange(delete)) if !delete.prev_kv => self.add(delete),
                Some(Op::RequestTxn(nested)) => self.add_all(nested),
                _ => {}
            }
        }
    }
}

/// Whether a write has to be carried out in slices: it names a range, or more than `slice` keys.
#[must_use]
pub fn is_large(write: Write<'_>, slice: usize) -> bool {
    match write {
        Write::Put(_) => false,
        Write::Delete(delete) => !delete.range_end.is_empty(),
        Write::Txn(txn) => {
            txn.success.len() > slice || keys_named(txn).is_none_or(|keys| keys > slice)
        }
    }
}

/// How many compares and operations a transaction has; `None` if one of them names a range.
fn keys_named(txn: &TxnRequest) -> Option<usize> {
    let one = |range_end: &[u8]| range_end.is_empty().then_some(1);
    let compares = txn.compare.iter().map(|compare| one(&compare.range_end));
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Op::RequestRange(range)) => one(&range.range_end),
        Some(Op::RequestDeleteRange(delete)) => one(&delete.range_end),
        Some(Op::RequestTxn(nested)) => keys_named(nested).map(|keys| keys + 1),
        Some(Op::RequestPut(_)) | None => Some(1),
    });
    compares.chain(ops).sum()
}
