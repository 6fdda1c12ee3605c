//! Finds where a deletion has begun. That may be long before the key goes: when the object got its
//! deletion timestamp, when its namespace, its definition or its owner was deleted, or when Helm
//! began to uninstall its release.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::lines::{ChangeKind, Suggestion};
use super::releases::Uninstallations;
use crate::backup::undo::kube_object::{KubeObject, UidHash, is_encrypted};
use crate::backup::undo::registry::{CLAIMS, DEFINITIONS, KubeRegistry, NAMESPACES, ObjectKey};
use crate::backup::undo::registry::{SERVICES, VOLUMES};
use crate::backup::{TimeMark, Timeline};
use crate::base::record::Record;

/// So long after an update of an encrypted object, that update may have begun its deletion.
const SUSPICION_MS: u64 = 600_000;
/// Encrypted objects of these resources often have finalizers, so there is no such limit.
const FINALIZED: [&str; 4] = ["ingress", "jobs", SERVICES, VOLUMES];

/// The beginning of a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Onset {
    pub(super) revision: i64,
    pub(super) suggestion: Suggestion,
    /// The key whose deletion was asked for.
    pub(super) root: Bytes,
    /// An earlier uninstallation that may turn out to be the real beginning.
    pub(super) suspicion: Option<i64>,
}

impl Onset {
    fn new(revision: i64, suggestion: Suggestion, root: &Bytes) -> Onset {
        Onset { revision, suggestion, root: root.clone(), suspicion: None }
    }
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

impl TrackedKey {
    /// The namespace and the name of its release. The name is empty if encryption hides it.
    fn release<'t>(&'t self, it: ObjectKey<'t>) -> Option<(&'t str, &'t str)> {
        let own = self.release.as_deref().map(|(namespace, name)| (&namespace[..], &name[..]));
        own.or(self.is_encrypted.then_some((it.namespace, "")))
    }

    /// Whether its last put looks like the work of a person or a pipeline, and not of a controller.
    fn is_edited_by(&self, it: ObjectKey<'_>, put: &Record) -> bool {
        let may_be_status = self.is_encrypted && put.version > 1 && !it.is_data();
        self.specified == put.revision.0
            && !(may_be_status || self.is_routine || it.release_record().is_some())
    }
}

pub(super) struct DeletionCauses {
    pub(super) timeline: Timeline,
    pub(super) reached: TimeMark,
    keys: BTreeMap<Bytes, TrackedKey>,
    /// The objects that have owned another one.
    owners: BTreeSet<UidHash>,
    /// Those of them that are or were being deleted, and whether that is routine.
    ending: BTreeMap<UidHash, (Onset, bool)>,
    /// The objects that exist and can be read.
    alive: BTreeSet<UidHash>,
    pub(super) releases: Uninstallations,
}

/// Whether Kubernetes always begins to delete such an object with an update.
fn is_deleted_in_steps(it: ObjectKey<'_>) -> bool {
    [CLAIMS, DEFINITIONS, NAMESPACES].contains(&it.resource)
}

impl DeletionCauses {
    /// For the keys of a base with this mark.
    pub(super) fn new(timeline: Timeline, reached: TimeMark) -> DeletionCauses {
        let (keys, owners, ending, alive, releases) = Default::default();
        DeletionCauses { timeline, reached, keys, owners, ending, alive, releases }
    }

