//! What a call is about, and what is counted of it.

use std::ops::{Index, IndexMut, Range};

use crate::base::kube_key::KubeKey;

/// Bytes of a key that are kept.
const KEY_BYTES_MAX: usize = 256;
/// What a call counts as in the load as a whole, beside its bytes. So does a deleted key.
const CALL_BYTES: u64 = 1 << 10;

/// What is counted. The order is that of `TopRow.figures` in proto/insight.proto.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadFigure {
    /// Calls that may write, whatever becomes of them.
    Writes,
    /// Bytes of their requests.
    WrittenBytes,
    /// Transactions whose compare has failed.
    Conflicts,
    /// Calls that only read.
    Reads,
    /// Bytes of their answers.
    ReadBytes,
    /// Bytes of events for watchers.
    WatchedBytes,
    /// Calls that were refused for overload or for lack of space.
    Refusals,
    /// Calls that have ended.
    Ended,
    /// What these took together.
    Nanoseconds,
    /// Keys that calls have deleted.
    Deleted,
}

impl LoadFigure {
    /// All of them, in their order.
    pub const ALL: [LoadFigure; 10] = [
        LoadFigure::Writes,
        LoadFigure::WrittenBytes,
        LoadFigure::Conflicts,
        LoadFigure::Reads,
        LoadFigure::ReadBytes,
        LoadFigure::WatchedBytes,
        LoadFigure::Refusals,
        LoadFigure::Ended,
        LoadFigure::Nanoseconds,
        LoadFigure::Deleted,
    ];

    /// What an amount of it weighs in a table that is sorted by `sort`; `None`: by the whole load.
    #[must_use]
    pub fn weight(self, amount: u64, sort: Option<LoadFigure>) -> u64 {
        match (self, sort) {
            (_, Some(sort)) => amount * u64::from(self == sort),
            (LoadFigure::Writes | LoadFigure::Reads | LoadFigure::Deleted, None) => {
                amount.saturating_mul(CALL_BYTES)
            }
            (LoadFigure::WrittenBytes | LoadFigure::ReadBytes | LoadFigure::WatchedBytes, None) => {
                amount
            }
            _ => 0,
        }
    }
}

/// An amount of each figure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadFigures(pub [u64; LoadFigure::ALL.len()]);

impl LoadFigures {
    /// Adds others.
    pub fn add(&mut self, others: &[u64]) {
        self.0.iter_mut().zip(others).for_each(|(own, other)| *own = own.saturating_add(*other));
    }

    /// What they weigh together.
    #[must_use]
    pub fn weight(&self, sort: Option<LoadFigure>) -> u64 {
        LoadFigure::ALL.iter().fold(0, |sum, it| sum.saturating_add(it.weight(self[*it], sort)))
    }
}

impl Index<LoadFigure> for LoadFigures {
    type Output = u64;

    fn index(&self, figure: LoadFigure) -> &u64 {
        &self.0[figure as usize]
    }
}

impl IndexMut<LoadFigure> for LoadFigures {
    fn index_mut(&mut self, figure: LoadFigure) -> &mut u64 {
        &mut self.0[figure as usize]
    }
}

/// The first key of a call, or of a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    key: Box<[u8]>,
    resource: Range<u16>,
    namespace_len: u8,
    is_range: bool,
    /// Of its resource among the totals.
    place: u16,
}

impl Subject {
    /// The resource of a key outside `prefix` is its first segment, with the slash before it.
    pub fn new(
        prefix: &str,
        key: &[u8],
        is_range: bool,
        place_of: impl FnOnce(&[u8]) -> usize,
    ) -> Subject {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        let (resource, namespace_len) = match KubeKey::parse(prefix, key) {
            Some(KubeKey { resource, namespace }) => {
                let start = prefix.trim_end_matches('/').len() + 1;
                (start..start + resource.len(), namespace.len())
            }
            None => (0..key.iter().skip(1).position(|it| *it == b'/').map_or(0, |at| at + 1), 0),
        };
        Subject {
            place: place_of(&key[resource.clone()]) as u16,
            key: key.into(),
            resource: resource.start as u16..resource.end as u16,
            namespace_len: namespace_len as u8,
            is_range,
        }
    }

    /// For calls that name no key. Their `group` stands for the resource, and their `method` for
    /// the namespace.
    pub(super) fn of_calls(group: &str, method: &str, place: usize) -> Subject {
        Subject {
            key: format!("{group}/{method}").into_bytes().into(),
            resource: 0..group.len() as u16,
            namespace_len: method.len() as u8,
            is_range: false,
            place: place as u16,
        }
    }

    /// As much of the key as is kept.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether a range begins at the key.
    #[must_use]
    pub fn is_range(&self) -> bool {
        self.is_range
    }

    /// Empty for a key without a slash.
    #[must_use]
    pub fn resource(&self) -> &[u8] {
        &self.key[usize::from(self.resource.start)..usize::from(self.resource.end)]
    }

    /// Empty for an object of the whole cluster, and `*` for a range over all namespaces.
    #[must_use]
    pub fn namespace(&self) -> &[u8] {
        match self.namespace_len {
            0 if self.is_range => b"*",
            0 => b"",
            len => &self.key[usize::from(self.resource.end) + 1..][..usize::from(len)],
        }
    }

    pub(super) fn place(&self) -> usize {
        usize::from(self.place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_has_a_resource_and_a_namespace() {
        let long = format!("/registry/pods/{}/name", "n".repeat(300));
        for (key, is_range, expected) in [
            ("/registry/pods/ci/one", false, ("pods", "ci")),
            ("/registry/pods/", true, ("pods", "*")),
            ("/registry/minions/one", false, ("minions", "")),
            ("/registry/a.io/things/ci/", true, ("a.io/things", "ci")),
            ("/calico/ipam/block", false, ("/calico", "")),
            ("compact_rev_key", false, ("", "")),
            ("", true, ("", "*")),
            (&long, false, ("pods", "")),
        ] {
            let subject = Subject::new("/registry/", key.as_bytes(), is_range, |_| 0);
            let found = [subject.resource(), subject.namespace()].map(String::from_utf8_lossy);
            assert_eq!((&*found[0], &*found[1]), expected, "{key}");
        }
    }
}
