//! Decides when the members of a live move stop their etcds.
//!
//! ```text
//! import ─▶ catch up ─▶ compare ─▶ ready ── Prepare ─▶ prepared ── Switch ─▶ takeover
//!                                    ▲──── a minute has passed ─┘
//! ```
//!
//! No decision here can lose a write, since a member takes over with its whole log in any case. A
//! wrong one makes the pause longer.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::note::{MoveOrder, MoveStage, Note};
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Revision, Tick};

/// A member that lags by more is not prepared: it would make the pause longer.
const CURRENT_MS: u64 = 1_000;
/// A member that lags by more, or is silent for longer, is not ready.
const READY_MS: u64 = 10_000;
/// Time for all to prepare. Those who have not given the order wait a little longer.
const PREPARE_MS: (u64, u64) = (60_000, 70_000);
/// Own notes that are remembered. An older one tells neither lag nor revision.
const NOTES_MAX: usize = 4_096;

/// What `utl move` shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The attempt of this member.
    pub attempt: u64,
    /// The name of each member, and how far it is.
    pub members: Vec<(String, String)>,
    /// The names of those that are not ready.
    pub waits_for: Vec<String>,
}

#[derive(Debug)]
struct OwnNote {
    sent: Tick,
    /// The revision at its entry, by etcd's answer or by the translation: whichever came first.
    revision: Option<Revision>,
}

/// An order to prepare that is in force.
#[derive(Debug)]
struct Round {
    at: RaftIndex,
    attempts: Vec<u64>,
    is_own: bool,
    since: Tick,
}

/// One member's attempt at a live move.
#[derive(Debug)]
pub struct LiveMove {
    own: MemberId,
    attempt: u64,
    members: Members,
    stage: MoveStage,
    sent: BTreeMap<u64, OwnNote>,
    /// When the newest own note was sent that is translated. Other notes are as old as that.
    read_up_to: Option<Tick>,
    heard: BTreeMap<MemberId, (Note, Option<Tick>)>,
    /// The members that serve as Ringbolt already.
    crossed: BTreeSet<MemberId>,
    is_asked: bool,
    /// An order to prepare is on its way since then.
    ordered: Option<Tick>,
    round: Option<Round>,
    is_switching: bool,
    failure: Option<String>,
}

impl LiveMove {
    /// Begins an attempt.
    #[must_use]
    pub fn new(own: MemberId, attempt: u64, members: Members) -> LiveMove {
        LiveMove {
            own,
            attempt,
            members,
            stage: MoveStage::Saving(0),
            sent: BTreeMap::new(),
            read_up_to: None,
            heard: BTreeMap::new(),
            crossed: BTreeSet::new(),
            is_asked: false,
            ordered: None,
            round: None,
            is_switching: false,
            failure: None,
        }
    }

    /// The members, as last set.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Takes the members of the snapshot. A later change of them ends the attempt.
    pub fn set_members(&mut self, members: Members) {
        self.members = members;
    }

    /// Takes how far this member is, up to `Ready`.
    pub fn set_stage(&mut self, stage: MoveStage) {
        self.stage = stage;
    }

    /// The checkpoint at this entry is durable, and the log after it is written.
    pub fn on_prepared(&mut self, at: RaftIndex, digest: u64) {
        if self.round_at() == Some(at) {
            self.stage = MoveStage::Prepared { at: at.0, digest };
        }
    }

    /// The operator asks for the switch.
    pub fn ask(&mut self) {
        self.is_asked = true;
    }

    /// A member has answered that it has fenced its etcd.
    pub fn on_crossed(&mut self, member: MemberId) {
        self.crossed.insert(member);
    }

    /// Whether any member has fenced its etcd.
    #[must_use]
    pub fn has_crossed_members(&self) -> bool {
        !self.crossed.is_empty()
    }

    /// The other members that write no notes, and are not known to have fenced.
    #[must_use]
    pub fn silent(&self) -> Vec<MemberId> {
        self.movers().filter(|id| *id != self.own && self.fresh(*id).is_none()).collect()
    }

    /// Whether all that etcd had committed at this time is translated.
    #[must_use]
    pub fn has_read(&self, time: Tick) -> bool {
        self.read_up_to.is_some_and(|read| read >= time)
    }

