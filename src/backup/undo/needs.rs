//! Leaves out the objects that lack their namespace, their definition, their owners or another
//! prerequisite. What one lacks may be another that was left out.

use std::collections::BTreeMap;

use super::UndeleteError;
use super::kube_object::{KubeObject, OwnerReference, UidHash};
use super::live::ClusterView;
use super::order::PlannedWrite;
use super::plan::{KeyVerdict, UndeleteJudge};
use super::registry::ObjectKey;

/// Whether an object is there after the undelete, from the worst to the best.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectPresence {
    Gone,
    /// Another store may have it.
    Unknown,
    Live {
        /// It has existed ever since the moment.
        is_untouched: bool,
    },
    Written(Vec<u8>),
}

/// Whether an object may have a UID. An empty one stands for any.
fn fits(own: Option<UidHash>, uid: &str) -> bool {
    uid.is_empty() || own.is_none_or(|own| own == UidHash::of(uid))
}

impl ClusterView<'_> {
    /// Whether an object is there now.
    pub(super) fn presence(
        &mut self,
        key: &[u8],
        uid: &str,
    ) -> Result<ObjectPresence, UndeleteError> {
        Ok(match self.summary(key)? {
            Some(live) if fits(live.uid, uid) && !live.is_being_deleted => {
                ObjectPresence::Live { is_untouched: live.create_revision <= self.state.revision }
            }
            None if !self.has_resource(self.state.selection.registry.parse(key).resource)? => {
                ObjectPresence::Unknown
            }
            _ => ObjectPresence::Gone,
        })
    }
}

impl<'j> UndeleteJudge<'j> {
    /// Returns the writes that are left.
    pub(super) fn check_needs(&mut self) -> Result<Vec<PlannedWrite>, UndeleteError> {
        let state = self.view.state;
        let by_uid = state.keys.iter().filter_map(|(key, it)| Some((it.uid?, &key[..]))).collect();
        loop {
            let (keys, mut writes) = (self.keys_with(&KeyVerdict::Write), Vec::new());
            for key in &keys {
                let mut write = PlannedWrite::new(key, &state.keys[*key]);
                let verdict = match self.missing_parent(key, &mut write)? {
                    Some(why) => Some(KeyVerdict::Impossible(why)),
                    None => self.missing_object(key, &by_uid, &mut write)?,
                };
                match verdict {
                    Some(verdict) => drop(self.verdicts.insert(key, verdict)),
                    None => writes.push(write),
                }
            }
            if writes.len() == keys.len() {
                return Ok(writes);
            }
        }
    }

    pub(super) fn presence(
        &mut self,
        key: &[u8],
        uid: &str,
    ) -> Result<ObjectPresence, UndeleteError> {
        let is_written = self.verdicts.get(key) == Some(&KeyVerdict::Write);
        match is_written && fits(self.view.state.keys[key].uid, uid) {
            true => Ok(ObjectPresence::Written(key.to_vec())),
            false => self.view.presence(key, uid),
        }
    }

    /// Why Kubernetes would delete what comes back into a namespace.
    pub(super) fn termination(&mut self, name: &str) -> Result<Option<String>, UndeleteError> {
        let (state, it) = (self.view.state, ObjectKey::of_namespace(name));
        let (key, name) = (state.selection.registry.key(it), name.escape_debug());
        if self.view.summary(&key)?.is_some_and(|live| live.is_being_deleted) {
            return Ok(Some(format!(
                "the namespace {name} is still terminating, so Kubernetes would delete its objects \
                 again. Keep its volumes now, as \"First, keep the volumes\" in docs/undelete.md \
                 shows. Then wait until it is gone"
            )));
        }
        let value = state.value(&key)?;
        Ok(KubeObject::read(it, &value).filter(KubeObject::is_being_deleted).map(|_| {
            format!(
                "the namespace {name} was terminating at that moment: name an earlier one; `backup \
                 log --namespace {name} --deletions` shows when its deletion began"
            )
        }))
    }

