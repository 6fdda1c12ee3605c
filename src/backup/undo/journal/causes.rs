//! Finds where a deletion has begun. That may be long before the key goes: when the object got its
//! deletion timestamp, when its namespace, its definition or its owner was deleted, or when Helm
//! began to uninstall its release.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::lines::{ChangeKind, Suggestion};
use crate::backup::undo::kube_object::{KubeObject, UidHash, is_encrypted};
use crate::backup::undo::registry::{CLAIMS, DEFINITIONS, KubeRegistry, NAMESPACES, ObjectKey};
use crate::backup::{TimeMark, Timeline};
use crate::base::record::Record;

/// So long after an update of an encrypted object, that update may have begun its deletion.
const SUSPICION_MS: u64 = 600_000;
/// So long after Helm's mark, the objects of a release are taken to go because of it.
const UNINSTALL_MS: u64 = 3_600_000;
/// Helm creates the record of a release, and updates it when it is deployed. If no newer record
/// exists, the next update begins the uninstallation.
const UNINSTALLING_VERSION: i64 = 3;

/// The beginning of a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Onset {
    pub(super) revision: i64,
    pub(super) suggestion: Suggestion,
    /// The key whose deletion was asked for.
    pub(super) root: Bytes,
}

/// A change, and what is known about it.
#[derive(Debug)]
pub(super) struct ExplainedChange {
    pub(super) key: Bytes,
    pub(super) revision: i64,
    pub(super) kind: ChangeKind,
    pub(super) value_bytes: usize,
    pub(super) onset: Option<Onset>,
    /// Kubernetes deletes such objects all the time.
    pub(super) is_routine: bool,
    /// The revision since which its spec is the same.
    pub(super) specified: i64,
    /// The archive does not have the change itself, only the states around it.
    pub(super) is_in_gap: bool,
}

/// A key that exists.
#[derive(Clone, Debug, Default)]
struct TrackedKey {
    uid: Option<UidHash>,
    created: i64,
    generation: u64,
    specified: i64,
    owners: Vec<UidHash>,
    /// The namespace and the name of its Helm release.
    release: Option<Box<(String, String)>>,
    is_routine: bool,
    is_encrypted: bool,
    is_terminating: bool,
    /// Until then an update that encryption hides may have begun its deletion.
    suspect_until_ms: u64,
    onset: Option<Box<Onset>>,
}

pub(super) struct DeletionCauses {
    pub(super) timeline: Timeline,
    pub(super) reached: TimeMark,
    keys: BTreeMap<Bytes, TrackedKey>,
    /// The objects that have owned another one.
    owners: BTreeSet<UidHash>,
    /// Those of them that are or were being deleted, and whether that is routine.
    ending: BTreeMap<UidHash, (Onset, bool)>,
    /// The releases that are being uninstalled, each until a time.
    releases: BTreeMap<(String, String), (Onset, u64)>,
}

/// Whether Kubernetes always begins to delete such an object with an update.
fn is_deleted_in_steps(it: ObjectKey<'_>) -> bool {
    [CLAIMS, DEFINITIONS, NAMESPACES].contains(&it.resource)
}

impl DeletionCauses {
    /// For the keys of a base with this mark.
    pub(super) fn new(timeline: Timeline, reached: TimeMark) -> DeletionCauses {
        let (keys, owners, ending, releases) = Default::default();
        DeletionCauses { timeline, reached, keys, owners, ending, releases }
    }

    /// Takes a record of the base.
    pub(super) fn load(&mut self, registry: &mut KubeRegistry, record: &Record) {
        let earlier = self.keys.remove(record.key());
        if !record.is_tombstone() {
            let mut tracked = self.track(registry, record, earlier.as_ref());
            // The base does not say when the update was.
            tracked.suspect_until_ms *= u64::from(tracked.suspect_until_ms == u64::MAX);
            self.keep(registry, Bytes::copy_from_slice(record.key()), tracked);
        }
    }

    /// Ends the base. Returns the deletions between it and what was known earlier.
    pub(super) fn continue_after(
        &mut self,
        registry: &KubeRegistry,
        earlier: Option<&DeletionCauses>,
    ) -> Vec<ExplainedChange> {
        let is_same = |old: &TrackedKey, new: &TrackedKey| old.uid == new.uid;
        let mut changes = Vec::new();
        for (earlier, (key, old)) in
            earlier.iter().flat_map(|it| it.keys.iter().map(move |key| (it, key)))
        {
            let kind = match self.keys.get(key).filter(|new| is_same(old, new)) {
                None => ChangeKind::Deleted,
                Some(new) if new.is_terminating => ChangeKind::Terminating,
                Some(_) => continue,
            };
            let suggestion = Suggestion::LastKnown(earlier.timeline, earlier.reached.revision);
            let unseen = Onset { revision: self.reached.revision, suggestion, root: key.clone() };
            let (cause, is_routine) = earlier.cause(registry, key, old);
            let onset = cause.unwrap_or(unseen);
            if kind == ChangeKind::Terminating {
                self.begin_deletion(registry, key, onset.clone());
            }
            changes.extend((kind == ChangeKind::Deleted || !old.is_terminating).then(|| {
                ExplainedChange {
                    key: key.clone(),
                    revision: self.reached.revision,
                    kind,
                    value_bytes: 0,
                    onset: Some(onset),
                    is_routine,
                    specified: old.specified,
                    is_in_gap: true,
                }
            }));
        }
        let unexplained =
            self.keys.iter().filter(|(_, it)| it.is_terminating && it.onset.is_none());
        for root in Vec::from_iter(unexplained.map(|(key, _)| key.clone())) {
            let (revision, suggestion) = (self.reached.revision, Suggestion::BeganEarlier);
            self.begin_deletion(
                registry,
                &root,
                Onset { revision, suggestion, root: root.clone() },
            );
        }
        changes
    }

