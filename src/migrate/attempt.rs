//! One member's attempt at a live move: when it is ready, and when the members stop their etcds.
//!
//! ```text
//! import ─▶ catch up ─▶ compare, rehearse ─▶ ready ── Prepare ─▶ prepared ── Switch ─▶ takeover
//!                                              ▲─────── Cancel, or a minute ──┘
//! ```
//!
//! No decision here can lose a write, since a member takes over with its whole log in any case. A
//! wrong one makes the pause longer, or switches against the operator's will.

mod readiness;
mod round;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::backlog::{Backlog, RevisionMismatch};
pub use super::comparison::MoveComparison;
use super::crossing::PeerStage;
use super::note::{MoveStage, Note};
use super::status::MoveReport;
use super::supervisor::TranslatorMessage;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Revision, Tick};
use round::{SwitchRequest, SwitchRound};

/// etcd writes its commit index only with the next entry. So notes are frequent, or the last
/// entries of an idle cluster would not be translated.
const NOTE_EVERY_MS: u64 = 250;
/// A member that lags by more is not ready.
const READY_LAG_MS: u64 = 5_000;
/// Time after a comparison that proved nothing.
const COMPARE_AGAIN_MS: u64 = 2_000;
/// Time until a rehearsal or a probe is repeated: after a failure, and after a success.
const REPEAT_MS: (u64, u64) = (2_000, 30_000);
/// A prepared member whose note takes so long asks the others whether they switch, and that often.
const HELD_UP_MS: u64 = 150;
/// Election timeouts without a leader, after which a member follows one that has crossed.
const LEADERLESS_TIMEOUTS: u64 = 10;

/// What happens to an attempt.
#[derive(Clone, Debug)]
pub enum AttemptInput {
    /// Time has passed. `is_requested`: an operator's command waits for the switch.
    Tick { is_requested: bool },
    /// etcd has answered a note with this revision, or has not.
    NoteWritten { number: u64, revision: Result<Revision, String> },
    /// The members that etcd names. A later change of them ends the attempt.
    Members(Members),
    /// How far the snapshot is saved or imported.
    Importing(MoveStage),
    /// The translator follows etcd's log from now on.
    Imported,
    /// A committed note, and the translated revision at its entry.
    NoteTranslated { at: RaftIndex, revision: Revision, note: Note },
    /// A note that is in etcd's log, and may not be committed.
    NoteUncommitted(Note),
    /// All that etcd's log says is committed is translated.
    CaughtUp,
    /// The translator has assumed that etcd refused this request. Only a comparison can tell.
    Assumed(String),
    /// The answer to `Compare`.
    Compared(MoveComparison),
    /// The answer to `Rehearse`.
    Rehearsed(Result<(), String>),
    /// The last checkpoint is durable, and our log after it is written.
    Prepared { at: RaftIndex, digest: u64 },
    /// Our log has become too long for a short pause.
    LogFull,
    /// The answer to `Claim`: whether the request was still there.
    Claimed(bool),
    /// The answer to `Probe`.
    Probed(MemberId, PeerStage),
    /// The answer to `AskLeader`: whether etcd has one.
    HasLeader(bool),
}

/// What an attempt has its shell do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutput {
    /// Write this to etcd.
    WriteNote(Note),
    /// Show this to the operator.
    Publish(MoveReport),
    /// Work on the store, in this order.
    Work(StoreWork),
    /// Try each step of the fence and of the start, without effect.
    Rehearse,
    /// Call a member at these peer URLs.
    Probe(MemberId, Vec<String>),
    /// Ask etcd whether it has a leader.
    AskLeader,
    /// Take the operator's request, so that it cannot be withdrawn any more.
    Claim,
    /// Tell the operator that this switch will not happen, and remove the request.
    Refuse(String),
    /// Send this to the supervisor. All but `Ready` end the attempt.
    Tell(TranslatorMessage),
}

