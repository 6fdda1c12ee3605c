//! Frames of another member.
//!
//! ```text
//! item    the head of a frame, or, with flag 1, the body of the frame before it
//! ```
//!
//! Lengths and the head's checksum are right, so that what lies after them is reached.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use ringbolt::base::audit::AuditSpan;
use ringbolt::base::log::Entry;
use ringbolt::base::record::{PutFields, Record};
use ringbolt::base::{LeaseId, MemberId, RaftIndex, Revision, Sub, Term};
use ringbolt::node::audit::{AuditAnswer, AuditMessage, AuditQuestion};
use ringbolt::node::{ForwardedCall, PeerMessage, Warrant};
use ringbolt::orderer::LogPoint;
use ringbolt::orderer::{Descriptor, Message, MessageKind};
use ringbolt::peers::{FrameDecoder, PeerFrame, encode};
use ringbolt::wire::auth::{AuthRequest, Caller};
use ringbolt::wire::call::{Answer, OpAnswer, PutAnswer, Request, TxnAnswer};
use ringbolt::wire::etcdserverpb as pb;

use super::{Item, input, items};

const BODY: u8 = 1;
const PREFIX_BYTES: usize = 12;

/// Runs it.
pub fn run(data: &[u8]) -> bool {
    let items = items(data);
    let mut is_taken = false;
    for (at, head) in items.iter().enumerate().filter(|(_, item)| !item.has(BODY)) {
        let body = items.get(at + 1).filter(|item| item.has(BODY));
        let body = body.map_or(&[][..], |item| &item.bytes);
        let Some(said) = take(&frame(&head.bytes, body)) else { continue };
        is_taken = true;
        let shown = format!("{said:?}");
        let mut again = BytesMut::new();
        encode(said, &mut again);
        let again = take(&again).map(|said| format!("{said:?}"));
        assert_eq!(again, Some(shown), "a message that was taken reads back otherwise");
    }
    is_taken
}

fn frame(head: &[u8], body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u32_le(u32::try_from(head.len()).expect("short"));
    out.put_u32_le(u32::try_from(body.len()).expect("short"));
    out.put_u32_le(crc32c::crc32c(head));
    out.extend_from_slice(head);
    out.extend_from_slice(body);
    out
}

fn take(bytes: &[u8]) -> Option<PeerFrame> {
    let mut frames = FrameDecoder::new(MemberId(7), MemberId(9));
    frames.buffer().extend_from_slice(bytes);
    frames.take().ok().flatten()
}

/// Valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let record = Record::put(PutFields {
        key: b"key",
        value: b"value",
        revision: Revision(5),
        sub: Sub(0),
        create: Revision(5),
        version: 1,
        lease: LeaseId::NONE,
    });
    let (term, before, last) = (Term(3), Revision(4), Revision(5));
    let head = Descriptor { term, before, last, more: false, count: 1 }.encode();
    let chunks = [head, record.log().clone()].map(|bytes| (bytes.clone(), crc32c::crc32c(&bytes)));
    let append = Message {
        kind: MessageKind::Append,
        from: MemberId(7),
        to: MemberId(9),
        term,
        log_term: Term(2),
        index: RaftIndex(10),
        digest: 77,
        commit: RaftIndex(10),
        commit_term: Term(2),
        reject: false,
        reject_hint: RaftIndex(0),
        context: Bytes::new(),
        entries: vec![Entry { index: RaftIndex(11), term, chunks: chunks.to_vec() }],
    };
    let call =
        |warrant, request| PeerMessage::Call(ForwardedCall::received(1, 0, warrant, request));
    let put = pb::PutRequest { key: "key".into(), ..pb::PutRequest::default() };
    let grant = AuthRequest::UserGrantRole { user: "ada".to_owned(), role: "root".to_owned() };
    let op = OpAnswer::Put(PutAnswer { revision: last, previous: Some(Arc::new(record)) });
    let answer = TxnAnswer { revision: last, succeeded: true, ops: vec![op] };
    let span = AuditSpan::of_revision(last);
    let question =
        AuditQuestion { number: 1, index: RaftIndex(11), revision: last, span, pass: None };
    let (member, sums) = (MemberId(1), Some([7; 6]));
    let found = AuditAnswer {
        number: 1,
        member,
        life: 2,
        release: 3,
        sums,
        cost_ns: 4,
        copy_of: Some(member),
    };
    let all = [
        PeerMessage::Audit(Box::new(AuditMessage::Result(question, vec![found]))),
        PeerMessage::Committed(LogPoint { index: RaftIndex(11), term, digest: 5, revision: None }),
        PeerMessage::Raft(append),
        call(Warrant::None, Request::Put(put)),
        call(Warrant::Caller(Caller::Anonymous), Request::Auth(grant)),
        PeerMessage::Answer { call: 1, reply: Ok(Answer::Txn(answer)), applied: RaftIndex(11) },
        PeerMessage::Admit,
    ];
    all.map(|message| input(&split(message))).to_vec()
}

/// Head and body of a message's frame.
fn split(message: PeerMessage) -> Vec<Item> {
    let mut bytes = BytesMut::new();
    encode(PeerFrame::Message(message), &mut bytes);
    let head_len = Item::new(0, bytes.to_vec()).number(0, 4) as usize;
    let (head, body) = bytes[PREFIX_BYTES..].split_at(head_len);
    vec![Item::new(0, head), Item::new(BODY, body)]
}
