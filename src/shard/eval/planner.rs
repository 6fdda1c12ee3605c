//! The first pass: chooses the branches, and checks each operation that will run.

use std::ops::ControlFlow;

use smallvec::SmallVec;

use super::own_changes::OwnChanges;
use super::{
    Allowance, Conditions, EvalStop, Missing, View, Write, WritePlan, branch_of, compare, cost,
    deleted_by, newest_of, range_ask, replaced_by, visit_delete,
};
use crate::base::garbage::Garbage;
use crate::base::reject::Reject;
use crate::base::{LeaseId, Revision};
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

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
    let planned = Planner::new(*conditions).step(view, write, usize::MAX);
    planned.expect("no write has as many operations")
}

/// Does the work of [`plan`] in slices. The view may be given what it lacks between two slices. The
/// pass then still ends with [`EvalStop::Missing`], and a new planner has to begin.
#[derive(Debug)]
pub struct Planner {
    conditions: Conditions,
    stage: PlanStage,
    plan: WritePlan,
    /// The outermost transaction first.
    txns: SmallVec<[TxnPlace; 1]>,
    /// The first reason why a branch could not be chosen.
    unchosen: Option<EvalStop>,
    /// How many of the plan's choices the check has used.
    used: usize,
    /// `None` if no operation can read what another one wrote.
    own: Option<OwnChanges<()>>,
    missing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlanStage {
    New,
    Choosing,
    Checking,
}

/// How far a stage has come within one transaction.
#[derive(Clone, Copy, Debug)]
enum TxnPlace {
    /// At this compare; `holds` is what those before it came to.
    Compare { next: usize, holds: Result<bool, Missing> },
    /// At this operation of a branch.
    Branch { next: usize, succeeded: bool },
}

impl Planner {
    /// Before the first slice.
    #[must_use]
    pub fn new(conditions: Conditions) -> Planner {
        let (plan, txns, unchosen, own) = Default::default();
        let stage = PlanStage::New;
        Planner { conditions, stage, plan, txns, unchosen, used: 0, own, missing: false }
    }

    /// Goes on for `budget` compares and operations. Returns what [`plan`] does after the last.
    pub fn step(
        &mut self,
        view: &impl View,
        write: Write<'_>,
        budget: usize,
    ) -> Option<Result<WritePlan, EvalStop>> {
        let planned = PlanSlice { state: self, view, budget }.go_on(write)?;
        // What is missing may be refused before what is refused here.
        Some(match self.missing {
            true => Err(EvalStop::Missing),
            false => planned.map(|()| std::mem::take(&mut self.plan)),
        })
    }

    /// Has its memory freed in slices.
    pub(crate) fn discard(self, garbage: &Garbage) {
        self.own.into_iter().for_each(|own| garbage.add(own.keys));
    }
}

/// One slice of a [`Planner`]. A function returns `None` if the budget ends before it does.
struct PlanSlice<'s, V> {
    state: &'s mut Planner,
    view: &'s V,
    budget: usize,
}