    /// Takes a change after the base.
    pub(super) fn apply(
        &mut self,
        registry: &mut KubeRegistry,
        record: &Record,
    ) -> ExplainedChange {
        let (key, revision) = (Bytes::copy_from_slice(record.key()), record.revision.0);
        let (it, earlier) = (registry.parse(record.key()), self.keys.remove(&key));
        let was_terminating = earlier.as_ref().is_some_and(|it| it.is_terminating);
        let tracked = match record.is_tombstone() {
            true => earlier
                .unwrap_or(TrackedKey { is_routine: it.is_transient(), ..Default::default() }),
            false => self.track(registry, record, earlier.as_ref()),
        };
        let own = |suggestion| Onset { revision, suggestion, root: key.clone() };
        let exact = own(Suggestion::Exact(self.timeline, revision - 1));
        let is_suspect = tracked.suspect_until_ms > self.reached.time_ms;
        let may_end = record.is_tombstone() || tracked.is_terminating || tracked.is_encrypted;
        let (cause, is_routine) =
            if may_end { self.cause(registry, &key, &tracked) } else { (None, false) };
        let (uid, specified, is_terminating) =
            (tracked.uid, tracked.specified, tracked.is_terminating);
        let is_uninstalled = tracked.is_encrypted && record.version >= UNINSTALLING_VERSION;
        if !is_terminating || record.is_tombstone() {
            self.releases.retain(|_, (onset, _)| onset.root != key);
        }
        if !record.is_tombstone() {
            self.keep(registry, key.clone(), tracked);
        }
        let (kind, onset) = if record.is_tombstone() {
            let onset =
                cause.unwrap_or(if is_suspect { own(Suggestion::Encrypted) } else { exact });
            self.end_owner(uid, &onset, is_routine);
            (ChangeKind::Deleted, Some(onset))
        } else if is_terminating && !was_terminating {
            let onset = cause.unwrap_or(exact);
            self.begin_deletion(registry, &key, onset.clone());
            (ChangeKind::Terminating, Some(onset))
        } else if is_suspect && is_deleted_in_steps(it) {
            self.begin_deletion(
                registry,
                &key,
                cause.clone().unwrap_or(own(Suggestion::Encrypted)),
            );
            (
                ChangeKind::Updated,
                Some(cause.filter(|it| it.suggestion.is_exact()).unwrap_or(exact)),
            )
        } else {
            if is_uninstalled && self.is_newest_record(registry, it) {
                self.begin_uninstall(it, exact, SUSPICION_MS);
            }
            (if record.version == 1 { ChangeKind::Created } else { ChangeKind::Updated }, None)
        };
        let value_bytes = record.value().len();
        ExplainedChange {
            key,
            revision,
            kind,
            value_bytes,
            onset,
            is_routine,
            specified,
            is_in_gap: false,
        }
    }

    /// What is known of a key after a put.
    fn track(
        &mut self,
        registry: &mut KubeRegistry,
        record: &Record,
        earlier: Option<&TrackedKey>,
    ) -> TrackedKey {
        let it = registry.parse(record.key());
        let is_encrypted = is_encrypted(record.value());
        let suspect_until_ms = match is_encrypted && record.version > 1 {
            true if is_deleted_in_steps(it) => u64::MAX,
            // Secrets and ConfigMaps hardly ever have finalizers.
            true if !it.is_data() => self.reached.time_ms + SUSPICION_MS,
            _ => 0,
        };
        let owned =
            |(namespace, name): (&str, &str)| Box::new((namespace.to_owned(), name.to_owned()));
        let is_generated = ["controllerrevisions", "endpointslices", "pods", "replicasets"];
        let mut tracked = TrackedKey {
            created: record.create.0,
            specified: record.revision.0,
            release: it.release_record().map(|(name, _)| owned((it.namespace, name))),
            is_routine: record.lease.0 != 0
                || it.is_transient()
                || is_generated.contains(&it.resource),
            is_encrypted,
            suspect_until_ms,
            ..TrackedKey::default()
        };
        let Some(object) = KubeObject::read(it, record.value()) else { return tracked };
        registry.learn(&object);
        (tracked.uid, tracked.generation) = (Some(object.uid()), object.generation());
        (tracked.owners, tracked.is_terminating) = (object.owner_uids(), object.is_being_deleted());
        tracked.release = tracked.release.or_else(|| object.release().map(owned));
        tracked.is_routine = record.lease.0 != 0
            || object.is_made_again()
            || object.is_history()
            || object.is_spent();
        self.owners.extend(&tracked.owners);
        match earlier {
            Some(earlier) if tracked.is_terminating => {
                (tracked.is_routine, tracked.specified) = (earlier.is_routine, earlier.specified);
                tracked.onset.clone_from(&earlier.onset);
            }
            Some(earlier) if tracked.generation > 0 && tracked.generation == earlier.generation => {
                tracked.specified = earlier.specified;
            }
            _ => {}
        }
        if !tracked.is_terminating {
            // An undelete may have brought it back.
            self.ending.remove(&object.uid());
        }
        tracked
    }

