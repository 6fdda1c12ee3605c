use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::*;
use crate::auth::Rights;
use crate::base::access::Permission;
use crate::base::audit::AuditSpan;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::kv_hashes::KvHash;
use crate::base::log::Entry;
use crate::base::prng::Prng;
use crate::base::record::{PutFields, Record};
use crate::base::reject::{AuthReject, Reject};
use crate::base::secret::Secret;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, ShardId, Sub, Term};
use crate::frontend::sniff::{Protocol, sniff};
use crate::node::audit::{AuditAnswer, AuditMessage, AuditQuestion};
use crate::node::copy::{CopyOrder, DamagedPage};
use crate::node::{FollowerReport, LeaderReport};
use crate::node::{ForwardedCall, PeerMessage, SharedToken, Warrant};
use crate::orderer::{Descriptor, LogPoint, Message, MessageKind};
use crate::shard::pages::{Extent, PageRef};
use crate::wire::auth::{AuthAnswer, AuthRequest, Caller, Password, Proof};
use crate::wire::call::{
    Answer, DeleteRangeAnswer, EncodedKeys, OpAnswer, PutAnswer, RangeAnswer, Request, TxnAnswer,
};
use crate::wire::etcdserverpb as pb;

const FROM: MemberId = MemberId(7);
const TO: MemberId = MemberId(9);

fn record(key: &str) -> Arc<Record> {
    Arc::new(Record::put(PutFields {
        key: key.as_bytes(),
        value: b"value",
        revision: Revision(5),
        sub: Sub(1),
        create: Revision(4),
        version: 2,
        lease: LeaseId(3),
    }))
}

fn append() -> PeerMessage {
    let (term, before, last) = (Term(3), Revision(4), Revision(5));
    let head = Descriptor { term, before, last, more: false, count: 2 }.encode();
    let mut chunks = vec![(head.clone(), crc32c::crc32c(&head))];
    chunks
        .extend([Effect::Record(record("a")), Effect::Revoke { id: LeaseId(8) }].map(|e| e.log()));
    let first = Entry { index: RaftIndex(11), term: Term(2), chunks: Vec::new() };
    PeerMessage::Raft(Message {
        kind: MessageKind::Append,
        from: FROM,
        to: TO,
        term,
        log_term: Term(2),
        index: RaftIndex(10),
        digest: 77,
        commit: RaftIndex(9),
        commit_term: Term(1),
        reject: true,
        reject_hint: RaftIndex(8),
        context: Bytes::from_static(b"context"),
        entries: vec![first, Entry { index: RaftIndex(12), term, chunks }],
    })
}

fn calls() -> Vec<PeerMessage> {
    let key = || Bytes::from_static(b"key");
    let plain = |request| (Warrant::None, request);
    let permission =
        |writes| Permission { reads: true, writes, key: key(), range_end: Bytes::new() };
    let rights = Rights::of([&vec![
        permission(true),
        Permission { range_end: Bytes::from_static(b"\0"), ..permission(false) },
    ]]);
    let (name, role) = (|| "ada".to_owned(), || "writer".to_owned());
    let password = Password::Hashed(Secret::new("hash"));
    let requests = [
        AuthRequest::Enable,
        AuthRequest::Disable,
        AuthRequest::Status,
        AuthRequest::UserAdd { name: name(), password: Password::None },
        AuthRequest::UserGet { name: name() },
        AuthRequest::UserList,
        AuthRequest::UserDelete { name: name() },
        AuthRequest::UserChangePassword { name: name(), password },
        AuthRequest::UserGrantRole { user: name(), role: role() },
        AuthRequest::UserRevokeRole { user: name(), role: role() },
        AuthRequest::RoleAdd { name: role() },
        AuthRequest::RoleGet { name: role() },
        AuthRequest::RoleList,
        AuthRequest::RoleDelete { name: role() },
        AuthRequest::RoleGrantPermission { role: role(), permission: Some(permission(true)) },
        AuthRequest::RoleGrantPermission { role: role(), permission: None },
        AuthRequest::RoleRevokePermission { role: role(), permission: permission(false) },
    ];
    let callers = [
        Caller::Anonymous,
        Caller::Impostor,
        Caller::User("ada".into(), Proof::Certificate),
        Caller::User("ada".into(), Proof::Token(4)),
        Caller::User("ada".into(), Proof::Signed(5)),
    ];
    let mut calls = vec![
        plain(Request::Put(pb::PutRequest { key: key(), lease: 4, ..Default::default() })),
        plain(Request::DeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() })),
        plain(Request::Txn(pb::TxnRequest::default())),
        plain(Request::Compact(pb::CompactionRequest { revision: 4, physical: true })),
        plain(Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 4, id: 5 })),
        plain(Request::LeaseRevoke(LeaseId(5))),
        plain(Request::LeaseKeepAlive(LeaseId(5))),
        plain(Request::LeaseTimeToLive { id: LeaseId(5), keys: true }),
        plain(Request::Alarm(pb::AlarmRequest::default())),
        (Warrant::Rights(Arc::new(rights)), Request::LeaseLeases),
    ];
    for (at, request) in requests.into_iter().enumerate() {
        let caller = callers[at % callers.len()].clone();
        calls.push((Warrant::Caller(caller), Request::Auth(request)));
    }
    let call = |(warrant, request)| ForwardedCall::received(1, 6, warrant, request);
    calls.into_iter().map(call).map(PeerMessage::Call).collect()
}

