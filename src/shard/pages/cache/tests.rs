//! What the cache keeps, and what it gives up.

use std::ops::Range;

use super::PageAccess::{Point, Scan};
use super::*;
use crate::base::limits::CACHE_PAGES_MIN as PAGES_MIN;

const PAGE_BYTES: usize = 100;
const IDLE_MS: u64 = 30_000;

/// A cache whose base size and upper bound are so many pages.
fn cache(base: usize, most: usize, pages_min: usize) -> Cache {
    let (base_bytes, bytes_max) = (base * PAGE_BYTES, most * PAGE_BYTES);
    Cache::new(CacheSettings { base_bytes, bytes_max, pages_min, idle_ms: IDLE_MS })
}

fn reference(unit: u32) -> PageRef {
    PageRef { unit, units: 1, stored: 100, logical: PAGE_BYTES as u32, checksum: unit }
}

fn page() -> Bytes {
    Bytes::from(vec![0; PAGE_BYTES])
}

/// Uses each page, after reading it if it is missing.
fn read(cache: &mut Cache, units: Range<u32>, access: PageAccess) {
    for at in units.map(reference) {
        if !cache.holds(at) {
            cache.put_read(at, page(), access);
        }
        assert!(cache.get(at, access).is_some());
    }
}

fn wait(cache: &mut Cache, ms: u64) {
    cache.advance(cache.now.plus_ms(ms));
}

fn holds_all(cache: &Cache, units: Range<u32>) -> bool {
    units.map(reference).all(|at| cache.holds(at))
}

#[test]
fn it_stays_within_its_bound() {
    let mut cache = cache(100, 100, 0);
    for unit in 10..10_000 {
        read(&mut cache, unit..unit + 1, Point);
        wait(&mut cache, 50);
        cache.get(reference(unit - unit % 5), Point);
        if unit % 7 == 0 {
            cache.remove(unit - 1);
        }
        assert!(cache.bytes <= 100 * PAGE_BYTES);
    }
    assert!(cache.probation.len() + cache.protected.len() < 2 * 100 + GONE_MAX + 2);
    assert_eq!(cache.bytes, cache.by_unit.len() * PAGE_BYTES);
    let on_probation = cache.by_unit.values().filter(|slot| !slot.is_protected).count();
    assert!(on_probation < cache.by_unit.len());
    assert_eq!(cache.probation_pages, on_probation);
    assert_eq!(cache.probation_bytes, on_probation * PAGE_BYTES);
}

#[test]
fn scans_and_checkpoints_neither_push_out_hot_pages_nor_grow_the_cache() {
    let mut cache = cache(100, 100_000, 0);
    for _ in 0..2 {
        read(&mut cache, 0..40, Point);
        wait(&mut cache, 1_000);
    }
    for _ in 0..3 {
        read(&mut cache, 100..5_000, Scan);
        (5_000..9_000).for_each(|unit| cache.put_written(reference(unit), page()));
    }
    assert!(holds_all(&cache, 0..40));
    assert_eq!(cache.bytes, 100 * PAGE_BYTES);
}

#[test]
fn pages_that_one_call_has_used_are_not_protected() {
    let mut cache = cache(100, 100, 0);
    for unit in 0..1_000 {
        (0..3).for_each(|_| read(&mut cache, unit..unit + 1, Point));
        wait(&mut cache, 200);
    }
    assert!(cache.protected.is_empty());
}

#[test]
fn it_grows_for_point_reads_at_a_high_rate_and_shrinks_after_them() {
    let mut cache = cache(100, 100_000, 0);
    for _ in 0..100 {
        read(&mut cache, 0..2_000, Point);
        wait(&mut cache, 1_000);
    }
    // Without growth, all 200,000 reads would miss.
    let CacheStats { hits, misses, .. } = cache.stats();
    assert!(hits == 200_000 && misses < 28_000, "{misses} misses");
    read(&mut cache, 0..2_000, Point);
    assert_eq!(cache.stats().misses, misses);
    for second in 0..60 {
        read(&mut cache, 20 * second..20 * second + 20, Point);
        wait(&mut cache, 1_000);
    }
    assert_eq!(cache.stats().target_bytes, 100 * PAGE_BYTES);
    assert!(cache.bytes <= 100 * PAGE_BYTES);
}

