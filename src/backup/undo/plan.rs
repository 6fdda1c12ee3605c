//! Decides which keys go back, and what the operator has to know about them.

use std::collections::BTreeMap;

use super::kube_object::KubeObject;
use super::order::{PlannedWrite, in_safe_order};
use super::{DEFINITIONS, KeyChoice, SelectedState};

const SERVICES: &str = "services/specs";
/// The kinds of owners that are looked up, with their resources.
const OWNER_KINDS: [(&str, &str); 7] = [
    ("CronJob", "cronjobs"),
    ("DaemonSet", "daemonsets"),
    ("Deployment", "deployments"),
    ("Job", "jobs"),
    ("ReplicaSet", "replicasets"),
    ("Service", SERVICES),
    ("StatefulSet", "statefulsets"),
];
/// The groups that the API server names in its keys although they are built in.
const BUILT_IN_GROUPS: [&[u8]; 2] = [b"apiextensions.k8s.io", b"apiregistration.k8s.io"];

/// A key of the running cluster.
#[derive(Clone, Debug)]
pub struct LiveKey {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub version: i64,
}

/// Reads the running cluster.
pub trait LiveCluster {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, String>;

    /// Visits all keys with a prefix.
    fn scan(&mut self, prefix: &[u8], visit: &mut dyn FnMut(LiveKey)) -> Result<(), String>;
}

/// What an undelete does.
#[derive(Debug, Default)]
pub struct UndeletePlan {
    /// The keys to write, in their order.
    pub writes: Vec<Vec<u8>>,
    /// Their numbers by resource.
    pub resources: BTreeMap<Vec<u8>, usize>,
    /// Those of them whose values are encrypted, or no objects of Kubernetes.
    pub unread: usize,
    /// Keys that were not deleted, or are back already.
    pub present: usize,
    pub leased: usize,
    /// PersistentVolumeClaims that are, or may be, other objects now.
    pub recreated_claims: usize,
    /// Keys that are left alone, each with the reason.
    pub skipped: Vec<(Vec<u8>, String)>,
    /// Why Kubernetes may delete again what is written.
    pub warnings: Vec<String>,
}

/// What the decision about one key needs.
struct UndeleteJudge<'j> {
    state: &'j SelectedState,
    cluster: &'j mut dyn LiveCluster,
    /// Whether each namespace or definition exists now, or is about to.
    parents: BTreeMap<Vec<u8>, bool>,
    /// The key of the Service that has each address; `None` until it is needed.
    addresses: Option<BTreeMap<String, Vec<u8>>>,
    warnings: Vec<String>,
}

