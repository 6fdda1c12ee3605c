//! Sets one object back to an earlier version.

use super::forecast::WAIT_MS;
use super::kube_object::{KubeObject, is_encrypted};
use super::live::ClusterView;
use super::needs::ObjectPresence;
use super::readability::Readability;
use super::registry::{CLAIMS, DEFINITIONS, NAMESPACES, NODES, VOLUMES, printable};
use super::writing::has_stayed;
use super::{GuardedPut, LiveCluster, LiveKey, SelectedState, UndeleteError};

/// Their old versions would contradict what has happened outside of the store.
const REFUSED: [&str; 9] = [
    CLAIMS,
    DEFINITIONS,
    "ipaddresses",
    NAMESPACES,
    NODES,
    "pods",
    "resourceclaims",
    "servicecidrs",
    VOLUMES,
];

#[derive(Debug)]
pub struct OverwritePlan {
    /// What is replaced.
    pub live: LiveKey,
    pub value: Vec<u8>,
    pub warnings: Vec<String>,
    /// How long the command waits until it looks at the object again.
    pub wait_ms: u64,
}

impl OverwritePlan {
    /// `forced` may name the object, which is then written in spite of a hazard.
    ///
    /// # Errors
    /// The cluster cannot be read, or the object may not be set back.
    pub fn make(
        state: &SelectedState,
        cluster: &mut dyn LiveCluster,
        forced: &[String],
    ) -> Result<OverwritePlan, UndeleteError> {
        let ((key, value), registry) = (state.only_key()?, &state.selection.registry);
        let (it, name) = (registry.parse(key), state.selection.label(key));
        let refusal = |why: &str| UndeleteError::Failed(format!("cannot set back {name}: {why}"));
        if REFUSED.contains(&it.resource) || it.is_transient() {
            let plural = registry.plural(it.resource);
            return Err(refusal(&format!("--overwrite is not for {plural}. Use kubectl")));
        }
        let live = cluster.get(key)?;
        let live = live.ok_or_else(|| refusal("it does not exist. Leave out --overwrite"))?;
        let (then, now) = (KubeObject::read(it, &value), KubeObject::read(it, &live.value));
        let (archived, mut warnings) = (&state.keys[key], Vec::new());
        let mut hazards = Vec::new();
        match then.as_ref().zip(now.as_ref()) {
            _ if archived.has_lease || live.has_lease => return Err(refusal("it has a lease")),
            _ if live.value == value => {}
            Some((then, now)) => {
                obstacle(then, now).map_or(Ok(()), |why| Err(refusal(&why)))?;
                hazards.extend(hazard(then, now).map(str::to_owned));
                warnings.extend(now.is_being_deleted().then(|| {
                    format!("{name} is being deleted. What its controller has removed stays away")
                }));
            }
            None if archived.is_held_by(&live) != Some(true) => {
                return Err(refusal("it was created again since, so it may be another object"));
            }
            None => {
                let is_job = ["cronjobs", "jobs"].contains(&it.resource);
                hazards.extend(is_job.then(|| "it may repeat finished work".to_owned()));
                warnings.push(format!(
                    "the command cannot read {name}, so it has not checked its addresses, its \
                     owners, or whether it was being deleted"
                ));
            }
        }
        let is_object = then.is_some() || is_encrypted(&value);
        let mut view = ClusterView::new(state, cluster);
        for needed in then.iter().flat_map(KubeObject::prerequisites) {
            let presence = view.presence(&registry.key(needed.key), needed.uid)?;
            hazards.extend((presence == ObjectPresence::Gone).then(|| needed.absence(registry)));
        }
        if it.is_kubernetes() {
            match view.readability(it, &value)? {
                Readability::Readable => {}
                Readability::Doubtful(why) => {
                    warnings.push(format!("the API server may be unable to read {name}: {why}"));
                }
                Readability::Unreadable(why) => {
                    hazards.push(format!("the API server is unlikely to read it any more: {why}"));
                }
            }
        } else if is_object {
            return Err(refusal("it is not below --etcd-prefix, so nothing can be checked"));
        }
        let forced = forced.iter().map(|word| state.find(word)).collect::<Result<Vec<_>, _>>()?;
        if let Some(why) = hazards.first().filter(|_| !forced.contains(&key)) {
            return Err(refusal(&format!("{why}. To do it nevertheless, name it in --force")));
        }
        warnings.extend(hazards.iter().map(|why| format!("--force writes it, although {why}")));
        Ok(OverwritePlan { live, value, warnings, wait_ms: if is_object { WAIT_MS[0] } else { 0 } })
    }

    /// Writes the old value.
    ///
    /// # Errors
    /// The write has failed, or the object has changed since the plan.
    pub fn write(&self, cluster: &mut dyn LiveCluster) -> Result<(), UndeleteError> {
        let LiveKey { key, mod_revision, .. } = self.live.clone();
        let revision =
            cluster.put(vec![GuardedPut { key, value: self.value.clone(), mod_revision }])?;
        let why = "the object has changed meanwhile, so nothing was written: look at it again";
        revision.map(drop).ok_or_else(|| UndeleteError::Failed(why.to_owned()))
    }

    /// Looks at the object again after `wait_ms`.
    ///
    /// # Errors
    /// It is gone, or the cluster cannot be read.
    pub fn look_again(
        &self,
        state: &SelectedState,
        cluster: &mut dyn LiveCluster,
        wait_ms: u64,
    ) -> Result<(), UndeleteError> {
        cluster.pause(wait_ms);
        match has_stayed(state, cluster, &self.live.key, self.live.create_revision)? {
            true => Ok(()),
            false => {
                Err(UndeleteError::Failed("the object was deleted after the write".to_owned()))
            }
        }
    }
}

/// Why an object cannot get an old version, even with `--force`.
fn obstacle(then: &KubeObject<'_>, now: &KubeObject<'_>) -> Option<String> {
    let [old, new] = [then, now].map(|object| {
        let mut all = object.holdings();
        all.extend(object.targets().into_iter().map(|(address, _)| address));
        all
    });
    let differing = old.iter().chain(&new).find(|it| old.contains(it) != new.contains(it));
    if then.uid() != now.uid() {
        Some("it is another object now, with another UID".to_owned())
    } else if then.is_being_deleted() {
        Some("it was being deleted at that moment. Choose an earlier one".to_owned())
    } else {
        differing.map(|it| {
            format!("that would change its addresses ({}). Use kubectl", printable(it.as_bytes()))
        })
    }
}

fn hazard(then: &KubeObject<'_>, now: &KubeObject<'_>) -> Option<&'static str> {
    let owners = now.owner_uids();
    if then.progress() != now.progress() {
        Some("it has run since, and would repeat that")
    } else if then.owner_uids().iter().any(|owner| !owners.contains(owner)) {
        Some("it had another owner, so the garbage collector may delete it")
    } else if !now.is_being_deleted()
        && now.finalizers().any(|it| !then.finalizers().any(|own| own == it))
    {
        Some("it would lose a finalizer, so its controller may never clean up")
    } else if then.deletes_claims_of(now) {
        Some("it had fewer replicas, and Kubernetes would delete the claims of the others")
    } else {
        None
    }
}
