//! Events that an operator wants to read in the log.

use crate::base::format::StorageFormat;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, ShardId, Term};
use crate::node::audit::AuditFinding;
use crate::node::copy::DamagedPage;

/// One event. The runtime puts it into words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This member knows the leader of a term.
    Elected(MemberId, Term),
    /// It no longer hears that leader.
    LeaderLost(MemberId, Term),
    /// No read sees the history below this revision any more. The next checkpoint frees its space.
    Compacted(Revision),
    /// Its disk is full, or has space again.
    DiskFull(bool),
    /// As the leader it has raised, kept or cleared the alarm of the quota.
    QuotaAlarm(QuotaAlarmEvent),
    /// It has compared its hash at a revision with so many other members.
    HashesCompared(HashCheck, Revision, usize),
    /// The store of a member differs from most others at a revision. 0: no majority agrees.
    HashDiffers(MemberId, Revision),
    /// A committed change does not fit its state, so the leader that made it had another one.
    Mismatch(Mismatch),
    /// The log of this member has forked from its own, at this entry or before it.
    Forked(MemberId, RaftIndex),
    /// A quorum has contradicted it a second time, so it waits for its turn to rejoin.
    Expelled,
    /// It was contradicted in an earlier run, and agrees with a quorum now.
    Cleared,
    /// This member is connected, but does not answer at its peer URL.
    Unverified(MemberId),
    /// An audit has found that members differ at a revision.
    AuditDiffers(Box<AuditFinding>, Revision),
    /// It begins to copy the store of this member.
    CopyBegins(MemberId),
    /// The log has reached it again, so it gives up the copy.
    CopyUnneeded,
    /// A copy has met a damaged page of its store, and no other member has a store.
    LastStoreDamaged(DamagedPage),
    /// Its store is damaged, and no member has sent it another one for a while.
    NoSource,
    /// It cannot apply what the cluster commits, or can again.
    Lagging(bool),
    /// It gives up its lead, because it makes no progress.
    NoProgress(Obstacle),
    /// It releases the log that it held for other members, because its disk is full.
    HeldLogReleased(u64),
    /// The frame of this entry cannot be read from the log's files.
    EntryUnreadable(RaftIndex),
    /// A leader has admitted it.
    Admitted(MemberId),
    /// The cluster has this storage format from now on.
    Upgraded(StorageFormat),
    /// The cluster's storage format does not hold the largest write that this member takes.
    FormatTooOld(StorageFormat),
    /// A shard begins to convert its pages to that format, or has ended.
    Converting(ShardId, bool),
}

/// A committed change that does not fit this member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// A record of this revision does not follow its key's last version.
    Key(Revision),
    /// This lease is granted although it exists, or revoked although it does not.
    Lease(LeaseId),
}

/// What a leader does about the NOSPACE alarm of the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaAlarmEvent {
    /// Its store has reached the quota.
    Raised,
    /// It has room again, but this member does not report the same.
    Held(MemberId),
    /// It has cleared the alarm that this member's quota had raised.
    Cleared(MemberId),
}

/// Why a leader makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A write of its log does not end.
    Log,
    /// An operation of its page files does not end.
    Pages,
    /// Its entries do not reach the followers.
    Links,
}

/// Why members compare their hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// A member starts.
    Initial,
    /// `--corrupt-check-time` has passed.
    Periodic,
    /// There was a compaction.
    Compaction,
    /// It stands in for the audit, since a member runs an earlier release.
    Audit,
}
