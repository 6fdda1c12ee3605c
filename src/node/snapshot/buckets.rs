//! What a file of etcd holds beside the records: its other buckets, as it writes them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use serde::Serialize;

use crate::base::access::Directory;
use crate::base::effect::{AlarmKind, MOVE_BACK_ALARM};
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, Sub, Term};
use crate::node::member_state::SnapshotMeta;
use crate::node::snapshot::etcd_access;
use crate::shard::mvcc::hash::bucket_key;
use crate::wire::etcdserverpb as pb;

/// The bucket of the records.
const RECORDS: &str = "key";
/// etcd 3.6 refuses a newer storage version, 3.7 upgrades this one, and 3.5 reads none. The file
/// names no version of the cluster, so the restored one decides on its own.
const STORAGE_VERSION: &str = "3.6.0";

/// A bucket with all it holds, in order.
#[derive(Clone, PartialEq, Eq)]
pub struct Bucket {
    /// Its name.
    pub name: &'static str,
    /// Keys and values.
    pub entries: Vec<(Bytes, Bytes)>,
}

impl fmt::Debug for Bucket {
    /// Not what it holds: that of the users has what their passwords came to.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({}, {} entries)", self.name, self.entries.len())
    }
}

impl Bucket {
    /// Whether the records go here.
    #[must_use]
    pub fn is_of_records(&self) -> bool {
        self.name == RECORDS
    }
}

/// All that is in the file but the records, as it was noted.
#[derive(Debug)]
pub struct Contents {
    pub(crate) kept: SnapshotMeta,
    pub(crate) directory: Arc<Directory>,
    pub(crate) members: Vec<pb::Member>,
    pub(crate) compact: Revision,
}

impl Contents {
    /// As of an entry, with these users and leases, and no alarm. A restore names the members.
    #[must_use]
    pub fn of_backup(
        applied: (RaftIndex, Term),
        directory: Directory,
        leases: BTreeMap<LeaseId, i64>,
        compact: Revision,
    ) -> Contents {
        let kept = SnapshotMeta {
            applied,
            leases: leases.into_iter().collect(),
            alarms: Default::default(),
        };
        Contents { kept, directory: Arc::new(directory), members: Vec::new(), compact }
    }

    /// The last entry that it is as of, and the compact revision there.
    #[must_use]
    pub fn as_of(&self) -> (RaftIndex, Revision) {
        (self.kept.applied.0, self.compact)
    }
}

/// A lease as etcd keeps it. What is left of its time is not kept: it begins again, as here.
#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
}

/// A member as etcd keeps it.
#[derive(Serialize)]
struct SnapshotMember<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

/// Raft's voters as etcd keeps them.
#[derive(Serialize)]
struct Voters {
    voters: Vec<u64>,
    auto_leave: bool,
}

impl Contents {
    /// All buckets, by name; that of the records is empty. With many leases this takes a while.
    #[must_use]
    pub fn buckets(&self) -> Vec<Bucket> {
        let Contents { kept, directory, members, compact } = self;
        let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let bucket = |name, entries| Bucket { name, entries };
        let mut meta = vec![(text("confState"), json(&voters(members)))];
        let (RaftIndex(index), Term(term)) = kept.applied;
        meta.push((text("consistent_index"), number(index)));
        if *compact > Revision(0) {
            let (key, len) = bucket_key((*compact, Sub(0)), false);
            let at = Bytes::copy_from_slice(&key[..len]);
            meta.push((text("finishedCompactRev"), at.clone()));
            meta.push((text("scheduledCompactRev"), at));
        }
        meta.push((text("storageVersion"), text(STORAGE_VERSION)));
        meta.push((text("term"), number(term)));
        let alarms = kept.alarms.iter().filter(|alarm| **alarm != MOVE_BACK_ALARM);
        vec![
            bucket("alarm", sorted(alarms.map(alarm).collect())),
            bucket(etcd_access::STATE, etcd_access::state(directory)),
            bucket(etcd_access::ROLES, etcd_access::roles(directory)),
            bucket(etcd_access::USERS, etcd_access::users(directory)),
            bucket("cluster", Vec::new()),
            bucket(RECORDS, Vec::new()),
            bucket("lease", leases(kept)),
            bucket("members", sorted(members.iter().map(member).collect())),
            bucket("members_removed", Vec::new()),
            bucket("meta", meta),
        ]
    }
}

