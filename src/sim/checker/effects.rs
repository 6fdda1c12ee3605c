//! Each effect of the log has to be what the model makes of a request that a client sent, or what
//! the member was due to bring about by itself.

use std::sync::Arc;

use super::{CheckedLease, CheckedOp, Checker, OpId, OpState, after_s};
use crate::base::access::AccessChange;
use crate::base::alarms::{Alarm, AlarmCause};
use crate::base::effect::{AlarmKind, Effect};
use crate::base::record::Record;
use crate::base::{LeaseId, MemberId, Revision, Tick};
use crate::sim::model::{Model, shown};
use crate::wire::call::{Answer, Reply, Request};
use crate::wire::etcdserverpb as pb;

/// The member waits for 30 s. It counts from its decision, and the checker from the commit.
const LIFTED_AFTER_S: i64 = 20;

impl Checker {
    /// Takes the next operation of the log.
    pub(super) fn take_group(&mut self) {
        match self.log[self.done].0.clone() {
            Effect::Record(first) => self.take_numbered(first.revision),
            Effect::Revoke { id } => self.take_revoke(id, self.done + 1, &[]),
            Effect::Grant { id, ttl_s } => self.take_grant(id, ttl_s),
            Effect::Compact { at } => {
                let is_it = |request: &Request| match request {
                    Request::Compact(compact) => compact.revision == at.0,
                    _ => false,
                };
                let request = pb::CompactionRequest { revision: at.0, physical: false };
                let is_due = self.is_past_retention(at);
                self.take_unnumbered(is_it, Request::Compact(request), is_due);
                self.compactions.push((self.done, at));
            }
            Effect::Access(_) => self.take_access(),
            // No client sees the format.
            Effect::Upgrade(_) => self.done += 1,
            Effect::Member(_) => unreachable!("no simulated client changes members"),
            Effect::Alarm { member, kind, raised } => self.take_alarm((member, kind), raised),
        }
    }

    fn take_alarm(&mut self, alarm @ (member, kind): Alarm, raised: Option<AlarmCause>) {
        let (held, now) = (self.model.cause(alarm), self.log[self.done].1);
        // The member's own: its store or its disk is full.
        if let Some(cause @ (AlarmCause::Quota | AlarmCause::Disk)) = raised
            && held < raised
        {
            let is_due = self.may_fill && alarm == (MemberId(1), AlarmKind::NoSpace);
            assert!(is_due, "nothing is full, and {alarm:?} is raised");
            self.model.raise(alarm, cause);
            (self.raised_at, self.done) = (now, self.done + 1);
            return;
        }
        assert!(raised.is_none() || raised >= held, "{held:?} is forgotten of {alarm:?}");
        let request = pb::AlarmRequest {
            action: if raised.is_some() { 1 } else { 2 },
            member_id: member.0,
            alarm: if kind == AlarmKind::NoSpace { 1 } else { 2 },
        };
        let is_it = move |asked: &Request| matches!(asked, Request::Alarm(it) if *it == request);
        let is_lifted = (held, raised) == (Some(AlarmCause::Quota), None)
            && after_s(self.raised_at, LIFTED_AFTER_S) <= now;
        self.take_unnumbered(is_it, Request::Alarm(request), is_lifted);
    }

    fn take_numbered(&mut self, revision: Revision) {
        let start = self.done;
        assert_eq!(revision, self.model.revision().next(), "the log skips or repeats a revision");
        let records: Vec<Arc<Record>> = self.log[start..]
            .iter()
            .map_while(|(effect, _)| match effect {
                Effect::Record(record) if record.revision == revision => Some(Arc::clone(record)),
                _ => None,
            })
            .collect();
        let end = start + records.len();
        if let Some(id) = self.writers.remove(&revision) {
            let op = self.ops.remove(&id).expect("a writer waits for judgement");
            assert!(op.may_be_at(start, end), "{:?} took effect at another time", op.request);
            let OpState::Answered(reply, _) = &op.state else { unreachable!("it has answered") };
            let said = shown(&self.model.execute(&op.request));
            assert_eq!(shown(reply), said, "the answer to {:?}", op.request);
            same_changes(&self.model, &records, &op.request);
            self.judged += 1;
            self.done = end;
            return;
        }
        // What ends a lease stands in one batch with the ends of its keys.
        if let Some((Effect::Revoke { id }, _)) = self.log.get(end)
            && !self.batch_ends.contains(&end)
        {
            let keys: Vec<&[u8]> = records.iter().map(|record| record.key()).collect();
            if self.model.keys_of(*id) == keys {
                let id = *id;
                return self.take_revoke(id, end + 1, &records);
            }
        }
        self.take_lost(&records, end);
    }

