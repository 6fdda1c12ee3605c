//! One revision that replaces more bytes than a checkpoint may keep in memory.

use std::sync::Arc;

use super::Paged;
use crate::base::prng::Prng;
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};

const KEYS: u32 = 3_000;

fn put(number: u32) -> Record {
    let mut noise = Prng::new(number.into());
    let value: Vec<u8> = (0..100).flat_map(|_| noise.next_u64().to_le_bytes()).collect();
    Record::put(PutFields {
        key: format!("/reports/{number:05}").as_bytes(),
        value: &value,
        revision: Revision(2),
        sub: Sub(number),
        create: Revision(2),
        version: 1,
        lease: LeaseId::NONE,
    })
}

/// Deletes all keys at one revision. Returns the store, and the bytes that its checkpoint has read.
fn deleted(memtable_bytes: u64) -> (Paged, u64) {
    let mut shard = Paged::new(1, 600 << 10);
    (0..KEYS).for_each(|number| shard.store.apply(Arc::new(put(number))));
    shard.checkpoint(Revision(2));
    shard.store.settings.memtable_bytes = memtable_bytes;
    for number in 0..KEYS {
        let tombstone = Record::tombstone(put(number).key(), Revision(3), Sub(number));
        shard.store.apply(Arc::new(tombstone));
    }
    let before = shard.read_bytes;
    shard.checkpoint(Revision(3));
    let read = shard.read_bytes - before;
    (shard, read)
}

#[test]
fn replaced_versions_beyond_the_memory_limit_are_read_again_and_kept_as_history() {
    let ((_, read_once), (mut shard, read_twice)) = (deleted(1 << 30), deleted(100 << 10));
    assert!(read_twice > read_once * 3 / 2, "{read_twice} B against {read_once} B");
    assert_eq!(shard.store.live_keys(), 0);
    for expected in (0..KEYS).map(put) {
        let found = shard.read(|store| store.at(expected.key(), Revision(2)));
        assert_eq!(found.expect("the history of the key").log(), expected.log());
    }
}
