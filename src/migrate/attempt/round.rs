//! From the operator's request to the order to switch.
//!
//! The request can be withdrawn until this member has claimed it. It does that when all members are
//! prepared, just before it orders the switch.

use super::{AttemptOutput, MoveAttempt, REPEAT_MS, Recurring, StoreWork};
use crate::base::canary::{Canary, is_planted};
use crate::base::{MemberId, RaftIndex, Tick};
use crate::migrate::note::{MoveOrder, MoveStage, Note};

/// Time that a request waits for members that are not ready, and an order for its entry.
const REQUEST_MS: u64 = 10_000;
/// Time for all to prepare. Those who have not given the order wait a little longer.
const PREPARE_MS: (u64, u64) = (60_000, 70_000);
/// Time for the other members' etcds to get the order to switch too.
const SWITCH_DELAY_MS: u64 = 100;

/// What the operator has asked of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SwitchRequest {
    None,
    /// A command waits since then.
    Open(Tick),
    Claiming,
    Claimed,
}

/// An order to prepare that is in force.
#[derive(Debug)]
pub(super) struct SwitchRound {
    at: RaftIndex,
    attempts: Vec<u64>,
    is_own: bool,
    since: Tick,
    /// That of the last checkpoint, once it is durable.
    digest: Option<u64>,
    is_rehearsed: bool,
}

impl SwitchRound {
    pub(super) fn is_rehearsed(&self) -> bool {
        self.is_rehearsed
    }

    pub(super) fn prepared(&self) -> Option<MoveStage> {
        let digest = self.digest.filter(|_| self.is_rehearsed)?;
        Some(MoveStage::Prepared { at: self.at.0, digest })
    }
}

impl MoveAttempt {
    pub(super) fn see_request(&mut self, now: Tick, is_there: bool, out: &mut Vec<AttemptOutput>) {
        match (self.request, is_there) {
            (SwitchRequest::None, true) => self.request = SwitchRequest::Open(now),
            (SwitchRequest::Open(_), false) if !is_planted(Canary::WithdrawnSwitchGoesOn) => {
                self.withdraw(out);
            }
            _ => {}
        }
    }

    pub(super) fn on_claimed(&mut self, is_claimed: bool, out: &mut Vec<AttemptOutput>) {
        assert_eq!(self.request, SwitchRequest::Claiming, "a claim is answered at once");
        match is_claimed || is_planted(Canary::WithdrawnSwitchGoesOn) {
            true => self.request = SwitchRequest::Claimed,
            false => self.withdraw(out),
        }
    }

    fn withdraw(&mut self, out: &mut Vec<AttemptOutput>) {
        self.request = SwitchRequest::None;
        if self.round.as_ref().is_some_and(|round| round.is_own) && !self.must_follow() {
            self.end_round(out);
        }
    }

    /// A member that has crossed cannot go back, so the rest follows without the operator.
    fn must_follow(&self) -> bool {
        !self.crossed.is_empty() && self.movers().next() == Some(self.settings.own)
    }

    /// The order that the next note carries.
    pub(super) fn next_order(
        &mut self,
        now: Tick,
        out: &mut Vec<AttemptOutput>,
    ) -> Option<MoveOrder> {
        let order = match self.round {
            Some(_) => self.order_to_switch(now, out),
            None if self.cancelled.is_some() => Ok(None),
            None => self.order_to_prepare(now),
        };
        let order = order.map_err(|why| self.give_up(why, out)).ok().flatten();
        order.or_else(|| self.cancelled.take().map(|at| MoveOrder::Cancel(at.0)))
    }

    fn order_to_prepare(&mut self, now: Tick) -> Result<Option<MoveOrder>, String> {
        let asked_at =
            if let SwitchRequest::Open(since) = self.request { Some(since) } else { None };
        let is_on_its_way = self.ordered_at.is_some_and(|at| now < at.plus_ms(REQUEST_MS));
        if is_on_its_way || asked_at.is_none() && !self.must_follow() {
            return Ok(None);
        }
        let unready = self.unready(now);
        if asked_at.is_some_and(|since| now >= since.plus_ms(REQUEST_MS)) {
            return Err(match &unready[..] {
                [] => "etcd has not committed the order to prepare: try again".to_owned(),
                names => format!("not ready: {}", names.join(", ")),
            });
        }
        if !unready.is_empty() {
            return Ok(None);
        }
        self.ordered_at = Some(now);
        let attempts = self.movers().filter_map(|id| self.attempt_of(id, now));
        Ok(Some(MoveOrder::Prepare(attempts.collect())))
    }

    fn order_to_switch(
        &mut self,
        now: Tick,
        out: &mut Vec<AttemptOutput>,
    ) -> Result<Option<MoveOrder>, String> {
        if let SwitchRequest::Open(since) = &mut self.request {
            // If this is the round of another operator, the request waits for its end.
            *since = now;
        }
        let round = self.round.as_ref().expect("the members prepare");
        if !self.are_all_prepared(round, now)? || !round.is_own {
            return Ok(None);
        }
        let switch = MoveOrder::Switch { at: round.at.0, attempts: round.attempts.clone() };
        match self.request {
            SwitchRequest::Claimed => return Ok(Some(switch)),
            _ if self.must_follow() => return Ok(Some(switch)),
            SwitchRequest::Open(_) => {
                self.request = SwitchRequest::Claiming;
                out.push(AttemptOutput::Claim);
            }
            SwitchRequest::Claiming => {}
            SwitchRequest::None => self.end_round(out),
        }
        Ok(None)
    }

