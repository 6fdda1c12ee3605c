//! Rounds: each proves that the leader still led after the round began, so that what is read then
//! is no older than any answer given before. A lone member needs none.
//!
//! One round is under way at a time, for all that waited when it began. Raft may drop a question
//! without a word, so the member repeats it with each tick, each time with another context: an
//! answer that was under way before a pause of this process must not end a later round.
//!
//! A leader has committed all that any member knew to be committed when it asked. A lower answer
//! proves that the two logs have forked, and no read may rest on it.

use std::collections::VecDeque;

use super::log::MemberLog;
use crate::base::canary::{Canary, is_planted};
use crate::base::shared::RingIndex;
use crate::base::{CoreId, RaftIndex, Term};
use crate::node::mail::ToCore;
use crate::node::{Outbox, StepContext};
use crate::orderer::{Fork, Prepared};

/// What waits for a round.
#[derive(Debug)]
enum Waiter {
    /// Reads of a core, by its own number.
    Reads(CoreId, u64),
    /// Answers that change nothing, and the last entry that they rest on.
    Answers(RaftIndex, Vec<Prepared>),
    /// The start of this member, which lets no client in before it has caught up.
    Start,
}

/// The round that is under way.
#[derive(Debug)]
struct Round {
    /// Its first context.
    first: u64,
    /// What this member knew to be committed when the round began.
    committed: RaftIndex,
    waiters: Vec<Waiter>,
}

/// How far a starting member has caught up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CatchUpStage {
    #[default]
    Leaderless,
    Asked,
    /// The ring has all that the leader had committed, up to here.
    Published(RingIndex),
    Applied,
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// For the next round.
    waiting: Vec<Waiter>,
    under_way: Option<Round>,
    newest: u64,
    /// What waits until as much is committed here as the leader had committed.
    confirmed: VecDeque<(RaftIndex, Waiter)>,
    start: CatchUpStage,
    /// The term of the newest published entry.
    term: Term,
}

impl Rounds {
    /// Whether answers wait for a round.
    pub(super) fn has_answers(&self) -> bool {
        let under_way = self.under_way.iter().flat_map(|round| &round.waiters);
        let confirmed = self.confirmed.iter().map(|(_, waiter)| waiter);
        let mut all = self.waiting.iter().chain(under_way).chain(confirmed);
        all.any(|waiter| matches!(waiter, Waiter::Answers(..)))
    }

    /// Whether this member has applied all that was committed when it started.
    pub(super) fn has_caught_up(&self) -> bool {
        self.start == CatchUpStage::Applied
    }

    /// This member has opened a term, so it has caught up.
    pub(super) fn skip_start(&mut self) {
        self.start = CatchUpStage::Applied;
    }

    /// A core has reads that wait for a round. `leads`: a term of this member is open.
    pub(super) fn wait(&mut self, core: CoreId, number: u64, leads: bool) {
        if is_planted(Canary::LeaderReadsWithoutRound) && leads {
            return self.confirmed.push_back((RaftIndex(0), Waiter::Reads(core, number)));
        }
        self.waiting.push(Waiter::Reads(core, number));
    }

    /// Holds answers that change nothing until a round that begins after their evaluation ends.
    fn take_answers(&mut self, log: &mut MemberLog) {
        let answers = log.unconfirmed.drain(..);
        self.waiting.extend(answers.map(|(last, answers)| Waiter::Answers(last, answers)));
    }

    /// The term has ended: answers of its evaluations depend on a state that others may have left.
    pub(super) fn abandon(&mut self, log: &mut MemberLog) {
        self.take_answers(log);
        let mut stays = |waiter: &mut Waiter| {
            let Waiter::Answers(_, answers) = waiter else { return true };
            log.group.refuse(answers.drain(..));
            false
        };
        self.waiting.retain_mut(&mut stays);
        if let Some(round) = &mut self.under_way {
            round.waiters.retain_mut(&mut stays);
        }
        self.confirmed.retain_mut(|(_, waiter)| stays(waiter));
    }

    /// Begins a round, ends those that raft has confirmed, and resumes what waited for them.
    /// `follows`: this member has a store and a leader.
    pub(super) fn poll(
        &mut self,
        ctx: &mut StepContext,
        log: &mut MemberLog,
        follows: bool,
        out: &mut Outbox,
    ) -> bool {
        self.take_answers(log);
        if follows && self.start == CatchUpStage::Leaderless {
            self.start = CatchUpStage::Asked;
            self.waiting.push(Waiter::Start);
        }
        let mut moved = false;
        for (context, index) in std::mem::take(&mut log.group.confirmed) {
            let is_it =
                |round: &Round| context >= round.first || is_planted(Canary::OldAnswerEndsRound);
            let Some(round) = self.under_way.as_ref().filter(|round| is_it(round)) else {
                continue;
            };
            if index < round.committed && context >= round.first {
                let why = "the leader has committed less than this member";
                let fork = |member| Fork { member, index: round.committed, why, is_misfit: false };
                log.group.fork = log.group.fork.or(log.orderer.leader().map(fork));
            } else if let Some(Round { waiters, .. }) = self.under_way.take() {
                self.confirmed.extend(waiters.into_iter().map(|waiter| match waiter {
                    Waiter::Answers(last, _) => (index.max(last), waiter),
                    Waiter::Reads(..) | Waiter::Start => (index, waiter),
                }));
                moved = true;
            }
        }
        if self.under_way.is_none() && !self.waiting.is_empty() {
            let waiters = std::mem::take(&mut self.waiting);
            self.under_way =
                Some(Round { first: self.newest + 1, committed: log.committed(), waiters });
            self.ask(log);
            moved = true;
        }
        let (published, term) = log.checkpoints.newest();
        if std::mem::replace(&mut self.term, term) != term {
            // A leader drops all questions until an entry of its term is committed.
            self.ask(log);
        }
        for (index, waiter) in std::mem::take(&mut self.confirmed) {
            match waiter {
                waiter if index > published => self.confirmed.push_back((index, waiter)),
                Waiter::Reads(core, number) => {
                    ctx.send_core(core, ToCore::Confirmed(number), out);
                    moved = true;
                }
                Waiter::Answers(_, answers) => {
                    assert!(log.orderer.leading().is_some(), "a deposed leader gives its answers");
                    log.settle(ctx, answers, out);
                }
                Waiter::Start if self.has_caught_up() => {}
                Waiter::Start => {
                    self.start = CatchUpStage::Published(ctx.shared.ring.committed().position)
                }
            }
        }
        if let CatchUpStage::Published(at) = self.start
            && at <= ctx.shared.ring.visible().position
        {
            self.start = CatchUpStage::Applied;
        }
        moved
    }

    /// Asks for the round under way, once more with each tick.
    pub(super) fn ask(&mut self, log: &mut MemberLog) {
        if self.under_way.is_some() {
            self.newest += 1;
            log.orderer.read_index(self.newest, &mut log.group);
        }
    }
}
