//! Pages in memory, expanded, up to a bound in bytes, which gives way to the few pages that one
//! reader needs at the same time: else they would drive each other out for ever.
//!
//! Two queues: a page enters the small one, a tenth of the cache. Asked for again before it
//! reaches the front, it moves on to the large one, where it stays for as long as it is asked
//! for between two of its turns. So a scan passes through the small queue alone. (S3-FIFO
//! without its memory of what went: Yang et al., SOSP 2023.)
//!
//! A **passing** page leaves soon even if there is room, unless it was read before. So a scan of
//! all values reuses a little memory, where fresh memory would cost it a third of its time.
//!
//! A **borrowed** page always leaves after a few others. So an audit does not fill the cache.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;

use bytes::Bytes;

use super::extent::PageRef;
use crate::base::number_hasher::NumberHasher;

/// The share of the small queue: one part in so many.
const SMALL_SHARE: usize = 10;
/// Places in a queue whose page is gone, before they are swept out.
const GONE_MAX: usize = 64;
/// Passing pages that stay at a time. A list needs one of each checkpoint that wrote its values.
const PASSING_MAX: usize = 1_024;
/// Borrowed pages that stay at a time: more than the ways from the roots to one version.
const BORROWED_MAX: usize = 48;
/// A passing page of more bytes holds a single huge value. No reader needs two of these at a time,
/// so they do not share the protection of the pages that a reader needs.
const HUGE_PAGE_BYTES: usize = 4 << 20;
/// Huge pages that stay in a cache that is over its bound.
const HUGE_PAGES_MIN: usize = 4;
/// The cache remembers one passing page for so many of its bytes.
const BYTES_PER_PASSED: usize = 16 << 10;

#[derive(Debug)]
struct CacheSlot {
    at: PageRef,
    bytes: Bytes,
    /// Tells its place in a queue from those of earlier pages of that unit.
    entry: u64,
    is_large: bool,
    is_used: Cell<bool>,
}

#[derive(Debug)]
pub(super) struct Cache {
    bytes_max: usize,
    /// It keeps so many however large they are.
    pages_min: usize,
    bytes: usize,
    small_bytes: usize,
    by_unit: HashMap<u32, CacheSlot, BuildHasherDefault<NumberHasher>>,
    /// Unit and entry, oldest first. Places of pages that are gone are skipped.
    small: VecDeque<(u32, u64)>,
    large: VecDeque<(u32, u64)>,
    passing: VecDeque<(u32, u64)>,
    borrowed: VecDeque<(u32, u64)>,
    huge: VecDeque<(u32, u64)>,
    /// Checksums of pages that have passed, each at a place that follows from it.
    passed: Vec<u32>,
    entries: u64,
}

impl Cache {
    pub(super) fn new(bytes_max: usize, pages_min: usize) -> Cache {
        Cache {
            bytes_max,
            pages_min: pages_min.max(1),
            bytes: 0,
            small_bytes: 0,
            by_unit: HashMap::default(),
            small: VecDeque::new(),
            large: VecDeque::new(),
            passing: VecDeque::new(),
            borrowed: VecDeque::new(),
            huge: VecDeque::new(),
            passed: vec![0; 1 + bytes_max / BYTES_PER_PASSED],
            entries: 0,
        }
    }

    pub(super) fn get(&self, at: PageRef) -> Option<Bytes> {
        let slot = self.by_unit.get(&at.unit).filter(|slot| slot.at == at)?;
        slot.is_used.set(true);
        Some(slot.bytes.clone())
    }

    /// Whether it holds the page. That is no use of it.
    pub(super) fn holds(&self, at: PageRef) -> bool {
        self.by_unit.get(&at.unit).is_some_and(|slot| slot.at == at)
    }

    /// Bytes that it may hold.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Bytes of all pages in it.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Puts a page in and others out.
    pub(super) fn put(&mut self, at: PageRef, bytes: Bytes) {
        self.remove(at.unit);
        while self.by_unit.len() >= self.pages_min && self.bytes + bytes.len() > self.bytes_max {
            self.evict();
        }
        self.entries += 1;
        let entry = self.entries;
        self.bytes += bytes.len();
        self.small_bytes += bytes.len();
        self.small.push_back((at.unit, entry));
        let is_used = Cell::new(false);
        self.by_unit.insert(at.unit, CacheSlot { at, bytes, entry, is_large: false, is_used });
    }

