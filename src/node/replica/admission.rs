//! A lost member: it may have forgotten what it voted for or acknowledged. Its disk was replaced,
//! or its log is damaged or an old copy. It is silent in raft until the others can do without what
//! it forgot. A new member looks the same, and passes here once.
//!
//! ```text
//! lost member                        leader
//!   |--- Admit ----------------------->|  forgets what it knew of that member's log, appends a
//!   |                                  |  barrier entry, waits until a quorum of the others has it
//!   |<------ Admitted(term, barrier) --|
//!   |  notes that in its data directory
//!   |  takes entries, and votes for candidates that hold the barrier entry
//! ```
//!
//! Whatever the member once acknowledged precedes the barrier entry, and no candidate that it may
//! have voted for can win any more. So it votes as if it held that entry, also while it copies a
//! store. It asks for votes itself only when it does hold the entry.

use std::collections::BTreeMap;

use super::log::MemberLog;
use crate::base::canary::{Canary, is_planted};
use crate::base::{MemberId, RaftIndex, Term};
use crate::config::Membership;
use crate::node::{Boot, Greeting, Loss, Mark, Outbox, PeerMessage, StoreState};
use crate::orderer::{Message, MessageKind};

#[derive(Debug)]
pub(super) struct Admission {
    loss: Loss,
    /// The start found no entry.
    is_empty: bool,
    /// It has neither entries nor votes, and has heard of no member that has entries.
    is_fresh: bool,
    /// The operator says that it has never run.
    is_first_start: bool,
    /// Each start finds the loss by itself. A mark would outlive a cause that goes away.
    is_evident: bool,
    /// Its admission completes the repair of a damaged log.
    is_repair: bool,
    /// It started as a lost member and is not admitted yet, so raft has had no input.
    is_unadmitted_since_start: bool,
    /// What the data directory says, and what it will say when all marks are written.
    saved: Loss,
    saving: Loss,
    /// Members that ask this one, each with the entry that a quorum of the others has to have.
    asking: BTreeMap<MemberId, RaftIndex>,
}

impl Admission {
    pub(super) fn new(boot: &Boot, rules: Membership) -> Admission {
        let saved = boot.marks.loss;
        let is_empty = boot.recovered.last().index == RaftIndex(0) && !boot.is_used;
        let is_damaged = boot.log_damage.is_some();
        let is_first_start = rules.is_first_start && is_empty && !is_damaged;
        let has_joined = boot.marks.lacks_store && boot.recovered.hard_state.term == Term(0);
        let loss = match saved {
            _ if rules.is_forced || is_planted(Canary::LostMemberVotes) => Loss::None,
            Loss::Unadmitted | Loss::None if is_first_start => Loss::None,
            Loss::None if is_damaged || has_joined => Loss::Unadmitted,
            saved => saved,
        };
        Admission {
            loss,
            is_empty: is_empty && !is_damaged,
            is_fresh: is_empty && loss == Loss::None,
            is_first_start,
            is_evident: loss == Loss::Unadmitted && saved == Loss::None,
            is_repair: is_damaged && loss == Loss::Unadmitted && boot.store == StoreState::Whole,
            is_unadmitted_since_start: loss == Loss::Unadmitted,
            saved,
            saving: saved,
            asking: BTreeMap::new(),
        }
    }

    /// Whether this member must not ask for votes.
    pub(super) fn is_lost(&self) -> bool {
        self.loss != Loss::None
    }

    /// Whether this member waits for a leader to admit it.
    pub(super) fn asks(&self) -> bool {
        self.loss == Loss::Unadmitted
    }

    /// Whether this member hears and says nothing of raft's.
    pub(super) fn is_silent(&self) -> bool {
        self.asks() || self.is_lost() && self.saved != self.loss
    }

    /// Whether this member has waited for its admission ever since it started.
    pub(super) fn is_unadmitted_since_start(&self) -> bool {
        self.is_unadmitted_since_start
    }

