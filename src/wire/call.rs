//! What the frontend hands to the node of its core, and what comes back.
//!
//! A call is answered exactly once, but for a watch stream, which is answered until it is gone.
//! Requests are the generated messages; answers hold shared records, so that an answer of any
//! size is references until the frontend writes it out.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::encoded_len_varint;

use super::auth::{AuthAnswer, AuthRequest};
use super::etcdserverpb as pb;
use super::insight::{InsightAnswer, InsightRequest};
use crate::base::effect::AlarmKind;
use crate::base::format::StorageFormat;
use crate::base::kube_key::KeyFlow;
use crate::base::record::{Record, put_bytes_field};
use crate::base::reject::{AuthReject, Reject};
use crate::base::{CoreId, LeaseId, MemberId, RaftIndex, Revision, Term};

/// Names a call on the core that took it: the connection's slot and the call's on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId {
    /// Slot of the connection, unique among the open ones.
    pub connection: u32,
    /// Number of the call on its connection, never used twice.
    pub call: u32,
}

/// Who gets the answer to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyTo {
    /// A client of this member.
    Client {
        /// The core that took the call.
        core: CoreId,
        /// The call on that core.
        call: CallId,
    },
    /// Another member, which has forwarded the call of its client.
    Peer(PeerCall),
    /// This member itself.
    Internal(InternalCall),
}

/// Names a call that another member has forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerCall {
    /// That member.
    pub member: MemberId,
    /// The start of that member which sent the call. Each start numbers its calls from 1.
    pub incarnation: u64,
    /// The call's number.
    pub number: u32,
}

/// The calls that a member makes while it compares its state with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InternalCall {
    /// Computes this member's HashKV.
    Hash,
    /// Raises the CORRUPT alarm.
    Alarm,
    /// Sums up a span for an audit.
    Audit,
}

/// What a client asks, checked as far as the request alone allows.
#[derive(Clone, Debug)]
pub enum Request {
    /// Read a range.
    Range(pb::RangeRequest),
    /// Set a key.
    Put(pb::PutRequest),
    /// Delete a range.
    DeleteRange(pb::DeleteRangeRequest),
    /// Compare and act.
    Txn(pb::TxnRequest),
    /// Forget history.
    Compact(pb::CompactionRequest),
    /// Create a lease. The ID is chosen by the node if it is 0.
    LeaseGrant(pb::LeaseGrantRequest),
    /// End a lease and delete its keys.
    LeaseRevoke(LeaseId),
    /// Renew a lease.
    LeaseKeepAlive(LeaseId),
    /// How long a lease has left, and its keys if asked.
    LeaseTimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether the keys are wanted.
        keys: bool,
    },
    /// All leases.
    LeaseLeases,
    /// List, raise or clear alarms.
    Alarm(pb::AlarmRequest),
    /// How the member does.
    Status,
    /// etcd's hash of all records up to a revision; 0 for the current one.
    HashKv(Revision),
    /// A hash of this member's whole content.
    Hash,
    /// The members, after a read index if `linearizable`.
    MemberList {
        /// Whether the list must be the group's newest.
        linearizable: bool,
    },
    /// Make the page files as short as they can be.
    Defragment,
    /// Let the member of this ID lead.
    MoveLeader(MemberId),
    /// Change who belongs to the group.
    ChangeMembers(MemberRequest),
    /// Prepare the group for an older release, or stop preparing.
    Downgrade(pb::DowngradeRequest),
    /// The storage format, as this member knows it.
    Format,
    /// Give the cluster the newest storage format.
    UpgradeFormat,
    /// One message of a watch stream; all messages of a stream come under the same call.
    Watch(pb::WatchRequest),
    /// The next part of a snapshot; the first time, begins it.
    Snapshot(Arc<SnapshotTicket>),
    /// Users and roles.
    Auth(AuthRequest),
    /// Who loads the member, and what fills its store.
    Insight(Box<InsightRequest>),
}

impl Request {
    /// Its line in the fair queues, by its first key. Keys of Kubernetes begin with `prefix`.
    #[must_use]
    pub fn flow(&self, prefix: &str) -> KeyFlow {
        KeyFlow::of(prefix, self.first_key(), self.write_bytes().unwrap_or(usize::MAX))
    }

