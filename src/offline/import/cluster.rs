//! What etcd's bolt file says of its cluster.
//!
//! ```text
//! bucket           key              value
//! members          an ID, in hex    JSON
//! members_removed  an ID, in hex    any
//! cluster          clusterVersion   text
//!                  downgrade        JSON
//! meta             confState        JSON: the members as raft knows them
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde_json::Value;

use super::{EtcdFile, ImportError};
use crate::base::effect::{AlarmKind, Effect};
use crate::base::members::{Member, MemberChange, MemberRole, Members};
use crate::base::{MemberId, RaftIndex, Term};
use crate::bolt::read::{BoltEntry, BoltSource};

/// Members of a file, and bytes of each one's entry.
const MEMBERS_MAX: usize = 64;
const MEMBER_BYTES_MAX: usize = 4 << 10;
/// Members that a cluster may have removed.
const REMOVED_MAX: usize = 100_000;
/// The versions of etcd whose requests are translated.
const VERSIONS: [&str; 3] = ["3.5.", "3.6.", "3.7."];

#[derive(Deserialize)]
struct EtcdMember {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", default)]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
    #[serde(default)]
    name: String,
}

/// The members as raft knows them.
#[derive(Clone, PartialEq, Deserialize, Message)]
struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    #[serde(default)]
    learners: Vec<u64>,
}

impl ConfState {
    fn names(&self, members: &Members) -> bool {
        let sorted = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<BTreeSet<_>>();
        members.voters().eq(sorted(&self.voters)) && members.learners().eq(sorted(&self.learners))
    }
}

/// The layers of a file `*.snap`.
#[derive(Clone, PartialEq, Message)]
struct SnapFile {
    #[prost(message, optional, tag = "2")]
    snapshot: Option<RaftSnapshot>,
}

#[derive(Clone, PartialEq, Message)]
struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    v2_store: Bytes,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    members: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

/// What a file `*.snap` says.
#[derive(Debug, Default)]
pub struct EtcdSnap {
    /// The last entry that it covers.
    pub last: (RaftIndex, Term),
    /// The v2 store as JSON.
    pub v2_store: Bytes,
    members: Option<ConfState>,
}

impl EtcdSnap {
    /// `None`: it is no such file.
    #[must_use]
    pub fn read(file: Bytes) -> Option<EtcdSnap> {
        let RaftSnapshot { v2_store, metadata } = SnapFile::decode(file).ok()?.snapshot?;
        let SnapshotMetadata { members, index, term } = metadata.unwrap_or_default();
        Some(EtcdSnap { last: (RaftIndex(index), Term(term)), v2_store, members })
    }
}

impl<S: BoltSource> EtcdFile<S> {
    /// The members, and those that were removed.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn members(&self) -> Result<Members, ImportError> {
        let mut members = Members::default();
        let wrong = |bucket| ImportError::Entry { bucket, what: "what is no member" };
        for BoltEntry { value, .. } in self.entries("members", MEMBERS_MAX)? {
            members.apply(&member_of(&value).ok_or(wrong("members"))?);
        }
        for BoltEntry { key, .. } in self.entries("members_removed", REMOVED_MAX)? {
            let id = str::from_utf8(&key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
            let id = MemberId(id.ok_or(wrong("members_removed"))?);
            members.apply(&MemberChange { id, member: None });
        }
        Ok(members)
    }

