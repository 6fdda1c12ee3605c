//! Live data and history by prefix, for `du`. Only the largest groups are kept, so memory is
//! bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Groups that stay when there are twice as many.
const GROUPS_KEPT: usize = 1_024;
/// Bytes of a group's name that are kept.
const NAME_BYTES_MAX: usize = 256;

/// Live keys and the bytes of their encoded `KeyValue`s, or old versions and their stored bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Keys, or versions.
    pub keys: u64,
    /// Bytes.
    pub bytes: u64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// Which keys are counted, and how they are grouped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageQuery {
    /// What they begin with.
    pub prefix: bytes::Bytes,
    /// Segments after it that name a group. 0: each key is one.
    pub depth: usize,
}

impl UsageQuery {
    /// The group of a key, and whether all keys that begin so belong to it. A key with fewer
    /// segments belongs to its folder.
    #[must_use]
    pub fn group_of<'k>(&self, key: &'k [u8]) -> (&'k [u8], bool) {
        if self.depth == 0 {
            return (key, false);
        }
        // A slash at the very start ends no segment.
        let (start, mut left) = (self.prefix.len().max(1).min(key.len()), self.depth);
        let mut end = self.prefix.len().min(key.len());
        for (at, _) in key.iter().enumerate().skip(start).filter(|(_, byte)| **byte == b'/') {
            (end, left) = (at + 1, left - 1);
            if left == 0 {
                break;
            }
        }
        (&key[..end], left == 0)
    }
}

/// Old versions by name. Names come in any order, and one may have very many small versions.
///
/// This is a Misra-Gries summary: each time that it is full, all weights fall by the median, and
/// the names without weight go. So a name with more than a 1,024th of all bytes always stays.
#[derive(Clone, Debug, Default)]
pub struct HistoryTable {
    /// What was counted since the name last came in, and its weight.
    names: BTreeMap<Vec<u8>, (Usage, u64)>,
    total: Usage,
    has_dropped: bool,
}

impl HistoryTable {
    /// Adds to a name.
    pub fn add(&mut self, name: &[u8], usage: Usage) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        self.total += usage;
        if let Some((known, weight)) = self.names.get_mut(name) {
            *known += usage;
            *weight = weight.saturating_add(usage.bytes);
            return;
        }
        self.names.insert(name.to_vec(), (usage, usage.bytes));
        if self.names.len() == 2 * GROUPS_KEPT {
            let mut weights: Vec<u64> = self.names.values().map(|(_, weight)| *weight).collect();
            let median = *weights.select_nth_unstable(GROUPS_KEPT - 1).1;
            self.names.retain(|_, (_, weight)| {
                *weight = weight.saturating_sub(median);
                *weight > 0
            });
            self.has_dropped = true;
        }
    }

    fn merge(&mut self, other: HistoryTable) {
        let mut total = self.total;
        total += other.total;
        other.names.into_iter().for_each(|(name, (usage, _))| self.add(&name, usage));
        (self.total, self.has_dropped) = (total, self.has_dropped | other.has_dropped);
    }

    /// The largest names, the largest first; the total; and whether names may lack a part.
    #[must_use]
    pub fn finish(self) -> (Vec<(Vec<u8>, Usage)>, Usage, bool) {
        let mut rows: Vec<_> = self.names.into_iter().map(|(name, it)| (name, it.0)).collect();
        rows.sort_by_key(|(_, usage)| Reverse(usage.bytes));
        rows.truncate(GROUPS_KEPT);
        (rows, self.total, self.has_dropped)
    }
}

/// The groups so far.
#[derive(Clone, Debug, Default)]
pub struct UsageTable {
    groups: BTreeMap<Vec<u8>, Usage>,
    /// The group that was added to last. Keys come in order, so most additions go there.
    current: (Vec<u8>, Usage),
    /// Bytes of the largest group that was dropped, if any was.
    floor: Option<u64>,
    total: Usage,
    /// The history of the groups.
    pub history: HistoryTable,
    /// The same by single keys.
    pub history_by_key: HistoryTable,
}

impl UsageTable {
    /// Adds to a group.
    pub fn add(&mut self, group: &[u8], usage: Usage) {
        let group = &group[..group.len().min(NAME_BYTES_MAX)];
        if self.current.0 != group {
            self.end_current();
            self.current.0.clear();
            self.current.0.extend_from_slice(group);
        }
        self.current.1 += usage;
        self.total += usage;
    }

