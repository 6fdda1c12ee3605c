//! Judges what clients were told against the committed log and the naive model.
//!
//! The log is what the member itself committed, effect by effect. Each write in it has to be
//! what the model makes of a request that a client sent; each answer has to be the model's at
//! some moment between the request and the answer, at the revision that its header shows.

mod effects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::model::{Model, shown};
use crate::base::batch::Batch;
use crate::base::change::Change;
use crate::base::effect::Effect;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::shared::RingIndex;
use crate::base::{ChangeId, LeaseId, RaftIndex, Revision, Tick};
use crate::wire::call::{Answer, OpAnswer, Reply, Request, TxnAnswer};

/// Names an operation over all lives.
pub type OpId = u64;

#[derive(Debug)]
enum OpState {
    /// No answer yet.
    Waiting,
    /// The answer, and how much was committed when it came.
    Answered(Box<Reply>, usize),
    /// The client gave up, and the member is still at it.
    GivenUp,
    /// The member died first: it may be in the log up to here.
    Lost(usize),
}

#[derive(Debug)]
struct CheckedOp {
    request: Request,
    /// Effects that were visible when it was sent.
    from: usize,
    sent_at: Tick,
    state: OpState,
    /// The moment at which its answer was last compared.
    tried: Option<usize>,
}

impl CheckedOp {
    /// Whether its effect may stand at `at`, ending before `end`.
    fn may_be_at(&self, at: usize, end: usize) -> bool {
        self.from <= at && end <= self.upto()
    }

    /// Whether its outcome is unknown.
    fn is_lost(&self) -> bool {
        matches!(self.state, OpState::GivenUp | OpState::Lost(_))
    }

    /// Whether the member has not answered it.
    fn is_under_way(&self) -> bool {
        matches!(self.state, OpState::GivenUp | OpState::Waiting)
    }

    /// Where its window ends; one that waits has none yet.
    fn upto(&self) -> usize {
        match self.state {
            OpState::Waiting => 0,
            OpState::GivenUp => usize::MAX,
            OpState::Answered(_, upto) | OpState::Lost(upto) => upto,
        }
    }
}

#[derive(Debug)]
struct CheckedLease {
    ttl_s: i64,
    granted_at: usize,
    /// It may not expire before this.
    floor: Tick,
}

/// The checker of one member over all its lives.
#[derive(Debug, Default)]
pub struct Checker {
    log: Vec<(Effect, Tick)>,
    /// Leases whose end an expiry or an unanswered call explains too, each with the revision. The
    /// answered call may have ended the next lease of the same ID at the same revision instead.
    ambiguous_revokes: BTreeMap<LeaseId, Revision>,
    /// What the present life began with of it, has committed in all, and up to each position.
    begun: usize,
    seen: usize,
    upto: Vec<usize>,
    /// Where each entry of the log ends in it.
    by_index: BTreeMap<RaftIndex, usize>,
    /// Where batches end in it.
    batch_ends: BTreeSet<usize>,
    /// What is visible of it: a request that is sent now is answered after that.
    visible: usize,
    /// What was judged of it, and the store at that point.
    done: usize,
    model: Model,
    ops: BTreeMap<OpId, CheckedOp>,
    next: OpId,
    /// Answered writes by their revision.
    writers: BTreeMap<Revision, OpId>,
    /// Alarm requests that were found right without an effect, each with its window.
    spent: Vec<(Request, usize, usize)>,
    /// Compactions by where they stand in the log.
    compactions: Vec<(usize, Revision)>,
    leases: BTreeMap<LeaseId, CheckedLease>,
    /// When each life opened, by the log's length then.
    opened: Vec<(usize, Tick)>,
    /// Whether the member has a quota or a disk that fills, which the model has not.
    pub may_fill: bool,
    /// When the member last raised an alarm by itself.
    raised_at: Tick,
    /// The fair queues are so short that they may refuse a write.
    pub may_overflow: bool,
    /// Milliseconds of history that it keeps, if it compacts by itself.
    pub retention_ms: Option<u64>,
    /// Every change, as watchers are to see it.
    pub history: Vec<Change>,
    newest: BTreeMap<Bytes, Change>,
    compact: Option<Revision>,
    /// Answers that were found right.
    pub judged: usize,
}

impl Checker {
    /// The store as far as it was judged; it lags a little.
    #[must_use]
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// The same, to ask it what it would answer.
    pub fn model_mut(&mut self) -> &mut Model {
        &mut self.model
    }

    /// The newest compaction that is committed; -1 if there is none.
    #[must_use]
    pub fn compact(&self) -> Revision {
        self.compact.unwrap_or(Revision(-1))
    }

    /// The leases, each with the moment before which it may not expire.
    pub fn deadlines(&self) -> impl Iterator<Item = (LeaseId, Tick)> {
        self.leases.iter().map(|(id, lease)| (*id, lease.floor))
    }