    /// A write whose client was never answered.
    fn take_lost(&mut self, records: &[Arc<Record>], end: usize) {
        let mut writers = Vec::new();
        for (id, op) in &self.ops {
            let may_write =
                matches!(op.request, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
            if !may_write || !op.is_lost() || !op.may_be_at(self.done, end) {
                continue;
            }
            let moment = self.model.moment();
            let is_it = self.model.execute(&op.request).is_ok()
                && self.model.revision() == records[0].revision
                && same(&self.model, records);
            writers.extend(is_it.then_some(*id));
            self.model.go_back(moment);
        }
        let Some(first) = writers.first() else { panic!("no client asked for {records:?}") };
        self.model.execute(&self.ops[first].request).expect("it has succeeded before");
        // Of several deletions with this effect, any may still have another one later.
        if writers.len() == 1 {
            self.ops.remove(first);
        }
        self.done = end;
    }

    fn take_revoke(&mut self, id: LeaseId, end: usize, records: &[Arc<Record>]) {
        let start = self.done;
        let request = Request::LeaseRevoke(id);
        let reply = self.model.execute(&request);
        assert!(reply.is_ok(), "lease {id} was ended and does not exist");
        if !records.is_empty() {
            same_changes(&self.model, records, &request);
        }
        let header = self.model.revision();
        let lease = self.leases.remove(&id).expect("the model has it");
        let said = |reply: &Reply| matches!(reply, Ok(Answer::LeaseRevoke(r)) if *r == header);
        let is_it = |request: &Request| matches!(request, Request::LeaseRevoke(it) if *it == id);
        let asked = self.claim(start, end, is_it, said);
        self.done = end;
        let ended = self.log[start].1;
        let reopened = self.opened.iter().rfind(|(len, _)| *len <= start);
        let reopened = reopened.filter(|(len, _)| *len > lease.granted_at);
        let floor = reopened.map_or(Tick(0), |(_, at)| after_s(*at, lease.ttl_s));
        let floor = floor.max(lease.floor);
        let was_asked = self.ambiguous_revokes.remove(&id) == Some(header);
        let fits = |op: &CheckedOp| op.is_lost() && is_it(&op.request) && op.may_be_at(start, end);
        if asked && (ended >= floor || self.ops.values().any(fits)) {
            self.ambiguous_revokes.insert(id, header);
        }
        assert!(
            asked || was_asked || ended >= floor,
            "lease {id} expired at {ended}, not due before {floor}"
        );
    }

    fn take_grant(&mut self, id: LeaseId, ttl_s: i64) {
        let (start, end) = (self.done, self.done + 1);
        let header = self.model.revision();
        let min = self.model.lease_ttl_min_s;
        let is_it = |request: &Request| match request {
            Request::LeaseGrant(grant) => {
                (grant.id == id.0 || grant.id == 0) && grant.ttl.max(min) == ttl_s
            }
            _ => false,
        };
        let said = |reply: &Reply| {
            matches!(reply, Ok(Answer::LeaseGrant { revision, id: it, ttl_s: it_s })
                if *revision == header && *it == id && *it_s == ttl_s)
        };
        assert!(self.claim(start, end, is_it, said), "no client asked for lease {id}");
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: id.0 };
        let reply = self.model.execute(&Request::LeaseGrant(request));
        assert!(reply.is_ok(), "lease {id} was granted: {reply:?}");
        let floor = after_s(self.log[start].1, ttl_s);
        self.leases.insert(id, CheckedLease { ttl_s, granted_at: start, floor });
        self.done = end;
    }

