//! What etcd does when it applies a request. It checks rights and alarms only then, so its log also
//! holds requests that it has refused. Where its releases disagree, nothing is guessed.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use super::doubts::{FailedChecks, TxnCheck};
use super::request::{RequestHeader, Untranslatable};
use crate::auth::{Permit, Policy, Right, leases_of};
use crate::base::access::ROOT;
use crate::base::alarms::AlarmCause;
use crate::base::batch::Placed;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::limits::LEASE_TTL_MAX_S;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::{LeaseId, MemberId, Revision, ShardId, Sub};
use crate::node::access::cover_keys;
use crate::shard::eval::{self, Allowance, Conditions, EvalStop, Missing, ReadSet, Write};
use crate::wire::auth::{Caller, Proof};
use crate::wire::call::Request;
use crate::wire::etcdserverpb::alarm_request::AlarmAction;
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{self as pb, AlarmType};

/// Why a request has no outcome.
#[derive(Clone, Debug)]
pub(super) enum Undecided {
    /// The read set has noted what it lacks.
    Missing,
    /// The text goes on from the request's description.
    Refused(Untranslatable),
    /// The newest releases refuse it for these checks. A release without them writes.
    Doubtful(FailedChecks),
}

impl From<Missing> for Undecided {
    fn from(Missing: Missing) -> Undecided {
        Undecided::Missing
    }
}

/// A new version, and the one before it if its value was read.
type TranslatedChange = (Arc<Record>, OnceLock<Option<Arc<Record>>>);

/// What a request changes: keys, and then something else.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) changes: Vec<TranslatedChange>,
    pub(super) effect: Option<Effect>,
}

impl From<Option<Effect>> for Outcome {
    fn from(effect: Option<Effect>) -> Outcome {
        Outcome { changes: Vec::new(), effect }
    }
}

/// etcd's state beside its keys.
#[derive(Debug)]
pub(super) struct EtcdState {
    pub(super) revision: Revision,
    pub(super) compact: Revision,
    pub(super) leases: BTreeSet<LeaseId>,
    /// The members that have the alarm NOSPACE.
    pub(super) full: BTreeSet<MemberId>,
    pub(super) policy: Policy,
    pub(super) lease_ttl_min_s: i64,
}

impl EtcdState {
    /// Takes an effect other than a record.
    pub(super) fn apply(&mut self, effect: &Effect) {
        match *effect {
            Effect::Grant { id, .. } => drop(self.leases.insert(id)),
            Effect::Revoke { id } => drop(self.leases.remove(&id)),
            Effect::Compact { at } => self.compact = at,
            Effect::Alarm { member, raised: Some(_), .. } => drop(self.full.insert(member)),
            Effect::Alarm { member, .. } => drop(self.full.remove(&member)),
            _ => unreachable!("{effect:?} is no outcome of a translated request"),
        }
    }

    pub(super) fn decide(
        &mut self,
        (header, request): &(RequestHeader, Request),
        read: &ReadSet,
    ) -> Result<Outcome, Undecided> {
        let write = match request {
            Request::Put(put) => Write::Put(put),
            Request::DeleteRange(delete) => Write::Delete(delete),
            Request::Txn(txn) => Write::Txn(txn),
            Request::LeaseRevoke(id) => return Ok(self.revoke(header, *id, read)?),
            Request::LeaseGrant(grant) => return Ok(self.grant(grant).into()),
            Request::Alarm(alarm) => return self.alarm(alarm).map(Outcome::from),
            Request::Compact(compaction) => {
                let at = Revision(compaction.revision);
                let is_valid = self.compact < at && at <= self.revision;
                return Ok(is_valid.then_some(Effect::Compact { at }).into());
            }
            other => unreachable!("{other:?} is never in etcd's log"),
        };
        if self.permits(header, request, read)? {
            return self.write(write, read);
        }
        let Write::Txn(txn) = write else { return Ok(Outcome::default()) };
        let directory = self.policy.directory();
        if directory.enabled && header.auth_revision < directory.revision.max(1) {
            return Ok(Outcome::default());
        }
        let mut checks = FailedChecks::new();
        self.find_failed_checks(header, txn, false, read, &mut checks)?;
        match checks.is_empty() || checks.contains(&(TxnCheck::Plain, false)) {
            true => Ok(Outcome::default()),
            false => self.doubt(txn, checks, read),
        }
    }

