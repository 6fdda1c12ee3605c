//! What members compare in an audit. `node/audit/` has the rules.
//!
//! A sum is the wrapping sum of the hashes of all items. So it depends neither on their order nor
//! on the shards that hold them.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::change::end_of;
use super::{ChangeId, Revision};

/// A part of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditSpan {
    /// The live versions of some keys. An empty bound is the beginning or the end of all keys.
    Keys {
        /// The key before the first one.
        after: Bytes,
        /// The last key.
        upto: Bytes,
    },
    /// The versions that some changes have replaced or deleted.
    History {
        /// The change before the first one.
        after: ChangeId,
        /// The last change.
        upto: ChangeId,
    },
    /// No part of it.
    Nothing,
}

impl AuditSpan {
    /// The changes of one revision.
    #[must_use]
    pub fn of_revision(revision: Revision) -> AuditSpan {
        AuditSpan::History { after: end_of(revision.before()), upto: end_of(revision) }
    }

    /// The newest compact revision that leaves all of it, if the keys are read at `revision`.
    #[must_use]
    pub fn floor(&self, revision: Revision) -> Revision {
        match *self {
            AuditSpan::History { after, .. } if after == end_of(after.0) => after.0,
            AuditSpan::History { after, .. } => after.0.before(),
            AuditSpan::Keys { .. } | AuditSpan::Nothing => revision,
        }
    }
}

/// What a member or a shard has found in a span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanSum {
    /// The span. It may end earlier than the one that was asked for.
    pub span: AuditSpan,
    /// The sum of its versions.
    pub sum: u64,
    /// An upper estimate of the CPU time that this took.
    pub work_ns: u64,
}

/// A part of a member's state that has a sum of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditPart {
    /// The span.
    Keys,
    /// Leases and their TTLs.
    Leases,
    /// Users and roles, and whether they are in force.
    Access,
    /// The members, and those that were removed.
    Members,
    /// The alarms in force.
    Alarms,
    /// The compact revision.
    Compaction,
}

impl AuditPart {
    /// All, in the order of their sums.
    pub const ALL: [AuditPart; 6] = [
        AuditPart::Keys,
        AuditPart::Leases,
        AuditPart::Access,
        AuditPart::Members,
        AuditPart::Alarms,
        AuditPart::Compaction,
    ];

    /// Its name for operators.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            AuditPart::Keys => "keys",
            AuditPart::Leases => "leases",
            AuditPart::Access => "users and roles",
            AuditPart::Members => "members",
            AuditPart::Alarms => "alarms",
            AuditPart::Compaction => "compact revision",
        }
    }
}

/// One sum for each [`AuditPart`].
pub type AuditSums = [u64; AuditPart::ALL.len()];

/// The hash of an item that has a name and a value.
#[must_use]
pub fn hash_entry(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// The hash of an item that consists of numbers.
#[must_use]
pub fn hash_numbers<const COUNT: usize>(numbers: [u64; COUNT]) -> u64 {
    xxh3_64(numbers.map(u64::to_le_bytes).as_flattened())
}
