//! Types, limits and small algorithms that all other modules share.
//!
//! Invariants:
//! - A revision, a raft index, a term, a tick and a member are different types.
//! - The bytes of a record never change after it was encoded.
//!
//! Must not: import another module of this crate.
//!
//! Tests: at the end of each file.

pub mod access;
pub mod alarms;
pub mod answers;
pub mod audit;
pub mod batch;
pub mod block;
pub mod canary;
pub mod change;
pub(crate) mod crc;
pub mod effect;
pub(crate) mod fair_queue;
pub mod format;
pub(crate) mod garbage;
pub(crate) mod kube_key;
pub mod kv_hashes;
pub mod limits;
pub mod load;
pub mod log;
pub mod members;
pub mod memory;
pub(crate) mod metrics;
pub(crate) mod number_hasher;
pub mod previous;
pub mod prng;
pub mod range;
pub mod range_set;
pub mod record;
pub mod reject;
pub mod secret;
pub mod shared;
pub(crate) mod shell;
pub(crate) mod sliced_sort;
pub(crate) mod sync;
pub(crate) mod usage;
pub mod watcher_index;

use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of Ringbolt.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit that this binary was built from, or `unknown`.
pub const COMMIT: &str = env!("BUILT_COMMIT");

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// Position in the store's history. The empty store stands at 1, the first write takes 2.
    Revision, i64
);
number!(
    /// Order of a change within its revision, from 0.
    Sub, u32
);
/// Names a change of one key. Changes are in the order of their ids.
pub type ChangeId = (Revision, Sub);
number!(
    /// Position in the raft log. The first entry is 1.
    RaftIndex, u64
);
number!(
    /// A leadership's number.
    Term, u64
);
number!(
    /// A lease's name; 0 means none.
    LeaseId, i64
);
number!(
    /// One keyspace shard of this member. Never written to the log.
    ShardId, u16
);
number!(
    /// One executor thread of this process.
    CoreId, u16
);
number!(
    /// Monotonic time in nanoseconds since an arbitrary start. Supplied by the caller, always.
    Tick, u64
);
number!(
    /// One copy of this member's store, which another member makes.
    CopyId, u64
);

/// A member of the cluster. It prints as hex, as in `etcdctl member list`. No member has the ID 0.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId(pub u64);

impl MemberId {
    /// Reads a field of raft or of a protobuf message, where 0 stands for no member.
    #[must_use]
    pub fn from_field(field: u64) -> Option<MemberId> {
        (field != 0).then_some(MemberId(field))
    }

    /// The value of such a field.
    #[must_use]
    pub fn to_field(member: Option<MemberId>) -> u64 {
        member.map_or(0, |member| member.0)
    }
}

impl fmt::LowerHex for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:x}")
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberId({self})")
    }
}

impl Revision {
    /// The revision of a store that was never written to.
    pub const EMPTY: Revision = Revision(1);

    /// The revision after this one.
    #[must_use]
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }

    /// The revision before this one.
    #[must_use]
    pub fn before(self) -> Revision {
        Revision(self.0 - 1)
    }
}

impl RaftIndex {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> RaftIndex {
        RaftIndex(self.0 + 1)
    }
}

impl LeaseId {
    /// No lease.
    pub const NONE: LeaseId = LeaseId(0);
}

impl Tick {
    /// The tick `ms` milliseconds later.
    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Tick {
        Tick(self.0.saturating_add(ms.saturating_mul(1_000_000)))
    }

    /// `ns` nanoseconds later.
    #[must_use]
    pub fn plus_ns(self, ns: u64) -> Tick {
        Tick(self.0.saturating_add(ns))
    }

    /// The first multiple of `ms` milliseconds from here on.
    #[must_use]
    pub fn rounded_up_ms(self, ms: u64) -> Tick {
        let step = ms.saturating_mul(1_000_000).max(1);
        Tick(self.0.checked_next_multiple_of(step).unwrap_or(u64::MAX))
    }

    /// Nanoseconds since `earlier`, 0 if that lies ahead.
    #[must_use]
    pub fn since(self, earlier: Tick) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}