enum KeyVerdict {
    Write(Option<KubeObject>),
    Present,
    /// Another object has the key, or may have.
    Taken(&'static str),
    Skip(String),
}

impl UndeletePlan {
    /// # Errors
    /// The cluster cannot be read, or a namespace is or was terminating.
    pub fn make(
        state: &SelectedState,
        cluster: &mut dyn LiveCluster,
    ) -> Result<UndeletePlan, String> {
        let (selection, mut plan) = (&state.selection, UndeletePlan::default());
        let mut keys: Vec<_> = state.keys.iter().filter(|(key, _)| selection.has(key)).collect();
        if keys.is_empty() {
            let what = if matches!(selection.choice, KeyChoice::Namespace(_)) {
                "namespace"
            } else {
                "key"
            };
            return Err(format!(
                "the archive has no such {what} at that moment: `backup log` shows its changes"
            ));
        }
        keys.sort_by_key(|(key, it)| {
            (!selection.is_namespace(key), !selection.is_definition(key), it.create_revision)
        });
        let (parents, warnings) = (BTreeMap::new(), Vec::new());
        let mut judge = UndeleteJudge { state, cluster, parents, addresses: None, warnings };
        let mut writes = Vec::new();
        for (key, archived) in keys {
            if archived.has_lease {
                plan.leased += 1;
                continue;
            }
            match judge.judge(key)? {
                KeyVerdict::Present => plan.present += 1,
                KeyVerdict::Taken(why) => {
                    plan.recreated_claims += usize::from(selection.is_claim(key));
                    plan.skipped.push((key.clone(), why.to_owned()));
                }
                KeyVerdict::Skip(why) => plan.skipped.push((key.clone(), why)),
                KeyVerdict::Write(object) => {
                    if selection.is_namespace(key) || selection.is_definition(key) {
                        judge.parents.insert(key.clone(), true);
                    }
                    *plan.resources.entry(selection.resource_of(key).to_vec()).or_default() += 1;
                    plan.unread += usize::from(object.is_none());
                    writes.push(PlannedWrite { key: key.clone(), object });
                }
            }
        }
        judge.warn_of_orphans(&writes)?;
        (plan.writes, plan.warnings) = (in_safe_order(selection, writes), judge.warnings);
        Ok(plan)
    }
}

impl UndeleteJudge<'_> {
    fn judge(&mut self, key: &[u8]) -> Result<KeyVerdict, String> {
        let (selection, value) =
            (&self.state.selection, self.state.value(key)?.unwrap_or_default());
        let resource = selection.resource_of(key);
        let object = KubeObject::read(&value, resource == SERVICES.as_bytes());
        let (live, is_namespace) = (self.cluster.get(key)?, selection.is_namespace(key));
        let namespace = selection.namespace_of(key).map(|name| selection.key("namespaces", name));
        // A prefix may span namespaces whose deletion the operator does not want to undo.
        let is_asked =
            live.is_none() && !is_namespace || matches!(selection.choice, KeyChoice::Namespace(_));
        let has_namespace = match &namespace {
            Some(namespace) if is_asked => self.has_namespace(namespace)?,
            _ => true,
        };
        if let Some(live) = live {
            let archived = self.state.keys[key];
            let is_same = live.value == value || live.create_revision == archived.create_revision;
            let why = match KubeObject::read(&live.value, false).zip(object) {
                Some((now, then)) if now.uid == then.uid => return Ok(KeyVerdict::Present),
                None if is_same => return Ok(KeyVerdict::Present),
                // An earlier run may have written it, and a controller may have updated it since.
                None if live.version > 1 => "it exists, and may be the old object or a new one",
                _ => "it was created again since",
            };
            return Ok(KeyVerdict::Taken(why));
        }
        let skip = |why: &str| Ok(KeyVerdict::Skip(why.to_owned()));
        if object.as_ref().is_some_and(|it| it.is_being_deleted) {
            return skip(
                "it was being deleted at that moment: `backup log KEY` shows when that began",
            );
        } else if !has_namespace && !is_namespace {
            return skip("its namespace is gone: undelete that with --namespace");
        } else if !self.has_definition(resource)? {
            return skip("its CustomResourceDefinition is gone: undelete that first");
        }
        for address in object.iter().flat_map(|it| &it.addresses) {
            if let Some(holder) = self.addresses()?.get(address) {
                return skip(&format!("{} has its {address} now", holder.escape_ascii()));
            }
        }
        Ok(KeyVerdict::Write(object))
    }

    /// Fails if the namespace controller would delete what comes back.
    fn has_namespace(&mut self, key: &[u8]) -> Result<bool, String> {
        if let Some(exists) = self.parents.get(key) {
            return Ok(*exists);
        }
        let is_terminating =
            |value: &[u8]| KubeObject::read(value, false).is_some_and(|it| it.is_being_deleted);
        let name = self.state.selection.namespace_of(key).unwrap_or_default().escape_ascii();
        if self.state.value(key)?.is_some_and(|value| is_terminating(&value)) {
            return Err(format!(
                "the namespace {name} was terminating at that moment: name an earlier one; `backup \
                 log --namespace {name} --deletions` shows when its deletion began"
            ));
        }
        let live = self.cluster.get(key)?;
        if live.as_ref().is_some_and(|live| is_terminating(&live.value)) {
            return Err(format!(
                "the namespace {name} is still terminating, so Kubernetes would delete its objects \
                 again: wait until it is gone; `kubectl describe namespace {name}` shows what \
                 holds it"
            ));
        }
        // The deletion begins with an update, and of an encrypted namespace we see no more.
        let is_opaque = |value: &[u8]| KubeObject::read(value, false).is_none();
        let was_updated = self.state.keys.get(key).is_some_and(|it| it.version > 1);
        if live.as_ref().is_some_and(|live| is_opaque(&live.value) && live.version > 1) {
            self.warnings.push(format!(
                "the namespace {name} is encrypted, and may be terminating. Kubernetes would then \
                 delete its objects again: check it with `kubectl get namespace {name}`"
            ));
        } else if was_updated && self.state.value(key)?.is_some_and(|value| is_opaque(&value)) {
            self.warnings.push(format!(
                "the namespace {name} is encrypted, and may have been terminating at that moment. \
                 Kubernetes would then delete it again: `backup log --namespace {name} \
                 --deletions` shows the revision before each of its updates"
            ));
        }
        Ok(*self.parents.entry(key.to_vec()).or_insert(live.is_some()))
    }