fn answers() -> Vec<PeerMessage> {
    let (revision, id, ttl_s) = (Revision(5), LeaseId(3), 60);
    let put = PutAnswer { revision, previous: Some(record("a")) };
    let delete =
        DeleteRangeAnswer { revision, deleted: 2, previous: vec![record("a"), record("b")] };
    let range = RangeAnswer {
        revision,
        encoded: EncodedKeys { fields: vec![Bytes::from_static(b"fields")], keys: 1 },
        records: vec![record("c")],
        more: true,
        count: 9,
    };
    let nested = TxnAnswer { revision: Revision(0), succeeded: false, ops: Vec::new() };
    let ops = vec![
        OpAnswer::Range(range),
        OpAnswer::Put(PutAnswer::default()),
        OpAnswer::DeleteRange(delete.clone()),
        OpAnswer::Txn(nested),
    ];
    let permission =
        Permission { reads: false, writes: true, key: "a".into(), range_end: "b".into() };
    let access = [
        AuthAnswer::Done,
        AuthAnswer::Status(true, 8),
        AuthAnswer::Names(vec!["ada".to_owned()]),
        AuthAnswer::Role(vec![permission]),
    ];
    let mut replies = vec![
        Err(Reject::Compacted),
        Err(Reject::Auth(AuthReject::OldRevision)),
        Ok(Answer::Put(put)),
        Ok(Answer::DeleteRange(delete)),
        Ok(Answer::Txn(TxnAnswer { revision, succeeded: true, ops })),
        Ok(Answer::Header(revision)),
        Ok(Answer::LeaseGrant { revision, id, ttl_s }),
        Ok(Answer::LeaseRevoke(revision)),
        Ok(Answer::LeaseKeepAlive { revision, id, ttl_s }),
        Ok(Answer::LeaseTimeToLive { revision, id, ttl_s, granted_s: 70, keys: vec!["a".into()] }),
        Ok(Answer::LeaseLeases { revision, ids: vec![id] }),
        Ok(Answer::Alarm { revision, alarms: vec![(TO, AlarmKind::Corrupt)] }),
    ];
    replies.extend(access.map(|answer| Ok(Answer::Auth { revision, answer })));
    replies
        .into_iter()
        .map(|reply| PeerMessage::Answer { call: 1, reply, applied: RaftIndex(77) })
        .collect()
}

fn audits() -> Vec<PeerMessage> {
    let question = |span, pass| AuditQuestion {
        number: 3,
        index: RaftIndex(9),
        revision: Revision(7),
        span,
        pass,
    };
    let answer = |sums| AuditAnswer {
        number: 3,
        member: FROM,
        life: 4,
        release: 5,
        sums,
        cost_ns: 6,
        copy_of: Some(FROM),
    };
    let keys = AuditSpan::Keys { after: "a".into(), upto: "b".into() };
    let answers = vec![answer(None), answer(Some([1, 2, 3, 4, 5, 6]))];
    let all = [
        AuditMessage::Question(question(keys, Some(Revision(2)))),
        AuditMessage::Answer(answers[1]),
        AuditMessage::Result(question(AuditSpan::Nothing, None), answers),
        AuditMessage::Request(AuditSpan::of_revision(Revision(4))),
    ];
    all.map(|message| PeerMessage::Audit(Box::new(message))).into()
}

