//! What stands where in etcd's bolt file.
//!
//! ```text
//! bucket  key                                   value
//! key     revision i64, '_', sub u64, and a 't' mvccpb.KeyValue; of a deletion the key alone
//!         after a deletion, big-endian
//! lease   its ID, i64 big-endian                leasepb.Lease: ID, TTL, TTL that was left
//! alarm   etcdserverpb.AlarmMember              none
//! meta    finishedCompactRev,                   as a key of the bucket key
//!         scheduledCompactRev
//!         consistent_index, term                u64, big-endian: the last entry of the log in it
//!         storageVersion                        text
//! auth    authEnabled                           1 if it is on
//!         authRevision                          u64, big-endian
//! authRoles, authUsers: a name                  authpb.Role, authpb.User
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::Message;

use super::ImportError;
use crate::base::access::Directory;
use crate::base::alarms::AlarmCause;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::limits::{
    ACCESS_BYTES_MAX, ACCESS_ENTRY_BYTES_MAX, ACCESS_NAME_BYTES_MAX, COUNT_MAX, LEASE_TTL_MAX_S,
    REQUEST_BYTES_CEILING,
};
use crate::base::record::{PutFields, Record};
use crate::base::{ChangeId, LeaseId, MemberId, Revision, Sub, Term};
use crate::bolt::read::{BoltEntry, BoltReader, BoltSource, BucketCursor};
use crate::node::snapshot::etcd_access;
use crate::wire::etcdserverpb::{AlarmMember, AlarmType};
use crate::wire::mvccpb::event::EventType;
use crate::wire::mvccpb::{Event, KeyValue};

/// Bytes of a key and its value together.
pub(super) const PAIR_BYTES_MAX: usize = REQUEST_BYTES_CEILING;
/// Bytes of a key that are shown.
const SHOWN_BYTES: usize = 200;

/// What a file says beside its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The compact revision, though the compaction may not have ended; -1: there was none.
    pub compact: Revision,
    /// The last entry of etcd's log that the file holds.
    pub consistent_index: u64,
    /// Its term; 0 if the file does not say.
    pub term: Term,
    /// Version of the storage; empty for an etcd below 3.6.
    pub version: String,
    /// Whether it names more than one member.
    pub has_peers: bool,
}

/// A change of the keyspace.
#[derive(Debug)]
pub(super) struct ImportedChange {
    pub(super) at: ChangeId,
    /// `None`: a mark of `etcdutl --bump-revision`, which is no change of a key.
    pub(super) record: Option<Arc<Record>>,
    /// Bytes of the entry.
    pub(super) bytes: usize,
}

/// An etcd's file, or a snapshot of one.
#[derive(Debug)]
pub struct EtcdFile<S> {
    reader: BoltReader<S>,
    facts: Facts,
}

#[derive(Clone, PartialEq, Message)]
struct ImportedLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
}

impl<S: BoltSource> EtcdFile<S> {
    /// Opens a file of so many bytes.
    ///
    /// # Errors
    /// [`ImportError`]: it is no such file, or damaged.
    pub fn open(source: S, file_bytes: u64) -> Result<EtcdFile<S>, ImportError> {
        let reader = BoltReader::open(source, file_bytes)?;
        if reader.bucket(b"key")?.is_none() {
            return Err(ImportError::Entry {
                bucket: "key",
                what: "nothing: there is no such bucket",
            });
        }
        let facts = facts(&reader)?;
        Ok(EtcdFile { reader, facts })
    }

