//! Expanded pages in memory, up to a [target](super::cache_target) in bytes. That gives way to the
//! few pages that one reader needs at the same time, or they would drive each other out for ever.
//!
//! ```text
//!  read or written ──▶ probation ── a point read came back to it ──▶ protected
//!                         │                                              │
//!                         ▼ unused for a turn, or for a long time        ▼ the same
//! ```
//!
//! Both are queues in which a page that was used gets another turn. Pages leave probation first,
//! while it has more than its share. So scans and checkpoints leave the other half alone.
//!
//! A **borrowed** page always leaves after a few others. So an audit does not fill the cache.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;

use bytes::Bytes;

use super::cache_target::{CacheTarget, miss_cost};
use super::extent::PageRef;
use crate::base::Tick;
use crate::base::number_hasher::NumberHasher;

/// The share of probation is one part in so many of the base size. A list needs a leaf of each
/// checkpoint that wrote its values, and those that it reads ahead.
const PROBATION_SHARE: usize = 2;
/// Idle pages stay while the cache has less than one part in so many of its base size. So the few
/// calls to a quiet store do not wait for the disk.
const IDLE_SHARE: usize = 8;
/// A page that no point read has come back to is idle after one part in so many of the usual time.
const UNPROVEN_IDLE_SHARE: u64 = 3;
/// The cache looks so many times for idle pages within the usual time.
const IDLE_LOOKS: u64 = 6;
/// Uses within so long of a page's arrival belong to the call that brought it.
const SAME_CALL_NS: u64 = 100_000_000;
/// Pages that are looked at in one step while the cache shrinks.
const SHRINK_SLICE: usize = 1_024;
/// Places in a queue whose page is gone, before they are swept out.
const GONE_MAX: usize = 64;
/// Borrowed pages that stay at a time: more than the ways from the roots to one version.
const BORROWED_MAX: usize = 48;
/// A leaf of values with more bytes holds a single huge one. No reader needs two of these at a
/// time, so they do not share the protection of the pages that a reader needs.
const HUGE_PAGE_BYTES: usize = 4 << 20;
/// Huge pages that stay in a cache that is over its target.
const HUGE_PAGES_MIN: usize = 4;

/// How a reader goes through the pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PageAccess {
    /// It looks up single keys. Only this protects pages, and makes the cache grow.
    #[default]
    Point,
    /// It passes many keys in order.
    Scan,
}

/// The sizes of a cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheSettings {
    pub(super) base_bytes: usize,
    pub(super) bytes_max: usize,
    /// It keeps so many pages however large they are.
    pub(super) pages_min: usize,
    /// A page leaves when it was unused for so long, or sooner.
    pub(super) idle_ms: u64,
}

/// What a cache holds, and what it has counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Bytes of its pages.
    pub bytes: usize,
    /// Bytes that it may hold at the moment.
    pub target_bytes: usize,
    /// Times that a page was found.
    pub hits: u64,
    /// Pages that had to be read.
    pub misses: u64,
}

/// How a page was used since its last turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PageUse {
    Unused,
    Used,
    /// By a point read, after the call that brought it.
    Reused,
}

#[derive(Debug)]
struct CacheSlot {
    at: PageRef,
    bytes: Bytes,
    /// Tells its place in a queue from those of earlier pages of that unit.
    entry: u64,
    is_protected: bool,
    arrived: Tick,
    usage: Cell<PageUse>,
    last_used: Cell<Tick>,
    /// The cache's traffic at that time.
    traffic: Cell<usize>,
}

impl CacheSlot {
    /// When it has been unused for long enough to leave.
    fn idle_at(&self, idle_ms: u64) -> Tick {
        let is_proven = self.is_protected || self.usage.get() == PageUse::Reused;
        let share = if is_proven { 1 } else { UNPROVEN_IDLE_SHARE };
        self.last_used.get().plus_ms(idle_ms / share)
    }
}

/// The unit and the entry of a page. It may be gone.
type QueuePlace = (u32, u64);

#[derive(Debug)]
pub(super) struct Cache {
    target: CacheTarget,
    pages_min: usize,
    idle_ms: u64,
    now: Tick,
    idle_due: Tick,
    bytes: usize,
    probation_bytes: usize,
    probation_pages: usize,
    by_unit: HashMap<u32, CacheSlot, BuildHasherDefault<NumberHasher>>,
    /// The oldest page is first in each queue.
    probation: VecDeque<QueuePlace>,
    protected: VecDeque<QueuePlace>,
    borrowed: VecDeque<QueuePlace>,
    huge: VecDeque<QueuePlace>,
    entries: u64,
    /// Bytes that would have entered a cache of the base size.
    traffic: Cell<usize>,
    /// Bytes that point reads would have missed there, since the target was last told.
    saved_bytes: Cell<usize>,
    hits: Cell<u64>,
    misses: u64,
}

