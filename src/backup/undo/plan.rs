//! Decides which keys go back, and what the operator has to know about them.

use std::collections::{BTreeMap, BTreeSet};

use super::forecast::Forecast;
use super::hazards::{hidden_hazard, repeated_work};
use super::kube_object::{KubeObject, UidHash};
use super::live::{ClusterView, LiveCluster, LiveKey};
use super::order::{PlannedWrite, in_safe_order};
use super::readability::Readability;
use super::registry::{NAMESPACES, ObjectKey, defined_resource};
use super::{SelectedState, UndeleteError};

/// What an undelete does.
#[derive(Debug, Default)]
pub struct UndeletePlan {
    /// The transactions, in their order.
    pub(super) steps: Vec<Vec<PlannedWrite>>,
    /// Keys that were not deleted.
    pub present: usize,
    /// Keys that an earlier run has written.
    pub back: usize,
    pub leased: usize,
    /// The objects that their controllers replace, by resource.
    pub replaced: BTreeMap<String, usize>,
    /// Keys that are left alone, each with the reason.
    pub skipped: Vec<(Vec<u8>, String)>,
    /// Whether `--force` would write some of them.
    pub has_hazards: bool,
    /// Objects are missing, none of them comes back, and none did in an earlier run.
    pub is_futile: bool,
    pub forecast: Forecast,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyVerdict {
    Write,
    Present,
    Back,
    /// The key exists, and its value does not tell whether it is the old object.
    MaybeBack,
    Leased,
    /// Its controller makes a new one, or has done without it.
    Replaced,
    /// Another object has the key.
    Taken,
    /// The object exists, but its deletion has begun.
    Terminating,
    /// The object exists, and encryption hides how it has changed since.
    MaybeTerminating,
    Impossible(String),
    /// `--force` overrides this.
    Hazard(String),
}

/// The decisions so far.
pub(super) struct UndeleteJudge<'j> {
    pub(super) view: ClusterView<'j>,
    pub(super) verdicts: BTreeMap<&'j [u8], KeyVerdict>,
    pub(super) forced: BTreeSet<&'j [u8]>,
    /// The harm that forced keys may do.
    pub(super) overridden: BTreeMap<&'j [u8], String>,
    /// Why the API server may be unable to read a key.
    pub(super) doubts: BTreeMap<&'j [u8], String>,
}

impl UndeletePlan {
    /// `forced` names the keys that are written in spite of a hazard.
    ///
    /// # Errors
    /// The cluster cannot be read, the selection is empty, or its namespace is or was terminating.
    pub fn make(
        state: &SelectedState,
        cluster: &mut dyn LiveCluster,
        forced: &[String],
    ) -> Result<UndeletePlan, UndeleteError> {
        let selected = state.selected()?;
        let forced = forced.iter().map(|word| state.find(word)).collect::<Result<_, _>>()?;
        let (view, (verdicts, overridden, doubts)) =
            (ClusterView::new(state, cluster), Default::default());
        let mut judge = UndeleteJudge { view, verdicts, forced, overridden, doubts };
        for name in state.selection.namespaces() {
            if let Some(why) = judge.termination(name)? {
                return Err(UndeleteError::Failed(why));
            }
        }
        judge.judge_all(selected)?;
        if let Some(key) = judge.forced.iter().find(|key| !judge.verdicts.contains_key(*key)) {
            let name = state.selection.label(key);
            return Err(UndeleteError::Failed(format!(
                "--force names {name}, which is not selected"
            )));
        }
        let writes = judge.check_needs()?;
        let forecast = judge.forecast()?;
        let steps = in_safe_order(&state.selection.registry, writes);
        let mut plan = UndeletePlan { steps, forecast, ..UndeletePlan::default() };
        plan.count(state, judge.verdicts);
        Ok(plan)
    }