impl<V: View> PlanSlice<'_, V> {
    fn go_on(&mut self, write: Write<'_>) -> Option<Result<(), EvalStop>> {
        if self.state.stage == PlanStage::New {
            if self.state.conditions.corrupt {
                return Some(Err(EvalStop::Refused(Reject::Corrupt)));
            }
            if self.state.conditions.room == Allowance::Nothing && cost(write) > 0 {
                return Some(Err(EvalStop::Refused(Reject::NoSpace)));
            }
            self.state.stage = PlanStage::Choosing;
        }
        let txn = match write {
            Write::Put(put) => return Some(self.put(put)),
            Write::Delete(delete) => return Some(self.delete(delete)),
            Write::Txn(txn) => txn,
        };
        if self.state.stage == PlanStage::Choosing {
            self.choose(txn, 0)?;
            if let Some(stop) = self.state.unchosen {
                return Some(Err(stop));
            }
            self.state.own = self.state.plan.reads_own.then(OwnChanges::default);
            self.state.stage = PlanStage::Checking;
        }
        self.check(txn, 0)
    }

    /// Chooses the branches of a transaction and of those nested in it: all compares see the state
    /// before any of its changes. It goes on past what is missing, so that the view learns at once
    /// of all that it lacks.
    fn choose(&mut self, txn: &TxnRequest, depth: usize) -> Option<()> {
        if self.state.txns.len() == depth {
            self.state.txns.push(TxnPlace::Compare { next: 0, holds: Ok(true) });
        }
        loop {
            if self.budget == 0 {
                return None;
            }
            self.state.txns[depth] = match self.state.txns[depth] {
                TxnPlace::Compare { next, holds } if next < txn.compare.len() => {
                    let this = compare::holds(self.view, &txn.compare[next]);
                    let holds = holds.and_then(|all| this.map(|this| all && this));
                    TxnPlace::Compare { next: next + 1, holds }
                }
                TxnPlace::Compare { holds: Err(Missing), .. } => {
                    self.state.unchosen.get_or_insert(EvalStop::Missing);
                    break;
                }
                TxnPlace::Compare { holds: Ok(succeeded), .. } => {
                    self.state.plan.choices.push(succeeded);
                    self.state.plan.reads_own |= branch_of(txn, succeeded).len() > 1;
                    TxnPlace::Branch { next: 0, succeeded }
                }
                TxnPlace::Branch { next, succeeded } => {
                    let Some(op) = branch_of(txn, succeeded).get(next) else { break };
                    if let Some(Op::RequestTxn(nested)) = &op.request {
                        self.choose(nested, depth + 1)?;
                    } else if op.request.is_none() {
                        self.state.unchosen.get_or_insert(EvalStop::Refused(Reject::KeyNotFound));
                    }
                    TxnPlace::Branch { next: next + 1, succeeded }
                }
            };
            self.budget = self.budget.saturating_sub(1);
        }
        self.state.txns.pop();
        Some(())
    }

    /// Checks the operations of the chosen branch, up to the first that is refused.
    fn check(&mut self, txn: &TxnRequest, depth: usize) -> Option<Result<(), EvalStop>> {
        if self.state.txns.len() == depth {
            let succeeded = self.state.plan.choices[self.state.used];
            self.state.used += 1;
            self.state.txns.push(TxnPlace::Branch { next: 0, succeeded });
        }
        while let TxnPlace::Branch { next, succeeded } = self.state.txns[depth]
            && let Some(op) = branch_of(txn, succeeded).get(next)
        {
            if self.budget == 0 {
                return None;
            }
            let checked = match op.request.as_ref().expect("an empty operation was refused") {
                Op::RequestRange(range) => self.range(range),
                Op::RequestPut(put) => self.put(put),
                Op::RequestDeleteRange(delete) => self.delete(delete),
                Op::RequestTxn(nested) => self.check(nested, depth + 1)?,
            };
            if checked.is_err() {
                return Some(checked);
            }
            self.budget = self.budget.saturating_sub(1);
            self.state.txns[depth] = TxnPlace::Branch { next: next + 1, succeeded };
        }
        self.state.txns.pop();
        Some(Ok(()))
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> Result<(), EvalStop> {
        let (range, mut has_keys) = (deleted_by(delete), false);
        if delete.prev_kv && range.as_single().is_none() && self.view.lacks_deleted_versions() {
            return Err(EvalStop::Refused(Reject::NoRoom));
        }
        let is_in_txn = !self.state.txns.is_empty();
        let read = match range.as_single() {
            Some(key) => {
                newest_of(self.view, key, delete.prev_kv).map(|it| has_keys = it.record.is_some())
            }
            None => visit_delete(self.view, delete, is_in_txn, None, &mut |_, _| {
                has_keys = true;
                ControlFlow::Break(())
            }),
        };
        self.noted(read);
        self.state.plan.writes |= has_keys;
        match (&mut self.state.own, range.as_single()) {
            (Some(own), Some(key)) => own.set(key, None, has_keys),
            (Some(own), None) => own.delete_range(&range),
            (None, _) => {}
        }
        Ok(())
    }

    fn range(&mut self, request: &RangeRequest) -> Result<(), EvalStop> {
        let at = Revision(request.revision);
        if at > self.state.conditions.current {
            return Err(EvalStop::Refused(Reject::FutureRevision));
        }
        // Etcd compares a negative revision here too, where a plain Range takes it for none.
        if at.0 != 0 && at < self.state.conditions.compact {
            return Err(EvalStop::Refused(Reject::Compacted));
        }
        let ask = range_ask(request);
        let own_keys = self.state.own.as_ref().map_or(0, |own| own.keys_in(&ask.range).count());
        self.budget = self.budget.saturating_sub(own_keys);
        let widened = self.state.own.as_ref().and_then(|own| own.widened(&ask));
        for part in widened.as_deref().unwrap_or(std::slice::from_ref(&ask)) {
            self.state.missing |= self.view.range(part).is_err();
            self.budget = self.budget.saturating_sub(usize::from(widened.is_some()));
        }
        Ok(())
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), EvalStop> {
        self.state.plan.writes = true;
        let lease = LeaseId(put.lease);
        let no_lease =
            lease != LeaseId::NONE && self.noted(self.view.lease_exists(lease)) == Some(false);
        let newest = self.noted(replaced_by(self.view, put)).map(|newest| newest.record);
        let keeps = put.ignore_value || put.ignore_lease;
        // What the transaction itself has deleted is not there to be kept.
        let deleted = || self.state.own.as_ref().is_some_and(|own| own.has_deleted(&put.key));
        let no_key = keeps && (matches!(newest, Some(None)) || deleted());
        if let Some(own) = &mut self.state.own {
            own.set(&put.key, Some(()), matches!(newest, Some(Some(_))));
        }
        if self.state.conditions.room == Allowance::Updates && matches!(newest, Some(None)) {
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
        self.state.missing |= found.is_err();
        found.ok()
    }
}
