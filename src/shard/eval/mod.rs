//! Evaluation of a write: two pure functions that turn a request into records and an answer.
//!
//! `plan` decides what the request changes, from the newest state including writes in flight.
//! `materialise` encodes the records. A [`Materialiser`] does the same in slices.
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
mod read_set;

use std::borrow::Cow;
use std::ops::ControlFlow;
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
pub use read_set::{ReadKey, ReadSet, ReadValue, WithLeases};

use own_changes::OwnChanges;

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

    /// Whether the lease exists.
    ///
    /// # Errors
    /// [`Missing`].
    fn lease_exists(&self, id: LeaseId) -> Result<bool, Missing>;
}

/// Visits the keys of a range that is read as a whole, with their versions.
fn visit_range(
    view: &(impl View + ?Sized),
    (range, after): (&KeyRange, Option<&[u8]>),
    visit: &mut KeyVisitor<'_>,
) -> Result<(), Missing> {
    let run = view.range(&ShardAsk::all(range.clone(), AsOf::Newest, Content::Values))?;
    let first = run.records.partition_point(|record| Some(record.key()) <= after);
    let _ = run.records[first..].iter().try_for_each(|record| visit(record.key(), Some(record)));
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

/// Decides what a request will do, without a revision. Touches everything that `materialise`
/// will read, so that a view that had it all for the plan has it all for the rest.
///
/// # Errors
/// [`EvalStop::Refused`] leaves no trace. [`EvalStop::Missing`]: give the view what it lacks, call
/// again.
pub fn plan(
    view: &impl View,
    conditions: &Conditions,
    write: Write<'_>,
) -> Result<WritePlan, EvalStop> {
    if conditions.corrupt {
        return Err(EvalStop::Refused(Reject::Corrupt));
    }
    if conditions.room == Allowance::Nothing && cost(write) > 0 {
        return Err(EvalStop::Refused(Reject::NoSpace));
    }
    let mut plan = WritePlan::default();
    if let Write::Txn(txn) = write {
        choose(view, txn, &mut plan)?;
    }
    let mut check = WriteCheck {
        view,
        conditions,
        choices: plan.choices.iter(),
        own: plan.reads_own.then(OwnChanges::default),
        writes: false,
        missing: false,
    };
    let checked = match write {
        Write::Put(put) => check.put(put),
        Write::Delete(delete) => check.delete(delete),
        Write::Txn(txn) => check.txn(txn),
    };
    // What is missing may be refused before what is refused here.
    if check.missing {
        return Err(EvalStop::Missing);
    }
    checked?;
    plan.writes = check.writes;
    Ok(plan)
}

/// The operations that a transaction runs.
fn branch_of(txn: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// Chooses the branches of a transaction and of those nested in it: all compares see the state
/// before any of its changes. It goes on past what is missing, so that the view learns at once of
/// all that it lacks.
fn choose(view: &impl View, txn: &TxnRequest, plan: &mut WritePlan) -> Result<(), EvalStop> {
    let mut chosen = Ok(true);
    for compare in &txn.compare {
        let holds = compare::holds(view, compare);
        chosen = chosen.and_then(|all| holds.map(|holds| all && holds));
    }
    let branch = branch_of(txn, chosen?);
    plan.choices.push(chosen?);
    plan.reads_own |= branch.len() > 1;
    let mut result = Ok(());
    for op in branch {
        match &op.request {
            Some(Op::RequestTxn(nested)) => result = result.and(choose(view, nested, plan)),
            Some(_) => {}
            None => result = result.and(Err(EvalStop::Refused(Reject::KeyNotFound))),
        }
    }
    result
}

struct WriteCheck<'v, V> {
    view: &'v V,
    conditions: &'v Conditions,
    choices: std::slice::Iter<'v, bool>,
    /// `None` if no operation can read what another one wrote.
    own: Option<OwnChanges<()>>,
    writes: bool,
    missing: bool,
}

impl<V: View> WriteCheck<'_, V> {
    fn txn(&mut self, txn: &TxnRequest) -> Result<(), EvalStop> {
        let succeeded = *self.choices.next().expect("each transaction that runs has a choice");
        let mut ops = branch_of(txn, succeeded).iter().filter_map(|op| op.request.as_ref());
        ops.try_for_each(|op| match op {
            Op::RequestRange(range) => self.range(range),
            Op::RequestPut(put) => self.put(put),
            Op::RequestDeleteRange(delete) => self.delete(delete),
            Op::RequestTxn(nested) => self.txn(nested),
        })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> Result<(), EvalStop> {
        let (range, mut has_keys) = (deleted_by(delete), false);
        let read = match range.as_single() {
            Some(key) => {
                newest_of(self.view, key, delete.prev_kv).map(|it| has_keys = it.record.is_some())
            }
            None => self.view.visit_deleted((&range, None), &mut |_, _| {
                has_keys = true;
                ControlFlow::Break(())
            }),
        };
        self.noted(read);
        self.writes |= has_keys;
        match (&mut self.own, range.as_single()) {
            (Some(own), Some(key)) => own.set(key, None, has_keys),
            (Some(own), None) => own.delete_range(&range),
            (None, _) => {}
        }
        Ok(())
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
        let ask = self.own.as_ref().and_then(|own| own.widened(&ask)).unwrap_or(ask);
        self.missing |= self.view.range(&ask).is_err();
        Ok(())
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), EvalStop> {
        self.writes = true;
        let lease = LeaseId(put.lease);
        let no_lease =
            lease != LeaseId::NONE && self.noted(self.view.lease_exists(lease)) == Some(false);
        let newest = self.noted(replaced_by(self.view, put)).map(|newest| newest.record);
        let keeps = put.ignore_value || put.ignore_lease;
        // What the transaction itself has deleted is not there to be kept.
        let deleted = || self.own.as_ref().is_some_and(|own| own.has_deleted(&put.key));
        let no_key = keeps && (matches!(newest, Some(None)) || deleted());
        if let Some(own) = &mut self.own {
            own.set(&put.key, Some(()), matches!(newest, Some(Some(_))));
        }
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