    /// Whether a cluster with this storage format can hold what the request writes.
    #[must_use]
    pub fn fits(&self, format: StorageFormat) -> bool {
        // The frontend has checked the limit of the newest format.
        format == StorageFormat::NEWEST
            || self.write_bytes().is_none_or(|bytes| bytes <= format.request_bytes_max())
    }

    /// Bytes of the message of a put, a delete or a transaction.
    fn write_bytes(&self) -> Option<usize> {
        match self {
            Request::Put(put) => Some(put.encoded_len()),
            Request::DeleteRange(delete) => Some(delete.encoded_len()),
            Request::Txn(txn) => Some(txn.encoded_len()),
            _ => None,
        }
    }

    /// Empty if it names no key.
    #[must_use]
    pub fn first_key(&self) -> &[u8] {
        match self {
            Request::Range(range) => &range.key,
            Request::Put(put) => &put.key,
            Request::DeleteRange(delete) => &delete.key,
            Request::Txn(txn) => first_key(txn).unwrap_or_default(),
            _ => &[],
        }
    }
}

fn first_key(txn: &pb::TxnRequest) -> Option<&[u8]> {
    use pb::request_op::Request as Op;
    let mut ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    txn.compare.first().map(|compare| &compare.key[..]).or_else(|| match ops.next()? {
        Op::RequestRange(range) => Some(&range.key),
        Op::RequestPut(put) => Some(&put.key),
        Op::RequestDeleteRange(delete) => Some(&delete.key),
        Op::RequestTxn(nested) => first_key(nested),
    })
}

/// A change of members that a client wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// Another one belongs to the group.
    Add {
        /// Where others will reach it.
        peer_urls: Vec<String>,
        /// Whether it has no vote until it is promoted.
        is_learner: bool,
    },
    /// The member of this ID does not belong to the group any more.
    Remove(MemberId),
    /// A member is reached elsewhere.
    Update {
        /// Its ID.
        id: MemberId,
        /// Where.
        peer_urls: Vec<String>,
    },
    /// A learner votes from now on.
    Promote(MemberId),
}

/// Names a snapshot, for as long as a client wants it: when the last copy is gone, so is what was
/// gathered for it.
#[derive(Debug)]
pub struct SnapshotTicket;

/// What the node answers.
#[derive(Clone, Debug)]
pub enum Answer {
    /// To `Range`.
    Range(RangeAnswer),
    /// To `Put`.
    Put(PutAnswer),
    /// To `DeleteRange`.
    DeleteRange(DeleteRangeAnswer),
    /// To `Txn`.
    Txn(TxnAnswer),
    /// To `Format`.
    Format(FormatAnswer),
    /// To `Compact`, `Defragment` and `UpgradeFormat`: the header alone.
    Header(Revision),
    /// To `MoveLeader`: it leads.
    LeaderMoved,
    /// To a change that adds a member: its ID, and all members.
    MemberAdded(MemberId, Vec<pb::Member>),
    /// To `Downgrade`: nothing is prepared.
    Downgrade(Revision),
    /// To `LeaseGrant`.
    LeaseGrant {
        /// For the header.
        revision: Revision,
        /// The lease.
        id: LeaseId,
        /// The TTL in force, in seconds.
        ttl_s: i64,
    },
    /// To `LeaseRevoke`.
    LeaseRevoke(Revision),
    /// To `LeaseKeepAlive`; a TTL of 0 says that there is no such lease.
    LeaseKeepAlive {
        /// For the header.
        revision: Revision,
        /// The lease.
        id: LeaseId,
        /// The new TTL in seconds.
        ttl_s: i64,
    },
    /// To `LeaseTimeToLive`; a TTL of -1 says that there is no such lease.
    LeaseTimeToLive {
        /// For the header.
        revision: Revision,
        /// The lease.
        id: LeaseId,
        /// Seconds left.
        ttl_s: i64,
        /// The TTL as granted.
        granted_s: i64,
        /// Its keys, ascending, if asked.
        keys: Vec<Bytes>,
    },
    /// To `LeaseLeases`, soonest to expire first.
    LeaseLeases {
        /// For the header.
        revision: Revision,
        /// The leases.
        ids: Vec<LeaseId>,
    },
    /// To `Alarm`.
    Alarm {
        /// For the header.
        revision: Revision,
        /// The alarms listed, raised or cleared.
        alarms: Vec<(MemberId, AlarmKind)>,
    },
    /// To `Status`.
    Status(StatusAnswer),
    /// To `HashKv`.
    HashKv {
        /// For the header.
        revision: Revision,
        /// CRC-32C as etcd computes it.
        hash: u32,
        /// Compact revision at the start of the pass; -1 if none.
        compact: Revision,
        /// Revision that was hashed.
        hashed: Revision,
    },
    /// To `Hash`.
    Hash {
        /// For the header.
        revision: Revision,
        /// CRC-32C over this member's own content.
        hash: u32,
    },
    /// To `MemberList`.
    MemberList(Vec<pb::Member>),
    /// To `Auth`.
    Auth {
        /// For the header.
        revision: Revision,
        /// The rest.
        answer: AuthAnswer,
    },
    /// To `Snapshot`.
    Snapshot(SnapshotPart),
    /// To `Insight`.
    Insight(Box<InsightAnswer>),
}