/// What the thread does that has the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreWork {
    /// Save and import a snapshot.
    Import,
    /// Compare the store with etcd's, and translate meanwhile.
    Compare,
    /// Make the last checkpoint at the note that was just translated, and write our log from there.
    Prepare,
    /// Delete that log, and make checkpoints again.
    Resume,
    /// Have etcd stopped, and take over.
    Switch,
}

/// Work that is done from time to time, and never twice at once.
#[derive(Clone, Copy, Debug, Default)]
struct Recurring {
    due: Tick,
    is_running: bool,
}

impl Recurring {
    /// True if it begins now.
    fn begin(&mut self, now: Tick) -> bool {
        now >= self.due && !std::mem::replace(&mut self.is_running, true)
    }

    fn end(&mut self, next: Tick) {
        *self = Recurring { due: next, is_running: false };
    }
}

/// What is known of another member.
#[derive(Debug, Default)]
struct MovePeer {
    /// Its last note, and about when etcd committed that.
    note: Option<(Note, Tick)>,
    probe: Recurring,
    answer: Option<PeerStage>,
}

/// What an attempt begins with.
#[derive(Clone, Debug)]
pub struct AttemptSettings {
    /// This member.
    pub own: MemberId,
    /// A random number.
    pub attempt: u64,
    /// The members by etcd's files. They only say whom to ask until etcd serves.
    pub members: Members,
    /// The version of the local etcd.
    pub etcd_version: String,
    /// Its election timeout.
    pub election_ms: u64,
}

/// The decisions of a translator.
#[derive(Debug)]
pub struct MoveAttempt {
    settings: AttemptSettings,
    /// How far the import is; `None` once it is done.
    import: Option<MoveStage>,
    has_begun_import: bool,
    backlog: Backlog,
    note: Recurring,
    /// Why the last note was not written.
    etcd_error: Option<String>,
    /// When etcd last took a note.
    led_at: Tick,
    leader_question: Recurring,
    comparison: Recurring,
    is_equal: bool,
    /// A request whose result no comparison has confirmed yet.
    assumed: Option<String>,
    rehearsal: Recurring,
    rehearsed: Option<Result<(), String>>,
    was_ready: bool,
    peers: BTreeMap<MemberId, MovePeer>,
    /// The members that have fenced their etcds.
    crossed: BTreeSet<MemberId>,
    request: SwitchRequest,
    /// An order to prepare is on its way since then.
    ordered_at: Option<Tick>,
    round: Option<SwitchRound>,
    /// The round that the next note cancels.
    cancelled: Option<RaftIndex>,
    /// The switch is ordered, and etcd is stopped at this time.
    switch: Option<Recurring>,
}

impl MoveAttempt {
    /// Begins an attempt.
    #[must_use]
    pub fn new(now: Tick, settings: AttemptSettings) -> MoveAttempt {
        MoveAttempt {
            settings,
            import: Some(MoveStage::Saving(0)),
            has_begun_import: false,
            backlog: Backlog::default(),
            note: Recurring::default(),
            etcd_error: None,
            led_at: now,
            leader_question: Recurring::default(),
            comparison: Recurring::default(),
            is_equal: false,
            assumed: None,
            rehearsal: Recurring::default(),
            rehearsed: None,
            was_ready: false,
            peers: BTreeMap::new(),
            crossed: BTreeSet::new(),
            request: SwitchRequest::None,
            ordered_at: None,
            round: None,
            cancelled: None,
            switch: None,
        }
    }

