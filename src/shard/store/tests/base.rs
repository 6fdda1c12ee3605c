//! A store that begins with the versions that a compaction elsewhere has left.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Paged;
use crate::base::change::{HistoryFilter, end_of};
use crate::base::range::KeyRange;
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::mvcc::hash::{HashOf, HashSum, bucket_key};
use crate::shard::store::{HashList, HistoryCursor};

/// The compact revision.
const FLOOR: Revision = Revision(50);

fn put(key: &str, revision: i64, create: i64, version: i64) -> Arc<Record> {
    let value = format!("{key} {:>90} {version}", "as before");
    Arc::new(Record::put(PutFields {
        key: key.as_bytes(),
        value: value.as_bytes(),
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(create),
        version,
        lease: LeaseId(i64::from(version % 3 == 0)),
    }))
}

fn gone(key: &str, revision: i64) -> Arc<Record> {
    Arc::new(Record::tombstone(key.as_bytes(), Revision(revision), Sub(0)))
}

/// What etcd keeps of each key at the compact revision, and all that followed.
fn records() -> Vec<Arc<Record>> {
    vec![
        put("old", 7, 7, 1),
        put("often", 30, 3, 12),
        // A compaction that was stopped leaves more than is needed.
        put("often", 31, 3, 13),
        gone("long gone", 40),
        put("last", 50, 9, 4),
        put("often", 51, 3, 14),
        put("long gone", 52, 52, 1),
        gone("last", 53),
        put("new", 54, 54, 1),
        put("last", 55, 55, 1),
        put("often", 56, 3, 15),
        gone("old", 57),
    ]
}

fn at(key: &str, revision: i64) -> Option<Arc<Record>> {
    let all = records().into_iter().filter(|one| one.key() == key.as_bytes());
    let last = all.filter(|one| one.revision.0 <= revision).last();
    last.filter(|one| !one.is_tombstone())
}

/// The sum as etcd forms it, over all that counts.
fn naive_hash(revision: i64) -> u32 {
    let mut crc = crc32c::crc32c(b"key");
    for record in records() {
        let is_needed = |key: &str| at(key, revision).is_some_and(|one| one.at() == record.at());
        let key = std::str::from_utf8(record.key()).expect("text");
        let is_above = record.revision > FLOOR;
        if record.revision.0 <= revision && (is_above || is_needed(key)) {
            let (name, len) = bucket_key(record.at(), record.is_tombstone());
            crc = crc32c::crc32c_append(crc, &name[..len]);
            crc = crc32c::crc32c_append(crc, record.hashed_value());
        }
    }
    crc
}

fn hash(shard: &mut Paged, revision: i64) -> u32 {
    let of = HashOf { revision: Revision(revision), compact: FLOOR, any_live: true };
    let mut list = HashList::new(of);
    while !shard.read(|store| list.step(store, 2)) {}
    HashSum::new(vec![list.finish()]).step(1_000).expect("few versions")
}

/// All records in layers of so many.
fn store(layer: usize) -> Paged {
    let mut shard = Paged::new(1, 1 << 20);
    shard.store.compact(FLOOR);
    shard.store.cut(FLOOR);
    for (number, record) in records().into_iter().enumerate() {
        if number % layer == 0 && number > 0 {
            shard.checkpoint(Revision(record.revision.0 - 1));
        }
        assert!(shard.store.accepts(&record), "{record:?}");
        shard.store.apply(record);
    }
    shard.checkpoint(Revision(57));
    shard
}

#[test]
fn base_versions_merge_whatever_their_number() {
    for layer in 1..=12 {
        let mut shard = store(layer);
        assert_eq!(shard.store.live_keys(), 4, "often, long gone, new, last");
        for revision in FLOOR.0..=57 {
            for key in ["old", "often", "long gone", "last", "new"] {
                let found = shard.read(|store| store.at(key.as_bytes(), Revision(revision)));
                let found = found.map(|one| one.log().clone());
                let expect = at(key, revision).map(|one| one.log().clone());
                assert_eq!(found, expect, "{key} at {revision}, layers of {layer}");
            }
            assert_eq!(hash(&mut shard, revision), naive_hash(revision), "at {revision}");
        }
        assert_eq!(shard.lease_keys(LeaseId(1), Revision(57)), ["often"]);
    }
}

#[test]
fn a_watch_may_begin_at_the_compact_revision() {
    for layer in 1..=12 {
        let mut shard = store(layer);
        let all = HistoryFilter::of(&KeyRange::all(), true);
        let mut cursor = HistoryCursor::new(all, end_of(FLOOR.before()), Revision(57), 1 << 20);
        let window = loop {
            if let Some(window) = shard.read(|store| cursor.step(store)) {
                break window;
            }
        };
        let mut last: BTreeMap<Vec<u8>, Arc<Record>> = BTreeMap::new();
        let mut expect = records().into_iter().filter(|one| one.revision >= FLOOR);
        for change in &window.changes {
            let record = expect.next().expect("no more changes than there were");
            assert_eq!(change.record.log(), record.log());
            let key = record.key().to_vec();
            if let Some(before) = last.insert(key, Arc::clone(&record)) {
                let before = Some(before).filter(|one| !one.is_tombstone());
                let previous = change.previous.as_ref().map(|one| one.log().clone());
                assert_eq!(previous, before.map(|one| one.log().clone()));
            }
        }
        assert!(expect.next().is_none());
    }
}
