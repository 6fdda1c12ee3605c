//! Looks at every message of another member before raft does, which ends the process over what
//! cannot be.

use super::driver::Driver;
use super::{Message, MessageKind, decode_body};
use crate::base::ShardId;
use crate::base::record::Malformed;

impl Message {
    /// Whether its entries are whole and in order.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with them.
    pub fn check(&self) -> Result<(), Malformed> {
        if !self.entries.is_empty() && self.kind != MessageKind::Append {
            return Err(Malformed("entries in a message that has none"));
        }
        let (mut index, mut term) = (self.index, self.log_term);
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

/// A message that raft must not see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contradiction {
    /// The leader has an acknowledgement of entries that this log does not hold.
    Forgotten,
    /// An acknowledgement of entries that this log does not hold. A leader sends entries before it
    /// stores them, so it may lose them in a crash.
    Stale,
    /// The two members have different histories.
    Diverged(&'static str),
}

impl Driver {
    /// How a message contradicts what this member has stored, if it does.
    pub(super) fn contradiction(&self, message: &Message) -> Option<Contradiction> {
        if message.term < self.term() {
            // Raft says so to its sender.
            return None;
        }
        let (last, committed) = (self.last_index(), self.committed_index());
        let replaces = |entry: &crate::base::log::Entry| {
            let known = self.tail().term(entry.index);
            entry.index <= committed && known.is_some_and(|term| term != entry.term)
        };
        let is_rival = message.term == self.term()
            && self.leader().is_some_and(|leader| leader != message.from);
        match message.kind {
            MessageKind::Heartbeat | MessageKind::Append if is_rival => {
                Some(Contradiction::Diverged("two members lead one term"))
            }
            MessageKind::Heartbeat if message.commit > last => Some(Contradiction::Forgotten),
            MessageKind::Append if message.entries.iter().any(replaces) => {
                Some(Contradiction::Diverged(
                    "the leader has other entries than this member had already applied",
                ))
            }
            MessageKind::AppendResponse if !message.reject && message.index > last => {
                Some(Contradiction::Stale)
            }
            _ => None,
        }
    }
}
