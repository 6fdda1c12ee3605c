//! The model of a translator's shell, around the real `MoveAttempt`.

use std::collections::VecDeque;

use super::MoveSite;
use super::directory::{ModelTakeover, MovingDirectory};
use crate::base::{MemberId, RaftIndex, Tick};
use crate::migrate::attempt::{
    AttemptInput, AttemptOutput, AttemptSettings, MoveAttempt, MoveComparison, StoreWork,
};
use crate::migrate::supervisor::TranslatorMessage;

/// Time for a call, for the supervisor's answer, and for the other members.
const PATIENCE_MS: u64 = 3_000;

/// What a translator sees of its node.
pub(super) struct NodeView<'a> {
    pub(super) id: MemberId,
    pub(super) is_cut_off: bool,
    /// Whether a process of etcd has the lock.
    pub(super) has_etcd: bool,
    pub(super) dir: &'a mut MovingDirectory,
}

enum ModelWork {
    None,
    Importing(Tick),
    Following,
    /// It waits for the supervisor until then.
    Stopping(Tick),
    TakingOver(ModelTakeover),
}

/// A note that etcd has not answered.
struct PendingNote {
    number: u64,
    /// Its index, and the count of replacements when it got that.
    place: Option<(usize, u64)>,
    deadline: Tick,
}

pub(super) struct ModelTranslator {
    id: u64,
    attempt: MoveAttempt,
    work: ModelWork,
    /// The last entry that is translated.
    read: usize,
    /// The entry of the last checkpoint, and when that is durable.
    prepared: Option<(usize, Tick)>,
    note: Option<PendingNote>,
    /// Answers of calls, and when each comes.
    answers: Vec<(Tick, AttemptInput)>,
    pub(super) messages: VecDeque<TranslatorMessage>,
    pub(super) is_confirmed: bool,
    pub(super) has_ended: bool,
}

impl ModelTranslator {
    pub(super) fn new(site: &mut MoveSite, own: MemberId) -> ModelTranslator {
        let (id, members) = (site.prng.next_u64(), site.members.clone());
        let etcd_version = String::new();
        let settings =
            AttemptSettings { own, attempt: id, members, etcd_version, election_ms: 1_000 };
        ModelTranslator {
            id,
            attempt: MoveAttempt::new(site.now, settings),
            work: ModelWork::None,
            read: 0,
            prepared: None,
            note: None,
            answers: Vec::new(),
            messages: VecDeque::new(),
            is_confirmed: false,
            has_ended: false,
        }
    }

    /// Whether its peer port says that it has imported.
    pub(super) fn is_waiting(&self) -> bool {
        !self.has_ended && matches!(self.work, ModelWork::TakingOver(ModelTakeover::Waiting(_)))
    }

    /// Whether the members prepare, or are further.
    pub(super) fn is_switching(&self) -> bool {
        self.prepared.is_some()
    }

    pub(super) fn step(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>) {
        let is_requested = self.is_requested(node);
        self.feed(site, node, AttemptInput::Tick { is_requested });
        self.answer_note(site, node);
        while let Some(at) = self.answers.iter().position(|(due, _)| *due <= site.now) {
            let (_, answer) = self.answers.remove(at);
            self.feed(site, node, answer);
        }
        if let Err(why) = self.work_on(site, node) {
            self.tell(TranslatorMessage::Failed(why));
        }
    }

    fn work_on(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>) -> Result<(), String> {
        match &mut self.work {
            _ if self.has_ended => {}
            ModelWork::Importing(until) if site.now >= *until => {
                node.dir.try_write(site.now)?;
                self.work = ModelWork::Following;
                self.feed(site, node, AttemptInput::Imported);
            }
            ModelWork::Following => self.follow(site, node)?,
            ModelWork::Stopping(_) if self.is_confirmed => {
                (!node.has_etcd).then_some(()).ok_or("a process uses the directory")?;
                node.dir.try_write(site.now)?;
                let deadline = Some(site.now.plus_ms(PATIENCE_MS));
                self.work = ModelWork::TakingOver(ModelTakeover::begin(site, node.dir, deadline));
            }
            ModelWork::Stopping(deadline) if site.now >= *deadline => {
                return Err("the supervisor has not stopped etcd".to_owned());
            }
            ModelWork::TakingOver(takeover) => {
                self.has_ended = takeover.step(site, node.id, node.is_cut_off, node.dir)?;
            }
            ModelWork::None | ModelWork::Importing(_) | ModelWork::Stopping(_) => {}
        }
        Ok(())
    }

