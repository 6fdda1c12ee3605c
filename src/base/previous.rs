//! Which keys have watchers that want previous versions. Only for these does a put read the large
//! value that it replaces.
//!
//! It is a hint: a watcher that finds no previous version in a batch asks the shards. So watchers
//! are only counted, by a hash of the **stem** of their keys, such as `/registry/pods/`.

use std::sync::atomic::{AtomicI64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use super::range::{KeyRange, RangeEnd};

const GROUPS: usize = 256;
/// A stem ends with this slash of its key.
const STEM_SLASHES: usize = 3;

/// The keys whose stems have one hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyGroup(usize);

impl KeyGroup {
    /// Stands for all keys.
    const ALL: KeyGroup = KeyGroup(GROUPS);

    /// A group that holds all keys of a range.
    #[must_use]
    pub fn around(range: &KeyRange) -> KeyGroup {
        let Some(stem) = stem(&range.start) else { return KeyGroup::ALL };
        let is_within = match &range.end {
            RangeEnd::Single => true,
            RangeEnd::Open => false,
            // `0` is the byte after the slash.
            RangeEnd::Before(end) => {
                end.starts_with(stem) || end.strip_suffix(b"0") == stem.strip_suffix(b"/")
            }
        };
        if is_within { KeyGroup::of(stem) } else { KeyGroup::ALL }
    }

    fn of(stem: &[u8]) -> KeyGroup {
        KeyGroup(xxh3_64(stem) as usize % GROUPS)
    }
}

fn stem(key: &[u8]) -> Option<&[u8]> {
    let mut slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    slashes.nth(STEM_SLASHES - 1).map(|(at, _)| &key[..=at])
}

/// The watchers of all cores that want previous versions.
#[derive(Debug)]
pub struct PreviousWatchers([AtomicI64; GROUPS + 1]);

impl Default for PreviousWatchers {
    fn default() -> PreviousWatchers {
        PreviousWatchers(std::array::from_fn(|_| AtomicI64::new(0)))
    }
}

impl PreviousWatchers {
    /// Watchers have come, or gone if `count` is negative.
    pub fn add(&self, group: KeyGroup, count: i64) {
        self.0[group.0].fetch_add(count, Ordering::Relaxed);
    }

    /// Whether one of them may watch this key.
    #[must_use]
    pub fn may_watch(&self, key: &[u8]) -> bool {
        let has_any = |group: KeyGroup| self.0[group.0].load(Ordering::Relaxed) > 0;
        has_any(KeyGroup::ALL) || stem(key).is_some_and(|stem| has_any(KeyGroup::of(stem)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_counts_for_all_of_its_keys_and_for_no_other_resource() {
        let (pod, lease) = (b"/registry/pods/web/a", b"/registry/leases/nodes/a");
        for (start, end, sees_leases) in [
            ("/registry/pods/", "/registry/pods0", false),
            ("/registry/pods/web/", "/registry/pods/web0", false),
            ("/registry/pods/web/a", "", false),
            ("/registry/leases/", "/registry/pods0", true),
            ("/registry/leases/", "\0", true),
            ("/registry/", "/registry0", true),
        ] {
            let watchers = PreviousWatchers::default();
            let group = KeyGroup::around(&KeyRange::from_request(start.into(), end.into()));
            watchers.add(group, 1);
            assert!(watchers.may_watch(pod), "{start}");
            assert_eq!(watchers.may_watch(lease), sees_leases, "{start}");
            watchers.add(group, -1);
            assert!(!watchers.may_watch(pod), "{start}");
        }
    }
}