    /// Whether this member lags by less than a second.
    #[must_use]
    pub fn is_current(&self, now: Tick) -> bool {
        self.lags_less(now, CURRENT_MS)
    }

    /// The entry at which the members prepare, if they do.
    #[must_use]
    pub fn round_at(&self) -> Option<RaftIndex> {
        self.round.as_ref().map(|round| round.at)
    }

    /// Whether this member is to stop its etcd now.
    #[must_use]
    pub fn is_switching(&self) -> bool {
        self.is_switching
    }

    /// Why a switch was given up, once.
    pub fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    /// Ends the preparation. The member is ready again.
    pub fn give_up(&mut self, why: String) {
        if self.round.take().is_some() {
            self.stage = MoveStage::Ready;
        }
        (self.is_asked, self.ordered, self.failure) = (false, None, Some(why));
    }

    /// The note to write now.
    pub fn next_note(&mut self, now: Tick) -> Note {
        let order = self.order(now).unwrap_or_else(|why| {
            self.give_up(why);
            None
        });
        let number = self.sent.last_key_value().map_or(0, |(last, _)| last + 1);
        self.sent.insert(number, OwnNote { sent: now, revision: None });
        if self.sent.len() > NOTES_MAX {
            self.sent.pop_first();
        }
        Note { member: self.own, attempt: self.attempt, number, stage: self.own_stage(now), order }
    }

    fn order(&mut self, now: Tick) -> Result<Option<MoveOrder>, String> {
        if let Some(round) = &self.round {
            return self.order_of_round(round, now);
        }
        if self.ordered.is_some_and(|since| now < since.plus_ms(READY_MS)) {
            return Ok(None);
        }
        // A member that has crossed cannot go back, so the rest follows without the operator.
        let must_follow = self.has_crossed_members() && self.movers().next() == Some(self.own);
        let unready = self.names(|id| self.stage_of(id, now) != Some(MoveStage::Ready));
        if !unready.is_empty() && self.is_asked {
            return Err(format!("not ready: {}", unready.join(", ")));
        }
        if !unready.is_empty() || !(self.is_asked || must_follow) {
            return Ok(None);
        }
        self.ordered = Some(now);
        Ok(Some(MoveOrder::Prepare(self.movers().filter_map(|id| self.attempt_of(id)).collect())))
    }

    fn order_of_round(&self, round: &Round, now: Tick) -> Result<Option<MoveOrder>, String> {
        let is_new = |id| self.attempt_of(id).is_some_and(|it| !round.attempts.contains(&it));
        if let Some(name) = self.names(is_new).first() {
            return Err(format!("{name} has begun again"));
        }
        let digest = |id| match self.stage_of(id, now) {
            Some(MoveStage::Prepared { at, digest }) if at == round.at.0 => Some(digest),
            _ => None,
        };
        let late = self.names(|id| digest(id).is_none());
        let time_ms = if round.is_own { PREPARE_MS.0 } else { PREPARE_MS.1 };
        if now >= round.since.plus_ms(time_ms) {
            return Err(format!("not prepared within a minute: {}", late.join(", ")));
        }
        if !late.is_empty() {
            return Ok(None);
        }
        if let Some(name) = self.names(|id| digest(id) != digest(self.own)).first() {
            return Err(format!(
                "this member and {name} have different data: find the damaged one with `etcdctl \
                 endpoint hashkv`, and replace it"
            ));
        }
        let switch = MoveOrder::Switch { at: round.at.0, attempts: round.attempts.clone() };
        Ok(round.is_own.then_some(switch))
    }

    /// Takes the revision at an own note, from etcd's answer or from the translation.
    ///
    /// # Errors
    /// The two differ.
    pub fn on_revision(&mut self, number: u64, revision: Revision) -> Result<(), String> {
        match self.sent.get_mut(&number).map(|note| *note.revision.get_or_insert(revision)) {
            Some(other) if other != revision => {
                Err(format!("one has revision {other} and the other {revision} at the same entry"))
            }
            _ => Ok(()),
        }
    }