    /// Takes one input.
    pub fn step(&mut self, now: Tick, input: AttemptInput, out: &mut Vec<AttemptOutput>) {
        if let Some(switch) = &mut self.switch {
            // The other members count on this one now. Calls fail, since their etcds stop.
            return out.extend(switch.begin(now).then_some(AttemptOutput::Work(StoreWork::Switch)));
        }
        match input {
            AttemptInput::Tick { is_requested } => {
                self.see_request(now, is_requested, out);
                self.begin_due_work(now, out);
            }
            AttemptInput::NoteWritten { number, revision } => {
                self.on_written(now, number, revision, out);
            }
            AttemptInput::Members(members) => self.settings.members = members,
            AttemptInput::Importing(stage) => self.import = Some(stage),
            AttemptInput::Imported => self.import = None,
            AttemptInput::NoteTranslated { at, revision, note } => {
                if note.attempt == self.settings.attempt
                    && let Err(mismatch) = self.backlog.on_translated(note.number, revision)
                {
                    return self.end_by_mismatch(mismatch, out);
                }
                self.obey(now, Some(at), &note, out);
                if self.settings.members.get(note.member).is_some() {
                    let peer = self.peers.entry(note.member).or_default();
                    let is_new = peer.note.as_ref().is_none_or(|it| it.0.attempt != note.attempt);
                    // The last probe may have met the member while it restarted.
                    if is_new
                        && peer.answer.take_if(|it| matches!(it, PeerStage::Absent(_))).is_some()
                    {
                        peer.probe.due = now;
                    }
                    peer.note = Some((note, self.backlog.position(now)));
                }
            }
            AttemptInput::NoteUncommitted(note) => self.obey(now, None, &note, out),
            AttemptInput::CaughtUp => self.backlog.on_caught_up(now),
            AttemptInput::Assumed(request) => {
                if self.round.is_some() {
                    self.give_up(format!("{request} has to be checked first: try again"), out);
                }
                (self.is_equal, self.assumed) = (false, Some(request));
            }
            AttemptInput::Compared(comparison) => self.on_compared(now, comparison, out),
            AttemptInput::Rehearsed(outcome) => self.on_rehearsed(now, outcome, out),
            AttemptInput::Prepared { at, digest } => self.on_prepared(at, digest),
            AttemptInput::LogFull if self.round.is_some() => {
                let why = "etcd has written too much meanwhile: switch at a quieter time";
                self.give_up(why.to_owned(), out);
            }
            AttemptInput::Claimed(is_claimed) => self.on_claimed(is_claimed, out),
            AttemptInput::Probed(member, stage) => self.on_probed(now, member, stage),
            AttemptInput::HasLeader(false) if self.is_stranded(now) => {
                out.push(AttemptOutput::Tell(TranslatorMessage::TakeOver));
            }
            AttemptInput::HasLeader(_) => self.leader_question.end(now.plus_ms(REPEAT_MS.0)),
            AttemptInput::LogFull => {}
        }
    }

    fn begin_due_work(&mut self, now: Tick, out: &mut Vec<AttemptOutput>) {
        if self.note.begin(now) {
            let order = self.next_order(now, out);
            let (stage, obstacle) = self.own_stage(now);
            let AttemptSettings { own: member, attempt, .. } = self.settings;
            let (number, lag) = (self.backlog.send(now), Some(self.backlog.lag(now)));
            let note = Note { member, attempt, number, stage, order, lag, obstacle };
            out.push(AttemptOutput::WriteNote(note));
            if stage == MoveStage::Ready && !std::mem::replace(&mut self.was_ready, true) {
                out.push(AttemptOutput::Tell(TranslatorMessage::Ready));
            }
        }
        let is_following = self.import.is_none();
        let may_compare = is_following && self.backlog.lag_ms(now) < READY_LAG_MS;
        if may_compare && !self.is_equal && self.comparison.begin(now) {
            out.push(AttemptOutput::Work(StoreWork::Compare));
        }
        // A rehearsal must not run beside the fence.
        let is_rehearsed = self.round.as_ref().is_some_and(SwitchRound::is_rehearsed);
        if is_following && !is_rehearsed && self.rehearsal.begin(now) {
            out.push(AttemptOutput::Rehearse);
        }
        let is_late = self.note.is_running && now >= self.note.due.plus_ms(HELD_UP_MS);
        let is_held_up = self.is_prepared() && (is_late || self.etcd_error.is_some());
        let AttemptSettings { own, members, .. } = &self.settings;
        for (id, member) in members.iter().filter(|(id, _)| id != own) {
            let is_silent = self.fresh_note(id, now).is_none();
            let peer = self.peers.entry(id).or_default();
            if is_held_up || is_silent {
                let pause_ms = if is_held_up { HELD_UP_MS } else { REPEAT_MS.0 };
                peer.probe.due = peer.probe.due.min(now.plus_ms(pause_ms));
            }
            if !self.crossed.contains(&id) && peer.probe.begin(now) {
                out.push(AttemptOutput::Probe(id, member.peer_urls.clone()));
            }
        }
        if self.is_stranded(now) && self.leader_question.begin(now) {
            out.push(AttemptOutput::AskLeader);
        }
    }

