//! `set-aside`: moves the data of a stopped member out of the way.

use std::path::Path;

use super::{UtlCommand, UtlError, UtlOutput, location, needed, no_words};
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::offline::shell::replace::{ReplaceError, StoppedDir};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "set-aside",
    words: "",
    about: "Moves the data of a stopped member into a new folder of its data directory, so that \
            the member starts empty. The log of --wal-dir goes there too. Nothing is deleted, and \
            the other commands take that folder as --data-dir.",
    flags: &[
        flag("data-dir", "", "the member's directory"),
        flag("wal-dir", "", "the member's --wal-dir; needed only for etcd, or with a new disk"),
        flag("log-only", "false", "move only an old log in --wal-dir, and leave a restored store"),
    ],
    run,
};

impl From<ReplaceError> for UtlError {
    fn from(why: ReplaceError) -> UtlError {
        why.to_string().into()
    }
}

fn run(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let stopped = StoppedDir::lock(location(dir, args))?;
    let is_log_only = args.flags.is_on("log-only");
    let aside = if is_log_only { stopped.set_log_aside() } else { stopped.set_aside() }?;
    Ok(aside.map_or_else(|| format!("{dir} has no data to set aside\n"), |aside| said(&aside)))
}

pub(super) fn said(aside: &Path) -> String {
    format!("The old data is in {}\n", aside.display())
}