    fn end_current(&mut self) {
        let (name, usage) = (&self.current.0, std::mem::take(&mut self.current.1));
        if let Some(known) = self.groups.get_mut(name) {
            *known += usage;
        } else if usage.keys > 0 && self.floor.is_none_or(|floor| usage.bytes > floor) {
            self.groups.insert(name.clone(), usage);
        }
        if self.groups.len() == 2 * GROUPS_KEPT {
            let mut groups = self.take_sorted();
            self.floor = Some(groups[GROUPS_KEPT].1.bytes);
            groups.truncate(GROUPS_KEPT);
            self.groups = groups.into_iter().collect();
        }
    }

    fn take_sorted(&mut self) -> Vec<(Vec<u8>, Usage)> {
        let mut groups: Vec<_> = std::mem::take(&mut self.groups).into_iter().collect();
        groups.sort_by_key(|(_, usage)| Reverse(usage.bytes));
        groups
    }

    /// Adds the table of another shard.
    pub fn merge(&mut self, mut other: UsageTable) {
        other.end_current();
        self.history.merge(other.history);
        self.history_by_key.merge(other.history_by_key);
        let mut total = self.total;
        total += other.total;
        // A group is dropped only after all of its parts are added.
        let floor = self.floor.take().max(other.floor);
        other.groups.into_iter().for_each(|(name, usage)| self.add(&name, usage));
        (self.total, self.floor) = (total, self.floor.max(floor));
    }

    /// The largest groups, the largest first; the total; and whether groups may lack a part.
    #[must_use]
    pub fn finish(mut self) -> (Vec<(Vec<u8>, Usage)>, Usage, bool) {
        self.end_current();
        let mut groups = self.take_sorted();
        groups.truncate(GROUPS_KEPT);
        (groups, self.total, self.floor.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_their_segments_after_the_prefix() {
        for (prefix, depth, key, expected) in [
            ("/registry/", 2, "/registry/pods/ci/a/b", ("/registry/pods/ci/", true)),
            ("/registry/", 2, "/registry/minions/one", ("/registry/minions/", false)),
            ("", 1, "/registry/pods/ci", ("/registry/", true)),
            ("", 1, "plain", ("", false)),
            ("/reg", 1, "/registry/a", ("/registry/", true)),
            ("/a/", 0, "/a/b/c", ("/a/b/c", false)),
        ] {
            let query = UsageQuery { prefix: prefix.into(), depth };
            assert_eq!(
                query.group_of(key.as_bytes()),
                (expected.0.as_bytes(), expected.1),
                "{key}"
            );
        }
    }

    #[test]
    fn a_key_with_many_small_versions_stands_out_among_many_keys_with_a_large_one() {
        let mut table = HistoryTable::default();
        for number in 0..100_000_u64 {
            table.add(&number.to_be_bytes(), Usage { keys: 1, bytes: 10_000 + number % 100 });
            if number > 5_000 && number % 10 == 0 {
                table.add(b"hot", Usage { keys: 1, bytes: 500 });
            }
            assert!(table.names.len() < 2 * GROUPS_KEPT);
        }
        let (rows, total, is_estimate) = table.finish();
        assert_eq!((&rows[0].0[..], total.keys, is_estimate), (&b"hot"[..], 109_499, true));
        assert!(rows[0].1.keys > 9_000, "{:?}", rows[0]);
    }

    #[test]
    fn the_largest_groups_and_the_total_survive_many_small_ones() {
        let mut tables = [UsageTable::default(), UsageTable::default()];
        for number in 0..100_000_u64 {
            let bytes = if number == 777 { 1_000_000 } else { number % 1_000 };
            for table in &mut tables {
                table.add(&number.to_be_bytes(), Usage { keys: 1, bytes });
                assert!(table.groups.len() < 2 * GROUPS_KEPT);
            }
        }
        let [mut one, other] = tables;
        one.merge(other);
        let (groups, total, is_estimate) = one.finish();
        assert_eq!(groups[0], (777_u64.to_be_bytes().into(), Usage { keys: 2, bytes: 2_000_000 }));
        assert_eq!((total.keys, groups.len(), is_estimate), (200_000, GROUPS_KEPT, true));
    }
}
