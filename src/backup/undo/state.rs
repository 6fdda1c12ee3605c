//! The selected keys at one moment, and what has become of them since. Their values wait in a
//! scratch file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use xxhash_rust::xxh3::xxh3_64;

use super::hints::SelectionHints;
use super::kinds::WorkProgress;
use super::kube_object::{KubeObject, UidHash, is_encrypted};
use super::registry::{DEFINITIONS, NAMESPACES, ObjectKey, printable, well_known};
use super::selection::ObjectPattern;
use super::{KeySelection, LiveKey, UndeleteError};
use crate::backup::replay::ReplayVisitor;
use crate::backup::restore::Restoration;
use crate::backup::{ArchiveError, ArchiveFault, ArchiveReader, Catalog, Object, Plan};
use crate::backup::{Scratch, ScratchFile};
use crate::base::record::Record;

/// The lock of the controller manager. Its holder changes with each restart.
pub(super) const CONTROLLERS_LEASE: ObjectKey<'static> =
    ObjectKey { resource: "leases", namespace: "kube-system", name: "kube-controller-manager" };

/// A key as it was.
#[derive(Clone, Debug)]
pub(super) struct ArchivedKey {
    pub(super) create_revision: i64,
    pub(super) version: i64,
    pub(super) has_lease: bool,
    pub(super) is_encrypted: bool,
    /// `None`: the value is encrypted, or no object.
    pub(super) uid: Option<UidHash>,
    pub(super) owners: Vec<UidHash>,
    pub(super) progress: WorkProgress,
    pub(super) fate: KeyFate,
    value_hash: u64,
    /// The offset and the length of its value.
    pub(super) place: (u64, usize),
}

/// What has happened to an object after the moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyFate {
    pub(super) was_updated: bool,
    pub(super) has_advanced: bool,
    pub(super) has_finished: bool,
    /// The revision of its last deletion.
    pub(super) deleted: Option<i64>,
    /// An earlier undelete has written it.
    pub(super) came_back: bool,
    /// The revision at which its key was last created, and whether it got another object then.
    recreated: Option<(i64, bool)>,
}

impl ArchivedKey {
    /// Whether a live key holds this object, as far as revisions tell.
    pub(super) fn is_held_by(&self, live: &LiveKey) -> Option<bool> {
        let recreated =
            self.fate.recreated.filter(|(revision, _)| *revision == live.create_revision);
        (live.create_revision == self.create_revision).then_some(true).or(recreated.map(|it| !it.1))
    }
}

/// The selected keys, and those that the decision about them may need.
pub struct SelectedState {
    pub selection: KeySelection,
    /// That of the moment.
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Vec<u8>, ArchivedKey>,
    /// All resources of which the store has had an object.
    pub(super) resources: BTreeSet<String>,
    /// The objects that have owned another one. True if no controller would replace that.
    pub(super) owners: BTreeMap<UidHash, bool>,
    /// The holders of the controller manager's lease, each from a revision on.
    pub(super) leaders: Vec<(i64, String)>,
    hints: SelectionHints,
    values: Box<dyn ScratchFile>,
    bytes: u64,
}

pub(super) fn holder_of(lease: &KubeObject<'_>) -> String {
    lease.spec().get(1, "holderIdentity").text().to_owned()
}

impl SelectedState {
    pub(super) fn new(
        selection: KeySelection,
        revision: i64,
        scratch: &dyn Scratch,
    ) -> Result<SelectedState, ArchiveError> {
        let (keys, resources, owners, leaders, hints) = Default::default();
        let values = scratch.file(0)?;
        Ok(SelectedState {
            selection,
            revision,
            keys,
            resources,
            owners,
            leaders,
            hints,
            values,
            bytes: 0,
        })
    }

    /// Reads the base, and the changes up to the moment.
    ///
    /// # Errors
    /// Those of the archive and of the scratch file.
    pub fn read(
        selection: KeySelection,
        moment: &Plan,
        restoration: &Restoration<'_>,
        scratch: &dyn Scratch,
    ) -> Result<SelectedState, ArchiveError> {
        let mut state = SelectedState::new(selection, moment.revision, scratch)?;
        let failed = |why| format!("cannot write to --scratch-dir: {why}");
        restoration.each_record(&mut |record| state.add(record).map_err(failed)).map(|()| state)
    }