    /// Adds the checks of rights that the parts of a transaction fail.
    fn find_failed_checks(
        &mut self,
        header: &RequestHeader,
        txn: &pb::TxnRequest,
        is_nested: bool,
        read: &ReadSet,
        failed: &mut FailedChecks,
    ) -> Result<(), Missing> {
        let compares = pb::TxnRequest { compare: txn.compare.clone(), ..Default::default() };
        let mut parts = vec![(TxnCheck::Plain, Request::Txn(compares))];
        for op in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
            match op {
                Op::RequestTxn(it) => self.find_failed_checks(header, it, true, read, failed)?,
                Op::RequestRange(_) => parts.push((TxnCheck::Range, alone(op.clone()))),
                Op::RequestDeleteRange(_) => parts.push((TxnCheck::Plain, alone(op.clone()))),
                Op::RequestPut(put) => {
                    let plain = pb::PutRequest { key: put.key.clone(), ..Default::default() };
                    let previous = pb::PutRequest { prev_kv: put.prev_kv, ..plain.clone() };
                    let leased = pb::PutRequest { lease: put.lease, ..plain.clone() };
                    let checks = [TxnCheck::Plain, TxnCheck::PreviousValue, TxnCheck::Lease];
                    let puts = [plain, previous, leased].map(|put| alone(Op::RequestPut(put)));
                    parts.extend(checks.into_iter().zip(puts));
                }
            }
        }
        for (check, part) in parts {
            let is_empty = matches!(&part, Request::Txn(it) if *it == pb::TxnRequest::default());
            if !is_empty && !self.permits(header, &part, read)? {
                failed.insert((check, is_nested));
            }
        }
        Ok(())
    }

    /// All releases agree about a transaction that would not write anyway.
    fn doubt(
        &self,
        txn: &pb::TxnRequest,
        checks: FailedChecks,
        read: &ReadSet,
    ) -> Result<Outcome, Undecided> {
        match self.write(Write::Txn(&without_ranges(txn)), read)?.changes.is_empty() {
            true => Ok(Outcome::default()),
            false => Err(Undecided::Doubtful(checks)),
        }
    }

    fn write(&self, write: Write<'_>, read: &ReadSet) -> Result<Outcome, Undecided> {
        let conditions = Conditions {
            current: self.revision,
            compact: self.compact,
            corrupt: false,
            room: if self.full.is_empty() { Allowance::Enough } else { Allowance::Nothing },
        };
        let view = read.with_leases(|id| self.leases.contains(&id));
        match eval::plan(&view, &conditions, write) {
            Ok(plan) if plan.writes => {
                let revision = self.revision.next();
                let outcome = eval::materialise(&view, (write, plan), revision, &|_| ShardId(0));
                let changes = outcome.effects.into_iter().map(change_of).collect();
                Ok(Outcome { changes, effect: None })
            }
            Err(EvalStop::Missing) => Err(Undecided::Missing),
            // Before 3.7 only the member that was asked looks at the ranges of a transaction.
            Err(EvalStop::Refused(Reject::Compacted | Reject::FutureRevision)) => {
                let Write::Txn(txn) = write else { unreachable!("only a range names a revision") };
                self.doubt(txn, [(TxnCheck::Revision, false)].into(), read)
            }
            // Old releases overlook nested puts while the space is used up.
            Err(EvalStop::Refused(Reject::NoSpace)) if puts_only_nested(write) => {
                Err(Undecided::Refused("that only some releases take without space"))
            }
            Ok(_) | Err(EvalStop::Refused(_)) => Ok(Outcome::default()),
        }
    }

    fn grant(&self, grant: &pb::LeaseGrantRequest) -> Option<Effect> {
        let (id, ttl_s) = (LeaseId(grant.id), grant.ttl.max(self.lease_ttl_min_s));
        let is_new = id != LeaseId::NONE && !self.leases.contains(&id);
        let is_granted = is_new && ttl_s <= LEASE_TTL_MAX_S && self.full.is_empty();
        is_granted.then_some(Effect::Grant { id, ttl_s })
    }

    fn revoke(
        &mut self,
        header: &RequestHeader,
        id: LeaseId,
        read: &ReadSet,
    ) -> Result<Outcome, Missing> {
        if !self.leases.contains(&id) {
            return Ok(Outcome::default());
        }
        let account = self.policy.directory().users.get(&header.user);
        let is_root = account.is_some_and(|account| account.user.roles.contains(ROOT));
        // All keys are looked up before the first miss counts, so that they are read together.
        let versions: Vec<_> = read.lease_keys(id)?.iter().map(|key| read.newest(key)).collect();
        let versions = versions.into_iter().collect::<Result<Vec<_>, Missing>>()?;
        let mut changes = Vec::new();
        for (sub, previous) in (0..).map(Sub).zip(versions.iter().flatten()) {
            let put = pb::PutRequest { key: previous.key_bytes(), ..pb::PutRequest::default() };
            if !is_root && !self.permits(header, &Request::Put(put), read)? {
                return Ok(Outcome::default());
            }
            let record = Arc::new(Record::tombstone(previous.key(), self.revision.next(), sub));
            changes.push((record, Some(Arc::clone(previous)).into()));
        }
        Ok(Outcome { changes, effect: Some(Effect::Revoke { id }) })
    }

    fn alarm(&self, alarm: &pb::AlarmRequest) -> Result<Option<Effect>, Undecided> {
        let (member, kind) = (MemberId(alarm.member_id), AlarmKind::NoSpace);
        let raised = match (AlarmAction::try_from(alarm.action), AlarmType::try_from(alarm.alarm)) {
            (Ok(AlarmAction::Activate), Ok(AlarmType::Nospace)) => true,
            (Ok(AlarmAction::Deactivate), Ok(AlarmType::Nospace)) => false,
            (Ok(AlarmAction::Activate), Ok(AlarmType::Corrupt) | Err(_)) => {
                return Err(Undecided::Refused("that raises an alarm other than NOSPACE"));
            }
            _ => return Ok(None),
        };
        let effect = Effect::Alarm { member, kind, raised: raised.then_some(AlarmCause::Other) };
        Ok((raised != self.full.contains(&member)).then_some(effect))
    }

    /// Whether the newest releases let this user write. What they permit, all do.
    pub(super) fn permits(
        &mut self,
        header: &RequestHeader,
        request: &Request,
        read: &ReadSet,
    ) -> Result<bool, Missing> {
        let directory = self.policy.directory();
        if directory.enabled && header.auth_revision < directory.revision.max(1) {
            return Ok(false);
        }
        let caller = Caller::User(header.user.as_str().into(), Proof::Certificate);
        let rights = match self.policy.admit(&caller, request) {
            Ok(Permit::Leased(rights)) => rights,
            other => return Ok(other.is_ok()),
        };
        for id in leases_of(request) {
            if !cover_keys(&rights, Right::Write, read.lease_keys(id)?) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn change_of(placed: Placed) -> TranslatedChange {
    let Effect::Record(record) = placed.effect else { unreachable!("a write makes only records") };
    (record, placed.previous)
}

/// A transaction of one operation.
fn alone(op: Op) -> Request {
    let success = vec![pb::RequestOp { request: Some(op) }];
    Request::Txn(pb::TxnRequest { success, ..Default::default() })
}

fn without_ranges(txn: &pb::TxnRequest) -> pb::TxnRequest {
    let kept = |op: &pb::RequestOp| match op.request.as_ref()? {
        Op::RequestRange(_) => None,
        Op::RequestTxn(nested) => {
            Some(pb::RequestOp { request: Some(Op::RequestTxn(without_ranges(nested))) })
        }
        _ => Some(op.clone()),
    };
    let [success, failure] =
        [&txn.success, &txn.failure].map(|ops| ops.iter().filter_map(kept).collect());
    pb::TxnRequest { compare: txn.compare.clone(), success, failure }
}

fn puts_only_nested(write: Write<'_>) -> bool {
    let Write::Txn(txn) = write else { return false };
    let mut ops = txn.success.iter().chain(&txn.failure);
    !ops.any(|op| matches!(op.request, Some(Op::RequestPut(_))))
}
