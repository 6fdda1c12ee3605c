//! Decides whether the data that the members have imported may go on in one cluster.
//!
//! Raft compares only index and term, so it would not notice etcds that had diverged. Two members
//! compare their digests after the newest entry that both have. If there is none, the member that
//! is ahead looks into its history (`rewind`), and publishes what it finds. If that fails too, the
//! two are uncompared.
//!
//! Invariants:
//! - No member goes on while it knows of two voters that differ, or differs from a voter itself.
//! - Uncompared members never count as agreeing.
//! - Only data that a quorum of the voters agrees with can win an election.
//! - An uncompared member goes on only if it has to copy the store of such a member.
//!
//! Tests: agreement/tests.rs; tests/go/takeover_differing_test.go.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::crossing::PeerStage;
use super::rewind::Rewind;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Term};
use crate::wire::peer::finding::Outcome;
use crate::wire::peer::{CheckpointState, Digests, Finding};

/// Digests of the newest entries that a member keeps. They have to fit a hello.
const DIGESTS_MAX: usize = 3_000;
/// The newest findings that a member keeps, for the same reason.
const FINDINGS_MAX: usize = 64;
/// Where the operator reads on.
const GUIDE: &str = "see \"If the members have different data\" in docs/migrate.md";

/// Adds the digest after the next entry.
pub fn add_digest(digests: &mut Digests, (index, term): (RaftIndex, Term), digest: u64) {
    if digests.sums.len() == DIGESTS_MAX {
        digests.terms.remove(0);
        digests.sums.remove(0);
    }
    digests.last = index.0;
    digests.terms.push(term.0);
    digests.sums.push(digest);
}

/// The digest of a state. All releases have to compute the same one.
#[must_use]
pub fn digest_of(state: &CheckpointState) -> u64 {
    let auth_revision = if state.has_auth { state.auth_revision } else { 0 };
    let numbers = [state.revision.cast_unsigned(), auth_revision].map(u64::to_le_bytes);
    xxh3_64_with_seed(numbers.as_flattened(), state.keys.wrapping_add(state.rest))
}

/// An entry, and the digest of a member's state after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryDigest {
    /// The entry's index.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    /// The digest.
    pub digest: u64,
}

impl EntryDigest {
    fn at(digests: &Digests, index: u64) -> Option<EntryDigest> {
        let back = usize::try_from(digests.last.checked_sub(index)?).ok()?;
        let (term, digest) = digests.terms.iter().zip(&digests.sums).nth_back(back)?;
        Some(EntryDigest { index: RaftIndex(index), term: Term(*term), digest: *digest })
    }

    /// Where a member that is ahead compares: at the checkpoint, or else at the oldest digest.
    pub(super) fn anchor(digests: &Digests) -> Option<EntryDigest> {
        let Some(state) = &digests.checkpoint else {
            let older = digests.sums.len().checked_sub(1)?;
            return EntryDigest::at(digests, digests.last.checked_sub(older as u64)?);
        };
        let digest = digest_of(state);
        Some(EntryDigest { index: RaftIndex(state.index), term: Term(state.term), digest })
    }

    /// A committed entry that the member's page files hold. The oldest digest of release 0.2.0 is
    /// one, unless older digests were dropped.
    fn in_pages(digests: &Digests) -> Option<EntryDigest> {
        let is_known = digests.checkpoint.is_some() || digests.sums.len() < DIGESTS_MAX;
        EntryDigest::anchor(digests).filter(|_| is_known)
    }

    /// Whether a member's log ends before this entry, in the order that raft's elections use.
    fn is_missing_in(self, digests: &Digests) -> bool {
        digests.terms.last().is_some_and(|term| (*term, digests.last) < (self.term.0, self.index.0))
    }
}

/// What is known about the data of two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Likeness {
    /// It was equal at the newest point at which they could compare it.
    Equal,
    /// It differs after this entry.
    Different(RaftIndex),
    /// They have not compared it.
    Unknown,
}

/// Compares two members by their digests, and by what either has found in its history.
#[must_use]
pub fn likeness(one: &Digests, other: &Digests) -> Likeness {
    if let Some([ours, theirs]) = newest_common(one, other) {
        return if ours == theirs { Likeness::Equal } else { Likeness::Different(ours.index) };
    }
    let mut found = [finding(one, other), finding(other, one)].into_iter().flatten();
    found.find(|it| *it != Likeness::Unknown).unwrap_or(Likeness::Unknown)
}