    fn count(&mut self, state: &SelectedState, verdicts: BTreeMap<&[u8], KeyVerdict>) {
        let (mut has_missing, mut was_run) = (false, false);
        for (key, verdict) in verdicts {
            let (it, fate) = (state.selection.registry.parse(key), state.keys[key].fate);
            let is_named = state.selection.names(key);
            was_run |= verdict == KeyVerdict::Back || fate.came_back && fate.has_finished;
            self.has_hazards |= matches!(verdict, KeyVerdict::Hazard(_));
            let why = match verdict {
                KeyVerdict::Leased if is_named => "it had a lease".to_owned(),
                KeyVerdict::MaybeBack => "it exists, and may be the old object or a new one".into(),
                KeyVerdict::MaybeTerminating if is_named => {
                    "it exists, but is encrypted and has changed, so it may be terminating".into()
                }
                KeyVerdict::Taken => "it was created again since".to_owned(),
                KeyVerdict::Terminating => "it still exists, but is being deleted".to_owned(),
                KeyVerdict::Impossible(why) | KeyVerdict::Hazard(why) => why,
                counted => {
                    let present = [KeyVerdict::Present, KeyVerdict::MaybeTerminating];
                    self.present += usize::from(present.contains(&counted));
                    self.back += usize::from(counted == KeyVerdict::Back);
                    self.leased += usize::from(counted == KeyVerdict::Leased);
                    if counted == KeyVerdict::Replaced {
                        *self.replaced.entry(it.resource.to_owned()).or_default() += 1;
                    }
                    continue;
                }
            };
            has_missing = true;
            self.skipped.push((key.to_vec(), why));
        }
        self.is_futile = has_missing && !was_run && self.steps.is_empty();
    }

    /// The keys to write, in their order.
    pub fn writes(&self) -> impl Iterator<Item = &[u8]> {
        self.steps.iter().flatten().map(|write| &write.key[..])
    }
}

impl<'j> UndeleteJudge<'j> {
    /// Judges the selected keys, and those that come back with them.
    fn judge_all(&mut self, selected: Vec<&'j [u8]>) -> Result<(), UndeleteError> {
        let state = self.view.state;
        let (registry, by_name) =
            (&state.selection.registry, !state.selection.patterns().is_empty());
        let archived = |key: Vec<u8>| state.keys.get_key_value(&key).map(|(key, _)| &key[..]);
        let mut dependents: BTreeMap<UidHash, Vec<&[u8]>> = BTreeMap::new();
        for (key, owner) in
            state.keys.iter().flat_map(|(key, it)| it.owners.iter().map(move |owner| (key, owner)))
        {
            dependents.entry(*owner).or_default().push(key);
        }
        // Each key with whether its dependents come back too.
        let mut open = Vec::from_iter(selected.into_iter().map(|key| (key, by_name)));
        while let Some((key, has_dependents)) = open.pop() {
            if self.verdicts.contains_key(key) {
                continue;
            }
            let (verdict, it) = (self.judge(key)?, registry.parse(key));
            let returns =
                [KeyVerdict::Write, KeyVerdict::Back, KeyVerdict::MaybeBack].contains(&verdict);
            // A definition that was applied again still lacks its resources.
            let was_deleted = returns || verdict == KeyVerdict::Taken;
            self.verdicts.insert(key, verdict);
            let mut more = Vec::new();
            if let Some(resource) = defined_resource(it).filter(|_| was_deleted) {
                let folder = registry.folder(&resource);
                let keys = state.keys.range(folder.clone()..).map(|(key, _)| &key[..]);
                more.extend(keys.take_while(|key| key.starts_with(&folder)));
            }
            let owned = state.keys[key].uid.and_then(|uid| dependents.get(&uid));
            more.extend(owned.into_iter().flatten().filter(|_| has_dependents && returns));
            // An object needs its namespace, and a new namespace would get an empty account.
            if returns && state.selection.namespaces().contains(&it.namespace) {
                more.extend(archived(registry.key(ObjectKey::of_namespace(it.namespace))));
            } else if returns && by_name && it.resource == NAMESPACES {
                let account =
                    ObjectKey { resource: "serviceaccounts", namespace: it.name, name: "default" };
                more.extend(archived(registry.key(account)));
            }
            open.extend(more.into_iter().map(|key| (key, true)));
        }
        Ok(())
    }

