//! What Kubernetes will do when the objects are back, and what the command cannot check.

use std::collections::{BTreeMap, BTreeSet};

use super::UndeleteError;
use super::kube_object::KubeObject;
use super::needs::ObjectPresence;
use super::plan::{KeyVerdict, UndeleteJudge};
use super::registry::{CLAIMS, DEFINITIONS, NAMESPACES, NODES, ObjectKey, SERVICES, printable};
use super::selection::KeySelection;
use super::state::{ArchivedKey, CONTROLLERS_LEASE, holder_of};

/// The controllers get this time to delete an object again: usually, if the garbage collector may
/// take an owner for absent, and if it also has to discover a resource, which it tries every 30 s.
pub(super) const WAIT_MS: [u64; 3] = [2_000, 15_000, 60_000];
/// Keys that a sentence names.
const NAMED_MAX: usize = 10;
const WORKLOADS: [&str; 5] =
    ["controllers", "daemonsets", "deployments", "replicasets", "statefulsets"];
pub(super) const RESTART: &str = "See \"Restart the controller manager\" in docs/undelete.md";

#[derive(Debug, Default)]
pub struct Forecast {
    /// What the controllers will do.
    pub effects: Vec<String>,
    pub warnings: Vec<String>,
    /// How long the command waits until it looks at the objects again.
    pub wait_ms: u64,
    /// The same garbage collector is known to run, and may delete objects that nothing replaces.
    pub is_restart_overdue: bool,
}

/// Some keys for a sentence.
pub(super) fn listed(selection: &KeySelection, keys: &[&[u8]]) -> String {
    let names = Vec::from_iter(keys.iter().take(NAMED_MAX).map(|key| selection.label(key)));
    match keys.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{}, and {more} more", names.join(", ")),
    }
}

/// What it means that a new object has the key of an old one.
pub(super) fn loss_by_replacement(key: ObjectKey<'_>) -> Option<&'static str> {
    match key.resource {
        CLAIMS => Some(
            "these claims were created again. They do not have the old volumes, so their pods \
             start without the data. See \"If an object was created again\" in docs/undelete.md",
        ),
        "secrets" | "serviceaccounts" => Some(
            "these objects were created again, and may lack the old passwords or settings. See \
             \"If an object was created again\" in docs/undelete.md",
        ),
        _ => None,
    }
}

/// Whether a key is data that may have an owner which the command cannot see.
fn hides_owner(key: ObjectKey<'_>, archived: &ArchivedKey) -> bool {
    archived.is_encrypted && key.is_data() && !key.is_transient() && key.release_record().is_none()
}

/// Keys by the sentence that is said of them.
#[derive(Default)]
pub(super) struct Remarks<'k>(BTreeMap<String, Vec<&'k [u8]>>);

impl<'k> Remarks<'k> {
    pub(super) fn add(&mut self, text: impl Into<String>, key: &'k [u8]) {
        self.0.entry(text.into()).or_default().push(key);
    }

    pub(super) fn texts(&self, selection: &KeySelection) -> Vec<String> {
        self.0.iter().map(|(text, keys)| format!("{}: {text}", listed(selection, keys))).collect()
    }
}

impl<'j> UndeleteJudge<'j> {
    pub(super) fn forecast(&mut self) -> Result<Forecast, UndeleteError> {
        let (selection, writes) = (&self.view.state.selection, self.keys_with(&KeyVerdict::Write));
        let (mut effects, mut warnings) = (Remarks::default(), Remarks::default());
        for key in &writes {
            self.foresee(key, &mut effects, &mut warnings)?;
        }
        self.warn_of_skipped(&mut warnings);
        let is_object = |key: &&[u8]| {
            self.view.state.keys[*key].uid.is_some() || self.view.state.keys[*key].is_encrypted
        };
        let effect =
            |(text, keys): (String, Vec<_>)| format!("{text} {}", listed(selection, &keys));
        let mut forecast = Forecast {
            effects: effects.0.into_iter().map(effect).collect(),
            warnings: warnings.texts(selection),
            wait_ms: if writes.iter().any(is_object) { WAIT_MS[0] } else { 0 },
            is_restart_overdue: false,
        };
        let homes = writes.iter().map(|key| selection.registry.parse(key).home());
        for name in BTreeSet::from_iter(homes.filter(|name| !name.is_empty())) {
            forecast.warnings.extend(self.namespace_doubt(name)?);
        }
        self.foresee_collector(&mut forecast).map(|()| forecast)
    }

