//! Entries after the store. tests/go/takeover_test.go compares their results with etcd's.

use bytes::Bytes;
use prost::Message;

use super::*;
use crate::base::prng::Prng;
use crate::migrate::agreement::{Likeness, likeness};
use crate::migrate::rewind::Rewind;
use crate::offline::import::EtcdFile;
use crate::offline::import::tests::{Etcd, finished};
use crate::offline::reshard::tests::{plan, put};
use crate::offline::store::Memory;
use crate::sim::page_disk::SimPageDisk;
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::request_op::Request as Ask;
use crate::wire::mvccpb::KeyValue;

/// Every third key has a value that the store keeps apart.
fn value_of(revision: i64) -> Bytes {
    vec![b'v'; if revision % 3 == 0 && revision < 100 { 3_000 } else { 5 }].into()
}

/// A store in which each key was put once, by the entry whose index is its revision.
fn store(keys: i64) -> Etcd {
    let mut etcd = Etcd::default();
    for revision in 2..2 + keys {
        let (key, value) = (format!("key/{revision:05}").into(), value_of(revision));
        let (create_revision, mod_revision) = (revision, revision);
        let kv = KeyValue { key, value, create_revision, mod_revision, version: 1, lease: 0 };
        etcd.push((revision, 0), false, &kv);
    }
    etcd
}

fn request(tag: u32, message: &impl Message) -> Bytes {
    let mut data = Vec::new();
    prost::encoding::message::encode(tag, message, &mut data);
    data.into()
}

fn put_of(revision: i64, value: &'static str) -> Bytes {
    let value = if value == "value" { value_of(revision).to_vec() } else { value.into() };
    request(4, &put(format!("key/{revision:05}"), value, 0))
}

/// The requests follow a store of so many keys. So many of them are committed.
fn translated(
    (keys, shards): (i64, u16),
    requests: &[Bytes],
    committed: u64,
) -> Result<TranslatedLog, TranslateError> {
    translated_after(&store(keys), RaftIndex(1 + keys.cast_unsigned()), shards, requests, committed)
}

/// The same for any store, which holds the entries up to `base`.
fn translated_after(
    etcd: &Etcd,
    base: RaftIndex,
    shards: u16,
    requests: &[Bytes],
    committed: u64,
) -> Result<TranslatedLog, TranslateError> {
    let file = etcd.file();
    let members = Members::default();
    let term = Term(2);
    let entry = |(index, data): (u64, &Bytes)| EtcdEntry {
        index: RaftIndex(index),
        term,
        changes_members: false,
        data: data.clone(),
    };
    let entries = (base.0 + 1..).zip(requests).map(entry).collect();
    let hard_state = HardState { term, vote: 7, commit: RaftIndex(base.0 + committed) };
    let tail = EtcdTail { base: (base, term), entries, hard_state };
    let file = EtcdFile::open(&file, file.bytes.len() as u64)?;
    // The cache holds only a part of the pages.
    let memory = Memory { cache_bytes: 1 << 20, memtable_bytes: 1 << 30 };
    let import = Import::new(file, &plan(shards).whose(false), memory, None)?;
    let mut pages = SimPageDisk::new(shards);
    let import = finished(import.continuing(tail.base, &members), &mut pages)?;
    let translator = Translator::new(import, tail, (&members, 2))?;
    finished(translator, &mut pages).map(Translator::into_log)
}

#[test]
fn members_agree_wherever_their_imports_began_and_notice_another_value() {
    let late = translated((5, 1), &[put_of(7, "value"), put_of(3, "new")], 0).expect("a log");
    let early = |value| {
        let requests = [put_of(6, value), put_of(7, "value"), put_of(3, "new")];
        translated((4, 3), &requests, 3).expect("a log")
    };
    assert_eq!(early("value").entries[1..], late.entries);
    assert_eq!(likeness(&early("value").digests, &late.digests), Likeness::Equal);
    assert_eq!(likeness(&early("other").digests, &late.digests), Likeness::Different(RaftIndex(8)));
}

/// The digests of an etcd whose store ends at this entry, and whose log has nothing more.
fn stopped(etcd: &Etcd, index: u64) -> Digests {
    translated_after(etcd, RaftIndex(index), 1, &[], 0).expect("a log").digests
}

/// What the etcd that stopped at entry `index` finds out about a member with other digests.
fn rewound(etcd: &Etcd, index: u64, theirs: &Digests, entries: &[EtcdEntry]) -> Likeness {
    let own = stopped(etcd, index);
    assert_eq!(likeness(&own, theirs), Likeness::Unknown, "they have an entry in common");
    let file = etcd.file();
    let file = EtcdFile::open(&file, file.bytes.len() as u64).expect("a file");
    Rewind::of(&own, theirs).expect("it is ahead").compare(&file, entries).expect("a history")
}

/// Changes the key that was put at `revision`, or deletes it.
fn change(etcd: &mut Etcd, revision: i64, at: i64, value: Option<&'static str>) {
    let key = KeyValue { key: format!("key/{revision:05}").into(), ..KeyValue::default() };
    let put = |value: &'static str| KeyValue {
        value: value.into(),
        create_revision: revision,
        mod_revision: at,
        version: 2,
        ..key.clone()
    };
    etcd.push((at, 0), value.is_none(), &value.map_or_else(|| key.clone(), put));
}