fn all() -> Vec<PeerFrame> {
    let mut all = vec![
        append(),
        PeerMessage::Unevaluated { call: 4 },
        PeerMessage::Admit,
        PeerMessage::Admitted(Term(5), RaftIndex(9)),
        PeerMessage::DiskFull,
        PeerMessage::Committed(LogPoint {
            index: RaftIndex(9),
            term: Term(5),
            digest: 3,
            revision: Some(Revision(4)),
        }),
        PeerMessage::AskHash(Revision(8)),
        PeerMessage::Hash(Revision(8), None),
        PeerMessage::Hash(
            Revision(8),
            Some(KvHash { revision: Revision(8), compact: Revision(-1), hash: 0 }),
        ),
        PeerMessage::Token(SharedToken {
            token: Secret::new("a.1"),
            user: "ada".into(),
            revision: 3,
            left_ms: Some(5),
        }),
        PeerMessage::Leader(Box::default()),
        PeerMessage::Leader(Box::new(LeaderReport {
            is_ahead: true,
            commit: RaftIndex(8),
            unneeded: RaftIndex(7),
            copy: Some(CopyOrder {
                source: MemberId(2),
                peer_urls: vec!["http://a:1".to_owned()],
                least: RaftIndex(6),
                has_spare: true,
            }),
        })),
        PeerMessage::Follower(FollowerReport {
            lacks_store: true,
            is_stalled: true,
            failed_source: Some(FROM),
            ..Default::default()
        }),
        PeerMessage::Follower(FollowerReport {
            refuses_entries: true,
            is_starved: true,
            has_headroom: true,
            ..Default::default()
        }),
        PeerMessage::TokenKnown(Secret::new("a.1")),
        PeerMessage::OutOfReach(RaftIndex(7)),
    ];
    all.extend(calls());
    all.extend(answers());
    all.extend(audits());
    let wanted = PeerFrame::Wanted(ShardId(1), vec![Extent { unit: 9, units: 2 }]);
    let page = PageRef { unit: 9, units: 1, stored: 100, logical: 200, checksum: 5 };
    let damaged = PeerFrame::DamagedPage(DamagedPage { shard: ShardId(1), page, has_spare: true });
    all.into_iter()
        .map(PeerFrame::Message)
        .chain([PeerFrame::Ping(3), PeerFrame::Pong(4), wanted, damaged])
        .collect()
}

#[test]
fn what_is_said_is_heard_however_it_arrives() {
    let (mut sent, mut bytes) = (Vec::new(), BytesMut::new());
    for said in all() {
        sent.push(format!("{said:?}"));
        encode(said, &mut bytes);
    }
    let mut prng = Prng::new(1);
    let (mut frames, mut heard) = (FrameDecoder::new(FROM, TO), Vec::new());
    while !bytes.is_empty() {
        let some = bytes.len().min(1 + prng.below(200) as usize);
        frames.buffer().extend_from_slice(&bytes.split_to(some));
        while let Some(said) = frames.take().expect("frames of this protocol") {
            heard.push(format!("{said:?}"));
        }
    }
    assert_eq!(heard, sent);
}

#[test]
fn no_changed_byte_of_an_entry_passes() {
    let mut bytes = BytesMut::new();
    encode(PeerFrame::Message(append()), &mut bytes);
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 0x10;
        let mut frames = FrameDecoder::new(FROM, TO);
        frames.buffer().extend_from_slice(&changed);
        // A longer frame is waited for.
        assert!(!matches!(frames.take(), Ok(Some(_))), "byte {at}");
    }
}

#[test]
fn entries_that_do_not_follow_one_another_are_refused() {
    let PeerMessage::Raft(message) = append() else { unreachable!("an append") };
    assert_eq!(message.check(), Ok(()));
    let changed = |change: fn(&mut Message)| {
        let mut message = message.clone();
        change(&mut message);
        message.check()
    };
    assert!(changed(|message| message.index = RaftIndex(9)).is_err());
    assert!(changed(|message| message.term = Term(2)).is_err());
    assert!(changed(|message| message.log_term = Term(3)).is_err());
    assert!(changed(|message| message.kind = MessageKind::Vote).is_err());
    assert!(changed(|message| drop(message.entries[1].chunks.pop())).is_err());
}

#[test]
fn an_answer_that_is_too_large_is_refused() {
    let answer = Answer::LeaseLeases { revision: Revision(1), ids: vec![LeaseId(1 << 50); 100] };
    let answer = answer::encode(1, Ok(answer), RaftIndex(1), 500);
    let Ok(PeerMessage::Answer { reply, .. }) = answer::decode(answer) else { panic!("no answer") };
    assert_eq!(reply.expect_err("too large"), Reject::NoRoom);
}

#[test]
fn an_answer_with_an_impossible_revision_is_refused() {
    let decodes = |revision| {
        let reply = Ok(Answer::Header(Revision(revision)));
        answer::decode(answer::encode(1, reply, RaftIndex(1), 500)).is_ok()
    };
    assert_eq!([i64::MIN, 0, 7, i64::MAX].map(decodes), [false, true, true, false]);
}

#[test]
fn members_of_other_protocols_are_told_apart() {
    let hello = Hello { cluster: 1, name: "a".to_owned(), ..Hello::default() };
    let bytes = Preamble::encode(&hello);
    assert_eq!(sniff(&bytes), Some(Protocol::Member));
    let (head, rest) = bytes.split_first_chunk::<{ Preamble::BYTES }>().expect("a preamble");
    assert_eq!(Preamble::decode(head).map(|preamble| preamble.hello_len), Ok(rest.len()));
    let mut newer = *head;
    newer[8..12].copy_from_slice(&[4, 0, 9, 0]);
    assert!(Preamble::decode(&newer).expect_err("newer").0.contains("no version"));
    assert!(Preamble::decode(b"HTTP/1.1 400 Bad").expect_err("HTTP").0.contains("no member"));
    let mut large = *head;
    large[12..].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(Preamble::decode(&large).is_err());
}