    /// What a silent member waits for, for the operator.
    pub(super) fn awaited(&self) -> &'static str {
        match self.is_empty {
            true => {
                "a quorum of the other members, since it may have had data before; if it has never \
                 run and that quorum will not return, start it once with --first-start; if it has \
                 run, `ringbolt ctl doctor` says which member needs --force-new-cluster"
            }
            false => "a quorum of the other members, since its own log is incomplete",
        }
    }

    /// Whether raft may see a message.
    pub(super) fn lets_in(&self, message: &Message) -> bool {
        match (message.kind, self.loss) {
            _ if self.is_silent() => false,
            (MessageKind::Vote | MessageKind::PreVote, Loss::Admitted(term, barrier)) => {
                let holds_barrier = (message.log_term, message.index) >= (term, barrier);
                holds_barrier && !is_planted(Canary::AdmittedMemberDoesNotVote)
                    || is_planted(Canary::AdmittedMemberVotesForAny)
            }
            (MessageKind::TimeoutNow, _) => !self.is_lost(),
            _ => true,
        }
    }

    /// Limits what a message promises. A silent member may have forgotten a later term, so it
    /// confirms no read. An acknowledgement ends at a barrier entry that the data directory names:
    /// a start with that mark votes for every candidate that holds it, even with a damaged log.
    pub(super) fn limit(&self, message: &mut Message) {
        if message.kind == MessageKind::ReadIndex && self.is_silent() {
            message.log_term = Term(0);
        }
        if let Loss::Admitted(_, barrier) = self.saved
            && message.kind == MessageKind::AppendResponse
            && !message.reject
        {
            message.index = message.index.min(barrier);
        }
    }

    /// Another member greets this one. `has_promised`: this member has voted or has entries.
    pub(super) fn greeted(&mut self, greeting: &Greeting, has_promised: bool) {
        self.is_fresh &= !has_promised;
        let is_late = greeting.has_entries && (!self.is_first_start || greeting.knows_receiver);
        if self.is_fresh && is_late {
            self.lose();
        }
    }

    /// This member turns out to be lost.
    pub(super) fn lose(&mut self) {
        if !is_planted(Canary::LostMemberVotes) {
            (self.loss, self.is_fresh, self.is_evident) = (Loss::Unadmitted, false, false);
        }
    }

    /// The leader of a term admits this member. False if it has not asked.
    pub(super) fn admitted(&mut self, term: Term, barrier: RaftIndex, out: &mut Outbox) -> bool {
        if !self.asks() {
            return false;
        }
        (self.loss, self.is_evident) = (Loss::Admitted(term, barrier), false);
        self.is_unadmitted_since_start = false;
        out.marks.extend(std::mem::take(&mut self.is_repair).then_some(Mark::Repair));
        true
    }

    /// Ends the loss once the barrier entry is durable here, and keeps the mark up to date.
    pub(super) fn poll(&mut self, log: &MemberLog, out: &mut Outbox) {
        if matches!(self.loss, Loss::Admitted(term, barrier) if log.stores(barrier, term)) {
            self.loss = Loss::None;
        }
        assert!(!self.is_evident || self.asks(), "an admission would not be saved");
        if self.saving != self.loss && !self.is_evident {
            self.saving = self.loss;
            out.marks.push(Mark::Loss(self.loss));
        }
    }

    /// A mark is durable.
    pub(super) fn marked(&mut self, loss: Loss) {
        self.saved = loss;
    }

    // --- the leader's side ----------------------------------------------------------------

    /// A member asks, while the log ends at `last`. True if it needs a new barrier entry: a member
    /// repeats its request until it is answered.
    pub(super) fn asked(&mut self, member: MemberId, last: RaftIndex) -> bool {
        let is_planted = is_planted(Canary::AdmittedWithoutBarrier);
        let is_new = !self.asking.contains_key(&member);
        self.asking.entry(member).or_insert(if is_planted { RaftIndex(0) } else { last.next() });
        is_new
    }

    /// Whether any member waits for this one to admit it.
    pub(super) fn has_requests(&self) -> bool {
        !self.asking.is_empty()
    }

    /// Admits members that the cluster no longer depends on.
    pub(super) fn admit(&mut self, term: Term, committed: RaftIndex, out: &mut Outbox) {
        let ready = self.asking.extract_if(.., |_, barrier| *barrier <= committed);
        out.peers.extend(ready.map(|(to, barrier)| (to, PeerMessage::Admitted(term, barrier))));
    }

    /// The member is gone, and with it what it asked.
    pub(super) fn disconnected(&mut self, member: MemberId) {
        self.asking.remove(&member);
    }

    /// The term of this member has ended.
    pub(super) fn abandon(&mut self) {
        self.asking.clear();
    }
}
