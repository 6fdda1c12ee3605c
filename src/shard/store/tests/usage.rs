//! The count of the history, wherever its versions are.

use std::sync::Arc;

use super::Paged;
use crate::base::prng::Prng;
use crate::base::record::{PutFields, Record};
use crate::base::usage::{Usage, UsageQuery};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::store::UsageScan;

const VALUE_BYTES: u64 = 3_000;

/// The revisions 2 to 61 put three keys in turn, with values that have nothing in common.
fn put(paged: &mut Paged, revision: i64) {
    let mut prng = Prng::new(revision.unsigned_abs());
    let value: Vec<u8> = (0..VALUE_BYTES).map(|_| prng.next_u64() as u8).collect();
    let (round, nth) = ((revision - 2) / 3, (revision - 2) % 3);
    paged.store.apply(Arc::new(Record::put(PutFields {
        key: ["/r/maps/ci/hot", "/r/pods/ci/a", "/other/key"][nth as usize].as_bytes(),
        value: &value,
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(2 + nth),
        version: 1 + round,
        lease: LeaseId::NONE,
    })));
}

#[test]
fn each_old_version_counts_once_whenever_a_checkpoint_ends() {
    for (slices_before, is_separated) in (0..60).step_by(4).zip([true, false].into_iter().cycle()) {
        let paged = Paged::new(1, 1 << 20);
        let mut paged = if is_separated { paged.separating(2_000) } else { paged };
        (2..=31).for_each(|revision| put(&mut paged, revision));
        paged.checkpoint(Revision(31));
        (32..=61).for_each(|revision| put(&mut paged, revision));
        paged.store.apply(Arc::new(Record::tombstone(b"/r/maps/ci/hot", Revision(62), Sub(0))));
        paged.store.apply(Arc::new(Record::tombstone(b"/r/pods/ci/a", Revision(63), Sub(0))));
        // The first five versions of each key are replaced by then.
        paged.store.compact(Revision(19));

        let mut scan = UsageScan::new(UsageQuery { prefix: "/r/".into(), depth: 1 }, Revision(62));
        let mut slices = 0;
        let table = loop {
            if slices == slices_before {
                paged.checkpoint(Revision(63));
            }
            slices += 1;
            if let Some(table) = paged.read(|store| scan.step(store, 1)) {
                break table;
            }
        };
        assert!(slices > 40, "{slices} slices");
        let versions = |rows: Vec<(Vec<u8>, Usage)>| -> Vec<(String, u64)> {
            let row = |(name, usage): (Vec<u8>, Usage)| {
                assert!((VALUE_BYTES..VALUE_BYTES + 100).contains(&(usage.bytes / usage.keys)));
                (String::from_utf8_lossy(&name).into(), usage.keys)
            };
            rows.into_iter().map(row).collect()
        };
        let (groups, keys) = (table.history.finish().0, table.history_by_key.finish().0);
        assert_eq!(versions(groups), [("/r/maps/".into(), 15), ("/r/pods/".into(), 14)]);
        assert_eq!(versions(keys)[0], ("/r/maps/ci/hot".into(), 15));
    }
}