    /// Reads the changes after the moment, up to the next gap. `begin` is told their bytes.
    ///
    /// # Errors
    /// Those of the archive. The changes before the error are known.
    pub fn read_later_changes(
        &mut self,
        reader: &ArchiveReader<'_>,
        catalog: &mut Catalog,
        moment: &Plan,
        begin: &dyn Fn(u64),
    ) -> Result<(), ArchiveError> {
        let has_objects =
            self.keys.keys().any(|key| self.selection.registry.parse(key).is_kubernetes());
        let bases = catalog.bases(moment.timeline);
        let base = bases.iter().rfind(|base| base.mark.revision <= moment.revision).copied();
        let end = catalog.spans().into_iter().find(|span| {
            span.timeline == moment.timeline
                && (span.from.revision..=span.to.revision).contains(&moment.revision)
        });
        let Some((base, span)) = base.zip(end).filter(|_| has_objects) else { return Ok(()) };
        let route = reader.route(catalog, &base, span.to.revision, u64::MAX)?;
        begin(route.bytes());
        let record = &mut |record: &Record| {
            self.add_later(record);
            Ok(())
        };
        let segment = &mut |_: &Object, _| ();
        let visitor = &mut ReplayVisitor { is_wanted: &|_| true, idle_ms: 0..0, segment, record };
        reader.replay_after(moment.revision, &route, visitor)
    }

