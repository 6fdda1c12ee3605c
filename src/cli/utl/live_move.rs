//! `move`: checks whether a live move can begin, shows how far it is, and asks for the switch.

use std::path::Path;

use super::{FAILED, UtlCommand, UtlError, UtlOutput, needed, no_words};
use crate::base::shell::shell_word;
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::console::progress::ProgressLine;
use crate::migrate::shell::cancel::cancel;
use crate::migrate::shell::check::check;
use crate::migrate::shell::switch::{self, SwitchNews};
use crate::migrate::switch::{SwitchCommand, SwitchOutcome};
use crate::runtime::storage::datadir::BOLT;

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "move",
    words: "[CLIENT-CERTIFICATE...]",
    about: "Shows how far the members are that run with --move-from.\nWith --switch all of them \
            stop their etcds and go on as Ringbolt. After that etcd cannot start on their \
            directories. Each member keeps the entries of etcd's log that are not known to be \
            committed, and the next leader decides them. Run it on one member. Ctrl-C calls the \
            switch off until it is ordered.\nWith --check it tells whether a move can begin beside \
            the etcd that serves, and changes nothing. Run that on each member.\nWith --cancel it \
            fails if etcd can no longer start on this directory. Otherwise it removes what a \
            stopped move or takeover has left.",
    flags: &[
        flag("data-dir", "", "the member's data directory"),
        flag("check", "false", "check the running etcd, and the certificates of its clients"),
        flag("cancel", "false", "prepare this member's return to etcd, if it has not switched"),
        flag("wait", "false", "first wait until all members are ready"),
        flag("switch", "false", "switch from etcd to Ringbolt; fails unless all members are ready"),
    ],
    run,
};

fn run(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let (waits, switches) = (args.flags.is_on("wait"), args.flags.is_on("switch"));
    let (checks, cancels) = (args.flags.is_on("check"), args.flags.is_on("cancel"));
    if checks && (waits || switches) {
        return Err(UtlError::of_words("--check goes with neither --wait nor --switch"));
    }
    if cancels && (checks || waits || switches) {
        return Err(UtlError::of_words("--cancel goes with none of --check, --wait and --switch"));
    }
    if checks {
        return run_check(args, streams);
    }
    no_words(args)?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    if cancels {
        let is_moving = cancel(Path::new(dir)).map_err(|why| format!("{dir}: {why}"))?;
        let rest = if is_moving { "; the move ends when the member stops" } else { "" };
        return Ok(format!("This member has not switched, and etcd can start on {dir}{rest}\n"));
    }
    let is_terminal = streams.is_terminal;
    let mut progress = ProgressLine { out: &mut *streams.err, is_terminal, is_quiet: false };
    let command = SwitchCommand::new(waits, switches);
    let ended = switch::run(Path::new(dir), command, &mut |news| match news {
        SwitchNews::Progress(line) => progress.line(line),
        SwitchNews::Asked => progress.note("All members prepare the switch, while etcd serves"),
    });
    progress.end();
    let (outcome, signal) = ended?;
    let text = match outcome {
        SwitchOutcome::Status(text) => return Ok(text),
        SwitchOutcome::Switched => return Ok("This member has switched to Ringbolt\n".to_owned()),
        SwitchOutcome::NoMove if !Path::new(dir).join(BOLT).exists() => format!(
            "no move runs in {dir}, which has no data of etcd: check --data-dir; if the member has \
             lost its disk, put etcd back on this node, and replace the member"
        ),
        SwitchOutcome::NoMove => {
            format!("no move runs in {dir}: start the member with --move-from")
        }
        SwitchOutcome::CalledOff(why) => format!("{why}; etcd serves on"),
        SwitchOutcome::Unfinished(state) => format!(
            "{state}; `ringbolt utl move --data-dir {} --wait` shows how it ends, and after a \
             switch `ringbolt ctl move-back` returns to etcd",
            shell_word(dir)
        ),
        SwitchOutcome::Failed(why) => why,
    };
    Err(UtlError { code: signal.map_or(FAILED, |signal| 128 + signal), text })
}

fn run_check(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let dir = Some(args.flags.text("data-dir")).filter(|dir| !dir.is_empty());
    let files = args.words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
    let findings = check(dir.map(Path::new), &files.collect::<Vec<_>>())?;
    if findings.problems() == 0 {
        return Ok(format!("{findings}The move can begin on this member.\n"));
    }
    // A closed stream does not change the exit code.
    let _ = write!(streams.out, "{findings}");
    Err("the move cannot begin: fix each PROBLEM, and check again".to_owned().into())
}
