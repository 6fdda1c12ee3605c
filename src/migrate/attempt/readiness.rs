//! How far each member is, and how that is shown.

use std::collections::BTreeSet;

use super::{MoveAttempt, NOTE_EVERY_MS, READY_LAG_MS};
use crate::base::{MemberId, Tick};
use crate::migrate::crossing::PeerStage;
use crate::migrate::note::{MoveLag, MoveStage, Note};
use crate::migrate::status::{MoveReport, MoveStatus};

/// A member that lags by more is not prepared: it would make the pause longer.
const PREPARED_LAG_MS: u64 = 1_000;
/// A member that writes no note for so long is not ready.
const SILENCE_MS: u64 = 10_000;
/// Characters of an obstacle that a note carries.
const OBSTACLE_CHARS_MAX: usize = 500;

impl MoveAttempt {
    /// This member's stage, and why it is blocked.
    pub(super) fn own_stage(&self, now: Tick) -> (MoveStage, Option<String>) {
        let lag_ms = self.backlog.lag_ms(now);
        if let Some(round) = &self.round {
            let prepared = round.prepared().filter(|_| lag_ms < PREPARED_LAG_MS);
            return (prepared.unwrap_or(MoveStage::Preparing), None);
        }
        if let Some(why) = self.obstacle(now) {
            return (MoveStage::Blocked, Some(printable(&why)));
        }
        let is_unprobed = |id| self.fresh_note(id, now).is_some() && self.answer_of(id).is_none();
        let is_tried = self.rehearsed.is_some() && !self.others().any(is_unprobed);
        let stage = match self.import {
            Some(stage) => stage,
            None if lag_ms >= READY_LAG_MS => MoveStage::CatchingUp,
            None if !self.is_equal || !is_tried => MoveStage::Comparing,
            None => MoveStage::Ready,
        };
        (stage, None)
    }

    /// Why a switch would fail. A member that writes notes is alive, so we have to reach it.
    fn obstacle(&self, now: Tick) -> Option<String> {
        let unreachable = |id| match self.answer_of(id) {
            Some(PeerStage::Absent(why)) if self.fresh_note(id, now).is_some() => {
                Some(format!("Ringbolt cannot reach {} at its peer URL: {why}", self.name_of(id)))
            }
            _ => None,
        };
        self.rehearsed.clone()?.err().or_else(|| self.others().find_map(unreachable))
    }

    pub(super) fn stage_of(&self, id: MemberId, now: Tick) -> Option<MoveStage> {
        match id == self.settings.own {
            true => Some(self.own_stage(now).0),
            false => self.fresh_note(id, now).map(|note| note.stage),
        }
    }

    /// The last note of a member, unless it has been silent since. A prepared one has less time.
    pub(super) fn fresh_note(&self, id: MemberId, now: Tick) -> Option<&Note> {
        let (note, committed) = self.peers.get(&id)?.note.as_ref()?;
        let silence_ms = match note.stage {
            MoveStage::Prepared { .. } => PREPARED_LAG_MS + NOTE_EVERY_MS,
            _ => SILENCE_MS,
        };
        let silent_from = committed.plus_ms(silence_ms + 2 * self.backlog.latency_ms());
        (self.backlog.position(now) < silent_from).then_some(note)
    }

    fn answer_of(&self, id: MemberId) -> Option<&PeerStage> {
        self.peers.get(&id)?.answer.as_ref()
    }

    /// The voters that still run etcd.
    pub(super) fn movers(&self) -> impl Iterator<Item = MemberId> {
        // Until etcd has named its members, its files may take this one for a learner.
        let own = self.settings.own;
        let voters = self.settings.members.voters().chain([own]).collect::<BTreeSet<_>>();
        voters.into_iter().filter(|id| !self.crossed.contains(id))
    }

    fn others(&self) -> impl Iterator<Item = MemberId> {
        self.movers().filter(|id| *id != self.settings.own)
    }

    /// A member has no name before its first start.
    fn name_of(&self, id: MemberId) -> String {
        let name = self.settings.members.get(id).map(|member| member.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{id:x}"))
    }

    /// The sorted names of some of the movers.
    pub(super) fn names(&self, is_named: impl Fn(MemberId) -> bool) -> Vec<String> {
        let named = self.movers().filter(|id| is_named(*id));
        let mut names: Vec<_> = named.map(|id| self.name_of(id)).collect();
        names.sort();
        names
    }

    pub(super) fn unready(&self, now: Tick) -> Vec<String> {
        self.names(|id| self.stage_of(id, now) != Some(MoveStage::Ready))
    }

    pub(super) fn report(&self, now: Tick) -> MoveReport {
        let rows = self.settings.members.iter().map(|(id, _)| id);
        let mut members: Vec<_> = rows.map(|id| (self.name_of(id), self.row(id, now))).collect();
        members.sort();
        let (attempt, waits_for) = (self.settings.attempt, self.unready(now));
        MoveReport {
            etcd_version: self.settings.etcd_version.clone(),
            etcd_error: self.etcd_error.clone(),
            status: MoveStatus { attempt, members, waits_for },
        }
    }

    fn row(&self, id: MemberId, now: Tick) -> String {
        if id == self.settings.own {
            let (stage, obstacle) = self.own_stage(now);
            return describe(stage, Some(self.backlog.lag(now)), obstacle.as_deref());
        }
        let is_behind = self.import.is_some() || self.backlog.lag_ms(now) >= READY_LAG_MS;
        match (self.answer_of(id), self.fresh_note(id, now)) {
            (Some(PeerStage::Fenced), _) => "runs Ringbolt".to_owned(),
            _ if is_behind => "unknown until this member has caught up".to_owned(),
            (_, Some(note)) => describe(note.stage, note.lag, note.obstacle.as_deref()),
            (Some(PeerStage::Absent(why)), None) => format!("does not answer: {}", printable(why)),
            _ => "reports nothing: swap it, or run `ringbolt utl move` there".to_owned(),
        }
    }
}

fn describe(stage: MoveStage, lag: Option<MoveLag>, obstacle: Option<&str>) -> String {
    match (obstacle, lag) {
        (Some(why), _) => format!("{stage}: {}", printable(why)),
        (None, Some(lag)) => format!("{stage}, {lag}"),
        (None, None) => stage.to_string(),
    }
}

/// Any client of etcd may have written a note, and the operator's terminal shows it.
fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(OBSTACLE_CHARS_MAX).collect()
}
