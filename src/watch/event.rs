//! The bytes of an event: the `events` field of a `WatchResponse`, tag and length included, so
//! that messages are made by standing events one after the other.

use std::sync::OnceLock;

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::base::Revision;
use crate::base::batch::{Batch, Placed};
use crate::base::change::Change;
use crate::base::limits::ENTRY_EFFECTS_MAX;
use crate::base::record::{Record, put_bytes_field};

/// Tag of `WatchResponse.events`: field 11, length-delimited.
const EVENTS_TAG: u8 = (11 << 3) | 2;
const TYPE_TAG: u8 = 1 << 3;
const TYPE_DELETE: u8 = 1;
const KV_FIELD: u8 = 2;
const PREVIOUS_FIELD: u8 = 3;
/// Bytes to encode that count as one event of a slice.
const COST_BYTES: usize = 4 << 10;

/// Encodes the event that `record` is, with the version below its revision if there is one to
/// show.
fn encode(record: &Record, previous: Option<&Record>) -> Bytes {
    // A key that begins has no previous version, though the same transaction may have deleted one.
    let begins = !record.is_tombstone() && record.create == record.revision;
    let previous = previous.filter(|_| !begins);
    let type_len = if record.is_tombstone() { 2 } else { 0 };
    let kv_len = field_len(record.kv());
    let previous_len = previous.map_or(0, |previous| field_len(previous.kv()));
    let len = type_len + kv_len + previous_len;
    let mut out = BytesMut::with_capacity(1 + encoded_len_varint(len as u64) + len);
    out.put_u8(EVENTS_TAG);
    encode_varint(len as u64, &mut out);
    if record.is_tombstone() {
        out.put_u8(TYPE_TAG);
        out.put_u8(TYPE_DELETE);
    }
    put_bytes_field(&mut out, KV_FIELD, record.kv());
    if let Some(previous) = previous {
        put_bytes_field(&mut out, PREVIOUS_FIELD, previous.kv());
    }
    out.freeze()
}

/// A change as watchers see it. It is encoded when the first of them needs it.
#[derive(Debug)]
pub(super) struct Event<'a> {
    pub(super) record: &'a Record,
    /// The previous version to show, if any. The outer `None`: it is not known.
    previous: Option<Option<&'a Record>>,
    /// Its bytes without and with the previous version, where the hubs of all cores find them.
    shared: Option<&'a [OnceLock<Bytes>; 2]>,
    own: [OnceLock<Bytes>; 2],
}

impl<'a> Event<'a> {
    /// Of a record in the ring. A very large batch does not keep its events: they would double its
    /// memory.
    pub(super) fn of_batch(
        batch: &Batch,
        placed: &'a Placed,
        record: &'a Record,
        compact: Revision,
    ) -> Event<'a> {
        let previous = placed.knows_previous().then(|| placed.previous.get()?.as_deref());
        let shared = (batch.effects.len() <= ENTRY_EFFECTS_MAX).then_some(&placed.event);
        Event { shared, ..Event::new(record, previous, compact) }
    }

    /// Of a change that a shard has read.
    pub(super) fn of_change(change: &'a Change, compact: Revision) -> Event<'a> {
        Event::new(&change.record, Some(change.previous.as_deref()), compact)
    }

    /// The previous version is shown where a read at the revision before could still see it.
    fn new(record: &'a Record, previous: Option<Option<&'a Record>>, compact: Revision) -> Self {
        let previous = if record.revision.before() < compact { Some(None) } else { previous };
        Event { record, previous, shared: None, own: Default::default() }
    }

    /// Its bytes; `None` if the previous version is wanted and not known.
    pub(super) fn bytes(&self, with_previous: bool) -> Option<Bytes> {
        let previous = if with_previous { self.previous? } else { None };
        let place = &self.shared.unwrap_or(&self.own)[usize::from(previous.is_some())];
        Some(place.get_or_init(|| encode(self.record, previous)).clone())
    }

    /// The work of encoding it, in the unit of a hub's slice.
    pub(super) fn cost(&self) -> usize {
        let previous = self.previous.flatten().map_or(0, |previous| previous.kv().len());
        1 + (self.record.kv().len() + previous) / COST_BYTES
    }
}

fn field_len(kv: &[u8]) -> usize {
    1 + encoded_len_varint(kv.len() as u64) + kv.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prost::Message;

    use super::*;
    use crate::base::ShardId;
    use crate::base::batch::ShardSet;
    use crate::base::effect::Effect;
    use crate::base::record::PutFields;
    use crate::base::{LeaseId, RaftIndex, Revision, Sub, Term};
    use crate::wire::etcdserverpb::WatchResponse;
    use crate::wire::mvccpb::{Event, KeyValue};

    fn put(revision: i64, value: &[u8]) -> Record {
        Record::put(PutFields {
            key: b"k",
            value,
            revision: Revision(revision),
            sub: Sub(0),
            create: Revision(2),
            version: revision - 1,
            lease: LeaseId(7),
        })
    }

    fn message(record: &Record) -> KeyValue {
        KeyValue::decode(record.kv()).expect("own encoding")
    }

    #[test]
    fn an_event_is_the_field_of_the_response() {
        let long = vec![b'v'; 300];
        let (old, new) = (put(2, b"v"), put(3, &long));
        let gone = Record::tombstone(b"k", Revision(4), Sub(1));
        for (record, previous, kind) in
            [(&new, None, 0), (&new, Some(&old), 0), (&gone, Some(&new), 1), (&gone, None, 1)]
        {
            let event =
                Event { r#type: kind, kv: Some(message(record)), prev_kv: previous.map(message) };
            let expected = WatchResponse { events: vec![event], ..WatchResponse::default() };
            assert_eq!(encode(record, previous), expected.encode_to_vec());
        }
    }

    #[test]
    fn a_batch_holds_each_event_once() {
        let new = Arc::new(put(3, b"w"));
        let effects = [Some(Arc::new(put(2, b"v"))), None].map(|previous| {
            let effect = Effect::Record(Arc::clone(&new));
            Placed { previous: previous.into(), ..Placed::new(Some(ShardId(0)), effect) }
        });
        let (at, revisions) = ((RaftIndex(1), Term(1)), (Revision(2), Revision(3)));
        let batch = Batch::new(at, revisions, Vec::from(effects), ShardSet::all(1));
        let bytes = |effect: usize, with_previous| {
            let placed = batch.effects.iter().nth(effect).expect("two effects");
            let event = super::Event::of_batch(&batch, placed, &new, Revision(-1));
            event.bytes(with_previous).expect("the previous version is known")
        };
        for with_previous in [false, true] {
            assert_eq!(bytes(0, with_previous).as_ptr(), bytes(0, with_previous).as_ptr());
        }
        assert_ne!(bytes(0, false), bytes(0, true));
        assert_eq!(bytes(1, true).as_ptr(), bytes(1, false).as_ptr());
    }
}
