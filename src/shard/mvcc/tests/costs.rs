//! What a read looks at and what it holds, where answers do not tell.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::range::{Direction, KeyRange};
use crate::base::record::{PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::mvcc::range::ask;
use crate::shard::mvcc::run::{ShardRange, ShardRun};
use crate::shard::mvcc::source::{
    AsOf, Content, CountState, PartialCount, ReadStop, VersionSource, VersionVisitor, Walk,
};
use crate::shard::store::tests::Paged;
use crate::wire::etcdserverpb as pb;

/// Counts the keys that are visited.
struct Visits<'a> {
    below: &'a dyn VersionSource,
    count: Cell<usize>,
}

impl VersionSource for Visits<'_> {
    fn walk(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted: (AsOf, Content),
        visit: &mut VersionVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        self.below.walk(range, direction, after, wanted, &mut |key, live| {
            self.count.set(self.count.get() + 1);
            visit(key, live)
        })
    }

    fn count_slice(
        &self,
        range: &KeyRange,
        as_of: AsOf,
        from: CountState,
        budget: usize,
    ) -> Result<PartialCount, ReadStop> {
        self.below.count_slice(range, as_of, from, budget)
    }

    fn counts_slower_than_walking(&self, range: &KeyRange, as_of: AsOf) -> bool {
        self.below.counts_slower_than_walking(range, as_of)
    }
}

/// 5,000 keys with values of 1,000 bytes, the first half on pages, the second half in memory.
fn large() -> Paged {
    let mut shard = Paged::new(1, 64 << 20);
    for number in 0..5_000 {
        if number == 2_500 {
            shard.checkpoint(Revision(number + 1));
        }
        let (revision, sub) = (Revision(2 + number), Sub(0));
        shard.store.apply(Arc::new(Record::put(PutFields {
            key: format!("{:05}", number * 7_919 % 5_000).as_bytes(),
            value: &[b'v'; 1_000],
            revision,
            sub,
            create: revision,
            version: 1,
            lease: LeaseId(9),
        })));
    }
    shard
}

fn everything() -> pb::RangeRequest {
    let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}

/// A run, and how many keys were visited for it.
fn read(shard: &mut Paged, request: &pb::RangeRequest, as_of: AsOf) -> (ShardRun, usize) {
    shard.read(|store| {
        let source = Visits { below: store, count: Cell::new(0) };
        let run = ShardRange::run(ask(request, as_of), &source)?;
        Ok((run, source.count.get()))
    })
}

#[test]
fn a_list_with_a_limit_visits_few_keys_from_either_end() {
    let mut shard = large();
    for as_of in [AsOf::Newest, AsOf::At(Revision(5_001)), AsOf::At(Revision(4_900))] {
        for (sort_order, first) in [(0, "00000"), (1, "00000"), (2, "04999")] {
            let request = pb::RangeRequest { limit: 10, sort_order, ..everything() };
            let (run, visited) = read(&mut shard, &request, as_of);
            assert_eq!(run.records[0].key(), first.as_bytes(), "{as_of:?}");
            assert_eq!((run.records.len(), run.more), (11, true));
            assert!(visited < 20, "{visited} keys were visited for 10, {as_of:?}");
            let count = if let AsOf::At(at) = as_of { at.0 as u64 - 1 } else { 5_000 };
            assert_eq!(run.count, count);
        }
    }
}

#[test]
fn a_run_holds_what_the_answer_shows_and_no_page() {
    let mut shard = large();
    let is_apart = |record: &Arc<Record>| !record.shares_memory();
    let sorted_by = |sort_target| pb::RangeRequest { sort_order: 2, sort_target, ..everything() };
    let filtered = pb::RangeRequest { min_mod_revision: 2_000, ..everything() };
    let keys = [everything(), sorted_by(0), sorted_by(1), sorted_by(2), sorted_by(3), filtered];
    for request in keys {
        for limit in [0, 300] {
            let request = pb::RangeRequest { keys_only: true, limit, ..request.clone() };
            for as_of in [AsOf::Newest, AsOf::At(Revision(4_000))] {
                let (run, _) = read(&mut shard, &request, as_of);
                assert!(run.records.len() > 300);
                let is_key =
                    |record: &Arc<Record>| record.value().is_empty() && record.lease.0 == 9;
                assert!(run.records.iter().all(|one| is_apart(one) && is_key(one)), "{request:?}");
            }
        }
    }
    // Few of a range: as many as the limit, and copies.
    for request in [everything(), sorted_by(0), sorted_by(2), sorted_by(3), sorted_by(4)] {
        let request = pb::RangeRequest { limit: 3, ..request };
        let (run, _) = read(&mut shard, &request, AsOf::Newest);
        assert_eq!(run.records.len(), 4);
        assert!(run.records.iter().all(is_apart), "{request:?}");
    }
}
