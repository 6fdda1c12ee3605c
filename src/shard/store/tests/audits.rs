//! The sums of an audit depend on the versions, and not on where a store keeps them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::base::Sub;
use crate::base::audit::{AuditSpan, SpanSum};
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
    spans(LAST).map(|span| sum_up(&mut paged, span, LAST).sum)
}

/// All keys, and all history up to a revision.
fn spans(last: i64) -> [AuditSpan; 2] {
    [
        AuditSpan::Keys { after: Default::default(), upto: Default::default() },
        AuditSpan::History { after: end_of(Revision(0)), upto: end_of(Revision(last)) },
    ]
}

fn sum_up(paged: &mut Paged, span: AuditSpan, revision: i64) -> SpanSum {
    let mut scan = AuditScan::new(span, Revision(revision), u64::MAX);
    loop {
        if let Some(found) = paged.read(|store| scan.step(store)) {
            return found;
        }
    }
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

const KEYS: i64 = 1_000;

/// Puts every key once in each round. Returns the last revision.
fn put_round(paged: &mut Paged, round: i64) -> i64 {
    for number in 0..KEYS {
        let key = format!("{:04}", number * 769 % KEYS).into_bytes();
        let (revision, create) = (Revision(2 + round * KEYS + number), Revision(2 + number));
        let (key, value, version) = (&key[..], &[7; 900][..], 1 + round);
        let (sub, lease) = (Sub(0), LeaseId::NONE);
        let put = PutFields { key, value, revision, sub, create, version, lease };
        paged.store.apply(Arc::new(Record::put(put)));
    }
    (round + 1) * KEYS + 1
}

/// A store with every key in the trees and once more in memory, and its revision.
fn updated_in_memory() -> (Paged, i64) {
    let mut paged = Paged::new(1, 256 << 10);
    let filled = put_round(&mut paged, 0);
    paged.checkpoint(Revision(filled));
    let last = put_round(&mut paged, 1);
    (paged, last)
}

#[test]
fn after_the_keys_the_history_in_memory_costs_few_pages() {
    let (mut paged, last) = updated_in_memory();
    let [keys, history] = spans(last);
    let alone = sum_up(&mut paged, history.clone(), last);
    sum_up(&mut paged, keys, last);
    let after_keys = sum_up(&mut paged, history, last);
    assert_eq!(after_keys.sum, alone.sum);
    assert!(after_keys.work_ns * 4 < alone.work_ns, "{after_keys:?} and {alone:?}");
}

#[test]
fn a_checkpoint_drops_the_notes_of_its_changes() {
    let (mut paged, last) = updated_in_memory();
    let [keys, history] = spans(last);
    let expected = sum_up(&mut paged, history.clone(), last).sum;
    sum_up(&mut paged, keys, last);
    assert!(!paged.store.replaced_hashes.borrow().is_empty());
    paged.checkpoint(Revision(last));
    assert_eq!(paged.store.replaced_hashes.borrow().len(), 0);
    assert_eq!(sum_up(&mut paged, history, last).sum, expected);
}
