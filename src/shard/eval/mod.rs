//! Evaluation of a write: two pure functions that turn a request into records and an answer.
//!
//! `plan` decides what the request changes, from the newest state including writes in flight.
//! `materialise` encodes the records.
//!
//! Invariants:
//! - Only `plan` can refuse a write. It runs before the write gets a revision.
//! - `materialise` cannot fail.
//! - All compares, nested ones too, see the state before the transaction.
//! - Changes are numbered in the order of the operations, those of a range in key order.
//!
//! Must not: wait, or know which shard it runs for.
//!
//! Tests: tests/sim/write_path.rs; tests/sim/member.rs compares with the naive model.

mod compare;
mod materialise;
mod read_set;

use std::sync::Arc;

use bytes::Bytes;

use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::{LeaseId, Revision};
use crate::shard::mvcc::range;
use crate::shard::mvcc::run::{Content, ShardAsk, ShardRun};
use crate::shard::mvcc::source::AsOf;
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

pub use materialise::{WriteOutcome, materialise};
pub use read_set::{ReadKey, ReadSet, ReadValue, WithLeases};

/// The view cannot say without more reading; it has noted what it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing;

/// The newest state, what is in flight included.
pub trait View {
    /// The live version of `key`.
    ///
    /// # Errors
    /// [`Missing`] when the view has to be given more first; so for all of these.
    fn newest(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing>;

    /// The same, for a caller that does not read the value. A view may leave out a large value.
    /// Its owner must then discard the previous versions of changes.
    ///
    /// # Errors
    /// [`Missing`].
    fn newest_head(&self, key: &Bytes) -> Result<Option<Arc<Record>>, Missing> {
        self.newest(key)
    }

    /// The live versions of a range, as of the newest state or an older revision.
    ///
    /// # Errors
    /// [`Missing`].
    fn range(&self, ask: &ShardAsk) -> Result<ShardRun, Missing>;

    /// Whether the lease exists.
    ///
    /// # Errors
    /// [`Missing`].
    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing>;
}

/// What holds for every write at the moment of its evaluation.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The newest revision there is.
    pub current: Revision,
    /// The oldest revision that may be read; -1 if there never was a compaction.
    pub compact: Revision,
    /// Whether the corruption alarm is on.
    pub corrupt: bool,
    /// What the quota and the space alarm let this write put.
    pub room: Allowance,
}

/// What a write may put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// All that it asks for.
    Enough,
    /// New versions of keys that exist.
    Updates,
    /// Nothing. It is refused if any of its branches has a put.
    Nothing,
}

/// A request that may write.
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    /// Set a key.
    Put(&'a PutRequest),
    /// Delete a range.
    Delete(&'a DeleteRangeRequest),
    /// Compare and act.
    Txn(&'a TxnRequest),
}

/// Why there is no plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvalStop {
    /// The view lacks something and has noted what.
    Missing,
    /// The request is refused.
    Refused(Reject),
}

impl From<Missing> for EvalStop {
    fn from(Missing: Missing) -> EvalStop {
        EvalStop::Missing
    }
}

/// The operations that will run, chosen and checked.
#[derive(Debug)]
enum ChosenOps<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn { succeeded: bool, ops: Vec<ChosenOps<'a>> },
}

/// A write that will not be refused.
#[derive(Debug)]
pub struct WritePlan<'a> {
    op: ChosenOps<'a>,
    /// Whether it changes anything, and so takes a revision.
    pub writes: bool,
}

/// Decides what a request will do, without a revision. Touches everything that `materialise`
/// will read, so that a view that had it all for the plan has it all for the rest.
///
/// # Errors
/// [`EvalStop::Refused`] leaves no trace. [`EvalStop::Missing`]: give the view what it lacks, call
/// again.
pub fn plan<'a>(
    view: &impl View,
    conditions: &Conditions,
    write: Write<'a>,
) -> Result<WritePlan<'a>, EvalStop> {
    if conditions.corrupt {
        return Err(EvalStop::Refused(Reject::Corrupt));
    }
    if conditions.room == Allowance::Nothing && cost(write) > 0 {
        return Err(EvalStop::Refused(Reject::NoSpace));
    }
    let op = match write {
        Write::Put(put) => ChosenOps::Put(put),
        Write::Delete(delete) => ChosenOps::Delete(delete),
        Write::Txn(txn) => choose(view, txn)?,
    };
    let (missing, writes) = (false, false);
    let mut check = WriteCheck { view, conditions, writes, missing, deleted: Vec::new() };
    let checked = check.op(&op);
    // What is missing may be refused before what is refused here.
    if check.missing {
        return Err(EvalStop::Missing);
    }
    checked?;
    let writes = check.writes;
    Ok(WritePlan { op, writes })
}

/// Chooses the branches of a transaction and of those nested in it: all compares see the state
/// before any of its changes.
fn choose<'a>(view: &impl View, txn: &'a TxnRequest) -> Result<ChosenOps<'a>, EvalStop> {
    let mut missing = false;
    let mut succeeded = true;
    for compare in &txn.compare {
        match compare::holds(view, compare) {
            Ok(holds) => succeeded &= holds,
            // The rest is looked at too, so that the view learns of all it lacks at once.
            Err(Missing) => missing = true,
        }
    }
    if missing {
        return Err(EvalStop::Missing);
    }
    let branch = if succeeded { &txn.success } else { &txn.failure };
    let mut ops = Vec::with_capacity(branch.len());
    for op in branch {
        ops.push(match &op.request {
            Some(Op::RequestRange(range)) => ChosenOps::Range(range),
            Some(Op::RequestPut(put)) => ChosenOps::Put(put),
            Some(Op::RequestDeleteRange(delete)) => ChosenOps::Delete(delete),
            Some(Op::RequestTxn(nested)) => choose(view, nested)?,
            None => return Err(EvalStop::Refused(Reject::KeyNotFound)),
        });
    }
    Ok(ChosenOps::Txn { succeeded, ops })
}

