//! The releases that Helm is uninstalling. Before it deletes anything, it marks its record of the
//! release. In the end it deletes the record, or updates it again to keep the history.
//!
//! If the record is encrypted, the mark is an update like any other. So it is only a suspicion
//! until that end, and the journal holds back the lines that depend on it. If another update could
//! be the mark as well, there is no suggestion.

use std::collections::BTreeMap;

use super::causes::Onset;
use super::lines::Suggestion;
use crate::backup::undo::registry::ObjectKey;

/// The longest time that one command of Helm is taken to need.
const COMMAND_MS: u64 = 3_600_000;
/// Without a hook, Helm deletes the first object within this time after its mark.
const AT_ONCE_MS: u64 = 1_500;
/// The first version of a record that can be the mark: Helm creates the record, and updates it at
/// least once until the release is deployed.
const MARK_VERSION_MIN: i64 = 3;

/// A series of updates of an encrypted record. The revision of the first stands for it.
struct SuspectedMark {
    onset: Onset,
    last_update: i64,
    /// It is open until then.
    until_ms: u64,
    /// The first update may be the last one of an installation or upgrade with a hook.
    may_be_installation: bool,
    /// The time of the first update, once that is known.
    time_ms: Option<u64>,
    /// Another object of the namespace was created or edited since.
    has_edit: bool,
    /// An object of the release was deleted since.
    has_deletion: bool,
    is_confirmed: bool,
}

#[derive(Default)]
struct ReleaseState {
    /// Until then, updates of its record may be those of the installation or upgrade.
    installing_until_ms: u64,
    /// The beginning of its uninstallation, and the time until which that counts.
    uninstalling: Option<(Onset, u64)>,
    suspicion: Option<i64>,
}

#[derive(Default)]
pub(super) struct Uninstallations {
    /// By namespace and name.
    releases: BTreeMap<(String, String), ReleaseState>,
    suspicions: BTreeMap<i64, SuspectedMark>,
    /// The suspicions that may be an installation, until the time of their first deletion is known.
    untimed: Vec<i64>,
}

/// `None`: the key is no record of a release.
fn release_of(record: ObjectKey<'_>) -> Option<(String, String)> {
    record.release_record().map(|(name, _)| (record.namespace.to_owned(), name.to_owned()))
}

impl Uninstallations {
    fn open(&mut self, suspicion: Option<i64>, now_ms: u64) -> Option<&mut SuspectedMark> {
        self.suspicions.get_mut(&suspicion?).filter(|it| it.until_ms > now_ms)
    }

    /// A key was created.
    pub(super) fn install(&mut self, record: ObjectKey<'_>, now_ms: u64) {
        let Some(release) = release_of(record) else { return };
        let new = ReleaseState { installing_until_ms: now_ms + COMMAND_MS, ..Default::default() };
        let suspicion = self.releases.insert(release, new).and_then(|old| old.suspicion);
        if let Some(ended) = self.open(suspicion, now_ms) {
            ended.until_ms = 0;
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
        let Some(name) = release_of(record).filter(|_| version >= MARK_VERSION_MIN) else { return };
        let (last_update, until_ms) = (update.revision, now_ms + COMMAND_MS);
        if let Some(mark) = self.open(self.releases.get(&name).and_then(|it| it.suspicion), now_ms)
        {
            if mark.has_edit || mark.may_be_installation {
                mark.onset.suggestion = Suggestion::Encrypted;
            }
            mark.is_confirmed |= mark.has_deletion;
            (mark.last_update, mark.until_ms) = (last_update, until_ms);
            return;
        }
        let release = self.releases.entry(name).or_default();
        release.suspicion = Some(last_update);
        let may_be_installation = release.installing_until_ms > now_ms;
        self.untimed.extend(may_be_installation.then_some(last_update));
        let mark = SuspectedMark {
            onset: update.clone(),
            last_update,
            until_ms,
            may_be_installation,
            time_ms: None,
            has_edit: false,
            has_deletion: false,
            is_confirmed: false,
        };
        self.suspicions.insert(last_update, mark);
    }

    /// An object of a namespace was created or edited.
    pub(super) fn see_edit(&mut self, namespace: &str, now_ms: u64) {
        for suspicion in Vec::from_iter(self.named(namespace, "").filter_map(|it| it.suspicion)) {
            if let Some(mark) = self.open(Some(suspicion), now_ms) {
                mark.has_edit = true;
            }
        }
    }

    /// An object is being deleted under a suspicion.
    pub(super) fn see_deletion(&mut self, suspicion: Option<i64>, now_ms: u64) {
        if let Some(mark) = self.open(suspicion, now_ms) {
            mark.has_deletion = true;
        }
    }

    /// The changes so far had happened by this time.
    pub(super) fn pass(&mut self, now_ms: u64) {
        self.untimed.retain(|suspicion| {
            let mark = self.suspicions.get_mut(suspicion).expect("none is removed");
            let is_late = now_ms > *mark.time_ms.get_or_insert(now_ms) + AT_ONCE_MS;
            if is_late {
                mark.onset.suggestion = Suggestion::Encrypted;
            }
            !is_late && !mark.has_deletion
        });
    }

    /// A key is no longer being deleted, or is gone. `is_purged` says that it is gone, and not
    /// because of another deletion.
    pub(super) fn end(&mut self, record: ObjectKey<'_>, key: &[u8], is_purged: bool, now_ms: u64) {
        let Some(release) = release_of(record).and_then(|it| self.releases.get_mut(&it)) else {
            return;
        };
        release.uninstalling.take_if(|(onset, _)| onset.root == key);
        let suspicion = release.suspicion;
        if let Some(mark) = self.open(suspicion, now_ms).filter(|it| it.onset.root == key) {
            (mark.until_ms, mark.is_confirmed) = (0, mark.is_confirmed || is_purged);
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

    /// The last open suspicion about such releases, if a key has not changed since.
    pub(super) fn suspicion(
        &self,
        namespace: &str,
        name: &str,
        changed: i64,
        now_ms: u64,
    ) -> Option<i64> {
        let all = self.named(namespace, name).filter_map(|it| self.suspicions.get(&it.suspicion?));
        let all = all.filter(|it| changed <= it.last_update && it.until_ms > now_ms);
        all.max_by_key(|it| it.last_update).map(|it| it.onset.revision)
    }

    pub(super) fn is_open(&self, suspicion: i64, now_ms: u64) -> bool {
        self.suspicions.get(&suspicion).is_some_and(|it| it.until_ms > now_ms)
    }

    /// The uninstallation that a suspicion has turned out to be.
    pub(super) fn confirmed(&self, suspicion: i64) -> Option<&Onset> {
        self.suspicions.get(&suspicion).filter(|it| it.is_confirmed).map(|it| &it.onset)
    }
}
