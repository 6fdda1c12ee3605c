//! Evaluated operations on their way into the log, in the order of their revisions. They belong to
//! one term: whatever is still here when it ends never takes effect.

use std::collections::VecDeque;

use super::sequencer::{LogOrder, Proposal, Sequencer};
use super::{EntrySizes, Prepared};
use crate::base::Revision;
use crate::base::batch::Placed;
use crate::base::canary::{Canary, is_planted};
use crate::base::garbage::Garbage;

/// Writes for which a new entry takes memory at once.
const RESERVED_MAX: usize = 128;

/// An operation too large for one entry, on its way into the log.
#[derive(Debug)]
struct Oversize {
    before: Revision,
    last: Revision,
    effects: VecDeque<Placed>,
    answer: Option<Prepared>,
    credit: usize,
}

/// What the next entry is made of.
#[derive(Debug)]
pub struct EntryDraft {
    pub(super) before: Revision,
    pub(super) last: Revision,
    /// The operation continues in the next entry.
    pub(super) more: bool,
    pub(super) effects: Vec<Placed>,
    pub(super) answers: Vec<Prepared>,
    pub(super) unchanged: Vec<Prepared>,
    pub(super) credit: usize,
}

/// Proposals of an open term.
#[derive(Debug)]
pub struct Proposals {
    sequencer: Sequencer,
    oversize: Option<Oversize>,
    /// Raft did not take it. It comes first when raft takes entries again.
    refused: Option<EntryDraft>,
    /// An entry is wanted though nothing has to be written.
    wants_barrier: bool,
    sizes: EntrySizes,
}

impl Proposals {
    /// Of a term that opens while the store stands at `revision`.
    #[must_use]
    pub fn new(revision: Revision, sizes: EntrySizes) -> Proposals {
        let sequencer = Sequencer::new(revision);
        Proposals { sequencer, oversize: None, refused: None, wants_barrier: false, sizes }
    }

    /// Takes a proposal, in any order among shards.
    pub fn offer(&mut self, proposal: Proposal) {
        assert_eq!(
            proposal.effects.is_empty(),
            matches!(proposal.place, LogOrder::Barrier(_)),
            "a proposal must have effects unless it is a barrier"
        );
        self.sequencer.offer(proposal);
    }

    /// Asks for an entry, of effects or without any, between two operations.
    pub fn want_barrier(&mut self) {
        self.wants_barrier = true;
    }

    /// Proposals that wait for a place in the log.
    #[must_use]
    pub fn len(&self) -> usize {
        let begun = usize::from(self.oversize.is_some()) + usize::from(self.refused.is_some());
        self.sequencer.len() + begun
    }

    /// Whether none waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the next entry is decided already: it continues an operation, or was refused.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.oversize.is_some() || self.refused.is_some()
    }

    /// Forms the next entry from all that waits, or none. Answers that need no entry of their own
    /// come out through `unchanged`.
    pub fn next(&mut self, unchanged: &mut Vec<Prepared>) -> Option<EntryDraft> {
        if let Some(refused) = self.refused.take() {
            return Some(refused);
        }
        if is_planted(Canary::BarrierWithinOperation) && std::mem::take(&mut self.wants_barrier) {
            return Some(EntryDraft::new(self.sequencer.taken_to()));
        }
        match self.oversize.take() {
            Some(oversize) => Some(self.next_piece(oversize)),
            None => self.form(unchanged),
        }
    }

    /// Raft did not take the entry that was formed last.
    pub fn put_back(&mut self, draft: EntryDraft) {
        assert!(self.refused.is_none(), "an entry was formed while another waited");
        self.refused = Some(draft);
    }

    /// The term has ended: the answers to everything that is not in the log, and the room in the
    /// queue that it took.
    #[must_use]
    pub(crate) fn abandon(self, garbage: &Garbage) -> (Vec<Prepared>, usize) {
        let (mut answers, mut credit) = (Vec::new(), 0);
        if let Some(draft) = self.refused {
            answers.extend(draft.answers.into_iter().chain(draft.unchanged));
            credit += draft.credit;
        }
        if let Some(oversize) = self.oversize {
            answers.extend(oversize.answer);
            credit += oversize.credit;
            garbage.add(oversize.effects);
        }
        for proposal in self.sequencer.into_all() {
            answers.extend(proposal.answer);
            credit += proposal.credit;
            garbage.add(proposal.effects);
        }
        (answers, credit)
    }

    /// Takes proposals until an entry is full.
    fn form(&mut self, unchanged: &mut Vec<Prepared>) -> Option<EntryDraft> {
        assert!(
            self.oversize.is_none() && self.refused.is_none(),
            "a new entry overtakes an unfinished operation"
        );
        let before = self.sequencer.taken_to();
        let mut draft = EntryDraft::new(before);
        // Most writes have one effect.
        let expected = self.sequencer.peek().map_or(0, |_| self.sequencer.len().min(RESERVED_MAX));
        draft.effects.reserve_exact(expected);
        draft.answers.reserve_exact(expected);
        let mut bytes = 0;
        while let Some(head) = self.sequencer.peek() {
            let fits = bytes + head.bytes <= self.sizes.entry_bytes_max
                && draft.effects.len() + head.effects.len() <= self.sizes.entry_effects_max;
            if !fits && !draft.effects.is_empty() {
                break;
            }
            let Some(proposal) = self.sequencer.pop() else { break };
            let Proposal { effects, bytes: added, credit, answer, .. } = proposal;
            if !fits {
                let last = self.sequencer.taken_to();
                let effects = effects.into();
                unchanged.append(&mut draft.unchanged);
                return Some(self.next_piece(Oversize { before, last, effects, answer, credit }));
            }
            bytes += added;
            draft.credit += credit;
            match effects.is_empty() {
                true => draft.unchanged.extend(answer),
                false => draft.answers.extend(answer),
            }
            draft.effects.extend(effects);
        }
        if !std::mem::take(&mut self.wants_barrier) && draft.effects.is_empty() {
            unchanged.append(&mut draft.unchanged);
            return None;
        }
        draft.last = self.sequencer.taken_to();
        Some(draft)
    }

    fn next_piece(&mut self, mut oversize: Oversize) -> EntryDraft {
        let mut draft = EntryDraft::new(oversize.before);
        draft.last = oversize.last;
        let mut bytes = 0;
        while let Some(placed) = oversize.effects.front() {
            bytes += placed.effect.log_len();
            let is_full = bytes > self.sizes.entry_bytes_max
                || draft.effects.len() == self.sizes.entry_effects_max;
            if is_full && !draft.effects.is_empty() {
                break;
            }
            draft.effects.extend(oversize.effects.pop_front());
        }
        draft.more = !oversize.effects.is_empty();
        if draft.more {
            self.oversize = Some(oversize);
        } else {
            draft.answers.extend(oversize.answer);
            draft.credit = oversize.credit;
        }
        draft
    }
}

impl EntryDraft {
    fn new(before: Revision) -> EntryDraft {
        EntryDraft {
            before,
            last: before,
            more: false,
            effects: Vec::new(),
            answers: Vec::new(),
            unchanged: Vec::new(),
            credit: 0,
        }
    }
}