    /// Takes a change of users or roles. The last of its effects counts it.
    fn take_access(&mut self) {
        let (start, mut after) = (self.done, self.model.accounts().clone());
        let changes = self.log[start..].iter().map_while(|(effect, _)| match effect {
            Effect::Access(change) => Some(change),
            _ => None,
        });
        let mut end = start;
        for change in changes {
            after.apply(change);
            end += 1;
            if matches!(**change, AccessChange::State { .. }) {
                break;
            }
        }
        let is_it = |(_, op): &(&OpId, &CheckedOp)| {
            matches!(op.request, Request::Auth(_)) && op.may_be_at(start, end)
        };
        let mut asked: Vec<(usize, OpId)> =
            self.ops.iter().filter(is_it).map(|(id, op)| (op.upto(), *id)).collect();
        asked.sort_unstable();
        for (_, id) in asked {
            let (op, moment) = (&self.ops[&id], self.model.moment());
            let said = shown(&self.model.execute(&op.request));
            let is_answer = match &op.state {
                OpState::Answered(reply, _) => shown(reply) == said,
                _ => true,
            };
            if is_answer && *self.model.accounts() == after {
                self.judged += usize::from(!op.is_lost());
                self.ops.remove(&id);
                self.done = end;
                return;
            }
            self.model.go_back(moment);
        }
        panic!("no client asked for {after:?}");
    }

    /// Whether the member may compact here without being asked.
    fn is_past_retention(&self, at: Revision) -> bool {
        let Some(retention_ms) = self.retention_ms else { return false };
        let (before, now) = (&self.log[..self.done], self.log[self.done].1);
        let is_it = |effect: &Effect| matches!(effect, Effect::Record(it) if it.revision == at);
        let written = before.iter().rfind(|(effect, _)| is_it(effect)).map(|(_, tick)| *tick);
        written.is_none_or(|written| written.plus_ms(retention_ms) <= now)
    }

    /// Takes an effect without a revision: a client asked for it, or the member itself was due to
    /// bring it about.
    fn take_unnumbered(
        &mut self,
        is_it: impl Fn(&Request) -> bool,
        request: Request,
        is_due: bool,
    ) {
        let (start, end) = (self.done, self.done + 1);
        let expected = self.model.execute(&request);
        assert!(expected.is_ok(), "{request:?} took effect: {expected:?}");
        let expected = shown(&expected);
        let asked = self.claim(start, end, &is_it, |reply| shown(reply) == expected);
        // One that had this effect may have been taken for one that had none.
        let window = |from: usize, upto: usize| from <= start && end <= upto;
        let mut spent = self.spent.iter();
        let asked = asked || spent.any(|(it, from, upto)| is_it(it) && window(*from, *upto));
        assert!(asked || is_due, "no client asked for {request:?}");
        self.done = end;
    }

    /// Finds the operation that takes effect at `start`: an answered operation, or a lost one.
    fn claim(
        &mut self,
        start: usize,
        end: usize,
        is_it: impl Fn(&Request) -> bool,
        said: impl Fn(&Reply) -> bool,
    ) -> bool {
        let matching = |op: &CheckedOp| is_it(&op.request) && op.may_be_at(start, end);
        // Of several that fit, the one whose window ends first: the others may fit later still.
        let answered = self.ops.iter().filter(|(_, op)| {
            matching(op) && matches!(&op.state, OpState::Answered(reply, _) if said(reply))
        });
        let answered = answered.min_by_key(|(_, op)| op.upto());
        let lost = || {
            let lost = self.ops.iter().filter(|(_, op)| op.is_lost() && matching(op));
            lost.min_by_key(|(_, op)| op.upto())
        };
        let is_answered = answered.is_some();
        let Some(id) = answered.or_else(lost).map(|(id, _)| *id) else { return false };
        self.judged += usize::from(is_answered);
        self.ops.remove(&id);
        true
    }
}

fn same(model: &Model, records: &[Arc<Record>]) -> bool {
    let expected = model.newest_changes();
    expected.len() == records.len()
        && expected.iter().zip(records).all(|(expected, found)| expected.log() == found.log())
}

fn same_changes(model: &Model, records: &[Arc<Record>], request: &Request) {
    let expected = model.newest_changes();
    assert!(same(model, records), "{request:?} made {records:?}, not {expected:?}");
}