/// To Format.
#[derive(Clone, Debug)]
pub struct FormatAnswer {
    /// For the header.
    pub revision: Revision,
    /// The format in force.
    pub format: StorageFormat,
    /// Members that keep the cluster from an upgrade.
    pub unready: Vec<MemberId>,
    /// What `move-back` needs to know of this member.
    pub settings: Arc<super::ringbolt::MemberSettings>,
}

/// A part of a snapshot: of the file, or at last its digest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The bytes.
    pub bytes: Bytes,
    /// Bytes of the file that follow.
    pub remaining: u64,
    /// Whether these are the SHA-256 of the file, after which nothing follows.
    pub is_digest: bool,
}

/// To a Range.
#[derive(Clone, Debug, Default)]
pub struct RangeAnswer {
    /// For the header: the store's revision when it was read.
    pub revision: Revision,
    /// What precedes the records: of a long list of keys most of them.
    pub encoded: EncodedKeys,
    /// The versions, in the order asked for; without their values if keys alone were.
    pub records: Vec<Arc<Record>>,
    /// Whether there was more than the limit.
    pub more: bool,
    /// Keys in the range, whatever limit and filters say.
    pub count: u64,
}

impl RangeAnswer {
    /// How many versions it shows.
    #[must_use]
    pub fn keys(&self) -> u64 {
        (self.encoded.keys + self.records.len()) as u64
    }
}

/// Keys with what is known of them but their values, as a RangeResponse shows them. They take a
/// quarter of the memory that records would.
#[derive(Clone, Debug, Default)]
pub struct EncodedKeys {
    /// Fields `kvs`, one after the other.
    pub fields: Vec<Bytes>,
    /// How many there are.
    pub keys: usize,
}

impl EncodedKeys {
    /// Adds what shows these records, which have no values.
    pub fn push(&mut self, records: Vec<Arc<Record>>) {
        const KVS: u8 = 2;
        self.keys += records.len();
        let field_len = |record: &Arc<Record>| {
            let len = record.kv().len();
            1 + encoded_len_varint(len as u64) + len
        };
        let mut fields = BytesMut::with_capacity(records.iter().map(field_len).sum());
        for record in records {
            put_bytes_field(&mut fields, KVS, record.kv());
        }
        self.fields.push(fields.freeze());
    }

    /// Bytes of all fields.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.fields.iter().map(Bytes::len).sum()
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }
}

/// To a Put.
#[derive(Clone, Debug, Default)]
pub struct PutAnswer {
    /// For the header: the put's own revision.
    pub revision: Revision,
    /// The version before, if it was asked for and there was one.
    pub previous: Option<Arc<Record>>,
}

/// To a DeleteRange.
#[derive(Clone, Debug, Default)]
pub struct DeleteRangeAnswer {
    /// For the header.
    pub revision: Revision,
    /// Keys deleted.
    pub deleted: u64,
    /// The versions before, ascending, if asked for.
    pub previous: Vec<Arc<Record>>,
}

