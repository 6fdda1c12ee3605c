//! What a member concludes from all answers to one question.

use std::collections::BTreeSet;

use super::AuditAnswer;
use crate::base::MemberId;
use crate::base::audit::AuditPart;
use crate::base::members::Members;

/// Where a member stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standpoint {
    /// A quorum of voters has its state.
    WithQuorum,
    /// A quorum of voters has another state, and runs its release.
    Contradicted,
    /// The same, but the releases differ. They may compute different sums for the same state.
    AgainstOtherRelease,
    /// No quorum agrees on any state, or only one that depends on copies of a store.
    Undecided,
}

/// What a member has found out about one span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFinding {
    /// Where it stands.
    pub standpoint: Standpoint,
    /// The members that have its state, itself among them.
    pub agreeing: Vec<MemberId>,
    /// The members that have another state.
    pub differing: Vec<MemberId>,
    /// The parts in which any of those differs.
    pub parts: Vec<AuditPart>,
}

/// Whether the voters on one side are a quorum, and more witnesses than all other voters.
pub(in crate::node) fn prevail(
    is_on_side: impl Fn(MemberId) -> bool,
    answers: &[AuditAnswer],
    members: &Members,
) -> bool {
    let witness = |id: &MemberId| {
        answers.iter().find(|it| it.member == *id).and_then(|it| it.copy_of).unwrap_or(*id)
    };
    let witnesses = |ids: &[MemberId]| ids.iter().map(witness).collect::<BTreeSet<_>>().len();
    let (side, others): (Vec<_>, Vec<_>) = members.voters().partition(|id| is_on_side(*id));
    side.len() >= members.quorum() && witnesses(&side) > witnesses(&others)
}

/// The finding of the member `own`. `None`: it could not tell, or no other member could.
pub(in crate::node) fn judge(
    own: MemberId,
    answers: &[AuditAnswer],
    members: &Members,
) -> Option<AuditFinding> {
    let mine = answers.iter().find(|answer| answer.member == own)?;
    let own_sums = mine.sums?;
    let answer_of = |id| answers.iter().find(|it| it.member == id).filter(|it| it.sums.is_some());
    // Each member counts once, however often the leader lists it.
    let told: Vec<&AuditAnswer> = members.iter().filter_map(|(id, _)| answer_of(id)).collect();
    let is_unanimous = told.iter().all(|answer| answer.sums == mine.sums);
    let has_quorum = |counts: &dyn Fn(&AuditAnswer) -> bool| {
        let is_on_side = |id| answer_of(id).is_some_and(counts);
        match is_unanimous {
            true => members.voters().filter(|id| is_on_side(*id)).count() >= members.quorum(),
            false => prevail(is_on_side, answers, members),
        }
    };
    let prevails = |one: &AuditAnswer| has_quorum(&|other| other.sums == one.sums);
    let standpoint = match told.iter().find(|answer| prevails(answer)) {
        Some(most) if most.sums == mine.sums => Standpoint::WithQuorum,
        Some(most) if has_quorum(&|it| it.sums == most.sums && it.release == mine.release) => {
            Standpoint::Contradicted
        }
        Some(_) => Standpoint::AgainstOtherRelease,
        None => Standpoint::Undecided,
    };
    let with = |agrees: bool| {
        told.iter().filter(|it| (it.sums == mine.sums) == agrees).map(|it| it.member).collect()
    };
    let differs = |part: &AuditPart| {
        let place = *part as usize;
        told.iter().filter_map(|answer| answer.sums).any(|sums| sums[place] != own_sums[place])
    };
    let parts = AuditPart::ALL.into_iter().filter(differs).collect();
    (told.len() > 1).then(|| AuditFinding {
        standpoint,
        agreeing: with(true),
        differing: with(false),
        parts,
    })
}

#[cfg(test)]
mod tests {
    use super::Standpoint::{AgainstOtherRelease, Contradicted, Undecided, WithQuorum};
    use super::*;
    use crate::base::members::{Member, MemberRole};

    /// The standpoint of the first member. Each letter is a member's state, and `-` one that cannot
    /// tell. A capital letter has another release. Members after `voters` are learners. A digit in
    /// `copies` is the member whose store the member at that place has copied.
    fn standpoint(states: &str, copies: &str, voters: u64) -> Option<Standpoint> {
        let role = |id| if id <= voters { MemberRole::Voter } else { MemberRole::Learner };
        let member = |id| (MemberId(id), Member { role: role(id), ..Member::default() });
        let members = Members::founding((1..=states.len() as u64).map(member));
        let answer = |(id, state): (u64, u8)| AuditAnswer {
            number: 1,
            member: MemberId(id),
            life: 1,
            release: state.is_ascii_uppercase().into(),
            sums: (state != b'-').then_some([state.to_ascii_lowercase().into(); 6]),
            cost_ns: 0,
            copy_of: (copies.chars().nth(id as usize - 1))
                .and_then(|copy| copy.to_digit(10))
                .map(|source| MemberId(source.into())),
        };
        let mut answers = Vec::from_iter((1..).zip(states.bytes()).map(answer));
        answers.extend(answers.clone());
        judge(MemberId(1), &answers, &members).map(|finding| finding.standpoint)
    }

    #[test]
    fn only_a_quorum_of_voters_of_the_same_release_contradicts() {
        for (states, voters, expected) in [
            ("aaa", 3, Some(WithQuorum)),
            ("aAb", 3, Some(WithQuorum)),
            ("abb", 3, Some(Contradicted)),
            ("abB", 3, Some(AgainstOtherRelease)),
            ("ab-", 3, Some(Undecided)),
            ("abc", 3, Some(Undecided)),
            ("ab", 2, Some(Undecided)),
            ("ab-b", 3, Some(Undecided)),
            ("abb", 1, Some(WithQuorum)),
            ("aabbb", 5, Some(Contradicted)),
            ("aabb-", 5, Some(Undecided)),
            ("-bb", 3, None),
            ("a--", 3, None),
        ] {
            assert_eq!(standpoint(states, "", voters), expected, "{states}");
        }
    }

    #[test]
    fn a_store_and_its_copies_are_one_witness() {
        for (states, copies, voters, expected) in [
            ("abb", "--2", 3, Undecided),
            ("aab", "-1-", 3, Undecided),
            ("abb", "-11", 3, Undecided),
            ("abb", "2--", 3, Contradicted),
            ("aa-", "-1-", 3, WithQuorum),
            ("aaab", "-11-", 3, WithQuorum),
            ("aabbb", "---33", 5, Undecided),
            ("abbbb", "--22-", 5, Contradicted),
            ("abbb-", "--2--", 5, Undecided),
        ] {
            assert_eq!(standpoint(states, copies, voters), Some(expected), "{states} {copies}");
        }
    }
}