    /// Every version that can be read as of an entry of the log and a compaction, by its place.
    #[must_use]
    pub fn readable(&self, index: RaftIndex, compact: Revision) -> BTreeMap<ChangeId, Arc<Record>> {
        let upto = self.by_index.range(..=index).next_back().map_or(0, |(_, upto)| *upto);
        let mut since = BTreeMap::new();
        let mut live = BTreeMap::new();
        for (effect, _) in &self.log[..upto] {
            let Effect::Record(record) = effect else { continue };
            if record.revision > compact {
                since.insert(record.at(), Arc::clone(record));
            } else if record.is_tombstone() {
                live.remove(record.key());
                since.extend(
                    (record.revision == compact).then(|| (record.at(), Arc::clone(record))),
                );
            } else {
                live.insert(record.key_bytes(), Arc::clone(record));
            }
        }
        since.extend(live.into_values().map(|record| (record.at(), record)));
        since
    }

    // --- what happens ---------------------------------------------------------------------

    /// A batch was committed.
    pub fn committed(&mut self, batch: &Batch, now: Tick) {
        for placed in batch.effects.iter() {
            let effect = &placed.effect;
            if let Some((known, _)) = self.log.get(self.seen) {
                assert_eq!(
                    known.log().0,
                    effect.log().0,
                    "what was committed as effect {} is another one after a restart",
                    self.seen
                );
            } else {
                self.log.push((effect.clone(), now));
                match effect {
                    Effect::Record(record) => self.remember(record),
                    Effect::Compact { at } => self.compact = self.compact.max(Some(*at)),
                    _ => {}
                }
            }
            self.seen += 1;
        }
        self.upto.push(self.seen);
        self.by_index.insert(batch.index, self.seen);
        self.batch_ends.insert(self.seen);
    }

    fn remember(&mut self, record: &Arc<Record>) {
        let before = self.newest.get(record.key());
        // The changes of one revision are not shown to each other.
        let previous = match before {
            Some(change) if change.record.revision == record.revision => change.previous.clone(),
            Some(change) => Some(&change.record).filter(|r| !r.is_tombstone()).cloned(),
            None => None,
        };
        let change = Change { record: Arc::clone(record), previous };
        self.newest.insert(record.key_bytes(), change.clone());
        self.history.push(change);
    }

    /// The member has applied everything up to here.
    pub fn visible(&mut self, position: RingIndex) {
        self.visible = self.visible.max(self.effects_upto(position));
    }

    /// A client sends a request while everything up to `visible` is visible.
    pub fn sent(&mut self, request: Request, visible: RingIndex, now: Tick) -> OpId {
        self.next += 1;
        let from = self.effects_upto(visible);
        let op = CheckedOp { request, from, sent_at: now, state: OpState::Waiting, tried: None };
        self.ops.insert(self.next, op);
        self.next
    }

    fn effects_upto(&self, position: RingIndex) -> usize {
        match position.checked_sub(1) {
            None => self.begun,
            Some(at) => self.upto[usize::try_from(at).expect("few batches")],
        }
    }

    /// A client is answered while everything up to `committed` is committed.
    pub fn answered(&mut self, id: OpId, reply: Reply, committed: RingIndex) {
        let upto = self.effects_upto(committed);
        let is_void = self.is_void(&reply);
        let op = self.ops.get_mut(&id).expect("an operation is answered once");
        assert!(matches!(op.state, OpState::Waiting), "operation {id} was answered twice");
        if is_void {
            // It never takes effect: should it stand in the log, no client has asked for it.
            self.ops.remove(&id);
            self.judged += 1;
            return self.advance();
        }
        if let Some(revision) = written(&op.request, &reply) {
            let other = self.writers.insert(revision, id);
            assert!(other.is_none(), "revision {revision} was given to two writes");
        }
        op.state = OpState::Answered(Box::new(reply), upto);
        self.advance();
    }

    /// A client waits no longer: it is never told what became of its operation.
    pub fn gave_up(&mut self, id: OpId) {
        self.ops.get_mut(&id).expect("an operation that waits").state = OpState::GivenUp;
        self.advance();
    }

    /// The member answers a client that has given up while everything up to `committed` is
    /// committed.
    pub fn answered_cancelled(&mut self, id: OpId, reply: &Reply, committed: RingIndex) {
        let upto = self.effects_upto(committed);
        if self.is_void(reply) {
            self.ops.remove(&id);
        } else if let Some(op) = self.ops.get_mut(&id) {
            op.state = OpState::Lost(upto);
        }
    }

    /// Whether an answer says that its operation never takes effect.
    fn is_void(&self, reply: &Reply) -> bool {
        matches!(reply, Err(Reject::LeaderChanged | Reject::NoLeaderInTime))
            || self.may_overflow && matches!(reply, Err(Reject::TooManyRequests))
    }

