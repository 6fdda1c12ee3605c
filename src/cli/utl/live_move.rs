//! `move`: shows how far a live move is, and gives the order to switch.

use std::path::Path;
use std::time::Duration;

use super::{UtlCommand, UtlError, UtlOutput, needed, no_words};
use crate::cli::args::Args;
use crate::cli::flag::flag;
use crate::cli::progress::ProgressLine;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::moving::{MoveFolder, MoveReport};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "move",
    words: "",
    about: "Shows how far the members are that run with --move-from.\nWith --switch all of them \
            stop their etcds and go on as Ringbolt. After that etcd cannot start on their \
            directories. Each member keeps the entries of etcd's log that are not known to be \
            committed, and the next leader decides them. Run it on one member.",
    flags: &[
        flag("data-dir", "", "the member's data directory"),
        flag("wait", "false", "first wait until all members are ready"),
        flag("switch", "false", "switch from etcd to Ringbolt; fails unless all members are ready"),
    ],
    run,
};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The members give up after 70 s. The command waits longer only if they hang.
const SWITCH_MS: u64 = 120_000;
const SWITCHED: &str = "This member has switched to Ringbolt\n";

fn run(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let folder = MoveFolder::of(Path::new(dir));
    let is_terminal = streams.is_terminal;
    let mut progress = ProgressLine { out: &mut *streams.err, is_terminal, is_quiet: false };
    let mut shown = String::new();
    let (report, text) = loop {
        if folder.is_fenced() {
            progress.end();
            return Ok(SWITCHED.to_owned());
        }
        if !folder.is_running()? {
            return Err(format!("no move runs in {dir}: start the member with --move-from").into());
        }
        let report = folder.report();
        let text = describe(report.as_ref(), folder.problem());
        if !args.flags.is_on("wait") || report.as_ref().is_some_and(is_ready) {
            break (report, text);
        }
        if text != shown {
            progress.line(&text.trim_end().replace('\n', ";").replace("  ", " "));
            shown = text;
        }
        pause(10 * LOOK_EVERY);
    };
    progress.end();
    if !args.flags.is_on("switch") {
        return Ok(text);
    }
    let report = report.filter(is_ready).ok_or_else(|| format!("not all are ready: {text}"))?;
    progress.note("All members prepare the switch, while etcd serves");
    Ok(switch(&folder, report.status.attempt).map(|()| SWITCHED.to_owned())?)
}

fn is_ready(report: &MoveReport) -> bool {
    report.status.waits_for.is_empty() && report.etcd_error.is_none()
}

fn switch(folder: &MoveFolder, attempt: u64) -> Result<(), String> {
    folder.ask_switch(attempt)?;
    let clock = Clock::new();
    let deadline = clock.now().plus_ms(SWITCH_MS);
    while clock.now() < deadline {
        let failure = match folder.is_running()? {
            true => (!folder.is_asked(attempt)).then(|| folder.problem()).flatten(),
            false => Some("the member has stopped".to_owned()),
        };
        match failure {
            _ if folder.is_fenced() => return Ok(()),
            Some(why) => return Err(format!("this member has not switched: {why}")),
            None => pause(LOOK_EVERY),
        }
    }
    Err("the member does not answer, and may still switch: see its log".to_owned())
}

fn describe(report: Option<&MoveReport>, problem: Option<String>) -> String {
    let mut text = report.map_or("etcd runs, and no attempt to move does\n".to_owned(), |report| {
        let MoveReport { etcd_version, etcd_error, status } = report;
        let head = match (etcd_error, &status.waits_for[..]) {
            (Some(why), _) => format!("takes no write of the move: {why}"),
            (None, []) => "serves; all members are ready for --switch".to_owned(),
            (None, names) => format!("serves; waiting for {}", names.join(", ")),
        };
        let width = status.members.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        let rows = status.members.iter().map(|(name, stage)| format!("  {name:width$}  {stage}\n"));
        format!("etcd {etcd_version} {head}\n{}", rows.collect::<String>())
    });
    text.extend(problem.map(|why| format!("Last problem: {why}\n")));
    text
}
