//! The Watch service: every message of a stream goes to the node under the stream's one call,
//! every message of the node becomes a WatchResponse around events that were encoded long ago.

use std::borrow::Cow;

use bytes::Bytes;

use super::request::decode;
use crate::base::Revision;
use crate::base::limits::WATCH_REQUESTS_WAITING_MAX;
use crate::frontend::header::Header;
use crate::frontend::machine::{CallMachine, MachineActions, SubcallId};
use crate::frontend::message::{GrpcMessage, MessageWriter, bytes_len, int_len};
use crate::frontend::status::{CODE_NAMES, Status};
use crate::wire::call::{Reply, Request, WatchBody, WatchMessage, WatchRefusal};
use crate::wire::etcdserverpb as pb;

const STREAM: SubcallId = SubcallId(0);
/// Not every request has an answer. So an empty request follows after each batch of this many, and
/// the hub confirms it when it has served the batch.
const BATCH_REQUESTS: usize = WATCH_REQUESTS_WAITING_MAX / 2;
/// A stream with more watchers stays on its core, because they would all move in one step.
const MOVED_WATCHERS_MAX: usize = 10_000;

/// One watch stream.
#[derive(Debug, Default)]
pub struct Watch {
    /// Requests that the hub may not have served yet.
    unconfirmed: usize,
    watchers: usize,
}

impl CallMachine for Watch {
    fn may_move(&self) -> bool {
        // After a move the watchers catch up for a moment, and progress requests get no answer
        // meanwhile. So a burst of requests is served first.
        self.unconfirmed < BATCH_REQUESTS && self.watchers <= MOVED_WATCHERS_MAX
    }

    fn on_message(&mut self, message: Bytes, out: &mut MachineActions<'_>) {
        match decode(message) {
            // etcd ignores it too.
            Ok(pb::WatchRequest { request_union: None }) => {}
            Ok(request) => {
                out.submit(STREAM, Request::Watch(request));
                self.unconfirmed += 1;
                if self.unconfirmed.is_multiple_of(BATCH_REQUESTS) {
                    out.submit(STREAM, Request::Watch(pb::WatchRequest::default()));
                }
            }
            Err(status) => out.end(status),
        }
    }

    fn wants_message(&self) -> bool {
        self.unconfirmed < WATCH_REQUESTS_WAITING_MAX
    }

    fn on_reply(&mut self, _sub: SubcallId, reply: Reply, out: &mut MachineActions<'_>) {
        // A watch stream is answered by messages; a reply is the end of it.
        match reply {
            Ok(_) => unreachable!("a watch stream has no answer"),
            Err(reject) => out.end(reject.into()),
        }
    }

    fn on_watch(&mut self, _sub: SubcallId, message: WatchMessage, out: &mut MachineActions<'_>) {
        let bytes = message.bytes();
        match message.body {
            WatchBody::Served => {
                self.unconfirmed -= BATCH_REQUESTS;
                return out.drained(STREAM, bytes);
            }
            WatchBody::Created => self.watchers += 1,
            WatchBody::Canceled => self.watchers = self.watchers.saturating_sub(1),
            _ => {}
        }
        let response = watch_response(&out.header, message);
        out.respond_draining(response, STREAM, bytes);
    }
}

fn reason(refusal: WatchRefusal) -> Cow<'static, str> {
    let reason = match refusal {
        // As an error of Go's gRPC prints itself.
        WatchRefusal::Denied(reject) => {
            let Status { code, message } = reject.into();
            let code = CODE_NAMES[code as usize];
            return format!("rpc error: code = {code} desc = {message}").into();
        }
        WatchRefusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
        WatchRefusal::EmptyRange => "mvcc: watcher range is empty",
        WatchRefusal::NegativeStart => "etcdserver: mvcc: required revision has been compacted",
    };
    reason.into()
}