    /// Operations that the member has not answered.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.ops.values().filter(|op| op.is_under_way()).count()
    }

    /// The member is gone.
    pub fn crashed(&mut self) {
        self.upto.clear();
        for op in self.ops.values_mut() {
            if op.is_under_way() {
                op.state = OpState::Lost(usize::MAX);
            }
        }
    }

    /// The next life begins: its checkpoints hold everything up to this entry.
    pub fn began(&mut self, index: RaftIndex) {
        let covered = self.by_index.range(..=index).next_back();
        self.begun = covered.map_or(0, |(_, upto)| *upto);
        self.seen = self.begun;
    }

    /// The next life is open for clients: all that was committed has to be there again.
    pub fn opened(&mut self, now: Tick) {
        assert!(
            self.seen == self.log.len(),
            "{} effects were committed and {} are left after a restart",
            self.log.len(),
            self.seen
        );
        for op in self.ops.values_mut() {
            if let OpState::Lost(upto) = &mut op.state {
                *upto = (*upto).min(self.log.len());
            }
        }
        self.opened.push((self.log.len(), now));
        self.advance();
    }

    /// Everything has come to rest: nothing may be left without a place.
    pub fn rest(&mut self) {
        self.advance();
        assert_eq!(self.done, self.log.len(), "the log's end was not judged");
        for op in self.ops.values() {
            match &op.state {
                OpState::Lost(_) => {}
                OpState::Waiting | OpState::GivenUp => {
                    panic!("{:?} was never answered", op.request)
                }
                OpState::Answered(reply, _) => unfit(op, reply),
            }
        }
        self.ops.clear();
    }

    // --- judgement ------------------------------------------------------------------------

    /// Judges as far as nothing unanswered can still come between.
    pub fn advance(&mut self) {
        loop {
            self.judge_answers();
            let is_open =
                |op: &CheckedOp| matches!(op.state, OpState::Waiting) && op.from <= self.done;
            if self.done >= self.visible || self.ops.values().any(is_open) {
                return;
            }
            self.take_group();
            for op in self.ops.values() {
                if let OpState::Answered(reply, upto) = &op.state
                    && *upto < self.done
                {
                    unfit(op, reply);
                }
            }
        }
    }

    fn judge_answers(&mut self) {
        let done = self.done;
        let mut fitting = Vec::new();
        for (id, op) in &mut self.ops {
            let OpState::Answered(reply, _) = &op.state else { continue };
            if op.from > done || op.tried == Some(done) {
                continue;
            }
            op.tried = Some(done);
            if written(&op.request, reply).is_none() {
                fitting.push(*id);
            }
        }
        for id in fitting {
            let op = self.ops.remove(&id).expect("found above");
            let OpState::Answered(reply, upto) = &op.state else { continue };
            if self.fits(&op, reply) {
                self.judged += 1;
                if matches!(op.request, Request::Alarm(_)) {
                    self.spent.push((op.request.clone(), op.from, *upto));
                }
            } else {
                self.ops.insert(id, op);
            }
        }
    }

    /// Whether an answer that changed nothing is right at this moment.
    fn fits(&mut self, op: &CheckedOp, reply: &Reply) -> bool {
        let current = self.model.revision();
        match (&op.request, reply) {
            (Request::LeaseKeepAlive(id), Ok(Answer::LeaseKeepAlive { ttl_s, .. })) => {
                let Some(lease) = self.leases.get_mut(id) else { return *ttl_s == 0 };
                let renewed = *ttl_s == lease.ttl_s;
                // It may have renewed a later lease of the same ID instead.
                let is_grant = |(effect, _): &(Effect, Tick)| match effect {
                    Effect::Grant { id: granted, .. } => granted == id,
                    _ => false,
                };
                let later = self.log.get(self.done..op.upto().min(self.log.len()));
                if renewed && !later.unwrap_or_default().iter().any(is_grant) {
                    lease.floor = lease.floor.max(after_s(op.sent_at, lease.ttl_s));
                }
                renewed
            }
            (_, reply) if header(reply).is_some_and(|header| header != current) => false,
            (
                Request::LeaseTimeToLive { .. },
                Ok(Answer::LeaseTimeToLive { ttl_s, granted_s, keys, .. }),
            ) => {
                let Ok(Answer::LeaseTimeToLive { granted_s: granted, keys: held, .. }) =
                    self.model.execute(&op.request)
                else {
                    return false;
                };
                let left = if granted == 0 { -1..=-1 } else { 0..=granted + 1 };
                *granted_s == granted && *keys == held && left.contains(ttl_s)
            }
            (Request::LeaseLeases, Ok(Answer::LeaseLeases { ids, .. })) => {
                let mut ids = ids.clone();
                ids.sort_unstable();
                let held: Vec<LeaseId> = self.model.leases().iter().map(|(id, _)| *id).collect();
                ids == held
            }
            (Request::Status | Request::Hash, Ok(_)) => true,
            (Request::LeaseGrant(_), Ok(_)) => false,
            (Request::LeaseRevoke(_) | Request::Compact(_), Ok(_)) => false,
            (Request::HashKv(asked), Ok(Answer::HashKv { compact, .. }))
                if *asked == self.model.compact_revision() && compact < asked =>
            {
                // It was asked for before the compaction at its revision, too.
                shown(&self.model.would_have_said(*compact, &op.request)) == shown(reply)
            }
            (Request::Range(_) | Request::HashKv(_), _) => {
                let said = shown(reply);
                shown(&self.model.would_say(&op.request)) == said || self.fits_older(op, &said)
            }
            _ => self.fits_unchanged(op, reply),
        }
    }

    /// A compaction becomes visible a little later than it is committed.
    fn fits_older(&mut self, op: &CheckedOp, said: &str) -> bool {
        let younger = self.compactions.iter().filter(|(at, _)| *at > op.from).count();
        let older = self.compactions.len() - younger;
        (older..self.compactions.len()).any(|at| {
            let before = at.checked_sub(1).map(|before| self.compactions[before].1);
            let compact = before.unwrap_or(Revision(-1));
            shown(&self.model.would_have_said(compact, &op.request)) == said
        })
    }

    fn fits_unchanged(&mut self, op: &CheckedOp, reply: &Reply) -> bool {
        let mut request = op.request.clone();
        if let Request::LeaseGrant(grant) = &mut request
            && grant.id == 0
        {
            grant.id = i64::MAX;
        }
        let stands = |model: &Model| {
            let accounts = model.accounts().clone();
            (model.revision(), model.compact_revision(), model.leases(), model.alarms(), accounts)
        };
        let (before, moment) = (stands(&self.model), self.model.moment());
        let said = shown(&self.model.execute(&request));
        let is_unchanged = stands(&self.model) == before;
        self.model.go_back(moment);
        if said != shown(reply) {
            let is_read = matches!(&op.request, Request::Txn(txn)
                if crate::frontend::services::check::is_read_only(txn));
            return is_read && self.fits_older(op, &shown(reply));
        }
        is_unchanged
    }
}

