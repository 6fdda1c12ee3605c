//! The second pass: the revision is known, records and answer are made.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smallvec::SmallVec;

use super::own_changes::OwnChanges;
use super::{
    Missing, View, Write, WritePlan, branch_of, deleted_by, newest_of, range_ask, replaced_by,
    visit_delete,
};
use crate::base::batch::Placed;
use crate::base::effect::Effect;
use crate::base::garbage::Garbage;
use crate::base::limits::TXN_SLICE_OPS;
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, ShardId, Sub};
use crate::shard::mvcc::range::{self, ListAssembly};
use crate::shard::mvcc::run::{ShardAsk, ShardRun};
use crate::shard::store::NewestHead;
use crate::wire::call::{Answer, DeleteRangeAnswer, OpAnswer, PutAnswer, RangeAnswer, TxnAnswer};
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

/// So many bytes of a value count as one more key of a slice.
const BYTES_PER_KEY: usize = 1 << 10;

/// Names the shard of a key.
type ShardOfKey<'a> = &'a dyn Fn(&[u8]) -> ShardId;

/// What a write became.
#[derive(Debug)]
pub struct WriteOutcome {
    /// Its records in order, each with what it replaced if that was read. Empty if it writes
    /// nothing.
    pub effects: Vec<Placed>,
    /// Their bytes in the log.
    pub bytes: usize,
    /// What the client is told.
    pub answer: Answer,
}

/// Carries out a plan at once. See [`Materialiser::new`] and [`Materialiser::step`].
///
/// # Panics
/// If the view lacks what it had for the plan.
#[must_use]
pub fn materialise(
    view: &impl View,
    (write, plan): (Write<'_>, WritePlan),
    revision: Revision,
    shard_of: ShardOfKey<'_>,
) -> WriteOutcome {
    let outcome = Materialiser::new(plan, revision, 0).step(view, write, shard_of, usize::MAX);
    outcome.expect("no write has as many keys")
}

/// A transaction whose operations are being carried out. The next one is the first without an
/// answer.
#[derive(Debug)]
struct OpenTxn {
    succeeded: bool,
    answers: Vec<OpAnswer>,
}

/// A delete of a range that a slice has not finished.
#[derive(Debug)]
struct OpenDelete {
    /// The last key of the view that was looked at.
    after: Option<Vec<u8>>,
    /// What the transaction itself has put into the rest of the range.
    own: VecDeque<Arc<Record>>,
    answer: DeleteRangeAnswer,
}

/// A long list that a slice has not finished.
#[derive(Debug)]
struct OpenList {
    /// The asks whose versions are not all looked at, the next one last.
    parts: Vec<ShardAsk>,
    /// Whether the transaction's own changes come between the versions of the view.
    has_own: bool,
    /// How many versions of the next part were looked at.
    seen: usize,
    count: u64,
    assembly: ListAssembly,
}

/// Carries out a plan in slices.
#[derive(Debug)]
pub struct Materialiser {
    plan: WritePlan,
    /// How many of the plan's choices were used.
    chosen: usize,
    revision: Revision,
    /// The outermost transaction first.
    txns: SmallVec<[OpenTxn; 1]>,
    delete: Option<OpenDelete>,
    list: Option<Box<OpenList>>,
    /// `None` if no operation can read what another one wrote.
    own: Option<OwnChanges<Arc<Record>>>,
    effects: Vec<Placed>,
    bytes: usize,
}

impl Materialiser {
    /// `revision` is the write's own if it writes. Otherwise it is the header that the answer
    /// shows: the revision that the view stands at. Room for `records` is reserved, so that no
    /// slice has to move them.
    #[must_use]
    pub fn new(plan: WritePlan, revision: Revision, records: usize) -> Materialiser {
        Materialiser {
            own: plan.reads_own.then(OwnChanges::default),
            effects: Vec::with_capacity(if plan.writes { records } else { 0 }),
            plan,
            chosen: 0,
            revision,
            txns: SmallVec::new(),
            delete: None,
            list: None,
            bytes: 0,
        }
    }

    /// Goes on for about `budget` keys. The view and the write must be those of the plan.
    ///
    /// # Panics
    /// If the view lacks what it had for the plan.
    pub fn step(
        &mut self,
        view: &impl View,
        write: Write<'_>,
        shard_of: ShardOfKey<'_>,
        budget: usize,
    ) -> Option<WriteOutcome> {
        let mut slice = WriteSlice { state: self, view, shard_of, budget };
        let answer = match write {
            Write::Put(put) => Answer::Put(slice.put(put)),
            Write::Delete(delete) => Answer::DeleteRange(slice.delete(delete)?),
            Write::Txn(txn) => Answer::Txn(slice.txn(txn, 0)?),
        };
        assert_eq!(self.plan.writes, !self.effects.is_empty(), "a plan was wrong about writing");
        Some(WriteOutcome { effects: std::mem::take(&mut self.effects), bytes: self.bytes, answer })
    }

    /// Has its memory freed in slices.
    pub(crate) fn discard(self, garbage: &Garbage) {
        garbage.add(self.effects);
        self.own.into_iter().for_each(|own| garbage.add(own.keys));
        self.txns.into_iter().for_each(|txn| garbage.add(txn.answers));
        self.delete.into_iter().for_each(|delete| garbage.add(delete.answer.previous));
    }

    /// The revision that answers show: the transaction's own once it has changed something.
    fn header(&self) -> Revision {
        match self.plan.writes && self.effects.is_empty() {
            true => self.revision.before(),
            false => self.revision,
        }
    }

    fn next_sub(&self) -> Sub {
        Sub(u32::try_from(self.effects.len()).expect("fewer changes than keys fit in memory"))
    }

    /// The live version of a key whose version before the transaction was `below`.
    fn live(&self, key: &Bytes, below: &NewestHead) -> Option<Arc<Record>> {
        match &self.own {
            Some(own) if own.hides(key) => own.keys.get(key).and_then(|own| own.put.clone()),
            _ => below.record.clone(),
        }
    }
}

/// The version of a key below the transaction's revision, if it was read.
type Previous = OnceLock<Option<Arc<Record>>>;

fn previous_of(below: NewestHead) -> Previous {
    if below.lacks_value { Previous::new() } else { below.record.into() }
}

/// One slice of a [`Materialiser`]. An operation returns `None` if the budget ends before it does.
struct WriteSlice<'s, V> {
    state: &'s mut Materialiser,
    view: &'s V,
    shard_of: ShardOfKey<'s>,
    budget: usize,
}