impl Cache {
    pub(super) fn new(settings: CacheSettings) -> Cache {
        Cache {
            target: CacheTarget::new(settings.base_bytes, settings.bytes_max),
            pages_min: settings.pages_min.max(1),
            idle_ms: settings.idle_ms,
            now: Tick(0),
            idle_due: Tick(0),
            bytes: 0,
            probation_bytes: 0,
            probation_pages: 0,
            by_unit: HashMap::default(),
            probation: VecDeque::new(),
            protected: VecDeque::new(),
            borrowed: VecDeque::new(),
            huge: VecDeque::new(),
            entries: 0,
            traffic: Cell::new(0),
            saved_bytes: Cell::new(0),
            hits: Cell::new(0),
            misses: 0,
        }
    }

    pub(super) fn get(&self, at: PageRef, access: PageAccess) -> Option<Bytes> {
        let slot = self.by_unit.get(&at.unit).filter(|slot| slot.at == at)?;
        let is_reused = access == PageAccess::Point && self.now.since(slot.arrived) > SAME_CALL_NS;
        let usage = if is_reused { PageUse::Reused } else { PageUse::Used };
        slot.usage.set(slot.usage.get().max(usage));
        slot.last_used.set(self.now);
        self.hits.set(self.hits.get() + 1);
        if access == PageAccess::Point {
            self.count_saving(slot);
        }
        slot.traffic.set(self.traffic.get());
        Some(slot.bytes.clone())
    }

    /// Counts a hit if the page is only there because the cache has grown.
    fn count_saving(&self, slot: &CacheSlot) {
        let base_bytes = self.target.base_bytes();
        if self.bytes > base_bytes && self.traffic.get() - slot.traffic.get() > base_bytes {
            self.traffic.update(|bytes| bytes + slot.bytes.len());
            self.saved_bytes.update(|bytes| bytes + miss_cost(slot.at));
        }
    }

    /// Whether it holds the page. That is no use of it.
    pub(super) fn holds(&self, at: PageRef) -> bool {
        self.by_unit.get(&at.unit).is_some_and(|slot| slot.at == at)
    }

    /// Bytes of the pages that one reader may ask for ahead. More could leave probation before it
    /// comes to them.
    pub(super) fn ahead_bytes_max(&self) -> usize {
        self.target.base_bytes() / 10
    }

    pub(super) fn stats(&self) -> CacheStats {
        let (target_bytes, hits) = (self.target.bytes(), self.hits.get());
        CacheStats { bytes: self.bytes, target_bytes, hits, misses: self.misses }
    }

    // --- pages come -------------------------------------------------------------------------

    /// Takes a page that a reader has missed.
    pub(super) fn put_read(&mut self, at: PageRef, bytes: Bytes, access: PageAccess) {
        self.misses += 1;
        if access == PageAccess::Point {
            self.target.missed(miss_cost(at));
        }
        self.put(at, bytes);
    }

    /// The same for a scan that does not come back to it.
    pub(super) fn put_borrowed(&mut self, at: PageRef, bytes: Bytes) {
        if self.borrowed.len() == BORROWED_MAX
            && let Some((unit, _)) = self.borrowed.pop_front().filter(|it| self.is_there(*it))
        {
            self.remove(unit);
        }
        self.put_read(at, bytes, PageAccess::Scan);
        self.borrowed.push_back((at.unit, self.entries));
        self.limit_huge(at);
    }

    /// Takes a page that was written. No reader waits for it, so a huge one needs room.
    pub(super) fn put_written(&mut self, at: PageRef, bytes: Bytes) {
        if bytes.len() <= HUGE_PAGE_BYTES || self.bytes + bytes.len() <= self.target.bytes() {
            self.put(at, bytes);
        }
    }

    /// No reader needs the newest page together with another one like it. If it is huge, older ones
    /// like it go while the cache is over its target.
    pub(super) fn limit_huge(&mut self, newest: PageRef) {
        if newest.logical as usize <= HUGE_PAGE_BYTES {
            return;
        }
        self.huge = self.huge.iter().copied().filter(|place| self.is_there(*place)).collect();
        self.huge.push_back((newest.unit, self.entries));
        while self.bytes > self.target.bytes()
            && self.huge.len() > HUGE_PAGES_MIN
            && let Some((unit, _)) = self.huge.pop_front()
        {
            self.remove(unit);
        }
    }

