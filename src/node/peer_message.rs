//! What members say to each other, as plain values.

use super::audit::AuditMessage;
use super::copy::CopyOrder;
use super::mail::SharedToken;
use super::stop::Rejoin;
use super::writes::forwarding::ForwardedCall;
use crate::base::format::StorageFormat;
use crate::base::kv_hashes::KvHash;
use crate::base::secret::Secret;
use crate::base::{MemberId, RaftIndex, Revision, Term};
use crate::orderer::{LogPoint, Message};
use crate::wire::call::Reply;

/// What one member says to another.
#[derive(Debug)]
pub enum PeerMessage {
    /// A message of raft.
    Raft(Message),
    /// Evaluate this call of mine.
    Call(ForwardedCall),
    /// The leader's answer to a forwarded call.
    Answer {
        /// The call's number.
        call: u32,
        /// The answer for the client.
        reply: Reply,
        /// The receiver passes the answer on after it has applied this entry.
        applied: RaftIndex,
    },
    /// This member does not lead, and has not evaluated a forwarded call.
    Unevaluated {
        /// The call's number.
        call: u32,
    },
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
    /// The leader's report, with each tick. Version 2.
    Leader(Box<LeaderReport>),
    /// A follower's answer to that report. Version 2.
    Follower(FollowerReport),
    /// The newest entry that the sender has committed. Version 3.
    Committed(LogPoint),
    /// A message of an audit. Version 3.
    Audit(Box<AuditMessage>),
}

/// What a leader tells a follower besides raft's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderReport {
    /// It has entries that the follower has not acknowledged.
    pub is_ahead: bool,
    /// The last committed entry.
    pub commit: RaftIndex,
    /// No member needs the entries up to this one.
    pub unneeded: RaftIndex,
    /// The follower has to copy a store.
    pub copy: Option<CopyOrder>,
}

/// How a follower is doing. A member of version 1 counts as well.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerReport {
    /// It has no store.
    pub lacks_store: bool,
    /// It takes no entries before it has a store.
    pub refuses_entries: bool,
    /// An operation of its disk has been under way for half an election timeout.
    pub is_stalled: bool,
    /// Its disk has stalled within the last ten election timeouts.
    pub was_stalled: bool,
    /// The leader is ahead, and no append arrives.
    pub is_starved: bool,
    /// The voters that it is connected to, with itself, and without the leader and lost members.
    pub reached: u32,
    /// The member from which its copy fails again and again.
    pub failed_source: Option<MemberId>,
    /// Its store is below 90 % of its quota. Earlier releases never say so.
    pub has_headroom: bool,
    /// A quorum has contradicted it, so it must not lead or lend its store.
    pub is_suspect: bool,
}

/// What a running member says of itself in a handshake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// Its log has entries.
    pub has_entries: bool,
    /// It leads, or it is connected to its leader.
    pub has_leader: bool,
    /// It has joined a cluster, and has not copied a store yet.
    pub lacks_store: bool,
    /// The revision that its clients see; 0: it has no store.
    pub revision: Revision,
    /// Its live keys.
    pub keys: u64,
    /// It leads, no other member votes, and no change of that is under way.
    pub is_sole_voter: bool,
    /// Its cluster's history ID; 0: not known.
    pub history: u64,
    /// Its cluster's storage format.
    pub format: StorageFormat,
    /// It serves a store that has never had a second member.
    pub is_lone_founder: bool,
    /// Its list of members may be out of date, so a member that it does not know may lead.
    pub takes_strangers: bool,
}

impl PeerMessage {
    /// Whether only the process that asked may hear this, and no later start of its member.
    pub(super) fn is_for_one_life(&self) -> bool {
        matches!(
            self,
            Self::Answer { .. }
                | Self::Unevaluated { .. }
                | Self::Admitted(..)
                | Self::Leader(_)
                | Self::Follower(_)
                | Self::Audit(_)
        )
    }
}

/// How a member describes itself, before anything else that it says in its present life.
#[derive(Clone, Debug, Default)]
pub struct Greeting {
    /// Its ID.
    pub member: MemberId,
    /// Random, another one for each of its starts.
    pub life: u64,
    /// Its name.
    pub name: String,
    /// It has made this connection, which does not show that it runs at its peer URL.
    pub has_called: bool,
    /// Where it serves clients.
    pub client_urls: Vec<String>,
    /// Whether its log has entries.
    pub has_entries: bool,
    /// Whether it speaks version 2.
    pub has_reports: bool,
    /// Whether it speaks version 3.
    pub has_digests: bool,
    /// Whether it takes part in audits.
    pub audits: bool,
    /// Its cluster's history ID; 0: not known.
    pub history: u64,
    /// Its revision; 0: not known.
    pub revision: Revision,
    /// Its live keys.
    pub keys: u64,
    /// Whether its log says that this member has run.
    pub knows_receiver: bool,
    /// The newest storage format that both its release and this one read.
    pub newest_format: StorageFormat,
}

/// What a member has said in a handshake that failed because the two members disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// Its ID.
    pub member: MemberId,
    /// Random, another one for each of its starts.
    pub life: u64,
    /// The two logs differ at this entry. `None`: this handshake has not shown that.
    pub forked_at: Option<RaftIndex>,
    /// Its log has no entry after this one.
    pub last: RaftIndex,
    /// It has answered at its peer URL. A member that calls may be a clone.
    pub is_dialed: bool,
    /// The leader that it follows or is, and its term.
    pub leader: Option<(MemberId, Term)>,
    /// It waits for its turn to rejoin.
    pub wants_rejoin: bool,
    /// It leads, and gives that turn to this member.
    pub grant: Option<Rejoin>,
    /// The size of its store.
    pub store_bytes: u64,
}
