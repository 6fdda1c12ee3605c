//! A lost member: it may have forgotten what it voted for or acknowledged. Its disk was replaced,
//! its log is damaged or an old copy, or it is new. It is silent in raft until the others can do
//! without what it forgot.
//!
//! ```text
//! lost member                        leader
//!   |--- Admit ----------------------->|  forgets what it knew of that member's log, appends a
//!   |                                  |  barrier entry, waits until a quorum of the others has it
//!   |<------ Admitted(term, barrier) --|
//!   |  takes entries and acknowledges them
//!   |  votes once it holds the barrier entry
//! ```
//!
//! Whatever the member once acknowledged is on a quorum of the others by then, and no candidate
//! that it may have voted for can win any more. The data directory says that the member is lost
//! until it votes, so a restart does not shorten this.

use std::collections::BTreeMap;

use super::Replica;
use crate::base::canary::{Canary, is_planted};
use crate::base::{RaftIndex, Term};
use crate::node::PeerMessage;
use crate::node::{Boot, Greeting, Outbox};
use crate::orderer::{Message, MessageKind};

/// Whether this member takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdmissionState {
    /// It does.
    Member,
    /// It has neither entries nor votes, and has heard of no member that has entries.
    Fresh,
    /// It is lost and asks to be admitted.
    Asks,
    /// It is admitted, and votes once it holds this entry.
    CatchesUp(RaftIndex),
}

#[derive(Debug)]
pub(super) struct Admission {
    standing: AdmissionState,
    /// Whether the data directory says that this member is lost.
    is_marked: bool,
    /// Members that ask this one, each with the entry that a quorum of the others has to have.
    asking: BTreeMap<u64, RaftIndex>,
}

impl Admission {
    /// `is_forced`: the operator says that this member goes on alone with what it has.
    pub(super) fn new(boot: &Boot, is_forced: bool) -> Admission {
        let is_fresh = boot.recovered.last().index == RaftIndex(0) && !boot.is_used;
        let is_lost = boot.is_lost && !is_forced && !is_planted(Canary::LostMemberVotes);
        let standing = match (is_lost, is_fresh) {
            (true, _) => AdmissionState::Asks,
            (false, true) => AdmissionState::Fresh,
            (false, false) => AdmissionState::Member,
        };
        Admission { standing, is_marked: boot.is_lost, asking: BTreeMap::new() }
    }

    /// Whether this member neither votes nor asks for votes.
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.standing, AdmissionState::Asks | AdmissionState::CatchesUp(_))
    }

    /// Whether this member hears and says nothing of raft's.
    pub(super) fn is_silent(&self) -> bool {
        self.standing == AdmissionState::Asks
    }

    /// Whether raft may see a message.
    pub(super) fn lets_in(&self, message: &Message) -> bool {
        match message.kind {
            MessageKind::Vote | MessageKind::PreVote | MessageKind::TimeoutNow => !self.is_lost(),
            _ => !self.is_silent(),
        }
    }

    /// This member turns out to be lost.
    pub(super) fn lose(&mut self) {
        if !is_planted(Canary::LostMemberVotes) {
            self.standing = AdmissionState::Asks;
        }
    }

    /// The member is gone, and with it what it asked.
    pub(super) fn disconnected(&mut self, member: u64) {
        self.asking.remove(&member);
    }

    /// The term of this member has ended.
    pub(super) fn abandon(&mut self) {
        self.asking.clear();
    }
}

impl Replica {
    /// A member says who it is, before anything else that it says in its present life.
    pub(in crate::node) fn greeted(&mut self, greeting: Greeting, out: &mut Outbox) {
        let is_fresh = self.admission.standing == AdmissionState::Fresh;
        if is_fresh && (self.orderer.has_voted() || self.last_index() > RaftIndex(0)) {
            self.admission.standing = AdmissionState::Member;
        } else if is_fresh && greeting.has_entries {
            self.admission.lose();
        }
        if self.callers.greeted(greeting.member, greeting.life) {
            self.admission.disconnected(greeting.member);
            out.peers.retain(|(to, message)| *to != greeting.member || !message.is_for_one_life());
        }
        let described = (greeting.name, greeting.client_urls);
        self.state.introduced.insert(greeting.member, described);
        self.look_at_members();
    }

    /// The leader notes what members say of themselves, and lets those vote that have caught up.
    fn look_at_members(&mut self) {
        if let Some(leadership) = &mut self.leadership {
            leadership.look_at_members();
        }
    }

    /// The leader notes which members without a vote have caught up.
    pub(super) fn look_at_learners(&mut self) {
        let is_in_sync = |id: &u64| self.state.reaches(*id) && self.orderer.is_in_sync(*id);
        let in_sync = self.state.members.learners().filter(is_in_sync).collect();
        if self.state.in_sync != in_sync {
            self.state.in_sync = in_sync;
            self.look_at_members();
        }
    }

    /// Asks all members, of which the leader answers.
    pub(super) fn ask_admission(&self, out: &mut Outbox) {
        out.peers.extend(self.state.connected.keys().map(|member| (*member, PeerMessage::Admit)));
    }

    /// A member asks. Its request repeats until it is answered.
    pub(super) fn asked_admission(&mut self, member: u64) {
        let Some(leadership) = &mut self.leadership else { return };
        if self.admission.asking.contains_key(&member) {
            return;
        }
        self.orderer.forget(member);
        self.state.in_sync.remove(&member);
        leadership.proposals.want_barrier();
        let barrier = match is_planted(Canary::AdmittedWithoutBarrier) {
            true => RaftIndex(0),
            false => self.orderer.indexes().0.next(),
        };
        self.admission.asking.insert(member, barrier);
    }

    /// Admits members that the group no longer depends on, and notes whether this one is lost.
    pub(super) fn advance_admission(&mut self, out: &mut Outbox) {
        let admission = &mut self.admission;
        if let AdmissionState::CatchesUp(barrier) = admission.standing
            && barrier <= self.orderer.handed_out()
        {
            admission.standing = AdmissionState::Member;
        }
        if admission.is_marked != admission.is_lost() {
            admission.is_marked = admission.is_lost();
            out.is_lost = Some(admission.is_marked);
        }
        let Some(term) = self.leading.filter(|_| !admission.asking.is_empty()) else { return };
        let committed = self.orderer.indexes().1;
        let ready = admission.asking.extract_if(.., |_, barrier| *barrier <= committed);
        out.peers.extend(ready.map(|(to, barrier)| (to, PeerMessage::Admitted(term, barrier))));
    }

    /// The leader of a term admits this member.
    pub(super) fn admitted(&mut self, leader: u64, term: Term, barrier: RaftIndex) {
        if self.admission.is_silent() {
            self.admission.standing = AdmissionState::CatchesUp(barrier);
            self.orderer.join(term, leader, &mut self.group);
        }
    }
}
