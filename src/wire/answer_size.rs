//! How much work it is to encode an answer.

use std::sync::Arc;

use super::call::{Answer, OpAnswer, TxnAnswer};
use crate::base::record::Record;

impl Answer {
    /// How many keys, leases and operations an encoder has to go through. A plain list does not
    /// count: it is encoded as it is sent.
    #[must_use]
    pub fn items(&self) -> usize {
        match self {
            Answer::DeleteRange(delete) => delete.previous.len(),
            Answer::Txn(txn) => sum_over(txn, 1, <[_]>::len),
            Answer::LeaseTimeToLive { keys, .. } => keys.len(),
            Answer::LeaseLeases { ids, .. } => ids.len(),
            _ => 0,
        }
    }

    /// About how much memory those take.
    #[must_use]
    pub fn item_bytes(&self) -> usize {
        let bytes = |records: &[Arc<Record>]| records.iter().map(|it| it.kv().len()).sum();
        match self {
            Answer::DeleteRange(delete) => bytes(&delete.previous),
            Answer::Txn(txn) => sum_over(txn, size_of::<OpAnswer>(), bytes),
            Answer::LeaseTimeToLive { keys, .. } => keys.iter().map(|key| key.len()).sum(),
            Answer::LeaseLeases { ids, .. } => size_of_val(&ids[..]),
            _ => 0,
        }
    }
}

/// Adds up a cost for each operation, and one for each list of records.
fn sum_over(txn: &TxnAnswer, per_op: usize, per_list: fn(&[Arc<Record>]) -> usize) -> usize {
    let within = |op: &OpAnswer| match op {
        OpAnswer::Range(range) => per_list(&range.records),
        OpAnswer::Put(_) => 0,
        OpAnswer::DeleteRange(delete) => per_list(&delete.previous),
        OpAnswer::Txn(nested) => sum_over(nested, per_op, per_list),
    };
    txn.ops.len() * per_op + txn.ops.iter().map(within).sum::<usize>()
}