    /// Names the objects whose owners neither exist nor come back.
    fn warn_of_orphans(&mut self, writes: &[PlannedWrite]) -> Result<(), String> {
        let objects = || writes.iter().filter_map(|it| Some((&it.key, it.object.as_ref()?)));
        let mut exists: BTreeMap<&str, bool> =
            objects().map(|(_, it)| (&it.uid[..], true)).collect();
        let (selection, mut orphans) = (&self.state.selection, Vec::new());
        for (key, object) in objects().filter(|(_, it)| !it.owners.is_empty()) {
            for owner in &object.owners {
                let known = OWNER_KINDS.iter().find(|(kind, _)| *kind == owner.kind);
                let Some((_, resource)) = known.filter(|_| !exists.contains_key(&owner.uid[..]))
                else {
                    continue;
                };
                let namespace = selection.namespace_of(key).unwrap_or_default();
                let name = [namespace, b"/", owner.name.as_bytes()].concat();
                let live = self.cluster.get(&selection.key(resource, &name))?;
                let is_owner = |live: LiveKey| {
                    KubeObject::read(&live.value, false).is_none_or(|it| it.uid == owner.uid)
                };
                exists.insert(&owner.uid, live.is_some_and(is_owner));
            }
            if object.owners.iter().all(|owner| exists.get(&owner.uid[..]) == Some(&false)) {
                orphans.push(key);
            }
        }
        self.warnings.extend(orphans.first().map(|first| {
            format!(
                "the garbage collector will delete objects whose owners are gone or were created \
                 again: {} in all, such as {}. To keep them, undelete their owners too",
                orphans.len(),
                first.escape_ascii()
            )
        }));
        Ok(())
    }

    /// True for a resource that is built in.
    fn has_definition(&mut self, resource: &[u8]) -> Result<bool, String> {
        let Some(slash) = resource.iter().position(|byte| *byte == b'/') else { return Ok(true) };
        let (group, plural) = (&resource[..slash], &resource[slash + 1..]);
        if !group.contains(&b'.') || BUILT_IN_GROUPS.contains(&group) {
            return Ok(true);
        }
        let key = self.state.selection.key(DEFINITIONS, &[plural, b".", group].concat());
        if let Some(exists) = self.parents.get(&key) {
            return Ok(*exists);
        }
        let stays = |live: LiveKey| {
            KubeObject::read(&live.value, false).is_none_or(|it| !it.is_being_deleted)
        };
        let exists = self.cluster.get(&key)?.is_some_and(stays);
        Ok(*self.parents.entry(key).or_insert(exists))
    }

    fn addresses(&mut self) -> Result<&BTreeMap<String, Vec<u8>>, String> {
        let mut taken = BTreeMap::new();
        if self.addresses.is_none() {
            self.cluster.scan(&self.state.selection.key(SERVICES, b""), &mut |live| {
                let own = KubeObject::read(&live.value, true).unwrap_or_default().addresses;
                taken.extend(own.into_iter().map(|address| (address, live.key.clone())));
            })?;
        }
        Ok(self.addresses.get_or_insert(taken))
    }
}