    /// Takes a committed note, and the translated revision at its entry.
    ///
    /// # Errors
    /// etcd has answered with another revision.
    pub fn on_note(
        &mut self,
        (at, revision): (RaftIndex, Revision),
        note: Note,
        now: Tick,
    ) -> Result<(), String> {
        let is_own = note.attempt == self.attempt;
        if is_own {
            self.on_revision(note.number, revision)?;
            self.read_up_to = self.read_up_to.max(self.sent.get(&note.number).map(|it| it.sent));
        }
        self.on_uncommitted(&note);
        let may_prepare = self.stage == MoveStage::Ready || self.round.is_some();
        if let Some(MoveOrder::Prepare(attempts)) = &note.order
            && attempts.contains(&self.attempt)
            && may_prepare
            && !self.is_switching
        {
            self.round = Some(Round { at, attempts: attempts.clone(), is_own, since: now });
            (self.stage, self.is_asked, self.ordered) = (MoveStage::Preparing, false, None);
        }
        let member = note.member;
        if self.members.get(member).is_some() {
            self.heard.insert(member, (note, self.read_up_to));
        }
        Ok(())
    }

    /// Takes a note that may not be committed. The order to switch counts all the same: the etcds
    /// stop so soon after it that a follower may never hear of its commit.
    pub fn on_uncommitted(&mut self, note: &Note) {
        if let Some(MoveOrder::Switch { at, attempts }) = &note.order {
            let is_prepared =
                matches!(self.stage, MoveStage::Prepared { at: own, .. } if own == *at);
            self.is_switching |= is_prepared && attempts.contains(&self.attempt);
        }
    }

    /// What the operator is shown.
    #[must_use]
    pub fn status(&self, now: Tick) -> MoveStatus {
        let describe = |id| match self.stage_of(id, now) {
            _ if self.crossed.contains(&id) => "serves as Ringbolt".to_owned(),
            Some(stage) => stage.to_string(),
            None if self.lags_less(now, READY_MS) => "does not run with --move-from".to_owned(),
            None => "unknown until this member has caught up".to_owned(),
        };
        let members = self.members.iter().map(|(id, _)| (self.name_of(id), describe(id)));
        let mut members: Vec<_> = members.collect();
        members.sort();
        let waits_for = self.names(|id| self.stage_of(id, now) != Some(MoveStage::Ready));
        MoveStatus { attempt: self.attempt, members, waits_for }
    }

    /// The voters that still run etcd.
    fn movers(&self) -> impl Iterator<Item = MemberId> {
        self.members.voters().filter(|id| !self.crossed.contains(id))
    }

    /// A member has no name before its first start.
    fn name_of(&self, id: MemberId) -> String {
        let name = self.members.get(id).map(|member| member.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{id:x}"))
    }

    /// The sorted names of some of them.
    fn names(&self, is_named: impl Fn(MemberId) -> bool) -> Vec<String> {
        let named = self.movers().filter(|id| is_named(*id));
        let mut names: Vec<_> = named.map(|id| self.name_of(id)).collect();
        names.sort();
        names
    }

    fn lags_less(&self, now: Tick, ms: u64) -> bool {
        self.read_up_to.is_some_and(|read| now < read.plus_ms(ms))
    }

    fn own_stage(&self, now: Tick) -> MoveStage {
        match self.stage {
            MoveStage::Ready if !self.lags_less(now, READY_MS) => MoveStage::CatchingUp,
            MoveStage::Prepared { .. } if !self.is_current(now) => MoveStage::Preparing,
            stage => stage,
        }
    }

    fn stage_of(&self, id: MemberId, now: Tick) -> Option<MoveStage> {
        if id == self.own { Some(self.own_stage(now)) } else { self.fresh(id).map(|it| it.stage) }
    }

    fn attempt_of(&self, id: MemberId) -> Option<u64> {
        if id == self.own { Some(self.attempt) } else { self.fresh(id).map(|it| it.attempt) }
    }

    /// The last note of a member, unless it has been silent since. A prepared one has less time.
    fn fresh(&self, id: MemberId) -> Option<&Note> {
        let (note, heard) = self.heard.get(&id)?;
        let is_prepared = matches!(note.stage, MoveStage::Prepared { .. });
        let silence_ms = if is_prepared { CURRENT_MS } else { READY_MS };
        (self.read_up_to? < (*heard)?.plus_ms(silence_ms)).then_some(note)
    }
}

#[cfg(test)]
mod tests;
