//! Leases with more keys than the cache has pages for.

use std::sync::Arc;

use super::Paged;
use crate::base::prng::Prng;
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::store::LeaseKeysAt;

const KEYS: i64 = 2_000;

fn key(number: i64) -> String {
    format!("/events/{number:04}{}", "-".repeat(500))
}

fn put(number: i64, version: i64, lease: LeaseId) -> Arc<Record> {
    let revision = 1 + number + (version - 1) * KEYS;
    let mut noise = Prng::new(revision.unsigned_abs());
    let value: Vec<u8> = (0..100).flat_map(|_| noise.next_u64().to_le_bytes()).collect();
    Arc::new(Record::put(PutFields {
        key: key(number).as_bytes(),
        value: &value,
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(1 + number),
        version,
        lease,
    }))
}

#[test]
fn a_lease_may_have_more_keys_than_the_cache_has_pages() {
    let (id, mut shard) = (LeaseId(7), Paged::new(1, 600 << 10));
    let all: Vec<String> = (1..=KEYS).map(key).collect();
    (1..=KEYS).for_each(|number| shard.store.apply(put(number, 1, id)));
    shard.checkpoint(Revision(1 + KEYS));
    assert_eq!(shard.lease_keys(id, Revision(1 + KEYS)), all);
    (1..=KEYS).for_each(|number| shard.store.apply(put(number, 2, LeaseId::NONE)));
    shard.checkpoint(Revision(1 + 2 * KEYS));
    assert!(shard.lease_keys(id, Revision(1 + 2 * KEYS)).is_empty());
    assert_eq!(shard.lease_keys(id, Revision(1 + KEYS)), all);
}

#[test]
fn the_keys_of_a_lease_are_found_while_they_change_and_move_into_the_tree() {
    for seed in 0..8 {
        let (id, mut shard, mut prng) = (LeaseId(7), Paged::new(seed, 4 << 20), Prng::new(seed));
        // A third of the keys is in the tree, and a third in each layer.
        for number in 1..=300 {
            shard.store.apply(put(number, 1, if number % 5 == 0 { LeaseId::NONE } else { id }));
            match number {
                100 => shard.checkpoint(Revision(101)),
                200 => shard.begin(Revision(201)),
                _ => {}
            }
        }
        let mut finder = LeaseKeysAt::new(&shard.store, id, Revision(301));
        let mut changed = (1..=300).step_by(1 + seed as usize);
        let found = loop {
            if let Some(number) = changed.next() {
                let record = put(number, 2, LeaseId(6 + prng.below(2) as i64));
                shard.store.apply(Arc::clone(&record));
                if prng.percent(5) {
                    shard.checkpoint(record.revision);
                }
            }
            if let Some(keys) = shard.read(|store| finder.step(store, &mut 4)) {
                break keys;
            }
        };
        let expected: Vec<String> = (1..=300).filter(|number| number % 5 != 0).map(key).collect();
        assert_eq!(found, expected, "seed {seed}");
    }
}
