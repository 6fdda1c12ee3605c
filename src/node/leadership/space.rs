//! Writes that meet the quota, and the alarm that the quota raises.
//!
//! ```text
//!  meets the quota ──▶ waits while compacted space is being freed ──▶ it fits, or the alarm is
//!                                                                     raised ──▶ evaluated again
//! ```
//!
//! So the alarm is raised only if the store is really full, and a refused client finds it raised.

use std::collections::{BTreeSet, VecDeque};

use super::coordinator::AlarmChange;
use super::{Leadership, Outbox};
use crate::base::alarms::AlarmCause;
use crate::base::effect::AlarmKind;
use crate::base::limits::{OPERATIONS_MAX, request_timeout_ms};
use crate::base::reject::Reject;
use crate::base::{MemberId, Revision, Tick};
use crate::node::mail::{Submission, ToShard};
use crate::node::member_state::MemberState;
use crate::node::writes::quota::GRANT_COST_BYTES;
use crate::node::writes::waiting_writes::write_of;
use crate::node::{Notice, QuotaAlarmEvent, StepContext};
use crate::shard::eval;
use crate::wire::call::Request;

#[derive(Debug)]
struct WriteAtQuota {
    submission: Submission,
    cost: u64,
    /// The newest compaction when it met the quota. It waits for no later one.
    compact: Revision,
    since: Tick,
}

/// What a term has under way because of the quota.
#[derive(Debug, Default)]
pub(super) struct SpaceDecisions {
    /// The oldest first.
    waiting: VecDeque<WriteAtQuota>,
    waiting_bytes: u64,
    /// The coordinator is about to raise the alarm for them.
    is_raising: bool,
    /// Members whose alarm this term has lifted, until that is committed.
    lifted: BTreeSet<MemberId>,
}

impl SpaceDecisions {
    /// How many writes wait.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The term has ended: the writes that wait.
    pub(super) fn abandon(self) -> impl Iterator<Item = Submission> {
        self.waiting.into_iter().map(|write| write.submission)
    }

    pub(super) fn alarm_decided(&mut self, change: AlarmChange, has_effect: bool) {
        match change {
            AlarmChange::Raise(.., AlarmCause::Quota) => self.is_raising = false,
            AlarmChange::Lift(member) => self.lifted.extend(has_effect.then_some(member)),
            AlarmChange::Raise(..) | AlarmChange::Clear(..) => {}
        }
    }

    /// A change of a member's NOSPACE alarm is committed.
    pub(super) fn alarm_committed(
        &mut self,
        state: &MemberState,
        member: MemberId,
        raised: Option<AlarmCause>,
        out: &mut Outbox,
    ) {
        if raised == Some(AlarmCause::Quota) {
            out.notices.push(Notice::QuotaAlarm(QuotaAlarmEvent::Raised));
        } else if raised.is_none() && self.lifted.remove(&member) {
            state.metrics.cleared_alarms.one();
            out.notices.push(Notice::QuotaAlarm(QuotaAlarmEvent::Cleared(member)));
        }
    }

    fn pop(&mut self) -> Submission {
        let write = self.waiting.pop_front().expect("a write waits");
        self.waiting_bytes -= write.cost;
        write.submission
    }
}

impl Leadership {
    /// A write has met the quota while no alarm was on.
    pub(in crate::node) fn meet_quota(
        &mut self,
        ctx: &mut StepContext,
        submission: Submission,
        out: &mut Outbox,
    ) {
        let bytes_max = ctx.config.memory.writes_at_quota_bytes() as u64;
        if self.space.waiting() >= OPERATIONS_MAX || self.space.waiting_bytes >= bytes_max {
            return ctx.answer(submission.origin(), Err(Reject::TooManyRequests), out);
        }
        let (cost, compact) = (cost(&submission), self.compact);
        self.space.waiting_bytes += cost;
        self.space.waiting.push_back(WriteAtQuota { submission, cost, compact, since: ctx.now });
    }

    /// How many writes wait for space.
    pub(in crate::node) fn awaiting_space(&self) -> usize {
        self.space.waiting()
    }

    /// Lets the writes go on whose wait is over. All space that was compacted up to `reclaimed` is
    /// free. True if any did.
    pub(in crate::node) fn resume_writes(
        &mut self,
        state: &mut MemberState,
        ctx: &mut StepContext,
        reclaimed: Revision,
        out: &mut Outbox,
    ) -> bool {
        let mut moved = false;
        while let Some(write) = self.space.waiting.front() {
            let fill = ctx.fill();
            if write.since.plus_ms(request_timeout_ms(ctx.config.election_ms())) <= ctx.now {
                // Its client has been told of the timeout.
                ctx.answer(self.space.pop().origin(), Err(Reject::TooManyRequests), out);
            } else if self.lacks_space() || self.is_corrupt() || fill.fits(write.cost) {
                match self.space.pop() {
                    Submission::Write(origin, shard, request) => {
                        ctx.send_shard(shard, ToShard::Evaluate(self.term, origin, request), out);
                    }
                    submission => self.submit(state, ctx, submission, out),
                }
                moved = true;
            } else {
                let is_full = fill.is_exact && write.compact <= reclaimed;
                if is_full && !std::mem::replace(&mut self.space.is_raising, true) {
                    let raise =
                        AlarmChange::Raise(state.own, AlarmKind::NoSpace, AlarmCause::Quota);
                    self.begin_alarm(ctx, None, raise, out);
                }
                break;
            }
        }
        moved
    }

    /// Clears the alarms that only the quota has raised.
    pub(in crate::node) fn lift_quota_alarms(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        for member in self.alarms.raised_by_quota().collect::<Vec<_>>() {
            self.begin_alarm(ctx, None, AlarmChange::Lift(member), out);
        }
    }

    /// Whether the quota alone has raised an alarm, as far as this term has decided.
    pub(in crate::node) fn has_quota_alarm(&self) -> bool {
        self.alarms.raised_by_quota().next().is_some()
    }
}

/// What the quota counts for a call that has met it.
fn cost(submission: &Submission) -> u64 {
    match submission {
        Submission::Coordinate(_, Request::LeaseGrant(_)) => GRANT_COST_BYTES,
        Submission::Write(.., request)
        | Submission::Coordinate(_, request)
        | Submission::Guarded(.., request) => eval::cost(write_of(request)),
        Submission::Access(..) => unreachable!("users and roles meet no quota"),
    }
}
