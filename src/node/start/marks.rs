//! What the data directory says of a member of a cluster, besides its log and its pages.

use std::sync::Arc;

use crate::base::audit::AuditSpan;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, ShardId, Term};
use crate::orderer::LogDigests;
use crate::shard::pages::{PageRef, Superblock};
use crate::shard::wal::Recovered;

/// Whether the member may have forgotten what it voted for or acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loss {
    /// It has forgotten nothing.
    #[default]
    None,
    /// It may have, and no leader has admitted it since.
    Unadmitted,
    /// A leader has admitted it with this barrier entry. All that it forgot precedes that entry.
    Admitted(Term, RaftIndex),
}

/// The members of the cluster, for a start that cannot read them from its pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The members.
    pub members: Arc<Members>,
    /// The log has every change of members after this entry. `None`: only addresses are known.
    pub as_of: Option<RaftIndex>,
    /// The cluster's history ID; 0: not known.
    pub history: u64,
}

/// Damage that a running member has found in its pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// The page, if one page is to blame.
    pub page: Option<(ShardId, PageRef)>,
}

/// The digests of the log, for the next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedDigests {
    /// The digests.
    pub digests: LogDigests,
    /// The checksum of the frame of their newest entry. A log without that frame is another one,
    /// or has gone on under a release that keeps no digests.
    pub frame_checksum: u32,
}

impl SavedDigests {
    /// Whether they belong to this log.
    #[must_use]
    pub fn fits(&self, log: &Recovered) -> bool {
        let head = self.digests.head();
        let own = (head.index, head.term, self.frame_checksum);
        log.points().chain([log.base()]).any(|at| (at.index, at.term, at.checksum) == own)
    }
}

/// Why a quorum of voters has contradicted the member. It does not serve until it is cleared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// Its log has forked from theirs.
    Fork,
    /// An audit has found its state to differ, while it compared this span.
    Audit(AuditSpan),
}

/// A change that the runtime makes durable, and then reports back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The member's loss.
    Loss(Loss),
    /// The members.
    Roster(Roster),
    /// A damaged log counts as repaired.
    Repair,
    /// All shards have checked all of their pages.
    Scrubbed,
    /// The digests of the log.
    Digests(SavedDigests),
    /// Why a quorum contradicts the member. `None`: it agrees with one again.
    Suspicion(Option<Suspicion>),
}

/// The store of another member, at the end of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCopy {
    /// The member that has lent it.
    pub source: MemberId,
    /// The source's superblocks, by shard. All cover the same entry.
    pub superblocks: Vec<Superblock>,
    /// Bytes of all pages.
    pub bytes: u64,
    /// Bytes that came over the network. `None`: the copy has not begun, because it only fits in
    /// the place of this member's own pages.
    pub fetched: Option<u64>,
    /// The digests of the entries that the store covers, if the source has any.
    pub digests: Option<LogDigests>,
    /// The source's log is proven to be the same as this member's up to this entry.
    pub agreed: RaftIndex,
}

impl StoreCopy {
    /// The last entry that the store covers.
    #[must_use]
    pub fn index(&self) -> RaftIndex {
        self.superblocks.first().map_or(RaftIndex(0), |first| first.state.applied.index)
    }
}

/// All that a start finds.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// The member has joined a cluster and has not copied a store yet.
    pub lacks_store: bool,
    /// It knows other voters, so it can be repaired.
    pub has_peers: bool,
    /// The log's folder has the file that names this data directory.
    pub owns_log: bool,
    /// What it may have forgotten.
    pub loss: Loss,
    /// The members as it knew them last.
    pub roster: Option<Roster>,
    /// What an earlier run has found in the pages.
    pub damage: Option<Damage>,
    /// The process has just restarted in place, so its findings are current.
    pub is_restarted: bool,
    /// The copy for which it has restarted.
    pub copy: Option<StoreCopy>,
    /// Files of an unfinished copy take space.
    pub has_partial_copy: bool,
    /// Repairs within the last day.
    pub repairs: usize,
    /// The digests of the log, as an earlier run has saved them.
    pub digests: Option<SavedDigests>,
    /// A quorum has contradicted the member in an earlier run.
    pub suspicion: Option<Suspicion>,
    /// Milliseconds until the member may set its data aside again because it differs.
    pub rejoin_wait_ms: u64,
    /// The free space of the store's disk, if it is known.
    pub free_bytes: Option<u64>,
}