    fn keep(&mut self, registry: &KubeRegistry, key: Bytes, tracked: TrackedKey) {
        // They may be most of the store, and there is nothing to know about them.
        if registry.parse(&key).resource != "events" {
            self.keys.insert(key, tracked);
        }
    }

    fn begin_deletion(&mut self, registry: &KubeRegistry, key: &[u8], onset: Onset) {
        let Some(tracked) = self.keys.get_mut(key) else { return };
        tracked.onset = Some(Box::new(onset.clone()));
        let (uid, is_routine) = (tracked.uid, tracked.is_routine);
        self.end_owner(uid, &onset, is_routine);
        self.begin_uninstall(registry.parse(key), onset, UNINSTALL_MS);
    }

    fn end_owner(&mut self, uid: Option<UidHash>, onset: &Onset, is_routine: bool) {
        if let Some(uid) = uid.filter(|uid| self.owners.contains(uid)) {
            self.ending.insert(uid, (onset.clone(), is_routine));
        }
    }

    fn begin_uninstall(&mut self, record: ObjectKey<'_>, onset: Onset, ms: u64) {
        if let Some((name, _)) = record.release_record() {
            let release = (record.namespace.to_owned(), name.to_owned());
            self.releases.insert(release, (onset, self.reached.time_ms + ms));
        }
    }

    /// Whether a key is Helm's record of a release, and there is none of a later version.
    fn is_newest_record(&self, registry: &KubeRegistry, it: ObjectKey<'_>) -> bool {
        let Some((name, version)) = it.release_record() else { return false };
        let stem = it.name.trim_end_matches(|letter: char| letter.is_ascii_digit());
        let first = Bytes::from(registry.key(ObjectKey { name: stem, ..it }));
        let keys = self.keys.range(first.clone()..).map(|(key, _)| key);
        let records = keys.take_while(|key| key.starts_with(&first));
        let mut records = records.filter_map(|key| registry.parse(key).release_record());
        !records.any(|other| other.0 == name && other.1 > version)
    }

    /// The earliest deletion that takes a key along, and whether the key's deletion is routine.
    fn cause(
        &self,
        registry: &KubeRegistry,
        key: &[u8],
        tracked: &TrackedKey,
    ) -> (Option<Onset>, bool) {
        let it = registry.parse(key);
        let namespace =
            (!it.namespace.is_empty()).then(|| registry.key(ObjectKey::of_namespace(it.namespace)));
        let parents = namespace.into_iter().chain(registry.definition_of(it.resource));
        let parents = parents.filter_map(|key| self.keys.get(&key[..])?.onset.as_deref());
        let releases = self.releases.iter().filter(|(release, (_, until_ms))| {
            let is_part = match &tracked.release {
                Some(own) => **own == **release,
                None => tracked.is_encrypted && release.0 == it.namespace,
            };
            is_part && *until_ms > self.reached.time_ms
        });
        // The garbage collector waits for the last owner.
        let owners: Option<Vec<_>> =
            tracked.owners.iter().map(|uid| self.ending.get(uid)).collect();
        let owner = owners.into_iter().flatten().max_by_key(|(onset, _)| onset.revision);
        let others = parents.chain(releases.map(|(_, (onset, _))| onset));
        // An object that was created later has not gone with that deletion.
        let others = others.filter(|onset| tracked.created <= onset.revision);
        let onsets =
            tracked.onset.as_deref().into_iter().chain(others).chain(owner.map(|it| &it.0));
        let onset = onsets.min_by_key(|onset| onset.revision).cloned();
        let is_pruned = onset.is_none()
            && it.release_record().is_some()
            && !self.is_newest_record(registry, it);
        let is_routine =
            tracked.is_routine || is_pruned || owner.is_some_and(|(_, is_routine)| *is_routine);
        (onset, is_routine)
    }
}
