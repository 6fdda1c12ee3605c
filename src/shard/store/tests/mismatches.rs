//! Records of a leader with another state: they do not follow the versions of this store.

use std::sync::Arc;

use super::*;
use crate::base::Sub;
use crate::base::range::KeyRange;
use crate::base::record::{PutFields, Record};
use crate::shard::mvcc::source::{AsOf, CountState, PartialCount, VersionSource};

/// Version 0 is a deletion. All others claim that the key was changed at each revision.
fn change(revision: i64, version: i64) -> Arc<Record> {
    Arc::new(match version {
        0 => Record::tombstone(b"key", Revision(revision), Sub(0)),
        _ => Record::put(PutFields {
            key: b"key",
            value: &[revision as u8; 300],
            revision: Revision(revision),
            sub: Sub(0),
            create: Revision(revision - version + 1),
            version,
            lease: LeaseId(revision % 2),
        }),
    })
}

fn count_at(paged: &mut Paged, revision: Revision) -> u64 {
    let from = CountState { reached: (revision, Sub(u32::MAX)), net: 0 };
    let all = KeyRange::all();
    match paged.read(|store| store.count_slice(&all, AsOf::At(revision), from, 100)) {
        PartialCount::Total(count) => count,
        PartialCount::Partly(_) => panic!("the budget covers all changes"),
    }
}

/// Applies these versions from revision 2 on. A bit of `checkpoints` puts one after that version.
/// Returns whether a mismatch was reported.
fn play(mut paged: Paged, versions: [i64; 4], checkpoints: u32) -> bool {
    let changes = Vec::from_iter((2..).zip(versions).map(|(at, version)| change(at, version)));
    for (place, record) in changes.iter().enumerate() {
        paged.store.apply(Arc::clone(record));
        paged.read(|store| store.count_newest(&KeyRange::all()));
        if checkpoints >> place & 1 == 1 {
            paged.checkpoint(record.revision);
        }
    }
    paged.checkpoint(Revision(5));
    for record in &changes {
        let expected = Some(record.log()).filter(|_| !record.is_tombstone());
        let found = paged.read(|store| store.at(b"key", record.revision));
        assert_eq!(found.as_ref().map(|found| found.log()), expected, "{versions:?}");
        assert_eq!(count_at(&mut paged, record.revision), u64::from(expected.is_some()));
    }
    paged.store.take_mismatch().is_some()
}

#[test]
fn any_version_can_replace_any_other() {
    for number in 0..81 {
        let versions = [1, 3, 9, 27].map(|digit| number / digit % 3);
        let before = [0, versions[0], versions[1], versions[2]];
        let mut pairs = before.into_iter().zip(versions);
        let is_odd = pairs.any(|(before, next)| (before == 0) != (next == 1));
        let has_skip = versions.windows(2).any(|pair| pair == [2, 2]);
        for checkpoints in 0..8 {
            for paged in [Paged::new(1, 1 << 20), Paged::new(1, 1 << 20).separating(200)] {
                let is_reported = play(paged, versions, checkpoints);
                // A checkpoint only compares whether the key is live.
                assert!(is_reported == is_odd || has_skip && is_reported, "{versions:?}");
            }
        }
    }
}