#[test]
fn idle_pages_leave_until_few_are_left() {
    let mut cache = cache(800, 800, 0);
    read(&mut cache, 0..500, Scan);
    for _ in 0..=IDLE_MS / 1_000 + 8 {
        read(&mut cache, 0..200, Point);
        wait(&mut cache, 1_000);
    }
    assert!(holds_all(&cache, 0..200) && cache.by_unit.len() == 200);
    while let Some(due) = cache.due() {
        cache.advance(due);
    }
    assert_eq!(cache.by_unit.len(), 100);
}

#[test]
fn pages_that_were_read_only_once_leave_sooner() {
    let mut cache = cache(800, 800, 0);
    read(&mut cache, 0..500, Point);
    wait(&mut cache, 1_000);
    read(&mut cache, 0..200, Point);
    (0..IDLE_MS / 2_000).for_each(|_| wait(&mut cache, 1_000));
    assert!(holds_all(&cache, 0..200) && cache.by_unit.len() == 200);
}

#[test]
fn it_shrinks_to_a_lower_bound_slice_by_slice() {
    let mut cache = cache(100, 100_000, 0);
    (0..20).for_each(|_| read(&mut cache, 0..2_000, Point));
    assert_eq!(cache.by_unit.len(), 2_000);
    cache.set_bytes_max(30 * PAGE_BYTES);
    wait(&mut cache, 0);
    assert!(cache.by_unit.len() >= 2_000 - SHRINK_SLICE);
    while cache.due() == Some(cache.now) {
        wait(&mut cache, 0);
    }
    assert_eq!(cache.by_unit.len(), 30);
}

#[test]
fn only_a_few_huge_pages_stay_beyond_its_bound() {
    let (mut cache, huge) = (cache(100, 100, PAGES_MIN), vec![0; HUGE_PAGE_BYTES + 1]);
    let huge = Bytes::from(huge);
    let of_huge = |unit| PageRef { logical: huge.len() as u32, ..reference(unit) };
    read(&mut cache, 4..5, Point);
    cache.put_written(of_huge(5), huge.clone());
    assert_eq!(cache.bytes, PAGE_BYTES);
    for at in (6..30).map(of_huge) {
        cache.put_read(at, huge.clone(), Point);
        cache.limit_huge(at);
    }
    assert_eq!(cache.bytes, PAGE_BYTES + HUGE_PAGES_MIN * huge.len());
    assert!(cache.holds(reference(4)) && cache.holds(of_huge(29)));
}

#[test]
fn borrowed_pages_never_fill_the_cache() {
    let mut cache = cache(100_000, 100_000, 0);
    for at in (4..5_004).chain(4..5_004).map(reference) {
        cache.put_borrowed(at, page());
        assert!(cache.get(at, Scan).is_some());
    }
    assert_eq!(cache.by_unit.len(), BORROWED_MAX);
}

#[test]
fn what_one_reader_needs_stays_together_however_large_it_is() {
    for access in [Point, Scan] {
        let mut cache = cache(0, 0, PAGES_MIN);
        for unit in 0..1_000 {
            read(&mut cache, unit..unit + 1, Point);
            wait(&mut cache, 200);
            read(&mut cache, unit..unit + 1, Point);
            assert!(cache.by_unit.len() <= PAGES_MIN);
        }
        // It reads from the start until everything that it needs is there.
        let needed = (2_000..2_026).map(reference);
        for rounds in 0.. {
            assert!(rounds < 100, "they drive each other out");
            let missing = needed.clone().find(|at| cache.get(*at, access).is_none());
            let Some(missing) = missing else { break };
            cache.put_read(missing, page(), access);
            wait(&mut cache, 200);
        }
    }
}

#[test]
fn another_page_at_the_unit_is_not_taken_for_it() {
    let mut cache = cache(10, 10, 0);
    read(&mut cache, 4..5, Point);
    let other = PageRef { checksum: 77, ..reference(4) };
    assert!(cache.get(other, Point).is_none());
    cache.put_written(other, Bytes::from_static(b"x"));
    assert!(cache.get(reference(4), Point).is_none());
    assert_eq!(cache.bytes, 1);
}
