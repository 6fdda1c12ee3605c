//! The decisions of `utl move`: when it asks for the switch, and what it tells the operator.
//!
//! The command can withdraw its request until the member has claimed it. A command that is killed
//! withdraws it too, since the request is a file that it keeps locked.

use super::status::MoveReport;
use crate::base::Tick;

/// The members give up after 70 s. The command waits longer only if they hang.
const SWITCH_MS: u64 = 120_000;
/// Time for a quorum to serve after this member has fenced etcd.
const QUORUM_MS: u64 = 120_000;
/// A member that restarts in place is not locked for a moment.
const RESTART_MS: u64 = 2_000;
/// Time between two lines of progress.
const PROGRESS_MS: u64 = 2_000;

const BLANK: &str = "this member has no data of etcd, and has not switched: Ringbolt has started \
    on an empty directory. If the other members still run etcd, stop it, run `ringbolt utl \
    set-aside` on the directory, put etcd back, and replace the member";

/// What the command sees in a data directory.
#[derive(Clone, Debug, Default)]
pub struct MoveView {
    /// Whether a supervisor runs, or a Ringbolt that has not served since it fenced etcd.
    pub is_running: bool,
    /// Whether etcd cannot start there any more.
    pub is_fenced: bool,
    /// Whether Ringbolt has served there since then, as part of a quorum.
    pub has_served: bool,
    /// Whether Ringbolt has made the directory itself, and has not served there.
    pub is_blank: bool,
    /// `None` between two attempts.
    pub report: Option<MoveReport>,
    /// Why the last attempt, switch or start has failed.
    pub problem: Option<String>,
    /// Whether no further attempt is made.
    pub is_stopped: bool,
    /// Whether the command's request is still there, claimed or not.
    pub has_request: bool,
}

/// What happens to the command.
#[derive(Clone, Debug)]
pub enum SwitchInput {
    /// It has looked at the directory.
    View(MoveView),
    /// A signal tells it to end.
    Interrupt,
    /// The answer to `Withdraw`: whether the request was still open.
    Withdrawn(bool),
}

/// What the command does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwitchOutput {
    /// Show how far it is.
    Progress(String),
    /// Ask this attempt for the switch.
    Ask(u64),
    /// Take the request back.
    Withdraw,
    /// End.
    End(SwitchOutcome),
}

/// How the command ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwitchOutcome {
    /// It was only to show this.
    Status(String),
    /// A quorum has served as Ringbolt.
    Switched,
    /// No move runs there.
    NoMove,
    /// It has no request, and no member switches because of it.
    CalledOff(String),
    /// The members go on without the command.
    Unfinished(String),
    /// What has failed.
    Failed(String),
}

#[derive(Clone, Debug)]
enum SwitchPhase {
    Watching,
    Asked {
        attempt: u64,
        since: Tick,
    },
    Withdrawing(String),
    /// etcd is fenced since then. The member was last seen to run at `seen`.
    Starting {
        since: Tick,
        seen: Tick,
    },
}

/// One run of `utl move`.
#[derive(Debug)]
pub struct SwitchCommand {
    waits: bool,
    switches: bool,
    phase: SwitchPhase,
    /// The last line of progress, and when the next one may follow.
    shown: (String, Tick),
}

impl SwitchCommand {
    /// With the flags `--wait` and `--switch`.
    #[must_use]
    pub fn new(waits: bool, switches: bool) -> SwitchCommand {
        SwitchCommand { waits, switches, phase: SwitchPhase::Watching, shown: Default::default() }
    }

    /// Takes one input.
    pub fn step(&mut self, now: Tick, input: SwitchInput, out: &mut Vec<SwitchOutput>) {
        let outcome = match (self.phase.clone(), input) {
            (_, SwitchInput::View(view)) if view.is_blank => {
                Some(SwitchOutcome::Failed(BLANK.to_owned()))
            }
            (_, SwitchInput::View(view)) if view.is_fenced => self.after_fence(now, &view, out),
            (SwitchPhase::Asked { attempt, since }, SwitchInput::View(view)) => {
                self.await_switch(now >= since.plus_ms(SWITCH_MS), attempt, view, out)
            }
            (_, SwitchInput::View(view)) => self.watch(now, &view, out),
            (SwitchPhase::Asked { .. }, SwitchInput::Interrupt) => {
                self.withdraw("interrupted", out)
            }
            (SwitchPhase::Starting { .. }, SwitchInput::Interrupt) => {
                let state = "interrupted after etcd was fenced, and the switch goes on";
                Some(SwitchOutcome::Unfinished(state.to_owned()))
            }
            (_, SwitchInput::Interrupt) => {
                Some(SwitchOutcome::CalledOff("interrupted before it asked for a switch".into()))
            }
            (SwitchPhase::Withdrawing(why), SwitchInput::Withdrawn(true)) => {
                Some(SwitchOutcome::CalledOff(format!("{why}, so the switch is called off")))
            }
            (SwitchPhase::Withdrawing(why), SwitchInput::Withdrawn(false)) => {
                let state = "the order was given already, so the switch may still go on";
                Some(SwitchOutcome::Unfinished(format!("{why}; {state}")))
            }
            (phase, SwitchInput::Withdrawn(_)) => unreachable!("{phase:?} withdraws nothing"),
        };
        out.extend(outcome.map(SwitchOutput::End));
    }

