//! Decides when etcd and the translator run. Both are children of the server's process.
//!
//! The translator is a process of its own, because all members read the same entries and would
//! crash at once. The supervisor watches disks and memory, because a translator may hang.

use serde::{Deserialize, Serialize};

use super::resources::MoveResources;
use crate::base::Tick;
use crate::base::canary::{Canary, is_planted};

/// Time until the second attempt. It doubles up to the second number.
const RETRY_MS: (u64, u64) = (1_000, 300_000);
/// Time that a translator has while etcd is down. It gives up sooner by itself, unless it hangs.
const SWITCH_MS: u64 = 10_000;

/// What a translator tells the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TranslatorMessage {
    /// This member is ready for the first time.
    Ready,
    /// Stop etcd, and confirm that.
    Switch,
    /// Another member has fenced, and etcd has no leader: take over from its files.
    TakeOver,
    /// Why this attempt ends. The next one may succeed.
    Failed(String),
    /// How the stores differ. No further attempt is made.
    Differs(String),
}

/// What happens to the supervisor.
#[derive(Clone, Debug)]
pub enum SupervisorInput {
    /// Time has passed, and this is free now.
    Tick(MoveResources),
    /// A signal tells the process to stop.
    Signal(i32),
    /// etcd has ended by itself, or by a signal that was passed on.
    EtcdEnded,
    /// A message of the translator.
    Translator(TranslatorMessage),
    /// The translator has ended in this way, or could not start.
    TranslatorEnded(String),
    /// The answer to `StopEtcd`: etcd is gone, and its client ports are ours unless this says why.
    EtcdStopped(Result<(), String>),
    /// The answer to `Inspect`: whether etcd's store is still in place.
    IsOpen(bool),
}

/// What the supervisor has its shell do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SupervisorOutput {
    /// Give the client ports back, and start etcd.
    StartEtcd,
    /// Send this signal to etcd.
    SignalEtcd(i32),
    /// Kill etcd and bind its client ports. On SIGTERM it would wait seconds for its watchers.
    StopEtcd,
    /// Begin an attempt.
    StartTranslator,
    /// Tell the translator that etcd has stopped.
    ConfirmStop,
    /// Kill the translator, and wait for it.
    EndTranslator,
    /// Look whether the directory is fenced.
    Inspect,
    /// Remove what the attempt has made.
    Discard,
    /// Log this, and show it to the operator.
    Report(MoveProblem),
    /// Show no problem any more.
    ClearProblem,
    /// End the process as etcd has ended, or by this signal.
    Exit(Option<i32>),
    /// Take over, or finish that, and serve as Ringbolt.
    Serve,
}