    /// What it says beside its keys.
    #[must_use]
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Bytes of its pages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.reader.bytes()
    }

    pub(super) fn reader(&self) -> &BoltReader<S> {
        &self.reader
    }

    /// All changes, at their beginning.
    pub(super) fn changes(&self) -> Result<BucketCursor, ImportError> {
        Ok(self.reader.bucket(b"key")?.expect("it was there when the file was opened"))
    }

    pub(super) fn next_change(
        &self,
        changes: &mut BucketCursor,
    ) -> Result<Option<ImportedChange>, ImportError> {
        let entry = self.reader.next(changes)?;
        entry.map(|entry| change_of(&entry)).transpose()
    }

    /// All records, in the order of their revisions.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn records(&self) -> Result<FileRecords<'_, S>, ImportError> {
        Ok(FileRecords { file: self, cursor: self.changes()? })
    }

    /// The granted TTL of each lease.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn lease_ttls(&self) -> Result<BTreeMap<LeaseId, i64>, ImportError> {
        let (mut leases, mut ttls) = (self.leases()?, BTreeMap::new());
        while let Some(Effect::Grant { id, ttl_s }) = self.next_lease(&mut leases)? {
            ttls.insert(id, ttl_s);
        }
        Ok(ttls)
    }

    /// Users and roles, with their state.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn directory(&self) -> Result<Directory, ImportError> {
        let mut directory = Directory::new();
        for effect in self.access()? {
            if let Effect::Access(change) = effect {
                directory.apply(&change);
            }
        }
        Ok(directory)
    }

    /// All leases, at their beginning; `None`: there is no place for any.
    pub(super) fn leases(&self) -> Result<Option<BucketCursor>, ImportError> {
        Ok(self.reader.bucket(b"lease")?)
    }

    pub(super) fn next_lease(
        &self,
        leases: &mut Option<BucketCursor>,
    ) -> Result<Option<Effect>, ImportError> {
        let Some(leases) = leases else { return Ok(None) };
        let Some(entry) = self.reader.next(leases)? else { return Ok(None) };
        let wrong = |what| ImportError::Entry { bucket: "lease", what };
        let ImportedLease { id, ttl_s } =
            ImportedLease::decode(entry.value).map_err(|_| wrong("what is no lease"))?;
        if id == 0 || entry.key != id.to_be_bytes()[..] {
            return Err(wrong("a lease under another's ID"));
        }
        if !(1..=LEASE_TTL_MAX_S).contains(&ttl_s) {
            return Err(wrong("a lease whose TTL is out of range"));
        }
        Ok(Some(Effect::Grant { id: LeaseId(id), ttl_s }))
    }

    /// Users and roles.
    pub(crate) fn access(&self) -> Result<Vec<Effect>, ImportError> {
        let mut found = Vec::new();
        let kinds = [
            (etcd_access::ROLES, etcd_access::role_of as fn(&[u8], &[u8]) -> _),
            (etcd_access::USERS, etcd_access::user_of),
        ];
        for (bucket, read) in kinds {
            for (key, value) in access_entries(&self.reader, bucket)? {
                found.push(read(&key, &value).map_err(|what| ImportError::Entry { bucket, what })?);
            }
        }
        let bucket = etcd_access::STATE;
        let state = etcd_access::state_of(&access_entries(&self.reader, bucket)?);
        found.push(state.map_err(|what| ImportError::Entry { bucket, what })?);
        Ok(found.into_iter().map(|change| Effect::Access(Arc::new(change))).collect())
    }

    /// Alarms in force. There are two kinds, and one of each for a member at most.
    pub(crate) fn alarms(&self) -> Result<Vec<Effect>, ImportError> {
        let Some(mut alarms) = self.reader.bucket(b"alarm")? else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        while let Some(entry) = self.reader.next(&mut alarms)? {
            let wrong = |what| ImportError::Entry { bucket: "alarm", what };
            let alarm = AlarmMember::decode(entry.key).map_err(|_| wrong("what is no alarm"))?;
            let kind = match alarm.alarm() {
                AlarmType::Nospace => AlarmKind::NoSpace,
                AlarmType::Corrupt => AlarmKind::Corrupt,
                AlarmType::None => return Err(wrong("an alarm of no kind")),
            };
            let raised = Some(AlarmCause::Other);
            found.push(Effect::Alarm { member: MemberId(alarm.member_id), kind, raised });
        }
        Ok(found)
    }
}

/// A way through the records of a file.
#[derive(Debug)]
pub struct FileRecords<'f, S> {
    file: &'f EtcdFile<S>,
    cursor: BucketCursor,
}

type RevisionRecord = (Revision, Option<Arc<Record>>);

impl<S: BoltSource> FileRecords<'_, S> {
    /// The next one, with its revision. A revision that a restore has skipped to has no record.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn next_record(&mut self) -> Result<Option<RevisionRecord>, ImportError> {
        Ok(self.file.next_change(&mut self.cursor)?.map(|change| (change.at.0, change.record)))
    }
}

