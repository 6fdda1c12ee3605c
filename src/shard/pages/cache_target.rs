//! How large the page cache is allowed to be at the moment.
//!
//! A miss costs the expansion of a page. Up to a sixth of a core is a fair price for a small cache,
//! so point reads have an **allowance** of missed bytes per second. What they miss beyond it makes
//! the cache grow, and what they leave unused makes it shrink to its base size again.
//!
//! While the cache grows, the kernel has to clear the new memory, which costs more than the misses
//! do. That pays only for a load that lasts. So the allowance is saved up, and growth is slow.
//!
//! A hit that the base size would have missed takes half as much of the allowance. So at twice that
//! rate nothing is left for misses, and the cache grows until it holds all that is read.

use super::extent::PageRef;
use crate::base::Tick;

const NS_PER_S: u128 = 1_000_000_000;
/// The allowance of a second is so many times the base size. That is usually 6,000 leaves of pods.
const ALLOWANCE_BASES: usize = 4;
/// The allowance of so many seconds can be saved up.
const CREDIT_S: usize = 30;
/// The target grows by one part in so many of the bytes that are missed beyond the allowance.
const GROWTH_SHARE: usize = 4;
/// A page that is not compressed counts so many times. All of its bytes come from the disk and pass
/// through the kernel's cache, and that alone holds the rate of its misses below the allowance.
const UNCOMPRESSED_WEIGHT: usize = 3;

/// What a miss of this page takes of the allowance, in bytes.
pub(super) fn miss_cost(at: PageRef) -> usize {
    at.logical as usize * if at.stored > at.logical { UNCOMPRESSED_WEIGHT } else { 1 }
}

#[derive(Debug)]
pub(super) struct CacheTarget {
    base_bytes: usize,
    bytes_max: usize,
    bytes: usize,
    /// What is saved up of the allowance.
    credit_bytes: usize,
    credited: Tick,
}

impl CacheTarget {
    pub(super) fn new(base_bytes: usize, bytes_max: usize) -> CacheTarget {
        let bytes = base_bytes.min(bytes_max);
        let credit_bytes = CREDIT_S * ALLOWANCE_BASES * base_bytes;
        CacheTarget { base_bytes, bytes_max, bytes, credit_bytes, credited: Tick(0) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size below which the target does not fall.
    pub(super) fn base_bytes(&self) -> usize {
        self.base_bytes.min(self.bytes_max)
    }

    pub(super) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.set(self.bytes);
    }

    /// A point read has missed a page of so many bytes.
    pub(super) fn missed(&mut self, bytes: usize) {
        let excess = bytes.saturating_sub(self.credit_bytes);
        self.credit_bytes -= bytes - excess;
        self.set(self.bytes.saturating_add(excess / GROWTH_SHARE));
    }

    /// Since the last call, point reads have hit `saved_bytes` that the base size would miss.
    pub(super) fn advance(&mut self, now: Tick, saved_bytes: usize) {
        let per_second = ALLOWANCE_BASES * self.base_bytes;
        let passed_ns = now.since(std::mem::replace(&mut self.credited, now));
        let earned = u128::from(passed_ns) * per_second as u128 / NS_PER_S;
        let credit = self.credit_bytes.saturating_add(earned.try_into().unwrap_or(usize::MAX));
        let credit = credit.saturating_sub(saved_bytes / 2);
        self.credit_bytes = credit.min(CREDIT_S * per_second);
        self.set(self.bytes.saturating_sub(credit - self.credit_bytes));
    }

    fn set(&mut self, bytes: usize) {
        self.bytes = bytes.clamp(self.base_bytes(), self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Misses so many leaves of 64 KiB per second. Returns the target afterwards, in MiB.
    fn miss(target: &mut CacheTarget, per_second: usize, seconds: usize) -> usize {
        for _ in 0..10 * seconds {
            target.advance(target.credited.plus_ms(100), 0);
            (0..per_second / 10).for_each(|_| target.missed(64 << 10));
        }
        target.bytes() / MIB
    }

    #[test]
    fn it_grows_only_while_misses_are_expensive() {
        let mut target = CacheTarget::new(96 * MIB, 3_000 * MIB);
        assert_eq!(miss(&mut target, 6_000, 600), 96);
        assert_eq!(miss(&mut target, 12_000, 30), 96);
        assert!((800..950).contains(&miss(&mut target, 12_000, 10)), "{target:?}");
        assert_eq!(miss(&mut target, 12_000, 60), 3_000);
        assert_eq!(miss(&mut target, 1_000, 120), 96);
    }

    #[test]
    fn pages_that_are_not_compressed_make_it_grow_at_a_lower_rate() {
        let grows = |stored, per_second| {
            let at = PageRef { unit: 4, units: 16, stored, logical: 60_000, checksum: 0 };
            let mut target = CacheTarget::new(96 * MIB, 3_000 * MIB);
            for _ in 0..60 {
                target.advance(target.credited.plus_ms(1_000), 0);
                target.missed(per_second * miss_cost(at));
            }
            target.bytes() > target.base_bytes()
        };
        assert!(grows(60_048, 4_500) && !grows(60_048, 2_000) && !grows(8_000, 4_500));
    }

    #[test]
    fn bursts_do_not_make_it_grow() {
        let mut target = CacheTarget::new(96 * MIB, 3_000 * MIB);
        for _ in 0..20 {
            assert_eq!([miss(&mut target, 12_000, 20), miss(&mut target, 500, 30)], [96, 96]);
        }
    }

    #[test]
    fn it_stays_large_while_a_small_cache_would_miss_much() {
        let mut target = CacheTarget::new(96 * MIB, 1_000 * MIB);
        assert_eq!(miss(&mut target, 12_000, 60), 1_000);
        let after = [13_000, 4_000].map(|saved_leaves| {
            (0..60)
                .for_each(|_| target.advance(target.credited.plus_ms(1_000), saved_leaves << 16));
            target.bytes() / MIB
        });
        assert_eq!(after, [1_000, 96]);
    }

    #[test]
    fn it_stays_below_an_upper_bound_that_changes() {
        let mut target = CacheTarget::new(96 * MIB, 32 * MIB);
        assert_eq!(miss(&mut target, 12_000, 60), 32);
        target.set_bytes_max(1_000 * MIB);
        assert_eq!(target.bytes(), 96 * MIB);
        assert_eq!(miss(&mut target, 12_000, 60), 1_000);
        target.set_bytes_max(64 * MIB);
        assert_eq!(target.bytes(), 64 * MIB);
    }
}
