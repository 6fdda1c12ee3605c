//! The order of an undelete's writes. Controllers react to each write at once: the garbage
//! collector deletes an object whose owners are missing, and a StatefulSet creates an empty claim
//! in place of one that is missing.

use std::collections::{BTreeMap, BTreeSet};

use super::KeySelection;
use super::kube_object::KubeObject;

pub(super) struct PlannedWrite {
    pub(super) key: Vec<u8>,
    /// `None`: the value is encrypted, or no object.
    pub(super) object: Option<KubeObject>,
}

/// The place of each object by its UID.
fn places(writes: &[PlannedWrite]) -> BTreeMap<&str, usize> {
    let objects = writes.iter().enumerate();
    objects.filter_map(|(at, it)| Some((&it.object.as_ref()?.uid[..], at))).collect()
}

impl PlannedWrite {
    /// The places of its owners, as far as they are among the writes.
    fn owners(&self, places: &BTreeMap<&str, usize>) -> Vec<usize> {
        let owners = self.object.iter().flat_map(|object| &object.owners);
        owners.filter_map(|owner| places.get(&owner.uid[..]).copied()).collect()
    }
}

/// Takes the writes in the order of their creation.
pub(super) fn in_safe_order(
    selection: &KeySelection,
    mut writes: Vec<PlannedWrite>,
) -> Vec<Vec<u8>> {
    let is_free_claim = |write: &PlannedWrite| {
        selection.is_claim(&write.key)
            && write.object.as_ref().is_some_and(|it| it.owners.is_empty())
    };
    writes.sort_by_key(|it| (!selection.is_namespace(&it.key), !is_free_claim(it)));
    let writes = owners_first(selection, writes);
    let (places, mut sets) = (places(&writes), BTreeMap::new());
    for (at, write) in writes.iter().enumerate() {
        if selection.resource_of(&write.key) == b"statefulsets" {
            sets.insert((selection.namespace_of(&write.key), name_of(&write.key)), at);
        }
    }
    // A claim moves up to directly behind its owner.
    let rank = |at: &usize| {
        let write = &writes[*at];
        let anchor = match &write.object {
            _ if !selection.is_claim(&write.key) => None,
            Some(_) => write.owners(&places).into_iter().max(),
            // Its StatefulSet may own it.
            None => {
                let namespace = selection.namespace_of(&write.key);
                let names = set_names(name_of(&write.key));
                names.filter_map(|name| sets.get(&(namespace, name))).min().copied()
            }
        };
        anchor.filter(|owner| owner < at).map_or((*at, false), |owner| (owner, true))
    };
    let mut order: Vec<usize> = (0..writes.len()).collect();
    order.sort_by_cached_key(rank);
    order.into_iter().map(|at| writes[at].key.clone()).collect()
}

fn name_of(key: &[u8]) -> &[u8] {
    key.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// The names of the StatefulSets that would call a claim so: TEMPLATE-SET-NUMBER.
fn set_names(claim: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = claim.iter().rposition(|byte| !byte.is_ascii_digit());
    let stem = &claim[..end.filter(|end| claim[*end] == b'-').unwrap_or(0)];
    (0..stem.len()).filter(move |at| stem[*at] == b'-').map(move |at| &stem[at + 1..])
}

/// Keeps the order, but moves each owner before its first dependent.
fn owners_first(selection: &KeySelection, writes: Vec<PlannedWrite>) -> Vec<PlannedWrite> {
    let (places, mut seen, mut order) = (places(&writes), BTreeSet::new(), Vec::new());
    // Each place with whether its owners are done. Owners may form a cycle.
    let mut open: Vec<_> = (0..writes.len()).rev().map(|at| (at, false)).collect();
    while let Some((at, is_ready)) = open.pop() {
        if is_ready {
            order.push(at);
        } else if seen.insert(at) {
            open.push((at, true));
            let (write, owners) = (&writes[at], writes[at].owners(&places));
            // No object may precede its own namespace.
            let may_precede = |owner: &usize| {
                !selection.is_namespace(&write.key)
                    || selection.namespace_of(&writes[*owner].key) != Some(name_of(&write.key))
            };
            open.extend(owners.into_iter().filter(may_precede).map(|owner| (owner, false)));
        }
    }
    let mut writes: Vec<_> = writes.into_iter().map(Some).collect();
    order.into_iter().filter_map(|at| writes[at].take()).collect()
}
