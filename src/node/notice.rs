//! Events that an operator wants to read in the log.

use crate::base::{Revision, Term};

/// One event. The runtime puts it into words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This member knows the leader of a term.
    Elected(u64, Term),
    /// It no longer hears that leader.
    LeaderLost(u64, Term),
    /// No read sees the history below this revision any more. The next checkpoint frees its space.
    Compacted(Revision),
    /// Its disk is full, or has space again.
    DiskFull(bool),
    /// It has compared its hash at a revision with so many other members.
    HashesCompared(HashCheck, Revision, usize),
    /// The store of a member differs from most others at a revision. 0: no majority agrees.
    HashDiffers(u64, Revision),
    /// The comparison at the start has failed, so this member must not serve.
    StoreDiffers(Revision),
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
}
