//! Which keys a user may read and write: the permissions of all roles, melted together.

use std::ops::Bound;

use bytes::Bytes;

use crate::base::access::Role;
use crate::base::range::{KeyRange, RangeEnd};
use crate::base::range_set::RangeSet;

/// What is done with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// It is read, or its name is told.
    Read,
    /// It is written or deleted.
    Write,
}

/// Keys from a first one on, up to an end.
pub type KeySpan = (Bytes, Bound<Bytes>);

/// Disjoint stretches of keys, ascending; nothing lies between two that touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Spans(Vec<KeySpan>);

/// All that a user may do with keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    reads: Spans,
    writes: Spans,
}

impl Rights {
    /// The rights that roles give together.
    #[must_use]
    pub fn of<'a>(roles: impl IntoIterator<Item = &'a Role>) -> Rights {
        let (mut reads, mut writes) = (Vec::new(), Vec::new());
        for permission in roles.into_iter().flatten() {
            let span = span_of(&permission.range());
            if permission.reads {
                reads.push(span.clone());
            }
            if permission.writes {
                writes.push(span);
            }
        }
        Rights::of_spans(reads, writes)
    }

    /// Rights to read and to write keys of these spans.
    #[must_use]
    pub fn of_spans(reads: Vec<KeySpan>, writes: Vec<KeySpan>) -> Rights {
        Rights { reads: Spans::melted(reads), writes: Spans::melted(writes) }
    }

    /// The spans of keys that may be read, and of those that may be written.
    #[must_use]
    pub fn spans(&self) -> (&[KeySpan], &[KeySpan]) {
        (&self.reads.0, &self.writes.0)
    }

    /// Whether the right covers every key of the range. One that can hold no key counts as its
    /// start.
    #[must_use]
    pub fn cover(&self, right: Right, range: &KeyRange) -> bool {
        let spans = match right {
            Right::Read => &self.reads,
            Right::Write => &self.writes,
        };
        match range.is_empty() {
            true => spans.covers(&span_of(&KeyRange::single(range.start.clone()))),
            false => spans.covers(&span_of(range)),
        }
    }
}

/// A range with its end as a bound; a single key ends before the next one that there can be.
fn span_of(range: &KeyRange) -> KeySpan {
    let end = match &range.end {
        RangeEnd::Open => Bound::Unbounded,
        RangeEnd::Before(end) => Bound::Excluded(end.clone()),
        RangeEnd::Single => {
            let mut next = Vec::with_capacity(range.start.len() + 1);
            next.extend_from_slice(&range.start);
            next.push(0);
            Bound::Excluded(next.into())
        }
    };
    (range.start.clone(), end)
}

/// Whether one end lies at or after another.
fn reaches(end: &Bound<Bytes>, other: &Bound<Bytes>) -> bool {
    match (end, other) {
        (Bound::Unbounded, _) => true,
        (_, Bound::Unbounded) => false,
        (Bound::Excluded(end) | Bound::Included(end), Bound::Excluded(o) | Bound::Included(o)) => {
            end >= o
        }
    }
}

impl Spans {
    fn melted(spans: Vec<KeySpan>) -> Spans {
        let mut set = RangeSet::default();
        for (start, end) in spans {
            let end = match end {
                Bound::Excluded(end) | Bound::Included(end) => RangeEnd::Before(end),
                Bound::Unbounded => RangeEnd::Open,
            };
            set.insert(&KeyRange { start, end });
        }
        Spans(set.iter().map(|range| span_of(&range)).collect())
    }

    fn covers(&self, (start, end): &(Bytes, Bound<Bytes>)) -> bool {
        let behind = self.0.partition_point(|(known, _)| known <= start);
        let before = behind.checked_sub(1).map(|at| &self.0[at]);
        before.is_some_and(|(_, known)| reaches(known, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::access::Permission;
    use crate::base::prng::Prng;

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::from_request(Bytes::from(key.to_owned()), Bytes::from(end.to_owned()))
    }

    fn role(permissions: &[(&str, &str)]) -> Role {
        let one = |(key, end): &(&str, &str)| Permission {
            reads: true,
            writes: false,
            key: Bytes::from((*key).to_owned()),
            range_end: Bytes::from((*end).to_owned()),
        };
        permissions.iter().map(one).collect()
    }

    #[test]
    fn ranges_are_covered_by_what_touches_and_open_ends_by_open_ends_alone() {
        let roles = [role(&[("a", "c"), ("k", "")]), role(&[("c", "e"), ("x", "\0")])];
        let rights = Rights::of(&roles);
        // (key, end, covered)
        let cases = [
            ("a", "", true),
            ("a", "e", true),
            ("b", "d", true),
            ("a", "e\0", false),
            ("A", "b", false),
            ("a", "\0", false),
            ("k", "", true),
            ("k", "k\0", true),
            ("k", "k\0\0", false),
            ("k", "\0", false),
            ("k\0", "", false),
            ("x", "\0", true),
            ("y", "z", true),
            ("w", "\0", false),
            ("\0", "\0", false),
            // It can hold no key, and still may not be asked for anywhere.
            ("b", "a", true),
            ("h", "a", false),
        ];
        for (key, end, covered) in cases {
            assert_eq!(rights.cover(Right::Read, &range(key, end)), covered, "{key:?} {end:?}");
            assert!(!rights.cover(Right::Write, &range(key, end)), "{key:?} {end:?}");
        }
        let all = Rights::of(&[role(&[("\0", "\0")])]);
        assert!(all.cover(Right::Read, &range("\0", "\0")));
    }

    /// Keys of at most two letters out of three, one by one, against the melted stretches.
    #[test]
    fn what_is_covered_is_every_key_of_it() {
        let letters = ["a", "b", "c"];
        let mut keys: Vec<String> = letters.map(str::to_owned).to_vec();
        keys.extend(letters.iter().flat_map(|a| letters.map(|b| format!("{a}{b}"))));
        keys.sort();
        let mut prng = Prng::new(7);
        for _ in 0..2_000 {
            let mut any = || {
                let key = keys[prng.below(keys.len() as u64) as usize].clone();
                let end = match prng.below(4) {
                    0 => String::new(),
                    1 => "\0".to_owned(),
                    _ => keys[prng.below(keys.len() as u64) as usize].clone(),
                };
                (key, end)
            };
            let given: Vec<_> =
                (0..3).map(|_| any()).filter(|(k, e)| !range(k, e).is_empty()).collect();
            let asked = any();
            let asked = range(&asked.0, &asked.1);
            let role = role(&given.iter().map(|(k, e)| (&k[..], &e[..])).collect::<Vec<_>>());
            let is_covered = Rights::of(&[role]).cover(Right::Read, &asked);
            let permitted =
                |key: &String| given.iter().any(|(k, e)| range(k, e).contains(key.as_bytes()));
            if is_covered {
                let mut inside = keys.iter().filter(|key| asked.contains(key.as_bytes()));
                assert!(inside.all(permitted), "{asked:?} by {given:?}");
            }
            if let Some(single) = asked.as_single() {
                let key = String::from_utf8(single.to_vec()).expect("a text");
                assert_eq!(is_covered, permitted(&key), "{asked:?} by {given:?}");
            }
        }
    }
}
