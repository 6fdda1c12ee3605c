//! What an entry of etcd's log asks for. Its data is an `InternalRaftRequest`, or in etcd 3.5 a
//! request to the v2 store. Whatever is unknown is refused, down to a single field.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::base::LeaseId;
use crate::frontend::services::check;
use crate::migrate::note::{NOTE_PREFIX, Note};
use crate::offline::import::EtcdEntry;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::request_op::Request as Op;

/// Why an entry is not translated.
pub(super) type Untranslatable = &'static str;

const UNKNOWN: Untranslatable = "a request or a field that Ringbolt does not know";

/// A longer request is no note.
const NOTE_BYTES_MAX: usize = 4 << 10;

/// Bytes of a name or a key that a message shows.
const SHOWN_BYTES: usize = 200;

const ID: u32 = 1;
const HEADER: u32 = 100;
/// Of a request to the v2 store.
const V2_METHOD: u32 = 2;
const V2_PATH: u32 = 3;

/// Who has asked.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RequestHeader {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    pub(super) user: String,
    #[prost(uint64, tag = "3")]
    pub(super) auth_revision: u64,
}

/// The request of an entry. `None`: it changes nothing that Ringbolt keeps.
pub(super) fn decode(
    entry: &EtcdEntry,
) -> Result<Option<(RequestHeader, Request)>, Untranslatable> {
    if entry.changes_members {
        return Err("a change of members");
    }
    let fields = fields_of(entry.data.clone()).ok_or(UNKNOWN)?;
    let field = |wanted| fields.iter().find(|(tag, _)| *tag == wanted).map(|(_, bytes)| bytes);
    if let Some(method) = field(V2_METHOD) {
        // Below /0 etcd keeps its version and the names of members.
        let is_own = field(V2_PATH).is_some_and(|path| path.starts_with(b"/0/"));
        let is_idle = [&b"SYNC"[..], b"QGET"].contains(&&method[..]);
        return if is_own || is_idle { Ok(None) } else { Err("a write to the v2 store") };
    }
    let header = field(HEADER).map(whole).transpose()?.unwrap_or_default();
    let mut requests = fields.iter().filter(|(tag, _)| ![ID, HEADER].contains(tag));
    let Some((tag, body)) = requests.next() else { return Ok(None) };
    let mut request = match tag {
        _ if requests.next().is_some() => return Err(UNKNOWN),
        4 => Request::Put(whole(body)?),
        5 => Request::DeleteRange(whole(body)?),
        6 => Request::Txn(whole(body)?),
        7 => Request::Compact(whole(body)?),
        8 => Request::LeaseGrant(whole(body)?),
        9 => Request::LeaseRevoke(LeaseId(whole::<pb::LeaseRevokeRequest>(body)?.id)),
        10 => Request::Alarm(whole(body)?),
        // A range, a checkpoint of leases, a login, the cluster's version and a member's name.
        3 | 11 | 1012 | 1300 | 1301 => return Ok(None),
        // Questions about users and roles.
        1013 | 1102 | 1106 | 1107 | 1202 => return Ok(None),
        1000..=1204 => return Err("a change of users or roles"),
        1302 => return Err("a step of a downgrade"),
        _ => return Err(UNKNOWN),
    };
    let checked = match &mut request {
        Request::Put(put) => check::put(put),
        Request::DeleteRange(delete) => check::delete_range(delete),
        Request::Txn(txn) => check::txn(txn, usize::MAX),
        _ => Ok(()),
    };
    checked.map(|()| Some((header, request))).map_err(|_| "a request that Ringbolt's API refuses")
}

/// False if an entry certainly makes no revision.
pub(in crate::migrate) fn may_write(entry: &EtcdEntry) -> bool {
    match decode(entry) {
        Ok(None | Some((_, Request::Compact(_) | Request::LeaseGrant(_) | Request::Alarm(_)))) => {
            false
        }
        _ => !entry.changes_members,
    }
}

