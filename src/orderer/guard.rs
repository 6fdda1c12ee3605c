//! Looks at every message of another member before raft does, which ends the process over what
//! cannot be.

use super::driver::Driver;
use super::{Descriptor, LogDigests, LogPoint, Message, MessageKind, decode_body};
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, ShardId, Term};

/// The largest term or index that is accepted from a peer or a disk. No cluster counts this far,
/// and adding to it cannot overflow.
pub const RAFT_NUMBER_MAX: u64 = 1 << 62;

impl Message {
    /// Checks that its numbers are in range, and that its entries are whole and in order.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with them.
    pub fn check(&self) -> Result<(), Malformed> {
        let terms = self.term.max(self.log_term).max(self.commit_term);
        let indexes = self.index.max(self.commit).max(self.reject_hint);
        if terms.0.max(indexes.0) > RAFT_NUMBER_MAX {
            return Err(Malformed("a term or an index that is out of range"));
        }
        // Raft skips its term checks for term 0, and panics if it forwards a ReadIndex with a term.
        if (self.term == Term(0)) != (self.kind == MessageKind::ReadIndex) {
            return Err(Malformed("a raft message whose term does not match its kind"));
        }
        if !self.entries.is_empty() && self.kind != MessageKind::Append {
            return Err(Malformed("entries in a message that has none"));
        }
        let (mut index, mut term) = (self.index, self.log_term.max(Term(1)));
        for entry in &self.entries {
            if entry.index != index.next() || entry.term < term || entry.term > self.term {
                return Err(Malformed("entries that do not follow one another"));
            }
            (index, term) = (entry.index, entry.term);
            decode_body(entry, &|_| ShardId(0))?;
        }
        Ok(())
    }
}

/// Proof that the log of another member has forked from this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The other member.
    pub member: MemberId,
    /// The two logs differ at this entry, or before it.
    pub index: RaftIndex,
    /// What has shown it.
    pub why: &'static str,
    /// The other member leads, and that entry does not continue this member's revisions.
    pub is_misfit: bool,
}

/// A message that raft must not see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contradiction {
    /// The leader has an acknowledgement of entries that this log does not hold.
    Forgotten,
    /// An acknowledgement of entries that this log does not hold. A leader sends entries before it
    /// stores them, so it may lose them in a crash.
    Stale,
    /// An append after an entry of term 0 that this log does not hold. Raft reports term 0 for a
    /// missing entry, so it would take that for a match.
    BeyondLog,
    /// The two members have different histories.
    Forked(Fork),
}

impl Driver {
    /// How a message contradicts what this member has stored, if it does.
    pub(super) fn contradiction(
        &self,
        message: &Message,
        digests: &LogDigests,
    ) -> Option<Contradiction> {
        if message.term < self.term() {
            // Raft says so to its sender.
            return None;
        }
        let last = self.last_index();
        let fork = |index, why| Fork { member: message.from, index, why, is_misfit: false };
        let forked = |index, why| Contradiction::Forked(fork(index, why));
        let own = |index| self.tail().point(index).or_else(|| digests.at(index));
        let is_rival = message.term == self.term()
            && self.live_leader().is_some_and(|leader| leader != message.from);
        match message.kind {
            MessageKind::Heartbeat | MessageKind::Append if is_rival => {
                Some(forked(last, "two members lead one term"))
            }
            MessageKind::Heartbeat if message.commit > last => Some(Contradiction::Forgotten),
            MessageKind::Append if message.log_term == Term(0) && message.index > last => {
                Some(Contradiction::BeyondLog)
            }
            MessageKind::AppendResponse if !message.reject && message.index > last => {
                Some(Contradiction::Stale)
            }
            _ => {
                let why = "another member has other entries than this one at the same place";
                let conflict = self.conflict(message, digests).map(|index| fork(index, why));
                let misfit = |index| Fork { is_misfit: true, ..fork(index, why) };
                conflict
                    .or_else(|| other_revision(message, own).map(misfit))
                    .map(Contradiction::Forked)
            }
        }
    }

    /// The first entry that a message names and that cannot be in this member's log.
    fn conflict(&self, message: &Message, digests: &LogDigests) -> Option<RaftIndex> {
        let Message { index, log_term, digest, .. } = *message;
        let named = LogPoint { digest, ..LogPoint::unknown(index, log_term) };
        let own = |index| self.tail().point(index).or_else(|| digests.at(index));
        let differs =
            |theirs: LogPoint| own(theirs.index).is_some_and(|it| it.differs_from(theirs));
        match message.kind {
            // A leader has all that was committed before its term.
            MessageKind::Append => {
                let committed = self.committed_index();
                let conflicts = |theirs: &LogPoint| match own(theirs.index) {
                    Some(own) if own.term == theirs.term => own.differs_from(*theirs),
                    Some(_) if theirs.index <= committed => true,
                    _ => digests.contradicts(*theirs),
                };
                let before = Some(named).filter(|_| log_term != Term(0));
                // An entry beyond the end of this log is compared with the next append.
                let held = message.entries.iter().take_while(|it| it.index <= self.last_index());
                let entries = held.scan(named, |last, entry| {
                    *last = last.then(entry);
                    Some(*last)
                });
                // Without the term before it, an entry's digest is not known.
                let entries =
                    entries.map(|it| LogPoint { digest: before.map_or(0, |_| it.digest), ..it });
                before.into_iter().chain(entries).find(conflicts).map(|point| point.index)
            }
            MessageKind::Vote | MessageKind::PreVote => differs(named).then_some(index),
            MessageKind::AppendResponse if self.leading() == Some(message.term) => {
                let acknowledged = LogPoint { term: own(index)?.term, ..named };
                differs(acknowledged).then_some(index)
            }
            _ => None,
        }
    }
}

/// The first entry of an append that begins at another revision than this log has before it. Once
/// committed, such an entry would stop this member at every start.
fn other_revision(
    append: &Message,
    own: impl Fn(RaftIndex) -> Option<LogPoint>,
) -> Option<RaftIndex> {
    let mut before = LogPoint::unknown(append.index, append.log_term);
    for entry in &append.entries {
        let held = own(before.index).filter(|held| held.term == before.term);
        let revision = held.unwrap_or(before).revision;
        before = LogPoint::unknown(entry.index, entry.term);
        match Descriptor::of(entry) {
            Some(batch) if revision.is_some_and(|own| own != batch.before) => {
                return Some(entry.index);
            }
            Some(_) => {}
            None => before.revision = revision,
        }
    }
    None
}