fn unfit(op: &CheckedOp, reply: &Reply) -> ! {
    panic!(
        "no moment between request and answer explains it: {:?} sent after effect {}: {}",
        op.request,
        op.from,
        shown(reply)
    )
}

fn after_s(at: Tick, ttl_s: i64) -> Tick {
    at.plus_ms(ttl_s.unsigned_abs().saturating_mul(1_000))
}

/// The revision that a write took, by its answer.
fn written(request: &Request, reply: &Reply) -> Option<Revision> {
    match (request, reply) {
        (Request::Put(_), Ok(Answer::Put(put))) => Some(put.revision),
        (Request::DeleteRange(_), Ok(Answer::DeleteRange(delete))) if delete.deleted > 0 => {
            Some(delete.revision)
        }
        (Request::Txn(_), Ok(Answer::Txn(txn))) if writes(txn) => Some(txn.revision),
        _ => None,
    }
}

fn writes(txn: &TxnAnswer) -> bool {
    txn.ops.iter().any(|op| match op {
        OpAnswer::Put(_) => true,
        OpAnswer::DeleteRange(delete) => delete.deleted > 0,
        OpAnswer::Txn(nested) => writes(nested),
        OpAnswer::Range(_) => false,
    })
}

/// The revision that an answer's header shows.
#[must_use]
pub fn header(reply: &Reply) -> Option<Revision> {
    match reply.as_ref().ok()? {
        Answer::Range(range) => Some(range.revision),
        Answer::Put(put) => Some(put.revision),
        Answer::DeleteRange(delete) => Some(delete.revision),
        Answer::Txn(txn) => Some(txn.revision),
        Answer::Header(revision) | Answer::LeaseRevoke(revision) => Some(*revision),
        Answer::LeaseGrant { revision, .. }
        | Answer::LeaseKeepAlive { revision, .. }
        | Answer::LeaseTimeToLive { revision, .. }
        | Answer::LeaseLeases { revision, .. }
        | Answer::Auth { revision, .. }
        | Answer::Alarm { revision, .. }
        | Answer::HashKv { revision, .. }
        | Answer::Hash { revision, .. } => Some(*revision),
        Answer::Status(status) => Some(status.revision),
        Answer::Downgrade(_)
        | Answer::LeaderMoved
        | Answer::Format(_)
        | Answer::Insight(_)
        | Answer::MemberList(_)
        | Answer::MemberAdded(..)
        | Answer::Snapshot(_) => None,
    }
}