/// A WatchResponse.
#[must_use]
pub fn watch_response(header: &Header, message: WatchMessage) -> GrpcMessage {
    let WatchMessage { watch_id, revision, body } = message;
    let mut created = false;
    let mut canceled = false;
    let mut compact = Revision(0);
    let mut cancel_reason = Cow::Borrowed("");
    let mut is_fragment = false;
    let mut fields = Vec::new();
    let mut at = revision;
    match body {
        WatchBody::Created => created = true,
        WatchBody::Refused(refusal) => {
            (created, canceled) = (true, true);
            cancel_reason = reason(refusal);
        }
        WatchBody::Canceled => canceled = true,
        WatchBody::Compacted(revision) => {
            canceled = true;
            compact = revision;
            at = Revision(0);
        }
        WatchBody::Events { events, fragment } => {
            is_fragment = fragment;
            fields = events;
        }
        WatchBody::Progress => {}
        WatchBody::Served => unreachable!("it is not passed on to the client"),
    }
    let header = header.at(at);
    let len = header.field_len()
        + int_len(watch_id as u64)
        + int_len(u64::from(created))
        + int_len(u64::from(canceled))
        + int_len(compact.0 as u64)
        + bytes_len(cancel_reason.as_bytes())
        + int_len(u64::from(is_fragment))
        + fields.iter().map(Bytes::len).sum::<usize>();
    let mut writer = MessageWriter::new(len);
    header.write(&mut writer);
    writer.int(2, watch_id);
    writer.flag(3, created);
    writer.flag(4, canceled);
    writer.int(5, compact.0);
    writer.bytes(6, cancel_reason.as_bytes());
    writer.flag(7, is_fragment);
    for event in fields {
        writer.shared(event);
    }
    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::MemberId;
    use crate::base::Term;
    use crate::base::record::Record;
    use crate::base::reject::AuthReject;
    use crate::base::{Revision, Sub};
    use crate::frontend::settings::FrontendSettings;
    use crate::wire::mvccpb;
    use bytes::{BufMut, BytesMut};
    use prost::Message as _;

    fn header() -> Header {
        let settings = FrontendSettings {
            cluster_id: 11,
            member_id: MemberId(22),
            ..FrontendSettings::default()
        };
        Header::new(&settings, Term(3))
    }

    fn event(revision: i64, value: usize) -> (mvccpb::Event, Bytes) {
        let record = Record::tombstone(&vec![b'k'; value], Revision(revision), Sub(0));
        let kv = mvccpb::KeyValue::decode(record.kv()).expect("own encoding");
        let event = mvccpb::Event { r#type: 1, kv: Some(kv), prev_kv: None };
        let body = event.encode_to_vec();
        let mut field = BytesMut::new();
        field.put_u8(11 << 3 | 2);
        prost::encoding::encode_varint(body.len() as u64, &mut field);
        field.put_slice(&body);
        (event, field.freeze())
    }

    #[test]
    fn every_kind_of_message_is_the_generated_one() {
        let (first, first_field) = event(5, 3);
        let (second, second_field) = event(5, 100_000);
        let base = |watch_id| pb::WatchResponse {
            header: header().message(Revision(9)),
            watch_id,
            ..Default::default()
        };
        let refused = |text: &str| pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: text.to_owned(),
            ..base(-1)
        };
        let events = |events, fragment| WatchBody::Events { events, fragment };
        let cases = [
            (0, WatchBody::Created, pb::WatchResponse { created: true, ..base(0) }),
            (7, WatchBody::Canceled, pb::WatchResponse { canceled: true, ..base(7) }),
            (-1, WatchBody::Progress, base(-1)),
            (
                7,
                WatchBody::Compacted(Revision(4)),
                pb::WatchResponse {
                    header: header().message(Revision(0)),
                    canceled: true,
                    compact_revision: 4,
                    ..base(7)
                },
            ),
            (
                -1,
                WatchBody::Refused(WatchRefusal::DuplicateId),
                refused("mvcc: duplicate watch ID provided on the WatchStream"),
            ),
            (
                -1,
                WatchBody::Refused(WatchRefusal::EmptyRange),
                refused("mvcc: watcher range is empty"),
            ),
            (
                -1,
                WatchBody::Refused(WatchRefusal::NegativeStart),
                refused("etcdserver: mvcc: required revision has been compacted"),
            ),
            (
                3,
                events(vec![first_field.clone()], false),
                pb::WatchResponse { events: vec![first.clone()], ..base(3) },
            ),
            (
                3,
                events(vec![first_field.clone(), second_field, first_field], true),
                pb::WatchResponse {
                    events: vec![first.clone(), second, first],
                    fragment: true,
                    ..base(3)
                },
            ),
        ];
        for (watch_id, body, expect) in cases {
            let message = WatchMessage { watch_id, revision: Revision(9), body };
            let mut response = watch_response(&header(), message);
            let bytes = response.take(usize::MAX);
            assert_eq!(bytes[5..], expect.encode_to_vec(), "{expect:?}");
        }
    }
    #[test]
    fn a_client_that_may_not_watch_is_told_as_gos_errors_print() {
        let refusal = WatchRefusal::Denied(AuthReject::PermissionDenied);
        let text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(reason(refusal), text);
    }

    #[test]
    fn a_stream_with_very_many_watchers_stays_on_its_core() {
        let (settings, mut list) = (FrontendSettings::default(), Vec::new());
        let header = Header::new(&settings, Term(1));
        let (mut out, mut watch) =
            (MachineActions::new(&settings, header, &mut list), Watch::default());
        let mut may_move_after = |body| {
            watch.on_watch(
                STREAM,
                WatchMessage { watch_id: 0, revision: Revision(1), body },
                &mut out,
            );
            watch.may_move()
        };
        assert!((0..MOVED_WATCHERS_MAX).all(|_| may_move_after(WatchBody::Created)));
        assert_eq!([WatchBody::Created, WatchBody::Canceled].map(may_move_after), [false, true]);
    }
}