    fn foresee(
        &mut self,
        key: &'j [u8],
        effects: &mut Remarks<'j>,
        warnings: &mut Remarks<'j>,
    ) -> Result<(), UndeleteError> {
        let (state, registry) = (self.view.state, &self.view.state.selection.registry);
        let (it, archived, value) = (registry.parse(key), &state.keys[key], state.value(key)?);
        let object = KubeObject::read(it, &value);
        if let Some(why) = self.overridden.get(key) {
            warnings.add(format!("--force writes it, although {why}"), key);
        } else if let Some(why) = self.doubts.get(key) {
            let harm = "If it cannot, all lists of that resource fail. See \"Remove an unreadable \
                        value\" in docs/undelete.md";
            warnings.add(format!("the API server may be unable to read it: {why}. {harm}"), key);
        }
        if !it.is_kubernetes() && (archived.is_encrypted || object.is_some()) {
            warnings.add("this is not below --etcd-prefix, so nothing was checked", key);
        } else if archived.is_encrypted && [SERVICES, NODES, CLAIMS].contains(&it.resource) {
            warnings.add("this is encrypted. Another object may have its address or volume", key);
        } else if archived.is_encrypted && it.is_custom() && archived.fate.was_updated {
            warnings
                .add("this is encrypted and has changed since. Finished work may run again", key);
        } else if it.resource == NAMESPACES && !state.selection.has_all_of(it.name) {
            let name = it.name.escape_debug();
            warnings.add(
                format!("only the listed objects come back. For all, use -n {name} alone"),
                key,
            );
        }
        let is_balancer = |it: &KubeObject<'_>| it.spec().get(4, "type").text() == "LoadBalancer";
        let effect = match it.resource {
            resource if WORKLOADS.contains(&resource) && archived.owners.is_empty() => {
                Some("New pods start for")
            }
            "jobs" | "pods" if !archived.progress.is_finished => Some("This work starts again:"),
            "cronjobs" => Some("The last missed run is made up for by"),
            SERVICES if object.as_ref().is_some_and(is_balancer) => {
                Some("A new load balancer, maybe with another address, is made for")
            }
            _ if it.is_custom() => Some("Operators act on, and may create new resources for,"),
            _ => None,
        };
        effect.into_iter().for_each(|text| effects.add(text, key));
        if let Some(volume) = object.as_ref().and_then(KubeObject::volume)
            && self.presence(&registry.key(volume), "")? == ObjectPresence::Gone
        {
            let name = registry.name(&registry.key(volume));
            warnings.add(
                format!("its volume {name} is gone or being deleted, so it will be Lost"),
                key,
            );
        }
        Ok(())
    }

    fn warn_of_skipped(&self, warnings: &mut Remarks<'j>) {
        let state = self.view.state;
        let writes = self.keys_with(&KeyVerdict::Write);
        let custom = writes.iter().filter(|key| state.selection.registry.parse(key).is_custom());
        let first_deletion = custom.map(|key| state.keys[*key].fate.deleted).min();
        for (key, archived) in &state.keys {
            let it = state.selection.registry.parse(key);
            let text = match self.verdicts.get(&key[..]) {
                Some(KeyVerdict::Taken) => loss_by_replacement(it),
                Some(KeyVerdict::MaybeTerminating) if it.release_record().is_some() => Some(
                    "this record is encrypted and has changed. If `helm history` says that the \
                     release is uninstalled, set the record back with --overwrite. `backup log` \
                     lists its updates",
                ),
                Some(KeyVerdict::MaybeTerminating) if it.resource == CLAIMS => Some(
                    "this claim is encrypted and has changed. If kubectl says that it is \
                     terminating, see \"First, keep the volumes\" in docs/undelete.md",
                ),
                Some(KeyVerdict::Terminating) if it.release_record().is_some() => Some(
                    "Helm takes this release for uninstalled. Set the record back with --overwrite",
                ),
                Some(KeyVerdict::Terminating) if it.resource == CLAIMS => Some(
                    "this claim is terminating, and goes with the last pod that uses it. See \
                     \"First, keep the volumes\" in docs/undelete.md",
                ),
                Some(KeyVerdict::Terminating) => {
                    Some("this is terminating. Run the command again when it is gone")
                }
                Some(KeyVerdict::Hazard(_)) if it.resource == CLAIMS => {
                    Some("this claim stays away, so a StatefulSet would create an empty one")
                }
                None if hides_owner(it, archived)
                    && first_deletion.is_some_and(|first| archived.fate.deleted > first)
                    && !archived.fate.came_back =>
                {
                    Some(
                        "this was deleted too, and encryption hides its owner. If it belongs to \
                         the objects that come back, name it as well",
                    )
                }
                _ => None,
            };
            text.into_iter().for_each(|text| warnings.add(text, key));
        }
    }