    /// The version of the cluster up to its last dot, such as `3.6.`. Empty if it has none yet.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn minor_version(&self) -> Result<String, ImportError> {
        let version = self.value("cluster", b"clusterVersion")?;
        let version = String::from_utf8_lossy(&version);
        Ok(version.trim_end_matches(|it: char| it.is_ascii_digit()).to_owned())
    }

    /// Why Ringbolt cannot go on in this cluster, with the remedy. `logged` are the members by
    /// etcd's log, if the file may be older than `members`.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn obstacle(
        &self,
        members: &Members,
        snap: &EtcdSnap,
        logged: Option<&Members>,
    ) -> Result<Option<&'static str>, ImportError> {
        let version = self.minor_version()?;
        let downgrade = serde_json::from_slice::<Value>(&self.value("cluster", b"downgrade")?);
        let raft = serde_json::from_slice::<ConfState>(&self.value("meta", b"confState")?);
        // The store has raft's members only after a change. A restore leaves those of the backup.
        let agrees = raft.iter().chain(&snap.members).any(|raft| raft.names(members))
            || logged.is_some_and(|it| {
                it.voters().eq(members.voters()) && it.learners().eq(members.learners())
            });
        let is_corrupt = |it: &Effect| matches!(it, Effect::Alarm { kind: AlarmKind::Corrupt, .. });
        Ok(if !VERSIONS.contains(&&version[..]) {
            Some("its cluster is not at version 3.5, 3.6 or 3.7: run all members with one of these")
        } else if downgrade.is_ok_and(|it| it["enabled"] == true) {
            Some("a downgrade is under way: finish it, or run `etcdctl downgrade cancel`")
        } else if self.alarms()?.iter().any(is_corrupt) {
            Some("it has the alarm CORRUPT: replace the damaged member, and disarm the alarm")
        } else if !agrees {
            Some(
                "its list of members is not that of raft: upgrade it to etcd 3.5.26 or later, \
                  or restore a snapshot",
            )
        } else {
            None
        })
    }

    /// Empty if there is no such key.
    fn value(&self, bucket: &'static str, key: &[u8]) -> Result<Bytes, ImportError> {
        let found = self.entries(bucket, MEMBERS_MAX)?.into_iter().find(|entry| entry.key == key);
        Ok(found.map(|entry| entry.value).unwrap_or_default())
    }

    fn entries(&self, bucket: &'static str, most: usize) -> Result<Vec<BoltEntry>, ImportError> {
        let mut entries = Vec::new();
        let Some(mut cursor) = self.reader().bucket(bucket.as_bytes())? else { return Ok(entries) };
        while let Some(entry) = self.reader().next(&mut cursor)? {
            if entries.len() == most || entry.key.len() + entry.value.len() > MEMBER_BYTES_MAX {
                return Err(ImportError::Entry {
                    bucket,
                    what: "more than this store keeps of it",
                });
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// Reads a member from etcd's JSON.
pub(crate) fn member_of(json: &[u8]) -> Option<MemberChange> {
    let EtcdMember { id, peer_urls, client_urls, is_learner, name } =
        serde_json::from_slice(json).ok()?;
    let role = if is_learner { MemberRole::Learner } else { MemberRole::Voter };
    checked_member(MemberId(id), Member { role, name, peer_urls, client_urls })
}

/// `None` for texts that a line of the identity file could not hold.
pub(crate) fn checked_member(id: MemberId, member: Member) -> Option<MemberChange> {
    let is_url = |url: &String| !url.contains(|it: char| it <= ' ' || it == ',') && !url.is_empty();
    let has_urls = !member.peer_urls.is_empty() && member.peer_urls.iter().all(is_url);
    let is_valid = id.0 != 0 && has_urls && !member.name.contains(char::is_control);
    is_valid.then_some(MemberChange { id, member: Some(member) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snap(v2_store: &'static str) -> Vec<u8> {
        let members = Some(ConfState { voters: vec![9, 7], learners: Vec::new() });
        let (v2_store, metadata) =
            (v2_store.into(), Some(SnapshotMetadata { members, index: 8, term: 2 }));
        SnapFile { snapshot: Some(RaftSnapshot { v2_store, metadata }) }.encode_to_vec()
    }

    #[test]
    fn a_snap_file_shows_its_members_and_its_last_entry() {
        let read = |bytes: &[u8]| EtcdSnap::read(Bytes::copy_from_slice(bytes));
        let filled = snap("{}");
        let found = read(&filled).expect("a file");
        assert_eq!((found.last, &found.v2_store[..]), ((RaftIndex(8), Term(2)), &b"{}"[..]));
        let members =
            |ids: [u64; 2]| Members::founding(ids.map(|id| (MemberId(id), Member::default())));
        let raft = found.members.expect("members");
        assert!(raft.names(&members([7, 9])) && !raft.names(&members([7, 8])));
        assert!((0..filled.len()).all(|len| read(&filled[..len]).is_none()));
    }
}
