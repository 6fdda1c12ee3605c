//! The way back: runs of `move-back` whose calls fail, and that are interrupted or killed.

use crate::base::Revision;
use crate::base::prng::Prng;
use crate::migrate::back::{BackInput, BackOutcome, BackOutput, MoveBack};

/// The cluster of Ringbolt, with a client that writes whenever it can.
#[derive(Default)]
struct ModelCluster {
    is_stopped: bool,
    revision: i64,
    /// A call that raises the alarm has failed, and may still arrive.
    has_late_alarm: bool,
    /// The revision of the newest snapshot.
    saved: Option<i64>,
}

/// Returns how many runs have let writes in again.
pub(super) fn run(prng: &mut Prng) -> usize {
    let (mut cluster, mut undone) = (ModelCluster::default(), 0);
    // The revision at which an etcd was started.
    let mut etcd = None;
    for _ in 0..20 {
        match run_once(&mut cluster, prng) {
            Some(BackOutcome::Saved(revision)) => {
                assert_eq!(cluster.saved, Some(revision.0), "the snapshot has another revision");
                etcd = Some(revision.0);
            }
            Some(BackOutcome::Undone(_)) => {
                assert!(!cluster.is_stopped && !cluster.has_late_alarm, "writes stay stopped");
                undone += 1;
            }
            Some(BackOutcome::MayBeStopped(_)) | None => {}
        }
        cluster.pass_time(prng);
        assert!(etcd.is_none_or(|it| it == cluster.revision), "two stores take writes");
        if etcd.is_none() && prng.percent(70) {
            // The operator runs `--cancel`, after the last call has timed out.
            (cluster.is_stopped, cluster.has_late_alarm) = (false, false);
        }
    }
    undone
}

/// `None`: the command was killed.
fn run_once(cluster: &mut ModelCluster, prng: &mut Prng) -> Option<BackOutcome> {
    let mut out = Vec::new();
    let mut back = MoveBack::new(cluster.is_stopped, &mut out);
    loop {
        let call = match out.pop().expect("each answer has an output") {
            BackOutput::End(outcome) => return Some(outcome),
            call => call,
        };
        if prng.percent(15) {
            back.step(BackInput::Interrupt, &mut out);
        }
        let fails =
            out.pop() == Some(BackOutput::AbortSave) && prng.percent(80) || prng.percent(15);
        let answer = cluster.carry_out(&call, fails, prng);
        cluster.pass_time(prng);
        (!prng.percent(4)).then(|| back.step(answer, &mut out))?;
    }
}

impl ModelCluster {
    fn pass_time(&mut self, prng: &mut Prng) {
        if self.has_late_alarm && prng.percent(30) {
            (self.is_stopped, self.has_late_alarm) = (true, false);
        }
        self.revision += i64::from(!self.is_stopped);
    }

    fn carry_out(&mut self, call: &BackOutput, fails: bool, prng: &mut Prng) -> BackInput {
        let answered = if fails { Err("context deadline exceeded".to_owned()) } else { Ok(()) };
        let revision = Revision(self.revision);
        match call {
            BackOutput::StopWrites => {
                self.has_late_alarm = fails;
                self.is_stopped |= !fails;
                BackInput::Stopped(answered.map(|()| revision))
            }
            BackOutput::Save(_) => {
                self.saved = if fails { self.saved } else { Some(self.revision) };
                BackInput::Saved(answered)
            }
            BackOutput::Verify => {
                BackInput::Verified(answered.map(|()| self.is_stopped.then_some(revision)))
            }
            BackOutput::ResumeWrites => {
                self.is_stopped &= fails && prng.percent(50);
                BackInput::Resumed(!fails)
            }
            BackOutput::AbortSave | BackOutput::End(_) => unreachable!("{call:?} is no call"),
        }
    }
}