/// The first key that a request writes.
fn key_of(request: &Request) -> Option<Bytes> {
    fn in_txn(txn: &pb::TxnRequest) -> Option<Bytes> {
        txn.success.iter().chain(&txn.failure).find_map(|op| match op.request.as_ref()? {
            Op::RequestPut(put) => Some(put.key.clone()),
            Op::RequestDeleteRange(delete) => Some(delete.key.clone()),
            Op::RequestTxn(nested) => in_txn(nested),
            Op::RequestRange(_) => None,
        })
    }
    match request {
        Request::Put(put) => Some(put.key.clone()),
        Request::DeleteRange(delete) => Some(delete.key.clone()),
        Request::Txn(txn) => in_txn(txn),
        _ => None,
    }
}

/// The same of an entry.
pub(super) fn key_in(entry: &EtcdEntry) -> Option<Bytes> {
    key_of(&decode(entry).ok()??.1)
}

/// Names a request, so that an operator can find its client.
pub(super) fn describe((header, request): &(RequestHeader, Request)) -> String {
    let shown = |bytes: &[u8]| {
        format!("{:?}", String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES)]))
    };
    let kind = if matches!(request, Request::Txn(_)) { "a transaction" } else { "a request" };
    let user = Some(&header.user).filter(|user| !user.is_empty());
    let user = user.map(|user| format!(" of the user {}", shown(user.as_bytes())));
    let key = key_of(request).map(|key| format!(" on the key {}", shown(&key)));
    format!("{kind}{}{}", user.unwrap_or_default(), key.unwrap_or_default())
}

/// The note of a live move that an entry holds. Any client may have written it.
pub(in crate::migrate) fn note_of(entry: &EtcdEntry) -> Option<Note> {
    let data = Some(&entry.data).filter(|data| data.len() <= NOTE_BYTES_MAX)?;
    data.windows(NOTE_PREFIX.len()).find(|part| *part == NOTE_PREFIX)?;
    note_in(&decode(entry).ok()??.1)
}

pub(super) fn note_in(request: &Request) -> Option<Note> {
    match request {
        Request::DeleteRange(delete) if delete.key.len() <= NOTE_BYTES_MAX => {
            Note::read(&delete.key)
        }
        _ => None,
    }
}

/// A message of which no field is skipped.
fn whole<M: Message + Default>(bytes: &Bytes) -> Result<M, Untranslatable> {
    M::decode(bytes.clone()).ok().filter(|it| it.encoded_len() == bytes.len()).ok_or(UNKNOWN)
}

/// The tags of a message, each with its bytes. Those of a number are empty.
fn fields_of(mut data: Bytes) -> Option<Vec<(u32, Bytes)>> {
    let mut fields = Vec::new();
    while data.has_remaining() {
        let (tag, kind) = decode_key(&mut data).ok()?;
        let number = decode_varint(&mut data).ok()?;
        let len = match kind {
            WireType::Varint => 0,
            WireType::LengthDelimited => usize::try_from(number).ok()?,
            _ => return None,
        };
        fields.push((tag, (len <= data.len()).then(|| data.split_to(len))?));
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(fields: &[(u32, &[u8])]) -> Result<bool, Untranslatable> {
        let mut data = Vec::new();
        for (tag, bytes) in fields {
            prost::encoding::bytes::encode(*tag, &bytes.to_vec(), &mut data);
        }
        let (index, term) = Default::default();
        decode(&EtcdEntry { index, term, changes_members: false, data: data.into() })
            .map(|request| request.is_some())
    }

    #[test]
    fn nothing_unknown_is_passed_over() {
        let put = b"\x0a\x01k";
        assert_eq!(decoded(&[(4, put), (HEADER, b"\x08\x01")]), Ok(true));
        assert_eq!(decoded(&[]), Ok(false));
        assert_eq!(decoded(&[(V2_METHOD, b"PUT"), (V2_PATH, b"/0/version")]), Ok(false));
        assert!(decoded(&[(V2_METHOD, b"PUT"), (V2_PATH, b"/1/key")]).is_err());
        assert_eq!(decoded(&[(4, b"\x0a\x01k\x78\x01")]), Err(UNKNOWN));
        assert_eq!(decoded(&[(4, put), (5, put)]), Err(UNKNOWN));
        assert_eq!(decoded(&[(12, b"")]), Err(UNKNOWN));
        assert_eq!(decoded(&[(1100, b"")]), Err("a change of users or roles"));
    }
}
