//! A range of keys as the API names it.

use std::cmp::Ordering;

use bytes::Bytes;

/// The order in which the keys of a range are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// The lowest key first.
    Ascending,
    /// The highest key first.
    Descending,
}

impl Direction {
    /// Compares two keys: `Less` if `a` is read before `b`.
    #[must_use]
    pub fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        match self {
            Direction::Ascending => a.cmp(b),
            Direction::Descending => b.cmp(a),
        }
    }
}

/// Where a range ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RangeEnd {
    /// The range is its start key alone.
    Single,
    /// Every key from the start on.
    Open,
    /// Up to, and not including, this key.
    Before(Bytes),
}

/// Keys from `start` to `end`, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyRange {
    /// First key that may be in the range.
    pub start: Bytes,
    /// What bounds it above.
    pub end: RangeEnd,
}

impl KeyRange {
    /// The range of one key.
    #[must_use]
    pub fn single(key: Bytes) -> KeyRange {
        KeyRange { start: key, end: RangeEnd::Single }
    }

    /// Every key there is.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange { start: Bytes::new(), end: RangeEnd::Open }
    }

    /// The keys that begin with a prefix.
    #[must_use]
    pub fn of_prefix(prefix: Bytes) -> KeyRange {
        let end = prefix.iter().rposition(|byte| *byte < 0xff).map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            RangeEnd::Before(end.into())
        });
        KeyRange { start: prefix, end: end.unwrap_or(RangeEnd::Open) }
    }

    /// The range that `key` and `range_end` of a request name: an empty end is the single key,
    /// an end of one zero byte is every key from `key` on.
    #[must_use]
    pub fn from_request(key: Bytes, range_end: Bytes) -> KeyRange {
        let end = match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Open,
            _ => RangeEnd::Before(range_end),
        };
        KeyRange { start: key, end }
    }

    /// Whether `key` lies in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == &self.start[..],
            RangeEnd::Open => key >= &self.start[..],
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
        }
    }

    /// Whether `key` lies above every key of the range.
    #[must_use]
    pub fn ends_before(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key > &self.start[..],
            RangeEnd::Open => false,
            RangeEnd::Before(end) => key >= &end[..],
        }
    }

    /// Whether no key can lie in the range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if end <= &self.start)
    }

    /// The key, if the range is a single one.
    #[must_use]
    pub fn as_single(&self) -> Option<&Bytes> {
        matches!(self.end, RangeEnd::Single).then_some(&self.start)
    }

    /// The keys that lie in both ranges, if there are any.
    #[must_use]
    pub fn intersection(&self, other: &KeyRange) -> Option<KeyRange> {
        let end = match (&self.end, &other.end) {
            (RangeEnd::Single, _) => return other.contains(&self.start).then(|| self.clone()),
            (_, RangeEnd::Single) => return other.intersection(self),
            (RangeEnd::Before(one), RangeEnd::Before(other)) => {
                RangeEnd::Before(one.min(other).clone())
            }
            (RangeEnd::Open, end) | (end, RangeEnd::Open) => end.clone(),
        };
        let start = (&self.start).max(&other.start).clone();
        Some(KeyRange { start, end }).filter(|both| !both.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_request(Bytes::from(start), Bytes::from(end))
    }

    #[test]
    fn an_intersection_has_the_keys_of_both_ranges() {
        let ends = ["", "\0", "a", "b", "c"];
        let ranges = ["a", "b", "c"].map(|start| ends.map(|end| range(start, end)));
        for one in ranges.as_flattened() {
            for other in ranges.as_flattened() {
                let both = one.intersection(other);
                for key in ["A", "a", "aa", "b", "bb", "c", "d"].map(str::as_bytes) {
                    let is_in = both.as_ref().is_some_and(|both| both.contains(key));
                    assert_eq!(is_in, one.contains(key) && other.contains(key));
                }
            }
        }
    }

    #[test]
    fn a_request_names_single_open_and_bounded_ranges() {
        assert_eq!(range("a", "").end, RangeEnd::Single);
        assert_eq!(range("a", "\0").end, RangeEnd::Open);
        assert_eq!(range("a", "b").end, RangeEnd::Before(Bytes::from("b")));
        assert!(range("b", "a").is_empty());
        assert!(range("a", "a").is_empty());
        assert!(!range("\0", "\0").is_empty());
    }
}
