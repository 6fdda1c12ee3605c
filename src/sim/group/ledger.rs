//! What is known of a group, and the checks that hold at every moment.
//!
//! - A term has one leader, and a vote that was sent is on its member's disk.
//! - All members commit the same entries, and no disk calls another one committed.
//! - An answered write is on the disks of a quorum. No write is executed twice, or after a refusal.
//! - No lease ends before its time.
//! - A member serves only after it has caught up, and never with the history of another cluster.
//! - No start deletes an acknowledged entry that its member had (`starts.rs`).
//! - A clone never leads, and its disk counts for no quorum.
//!
//! After a rollback most of this cannot hold, and `forks.rs` checks the group instead.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Group, GroupEvent, US};
use crate::base::batch::Batch;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::log::HardState;
use crate::base::members::Members;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, Term, Tick};
use crate::node::PeerMessage;
use crate::orderer::{Message, MessageKind};

#[derive(Debug, Default)]
pub(super) struct Ledger {
    leaders: BTreeMap<Term, usize>,
    /// The newest vote that each member has sent.
    pub(super) votes: BTreeMap<usize, HardState>,
    /// Term and checksum of each committed batch, by the entry that completed it.
    log: BTreeMap<RaftIndex, (Term, u32)>,
    /// Revision and entry of each committed value. Clients write each value once.
    pub(super) committed: BTreeMap<Bytes, (Revision, RaftIndex)>,
    /// The entries of answered writes.
    pub(super) answered: BTreeSet<RaftIndex>,
    /// The revisions of each key.
    pub(super) versions: BTreeMap<Bytes, BTreeSet<Revision>>,
    /// Values that must not be committed.
    pub(super) refused: BTreeSet<Bytes>,
    /// The newest revision that any client has seen.
    pub(super) seen: Revision,
    /// Until when each lease was promised, and when it ended.
    leases: BTreeMap<LeaseId, (Tick, Option<Tick>)>,
    /// Members with the NOSPACE alarm.
    pub(super) alarms: BTreeSet<MemberId>,
    pub(super) members: Members,
    /// The number of voters after each change.
    voters: BTreeMap<RaftIndex, usize>,
}

impl Ledger {
    pub(super) fn new(members: Members) -> Ledger {
        let voters = BTreeMap::from([(RaftIndex(0), members.len())]);
        Ledger { members, voters, ..Ledger::default() }
    }

    /// The last committed entry.
    pub(super) fn newest(&self) -> RaftIndex {
        self.log.last_key_value().map_or(RaftIndex(0), |(index, _)| *index)
    }

    /// The entries of answered writes with their terms, the newest first.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = (RaftIndex, Term)> {
        self.answered.iter().rev().map(|index| (*index, self.log[index].0))
    }

    /// A lease is promised until a time, or has ended at one.
    pub(super) fn lease(&mut self, id: LeaseId, promised: Tick, ended: Option<Tick>) {
        let known = self.leases.entry(id).or_default();
        *known = (known.0.max(promised), known.1.or(ended));
        assert!(known.1.is_none_or(|ended| ended >= known.0), "lease {id} ends early: {known:?}");
    }
}

impl Group {
    /// Looks at a member after a step.
    pub(super) fn see_member(&mut self, at: usize) {
        let member = &self.members[at];
        if member.dir.is_foreign {
            let is_joined = member.log().is_some_and(|log| log.follows())
                || member.leading().is_some() && member.told.len() > 1;
            return assert!(!is_joined, "member {at} of another history takes part");
        }
        while let Some(batch) = self.members[at].observe() {
            if !batch.freezes {
                self.extend_history(at, &batch);
                if !self.has_forked() {
                    self.see_batch(at, &batch);
                }
            }
        }
        let Some(term) = self.members[at].leading() else { return };
        assert!(self.members[at].original.is_none(), "a clone leads");
        if self.see_leader(at, term) {
            return;
        }
        if let Some(leader) = self.ledger.leaders.insert(term, at) {
            return assert_eq!(leader, at, "term {term:?} has two leaders");
        }
        self.report.terms += 1;
        self.note(|| format!("member {at} leads term {}", term.0));
        if self.has_faults && self.prng.percent(15) {
            // Its first entry stays on its own disk.
            self.isolate_for(at, 4_000);
        }
    }

    fn see_batch(&mut self, at: usize, batch: &Batch) {
        let sums = batch.effects.iter().map(|placed| placed.effect.log().1);
        let (index, own) =
            (batch.index, (batch.term, sums.fold(0, |all: u32, one| all.rotate_left(7) ^ one)));
        if let Some(known) = self.ledger.log.insert(index, own) {
            return assert_eq!(known, own, "member {at} committed another entry at {index}");
        }
        self.note(|| format!("member {at} committed {index} of term {}", own.0.0));
        batch.effects.iter().for_each(|placed| self.see_effect(index, &placed.effect));
    }