    /// One member can fence just as the others give up. If their etcds have a leader, they repeat
    /// the switch together. Otherwise none serves, and each takes over from etcd's files.
    fn is_stranded(&self, now: Tick) -> bool {
        let patience_ms = LEADERLESS_TIMEOUTS * self.settings.election_ms;
        !self.crossed.is_empty() && now > self.led_at.plus_ms(patience_ms)
    }

    fn on_written(
        &mut self,
        now: Tick,
        number: u64,
        revision: Result<Revision, String>,
        out: &mut Vec<AttemptOutput>,
    ) {
        self.note.end(now.plus_ms(NOTE_EVERY_MS));
        self.etcd_error = revision.as_ref().err().cloned();
        if let Ok(revision) = revision {
            if let Err(mismatch) = self.backlog.on_answer(now, number, revision) {
                return self.end_by_mismatch(mismatch, out);
            }
            self.led_at = now;
            if !std::mem::replace(&mut self.has_begun_import, true) {
                out.push(AttemptOutput::Work(StoreWork::Import));
            }
        }
        out.push(AttemptOutput::Publish(self.report(now)));
    }

    fn on_compared(&mut self, now: Tick, result: MoveComparison, out: &mut Vec<AttemptOutput>) {
        assert!(self.comparison.is_running, "a comparison ends that was not begun");
        match result {
            MoveComparison::Equal => {
                self.comparison.end(now);
                (self.is_equal, self.assumed) = (true, None);
            }
            MoveComparison::Inconclusive => self.comparison.end(now.plus_ms(COMPARE_AGAIN_MS)),
            MoveComparison::Differs(how) => self.end_by_difference(how, out),
        }
    }

    fn end_by_mismatch(&self, mismatch: RevisionMismatch, out: &mut Vec<AttemptOutput>) {
        let RevisionMismatch(theirs, own) = mismatch;
        let how = format!("etcd has revision {theirs} at an entry, and the translation has {own}");
        self.end_by_difference(how, out);
    }

    fn end_by_difference(&self, how: String, out: &mut Vec<AttemptOutput>) {
        out.push(AttemptOutput::Tell(match &self.assumed {
            Some(request) => TranslatorMessage::Failed(format!(
                "this etcd has carried out {request}, and Ringbolt would refuse it, as the newest \
                 etcd does: give that user the right, or stop that client"
            )),
            None => TranslatorMessage::Differs(how),
        }));
    }

    fn on_probed(&mut self, now: Tick, member: MemberId, stage: PeerStage) {
        let has_crossed = stage == PeerStage::Fenced && self.crossed.insert(member);
        if self.is_prepared() && (has_crossed || stage == PeerStage::Ready) {
            // The other etcds have stopped before this one got the order.
            self.switch_at(now);
        }
        let peer = self.peers.entry(member).or_default();
        let pause_ms = if stage == PeerStage::Etcd { REPEAT_MS.1 } else { REPEAT_MS.0 };
        peer.probe.end(now.plus_ms(pause_ms));
        peer.answer = Some(stage);
    }
}
