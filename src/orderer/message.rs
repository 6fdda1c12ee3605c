//! What members of the group say to each other, as plain values.

use bytes::Bytes;

use crate::base::log::Entry;
use crate::base::{MemberId, RaftIndex, Term};

/// The kinds of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// The leader's entries, or none.
    Append,
    /// How far a follower has stored them.
    AppendResponse,
    /// A candidate asks for a vote.
    Vote,
    /// The vote, or its refusal.
    VoteResponse,
    /// A member asks whether it could win an election.
    PreVote,
    /// The answer.
    PreVoteResponse,
    /// The leader is there.
    Heartbeat,
    /// So is the follower.
    HeartbeatResponse,
    /// The leader wants this member to take over.
    TimeoutNow,
    /// A follower asks for the index that a read has to wait for.
    ReadIndex,
    /// That index.
    ReadIndexResponse,
}

/// One message. Fields that a kind does not use are 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// What it is.
    pub kind: MessageKind,
    /// The member that sends it.
    pub from: MemberId,
    /// The member that it is for.
    pub to: MemberId,
    /// The sender's term.
    pub term: Term,
    /// Term of the entry at `index`. In a ReadIndex, whose `term` raft needs to be 0, it is the
    /// sender's term; 0 if the sender does not count for a quorum, or is of 0.2.0 or older.
    pub log_term: Term,
    /// The entry before the first one sent, or the last one stored.
    pub index: RaftIndex,
    /// The digest of the sender's entry at `index`; 0: not known.
    pub digest: u64,
    /// The sender's commit index.
    pub commit: RaftIndex,
    /// Its term.
    pub commit_term: Term,
    /// Whether this refuses what was asked.
    pub reject: bool,
    /// Where a follower that refuses an append thinks that the logs agree.
    pub reject_hint: RaftIndex,
    /// Names a round of reads, or how an election came about.
    pub context: Bytes,
    /// The entries with their payload.
    pub entries: Vec<Entry>,
}
