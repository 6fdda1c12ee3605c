//! What becomes of a page file of which little is left.

use std::sync::Arc;

use super::Paged;
use crate::base::limits::PAGE_LOOSE_MS;
use crate::base::prng::Prng;
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};

const KEYS: i64 = 4_000;

fn key(number: i64) -> String {
    format!("/registry/pods/{number:06}")
}

/// A version that does not compress.
fn put(number: i64, revision: i64) -> Arc<Record> {
    let mut noise = Prng::new(revision.unsigned_abs());
    let value: Vec<u8> = (0..125).flat_map(|_| noise.next_u64().to_le_bytes()).collect();
    Arc::new(Record::put(PutFields {
        key: key(number).as_bytes(),
        value: &value,
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(revision),
        version: 1,
        lease: LeaseId::NONE,
    }))
}

#[test]
fn the_file_gets_shorter_when_most_of_it_is_deleted() {
    let mut shard = Paged::new(1, 1 << 20);
    (0..KEYS).for_each(|number| shard.store.apply(put(number, number + 2)));
    shard.checkpoint(Revision(KEYS + 1));
    assert!(!shard.store.wants_shortening(), "the file is full");
    let mut last = KEYS + 1;
    for number in (0..KEYS).filter(|number| number % 10 != 0) {
        last += 1;
        let gone = Record::tombstone(key(number).as_bytes(), Revision(last), Sub(0));
        shard.store.apply(Arc::new(gone));
    }
    shard.store.compact(Revision(last));
    shard.store.cut(Revision(last));
    shard.checkpoint(Revision(last));
    let long = shard.store.bytes();
    let mut prng = Prng::new(2);
    shard.work(&mut prng);
    assert!(!shard.store.wants_shortening(), "the space may soon be used again");
    assert_eq!(shard.store.shorten_due().map(|due| due > shard.now), Some(true));
    shard.now = shard.now.plus_ms(PAGE_LOOSE_MS);
    shard.work(&mut prng);
    let mut checkpoints = 0;
    while shard.store.wants_shortening() {
        checkpoints += 1;
        assert!(checkpoints < 5, "checkpoints without end");
        shard.checkpoint(Revision(last));
    }
    for _ in 0..100 {
        shard.work(&mut prng);
    }
    let (short, in_use) = (shard.store.bytes(), shard.store.bytes_in_use());
    assert!(checkpoints > 0 && short * 5 < long, "{checkpoints}: {long} to {short} B");
    assert!(short < 3 * in_use + (1 << 20), "{short} B for {in_use}");
    for number in 0..KEYS {
        let found = shard.read(|store| store.at(key(number).as_bytes(), Revision(last)));
        let expect = (number % 10 == 0).then(|| put(number, number + 2));
        assert_eq!(found.map(|one| one.log().clone()), expect.map(|one| one.log().clone()));
    }
}

#[test]
fn a_checkpoint_keeps_the_history_of_a_compaction_that_follows_it() {
    let versions = |is_compacted: bool| {
        let mut shard = Paged::new(1, 1 << 20);
        for revision in [2, 4, 6, 8] {
            shard.store.apply(put(0, revision));
            let gone = Record::tombstone(key(0).as_bytes(), Revision(revision + 1), Sub(0));
            shard.store.apply(Arc::new(gone));
        }
        shard.begin(Revision(9));
        if is_compacted {
            shard.store.compact(Revision(9));
            shard.store.cut(Revision(9));
        }
        let mut prng = Prng::new(1);
        while shard.store.has_checkpoint() {
            shard.work(&mut prng);
        }
        shard.store.into_file().newest().state.roots.undo.map(|root| root.page.logical)
    };
    assert!(versions(false).is_some(), "the checkpoint has history");
    assert_eq!(versions(true), versions(false));
}
