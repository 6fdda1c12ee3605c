//! The sums of an audit depend on the versions, and not on where a store keeps them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::base::Sub;
use crate::base::audit::AuditSpan;
use crate::base::change::end_of;
use crate::base::record::{PutFields, Record};
use crate::shard::store::AuditScan;

const LAST: i64 = 8;

/// Two keys take turns, and one is deleted at the end. The value at revision `odd` is another one.
fn change(revision: i64, odd: i64) -> Record {
    let (key, mut value) = (&[b'a' + revision as u8 % 2][..], [1; 300]);
    (value[0], value[1]) = (revision as u8, u8::from(revision == odd));
    let (create, version) = (Revision(2 + revision % 2), revision / 2);
    let (revision, sub, lease) = (Revision(revision), Sub(0), LeaseId::NONE);
    match revision.0 {
        LAST => Record::tombstone(key, revision, sub),
        _ => Record::put(PutFields { key, value: &value, revision, sub, create, version, lease }),
    }
}

/// A bit of `checkpoints` puts one after that revision.
fn sums(mut paged: Paged, checkpoints: u32, odd: i64) -> [u64; 2] {
    for revision in 2..=LAST {
        paged.store.apply(Arc::new(change(revision, odd)));
        if checkpoints >> (revision - 2) & 1 == 1 {
            paged.checkpoint(Revision(revision));
        }
    }
    let keys = AuditSpan::Keys { after: Default::default(), upto: Default::default() };
    let history = AuditSpan::History { after: end_of(Revision(0)), upto: end_of(Revision(LAST)) };
    [keys, history].map(|span| {
        let mut scan = AuditScan::new(span, Revision(LAST), u64::MAX);
        loop {
            if let Some(found) = paged.read(|store| scan.step(store)) {
                return found.sum;
            }
        }
    })
}

#[test]
fn sums_differ_only_if_a_version_does() {
    let mut distinct = BTreeSet::new();
    for odd in 1..LAST {
        let expected = sums(Paged::new(1, 1 << 20), 0, odd);
        for checkpoints in 0..1 << (LAST - 1) {
            for paged in [Paged::new(1, 1 << 20), Paged::new(1, 1 << 20).separating(200)] {
                assert_eq!(sums(paged, checkpoints, odd), expected, "{checkpoints:b}");
            }
        }
        assert!(distinct.insert(expected), "the value at revision {odd} does not count");
    }
}
