//! Runs the decisions of `utl move` on a data directory.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use super::fence::Fence;
use super::folder::MoveFolder;
use crate::migrate::switch::{MoveView, SwitchCommand, SwitchInput, SwitchOutcome, SwitchOutput};
use crate::runtime::clock::Clock;
use crate::runtime::process::signals;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What the command says while it runs.
pub(crate) enum SwitchNews<'a> {
    Progress(&'a str),
    Asked,
}

/// Returns how the command has ended, and the signal that has interrupted it. No other thread may
/// run yet.
pub(crate) fn run(
    root: &Path,
    mut command: SwitchCommand,
    tell: &mut dyn FnMut(SwitchNews<'_>),
) -> Result<(SwitchOutcome, Option<i32>), String> {
    let (interrupt, interrupts) = channel();
    let _sender = interrupt.clone();
    let handled = signals::on_interrupt(move |signal| interrupt.send(signal).unwrap_or_default());
    handled.map_err(|why| format!("cannot wait for signals: {why}"))?;
    let (folder, clock) = (MoveFolder::of(root), Clock::new());
    let (mut request, mut signal, mut out) = (None, None, Vec::new());
    let mut inputs = VecDeque::from([SwitchInput::View(look(root, &folder, None)?)]);
    loop {
        let attempt = request.as_ref().map(|(attempt, _)| *attempt);
        let input = match inputs.pop_front() {
            Some(input) => input,
            None => match interrupts.recv_timeout(LOOK_EVERY) {
                Ok(number) => {
                    signal = Some(number);
                    SwitchInput::Interrupt
                }
                Err(_) => SwitchInput::View(look(root, &folder, attempt)?),
            },
        };
        command.step(clock.now(), input, &mut out);
        for output in out.drain(..) {
            match output {
                SwitchOutput::Progress(line) => tell(SwitchNews::Progress(&line)),
                SwitchOutput::Ask(attempt) => {
                    request = Some((attempt, folder.ask_switch(attempt)?));
                    tell(SwitchNews::Asked);
                }
                SwitchOutput::Withdraw => {
                    let is_withdrawn = folder.withdraw(attempt.expect("it has asked"));
                    inputs.push_back(SwitchInput::Withdrawn(is_withdrawn));
                }
                SwitchOutput::End(outcome) => return Ok((outcome, signal)),
            }
        }
    }
}

/// The files are read in the opposite order of their changes, so no state is seen that never was.
fn look(root: &Path, folder: &MoveFolder, attempt: Option<u64>) -> Result<MoveView, String> {
    let (fence, is_running) = (Fence(root.into()), folder.is_running()?);
    let report = folder.report();
    let has_request = attempt.is_some_and(|attempt| folder.has_request(attempt));
    let (is_stopped, problem) = (folder.is_stopped(), folder.problem());
    let is_fenced = fence.has_decoy();
    let is_settled = is_fenced && !folder.exists() && !fence.new_folder().exists();
    let is_blank = is_settled && fence.is_blank();
    let has_served = is_settled && !is_blank;
    Ok(MoveView {
        is_running,
        is_fenced,
        has_served,
        is_blank,
        report,
        problem,
        is_stopped,
        has_request,
    })
}