    fn are_all_prepared(&self, round: &SwitchRound, now: Tick) -> Result<bool, String> {
        let is_new = |id| self.attempt_of(id, now).is_some_and(|it| !round.attempts.contains(&it));
        if let Some(name) = self.names(is_new).first() {
            return Err(format!("{name} has begun again"));
        }
        let digest = |id| match self.stage_of(id, now) {
            Some(MoveStage::Prepared { at, digest }) if at == round.at.0 => Some(digest),
            _ => None,
        };
        let late = self.names(|id| digest(id).is_none());
        if now >= round.since.plus_ms(if round.is_own { PREPARE_MS.0 } else { PREPARE_MS.1 }) {
            return Err(match &late[..] {
                [] => "the order to switch was not committed within a minute".to_owned(),
                names => format!("not prepared within a minute: {}", names.join(", ")),
            });
        }
        match self.names(|id| digest(id) != digest(self.settings.own)).first() {
            Some(name) if late.is_empty() => Err(format!(
                "this member and {name} have different data: find the damaged one with `etcdctl \
                 endpoint hashkv`, and replace it"
            )),
            _ => Ok(late.is_empty()),
        }
    }

    fn attempt_of(&self, id: MemberId, now: Tick) -> Option<u64> {
        match id == self.settings.own {
            true => Some(self.settings.attempt),
            false => self.fresh_note(id, now).map(|note| note.attempt),
        }
    }

    /// Follows the order of a note, which is committed if `at` is its index. The order to switch
    /// counts either way: the etcds stop so soon that a follower may never hear of its commit.
    pub(super) fn obey(
        &mut self,
        now: Tick,
        at: Option<RaftIndex>,
        note: &Note,
        out: &mut Vec<AttemptOutput>,
    ) {
        let own = self.settings.attempt;
        let is_round = |at: &u64| self.round.as_ref().is_some_and(|round| round.at.0 == *at);
        match (&note.order, at) {
            (Some(MoveOrder::Prepare(attempts)), Some(at)) if attempts.contains(&own) => {
                if !self.is_equal {
                    return;
                }
                let (attempts, is_own) = (attempts.clone(), note.attempt == own);
                let (digest, is_rehearsed) = (None, false);
                self.round =
                    Some(SwitchRound { at, attempts, is_own, since: now, digest, is_rehearsed });
                (self.ordered_at, self.rehearsal.due) = (None, now);
                out.push(AttemptOutput::Work(StoreWork::Prepare));
                if self.request == SwitchRequest::Claimed {
                    // Another operator's order has replaced ours, and that one may be withdrawn.
                    self.request = SwitchRequest::None;
                    out.push(AttemptOutput::Refuse("another switch was asked for".to_owned()));
                }
            }
            (Some(MoveOrder::Cancel(at)), Some(_)) if is_round(at) => {
                let name = self.names(|id| id == note.member).concat();
                match self.round.as_ref().is_some_and(|round| round.is_own) {
                    true => self.give_up(format!("{name} has given up: see its log"), out),
                    false => self.end_round(out),
                }
                self.cancelled = None;
            }
            (Some(MoveOrder::Switch { at, attempts }), _)
                if is_round(at) && self.is_prepared() && attempts.contains(&own) =>
            {
                self.switch_at(now.plus_ms(SWITCH_DELAY_MS));
            }
            _ => {}
        }
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.round.as_ref().and_then(SwitchRound::prepared).is_some()
    }

    pub(super) fn switch_at(&mut self, due: Tick) {
        assert!(self.is_equal && !self.rehearsal.is_running, "it is not prepared");
        self.switch = Some(Recurring { due, is_running: false });
    }

    pub(super) fn on_prepared(&mut self, at: RaftIndex, digest: u64) {
        if let Some(round) = self.round.as_mut().filter(|round| round.at == at) {
            round.digest = Some(digest);
        }
    }

    pub(super) fn on_rehearsed(
        &mut self,
        now: Tick,
        outcome: Result<(), String>,
        out: &mut Vec<AttemptOutput>,
    ) {
        self.rehearsal.end(now.plus_ms(if outcome.is_ok() { REPEAT_MS.1 } else { REPEAT_MS.0 }));
        match (&mut self.round, &outcome) {
            (Some(round), Ok(())) => round.is_rehearsed = true,
            (Some(_), Err(why)) => self.give_up(why.clone(), out),
            (None, _) => {}
        }
        self.rehearsed = Some(outcome);
    }

    /// Ends the preparation, and the operator's request with it.
    pub(super) fn give_up(&mut self, why: String, out: &mut Vec<AttemptOutput>) {
        self.end_round(out);
        (self.request, self.ordered_at) = (SwitchRequest::None, None);
        out.push(AttemptOutput::Refuse(why));
    }

    /// Without this member no other one can switch, so any member may cancel a round.
    fn end_round(&mut self, out: &mut Vec<AttemptOutput>) {
        let Some(round) = self.round.take() else { return };
        self.cancelled = Some(round.at);
        out.push(AttemptOutput::Work(StoreWork::Resume));
    }
}
