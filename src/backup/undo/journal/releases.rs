//! The releases that Helm is uninstalling. Before it deletes anything, it marks its record of the
//! release, and in the end it deletes the record.
//!
//! If the record is encrypted, the mark is an update like any other. So it is only a suspicion
//! until the record is deleted too, and the journal holds back the lines that depend on it.

use std::collections::BTreeMap;

use super::causes::Onset;
use super::lines::Suggestion;
use crate::backup::undo::registry::ObjectKey;

/// The longest time that one command of Helm is taken to need.
const COMMAND_MS: u64 = 3_600_000;
/// The first version of a record that can be the mark: Helm creates the record, and updates it at
/// least once until the release is deployed.
const MARK_VERSION_MIN: i64 = 3;

/// Updates of an encrypted record. The revision of the first stands for them.
struct SuspectedMark {
    onset: Onset,
    last_update: i64,
    /// Another object of the namespace was edited since, so a further update is another command.
    has_edit: bool,
}

#[derive(Default)]
struct ReleaseState {
    /// Until then, updates of its record may be those of the installation or upgrade.
    installing_until_ms: u64,
    /// The beginning of its uninstallation, and the time until which that counts.
    uninstalling: Option<(Onset, u64)>,
    suspicion: Option<SuspectedMark>,
}

#[derive(Default)]
pub(super) struct Uninstallations {
    /// By namespace and name.
    releases: BTreeMap<(String, String), ReleaseState>,
    /// The suspicions that are open, each until a time.
    open: BTreeMap<i64, u64>,
    confirmed: BTreeMap<i64, Onset>,
}

/// `None`: the key is no record of a release.
fn release_of(record: ObjectKey<'_>) -> Option<(String, String)> {
    record.release_record().map(|(name, _)| (record.namespace.to_owned(), name.to_owned()))
}

impl Uninstallations {
    /// A key was created.
    pub(super) fn install(&mut self, record: ObjectKey<'_>, now_ms: u64) {
        let Some(release) = release_of(record) else { return };
        let new = ReleaseState { installing_until_ms: now_ms + COMMAND_MS, ..Default::default() };
        if let Some(refuted) = self.releases.insert(release, new).and_then(|old| old.suspicion) {
            self.open.remove(&refuted.onset.revision);
        }
    }

    /// The deletion of a key has begun.
    pub(super) fn begin(&mut self, record: ObjectKey<'_>, onset: Onset, now_ms: u64) {
        if let Some(release) = release_of(record) {
            self.releases.entry(release).or_default().uninstalling =
                Some((onset, now_ms + COMMAND_MS));
        }
    }

    /// The newest record of a release is encrypted, and was updated. Each hook causes more updates.
    pub(super) fn suspect(
        &mut self,
        record: ObjectKey<'_>,
        version: i64,
        update: &Onset,
        now_ms: u64,
    ) {
        let Some(release) = release_of(record).filter(|_| version >= MARK_VERSION_MIN) else {
            return;
        };
        let release = self.releases.entry(release).or_default();
        let is_open = |it: &SuspectedMark| self.open.get(&it.onset.revision) > Some(&now_ms);
        let onset = match release.suspicion.take().filter(is_open) {
            Some(it) if it.has_edit || release.installing_until_ms > now_ms => {
                Onset { suggestion: Suggestion::Encrypted, ..it.onset }
            }
            Some(it) => it.onset,
            None => update.clone(),
        };
        self.open.insert(onset.revision, now_ms + COMMAND_MS);
        release.suspicion =
            Some(SuspectedMark { onset, last_update: update.revision, has_edit: false });
    }

    /// An object of a namespace was created or edited.
    pub(super) fn see_edit(&mut self, namespace: &str) {
        let releases = self.releases.range_mut((namespace.to_owned(), String::new())..);
        for (_, release) in releases.take_while(|(own, _)| own.0 == namespace) {
            release.suspicion.iter_mut().for_each(|it| it.has_edit = true);
        }
    }

    /// A key is no longer being deleted, or is gone. `is_purged` says that it is gone, and not
    /// because of another deletion.
    pub(super) fn end(&mut self, record: ObjectKey<'_>, key: &[u8], is_purged: bool) {
        let Some(release) = release_of(record).and_then(|it| self.releases.get_mut(&it)) else {
            return;
        };
        release.uninstalling.take_if(|(onset, _)| onset.root == key);
        if let Some(SuspectedMark { onset, .. }) =
            release.suspicion.take_if(|it| it.onset.root == key)
        {
            self.open.remove(&onset.revision);
            self.confirmed.extend(is_purged.then_some((onset.revision, onset)));
        }
    }

    /// With an empty name, it is all releases of the namespace.
    fn named(&self, namespace: &str, name: &str) -> impl Iterator<Item = &ReleaseState> {
        let releases = self.releases.range((namespace.to_owned(), name.to_owned())..);
        releases
            .take_while(move |(own, _)| own.0 == namespace && (name.is_empty() || own.1 == name))
            .map(|(_, it)| it)
    }

    /// The known uninstallations of such releases.
    pub(super) fn onsets(
        &self,
        namespace: &str,
        name: &str,
        now_ms: u64,
    ) -> impl Iterator<Item = &Onset> {
        let current = self.named(namespace, name).filter_map(|it| it.uninstalling.as_ref());
        current.filter(move |(_, until_ms)| *until_ms > now_ms).map(|(onset, _)| onset)
    }

    /// The last suspicion about such releases, if a key has not changed since.
    pub(super) fn suspicion(
        &self,
        namespace: &str,
        name: &str,
        changed: i64,
        now_ms: u64,
    ) -> Option<i64> {
        let all = self.named(namespace, name).filter_map(|it| it.suspicion.as_ref());
        let all =
            all.filter(|it| changed <= it.last_update && self.is_open(it.onset.revision, now_ms));
        all.max_by_key(|it| it.last_update).map(|it| it.onset.revision)
    }

    pub(super) fn is_open(&self, suspicion: i64, now_ms: u64) -> bool {
        self.open.get(&suspicion) > Some(&now_ms)
    }

    /// The uninstallation that a suspicion has turned out to be.
    pub(super) fn confirmed(&self, suspicion: i64) -> Option<&Onset> {
        self.confirmed.get(&suspicion)
    }
}
