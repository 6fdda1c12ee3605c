//! What members say to each other, as plain values.

use super::mail::{SharedToken, Submission};
use crate::base::kv_hashes::KvHash;
use crate::base::secret::Secret;
use crate::base::{RaftIndex, Revision, Term};
use crate::orderer::Message;
use crate::wire::call::Reply;

/// What one member says to another.
#[derive(Debug)]
pub enum PeerMessage {
    /// A message of raft.
    Raft(Message),
    /// Evaluate this call of mine.
    Call(u32, Submission),
    /// The answer to that. It holds once the entry of this index is applied.
    Answer(u32, Reply, RaftIndex),
    /// This member does not lead, and has not evaluated the call.
    Unevaluated(u32),
    /// This member has no log, and others have one. May it take part?
    Admit,
    /// It may, from this term of the sender's on. It votes once it holds this entry.
    Admitted(Term, RaftIndex),
    /// The leader no longer keeps entries up to this one, and the member seems to lack it.
    OutOfReach(RaftIndex),
    /// The sender's disk is full.
    DiskFull,
    /// What is your HashKV at this revision?
    AskHash(Revision),
    /// The answer. `None`: the sender does not have that revision.
    Hash(Revision, Option<KvHash>),
    /// A client has logged in at the sender.
    Token(SharedToken),
    /// The sender knows that token now.
    TokenKnown(Secret),
}

impl PeerMessage {
    /// Whether only the process that asked may hear this, and no later start of its member.
    pub(super) fn is_for_one_life(&self) -> bool {
        matches!(self, Self::Answer(..) | Self::Unevaluated(_) | Self::Admitted(..))
    }
}

/// How a member describes itself, before anything else that it says in its present life.
#[derive(Clone, Debug)]
pub struct Greeting {
    /// Its ID.
    pub member: u64,
    /// Random, another one for each of its starts.
    pub life: u64,
    /// Its name.
    pub name: String,
    /// Where it serves clients.
    pub client_urls: Vec<String>,
    /// Whether its log has entries.
    pub has_entries: bool,
}