    /// Takes a record of the base.
    pub(super) fn load(&mut self, registry: &mut KubeRegistry, record: &Record) {
        let mut tracked = self.take(registry, record);
        if !record.is_tombstone() {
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
        let mut changes = Vec::new();
        let old_keys = earlier.iter().flat_map(|it| it.keys.iter().map(move |key| (it, key)));
        for (earlier, (key, old)) in old_keys {
            let is_same = |new: &&TrackedKey| {
                old.uid == new.uid && (old.uid.is_some() || old.created == new.created)
            };
            let suggestion = Suggestion::LastKnown(earlier.timeline, earlier.reached.revision);
            let unseen = Onset::new(self.reached.revision, suggestion, key);
            let kind = match self.keys.get(key).filter(is_same) {
                None => ChangeKind::Deleted,
                Some(new) if new.is_terminating => ChangeKind::Terminating,
                Some(new) => {
                    let is_updated = new.specified != old.specified || old.onset.is_some();
                    if is_updated && new.is_encrypted && is_deleted_in_steps(registry.parse(key)) {
                        let suggestion = Suggestion::Encrypted;
                        self.begin_deletion(registry, key, Onset { suggestion, ..unseen });
                    }
                    continue;
                }
            };
            let (cause, is_routine) = earlier.cause(registry, key, old);
            let onset = cause.unwrap_or(unseen);
            match kind {
                ChangeKind::Terminating => self.begin_deletion(registry, key, onset.clone()),
                _ => self.end_owner(old.uid, &onset, is_routine),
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
            self.begin_deletion(registry, &root, Onset::new(revision, suggestion, &root));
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
        let was_terminating = self.keys.get(&key).is_some_and(|it| it.is_terminating);
        let tracked = self.take(registry, record);
        let may_end = record.is_tombstone() || tracked.is_terminating || tracked.is_encrypted;
        let (cause, is_routine) =
            if may_end { self.cause(registry, &key, &tracked) } else { (None, false) };
        let (it, now_ms) = (registry.parse(&key), self.reached.time_ms);
        let suspicion = tracked.release(it).filter(|_| may_end).and_then(|(namespace, name)| {
            self.releases.suspicion(namespace, name, tracked.specified, now_ms)
        });
        let own = |suggestion| Onset { suspicion, ..Onset::new(revision, suggestion, &key) };
        let exact = own(Suggestion::Exact(self.timeline, revision - 1));
        let doubt = self.doubt(registry, it, &tracked).map(own);
        let TrackedKey { uid, specified, is_terminating, is_encrypted, .. } = tracked;
        if !record.is_tombstone() {
            if tracked.is_edited_by(it, record) {
                self.releases.see_edit(it.namespace, now_ms);
            }
            self.keep(registry, key.clone(), tracked);
        }
        let (kind, onset) = if record.is_tombstone() {
            self.releases.see_deletion(suspicion, now_ms);
            self.releases.end(it, &key, cause.is_none(), now_ms);
            let onset = cause.or(doubt).unwrap_or(exact);
            self.end_owner(uid, &onset, is_routine);
            (ChangeKind::Deleted, Some(onset))
        } else if is_terminating && !was_terminating {
            self.releases.see_deletion(suspicion, now_ms);
            let onset = cause.or(doubt).unwrap_or(exact);
            self.begin_deletion(registry, &key, onset.clone());
            (ChangeKind::Terminating, Some(onset))
        } else if record.version == 1 {
            self.releases.install(it, now_ms);
            (ChangeKind::Created, None)
        } else if is_encrypted && self.is_newest_record(registry, it) {
            let update = Onset { suspicion: None, ..exact };
            self.releases.suspect(it, record.version, &update, now_ms);
            (ChangeKind::Updated, Some(update))
        } else if let Some(doubt) = doubt.filter(|_| is_encrypted) {
            if is_deleted_in_steps(it) {
                self.begin_deletion(registry, &key, cause.clone().unwrap_or(doubt));
            }
            let cause = cause.filter(|it| it.suggestion.is_exact());
            (ChangeKind::Updated, cause.or(Some(exact)))
        } else {
            if !is_terminating {
                self.releases.end(it, &key, false, now_ms);
            }
            (ChangeKind::Updated, None)
        };
        let (value_bytes, is_in_gap) = (record.value().len(), false);
        ExplainedChange {
            key,
            revision,
            kind,
            value_bytes,
            onset,
            is_routine,
            specified,
            is_in_gap,
        }
    }

    /// Forgets a key. Returns what is known of it after a put, or before its deletion.
    fn take(&mut self, registry: &mut KubeRegistry, record: &Record) -> TrackedKey {
        let earlier = self.keys.remove(record.key());
        earlier.as_ref().and_then(|it| it.uid).inspect(|uid| _ = self.alive.remove(uid));
        if !record.is_tombstone() {
            return self.track(registry, record, earlier.as_ref());
        }
        let is_routine = registry.parse(record.key()).is_transient();
        earlier.unwrap_or(TrackedKey { is_routine, ..TrackedKey::default() })
    }

    /// Why the deletion of a key may have begun with something that was not seen.
    fn doubt(
        &self,
        registry: &KubeRegistry,
        it: ObjectKey<'_>,
        tracked: &TrackedKey,
    ) -> Option<Suggestion> {
        let is_orphan = !tracked.owners.is_empty()
            && !tracked.owners.iter().any(|uid| self.alive.contains(uid));
        // A second store has neither namespaces nor owners.
        let has_namespace =
            || self.keys.contains_key(&registry.key(ObjectKey::of_namespace(it.namespace))[..]);
        if tracked.suspect_until_ms > self.reached.time_ms {
            Some(Suggestion::Encrypted)
        } else {
            (is_orphan && (it.namespace.is_empty() || has_namespace()))
                .then_some(Suggestion::OwnerUnseen)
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
            true if is_deleted_in_steps(it)
                || it.is_custom()
                || FINALIZED.contains(&it.resource) =>
            {
                u64::MAX
            }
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
            || object.is_spent()
            || !object.annotation("helm.sh/hook").is_empty();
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
            self.alive.extend(tracked.uid);
            self.keys.insert(key, tracked);
        }
    }

    fn begin_deletion(&mut self, registry: &KubeRegistry, key: &[u8], onset: Onset) {
        let Some(tracked) = self.keys.get_mut(key) else { return };
        tracked.onset = Some(Box::new(onset.clone()));
        let (uid, is_routine) = (tracked.uid, tracked.is_routine);
        self.end_owner(uid, &onset, is_routine);
        self.releases.begin(registry.parse(key), onset, self.reached.time_ms);
    }

    fn end_owner(&mut self, uid: Option<UidHash>, onset: &Onset, is_routine: bool) {
        if let Some(uid) = uid.filter(|uid| self.owners.contains(uid)) {
            self.ending.insert(uid, (onset.clone(), is_routine));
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
        let releases = tracked.release(it).into_iter().flat_map(|(namespace, name)| {
            self.releases.onsets(namespace, name, self.reached.time_ms)
        });
        // An object that has changed since is not going with its release.
        let releases = releases
            .filter(|onset| tracked.specified <= onset.revision || it.release_record().is_some());
        // The garbage collector waits for the last owner.
        let owners: Option<Vec<_>> =
            tracked.owners.iter().map(|uid| self.ending.get(uid)).collect();
        let owner = owners.into_iter().flatten().max_by_key(|(onset, _)| onset.revision);
        // An object that was created later has not gone with that deletion.
        let is_earlier = |onset: &&Onset| tracked.created <= onset.revision;
        let parent = parents.filter(is_earlier).min_by_key(|onset| onset.revision);
        let other = parent.or_else(|| releases.filter(is_earlier).min_by_key(|it| it.revision));
        let onsets = [tracked.onset.as_deref(), other, owner.map(|it| &it.0)].into_iter().flatten();
        let onset = onsets.min_by_key(|onset| onset.revision).cloned();
        let is_pruned = onset.is_none()
            && it.release_record().is_some()
            && !self.is_newest_record(registry, it);
        let follows_routine = !it.is_data() && owner.is_some_and(|(_, is_routine)| *is_routine);
        (onset, tracked.is_routine || is_pruned || follows_routine)
    }
}