    fn see_effect(&mut self, index: RaftIndex, effect: &Effect) {
        let ledger = &mut self.ledger;
        match effect {
            Effect::Record(record) if !record.value().is_empty() => {
                let (key, value) = (record.key().to_vec(), Bytes::copy_from_slice(record.value()));
                ledger.versions.entry(key.into()).or_default().insert(record.revision);
                assert!(!ledger.refused.contains(&value), "a value was refused and is committed");
                let (first, _) = ledger.committed.entry(value).or_insert((record.revision, index));
                assert_eq!(*first, record.revision, "a write was executed twice");
            }
            Effect::Revoke { id } => {
                ledger.lease(*id, Tick(0), Some(self.clock.now()));
                self.report.expired += 1;
            }
            Effect::Alarm { member, kind, raised } => {
                assert_eq!(*kind, AlarmKind::NoSpace, "members that agree raise an alarm");
                ledger.alarms.retain(|other| other != member);
                ledger.alarms.extend(raised.map(|_| *member));
            }
            Effect::Member(change) => {
                ledger.members.apply(change);
                ledger.voters.insert(index, ledger.members.voters().count());
                self.note(|| format!("{change:?}"));
                if change.member.is_some() && self.place_of(change.id).is_none() {
                    self.add_member(change.id);
                }
            }
            _ => {}
        }
    }

    /// Looks at a message that a member sends.
    pub(super) fn see_departure(&mut self, at: usize, message: &PeerMessage) {
        let PeerMessage::Raft(message) = message else { return };
        if self.members[at].dir.is_foreign {
            return;
        }
        if matches!(
            message.kind,
            MessageKind::PreVote | MessageKind::PreVoteResponse | MessageKind::Vote
        ) {
            let Message { kind, to, term, reject, .. } = message;
            self.note(|| format!("member {at} to ID {to:x}: {kind:?} {term:?}, rejects: {reject}"));
        }
        let vote = match message.kind {
            MessageKind::Vote => message.from,
            MessageKind::VoteResponse if !message.reject => message.to,
            MessageKind::AppendResponse => {
                return self.report.rejected += usize::from(message.reject);
            }
            _ => return,
        };
        self.ledger
            .votes
            .insert(at, HardState { term: message.term, vote: vote.0, commit: RaftIndex(0) });
        self.crash_soon(at, 3);
    }

    /// Looks at a message that a member receives.
    pub(super) fn see_arrival(&mut self, at: usize, message: &PeerMessage) {
        if let (PeerMessage::Raft(message), Some(log)) = (message, self.members[at].log())
            && let Some(entry) = message.entries.first()
            && log.stored_term(message.index) == Some(message.log_term)
            && log.stored_term(entry.index).is_some_and(|term| term != entry.term)
        {
            self.report.replaced += 1;
            // Its disk still has what is replaced, and perhaps a part of what takes the place.
            self.crash_soon(at, 60);
        }
    }

    fn crash_soon(&mut self, at: usize, percent: u64) {
        if self.prng.percent(percent) {
            self.clock.after_ns(
                US + self.prng.below(300 * US),
                GroupEvent::Crash(at, self.members[at].life),
            );
        }
    }

    /// Looks at the disk of a member that has crashed.
    pub(super) fn see_disk(&self, at: usize) {
        let member = &self.members[at];
        let has_one_history = !member.dir.is_foreign && !self.has_forked();
        let Some(boot) = member.stored.as_ref().filter(|_| has_one_history) else { return };
        let log = &boot.recovered;
        let is_kept = self.ledger.votes.get(&at).is_none_or(|vote| log.hard_state.covers(vote));
        assert!(is_kept, "member {at} has forgotten its vote");
        // The last entry of an operation has the term of all its entries, unless it voids them.
        for point in log.points().filter(|point| point.index <= log.hard_state.commit) {
            let Some((index, (term, _))) = self.ledger.log.range(point.index..).next() else {
                break;
            };
            let is_right = *term == point.term || *index > point.index && *term > point.term;
            assert!(is_right, "member {at} takes a replaced entry for committed");
        }
    }

    /// An entry was answered.
    pub(super) fn expect_on_quorum(&self, index: RaftIndex) {
        let (term, _) = self.ledger.log[&index];
        // A wiped disk may have had it, and the newest change of members may not have counted.
        let stores =
            |at: &usize| self.counts_for(*at, index) && self.members[*at].stores(index, term);
        let stored = (0..self.members.len()).filter(stores).count();
        let voters = self.ledger.voters.range(..index).rev().take(2).map(|(_, count)| *count).min();
        let is_enough = voters.is_some_and(|voters| stored + self.report.wiped > voters / 2);
        assert!(is_enough, "entry {index} was answered and is on {stored} disks");
    }
}
