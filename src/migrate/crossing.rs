//! Decides when a member that has imported etcd's files may fence etcd.
//!
//! A member could cross at any time. It waits for the others only to keep the way back open, and to
//! compare its state with theirs. `agreement` judges the data, and no flag overrides its verdict.

use super::agreement::DataVerdict;
use crate::base::members::Members;
use crate::base::{MemberId, Tick};
use crate::config::TakeOver;
use crate::wire::peer::Hello;

/// Time until a member says whom it waits for, and between two such lines.
const WAITING_MS: (u64, u64) = (1_000, 10_000);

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
            Some(_) if answer.takes_over => PeerStage::Ready,
            Some(_) => PeerStage::Fenced,
        }
    }
}

/// What a member does after it has asked all other voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrossingOutput {
    /// Log that it waits for these.
    Report(String),
    /// Log that the data keeps it from going on.
    ReportObstacle {
        /// What is wrong, and the remedy.
        why: String,
        /// The voters that it waits for.
        missing: String,
    },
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

    /// Takes the answers of all other voters, and the verdict on the data of those that are known.
    pub fn step(
        &mut self,
        now: Tick,
        others: &[(MemberId, PeerStage)],
        verdict: &DataVerdict,
        out: &mut Vec<CrossingOutput>,
    ) {
        assert!(others.len() + 1 >= self.members.voters().count(), "all voters are asked");
        let obstacle = match verdict {
            DataVerdict::Agreed if may_fence(&self.members, others, self.wanted) => {
                return out.push(CrossingOutput::Fence);
            }
            DataVerdict::Differs { why, is_final } if *is_final || !self.waits_for_all() => {
                return out.push(CrossingOutput::GiveUp(why.clone()));
            }
            DataVerdict::Differs { why, .. } | DataVerdict::Uncompared(why) => Some(why.clone()),
            DataVerdict::Agreed | DataVerdict::TooFew | DataVerdict::Awaits(_) => None,
        };
        let missing = self.missing(others, verdict);
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            let why = obstacle.unwrap_or_else(|| format!("waited in vain for {missing}"));
            return out.push(CrossingOutput::GiveUp(why));
        }
        if self.deadline.is_none() && now >= self.report_at {
            self.report_at = now.plus_ms(WAITING_MS.1);
            out.push(match obstacle {
                Some(why) => CrossingOutput::ReportObstacle { why, missing },
                None => CrossingOutput::Report(missing),
            });
        }
        out.push(CrossingOutput::AskAgain);
    }

    /// Such a member stays after it has found a difference. The voters that are still to come show
    /// which data is that of the majority.
    fn waits_for_all(&self) -> bool {
        self.wanted == TakeOver::All && self.deadline.is_none()
    }

    fn missing(&self, others: &[(MemberId, PeerStage)], verdict: &DataVerdict) -> String {
        let missing = others.iter().filter_map(|(id, stage)| {
            let why = match stage {
                PeerStage::Etcd => "it runs etcd",
                PeerStage::Absent(why) => why,
                PeerStage::Ready if *verdict == DataVerdict::Awaits(*id) => "it compares the data",
                PeerStage::Ready | PeerStage::Fenced => return None,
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

    #[test]
    fn only_agreed_data_is_fenced_and_an_obstacle_replaces_the_hint_at_a_majority() {
        use CrossingOutput::{AskAgain, Fence, GiveUp, ReportObstacle};
        let members = Members::founding([1, 2, 3].map(|id| (MemberId(id), Member::default())));
        let others = [(MemberId(2), PeerStage::Fenced), (MemberId(3), PeerStage::Etcd)];
        let step = |wanted, verdict| {
            let mut out = Vec::new();
            let mut crossing = Crossing::new(Tick(0), members.clone(), wanted, None);
            crossing.step(Tick(0).plus_ms(WAITING_MS.0), &others, &verdict, &mut out);
            out
        };
        let why = || "why".to_owned();
        let differs = |is_final| DataVerdict::Differs { why: why(), is_final };
        let missing = " (3): it runs etcd".to_owned();
        let waits = [ReportObstacle { why: why(), missing }, AskAgain];
        assert_eq!(step(TakeOver::All, DataVerdict::Agreed), [Fence]);
        assert_eq!(step(TakeOver::Majority, DataVerdict::TooFew).last(), Some(&AskAgain));
        assert_eq!(step(TakeOver::Majority, DataVerdict::Uncompared(why())), waits);
        assert_eq!(step(TakeOver::All, differs(false)), waits);
        assert_eq!(step(TakeOver::All, differs(true)), [GiveUp(why())]);
        assert_eq!(step(TakeOver::Majority, differs(false)), [GiveUp(why())]);
    }
}
