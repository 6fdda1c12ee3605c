//! Carries out a plan, and then looks whether the objects have stayed.

use std::collections::BTreeSet;

use super::forecast::{RESTART, Remarks, listed, loss_by_replacement};
use super::kube_object::KubeObject;
use super::order::PlannedWrite;
use super::registry::DEFINITIONS;
use super::{GuardedPut, LiveCluster, SelectedState, UndeleteError, UndeletePlan};

/// Time for the API servers to serve a new definition. Until then they say that its resources do
/// not exist, and the garbage collector would believe that.
const DEFINITION_MS: u64 = 2_000;
const FUTILE: &str = "objects are missing, and all of them were left alone";

/// What the operator is told meanwhile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteEvent<'e> {
    Wrote(&'e [u8]),
    LeftAlone(&'e [u8], &'static str),
    Warning(String),
    /// So many keys are written. The command looks at them again after so many milliseconds.
    Written(usize, u64),
    Stayed(usize),
}

struct PlanWriter<'w> {
    state: &'w SelectedState,
    cluster: &'w mut dyn LiveCluster,
    tell: &'w mut dyn FnMut(WriteEvent<'_>),
    /// Each with its revision.
    written: Vec<(&'w [u8], i64)>,
    left_alone: BTreeSet<&'w [u8]>,
    losses: Remarks<'w>,
}

impl UndeletePlan {
    /// Says beforehand whether the plan has to fail.
    ///
    /// # Errors
    /// Objects are missing, and none comes back.
    pub fn check(&self) -> Result<(), UndeleteError> {
        if self.is_futile { Err(UndeleteError::Failed(FUTILE.to_owned())) } else { Ok(()) }
    }

    /// Writes the keys, and looks at them again after `wait_ms`.
    ///
    /// # Errors
    /// A write has failed, none has happened, or what was written has not stayed or may not.
    pub fn carry_out(
        &self,
        state: &SelectedState,
        cluster: &mut dyn LiveCluster,
        wait_ms: u64,
        tell: &mut dyn FnMut(WriteEvent<'_>),
    ) -> Result<(), UndeleteError> {
        self.check()?;
        let (written, left_alone, losses) = Default::default();
        let mut writer = PlanWriter { state, cluster, tell, written, left_alone, losses };
        let defines = |step: &[PlannedWrite]| {
            step.iter().any(|it| state.selection.registry.parse(&it.key).resource == DEFINITIONS)
        };
        for (at, step) in self.steps.iter().enumerate() {
            writer.write(step)?;
            if defines(step) && self.steps.get(at + 1).is_some_and(|next| !defines(next)) {
                writer.cluster.pause(DEFINITION_MS);
            }
        }
        for text in writer.losses.texts(&state.selection) {
            (writer.tell)(WriteEvent::Warning(text));
        }
        if !writer.written.is_empty() {
            writer.look_again(wait_ms)?;
        } else if !self.steps.is_empty() && self.back == 0 {
            return Err(UndeleteError::Failed(FUTILE.to_owned()));
        }
        if self.forecast.is_restart_overdue {
            return Err(UndeleteError::Failed(format!(
                "the objects are there, but the garbage collector may delete some of them at any \
                 time. Restart kube-controller-manager, and run the command again. {RESTART}"
            )));
        }
        Ok(())
    }
}

impl<'w> PlanWriter<'w> {
    fn write(&mut self, step: &'w [PlannedWrite]) -> Result<(), UndeleteError> {
        let mut needs = step.iter().flat_map(|write| &write.needs);
        let is_complete = !needs.any(|key| self.left_alone.contains(&key[..]));
        match (if is_complete { self.put(step)? } else { None }, step) {
            (Some(revision), _) => {
                self.written.extend(step.iter().map(|write| (&write.key[..], revision)));
                step.iter().for_each(|write| (self.tell)(WriteEvent::Wrote(&write.key)));
            }
            (None, [PlannedWrite { key, .. }]) => {
                let loss = loss_by_replacement(self.state.selection.registry.parse(key));
                loss.filter(|_| is_complete).into_iter().for_each(|it| self.losses.add(it, key));
                let why = match is_complete {
                    true => "it was created again meanwhile",
                    false => "it needs an object that was left alone",
                };
                self.left_alone.insert(key);
                (self.tell)(WriteEvent::LeftAlone(key, why));
            }
            (None, _) => step.chunks(1).try_for_each(|alone| self.write(alone))?,
        }
        Ok(())
    }

    fn put(&mut self, step: &[PlannedWrite]) -> Result<Option<i64>, UndeleteError> {
        let creation = |PlannedWrite { key, .. }: &PlannedWrite| {
            let value = self.state.value(key)?;
            Ok::<_, UndeleteError>(GuardedPut { key: key.clone(), value, mod_revision: 0 })
        };
        let puts = step.iter().map(creation).collect::<Result<_, _>>()?;
        self.cluster.put(puts).map_err(|why| match why {
            UndeleteError::Cluster(why) => UndeleteError::Cluster(format!(
                "{} keys are back, and {} may not be: {why}; run the command again",
                self.written.len(),
                self.state.selection.label(&step[0].key)
            )),
            other => other,
        })
    }

    fn look_again(&mut self, wait_ms: u64) -> Result<(), UndeleteError> {
        (self.tell)(WriteEvent::Written(self.written.len(), wait_ms));
        self.cluster.pause(wait_ms);
        let mut gone = Vec::new();
        for (key, revision) in &self.written {
            gone.extend((!has_stayed(self.state, self.cluster, key, *revision)?).then_some(*key));
        }
        if gone.is_empty() {
            (self.tell)(WriteEvent::Stayed(self.written.len()));
            return Ok(());
        }
        Err(UndeleteError::Failed(format!(
            "{} of {} keys were deleted again: {}. Stop what deletes them, such as a GitOps \
             controller, restart kube-controller-manager, and run the command again. {RESTART}",
            gone.len(),
            self.written.len(),
            listed(&self.state.selection, &gone)
        )))
    }
}

/// Whether a key still has the object that was created at a revision.
pub(super) fn has_stayed(
    state: &SelectedState,
    cluster: &mut dyn LiveCluster,
    key: &[u8],
    create_revision: i64,
) -> Result<bool, UndeleteError> {
    Ok(cluster.get(key)?.is_some_and(|live| {
        let object = KubeObject::read(state.selection.registry.parse(key), &live.value);
        live.create_revision == create_revision && !object.is_some_and(|it| it.is_being_deleted())
    }))
}
