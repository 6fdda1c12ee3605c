//! What an entry of etcd's log asks for. Its data is an `InternalRaftRequest`, or in etcd 3.5 a
//! request to the v2 store. Whatever is unknown is refused, down to a single field.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::EtcdEntry;
use crate::base::LeaseId;
use crate::frontend::services::check;
use crate::node::moving::{NOTE_PREFIX, Note};
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;

/// Why an entry is not translated.
pub(super) type Untranslatable = &'static str;

const UNKNOWN: Untranslatable = "a request or a field that Ringbolt does not know";

/// A longer request is no note.
const NOTE_BYTES_MAX: usize = 4 << 10;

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
pub(super) fn decode(data: Bytes) -> Result<Option<(RequestHeader, Request)>, Untranslatable> {
    let fields = fields_of(data).ok_or(UNKNOWN)?;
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

/// The note of a live move that an entry holds. Any client may have written it.
#[must_use]
pub fn note_of(entry: &EtcdEntry) -> Option<Note> {
    let data = entry.request.as_ref().filter(|data| data.len() <= NOTE_BYTES_MAX)?;
    data.windows(NOTE_PREFIX.len()).find(|part| *part == NOTE_PREFIX)?;
    note_in(&decode(data.clone()).ok()??.1)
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
        decode(data.into()).map(|request| request.is_some())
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
