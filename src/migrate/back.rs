//! The decisions of `ctl move-back`, which stops all writes and saves the snapshot from which etcd
//! goes on. An alarm in the log stops them, so no restart or election lets writes in again.
//!
//! A run that fails or is interrupted lets writes in again, unless they were stopped before it: an
//! etcd may have been started from the snapshot of that earlier run.

use crate::base::Revision;

/// What happens to the command.
#[derive(Clone, Debug)]
pub enum BackInput {
    /// The answer to `StopWrites`: the last revision.
    Stopped(Result<Revision, String>),
    /// The answer to `Save`.
    Saved(Result<(), String>),
    /// The answer to `Verify`: the last revision, if writes are still stopped.
    Verified(Result<Option<Revision>, String>),
    /// The answer to `ResumeWrites`: whether it has worked.
    Resumed(bool),
    /// A signal tells the command to end.
    Interrupt,
}

/// What the command does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackOutput {
    /// Raise the alarm, and then read the revision.
    StopWrites,
    /// Save a snapshot. Writes are stopped at this revision.
    Save(Revision),
    /// Have `Save` fail at once.
    AbortSave,
    /// Read the alarm and the revision again.
    Verify,
    /// Clear the alarm.
    ResumeWrites,
    /// End.
    End(BackOutcome),
}

/// How the command ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackOutcome {
    /// The snapshot has all writes, up to this revision. Writes stay stopped.
    Saved(Revision),
    /// Why it has failed. The cluster takes writes again.
    Undone(String),
    /// Why it has failed. Writes may be stopped until the operator cancels the move.
    MayBeStopped(String),
}

/// One run of `move-back`. One call is under way at a time.
#[derive(Debug)]
pub struct MoveBack {
    was_stopped: bool,
    revision: Option<Revision>,
    is_saving: bool,
    /// The first reason why it cannot succeed.
    failure: Option<String>,
}

impl MoveBack {
    /// Begins. `was_stopped`: the alarm is raised already.
    pub fn new(was_stopped: bool, out: &mut Vec<BackOutput>) -> MoveBack {
        out.push(BackOutput::StopWrites);
        MoveBack { was_stopped, revision: None, is_saving: false, failure: None }
    }

    /// Takes one input. It needs no clock, since each call has its time limit.
    pub fn step(&mut self, input: BackInput, out: &mut Vec<BackOutput>) {
        let next = match input {
            BackInput::Interrupt => {
                self.failure.get_or_insert_with(|| "interrupted".to_owned());
                return out.extend(self.is_saving.then_some(BackOutput::AbortSave));
            }
            BackInput::Stopped(revision) => {
                self.revision = revision.clone().ok();
                revision.map(BackOutput::Save)
            }
            BackInput::Saved(saved) => saved.map(|()| BackOutput::Verify),
            BackInput::Verified(Ok(Some(revision))) if Some(revision) == self.revision => {
                Ok(BackOutput::End(BackOutcome::Saved(revision)))
            }
            BackInput::Verified(Ok(_)) => Err("another command has let writes in".to_owned()),
            BackInput::Verified(Err(why)) => Err(why),
            BackInput::Resumed(is_resumed) => {
                let why = self.failure.take().expect("writes resume only after a failure");
                // An alarm whose call has failed may still be on its way to the leader.
                return out.push(BackOutput::End(match is_resumed && self.revision.is_some() {
                    true => BackOutcome::Undone(why),
                    false => BackOutcome::MayBeStopped(why),
                }));
            }
        };
        let next = match self.failure.take().map_or(next, Err) {
            Ok(next) => next,
            Err(why) if self.was_stopped => BackOutput::End(BackOutcome::MayBeStopped(why)),
            Err(why) => {
                self.failure = Some(why);
                BackOutput::ResumeWrites
            }
        };
        self.is_saving = matches!(next, BackOutput::Save(_));
        out.push(next);
    }
}