    fn judge(&mut self, key: &'j [u8]) -> Result<KeyVerdict, UndeleteError> {
        let (state, archived) = (self.view.state, &self.view.state.keys[key]);
        if archived.has_lease && !state.selection.names(key) {
            return Ok(KeyVerdict::Leased);
        }
        let (it, value) = (state.selection.registry.parse(key), state.value(key)?);
        let object = KubeObject::read(it, &value);
        let is_made_again = object.as_ref().map_or(it.is_transient(), KubeObject::is_made_again);
        if let Some(live) = self.view.cluster.get(key)? {
            let is_routine = is_made_again || object.is_some_and(|it| it.is_history());
            return Ok(match self.compare(&live, &value) {
                KeyVerdict::Taken | KeyVerdict::Terminating | KeyVerdict::MaybeBack
                    if is_routine && !state.selection.names(key) =>
                {
                    KeyVerdict::Replaced
                }
                verdict => verdict,
            });
        } else if archived.has_lease {
            return Ok(KeyVerdict::Leased);
        } else if is_made_again && let Some(verdict) = self.leave_to_controller(key) {
            return Ok(verdict);
        } else if object.as_ref().is_some_and(KubeObject::is_being_deleted) {
            let why = "it was being deleted at that moment: `backup log` shows when that began";
            return Ok(KeyVerdict::Impossible(why.to_owned()));
        }
        let hazard =
            if it.is_kubernetes() { self.hazard(key, &value, object.as_ref())? } else { None };
        Ok(hazard.and_then(|why| self.unless_forced(key, why)).unwrap_or(KeyVerdict::Write))
    }

    /// The verdict for a key that exists.
    fn compare(&self, live: &LiveKey, value: &[u8]) -> KeyVerdict {
        let (state, archived) = (self.view.state, &self.view.state.keys[&live.key]);
        let now = KubeObject::read(state.selection.registry.parse(&live.key), &live.value);
        let is_untouched = live.create_revision == archived.create_revision;
        match now.zip(archived.uid) {
            Some((now, uid)) if now.uid() != uid => KeyVerdict::Taken,
            Some((now, _)) if now.is_being_deleted() && live.value != value => {
                KeyVerdict::Terminating
            }
            None if is_untouched && archived.is_encrypted && live.value != value => {
                KeyVerdict::MaybeTerminating
            }
            _ if is_untouched => KeyVerdict::Present,
            Some(_) => KeyVerdict::Back,
            None => match archived.is_held_by(live) {
                Some(true) => KeyVerdict::Back,
                _ if live.value == value => KeyVerdict::Back,
                // An earlier run may have written it, and a controller may have updated it since.
                None if live.version > 1 => KeyVerdict::MaybeBack,
                _ => KeyVerdict::Taken,
            },
        }
    }

    fn hazard(
        &mut self,
        key: &'j [u8],
        value: &[u8],
        object: Option<&KubeObject<'_>>,
    ) -> Result<Option<String>, UndeleteError> {
        let state = self.view.state;
        let (it, archived) = (state.selection.registry.parse(key), &state.keys[key]);
        match self.view.readability(it, value)? {
            Readability::Readable => {}
            Readability::Doubtful(why) => drop(self.doubts.insert(key, why)),
            Readability::Unreadable(why) => {
                return Ok(Some(format!("the API server is unlikely to read it any more: {why}")));
            }
        }
        let hidden = hidden_hazard(it).filter(|_| archived.is_encrypted);
        match (repeated_work(it, archived, object).or(hidden), object) {
            (None, Some(object)) => self.view.conflict(object),
            (why, _) => Ok(why.map(str::to_owned)),
        }
    }

    /// `None`: the operator wants the key nevertheless.
    pub(super) fn unless_forced(&mut self, key: &'j [u8], why: String) -> Option<KeyVerdict> {
        if !self.forced.contains(key) {
            return Some(KeyVerdict::Hazard(why));
        }
        self.overridden.entry(key).or_insert(why);
        None
    }

    pub(super) fn leave_to_controller(&self, key: &[u8]) -> Option<KeyVerdict> {
        match (self.forced.contains(key), self.view.state.selection.names(key)) {
            (true, _) => None,
            (_, true) => {
                Some(KeyVerdict::Hazard("a controller makes and deletes such objects".into()))
            }
            _ => Some(KeyVerdict::Replaced),
        }
    }

    /// The keys with a verdict.
    pub(super) fn keys_with(&self, verdict: &KeyVerdict) -> Vec<&'j [u8]> {
        self.verdicts.iter().filter(|(_, own)| *own == verdict).map(|(key, _)| *key).collect()
    }
}