struct WriteCheck<'v, V> {
    view: &'v V,
    conditions: &'v Conditions,
    writes: bool,
    missing: bool,
    /// What the transaction has deleted so far.
    deleted: Vec<KeyRange>,
}

impl<V: View> WriteCheck<'_, V> {
    fn op(&mut self, op: &ChosenOps<'_>) -> Result<(), EvalStop> {
        match op {
            ChosenOps::Range(range) => self.range(range),
            ChosenOps::Put(put) => self.put(put),
            ChosenOps::Delete(delete) => {
                let ask = deleted_by(delete);
                if let Some(run) = self.noted(self.view.range(&ask)) {
                    self.writes |= run.count > 0;
                }
                self.deleted.push(ask.range);
                Ok(())
            }
            ChosenOps::Txn { ops, .. } => ops.iter().try_for_each(|op| self.op(op)),
        }
    }

    fn range(&mut self, request: &RangeRequest) -> Result<(), EvalStop> {
        let at = Revision(request.revision);
        if at > self.conditions.current {
            return Err(EvalStop::Refused(Reject::FutureRevision));
        }
        // Etcd compares a negative revision here too, where a plain Range takes it for none.
        if at.0 != 0 && at < self.conditions.compact {
            return Err(EvalStop::Refused(Reject::Compacted));
        }
        let ask = range_ask(request);
        self.noted(self.view.range(&ask));
        // The transaction's own changes may come between.
        if self.writes && ask.as_of == AsOf::Newest {
            self.noted(self.view.range(&ask.unbounded()));
        }
        Ok(())
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), EvalStop> {
        self.writes = true;
        let lease = LeaseId(put.lease);
        let no_lease =
            lease != LeaseId::NONE && self.noted(self.view.lease_exists(lease)) == Some(false);
        let newest = self.noted(replaced_by(self.view, put));
        let keeps = put.ignore_value || put.ignore_lease;
        // What the transaction itself has deleted is not there to be kept.
        let deleted = || self.deleted.iter().any(|range| range.contains(&put.key));
        let no_key = keeps && (matches!(newest, Some(None)) || deleted());
        if self.conditions.room == Allowance::Updates && matches!(newest, Some(None)) {
            return Err(EvalStop::Refused(Reject::NoSpace));
        }
        if no_lease {
            return Err(EvalStop::Refused(Reject::LeaseNotFound));
        }
        if no_key {
            return Err(EvalStop::Refused(Reject::KeyNotFound));
        }
        Ok(())
    }

    fn noted<T>(&mut self, found: Result<T, Missing>) -> Option<T> {
        self.missing |= found.is_err();
        found.ok()
    }
}

/// The version that a put replaces, with its value if the put needs that.
fn replaced_by(view: &impl View, put: &PutRequest) -> Result<Option<Arc<Record>>, Missing> {
    if put.prev_kv || put.ignore_value { view.newest(&put.key) } else { view.newest_head(&put.key) }
}

/// The range that a Range request names.
#[must_use]
pub fn request_range(request: &RangeRequest) -> KeyRange {
    KeyRange::from_request(request.key.clone(), request.range_end.clone())
}

/// What a Range within a transaction reads.
fn range_ask(request: &RangeRequest) -> ShardAsk {
    let as_of = match Revision(request.revision) {
        at if at > Revision(0) => AsOf::At(at),
        _ => AsOf::Newest,
    };
    range::ask(request, as_of)
}

/// What a DeleteRange deletes.
fn deleted_by(request: &DeleteRangeRequest) -> ShardAsk {
    let range = KeyRange::from_request(request.key.clone(), request.range_end.clone());
    ShardAsk::all(range, AsOf::Newest, Content::Values)
}

/// What the quota counts for a write: the larger branch of a transaction, nested ones included.
#[must_use]
pub fn cost(write: Write<'_>) -> u64 {
    const PUT_OVERHEAD_BYTES: u64 = 256;
    match write {
        Write::Put(put) => PUT_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64,
        Write::Delete(_) => 0,
        Write::Txn(txn) => {
            let branch = |ops: &'_ [crate::wire::etcdserverpb::RequestOp]| -> u64 {
                ops.iter().map(|op| op.request.as_ref().map_or(0, op_cost)).sum()
            };
            branch(&txn.success).max(branch(&txn.failure))
        }
    }
}

/// Room that a write takes in the orderer's queue, in bytes, as far as it can be told before its
/// revision is taken.
#[must_use]
pub fn credit_bytes(write: Write<'_>) -> usize {
    const RECORD_BYTES: u64 = 512;
    usize::try_from(RECORD_BYTES + cost(write)).unwrap_or(usize::MAX)
}

fn op_cost(op: &Op) -> u64 {
    match op {
        Op::RequestPut(put) => cost(Write::Put(put)),
        Op::RequestTxn(txn) => cost(Write::Txn(txn)),
        Op::RequestRange(_) | Op::RequestDeleteRange(_) => 0,
    }
}
