//! What stands within the envelope of an object.
//!
//! ```text
//! base     bytes of the head u32, little-endian; the head; an etcd snapshot
//! segment  one message
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read};

use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::Sub;
use crate::base::record::Record;
use crate::node::import::record_of_event;
use crate::wire::mvccpb::Event;

const BASE_HEAD_BYTES_MAX: usize = 4 << 10;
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
    /// The auth revision before it.
    #[prost(uint64, tag = "5")]
    pub auth_revision: u64,
}

impl BaseHead {
    /// What precedes the snapshot.
    #[must_use]
    pub fn framed(&self) -> Vec<u8> {
        [&(self.encoded_len() as u32).to_le_bytes()[..], &self.encode_to_vec()].concat()
    }

    pub(super) fn read(source: &mut dyn Read) -> io::Result<BaseHead> {
        let mut len = [0; 4];
        source.read_exact(&mut len)?;
        let mut head = vec![0; (u32::from_le_bytes(len) as usize).min(BASE_HEAD_BYTES_MAX)];
        source.read_exact(&mut head)?;
        BaseHead::decode(&head[..]).map_err(io::Error::other)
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