    /// Puts in a page that was read, and may not be read again.
    pub(super) fn put_passing(&mut self, at: PageRef, bytes: Bytes) {
        let is_huge = bytes.len() > HUGE_PAGE_BYTES;
        self.put(at, bytes);
        if is_huge {
            self.note_huge(at);
        }
        let place = at.checksum as usize % self.passed.len();
        if std::mem::replace(&mut self.passed[place], at.checksum) != at.checksum {
            self.passing.push_back((at.unit, self.entries));
        }
        if self.passing.len() > PASSING_MAX
            && let Some((unit, entry)) = self.passing.pop_front()
            && self.by_unit.get(&unit).is_some_and(|slot| slot.entry == entry)
        {
            self.remove(unit);
        }
    }

    /// Puts in a page for a scan that does not come back to it.
    pub(super) fn put_borrowed(&mut self, at: PageRef, bytes: Bytes) {
        if self.borrowed.len() == BORROWED_MAX
            && let Some((unit, entry)) = self.borrowed.pop_front()
            && self.by_unit.get(&unit).is_some_and(|slot| slot.entry == entry)
        {
            self.remove(unit);
        }
        let is_huge = bytes.len() > HUGE_PAGE_BYTES;
        self.put(at, bytes);
        self.borrowed.push_back((at.unit, self.entries));
        if is_huge {
            self.note_huge(at);
        }
    }

    /// Puts in a page that was written. No reader waits for it, so a huge one needs room.
    pub(super) fn put_written(&mut self, at: PageRef, bytes: Bytes) {
        if bytes.len() <= HUGE_PAGE_BYTES || self.bytes + bytes.len() <= self.bytes_max {
            self.put(at, bytes);
        }
    }

    /// The newest page is huge: older ones like it go while the cache is over its bound.
    fn note_huge(&mut self, at: PageRef) {
        let pages = &self.by_unit;
        self.huge.retain(|(unit, entry)| pages.get(unit).is_some_and(|slot| slot.entry == *entry));
        self.huge.push_back((at.unit, self.entries));
        while self.bytes > self.bytes_max
            && self.huge.len() > HUGE_PAGES_MIN
            && let Some((unit, _)) = self.huge.pop_front()
        {
            self.remove(unit);
        }
    }

    /// Forgets what stood at a unit.
    pub(super) fn remove(&mut self, unit: u32) {
        let Some(slot) = self.by_unit.remove(&unit) else { return };
        self.bytes -= slot.bytes.len();
        if !slot.is_large {
            self.small_bytes -= slot.bytes.len();
        }
        if self.small.len() + self.large.len() > 2 * self.by_unit.len() + GONE_MAX {
            let pages = &self.by_unit;
            let is_there = |(unit, entry): &(u32, u64)| {
                pages.get(unit).is_some_and(|slot| slot.entry == *entry)
            };
            self.small.retain(is_there);
            self.large.retain(is_there);
        }
    }