/// Why the move does not go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveProblem {
    /// No attempt begins while this lasts.
    Shortage(String),
    /// An attempt has failed, and the next one is due so many milliseconds later.
    Failed(String, u64),
    /// No further attempt is made.
    Stopped(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SupervisorPhase {
    /// etcd runs, and the next attempt is due then, if ever.
    Waiting(Option<Tick>),
    /// etcd and the translator run.
    Translating,
    /// etcd is being stopped: for the switch, or for a takeover from its files.
    Stopping {
        is_switch: bool,
    },
    /// The translator finishes until then.
    Switching(Tick),
    /// The translator is gone, for this reason unless it has fenced etcd.
    Inspecting(String),
    Done,
}

/// The decisions of the supervisor.
#[derive(Debug)]
pub struct MoveSupervisor {
    phase: SupervisorPhase,
    retry_ms: u64,
    /// After another member has crossed, switches follow by themselves. Each stops etcd, so their
    /// pauses grow faster.
    switch_retry_ms: u64,
    /// The problem is that of a switch. It is shown until the operator asks again.
    keeps_problem: bool,
    shortage: Option<String>,
    signal: Option<i32>,
}

impl MoveSupervisor {
    /// Begins on a directory that is not fenced.
    pub fn new(out: &mut Vec<SupervisorOutput>) -> MoveSupervisor {
        out.extend([SupervisorOutput::Discard, SupervisorOutput::StartEtcd]);
        MoveSupervisor {
            phase: SupervisorPhase::Waiting(Some(Tick(0))),
            retry_ms: RETRY_MS.0,
            switch_retry_ms: RETRY_MS.0,
            keeps_problem: false,
            shortage: None,
            signal: None,
        }
    }

    /// Takes one input.
    pub fn step(&mut self, now: Tick, input: SupervisorInput, out: &mut Vec<SupervisorOutput>) {
        match &self.phase {
            SupervisorPhase::Waiting(_) | SupervisorPhase::Translating => {
                self.while_etcd_runs(now, input, out);
            }
            SupervisorPhase::Done => unreachable!("{input:?} comes after the end"),
            _ => self.while_etcd_is_down(now, input, out),
        }
    }

    fn while_etcd_runs(
        &mut self,
        now: Tick,
        input: SupervisorInput,
        out: &mut Vec<SupervisorOutput>,
    ) {
        use SupervisorOutput::{Discard, EndTranslator};
        match input {
            SupervisorInput::Tick(resources) => self.look_at(now, &resources, out),
            SupervisorInput::Signal(signal) => {
                out.extend([SupervisorOutput::SignalEtcd(signal), EndTranslator, Discard]);
                self.phase = SupervisorPhase::Waiting(None);
            }
            SupervisorInput::EtcdEnded => {
                out.extend([EndTranslator, Discard, SupervisorOutput::Exit(None)]);
                self.phase = SupervisorPhase::Done;
            }
            SupervisorInput::Translator(TranslatorMessage::Ready) => {
                out.extend((!self.keeps_problem).then_some(SupervisorOutput::ClearProblem));
            }
            SupervisorInput::Translator(TranslatorMessage::Switch) => {
                self.phase = SupervisorPhase::Stopping { is_switch: true };
                out.push(SupervisorOutput::StopEtcd);
            }
            SupervisorInput::Translator(TranslatorMessage::TakeOver) => {
                self.phase = SupervisorPhase::Stopping { is_switch: false };
                out.extend([EndTranslator, Discard, SupervisorOutput::StopEtcd]);
            }
            SupervisorInput::Translator(TranslatorMessage::Differs(how)) => {
                let why = format!(
                    "the move has stopped, since the translated store and etcd's differ: {how}; \
                     upgrade etcd to its newest patch release and restart this member, or move by \
                     a snapshot"
                );
                let problem = SupervisorOutput::Report(MoveProblem::Stopped(why));
                out.extend([EndTranslator, problem, Discard]);
                self.phase = SupervisorPhase::Waiting(None);
            }
            SupervisorInput::Translator(TranslatorMessage::Failed(why))
            | SupervisorInput::TranslatorEnded(why) => self.fail_attempt(now, why, out),
            SupervisorInput::EtcdStopped(_) | SupervisorInput::IsOpen(_) => {
                unreachable!("{input:?} was not asked for")
            }
        }
    }

    fn look_at(&mut self, now: Tick, resources: &MoveResources, out: &mut Vec<SupervisorOutput>) {
        match self.phase {
            SupervisorPhase::Translating => {
                if let Some(why) = resources.shortage(false) {
                    self.fail_attempt(now, why, out);
                }
            }
            SupervisorPhase::Waiting(Some(due)) if now >= due => match resources.shortage(true) {
                None => {
                    (self.phase, self.shortage) = (SupervisorPhase::Translating, None);
                    out.push(SupervisorOutput::StartTranslator);
                }
                Some(why) => {
                    self.phase = SupervisorPhase::Waiting(Some(now.plus_ms(2 * RETRY_MS.0)));
                    if self.shortage.replace(why.clone()).as_ref() != Some(&why) {
                        out.push(SupervisorOutput::Report(MoveProblem::Shortage(why)));
                    }
                    self.keeps_problem = false;
                }
            },
            _ => {}
        }
    }

    fn fail_attempt(&mut self, now: Tick, why: String, out: &mut Vec<SupervisorOutput>) {
        let problem = SupervisorOutput::Report(MoveProblem::Failed(why, self.retry_ms));
        out.extend([SupervisorOutput::EndTranslator, problem, SupervisorOutput::Discard]);
        self.phase = SupervisorPhase::Waiting(Some(now.plus_ms(self.retry_ms)));
        (self.retry_ms, self.keeps_problem) = (RETRY_MS.1.min(2 * self.retry_ms), false);
    }

    fn while_etcd_is_down(
        &mut self,
        now: Tick,
        input: SupervisorInput,
        out: &mut Vec<SupervisorOutput>,
    ) {
        use SupervisorPhase::{Inspecting, Stopping, Switching};
        let failure = match (self.phase.clone(), input) {
            (_, SupervisorInput::Signal(signal)) => return self.signal = Some(signal),
            (Stopping { is_switch: false }, SupervisorInput::EtcdStopped(_)) => {
                return self.serve(out);
            }
            (Stopping { .. }, SupervisorInput::EtcdStopped(Ok(()))) => {
                self.phase = Switching(now.plus_ms(SWITCH_MS));
                return out.push(SupervisorOutput::ConfirmStop);
            }
            (Inspecting(why), SupervisorInput::IsOpen(is_open)) => {
                return match is_open || is_planted(Canary::FencedStoreDiscarded) {
                    true => self.resume_etcd(now, &why, out),
                    false => self.serve(out),
                };
            }
            (Switching(deadline), SupervisorInput::Tick(_)) if now >= deadline => {
                format!("the translator has not finished within {} s", SWITCH_MS / 1_000)
            }
            (Stopping { .. }, SupervisorInput::EtcdStopped(Err(why)))
            | (
                Switching(_),
                SupervisorInput::TranslatorEnded(why)
                | SupervisorInput::Translator(
                    TranslatorMessage::Failed(why) | TranslatorMessage::Differs(why),
                ),
            ) => why,
            _ => return,
        };
        // The translator may be fencing. Only when it is gone does the directory stay as it is.
        self.phase = Inspecting(failure);
        out.extend([SupervisorOutput::EndTranslator, SupervisorOutput::Inspect]);
    }

    fn resume_etcd(&mut self, now: Tick, why: &str, out: &mut Vec<SupervisorOutput>) {
        if self.signal.is_some() {
            self.phase = SupervisorPhase::Done;
            return out.extend([SupervisorOutput::Discard, SupervisorOutput::Exit(self.signal)]);
        }
        // etcd first: to free the space of a large store takes time.
        out.push(SupervisorOutput::StartEtcd);
        self.retry_ms = self.switch_retry_ms;
        self.switch_retry_ms = RETRY_MS.1.min(4 * self.switch_retry_ms);
        self.fail_attempt(now, format!("the switch has failed, so etcd starts again: {why}"), out);
        self.keeps_problem = true;
    }

    fn serve(&mut self, out: &mut Vec<SupervisorOutput>) {
        self.phase = SupervisorPhase::Done;
        out.push(
            self.signal.map_or(SupervisorOutput::Serve, |it| SupervisorOutput::Exit(Some(it))),
        );
    }
}