/// The digests of two members after the newest entry that both have.
fn newest_common(one: &Digests, other: &Digests) -> Option<[EntryDigest; 2]> {
    let both = |index| Some([EntryDigest::at(one, index)?, EntryDigest::at(other, index)?]);
    let anchors = EntryDigest::anchor(one).zip(EntryDigest::anchor(other)).map(<[_; 2]>::from);
    let mut pairs = (0..=one.last.min(other.last)).rev().map_while(both).chain(anchors);
    pairs.find(|[ours, theirs]| (ours.index, ours.term) == (theirs.index, theirs.term))
}

/// What `ahead` has found in its history about `behind`. `None`: it has not looked.
fn finding(ahead: &Digests, behind: &Digests) -> Option<Likeness> {
    let EntryDigest { index, digest, .. } = EntryDigest::anchor(behind)?;
    let found = ahead.findings.iter().find(|it| (it.index, it.digest) == (index.0, digest))?;
    Some(match found.outcome() {
        Outcome::Equal => Likeness::Equal,
        Outcome::Different => Likeness::Different(index),
        Outcome::Unknown => Likeness::Unknown,
    })
}

/// The look into its history that `ahead` still has to take for `behind`.
fn open_rewind(ahead: &Digests, behind: &Digests) -> Option<Rewind> {
    let is_open = newest_common(ahead, behind).is_none() && finding(ahead, behind).is_none();
    Rewind::of(ahead, behind).filter(|_| is_open)
}

/// Whether a member's data, and that of the voters that it has heard, lets it go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataVerdict {
    /// It does.
    Agreed,
    /// All agree, but they are no quorum.
    TooFew,
    /// This member is still comparing its history with our data.
    Awaits(MemberId),
    /// Data that no quorum agrees with might win, or stay in use. The text has the remedy.
    Uncompared(String),
    /// Two members differ.
    Differs {
        /// Which ones, and the remedy.
        why: String,
        /// Whether it is useless to wait for further voters and their comparisons.
        is_final: bool,
    },
}

/// What one member knows about the data of all members.
#[derive(Debug)]
pub struct Agreement {
    members: Members,
    own: MemberId,
    /// The newest digests of each member, also of those that have left since.
    known: BTreeMap<MemberId, Digests>,
}

impl Agreement {
    /// Begins with the digests of this member, which may be a learner.
    #[must_use]
    pub fn new(members: Members, own: MemberId, digests: Digests) -> Agreement {
        Agreement { members, own, known: [(own, digests)].into() }
    }

    /// What this member tells the others.
    #[must_use]
    pub fn own(&self) -> &Digests {
        &self.known[&self.own]
    }

    /// What this member tells the others after it has fenced its etcd.
    #[must_use]
    pub fn into_own(self) -> Digests {
        Digests { is_confirmed: self.is_backed(self.own), ..self.own().clone() }
    }

    /// Takes the digests of another member.
    pub fn hear(&mut self, member: MemberId, digests: Digests) {
        if member != self.own && self.members.get(member).is_some() {
            self.known.insert(member, digests);
        }
    }

    /// Whether the digests of a member are known.
    #[must_use]
    pub fn knows(&self, member: MemberId) -> bool {
        self.known.contains_key(&member)
    }

    /// A member that this one has to compare with its history before the next verdict.
    #[must_use]
    pub fn next_rewind(&self) -> Option<(MemberId, Rewind)> {
        self.known.iter().find_map(|(id, theirs)| Some((*id, open_rewind(self.own(), theirs)?)))
    }

    /// Takes the result of the comparison that `next_rewind` has asked for.
    pub fn record(&mut self, member: MemberId, found: Likeness) {
        let anchor = EntryDigest::anchor(&self.known[&member]).expect("it was compared there");
        let outcome = match found {
            Likeness::Equal => Outcome::Equal,
            Likeness::Different(_) => Outcome::Different,
            Likeness::Unknown => Outcome::Unknown,
        };
        let findings = &mut self.known.get_mut(&self.own).expect("it is there").findings;
        if findings.len() == FINDINGS_MAX {
            findings.remove(0);
        }
        let index = anchor.index.0;
        findings.push(Finding { index, digest: anchor.digest, outcome: outcome.into() });
    }

    /// Whether two members that count are known to differ.
    #[must_use]
    pub fn has_difference(&self) -> bool {
        self.pairs().any(|(one, other)| self.differ(one, other))
    }