    /// Notes what a record says of other objects, and returns its own.
    fn observe<'r>(&mut self, record: &'r Record, is_wanted: bool) -> Option<KubeObject<'r>> {
        let it = self.selection.registry.parse(record.key());
        if it.is_kubernetes() && !self.resources.contains(it.resource) {
            self.resources.insert(it.resource.to_owned());
        }
        let is_read = is_wanted || it == CONTROLLERS_LEASE || self.selection.is_related(it);
        let object = is_read.then(|| KubeObject::read(it, record.value())).flatten()?;
        let is_lasting = !object.is_made_again() && !object.is_history();
        // An EndpointSlice that is collected by mistake is replaced at once.
        for owner in object.owner_uids().into_iter().filter(|_| it.resource != "endpointslices") {
            *self.owners.entry(owner).or_default() |= is_lasting;
        }
        if it == CONTROLLERS_LEASE {
            let holder = holder_of(&object);
            let is_new = self.leaders.last().is_none_or(|(_, last)| *last != holder);
            self.leaders.extend(is_new.then_some((record.revision.0, holder)));
        }
        Some(object)
    }

    pub(super) fn add(&mut self, record: &Record) -> std::io::Result<()> {
        let (key, value) = (record.key(), record.value());
        let is_selected = self.selection.has(key);
        self.hints.see(&self.selection, key, is_selected);
        let object = self.observe(record, is_selected);
        object.iter().for_each(|object| self.selection.registry.learn(object));
        self.keys.remove(key);
        if record.is_tombstone() || !is_selected && !self.may_need(record, object.as_ref()) {
            return Ok(());
        }
        self.values.write_all(value)?;
        let archived = ArchivedKey {
            create_revision: record.create.0,
            version: record.version,
            has_lease: record.lease.0 != 0,
            is_encrypted: is_encrypted(value),
            uid: object.as_ref().map(KubeObject::uid),
            owners: object.iter().flat_map(KubeObject::owner_uids).collect(),
            progress: object.as_ref().map(KubeObject::progress).unwrap_or_default(),
            fate: KeyFate::default(),
            value_hash: xxh3_64(value),
            place: (self.bytes, value.len()),
        };
        self.keys.insert(key.to_vec(), archived);
        self.bytes += value.len() as u64;
        Ok(())
    }

    /// Whether a key that is not selected may come back too, or decides about one that does.
    fn may_need(&self, record: &Record, object: Option<&KubeObject<'_>>) -> bool {
        let (selection, it) = (&self.selection, self.selection.registry.parse(record.key()));
        let may_be_dependent = || {
            let is_owned = |object: &KubeObject<'_>| {
                object.owners().next().is_some() && !object.is_made_again()
            };
            object.map_or(it.is_data() && is_encrypted(record.value()), is_owned)
                || (it.resource, it.name) == ("serviceaccounts", "default")
                || selection.may_have(it)
        };
        selection.is_related(it)
            && ([NAMESPACES, DEFINITIONS].contains(&it.resource)
                || selection.may_have_dependents() && may_be_dependent())
    }

    pub(super) fn add_later(&mut self, record: &Record) {
        let object = self.observe(record, self.keys.contains_key(record.key()));
        let Some(archived) = self.keys.get_mut(record.key()) else { return };
        let ArchivedKey { fate, uid, value_hash, progress, .. } = archived;
        if record.version == 1 {
            let has_uid = uid.is_some() && *uid == object.as_ref().map(KubeObject::uid);
            let is_other = !has_uid && xxh3_64(record.value()) != *value_hash;
            fate.recreated = Some((record.revision.0, is_other));
        }
        if fate.recreated.is_some_and(|(_, is_other)| is_other) {
            return;
        } else if record.is_tombstone() {
            fate.deleted = Some(record.revision.0);
            return;
        }
        fate.was_updated |= record.version > 1;
        fate.came_back |= record.version == 1;
        // A pod that is deleted ends as if it had finished.
        let is_killed = |it: &KubeObject<'_>| it.key.resource == "pods" && it.is_being_deleted();
        if let Some(later) = object.filter(|it| !is_killed(it)).map(|it| it.progress()) {
            fate.has_advanced |= later.stage != progress.stage;
            fate.has_finished |= later.is_finished && !progress.is_finished;
        }
    }

    /// The number of keys that were read.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// The selected keys.
    ///
    /// # Errors
    /// There is none.
    pub(super) fn selected(&self) -> Result<Vec<&[u8]>, UndeleteError> {
        let keys = self.keys.keys().map(Vec::as_slice).filter(|key| self.selection.has(key));
        let keys = Vec::from_iter(keys);
        let (selection, revision) = (&self.selection, self.revision);
        let is_missing = |pattern: &&ObjectPattern| match pattern.name {
            Some(_) => !keys.iter().any(|key| selection.is_matched(pattern, key)),
            None => {
                let mut resources = self.resources.iter().map(String::as_str).chain(well_known());
                !resources.any(|it| selection.registry.is_called(it, &pattern.kind))
            }
        };
        let mut patterns = selection.patterns().iter().filter(|_| selection.patterns().len() > 1);
        let what = match patterns.find(is_missing) {
            Some(pattern) => pattern.to_string(),
            None if keys.is_empty() => "that".to_owned(),
            None => return Ok(keys),
        };
        let mut lines = vec![format!(
            "{what} did not exist at revision {revision}: `backup log` shows its changes"
        )];
        lines.extend(self.hints.texts(&self.selection));
        Err(UndeleteError::Failed(lines.join("\n")))
    }

    /// The selected key, and its value.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub fn only_key(&self) -> Result<(&[u8], Vec<u8>), UndeleteError> {
        match self.selected()?[..] {
            [key] if self.selection.names(key) => Ok((key, self.value(key)?)),
            _ => Err(UndeleteError::Failed("name one object as KIND/NAME, or one key".to_owned())),
        }
    }

    /// The key for a word of `--force`: a key, `KIND/NAME` or `NAMESPACE/KIND/NAME`.
    pub(super) fn find(&self, word: &str) -> Result<&[u8], UndeleteError> {
        let registry = &self.selection.registry;
        let qualified = word.split_once('/').filter(|(_, rest)| rest.contains('/'));
        let pattern = ObjectPattern::parse(qualified.map_or(word, |(_, rest)| rest));
        let is_named = |key: &&[u8]| {
            let it = registry.parse(key);
            let is_there = qualified.is_none_or(|(namespace, _)| namespace == it.namespace);
            *key == word.as_bytes()
                || is_there && pattern.name.is_some() && pattern.matches(registry, it)
        };
        let keys = Vec::from_iter(self.keys.keys().map(Vec::as_slice).filter(is_named));
        let word = printable(word.as_bytes());
        match keys[..] {
            [key] => Ok(key),
            [] => Err(UndeleteError::Failed(format!("--force {word} names no object of the plan"))),
            _ => Err(UndeleteError::Failed(format!(
                "--force {word} names several objects: write NAMESPACE/KIND/NAME, or the key"
            ))),
        }
    }

    /// Empty if the key did not exist.
    pub(super) fn value(&self, key: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let value = self.keys.get(key).map(|it| self.values.read(it.place.0, it.place.1));
        let failed = |why| ArchiveFault::Unavailable.because(format_args!("--scratch-dir: {why}"));
        value.unwrap_or(Ok(Vec::new())).map_err(failed)
    }
}
