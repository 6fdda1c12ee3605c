//! The harm that an old object would do in today's cluster.

use super::UndeleteError;
use super::kube_object::{KubeObject, UidHash};
use super::live::ClusterView;
use super::registry::{ENDPOINTS, ObjectKey, VOLUMES, printable};
use super::state::ArchivedKey;

/// Why an object would do again what is done. `object` is `None` if it is encrypted.
pub(super) fn repeated_work(
    key: ObjectKey<'_>,
    archived: &ArchivedKey,
    object: Option<&KubeObject<'_>>,
) -> Option<&'static str> {
    let (fate, was_finished) = (archived.fate, archived.progress.is_finished);
    let is_job = archived.is_encrypted && ["cronjobs", "jobs"].contains(&key.resource);
    if key.resource == VOLUMES {
        (was_finished || fate.has_finished).then_some("Kubernetes has reclaimed its disk")
    } else if was_finished {
        let expires = object.is_some_and(KubeObject::expires);
        expires.then_some("it had finished, and Kubernetes would delete it again")
    } else if fate.has_finished {
        Some("it has finished since, and would run again")
    } else if fate.has_advanced {
        Some("it has run since, and would repeat that: use the revision that `backup log` suggests")
    } else if is_job && fate.was_updated {
        Some("it is encrypted and has changed since, so it may repeat finished work")
    } else if fate.deleted.is_none() && (is_job || object.is_some_and(KubeObject::runs_once)) {
        Some("the archive does not have its deletion, so it may repeat finished work")
    } else {
        None
    }
}

/// Why an encrypted object is too dangerous to be written unread.
pub(super) fn hidden_hazard(key: ObjectKey<'_>) -> Option<&'static str> {
    match key.resource {
        "endpointslices" | "pods" | ENDPOINTS => {
            Some("it is encrypted, and may have an address that another pod has now")
        }
        VOLUMES => Some("it is encrypted, and Kubernetes may delete its disk if its claim is gone"),
        _ => None,
    }
}

impl ClusterView<'_> {
    /// What an object holds, and the cluster has given to another one since.
    pub(super) fn conflict(
        &mut self,
        object: &KubeObject<'_>,
    ) -> Result<Option<String>, UndeleteError> {
        let registry = &self.state.selection.registry;
        let taken = |holder: &[u8], holding: &str| {
            Some(format!("{} has its {} now", registry.name(holder), printable(holding.as_bytes())))
        };
        for holding in object.holdings() {
            if let Some(holder) = self.holder(object.key.resource, &holding)? {
                return Ok(taken(&holder, &holding));
            }
        }
        for (address, name) in object.targets().into_iter().filter(|(_, name)| !name.is_empty()) {
            let own = ObjectKey { resource: "pods", name, ..object.key };
            if let Some(holder) =
                self.holder("pods", &address)?.filter(|it| registry.parse(it) != own)
            {
                return Ok(taken(&holder, &address));
            }
        }
        let Some(key) = object.volume() else { return Ok(None) };
        let live = self.cluster.get(&registry.key(key))?;
        let volume = live.as_ref().and_then(|live| KubeObject::read(key, &live.value));
        let is_other = |(claim, uid): &(ObjectKey<'_>, &str)| {
            *claim != object.key || !uid.is_empty() && UidHash::of(uid) != object.uid()
        };
        let other = volume.as_ref().and_then(KubeObject::claim).filter(is_other);
        Ok(other
            .and_then(|(claim, _)| taken(&registry.key(claim), &format!("volume {}", key.name))))
    }
}