    /// The deletion of a namespace begins with an update. Of an encrypted one we see no more.
    fn namespace_doubt(&mut self, name: &str) -> Result<Option<String>, UndeleteError> {
        let key = self.view.state.selection.registry.key(ObjectKey::of_namespace(name));
        let (name, archived) = (name.escape_debug(), self.view.state.keys.get(&key));
        Ok(if self.presence(&key, "")? == ObjectPresence::Unknown {
            Some(format!(
                "this store has no namespaces. Check that {name} exists, with `kubectl get \
                 namespace {name}`"
            ))
        } else if self.view.summary(&key)?.is_some_and(|it| it.uid.is_none() && it.version > 1) {
            Some(format!(
                "the namespace {name} is encrypted, and may be terminating. Kubernetes would then \
                 delete its objects again: check it with `kubectl get namespace {name}`"
            ))
        } else {
            archived.filter(|it| it.is_encrypted && it.version > 1).map(|_| {
                format!(
                    "the namespace {name} is encrypted, and may have been terminating at that \
                     moment. Kubernetes would then delete it again: `backup log --namespace {name} \
                     --deletions` shows the revision before each of its updates"
                )
            })
        })
    }

    /// The keys that own or may own another, each with whether no controller would replace that.
    fn owners_among(&self, returned: &[&'j [u8]]) -> BTreeMap<&'j [u8], bool> {
        let (state, registry) = (self.view.state, &self.view.state.selection.registry);
        let returned = BTreeSet::from_iter(returned.iter().copied());
        // By namespace: the last deletion of data that hides its owner, and of such that returns.
        let mut hidden: BTreeMap<&str, (Option<i64>, Option<i64>)> = BTreeMap::new();
        for (key, archived) in &state.keys {
            let (it, deleted) = (registry.parse(key), archived.fate.deleted);
            let is_sign = returned.contains(&key[..]);
            for scope in [it.namespace, ""].into_iter().filter(|_| hides_owner(it, archived)) {
                let last = hidden.entry(scope).or_default();
                *last = (last.0.max(deleted), last.1.max(deleted.filter(|_| is_sign)));
            }
        }
        let ownership = |key: &'j [u8]| {
            let (it, archived) = (registry.parse(key), &state.keys[key]);
            let (any, sign) = hidden.get(it.namespace).copied().unwrap_or_default();
            let deleted = archived.fate.deleted;
            let guessed = match it.resource {
                _ if it.is_custom() && any > deleted => Some(sign > deleted),
                "configmaps" if sign > deleted => Some(false),
                _ if !archived.is_encrypted => None,
                resource => (it.is_custom() || WORKLOADS.contains(&resource)).then_some(false),
            };
            let known = archived.uid.and_then(|uid| state.owners.get(&uid)).copied();
            Some((key, known.max(guessed)?))
        };
        returned.into_iter().filter_map(ownership).collect()
    }

    /// The garbage collector remembers the UID of a deleted owner as absent, and does not ask the
    /// API server again. Only a new process forgets it.
    fn foresee_collector(&mut self, forecast: &mut Forecast) -> Result<(), UndeleteError> {
        let (state, registry) = (self.view.state, &self.view.state.selection.registry);
        let returned = [KeyVerdict::Write, KeyVerdict::Back].map(|it| self.keys_with(&it)).concat();
        let owners = self.owners_among(&returned);
        if owners.is_empty() {
            return Ok(());
        }
        let involved = returned
            .iter()
            .filter(|key| owners.contains_key(**key) || !state.keys[**key].owners.is_empty());
        let deleted = involved.map(|key| state.keys[*key].fate.deleted.unwrap_or(i64::MAX)).max();
        let then = state.leaders.iter().rfind(|(revision, _)| Some(*revision) <= deleted);
        let lease = self.view.cluster.get(&registry.key(CONTROLLERS_LEASE))?;
        let lease = lease.as_ref().and_then(|it| KubeObject::read(CONTROLLERS_LEASE, &it.value));
        let first = match then.zip(lease.as_ref().map(holder_of)) {
            Some(((_, then), now)) if *then == now && !now.is_empty() => {
                forecast.is_restart_overdue = owners.values().any(|is_lasting| *is_lasting);
                let node = now.rsplit_once('_').map_or(&now[..], |(node, _)| node);
                format!("restart kube-controller-manager on {} first", printable(node.as_bytes()))
            }
            Some(_) if deleted != Some(i64::MAX) => {
                let text = "kube-controller-manager has restarted since the deletion, so its \
                            garbage collector keeps the dependents";
                forecast.effects.push(text.to_owned());
                return Ok(());
            }
            _ => "restart kube-controller-manager first, unless you have done that since the \
                  deletion"
                .to_owned(),
        };
        forecast.warnings.push(format!(
            "{first}. Until then its garbage collector may take these owners for absent, and \
             delete their dependents now or later: {}. {RESTART}",
            listed(&state.selection, &Vec::from_iter(owners.into_keys()))
        ));
        let has_definition = returned.iter().any(|key| registry.parse(key).resource == DEFINITIONS);
        forecast.wait_ms = WAIT_MS[1 + usize::from(has_definition)];
        Ok(())
    }
}
