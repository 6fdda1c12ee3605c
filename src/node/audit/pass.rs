//! How far the pass over the store is. Every member follows it, so a new leader goes on with it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::AuditQuestion;
use crate::base::audit::AuditSpan;
use crate::base::change::end_of;
use crate::base::{ChangeId, MemberId, Revision};

/// Members that have agreed, each with the start of it that has.
pub(in crate::node) type Lives = BTreeMap<MemberId, u64>;

/// All before this place is compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PassPosition {
    Key(Bytes),
    Change(ChangeId),
    End,
}

const BEGINNING: PassPosition = PassPosition::Key(Bytes::new());

#[derive(Debug)]
struct AuditPass {
    /// The revision at which it began.
    revision: Revision,
    /// The revision at which the last keys were compared. So a version that is replaced before the
    /// pass comes to its key still counts, with the history.
    history_end: Revision,
    place: PassPosition,
    /// Those that have agreed with this member and a quorum on every span so far.
    agreeing: Lives,
    is_unanimous: bool,
}

/// A pass that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct PassEnd {
    /// This member has agreed with a quorum on all of it.
    pub(in crate::node) has_agreed: bool,
    /// No member has differed in it.
    pub(in crate::node) is_unanimous: bool,
}

#[derive(Debug, Default)]
pub(in crate::node) struct Passes {
    current: Option<AuditPass>,
    /// The revision at which the last pass began, and who has agreed on all of it.
    last: Option<(Revision, Lives)>,
}

impl Passes {
    /// What is left of the pass under way, and the revision at which it began.
    pub(in crate::node) fn rest(&self) -> Option<(AuditSpan, Revision)> {
        let AuditPass { revision, history_end, place, .. } = self.current.as_ref()?;
        let span = match place.clone() {
            PassPosition::Key(after) => AuditSpan::Keys { after, upto: Bytes::new() },
            PassPosition::Change(after) => AuditSpan::History { after, upto: end_of(*history_end) },
            PassPosition::End => unreachable!("a pass that has ended is not under way"),
        };
        Some((span, *revision))
    }

    /// The first span of a pass among these members. No store is read if all of them have agreed on
    /// it at this very revision.
    pub(in crate::node) fn first_span(&self, revision: Revision, members: &Lives) -> AuditSpan {
        let is_unchanged = self.last.as_ref().is_some_and(|(last, agreed)| {
            *last == revision && members.iter().all(|(id, life)| agreed.get(id) == Some(life))
        });
        match is_unchanged {
            true => AuditSpan::Nothing,
            false => AuditSpan::Keys { after: Bytes::new(), upto: Bytes::new() },
        }
    }

    /// Whether a member has agreed with this one on all of the last pass.
    pub(in crate::node) fn has_agreed(&self, member: MemberId) -> bool {
        self.last.as_ref().is_some_and(|(_, agreed)| agreed.contains_key(&member))
    }

    /// Takes the result for a span. `agreeing` is empty unless this member agrees with a quorum.
    /// History up to `compact` is gone, and counts as compared.
    pub(in crate::node) fn note(
        &mut self,
        question: &AuditQuestion,
        agreeing: Lives,
        is_unanimous: bool,
        compact: Revision,
    ) -> Option<PassEnd> {
        let revision = question.pass?;
        let current = self.current.take().filter(|pass| pass.revision == revision);
        let history_end = match (&question.span, &current) {
            (AuditSpan::History { .. }, Some(pass)) => pass.history_end,
            _ => question.revision,
        };
        let (from, to) = bounds(&question.span, history_end);
        let is_next = |pass: &AuditPass| {
            let compacted = PassPosition::Change(end_of(compact.max(Revision(0))));
            let has_keys = matches!(pass.place, PassPosition::Change(_));
            from <= pass.place || has_keys && from <= compacted
        };
        let earlier = match current {
            _ if question.span == AuditSpan::Nothing => {
                let last = self.last.as_ref().filter(|(last, _)| *last == revision);
                last.map(|(_, agreed)| (agreed.clone(), true))
            }
            _ if from == BEGINNING => Some((agreeing.clone(), true)),
            pass => pass.filter(is_next).map(|pass| (pass.agreeing, pass.is_unanimous)),
        };
        let (mut all, was_unanimous) = earlier.unwrap_or_default();
        all.retain(|id, life| agreeing.get(id) == Some(life));
        let is_unanimous = is_unanimous && was_unanimous;
        if to != PassPosition::End {
            self.current =
                Some(AuditPass { revision, history_end, place: to, agreeing: all, is_unanimous });
            return None;
        }
        let has_agreed = !all.is_empty();
        self.last = Some((revision, all));
        Some(PassEnd { has_agreed, is_unanimous })
    }
}