    fn put(&mut self, at: PageRef, bytes: Bytes) {
        self.remove(at.unit);
        // A cache that is above its target only must not grow. It shrinks slice by slice.
        let bytes_max = self.target.bytes().max(self.bytes);
        while self.by_unit.len() >= self.pages_min && self.bytes + bytes.len() > bytes_max {
            self.evict();
        }
        self.entries += 1;
        self.traffic.update(|traffic| traffic + bytes.len());
        self.bytes += bytes.len();
        self.probation_bytes += bytes.len();
        self.probation_pages += 1;
        self.probation.push_back((at.unit, self.entries));
        let slot = CacheSlot {
            at,
            bytes,
            entry: self.entries,
            is_protected: false,
            arrived: self.now,
            last_used: Cell::new(self.now),
            usage: Cell::new(PageUse::Unused),
            traffic: self.traffic.clone(),
        };
        self.by_unit.insert(at.unit, slot);
    }

    // --- pages go ---------------------------------------------------------------------------

    /// Changes the upper bound of its target.
    pub(super) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.target.set_bytes_max(bytes_max);
    }

    /// Gives up a slice of the memory that has not earned its keep by now.
    pub(super) fn advance(&mut self, now: Tick) {
        self.now = now;
        self.target.advance(now, self.saved_bytes.take());
        for _ in 0..SHRINK_SLICE {
            if !self.is_over_target() {
                break;
            }
            self.evict();
        }
        if self.idle_due <= now && self.remove_idle() < SHRINK_SLICE {
            self.idle_due = now.plus_ms(self.idle_ms / IDLE_LOOKS);
        }
    }

    /// When [`Cache::advance`] may have something to give up.
    pub(super) fn due(&self) -> Option<Tick> {
        self.is_over_target().then_some(self.now).or(self.has_spare().then_some(self.idle_due))
    }

    fn is_over_target(&self) -> bool {
        self.bytes > self.target.bytes() && self.by_unit.len() > self.pages_min
    }

    fn has_spare(&self) -> bool {
        self.bytes > self.target.base_bytes() / IDLE_SHARE
            && (self.by_unit.len() > self.pages_min || self.bytes > HUGE_PAGE_BYTES)
    }

    /// Removes a slice of the idle pages, and returns how many.
    fn remove_idle(&mut self) -> usize {
        let is_idle = |(unit, entry): &&QueuePlace| {
            let slot = self.by_unit.get(unit).filter(|slot| slot.entry == *entry);
            slot.is_some_and(|slot| slot.idle_at(self.idle_ms) <= self.now)
        };
        let places = self.probation.iter().chain(&self.protected);
        let idle: Vec<QueuePlace> = places.filter(is_idle).take(SHRINK_SLICE).copied().collect();
        let before = self.by_unit.len();
        for (unit, _) in idle {
            if self.has_spare() {
                self.remove(unit);
            }
        }
        before - self.by_unit.len()
    }

    /// Forgets what stood at a unit.
    pub(super) fn remove(&mut self, unit: u32) {
        let Some(slot) = self.by_unit.remove(&unit) else { return };
        self.bytes -= slot.bytes.len();
        if !slot.is_protected {
            self.probation_bytes -= slot.bytes.len();
            self.probation_pages -= 1;
        }
        if self.probation.len() + self.protected.len() > 2 * self.by_unit.len() + GONE_MAX {
            let pages = &self.by_unit;
            let is_there = |(unit, entry): &QueuePlace| {
                pages.get(unit).is_some_and(|slot| slot.entry == *entry)
            };
            self.probation.retain(is_there);
            self.protected.retain(is_there);
        }
    }

    /// Looks at the page whose turn it is. It goes, or gets another turn.
    fn evict(&mut self) {
        // Protected pages must not keep a reader from getting all that it needs together.
        let is_over_share = self.probation_pages >= self.pages_min
            && self.probation_bytes > self.target.base_bytes() / PROBATION_SHARE;
        let place = match is_over_share || self.protected.is_empty() {
            true => self.probation.pop_front(),
            false => self.protected.pop_front(),
        };
        let (unit, entry) = place.expect("each page has a place in a queue");
        let slot = self.by_unit.get_mut(&unit).filter(|slot| slot.entry == entry);
        let Some(slot) = slot else { return };
        match slot.usage.replace(PageUse::Unused) {
            PageUse::Unused => return self.remove(unit),
            PageUse::Reused if !slot.is_protected => {
                slot.is_protected = true;
                self.probation_bytes -= slot.bytes.len();
                self.probation_pages -= 1;
            }
            PageUse::Used | PageUse::Reused => {}
        }
        let queue = if slot.is_protected { &mut self.protected } else { &mut self.probation };
        queue.push_back((unit, entry));
    }

    fn is_there(&self, place: QueuePlace) -> bool {
        let (unit, entry) = place;
        self.by_unit.get(&unit).is_some_and(|slot| slot.entry == entry)
    }
}

#[cfg(test)]
mod tests;