    fn watch(
        &mut self,
        now: Tick,
        view: &MoveView,
        out: &mut Vec<SwitchOutput>,
    ) -> Option<SwitchOutcome> {
        if !view.is_running {
            return Some(SwitchOutcome::NoMove);
        }
        let no_attempt = || "etcd runs, and no attempt to move does\n".to_owned();
        let mut text = view.report.as_ref().map_or_else(no_attempt, MoveReport::to_string);
        text.extend(view.problem.iter().map(|why| format!("Last problem: {why}\n")));
        match view.report.as_ref().filter(|report| report.is_ready()) {
            Some(report) if self.switches => {
                self.phase = SwitchPhase::Asked { attempt: report.status.attempt, since: now };
                out.push(SwitchOutput::Ask(report.status.attempt));
                None
            }
            None if self.waits && view.is_stopped => {
                Some(SwitchOutcome::Failed(view.problem.clone().unwrap_or(text)))
            }
            None if self.waits => {
                self.show(now, text.trim_end().replace('\n', ";").replace("  ", " "), out);
                None
            }
            None if self.switches => {
                Some(SwitchOutcome::Failed(format!("not all are ready: {text}")))
            }
            _ => Some(SwitchOutcome::Status(text)),
        }
    }

    fn await_switch(
        &mut self,
        is_overdue: bool,
        attempt: u64,
        view: MoveView,
        out: &mut Vec<SwitchOutput>,
    ) -> Option<SwitchOutcome> {
        let failed =
            |why: &str| SwitchOutcome::Failed(format!("this member has not switched: {why}"));
        let has_ended = view.report.is_none_or(|report| report.status.attempt != attempt);
        match view.problem {
            _ if !view.is_running => Some(failed(
                "it has stopped; start it again, and it follows if another member has switched",
            )),
            Some(why) if !view.has_request => Some(failed(&why)),
            _ if has_ended && view.has_request => self.withdraw("the attempt has ended", out),
            _ if is_overdue => self.withdraw("the member does not answer", out),
            _ => None,
        }
    }

    fn withdraw(&mut self, why: &str, out: &mut Vec<SwitchOutput>) -> Option<SwitchOutcome> {
        self.phase = SwitchPhase::Withdrawing(why.to_owned());
        out.push(SwitchOutput::Withdraw);
        None
    }

    fn after_fence(
        &mut self,
        now: Tick,
        view: &MoveView,
        out: &mut Vec<SwitchOutput>,
    ) -> Option<SwitchOutcome> {
        const WAITING: &str = "etcd is fenced here, and Ringbolt waits for a quorum";
        let (since, seen) = match self.phase {
            SwitchPhase::Starting { since, seen } => {
                (since, if view.is_running { now } else { seen })
            }
            _ => (now, now),
        };
        self.phase = SwitchPhase::Starting { since, seen };
        if view.has_served {
            Some(SwitchOutcome::Switched)
        } else if now >= seen.plus_ms(RESTART_MS) {
            let why = view.problem.as_deref().unwrap_or("see its log");
            Some(SwitchOutcome::Failed(format!(
                "etcd is fenced here, and Ringbolt has stopped before it served: {why}; fix that, \
                 and start the member again to finish the switch"
            )))
        } else if view.is_running && !self.waits && !self.switches {
            Some(SwitchOutcome::Status(format!("{WAITING}\n")))
        } else if now >= since.plus_ms(QUORUM_MS) {
            let remedy =
                "run `ringbolt utl move` on the other members, and start those that are down";
            Some(SwitchOutcome::Unfinished(format!("{WAITING}: {remedy}")))
        } else {
            if now >= since.plus_ms(PROGRESS_MS) {
                self.show(now, WAITING.to_owned(), out);
            }
            None
        }
    }

    fn show(&mut self, now: Tick, line: String, out: &mut Vec<SwitchOutput>) {
        if line != self.shown.0 && now >= self.shown.1 {
            self.shown = (line.clone(), now.plus_ms(PROGRESS_MS));
            out.push(SwitchOutput::Progress(line));
        }
    }
}