#[test]
fn a_member_that_is_ahead_compares_its_history_with_one_that_stopped_earlier() {
    let until_7 = |value| {
        let mut etcd = store(5);
        change(&mut etcd, 3, 7, Some(value));
        etcd
    };
    let mut ahead = until_7("usual");
    change(&mut ahead, 6, 8, Some("later"));
    change(&mut ahead, 3, 9, None);
    let same = stopped(&until_7("usual"), 7);
    let odd = stopped(&until_7("odd"), 7);
    assert_eq!(rewound(&ahead, 9, &same, &[]), Likeness::Equal);
    assert_eq!(rewound(&ahead, 9, &odd, &[]), Likeness::Different(RaftIndex(7)));
    assert_eq!(rewound(&ahead, 9, &stopped(&store(0), 1), &[]), Likeness::Equal);

    // Release 0.2.0 sends only digests. Other leases would change them too.
    let released = |digests: &Digests| Digests { checkpoint: None, ..digests.clone() };
    assert_eq!(rewound(&ahead, 9, &released(&same), &[]), Likeness::Equal);
    assert_eq!(rewound(&ahead, 9, &released(&odd), &[]), Likeness::Unknown);

    let mut other_users = same.clone();
    other_users.checkpoint.as_mut().expect("a checkpoint").accounts += 1;
    assert_eq!(rewound(&ahead, 9, &other_users, &[]), Likeness::Different(RaftIndex(7)));

    assert_eq!(rewound(&ahead.clone().compacted(7), 9, &same, &[]), Likeness::Equal);
    assert_eq!(rewound(&ahead.compacted(8), 9, &same, &[]), Likeness::Unknown);
}

#[test]
fn revisions_that_the_entries_between_two_members_cannot_have_made_are_a_difference() {
    let behind = stopped(&store(5), 20);
    let differs = Likeness::Different(RaftIndex(20));
    assert_eq!(rewound(&store(4), 22, &behind, &[]), differs, "it has gone back");
    assert_eq!(rewound(&store(8), 22, &behind, &[]), differs, "two entries, three revisions");
    let entry = |index, data| EtcdEntry {
        index: RaftIndex(index),
        term: Term(2),
        changes_members: false,
        data,
    };
    let puts = [entry(21, put_of(7, "value")), entry(22, put_of(8, "value"))];
    assert_eq!(rewound(&store(7), 22, &behind, &puts), Likeness::Equal);
    let one_put = [entry(21, Bytes::new()), entry(22, put_of(8, "value"))];
    assert_eq!(rewound(&store(7), 22, &behind, &one_put), differs);
}

#[test]
fn the_digest_is_that_of_all_live_versions_although_large_values_are_not_read() {
    let delete = |key: &'static str, range_end: &'static str| {
        let (key, range_end) = (key.into(), range_end.into());
        request(5, &pb::DeleteRangeRequest { key, range_end, prev_kv: false })
    };
    let large = request(4, &put("key/00002".into(), vec![1; 9_000], 0));
    let mut requests = vec![large, put_of(3, "small"), put_of(6, "value"), delete("key/00009", "")];
    requests.push(delete("key/", "key0"));
    let log = translated((20, 2), &requests, 0).expect("a log");
    // Only small values, and as many revisions: both stores end empty.
    let mut requests: Vec<_> = (200..224).map(|key| put_of(key, "small")).collect();
    requests.push(delete("key/", "key0"));
    let plain = translated((0, 1), &requests, 0).expect("a log");
    assert_eq!(log.digests.sums.last(), plain.digests.sums.last());
}

#[test]
fn a_transaction_in_doubt_is_refused_with_its_key_unless_it_cannot_write() {
    let op = |request| pb::RequestOp { request: Some(request) };
    let future = pb::RangeRequest { key: "other".into(), revision: 99, ..Default::default() };
    let write = op(Ask::RequestPut(put("lock".into(), vec![1], 0)));
    let txn = |success| request(6, &pb::TxnRequest { success, ..Default::default() });
    let read = op(Ask::RequestRange(future));
    assert!(translated((3, 1), &[txn(vec![read.clone()])], 0).is_ok());
    let refused =
        translated((3, 1), &[txn(vec![read, write])], 0).expect_err("it may have written");
    assert!(refused.to_string().contains(r#"a transaction on the key "lock""#), "{refused}");
}

#[test]
fn a_checkpoint_covers_an_entry_that_is_too_large_only_if_it_is_committed() {
    let (key, range_end) = (Bytes::from_static(b"key/"), Bytes::from_static(b"key0"));
    let delete = request(5, &pb::DeleteRangeRequest { key, range_end, prev_kv: false });
    let requests = [put_of(2, "before"), delete, put_of(2, "after")];
    let log = translated((33_000, 2), &requests, 2).expect("a log");
    assert_eq!(log.entries.iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [33_004]);
    let refused = translated((33_000, 2), &requests, 1).expect_err("it may be replaced");
    assert!(matches!(refused, TranslateError::Untranslatable { index: RaftIndex(33_003), .. }));
}

#[test]
fn changed_bytes_of_a_request_are_translated_or_refused() {
    let put = pb::RequestOp { request: Some(Ask::RequestPut(put("key/00002".into(), vec![1], 5))) };
    let range = pb::RangeRequest { key: "key/".into(), sort_order: 1, ..Default::default() };
    let range = pb::RequestOp { request: Some(Ask::RequestRange(range)) };
    let compare = vec![pb::Compare { key: "key/00003".into(), result: 1, ..Default::default() }];
    let success = vec![put, range];
    let valid = request(6, &pb::TxnRequest { compare, failure: success.clone(), success });
    let grant = request(8, &pb::LeaseGrantRequest { id: 5, ttl: 9 });
    let (mut prng, mut taken) = (Prng::new(3), 0);
    for _ in 0..600 {
        let mut changed = valid.to_vec();
        changed[prng.below(valid.len() as u64) as usize] = prng.below(48) as u8;
        taken += usize::from(translated((3, 1), &[grant.clone(), changed.into()], 0).is_ok());
    }
    assert!((100..600).contains(&taken), "{taken} were translated");
}