    /// `stages` says how far the other voters are now.
    #[must_use]
    pub fn verdict(&self, stages: &[(MemberId, PeerStage)]) -> DataVerdict {
        let is_waiting = |id| id == self.own || stages.contains(&(id, PeerStage::Ready));
        let mut comparing = self.pairs().filter(|(ahead, behind)| {
            let is_open = || open_rewind(&self.known[ahead], &self.known[behind]).is_some();
            is_waiting(*ahead) && is_waiting(*behind) && is_open()
        });
        if let Some(why) = self.contradiction_by_quorum() {
            return DataVerdict::Differs { why, is_final: true };
        }
        if let Some(why) = self.difference() {
            let knows_all = self.members.voters().all(|id| self.knows(id));
            return DataVerdict::Differs { why, is_final: knows_all && comparing.next().is_none() };
        }
        if let Some((ahead, _)) = comparing.find(|(_, behind)| *behind == self.own) {
            return DataVerdict::Awaits(ahead);
        }
        let leaders = self.possible_leaders();
        let mut uncompared = self.pairs().filter(|(one, other)| !self.agree(*one, *other));
        let harmful = uncompared.find(|(one, other)| {
            let stays = || !self.is_backed(*one) && !self.has_to_copy(*one, *other);
            leaders.is_empty() || leaders.contains(other) && stays()
        });
        match harmful {
            Some((one, other)) => DataVerdict::Uncompared(format!(
                "{} and {} cannot compare their data, because their etcds stopped too far apart: \
                 start the missing voters with --take-over, and {GUIDE}",
                self.name(one),
                self.name(other)
            )),
            None if leaders.is_empty() => DataVerdict::TooFew,
            None => DataVerdict::Agreed,
        }
    }

    fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.members.voters().filter(|id| self.knows(*id))
    }

    /// The known voters, and this member. Other learners have no say.
    fn counted(&self) -> impl Iterator<Item = MemberId> {
        self.voters().filter(|id| *id != self.own).chain([self.own])
    }

    /// Each two of them, in both orders.
    fn pairs(&self) -> impl Iterator<Item = (MemberId, MemberId)> {
        let with = |one| self.counted().filter(move |id| *id != one).map(move |id| (one, id));
        self.counted().flat_map(with)
    }

    fn likeness(&self, one: MemberId, other: MemberId) -> Likeness {
        likeness(&self.known[&one], &self.known[&other])
    }

    fn agree(&self, one: MemberId, other: MemberId) -> bool {
        one == other || self.likeness(one, other) == Likeness::Equal
    }

    fn differ(&self, one: MemberId, other: MemberId) -> bool {
        matches!(self.likeness(one, other), Likeness::Different(_))
    }

    /// Whether a quorum of the voters agrees with a member, or did so with one that agrees with it.
    fn is_backed(&self, member: MemberId) -> bool {
        let agreeing = || self.voters().filter(|id| self.agree(member, *id));
        agreeing().count() >= self.members.quorum()
            || agreeing().any(|id| self.known[&id].is_confirmed)
    }

    /// Whether `behind` lacks a committed entry that `ahead` has only in its page files. Then
    /// `behind` wins no election, and `ahead` can only send it a whole store.
    fn has_to_copy(&self, behind: MemberId, ahead: MemberId) -> bool {
        let entry = EntryDigest::in_pages(&self.known[&ahead]);
        entry.is_some_and(|entry| entry.is_missing_in(&self.known[&behind]))
    }

    /// The backed voters whose data may become that of the cluster.
    fn possible_leaders(&self) -> Vec<MemberId> {
        let backed: Vec<_> = self.voters().filter(|id| self.is_backed(*id)).collect();
        let may_lead = |id: &MemberId| !backed.iter().any(|ahead| self.has_to_copy(*id, *ahead));
        backed.iter().copied().filter(may_lead).collect()
    }

    /// Names a member that differs from each member of a quorum which agrees.
    fn contradiction_by_quorum(&self) -> Option<String> {
        let (odd, usual) = self.pairs().find(|(odd, usual)| {
            let sides_with_usual =
                |id: &MemberId| self.agree(*usual, *id) && self.differ(*odd, *id);
            let has_gone_on = self.known[usual].is_confirmed && self.differ(*odd, *usual);
            has_gone_on || self.voters().filter(sides_with_usual).count() >= self.members.quorum()
        })?;
        let remedy = match self.known[&usual].is_confirmed {
            true => "the others have taken over already",
            false => "the others can take over without it, with --take-over=majority",
        };
        Some(format!(
            "{} and the majority have different data: leave that member stopped, keep its \
             directory, and replace it with a new member; {remedy}; {GUIDE}",
            self.name(odd)
        ))
    }

    fn difference(&self) -> Option<String> {
        self.pairs().find_map(|(one, other)| {
            let Likeness::Different(index) = self.likeness(one, other) else { return None };
            Some(format!(
                "{} and {} have different data after entry {index}, and no majority shows which \
                 is right: do not start etcd again, and do not leave out a voter; start all voters \
                 with --take-over, and {GUIDE}",
                self.name(one),
                self.name(other)
            ))
        })
    }

    fn name(&self, id: MemberId) -> String {
        format!("{} ({id:x})", self.members.get(id).map_or("", |member| &member.name))
    }
}