/// The record of an event at this place of its revision. `None`: no change makes such an event.
#[must_use]
pub fn record_of_event(event: &Event, sub: Sub) -> Option<Record> {
    let (kv, is_tombstone) = (event.kv.as_ref()?, event.r#type() == EventType::Delete);
    let revision = Some(Revision(kv.mod_revision))
        .filter(|it| (1..=COUNT_MAX).contains(&it.0.cast_unsigned()))?;
    is_possible(kv, revision, is_tombstone).then(|| record_of(kv, (revision, sub), is_tombstone))
}

/// Whether a change at this revision sets such fields.
fn is_possible(kv: &KeyValue, revision: Revision, is_tombstone: bool) -> bool {
    let KeyValue { key, create_revision, mod_revision, version, .. } = kv;
    let is_put = *mod_revision == revision.0
        && (1..=revision.0).contains(create_revision)
        && (1..=COUNT_MAX).contains(&version.cast_unsigned())
        && (*version > 1 || *create_revision == revision.0);
    !key.is_empty() && (is_tombstone || is_put)
}

/// Reads a bucket about users and roles, whose entries are short.
fn access_entries<S: BoltSource>(
    reader: &BoltReader<S>,
    bucket: &'static str,
) -> Result<Vec<(Bytes, Bytes)>, ImportError> {
    let Some(mut cursor) = reader.bucket(bucket.as_bytes())? else { return Ok(Vec::new()) };
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while let Some(BoltEntry { key, value, .. }) = reader.next(&mut cursor)? {
        bytes += key.len() + value.len();
        let is_long = key.len() > ACCESS_NAME_BYTES_MAX || value.len() > ACCESS_ENTRY_BYTES_MAX;
        if is_long || bytes > ACCESS_BYTES_MAX {
            return Err(ImportError::Entry { bucket, what: "more than this store keeps of it" });
        }
        entries.push((key, value));
    }
    Ok(entries)
}

fn facts<S: BoltSource>(reader: &BoltReader<S>) -> Result<Facts, ImportError> {
    let has_peers = match reader.bucket(b"members")? {
        Some(mut members) => {
            reader.next(&mut members)?.is_some() && reader.next(&mut members)?.is_some()
        }
        None => false,
    };
    let mut facts = Facts {
        compact: Revision(-1),
        consistent_index: 0,
        term: Term(0),
        version: String::new(),
        has_peers,
    };
    if let Some(mut meta) = reader.bucket(b"meta")? {
        while let Some(BoltEntry { key, value, .. }) = reader.next(&mut meta)? {
            match &key[..] {
                b"finishedCompactRev" | b"scheduledCompactRev" => {
                    let (revision, _, _) = place_of(&value, "meta")?;
                    facts.compact = facts.compact.max(revision);
                }
                b"consistent_index" => facts.consistent_index = number_of(&value)?,
                b"term" => facts.term = Term(number_of(&value)?),
                b"storageVersion" => facts.version = String::from_utf8_lossy(&value).into_owned(),
                _ => {}
            }
        }
    }
    Ok(facts)
}

fn number_of(value: &[u8]) -> Result<u64, ImportError> {
    let what = "an index or a term of the log that is no number";
    let bytes = value.try_into().map_err(|_| ImportError::Entry { bucket: "meta", what })?;
    Ok(u64::from_be_bytes(bytes))
}

/// Refuses a key and a value that are longer than Ringbolt holds.
pub(crate) fn check_size(key: &[u8], value: &[u8]) -> Result<(), ImportError> {
    let bytes = key.len() + value.len();
    if bytes <= PAIR_BYTES_MAX {
        return Ok(());
    }
    let key = String::from_utf8_lossy(&key[..key.len().min(SHOWN_BYTES)]).into_owned();
    Err(ImportError::Large { key, bytes })
}

/// A change's place in history, and whether it is a deletion.
pub(super) fn place_of(
    mut key: &[u8],
    bucket: &'static str,
) -> Result<(Revision, Sub, bool), ImportError> {
    let wrong = ImportError::Entry { bucket, what: "a revision that is none" };
    let is_tombstone = match key.len() {
        17 => false,
        18 if key[17] == b't' => true,
        _ => return Err(wrong),
    };
    let (revision, separator, sub) = (key.get_u64(), key.get_u8(), key.get_u64());
    match u32::try_from(sub) {
        Ok(sub) if separator == b'_' && revision <= COUNT_MAX => {
            Ok((Revision(revision.cast_signed()), Sub(sub), is_tombstone))
        }
        _ => Err(wrong),
    }
}

pub(super) fn change_of(entry: &BoltEntry) -> Result<ImportedChange, ImportError> {
    let wrong = |what| ImportError::Entry { bucket: "key", what };
    let (revision, sub, is_tombstone) = place_of(&entry.key, "key")?;
    let bytes = entry.key.len() + entry.value.len();
    if entry.value.is_empty() {
        return Ok(ImportedChange { at: (revision, sub), record: None, bytes });
    }
    let kv = KeyValue::decode(entry.value.clone()).map_err(|_| wrong("what is no version"))?;
    check_size(&kv.key, &kv.value)?;
    let record = record_of(&kv, (revision, sub), is_tombstone);
    // What is hashed has to be what etcd hashes; and fields have to be such as a change sets.
    let is_same = record.hashed_value() == &entry.value[..];
    if !is_same || !is_possible(&kv, revision, is_tombstone) {
        return Err(wrong("a version that no change makes"));
    }
    Ok(ImportedChange { at: (revision, sub), record: Some(Arc::new(record)), bytes })
}

fn record_of(kv: &KeyValue, (revision, sub): ChangeId, is_tombstone: bool) -> Record {
    let KeyValue { key, value, create_revision, version, lease, .. } = kv;
    if is_tombstone {
        return Record::tombstone(key, revision, sub);
    }
    let (key, value): (&Bytes, &Bytes) = (key, value);
    Record::put(PutFields {
        key,
        value,
        revision,
        sub,
        create: Revision(*create_revision),
        version: *version,
        lease: LeaseId(*lease),
    })
}
