//! A transaction that cannot write. It is planned and answered in slices, at one revision.

use crate::base::Revision;
use crate::base::garbage::Garbage;
use crate::base::limits::TXN_SLICE_OPS;
use crate::shard::eval::{
    Allowance, Conditions, EvalStop, Materialiser, Planner, ReadKey, ReadSet, Write,
};
use crate::wire::call::Reply;
use crate::wire::etcdserverpb::TxnRequest;

/// What a slice comes to.
pub(in crate::node) enum TxnReadStep {
    /// The shards have to read this.
    Ask(Vec<ReadKey>),
    /// It goes on with the next step.
    Paused,
    Done(Reply),
}

/// Such a transaction under way.
#[derive(Debug)]
pub(in crate::node) struct TxnRead {
    txn: TxnRequest,
    pub(in crate::node) read: ReadSet,
    conditions: Conditions,
    planner: Planner,
    /// Once there is a plan.
    materialiser: Option<Materialiser>,
}

impl TxnRead {
    pub(in crate::node) fn new(txn: TxnRequest, at: Revision, compact: Revision) -> TxnRead {
        let conditions =
            Conditions { current: at, compact, corrupt: false, room: Allowance::Enough };
        let planner = Planner::new(conditions);
        TxnRead { txn, read: ReadSet::new(), conditions, planner, materialiser: None }
    }

    /// Goes on for a slice, once the shards have answered all asks.
    pub(in crate::node) fn step(&mut self) -> TxnReadStep {
        if self.read.has_missing() {
            return TxnReadStep::Ask(self.read.take_missing());
        }
        let view = self.read.with_leases(|id| unreachable!("a range names lease {id}"));
        let write = Write::Txn(&self.txn);
        if let Some(materialiser) = &mut self.materialiser {
            let shard_of = |_: &[u8]| unreachable!("a transaction of ranges makes no record");
            let outcome = materialiser.step(&view, write, &shard_of, TXN_SLICE_OPS);
            return outcome.map_or(TxnReadStep::Paused, |it| TxnReadStep::Done(Ok(it.answer)));
        }
        match self.planner.step(&view, write, TXN_SLICE_OPS) {
            None => return TxnReadStep::Paused,
            Some(Err(EvalStop::Refused(reject))) => return TxnReadStep::Done(Err(reject)),
            Some(Err(EvalStop::Missing)) => self.planner = Planner::new(self.conditions),
            Some(Ok(plan)) => {
                assert!(!plan.writes, "a transaction of ranges was planned to write");
                self.materialiser = Some(Materialiser::new(plan, self.conditions.current, 0));
            }
        }
        self.step()
    }

    /// Has its memory freed in slices.
    pub(in crate::node) fn discard(self, garbage: &Garbage) {
        self.read.discard(garbage);
        discard_txn(self.txn, garbage);
    }
}

/// Has a request freed in slices.
pub(in crate::node) fn discard_txn(txn: TxnRequest, garbage: &Garbage) {
    garbage.add(txn.compare);
    garbage.add(txn.success);
    garbage.add(txn.failure);
}
