//! Evaluation of a write: two pure functions that turn a request into records and an answer.
//!
//! `plan` decides what the request changes, from the newest state including writes in flight.
//! `materialise` encodes the records. A [`Planner`] and a [`Materialiser`] work in slices.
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
mod extent;
mod gathered;
mod materialise;
mod own_changes;
mod planner;
mod read_set;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::{LeaseId, Revision};
use crate::shard::mvcc::range;
use crate::shard::mvcc::run::{Content, ShardAsk, ShardRun};
use crate::shard::mvcc::source::AsOf;
use crate::shard::store::NewestHead;
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

pub use extent::{DeletedRanges, is_large};
pub use gathered::{GatheredKeys, KeyMap, KeyVisitor, visit_merged};
pub use materialise::{Materialiser, WriteOutcome, materialise};
pub use planner::{Planner, plan};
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
    ///
    /// # Errors
    /// [`Missing`].
    fn newest_head(&self, key: &Bytes) -> Result<NewestHead, Missing> {
        self.newest(key).map(|record| NewestHead { record, lacks_value: false })
    }

    /// The live versions of a range, as of the newest state or an older revision.
    ///
    /// # Errors
    /// [`Missing`].
    fn range(&self, ask: &ShardAsk) -> Result<Cow<'_, ShardRun>, Missing>;

    /// Where the runs of further shards begin among those versions. Each run is in order.
    fn run_starts(&self, _ask: &ShardAsk) -> &[usize] {
        &[]
    }

    /// Visits the live keys of a range that is deleted, in ascending order: all, or those that
    /// follow a key. A view may leave out the versions unless the client wants them.
    ///
    /// # Errors
    /// [`Missing`].
    fn visit_deleted(
        &self,
        from: (&KeyRange, Option<&[u8]>),
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), Missing> {
        visit_range(self, from, visit)
    }

    /// Whether the versions that a client wants of deleted ranges were too many to be held.
    fn lacks_deleted_versions(&self) -> bool {
        false
    }

    /// Whether the lease exists.
    ///
    /// # Errors
    /// [`Missing`].
    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing>;
}

/// Visits the keys of a delete's range that follow `after`. If a transaction wants their versions,
/// they were not gathered: see [`DeletedRanges`].
fn visit_delete(
    view: &impl View,
    delete: &DeleteRangeRequest,
    is_in_txn: bool,
    after: Option<&[u8]>,
    visit: &mut KeyVisitor<'_>,
) -> Result<(), Missing> {
    let from = (&deleted_by(delete), after);
    match is_in_txn && delete.prev_kv {
        true => visit_range(view, from, visit),
        false => view.visit_deleted(from, visit),
    }
}

/// Visits the keys of a range that is read as a whole, with their versions.
fn visit_range(
    view: &(impl View + ?Sized),
    (range, after): (&KeyRange, Option<&[u8]>),
    visit: &mut KeyVisitor<'_>,
) -> Result<(), Missing> {
    let ask = ShardAsk::all(range.clone(), AsOf::Newest, Content::Values);
    let all = view.range(&ask)?;
    let bounds = [&[0], view.run_starts(&ask), &[all.records.len()]].concat();
    let mut runs = Vec::from_iter(bounds.windows(2).map(|pair| {
        let run = &all.records[pair[0]..pair[1]];
        &run[run.partition_point(|record| Some(record.key()) <= after)..]
    }));
    while let Some(run) =
        runs.iter_mut().filter(|run| !run.is_empty()).min_by(|a, b| a[0].key().cmp(b[0].key()))
        && visit(run[0].key(), Some(&run[0])).is_continue()
    {
        *run = &run[1..];
    }
    Ok(())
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

/// A write that will not be refused.
#[derive(Debug, Default)]
pub struct WritePlan {
    /// For each transaction that runs, whether its compares hold. A nested one follows its parent.
    choices: SmallVec<[bool; 8]>,
    /// An operation may read what one before it wrote.
    reads_own: bool,
    /// Whether it changes anything, and so takes a revision.
    pub writes: bool,
}

/// The operations that a transaction runs.
fn branch_of(txn: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// The live version of a key. It may lack its value unless that is needed.
fn newest_of(view: &impl View, key: &Bytes, needs_value: bool) -> Result<NewestHead, Missing> {
    match needs_value {
        true => view.newest(key).map(|record| NewestHead { record, lacks_value: false }),
        false => view.newest_head(key),
    }
}

/// The version that a put replaces, with its value if the put needs that.
fn replaced_by(view: &impl View, put: &PutRequest) -> Result<NewestHead, Missing> {
    newest_of(view, &put.key, put.prev_kv || put.ignore_value)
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
fn deleted_by(request: &DeleteRangeRequest) -> KeyRange {
    KeyRange::from_request(request.key.clone(), request.range_end.clone())
}

/// What the quota counts for a write: the larger branch of a transaction, nested ones included.
#[must_use]
pub fn cost(write: Write<'_>) -> u64 {
    const PUT_OVERHEAD_BYTES: u64 = 256;
    match write {
        Write::Put(put) => PUT_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64,
        Write::Delete(_) => 0,
        Write::Txn(txn) => {
            let branch = |ops: &'_ [RequestOp]| -> u64 {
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