    /// Says so if an object lacks its namespace or its definition.
    fn missing_parent(
        &mut self,
        key: &[u8],
        write: &mut PlannedWrite,
    ) -> Result<Option<String>, UndeleteError> {
        let registry = &self.view.state.selection.registry;
        let it = registry.parse(key);
        if !it.namespace.is_empty() {
            let namespace = registry.key(ObjectKey::of_namespace(it.namespace));
            if let Some(why) = self.termination(it.namespace)? {
                return Ok(Some(why));
            } else if self.presence(&namespace, "")? == ObjectPresence::Gone {
                let advice = format!("--namespace {}", it.namespace.escape_debug());
                return Ok(Some(self.without("namespace", &namespace, &advice)));
            }
        }
        let Some(definition) = registry.definition_of(it.resource) else { return Ok(None) };
        match self.presence(&definition, "")? {
            ObjectPresence::Gone => {
                let advice = format!("crd/{}", registry.parse(&definition).name.escape_debug());
                return Ok(Some(self.without("definition", &definition, &advice)));
            }
            ObjectPresence::Written(key) => write.follows.push(key),
            ObjectPresence::Unknown | ObjectPresence::Live { .. } => {}
        }
        Ok(None)
    }

    /// The reason for an object whose parent is gone. `words` would select that.
    fn without(&self, parent: &str, key: &[u8], words: &str) -> String {
        match self.verdicts.contains_key(key) {
            true => format!("its {parent} is left alone"),
            false => format!("its {parent} is gone: undelete that with {words}"),
        }
    }

    /// The verdict for an object that lacks its owners or a prerequisite.
    fn missing_object(
        &mut self,
        key: &'j [u8],
        by_uid: &BTreeMap<UidHash, &'j [u8]>,
        write: &mut PlannedWrite,
    ) -> Result<Option<KeyVerdict>, UndeleteError> {
        let state = self.view.state;
        let (registry, value) = (&state.selection.registry, state.value(key)?);
        let object = KubeObject::read(registry.parse(key), &value);
        let Some(object) = object.filter(|it| it.key.is_kubernetes()) else { return Ok(None) };
        let (mut presences, mut hazard) = (Vec::new(), None);
        for owner in object.owners() {
            presences.push(self.owner_presence(object.key, owner, by_uid)?);
        }
        let is_orphan =
            !presences.is_empty() && presences.iter().all(|it| *it == ObjectPresence::Gone);
        // A controller that has been there all the time, or since an earlier run, has deleted it.
        let was_pruned = presences.contains(&ObjectPresence::Live { is_untouched: true })
            || state.keys[key].fate.came_back;
        let is_of_pod = object.owners().any(|owner| owner.kind == "Pod") && !object.key.is_data();
        if object.is_history() && (was_pruned || is_orphan) || is_of_pod && is_orphan {
            if let Some(verdict) = self.leave_to_controller(key) {
                return Ok(Some(verdict));
            }
        } else if let Some(owner) = object.owners().next().filter(|_| is_orphan) {
            let owner = format!("{}/{}", owner.kind.to_lowercase(), owner.name);
            hazard = Some(format!(
                "its owner {} is gone or was created again, so the garbage collector would delete \
                 it",
                owner.escape_debug()
            ));
        }
        // A custom resource needs the webhook of its definition.
        let definition = self.view.definition(object.key.resource)?;
        let objects = definition.as_deref().into_iter().chain([&object]);
        for needed in objects.flat_map(KubeObject::prerequisites) {
            presences.push(self.presence(&registry.key(needed.key), needed.uid)?);
            if presences.last() == Some(&ObjectPresence::Gone) {
                hazard = Some(needed.absence(registry));
            }
        }
        write.needs.extend(presences.into_iter().filter_map(|presence| match presence {
            ObjectPresence::Written(key) => Some(key),
            _ => None,
        }));
        Ok(hazard.and_then(|why| self.unless_forced(key, why)))
    }

    fn owner_presence(
        &mut self,
        dependent: ObjectKey<'_>,
        owner: OwnerReference<'_>,
        by_uid: &BTreeMap<UidHash, &'j [u8]>,
    ) -> Result<ObjectPresence, UndeleteError> {
        if let Some(key) = by_uid.get(&UidHash::of(owner.uid)) {
            return self.presence(key, owner.uid);
        }
        let registry = &self.view.state.selection.registry;
        let resource = &registry.resource_of(owner.api_version, owner.kind);
        // A reference does not say whether its kind has namespaces.
        let [near, far] = [dependent.namespace, ""]
            .map(|namespace| registry.key(ObjectKey { resource, namespace, name: owner.name }));
        Ok(self.presence(&near, owner.uid)?.max(self.presence(&far, owner.uid)?))
    }
}
