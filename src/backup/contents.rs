//! What stands within the envelope of an object.
//!
//! ```text
//! base     bytes of the head u32, little-endian; the head; an etcd snapshot
//! segment  one message
//! ```

use std::collections::BTreeMap;
use std::io::Read;

use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::segmenter::Head;
use super::{ArchiveError, ArchiveFault, Object};
use crate::base::Sub;
use crate::base::record::Record;
use crate::offline::import::record_of_event;
use crate::wire::mvccpb::Event;

const BASE_HEAD_BYTES_MAX: u32 = 4 << 10;
/// A segment ends at 16 MiB, but never within a revision. A longer one than this is refused.
pub(super) const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// What a base says of itself.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct BaseHead {
    /// The ID of the cluster.
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    /// Of the changes of its revision, if it has them.
    #[prost(fixed64, optional, tag = "2")]
    pub digest: Option<u64>,
    /// Bytes of all changes of the timeline, when it was begun.
    #[prost(uint64, tag = "3")]
    pub changed_bytes: u64,
    /// Bytes of the snapshot.
    #[prost(uint64, tag = "4")]
    pub snapshot_bytes: u64,
    /// Its auth revision.
    #[prost(uint64, tag = "5")]
    pub auth_revision: u64,
    /// Whether access control is on. The first release does not say.
    #[prost(bool, tag = "6")]
    pub is_auth_enabled: bool,
}

/// What `AuthStatus` tells.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AccessState {
    /// Whether access control is on.
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    /// It rises with each change of users and roles.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

impl BaseHead {
    /// What precedes the snapshot.
    #[must_use]
    pub fn framed(&self) -> Vec<u8> {
        [&(self.encoded_len() as u32).to_le_bytes()[..], &self.encode_to_vec()].concat()
    }

    pub(super) fn read(source: &mut dyn Read) -> Result<BaseHead, ArchiveError> {
        let (mut len, mut head) = (Vec::new(), Vec::new());
        source.take(4).read_to_end(&mut len)?;
        let len = len.try_into().map_or(0, u32::from_le_bytes);
        source.take(len.min(BASE_HEAD_BYTES_MAX).into()).read_to_end(&mut head)?;
        BaseHead::decode(&head[..]).map_err(|why| ArchiveFault::Damaged.because(why))
    }
}

/// A segment. Its first three fields are as in a base, as of its last revision.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Segment {
    #[prost(fixed64, tag = "1")]
    pub(super) cluster: u64,
    #[prost(fixed64, optional, tag = "2")]
    pub(super) digest: Option<u64>,
    #[prost(uint64, tag = "3")]
    pub(super) changed_bytes: u64,
    /// The granted TTL of each lease that an event names.
    #[prost(btree_map = "int64, int64", tag = "4")]
    pub(super) leases: BTreeMap<i64, i64>,
    #[prost(message, repeated, tag = "5")]
    pub(super) events: Vec<Event>,
    /// As the runner has last seen it.
    #[prost(message, optional, tag = "6")]
    pub(super) access: Option<AccessState>,
    /// Leases that have appeared in the cluster's list, with their TTLs.
    #[prost(btree_map = "int64, int64", tag = "7")]
    pub(super) granted: BTreeMap<i64, i64>,
    /// Leases that have left it.
    #[prost(int64, repeated, tag = "8")]
    pub(super) ended: Vec<i64>,
    /// There are no leases but `granted`.
    #[prost(bool, tag = "9")]
    pub(super) lists_all_leases: bool,
    /// The digest of the revision before the first.
    #[prost(fixed64, optional, tag = "10")]
    pub(super) previous: Option<u64>,
    #[prost(message, optional, tag = "11")]
    pub(super) recent: Option<RecentChanges>,
    /// The first revision of the earlier segments that were still on their way to the archive.
    #[prost(int64, optional, tag = "12")]
    pub(super) unstored_from: Option<i64>,
}

/// The last revisions of a timeline, by which a runner recognizes its history.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RecentChanges {
    /// The first of them.
    #[prost(int64, tag = "1")]
    pub(super) first: i64,
    /// Of their digests.
    #[prost(fixed64, tag = "2")]
    pub(super) digest: u64,
}

/// The tag of `Segment::events`.
pub(super) const EVENTS: u32 = 5;

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The records of the events of one revision, and their digest. `None`: no server makes such
/// events.
pub(super) fn records_of(events: &[Event]) -> Option<(Vec<Record>, u64)> {
    let records = events.iter().zip(0..).map(|(event, sub)| record_of_event(event, Sub(sub)));
    let records: Vec<Record> = records.collect::<Option<_>>()?;
    let digest = records.iter().fold(0, add_to_digest);
    Some((records, digest))
}

pub(super) fn add_to_digest(digest: u64, record: &Record) -> u64 {
    xxh3_64_with_seed(record.hashed_value(), digest)
}

impl BaseHead {
    /// The end of a timeline whose last object is this base.
    pub(super) fn end(&self, base: &Object) -> Head {
        let BaseHead { cluster, digest, changed_bytes, .. } = *self;
        Segment { cluster, digest, changed_bytes, ..Segment::default() }.end(base)
    }
}

impl Segment {
    /// The end of a timeline whose last object is this segment.
    pub(super) fn end(&self, object: &Object) -> Head {
        let Segment { cluster, digest, changed_bytes, recent, .. } = *self;
        let (Object { timeline, mark, .. }, revision) = (*object, object.revisions().1);
        Head { timeline, cluster, revision, digest, recent, refill_from: None, changed_bytes, mark }
    }
}