/// To a Txn, also nested.
#[derive(Clone, Debug, Default)]
pub struct TxnAnswer {
    /// For the header; a nested one's header stays empty.
    pub revision: Revision,
    /// Whether all compares held.
    pub succeeded: bool,
    /// One per operation of the branch taken.
    pub ops: Vec<OpAnswer>,
}

/// To one operation of a Txn.
#[derive(Clone, Debug)]
pub enum OpAnswer {
    /// To a Range.
    Range(RangeAnswer),
    /// To a Put.
    Put(PutAnswer),
    /// To a DeleteRange.
    DeleteRange(DeleteRangeAnswer),
    /// To a nested Txn.
    Txn(TxnAnswer),
}

/// To Status.
#[derive(Clone, Debug, Default)]
pub struct StatusAnswer {
    /// For the header.
    pub revision: Revision,
    /// Bytes of the store as the quota counts them.
    pub db_bytes: u64,
    /// Bytes of the store that are in use.
    pub db_bytes_in_use: u64,
    /// The quota in force; 0 if there is none.
    pub quota_bytes: i64,
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Newest committed index.
    pub index: RaftIndex,
    /// Newest applied index.
    pub applied: RaftIndex,
    /// Current term.
    pub term: Term,
    /// Alarms in force.
    pub alarms: Vec<(MemberId, AlarmKind)>,
    /// Whether the member has no vote yet.
    pub is_learner: bool,
    /// Whether this member of a cluster has no space for what the leader sends.
    pub is_disk_full: bool,
}

/// What a call that is answered once gets.
pub type Reply = Result<Answer, Reject>;

/// One message to a watch stream.
#[derive(Clone, Debug)]
pub struct WatchMessage {
    /// The watcher; -1 for an answer to a manual progress request or to a refused create.
    pub watch_id: i64,
    /// For the header.
    pub revision: Revision,
    /// What it says.
    pub body: WatchBody,
}

impl WatchMessage {
    /// What every message counts on its stream beside its events.
    pub const OVERHEAD_BYTES: usize = 64;

    /// What the message counts on its stream until it has left. Hub and frontend both count so.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let events = match &self.body {
            WatchBody::Events { events, .. } => events.iter().map(Bytes::len).sum(),
            _ => 0,
        };
        WatchMessage::OVERHEAD_BYTES + events
    }

    /// How many events it carries. This goes through all of them.
    #[must_use]
    pub fn events(&self) -> usize {
        let WatchBody::Events { events, .. } = &self.body else { return 0 };
        let mut count = 0;
        for mut rest in events.iter().map(|piece| &piece[..]) {
            // A tag of one byte, the length, and the event.
            while let Some(mut field) = rest.get(1..)
                && let Ok(len) = prost::encoding::decode_varint(&mut field)
            {
                (rest, count) = (field.get(len as usize..).unwrap_or_default(), count + 1);
            }
        }
        count
    }
}

/// What a message to a watch stream says.
#[derive(Clone, Debug)]
pub enum WatchBody {
    /// The watcher exists.
    Created,
    /// The watcher does not exist: refused at once (`created` and `canceled` both set).
    Refused(WatchRefusal),
    /// The watcher is gone because the client asked.
    Canceled,
    /// The watcher is gone because its start was compacted away; the header has no revision.
    Compacted(Revision),
    /// Events in order. Each is the encoded `events` field, tag and length included.
    Events {
        /// The fields, ready to stand one after the other. A piece holds one or more of them.
        events: Vec<Bytes>,
        /// Whether more pieces of the same revision follow.
        fragment: bool,
    },
    /// Everything up to the header's revision was sent.
    Progress,
    /// The answer to an empty request: all earlier requests are served. Clients never see it.
    Served,
}

/// Why a watcher was refused at creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRefusal {
    /// The user lacks the permission.
    Denied(AuthReject),
    /// The watch ID is in use on the stream.
    DuplicateId,
    /// The range can hold no key.
    EmptyRange,
    /// The start revision is negative.
    NegativeStart,
}