    fn follow(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>) -> Result<(), String> {
        while self.read < node.dir.etcd_commit && matches!(self.work, ModelWork::Following) {
            self.read += 1;
            if let (Some(note), revision) = site.etcd.entry(self.read).clone() {
                let at = RaftIndex(self.read as u64);
                self.feed(site, node, AttemptInput::NoteTranslated { at, revision, note });
            }
        }
        self.feed(site, node, AttemptInput::CaughtUp);
        let Some((at, _)) = self.prepared.filter(|(_, durable)| site.now >= *durable) else {
            return Ok(());
        };
        node.dir.try_write(site.now)?;
        let digest = site.etcd.entry(at).1.0.cast_unsigned();
        self.feed(site, node, AttemptInput::Prepared { at: RaftIndex(at as u64), digest });
        for index in self.read + 1..=node.dir.etcd_entries {
            if let Some(note) = site.etcd.entry(index).0.clone() {
                self.feed(site, node, AttemptInput::NoteUncommitted(note));
            }
        }
        Ok(())
    }

    fn answer_note(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>) {
        let Some(PendingNote { number, place, deadline }) = self.note else { return };
        let index = place.filter(|(_, count)| *count == site.etcd.replacements).map(|it| it.0);
        let revision = match index {
            Some(index) if index <= node.dir.etcd_commit => Ok(site.etcd.entry(index).1),
            _ if site.now >= deadline => Err("context deadline exceeded".to_owned()),
            _ => return,
        };
        self.note = None;
        self.feed(site, node, AttemptInput::NoteWritten { number, revision });
    }

    fn is_requested(&self, node: &NodeView<'_>) -> bool {
        let request = node.dir.folder.as_ref().and_then(|folder| folder.request);
        request.is_some_and(|it| it.attempt == self.id && it.is_locked && !it.is_claimed)
    }

    fn tell(&mut self, message: TranslatorMessage) {
        self.has_ended |= !matches!(message, TranslatorMessage::Ready | TranslatorMessage::Switch);
        self.messages.push_back(message);
    }

    fn feed(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>, input: AttemptInput) {
        let mut out = Vec::new();
        if !self.has_ended {
            self.attempt.step(site.now, input, &mut out);
        }
        out.into_iter().for_each(|output| self.carry_out(site, node, output));
    }

    fn carry_out(&mut self, site: &mut MoveSite, node: &mut NodeView<'_>, output: AttemptOutput) {
        let (is_requested, written) = (self.is_requested(node), node.dir.try_write(site.now));
        let has_leader = site.etcd.has_leader(node.id.0 as usize - 1);
        let folder = node.dir.folder.as_mut().expect("the supervisor has made it");
        let answer = match output {
            AttemptOutput::WriteNote(note) => {
                let (number, deadline) = (note.number, site.now.plus_ms(PATIENCE_MS));
                let place =
                    has_leader.then(|| (site.etcd.propose(Some(note)), site.etcd.replacements));
                return self.note = Some(PendingNote { number, place, deadline });
            }
            AttemptOutput::Publish(report) => return folder.report = Some(report),
            AttemptOutput::Work(work) => return self.begin(site, node, work),
            AttemptOutput::Tell(message) => return self.tell(message),
            AttemptOutput::Refuse(why) => {
                (folder.problem, folder.request) = (Some(why), None);
                return;
            }
            AttemptOutput::Claim => {
                folder.request.iter_mut().for_each(|request| request.is_claimed |= is_requested);
                site.has_claim |= is_requested;
                return self.feed(site, node, AttemptInput::Claimed(is_requested));
            }
            AttemptOutput::Rehearse => AttemptInput::Rehearsed(written),
            AttemptOutput::Probe(id, _) => {
                AttemptInput::Probed(id, site.stage_of(node.is_cut_off, id))
            }
            AttemptOutput::AskLeader => AttemptInput::HasLeader(has_leader),
        };
        self.answers.push((site.after_ms(300), answer));
    }

    fn begin(&mut self, site: &mut MoveSite, node: &NodeView<'_>, work: StoreWork) {
        match work {
            StoreWork::Import => {
                self.read = node.dir.etcd_commit;
                self.work = ModelWork::Importing(site.after_ms(3_000));
            }
            StoreWork::Compare => {
                let is_spoiled = site.prng.percent(10);
                let result =
                    if is_spoiled { MoveComparison::Inconclusive } else { MoveComparison::Equal };
                self.answers.push((site.after_ms(1_000), AttemptInput::Compared(result)));
            }
            StoreWork::Prepare => self.prepared = Some((self.read, site.after_ms(1_500))),
            StoreWork::Resume => self.prepared = None,
            StoreWork::Switch => {
                assert!(self.prepared.is_some(), "a member switches without its last checkpoint");
                self.work = ModelWork::Stopping(site.now.plus_ms(PATIENCE_MS));
                self.tell(TranslatorMessage::Switch);
            }
        }
    }
}
