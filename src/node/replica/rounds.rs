//! Rounds: each proves that the leader still led after the round began, so that what is read then
//! is no older than any answer given before. A lone member needs none.
//!
//! One round is under way at a time, for all that waited when it began. Raft may drop a question
//! without a word, so the member repeats it with each tick, each time with another context: an
//! answer that was under way before a pause of this process must not end a later round.

use std::collections::VecDeque;

use super::Replica;
use crate::base::canary::{Canary, is_planted};
use crate::base::{CoreId, RaftIndex};
use crate::node::mail::ToCore;
use crate::node::{Outbox, StepContext};
use crate::orderer::Prepared;

/// What waits for a round.
#[derive(Debug)]
enum Waiter {
    /// Reads of a core, by its own number.
    Reads(CoreId, u64),
    /// Answers that change nothing, and the last entry that they rest on.
    Answers(RaftIndex, Vec<Prepared>),
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// For the next round.
    waiting: Vec<Waiter>,
    /// The first context of the round under way, and what waits for it.
    under_way: Option<(u64, Vec<Waiter>)>,
    newest: u64,
    /// What waits until as much is committed here as the leader had committed.
    confirmed: VecDeque<(RaftIndex, Waiter)>,
}

impl Rounds {
    /// Whether answers wait for a round.
    pub(super) fn has_answers(&self) -> bool {
        let under_way = self.under_way.iter().flat_map(|(_, waiters)| waiters);
        let confirmed = self.confirmed.iter().map(|(_, waiter)| waiter);
        let mut all = self.waiting.iter().chain(under_way).chain(confirmed);
        all.any(|waiter| matches!(waiter, Waiter::Answers(..)))
    }
}

impl Replica {
    /// A core has reads that wait for a round.
    pub(super) fn await_round(&mut self, core: CoreId, number: u64) {
        if is_planted(Canary::LeaderReadsWithoutRound) && self.is_open() {
            return self.rounds.confirmed.push_back((RaftIndex(0), Waiter::Reads(core, number)));
        }
        self.rounds.waiting.push(Waiter::Reads(core, number));
    }

    /// Holds answers that change nothing until a round that begins after their evaluation ends.
    pub(super) fn await_round_of_answers(&mut self, answers: Vec<Prepared>) {
        let last = self.orderer.indexes().0;
        self.rounds.waiting.push(Waiter::Answers(last, answers));
    }

    /// The term has ended: answers of its evaluations rest on a state that others may have left.
    pub(super) fn abandon_rounds(&mut self) {
        let Rounds { waiting, under_way, confirmed, .. } = &mut self.rounds;
        let mut lost = Vec::new();
        let mut stays = |waiter: &mut Waiter| match waiter {
            Waiter::Reads(..) => true,
            Waiter::Answers(_, answers) => {
                lost.append(answers);
                false
            }
        };
        waiting.retain_mut(&mut stays);
        if let Some((_, waiters)) = under_way {
            waiters.retain_mut(&mut stays);
        }
        confirmed.retain_mut(|(_, waiter)| stays(waiter));
        self.group.refuse(lost);
    }

    /// Begins a round, ends those that raft has confirmed, and resumes what waited for them.
    pub(super) fn run_rounds(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let mut moved = false;
        for (context, index) in std::mem::take(&mut self.group.confirmed) {
            let is_it = |(first, _): &mut (u64, Vec<Waiter>)| {
                context >= *first || is_planted(Canary::OldAnswerEndsRound)
            };
            if let Some((_, waiters)) = self.rounds.under_way.take_if(is_it) {
                let waiters = waiters.into_iter().map(|waiter| match waiter {
                    Waiter::Answers(last, answers) => {
                        (index.max(last), Waiter::Answers(last, answers))
                    }
                    reads @ Waiter::Reads(..) => (index, reads),
                });
                self.rounds.confirmed.extend(waiters);
                moved = true;
            }
        }
        if self.rounds.under_way.is_none() && !self.rounds.waiting.is_empty() {
            let waiters = std::mem::take(&mut self.rounds.waiting);
            self.rounds.under_way = Some((self.rounds.newest + 1, waiters));
            self.ask_round();
            moved = true;
        }
        let published = self.checkpoints.newest().0;
        let confirmed = std::mem::take(&mut self.rounds.confirmed);
        for (index, waiter) in confirmed {
            match waiter {
                waiter if index > published => self.rounds.confirmed.push_back((index, waiter)),
                Waiter::Reads(core, number) => {
                    ctx.send_core(core, ToCore::Confirmed(number), out);
                    moved = true;
                }
                Waiter::Answers(_, answers) => self.settle(ctx, answers, out),
            }
        }
        moved
    }

    /// Asks for the round under way, once more with each tick.
    pub(super) fn ask_round(&mut self) {
        if self.rounds.under_way.is_some() {
            self.rounds.newest += 1;
            self.orderer.read_index(self.rounds.newest, &mut self.group);
        }
    }
}