impl<V: View> WriteSlice<'_, V> {
    /// Goes on with a transaction that is nested `depth` times.
    fn txn(&mut self, txn: &TxnRequest, depth: usize) -> Option<TxnAnswer> {
        if self.state.txns.len() == depth {
            let succeeded = self.state.plan.choices[self.state.chosen];
            let answers = Vec::with_capacity(branch_of(txn, succeeded).len());
            self.state.chosen += 1;
            self.state.txns.push(OpenTxn { succeeded, answers });
        }
        let OpenTxn { succeeded, ref answers } = self.state.txns[depth];
        for op in &branch_of(txn, succeeded)[answers.len()..] {
            if self.budget == 0 {
                return None;
            }
            let answer = match op.request.as_ref().expect("the plan has refused empty operations") {
                Op::RequestRange(request) => OpAnswer::Range(self.range(request)?),
                Op::RequestPut(request) => OpAnswer::Put(self.put(request)),
                Op::RequestDeleteRange(request) => OpAnswer::DeleteRange(self.delete(request)?),
                Op::RequestTxn(nested) => OpAnswer::Txn(self.txn(nested, depth + 1)?),
            };
            self.spend(1);
            self.state.txns[depth].answers.push(answer);
        }
        let ops = self.state.txns.pop().expect("the transaction is open").answers;
        Some(TxnAnswer { revision: self.state.header(), succeeded, ops })
    }

    fn range(&mut self, request: &RangeRequest) -> Option<RangeAnswer> {
        if let Some(list) = self.state.list.take() {
            return self.long_list(request, list);
        }
        let ask = range_ask(request);
        let widened = self.state.own.as_ref().and_then(|own| own.widened(&ask));
        let own = self.state.own.as_ref().filter(|_| widened.is_some());
        let parts = widened.as_deref().unwrap_or(std::slice::from_ref(&ask));
        let below: SmallVec<[_; 1]> = parts.iter().map(|it| found(self.view.range(it))).collect();
        let count = below.iter().map(|run| run.count).sum();
        let count = own.map_or(count, |own| own.count(&ask.range, count));
        let mut records = own.map_or(Vec::new(), |own| own.puts_in(&ask.range).cloned().collect());
        let versions: usize = below.iter().map(|run| run.records.len()).sum();
        if versions > self.budget.max(TXN_SLICE_OPS) {
            let mut assembly = ListAssembly::default();
            assembly.add(request, records);
            let parts = parts.iter().rev().cloned().collect();
            let list = OpenList { parts, has_own: own.is_some(), seen: 0, count, assembly };
            return self.long_list(request, Box::new(list));
        }
        let is_kept = |record: &&Arc<Record>| own.is_none_or(|own| !own.hides(record.key()));
        // `assemble` puts them in order.
        records.extend(below.iter().flat_map(|run| &run.records).filter(is_kept).cloned());
        self.spend(records.len());
        let run = ShardRun { records, count, more: false };
        Some(range::assemble(request, self.state.header(), vec![run]))
    }

    /// Spends the rest of this slice on a list.
    fn long_list(
        &mut self,
        request: &RangeRequest,
        mut list: Box<OpenList>,
    ) -> Option<RangeAnswer> {
        let slice = std::mem::take(&mut self.budget);
        let own = self.state.own.as_ref().filter(|_| list.has_own);
        if let Some(part) = list.parts.last() {
            let below = found(self.view.range(part));
            let is_kept = |record: &&Arc<Record>| own.is_none_or(|own| !own.hides(record.key()));
            let next = below.records[list.seen..].iter().take(slice);
            list.seen += next.len();
            list.assembly.add(request, next.filter(is_kept).cloned().collect());
            if list.seen == below.records.len() {
                list.parts.pop();
                list.seen = 0;
            }
        } else if let Some(answer) = list.assembly.step(request, slice) {
            return Some(RangeAnswer {
                revision: self.state.header(),
                count: list.count,
                ..answer
            });
        }
        self.state.list = Some(list);
        None
    }

    fn put(&mut self, request: &PutRequest) -> PutAnswer {
        let below = found(replaced_by(self.view, request));
        let (live, revision) = (self.state.live(&request.key, &below), self.state.revision);
        let (create, version) = match &live {
            Some(record) => (record.create, record.version + 1),
            None => (revision, 1),
        };
        let value = match &live {
            Some(record) if request.ignore_value => record.value(),
            _ => &request.value[..],
        };
        let lease = match &live {
            Some(record) if request.ignore_lease => record.lease,
            _ => LeaseId(request.lease),
        };
        let (key, sub) = (&request.key, self.state.next_sub());
        let fields = PutFields { key, value, revision, sub, create, version, lease };
        let record = Arc::new(Record::put(fields));
        self.spend(value.len() / BYTES_PER_KEY);
        if let Some(own) = &mut self.state.own {
            own.set(key, Some(Arc::clone(&record)), below.record.is_some());
        }
        self.push(record, previous_of(below));
        PutAnswer { revision, previous: live.filter(|_| request.prev_kv) }
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Option<DeleteRangeAnswer> {
        let range = deleted_by(request);
        let mut delete = self.state.delete.take().unwrap_or_else(|| {
            let own = self.state.own.iter().flat_map(|own| own.puts_in(&range));
            let own = own.cloned().collect();
            let (revision, previous) = (self.state.revision, Vec::new());
            OpenDelete {
                after: None,
                own,
                answer: DeleteRangeAnswer { revision, deleted: 0, previous },
            }
        });
        if let Some(key) = range.as_single() {
            let below = found(newest_of(self.view, key, request.prev_kv));
            let version = below.record.clone();
            if let Some(record) = &version {
                self.delete_key(request, &mut delete, (key, Some(record)), previous_of(below));
            }
            self.state.own.iter_mut().for_each(|own| own.set(key, None, version.is_some()));
        } else if self.delete_slice(request, &mut delete) {
            self.state.own.iter_mut().for_each(|own| own.delete_range(&range));
        } else {
            self.state.delete = Some(delete);
            return None;
        }
        self.delete_own(request, &mut delete, None);
        Some(DeleteRangeAnswer { revision: self.state.header(), ..delete.answer })
    }

    /// Deletes the next keys that the view has in a range. Returns whether these were the last.
    fn delete_slice(&mut self, request: &DeleteRangeRequest, delete: &mut OpenDelete) -> bool {
        let (view, after, mut has_ended) = (self.view, delete.after.clone(), true);
        let is_in_txn = !self.state.txns.is_empty();
        found(visit_delete(view, request, is_in_txn, after.as_deref(), &mut |key, version| {
            let previous = version.map_or_else(Previous::new, |it| Some(Arc::clone(it)).into());
            self.delete_key(request, delete, (key, version), previous);
            self.spend(1);
            if self.budget > 0 {
                return ControlFlow::Continue(());
            }
            (delete.after, has_ended) = (Some(key.to_vec()), false);
            ControlFlow::Break(())
        }));
        has_ended
    }

    /// Deletes a key that was live before the transaction, unless that has deleted it already.
    fn delete_key(
        &mut self,
        request: &DeleteRangeRequest,
        delete: &mut OpenDelete,
        (key, below): (&[u8], Option<&Arc<Record>>),
        previous: Previous,
    ) {
        self.delete_own(request, delete, Some(key));
        if delete.own.front().is_some_and(|own| own.key() == key) {
            let own = delete.own.pop_front();
            self.tombstone(request, &mut delete.answer, (key, own.as_ref()), previous);
        } else if !self.state.own.as_ref().is_some_and(|own| own.has_deleted(key)) {
            self.tombstone(request, &mut delete.answer, (key, below), previous);
        }
    }

    /// Deletes the keys that the transaction itself has created: all, or those below a key.
    fn delete_own(
        &mut self,
        request: &DeleteRangeRequest,
        delete: &mut OpenDelete,
        below: Option<&[u8]>,
    ) {
        let is_due = |own: &Arc<Record>| below.is_none_or(|below| own.key() < below);
        while delete.own.front().is_some_and(is_due) {
            let own = delete.own.pop_front().expect("it was looked at just now");
            self.tombstone(request, &mut delete.answer, (own.key(), Some(&own)), None.into());
        }
    }

    fn tombstone(
        &mut self,
        request: &DeleteRangeRequest,
        answer: &mut DeleteRangeAnswer,
        (key, live): (&[u8], Option<&Arc<Record>>),
        previous: Previous,
    ) {
        answer.deleted += 1;
        if request.prev_kv {
            answer.previous.push(Arc::clone(live.expect("a version that is wanted was read")));
        }
        let tombstone = Record::tombstone(key, self.state.revision, self.state.next_sub());
        self.push(Arc::new(tombstone), previous);
    }

    fn push(&mut self, record: Arc<Record>, previous: Previous) {
        let shard = Some((self.shard_of)(record.key()));
        let placed = Placed { previous, ..Placed::new(shard, Effect::Record(record)) };
        self.state.bytes += placed.effect.log_len();
        self.state.effects.push(placed);
    }

    fn spend(&mut self, keys: usize) {
        self.budget = self.budget.saturating_sub(keys);
    }
}

fn found<T>(found: Result<T, Missing>) -> T {
    found.unwrap_or_else(|Missing| panic!("a plan did not touch what its write reads"))
}