fn leases(kept: &SnapshotMeta) -> Vec<(Bytes, Bytes)> {
    let leases = kept.leases.iter().map(|(id, ttl_s)| {
        let value = SnapshotLease { id: id.0, ttl_s: *ttl_s }.encode_to_vec();
        (Bytes::copy_from_slice(&id.0.to_be_bytes()), value.into())
    });
    sorted(leases.collect())
}

/// An alarm is its own key.
fn alarm((member_id, kind): &(MemberId, AlarmKind)) -> (Bytes, Bytes) {
    let alarm = match kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    let alarm = pb::AlarmMember { member_id: member_id.0, alarm: alarm.into() };
    (alarm.encode_to_vec().into(), Bytes::new())
}

fn member(member: &pb::Member) -> (Bytes, Bytes) {
    let value = SnapshotMember {
        id: member.id,
        peer_urls: &member.peer_ur_ls,
        name: &member.name,
        client_urls: &member.client_ur_ls,
    };
    (format!("{:x}", member.id).into(), json(&value))
}

fn voters(members: &[pb::Member]) -> Voters {
    Voters { voters: members.iter().map(|member| member.id).collect(), auto_leave: false }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("numbers and texts are JSON").into()
}

fn sorted(mut entries: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
    entries.sort_unstable();
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::LeaseId;

    /// What a real etcd 3.7.3 had in its file, apart from the versions.
    #[test]
    fn the_buckets_are_those_of_etcd() {
        let id = 13_668_033_151_171_901_709;
        let member = pb::Member {
            id,
            name: "default".to_owned(),
            peer_ur_ls: vec!["http://127.0.0.1:23801".to_owned()],
            client_ur_ls: vec!["http://127.0.0.1:23791".to_owned()],
            is_learner: false,
        };
        let kept = SnapshotMeta {
            leases: vec![(LeaseId(0x390d_a284_af5d_4d04), 100), (LeaseId(5), 9)],
            alarms: vec![(MemberId(id), AlarmKind::NoSpace), MOVE_BACK_ALARM],
            applied: (RaftIndex(9), Term(2)),
        };
        let directory = Arc::new(Directory::new());
        let contents = Contents { kept, directory, members: vec![member], compact: Revision(2) };
        let buckets = contents.buckets();
        let names: Vec<_> = buckets.iter().map(|bucket| bucket.name).collect();
        assert!(names.is_sorted(), "{names:?}");
        let entries = |name: &str| {
            let found = buckets.iter().find(|bucket| bucket.name == name).expect(name);
            let entries = found.entries.iter();
            entries.map(|(key, value)| format!("{key:?} {value:?}")).collect::<Vec<_>>()
        };
        let compacted = r#"b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0""#;
        assert_eq!(
            entries("meta"),
            [
                r#"b"confState" b"{\"voters\":[13668033151171901709],\"auto_leave\":false}""#,
                r#"b"consistent_index" b"\0\0\0\0\0\0\0\t""#,
                &format!(r#"b"finishedCompactRev" {compacted}"#),
                &format!(r#"b"scheduledCompactRev" {compacted}"#),
                r#"b"storageVersion" b"3.6.0""#,
                r#"b"term" b"\0\0\0\0\0\0\0\x02""#,
            ]
        );
        assert_eq!(
            entries("lease")[1],
            r#"b"9\r\xa2\x84\xaf]M\x04" b"\x08\x84\x9a\xf5\xfa\xca\xd0\xe8\x869\x10d""#
        );
        assert_eq!(
            entries("members"),
            [concat!(
                r#"b"bdae9bbc11dd390d" b"{\"id\":13668033151171901709,"#,
                r#"\"peerURLs\":[\"http://127.0.0.1:23801\"],\"name\":\"default\","#,
                r#"\"clientURLs\":[\"http://127.0.0.1:23791\"]}""#
            )]
        );
        assert_eq!(entries("auth"), [r#"b"authRevision" b"\0\0\0\0\0\0\0\x01""#]);
        assert!(entries("cluster").is_empty());
        assert_eq!(entries("alarm").len(), 1);
    }
}
