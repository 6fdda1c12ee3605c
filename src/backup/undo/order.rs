//! The order of an undelete's writes. Controllers react to each write at once: the garbage
//! collector deletes an object whose owners are missing, a StatefulSet creates an empty claim, and
//! an operator makes a new password.
//!
//! A namespace comes after its objects. Until then the API server refuses to create anything in
//! it, so no controller can win a race. Where the namespace exists, data comes as early as its
//! owner allows, and in the owner's transaction if possible.

use std::collections::{BTreeMap, BTreeSet};

use super::registry::{API_SERVICES, CLAIMS, DEFINITIONS, NAMESPACES, VOLUMES, WEBHOOKS};
use super::registry::{KubeRegistry, ObjectKey};
use super::state::ArchivedKey;

/// Bytes of a transaction with several keys. A server takes 1.5 MiB by default.
const STEP_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct PlannedWrite {
    pub(super) key: Vec<u8>,
    /// Its owners and prerequisites, as far as they are written too.
    pub(super) needs: Vec<Vec<u8>>,
    /// Other keys that precede it. A new object under such a key will do as well.
    pub(super) follows: Vec<Vec<u8>>,
    create_revision: i64,
    is_encrypted: bool,
    bytes: usize,
}

impl PlannedWrite {
    pub(super) fn new(key: &[u8], archived: &ArchivedKey) -> PlannedWrite {
        let ArchivedKey { create_revision, is_encrypted, place: (_, bytes), .. } = *archived;
        let (key, needs, follows) = (key.to_vec(), Vec::new(), Vec::new());
        PlannedWrite { key, needs, follows, create_revision, is_encrypted, bytes }
    }

    fn predecessors(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.needs.iter().chain(&self.follows)
    }
}

/// Of the writes whose predecessors are done, that of the first stage is next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WriteStage {
    Definitions,
    Accounts,
    Data,
    Others,
    /// A volume whose claim is missing would be released.
    Volumes,
    Namespaces,
    /// They may block requests until their pods run.
    Webhooks,
}

impl WriteStage {
    fn of(key: ObjectKey<'_>) -> WriteStage {
        match key.resource {
            DEFINITIONS => WriteStage::Definitions,
            "serviceaccounts" => WriteStage::Accounts,
            VOLUMES => WriteStage::Volumes,
            NAMESPACES => WriteStage::Namespaces,
            resource if resource == API_SERVICES || WEBHOOKS.contains(&resource) => {
                WriteStage::Webhooks
            }
            _ if key.is_data() => WriteStage::Data,
            _ => WriteStage::Others,
        }
    }
}

/// Returns the transactions.
pub(super) fn in_safe_order(
    registry: &KubeRegistry,
    mut writes: Vec<PlannedWrite>,
) -> Vec<Vec<PlannedWrite>> {
    writes.sort_by_key(|write| write.create_revision);
    guess_owners(registry, &mut writes);
    writes.sort_by_cached_key(|write| WriteStage::of(registry.parse(&write.key)));
    let mut steps: Vec<Vec<PlannedWrite>> = Vec::new();
    for write in predecessors_first(&writes).into_iter().map(|at| writes[at].clone()) {
        match steps.last_mut().filter(|step| may_join(registry, step, &write)) {
            Some(step) => step.push(write),
            None => steps.push(vec![write]),
        }
    }
    steps
}

/// Encrypted data hides its owner. That was most likely created before it.
fn guess_owners(registry: &KubeRegistry, writes: &mut [PlannedWrite]) {
    let (mut last, mut sets) = (None, BTreeSet::new());
    for write in writes {
        let it = registry.parse(&write.key);
        if WriteStage::of(it) == WriteStage::Others {
            sets.extend((it.resource == "statefulsets").then(|| write.key.clone()));
            last = Some(write.key.clone());
        } else if write.is_encrypted && it.is_data() {
            let names = set_names(it.name).filter(|_| it.resource == CLAIMS);
            let mut keys =
                names.map(|name| registry.key(ObjectKey { resource: "statefulsets", name, ..it }));
            write.follows.extend(keys.find(|key| sets.contains(key)).or_else(|| last.clone()));
        }
    }
}

/// The names of the StatefulSets that would call a claim so: TEMPLATE-SET-NUMBER.
fn set_names(claim: &str) -> impl Iterator<Item = &str> {
    let numbered = claim.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok());
    let stem = numbered.map_or("", |(stem, _)| stem);
    stem.match_indices('-').map(move |(at, _)| &stem[at + 1..])
}

/// The places of the writes. Each time the first one is taken that waits for no other.
fn predecessors_first(writes: &[PlannedWrite]) -> Vec<usize> {
    let places: BTreeMap<_, _> = writes.iter().map(|write| &write.key).zip(0..).collect();
    let (mut waits, mut successors) = (vec![0_usize; writes.len()], vec![Vec::new(); writes.len()]);
    for (at, write) in writes.iter().enumerate() {
        for earlier in write.predecessors().filter_map(|key| places.get(key).copied()) {
            waits[at] += 1;
            Vec::push(&mut successors[earlier], at);
        }
    }
    // Owners may form a cycle, so a write that still waits is taken if there is no other.
    let mut left: BTreeSet<_> = (0..writes.len()).map(|at| (waits[at] > 0, at)).collect();
    let mut order = Vec::new();
    while let Some((_, at)) = left.pop_first() {
        order.push(at);
        for &later in &successors[at] {
            waits[later] -= 1;
            if waits[later] == 0 && left.remove(&(true, later)) {
                left.insert((false, later));
            }
        }
    }
    order
}

/// Whether data goes into the transaction of its owner.
fn may_join(registry: &KubeRegistry, step: &[PlannedWrite], write: &PlannedWrite) -> bool {
    let it = registry.parse(&write.key);
    let bytes = step.iter().chain([write]).map(|write| write.bytes).sum::<usize>();
    WriteStage::of(it) <= WriteStage::Data
        && WriteStage::of(registry.parse(&step[0].key)) == WriteStage::Others
        && write.predecessors().any(|key| *key == step[0].key)
        && step.iter().all(|other| registry.parse(&other.key).resource != it.resource)
        && bytes <= STEP_BYTES_MAX
}