/// Where a span begins and ends, in a pass whose history ends at `history_end`.
fn bounds(span: &AuditSpan, history_end: Revision) -> (PassPosition, PassPosition) {
    match span.clone() {
        AuditSpan::Keys { after, upto } if upto.is_empty() => {
            (PassPosition::Key(after), PassPosition::Change(end_of(Revision(0))))
        }
        AuditSpan::Keys { after, upto } => (PassPosition::Key(after), PassPosition::Key(upto)),
        AuditSpan::History { after, upto } if upto >= end_of(history_end) => {
            (PassPosition::Change(after), PassPosition::End)
        }
        AuditSpan::History { after, upto } => {
            (PassPosition::Change(after), PassPosition::Change(upto))
        }
        AuditSpan::Nothing => (BEGINNING, PassPosition::End),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::RaftIndex;

    const AT: Revision = Revision(9);

    fn lives(ids: &[u64]) -> Lives {
        ids.iter().map(|id| (MemberId(*id), 1)).collect()
    }

    fn history(after: i64, upto: i64) -> AuditSpan {
        AuditSpan::History { after: end_of(Revision(after)), upto: end_of(Revision(upto)) }
    }

    fn spans() -> [AuditSpan; 4] {
        let keys = |after: &'static str, upto: &'static str| AuditSpan::Keys {
            after: after.into(),
            upto: upto.into(),
        };
        [keys("", "m"), keys("m", ""), history(3, 5), history(5, 9)]
    }

    fn note(passes: &mut Passes, span: &AuditSpan, agreeing: &[u64]) -> Option<bool> {
        let span = span.clone();
        let question =
            AuditQuestion { number: 1, index: RaftIndex(1), revision: AT, span, pass: Some(AT) };
        passes.note(&question, lives(agreeing), true, Revision(3)).map(|end| end.has_agreed)
    }

    #[test]
    fn a_pass_agrees_only_if_every_span_has() {
        for missed in 0..=4 {
            for is_heard in [true, false] {
                let mut passes = Passes::default();
                let mut end = None;
                for (place, span) in spans().iter().enumerate() {
                    if place != missed || is_heard {
                        end = note(&mut passes, span, if place == missed { &[] } else { &[1, 2] });
                    }
                }
                assert_eq!(end == Some(true), missed == 4, "span {missed}");
            }
        }
    }

    #[test]
    fn a_pass_covers_the_changes_that_are_made_while_it_compares_the_keys() {
        let mut passes = Passes::default();
        let mut note_at = |revision, span| {
            let (index, revision) = (RaftIndex(1), Revision(revision));
            let question = AuditQuestion { number: 1, index, revision, span, pass: Some(AT) };
            let end = passes.note(&question, lives(&[1, 2]), true, Revision(3));
            (end.map(|end| end.has_agreed), passes.rest().map(|(rest, _)| rest))
        };
        let [first_keys, last_keys, ..] = spans();
        note_at(9, first_keys);
        assert_eq!(note_at(20, last_keys), (None, Some(history(0, 20))));
        assert_eq!(note_at(30, history(3, 12)), (None, Some(history(12, 20))));
        assert_eq!(note_at(40, history(12, 20)), (Some(true), None));
    }

    #[test]
    fn an_unchanged_store_is_read_again_only_for_a_member_that_has_not_agreed_on_it() {
        let mut passes = Passes::default();
        for span in &spans() {
            note(&mut passes, span, &[1, 2]);
        }
        let is_read =
            |revision, members| passes.first_span(revision, &members) != AuditSpan::Nothing;
        assert!(!is_read(AT, lives(&[1, 2])) && is_read(AT.next(), lives(&[1, 2])));
        assert!(is_read(AT, lives(&[1, 2, 3])) && is_read(AT, Lives::from([(MemberId(2), 7)])));
        assert_eq!(note(&mut passes, &AuditSpan::Nothing, &[1, 2]), Some(true));
        assert_eq!(note(&mut Passes::default(), &AuditSpan::Nothing, &[1, 2]), Some(false));
    }
}