    /// Looks at the page whose turn it is: it goes, or moves to the end of the large queue.
    fn evict(&mut self) {
        let is_small = self.small_bytes > self.bytes_max / SMALL_SHARE || self.large.is_empty();
        let queue = if is_small { &mut self.small } else { &mut self.large };
        let Some((unit, entry)) = queue.pop_front() else { return };
        let slot = self.by_unit.get_mut(&unit).filter(|slot| slot.entry == entry);
        let Some(slot) = slot else { return };
        if !slot.is_used.replace(false) {
            self.remove(unit);
            return;
        }
        if !slot.is_large {
            slot.is_large = true;
            self.small_bytes -= slot.bytes.len();
        }
        self.large.push_back((unit, entry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::CACHE_PAGES_MIN as PAGES_MIN;

    fn reference(unit: u32) -> PageRef {
        PageRef { unit, units: 1, stored: 100, logical: 100, checksum: unit }
    }

    fn put(cache: &mut Cache, unit: u32) {
        cache.put(reference(unit), Bytes::from(vec![0; 100]));
    }

    #[test]
    fn it_stays_within_its_bound() {
        let mut cache = Cache::new(10_000, 0);
        for unit in 4..10_000 {
            put(&mut cache, unit);
            assert!(cache.bytes() <= 10_000);
            if unit % 3 == 0 {
                assert!(cache.get(reference(unit)).is_some());
            }
            if unit % 7 == 0 {
                cache.remove(unit - 1);
            }
        }
        assert!(cache.small.len() + cache.large.len() < 2 * 100 + GONE_MAX + 2);
        let held: usize = cache.by_unit.values().map(|slot| slot.bytes.len()).sum();
        assert_eq!(held, cache.bytes());
        let small = cache.by_unit.values().filter(|slot| !slot.is_large);
        assert_eq!(small.map(|slot| slot.bytes.len()).sum::<usize>(), cache.small_bytes);
    }

    #[test]
    fn only_a_few_huge_pages_stay_beyond_its_bound() {
        let (mut cache, huge) = (Cache::new(10_000, PAGES_MIN), vec![0; HUGE_PAGE_BYTES + 1]);
        let huge = Bytes::from(huge);
        put(&mut cache, 4);
        cache.put_written(reference(5), huge.clone());
        assert_eq!(cache.bytes(), 100);
        (6..30).for_each(|unit| cache.put_passing(reference(unit), huge.clone()));
        assert_eq!(cache.bytes(), 100 + HUGE_PAGES_MIN * huge.len());
        assert!(cache.holds(reference(4)) && cache.holds(reference(29)));
    }

    #[test]
    fn a_scan_does_not_drive_out_what_is_asked_for() {
        let mut cache = Cache::new(10_000, 0);
        for unit in 4..12 {
            put(&mut cache, unit);
            cache.get(reference(unit));
        }
        for unit in 100..10_000 {
            put(&mut cache, unit);
            cache.get(reference(4 + unit % 8));
        }
        assert!((4..12).all(|unit| cache.holds(reference(unit))));
    }

    #[test]
    fn passing_pages_leave_a_cache_that_has_room_and_stay_when_they_come_again() {
        let mut cache = Cache::new(1 << 30, 0);
        let mut scan = || {
            for at in (4..5_004).map(reference) {
                if !cache.holds(at) {
                    cache.put_passing(at, Bytes::from(vec![0; 100]));
                }
            }
            cache.bytes() / 100
        };
        assert_eq!([scan(), scan()], [PASSING_MAX, 5_000]);
    }

    #[test]
    fn borrowed_pages_never_fill_the_cache() {
        let mut cache = Cache::new(1 << 30, 0);
        for at in (4..5_004).chain(4..5_004).map(reference) {
            cache.put_borrowed(at, Bytes::from(vec![0; 100]));
            assert!(cache.get(at).is_some());
        }
        assert_eq!(cache.bytes(), 100 * BORROWED_MAX);
    }

    #[test]
    fn what_one_reader_needs_stays_together_however_large_it_is() {
        let mut cache = Cache::new(50, PAGES_MIN);
        for unit in 4..1_000 {
            put(&mut cache, unit);
            assert_eq!(cache.by_unit.len(), PAGES_MIN.min(unit as usize - 3));
        }
        // It reads from the start until everything that it needs is there.
        let mut needed = (2_000..2_026).map(reference);
        for rounds in 0.. {
            assert!(rounds < 100, "they drive each other out");
            let Some(missing) = needed.clone().find(|at| cache.get(*at).is_none()) else { break };
            put(&mut cache, missing.unit);
        }
        assert!(needed.all(|at| cache.holds(at)));
    }

    #[test]
    fn another_page_at_the_unit_is_not_taken_for_it() {
        let mut cache = Cache::new(1_000, 0);
        put(&mut cache, 4);
        let other = PageRef { checksum: 77, ..reference(4) };
        assert!(cache.get(other).is_none());
        cache.put(other, Bytes::from_static(b"x"));
        assert!(cache.get(reference(4)).is_none());
        assert_eq!(cache.bytes(), 1);
    }
}
