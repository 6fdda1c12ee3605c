//! A union of key ranges.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::range::{KeyRange, RangeEnd};

/// The keys of several ranges, as ranges that do not touch each other.
#[derive(Clone, Debug, Default)]
pub struct RangeSet {
    /// The end of each range by its start. The end is not a part of it; `None`: it has no end.
    ranges: BTreeMap<Bytes, Option<Bytes>>,
}

impl RangeSet {
    /// Adds the keys of a range.
    pub fn insert(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        let (mut start, mut end) = (range.start.clone(), end_of(range));
        while let Some((other, other_end)) = self.last_from(end.as_deref().map(Bound::Included))
            && other_end.as_ref().is_none_or(|other_end| *other_end >= start)
        {
            let (other, other_end) = (other.clone(), other_end.clone());
            self.ranges.remove(&other);
            start = start.min(other);
            end = end.zip(other_end).map(|(one, other)| one.max(other));
        }
        self.ranges.insert(start, end);
    }

    /// Whether it has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether it has this key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.last_from(Some(Bound::Included(key))).is_some_and(|(_, end)| ends_after(end, key))
    }

    /// Whether it has a key of this range.
    #[must_use]
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        if self.is_empty() || range.is_empty() {
            return false;
        }
        let last = self.last_from(end_of(range).as_deref().map(Bound::Excluded));
        last.is_some_and(|(_, end)| ends_after(end, &range.start))
    }

    /// The parts of a range that it does not have, in ascending order.
    #[must_use]
    pub fn gaps_in(&self, range: &KeyRange) -> Vec<KeyRange> {
        if !self.overlaps(range) {
            return vec![range.clone()];
        }
        let (mut gaps, mut rest) = (Vec::new(), range.clone());
        let first = self.last_from(Some(Bound::Included(&range.start)));
        let own = self.ranges.range(first.map_or(&range.start, |(start, _)| start).clone()..);
        for (start, end) in own.take_while(|(start, _)| !range.ends_before(start)) {
            if rest.start < *start {
                gaps.push(KeyRange { end: RangeEnd::Before(start.clone()), ..rest.clone() });
            }
            match end {
                Some(end) if !range.ends_before(end) => rest.start = rest.start.max(end.clone()),
                _ => return gaps,
            }
        }
        gaps.push(rest);
        gaps
    }

    /// Its ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = KeyRange> {
        self.ranges.iter().map(|(start, end)| KeyRange {
            start: start.clone(),
            end: end.clone().map_or(RangeEnd::Open, RangeEnd::Before),
        })
    }

    /// The last range that starts within a bound.
    fn last_from(&self, bound: Option<Bound<&[u8]>>) -> Option<(&Bytes, &Option<Bytes>)> {
        let bounds = (Bound::Unbounded, bound.unwrap_or(Bound::Unbounded));
        self.ranges.range::<[u8], _>(bounds).next_back()
    }
}

fn end_of(range: &KeyRange) -> Option<Bytes> {
    match &range.end {
        RangeEnd::Single => Some([&range.start[..], &[0]].concat().into()),
        RangeEnd::Open => None,
        RangeEnd::Before(end) => Some(end.clone()),
    }
}

fn ends_after(end: &Option<Bytes>, key: &[u8]) -> bool {
    end.as_ref().is_none_or(|end| key < &end[..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    const KEYS: [&[u8]; 8] = [b"", b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"\xff"];

    fn any_range(prng: &mut Prng) -> KeyRange {
        let [start, end] = [0; 2].map(|_| Bytes::from_static(KEYS[prng.below(8) as usize]));
        KeyRange::from_request(start, end)
    }

    #[test]
    fn a_set_has_the_keys_of_its_ranges_and_no_others() {
        for seed in 0..500 {
            let (mut prng, mut set) = (Prng::new(seed), RangeSet::default());
            let ranges: Vec<KeyRange> = (0..seed % 5).map(|_| any_range(&mut prng)).collect();
            ranges.iter().for_each(|range| set.insert(range));
            let has = |key: &[u8]| ranges.iter().any(|range| range.contains(key));
            for key in KEYS {
                assert_eq!(set.contains(key), has(key), "seed {seed}");
                let holders = set.iter().filter(|range| range.contains(key)).count();
                assert_eq!(holders, usize::from(has(key)), "seed {seed}");
            }
            // If two ranges have a key in common, the start of one of them is such a key.
            let other = any_range(&mut prng);
            let overlaps = KEYS.iter().any(|key| has(key) && other.contains(key));
            assert_eq!(set.overlaps(&other), overlaps, "seed {seed}");
            for key in KEYS {
                let gaps = set.gaps_in(&other).iter().filter(|gap| gap.contains(key)).count();
                assert_eq!(gaps, usize::from(other.contains(key) && !has(key)), "seed {seed}");
            }
        }
    }
}
