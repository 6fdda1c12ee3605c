//! Decides when a member that has imported etcd's files may fence etcd.
//!
//! A member could cross at any time. It waits for the others only to keep the way back open, and to
//! compare its state with theirs. Members whose states differ never decide to fence.

use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Term, Tick};
use crate::config::TakeOver;
use crate::wire::peer::{Digests, Hello};

/// Time until a member says whom it waits for, and between two such lines.
const WAITING_MS: (u64, u64) = (1_000, 10_000);
/// Digests of the newest entries that a member keeps. They have to fit a hello.
const DIGESTS_MAX: usize = 3_000;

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

/// The newest entry that two members both have, if their states after it differ.
#[must_use]
pub fn divergence(own: &Digests, theirs: &Digests) -> Option<RaftIndex> {
    let at = |digests: &Digests, index: u64| {
        let back = usize::try_from(digests.last.checked_sub(index)?).ok()?;
        digests.terms.iter().copied().zip(digests.sums.iter().copied()).nth_back(back)
    };
    let indexes = (0..=own.last.min(theirs.last)).rev();
    let mut pairs = indexes.map_while(|index| Some((index, at(own, index)?, at(theirs, index)?)));
    let (index, own, theirs) = pairs.find(|(_, own, theirs)| own.0 == theirs.0)?;
    (own != theirs).then_some(RaftIndex(index))
}

/// What a member finds at the peer URL of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerStage {
    /// An etcd.
    Etcd,
    /// Nothing that has imported, and why.
    Absent(String),
    /// It has imported, and waits.
    Ready,
    /// It has fenced its etcd.
    Fenced,
    /// It has imported, and its state after this entry is not ours.
    Diverged(RaftIndex),
}

impl PeerStage {
    /// Reads the answer of `member` to our hello.
    #[must_use]
    pub fn of_answer(own: &Hello, member: MemberId, answer: &Hello) -> PeerStage {
        let absent = |why: &str| PeerStage::Absent(why.to_owned());
        match &answer.digests {
            _ if (answer.cluster, answer.from) != (own.cluster, member.0) => {
                absent("another member answers")
            }
            None if answer.takes_over => absent("it imports"),
            None => absent("it runs Ringbolt, but not on the data of etcd"),
            Some(theirs) => match own.digests.as_ref().and_then(|own| divergence(own, theirs)) {
                None if answer.takes_over => PeerStage::Ready,
                None => PeerStage::Fenced,
                Some(index) => PeerStage::Diverged(index),
            },
        }
    }
}

/// What a member does after it has asked all other voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrossingOutput {
    /// Log that it waits for these.
    Report(String),
    /// Ask them again.
    AskAgain,
    /// Fence etcd.
    Fence,
    /// Leave etcd's files as they are.
    GiveUp(String),
}

/// A member that waits for the others.
#[derive(Debug)]
pub struct Crossing {
    members: Members,
    wanted: TakeOver,
    deadline: Option<Tick>,
    report_at: Tick,
}

impl Crossing {
    /// With a deadline it gives up then. Without one it waits for ever, and says for whom.
    #[must_use]
    pub fn new(now: Tick, members: Members, wanted: TakeOver, deadline: Option<Tick>) -> Crossing {
        Crossing { members, wanted, deadline, report_at: now.plus_ms(WAITING_MS.0) }
    }

    /// Takes the answers of all other voters.
    pub fn step(
        &mut self,
        now: Tick,
        others: &[(MemberId, PeerStage)],
        out: &mut Vec<CrossingOutput>,
    ) {
        assert!(others.len() + 1 >= self.members.voters().count(), "all voters are asked");
        for (member, stage) in others {
            if let PeerStage::Diverged(index) = stage {
                return out.push(CrossingOutput::GiveUp(format!(
                    "this member and member {member:x} have different data after entry {index}: \
                     find the damaged one with `etcdctl endpoint hashkv`, and replace it"
                )));
            }
        }
        if may_fence(&self.members, others, self.wanted) {
            return out.push(CrossingOutput::Fence);
        }
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            let why = format!("waited in vain for {}", self.missing(others));
            return out.push(CrossingOutput::GiveUp(why));
        }
        if self.deadline.is_none() && now >= self.report_at {
            self.report_at = now.plus_ms(WAITING_MS.1);
            out.push(CrossingOutput::Report(self.missing(others)));
        }
        out.push(CrossingOutput::AskAgain);
    }

    fn missing(&self, others: &[(MemberId, PeerStage)]) -> String {
        let missing = others.iter().filter_map(|(id, stage)| {
            let why = match stage {
                PeerStage::Etcd => "it runs etcd",
                PeerStage::Absent(why) => why,
                PeerStage::Ready | PeerStage::Fenced | PeerStage::Diverged(_) => return None,
            };
            Some(format!("{} ({id:x}): {why}", self.members.get(*id)?.name))
        });
        missing.collect::<Vec<_>>().join("; ")
    }
}

fn may_fence(members: &Members, others: &[(MemberId, PeerStage)], wanted: TakeOver) -> bool {
    let count = |stage: PeerStage| others.iter().filter(|(_, it)| *it == stage).count();
    let missing = others.len() - count(PeerStage::Ready);
    let has_quorum = members.voters().count() - missing >= members.quorum();
    let goes_ahead = wanted == TakeOver::Majority && has_quorum && count(PeerStage::Etcd) == 0;
    missing == 0 || count(PeerStage::Fenced) > 0 || goes_ahead
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::members::Member;

    fn digests(first: u64, entries: &[(u64, u64)]) -> Digests {
        let mut digests = Digests::default();
        for (index, (term, digest)) in (first..).zip(entries) {
            add_digest(&mut digests, (RaftIndex(index), Term(*term)), *digest);
        }
        digests
    }

    #[test]
    fn members_compare_at_the_newest_entry_that_both_have() {
        let own = digests(5, &[(1, 50), (1, 60), (2, 70)]);
        let found = |first, entries: &[_]| divergence(&own, &digests(first, entries));
        assert_eq!(found(6, &[(1, 60), (1, 71), (1, 81)]), None, "a new leader has replaced 7");
        assert_eq!(found(6, &[(1, 61), (1, 71)]), Some(RaftIndex(6)));
        assert_eq!(found(7, &[(2, 71), (2, 81)]), Some(RaftIndex(7)));
        assert_eq!([found(2, &[(1, 20)]), found(8, &[(2, 80)]), found(0, &[])], [None; 3]);
        assert_eq!(digests(1, &[(1, 1); DIGESTS_MAX + 9]).sums.len(), DIGESTS_MAX);
    }

    #[test]
    fn a_majority_goes_ahead_only_if_asked_and_if_no_etcd_answers() {
        use PeerStage::{Etcd, Fenced, Ready};
        let members = Members::founding([1, 2, 3].map(|id| (MemberId(id), Member::default())));
        let absent = || PeerStage::Absent(String::new());
        for (second, third, expected) in [
            (Ready, Ready, [true, true]),
            (Ready, absent(), [false, true]),
            (Ready, Etcd, [false, false]),
            (absent(), absent(), [false, false]),
            (Fenced, Etcd, [true, true]),
        ] {
            let others = [(MemberId(2), second), (MemberId(3), third)];
            let found =
                [TakeOver::All, TakeOver::Majority].map(|it| may_fence(&members, &others, it));
            assert_eq!(found, expected, "{others:?}");
        }
    }
}
