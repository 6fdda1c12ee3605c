//! The releases that Helm is uninstalling. Before it deletes anything, it marks its record of the
//! release. If that is encrypted, the mark is an update like those of an installation.

use std::collections::BTreeMap;

use super::causes::Onset;
use super::lines::Suggestion;
use crate::backup::undo::registry::ObjectKey;

/// The longest time that one command of Helm is taken to need.
const COMMAND_MS: u64 = 3_600_000;
/// The first version of a record that can be the mark: Helm creates the record, and updates it at
/// least once until the release is deployed.
const MARK_VERSION_MIN: i64 = 3;

#[derive(Default)]
struct ReleaseState {
    /// Until then, updates of its record may be those of the installation or upgrade.
    installing_until_ms: u64,
    /// The beginning of its uninstallation, and the time until which that counts.
    uninstalling: Option<(Onset, u64)>,
    /// That is a single encrypted update, which may as well have been something else.
    is_tentative: bool,
}

/// By namespace and name.
#[derive(Default)]
pub(super) struct Uninstallations(BTreeMap<(String, String), ReleaseState>);

impl Uninstallations {
    /// `None`: the key is no record of a release.
    fn of(&mut self, record: ObjectKey<'_>) -> Option<&mut ReleaseState> {
        let (name, _) = record.release_record()?;
        Some(self.0.entry((record.namespace.to_owned(), name.to_owned())).or_default())
    }

    /// A key was created.
    pub(super) fn install(&mut self, record: ObjectKey<'_>, now_ms: u64) {
        if let Some(release) = self.of(record) {
            *release =
                ReleaseState { installing_until_ms: now_ms + COMMAND_MS, ..Default::default() };
        }
    }

    /// The deletion of a key has begun.
    pub(super) fn begin(&mut self, record: ObjectKey<'_>, onset: Onset, now_ms: u64) {
        if let Some(release) = self.of(record) {
            (release.uninstalling, release.is_tentative) =
                (Some((onset, now_ms + COMMAND_MS)), false);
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
        let Some(release) = self.of(record).filter(|_| version >= MARK_VERSION_MIN) else { return };
        let is_installing = release.installing_until_ms > now_ms;
        let earlier = release.uninstalling.take().filter(|(_, until_ms)| *until_ms > now_ms);
        release.is_tentative = earlier.is_none();
        let onset = match earlier {
            Some(_) if is_installing => {
                Onset { suggestion: Suggestion::Encrypted, ..update.clone() }
            }
            Some((first, _)) => first,
            None => update.clone(),
        };
        release.uninstalling = Some((onset, now_ms + COMMAND_MS));
    }

    /// An object of a namespace was created or edited. An uninstallation does that only in a hook,
    /// and before a hook Helm updates the record a second time.
    pub(super) fn see_edit(&mut self, namespace: &str) {
        let releases = self.0.range_mut((namespace.to_owned(), String::new())..);
        for (_, release) in releases.take_while(|(own, _)| own.0 == namespace) {
            release.uninstalling.take_if(|_| release.is_tentative);
        }
    }

    /// A key is gone, or is no longer being deleted.
    pub(super) fn end(&mut self, record: ObjectKey<'_>, key: &[u8]) {
        if let Some(release) = self.of(record) {
            release.uninstalling.take_if(|(onset, _)| onset.root == key);
        }
    }

    /// The uninstallation of a release. With an empty name, all of a namespace.
    pub(super) fn onsets(
        &self,
        namespace: &str,
        name: &str,
        now_ms: u64,
    ) -> impl Iterator<Item = &Onset> {
        let releases = self.0.range((namespace.to_owned(), name.to_owned())..);
        let releases = releases
            .take_while(move |(own, _)| own.0 == namespace && (name.is_empty() || own.1 == name));
        let current = releases.filter_map(|(_, release)| release.uninstalling.as_ref());
        current.filter(move |(_, until_ms)| *until_ms > now_ms).map(|(onset, _)| onset)
    }
}
