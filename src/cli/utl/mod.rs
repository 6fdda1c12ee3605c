//! `ringbolt utl`, also under the name `etcdutl`: commands on the files of a stopped server.
//!
//! Invariants:
//! - Commands, flags and exit codes are etcdutl's. Exit code 0: done. 1: failed, with the reason.
//!   4: unknown output format. 128: the arguments make no sense. Only `diff` follows diff(1)
//!   instead, with 1 for differences and 2 for a failure.
//! - Results go to standard output, everything else to standard error.
//!
//! Must not: work on the files of a running server.
//!
//! Tests: in each file, tests/server/reshard.rs, tests/server/diff.rs, tests/go.

mod diff;
mod live_move;
mod print;
mod reshard;
mod salvage;
mod set_aside;
mod small;
mod snapshot;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;

use crate::console::args::{Args, Invocation};
use crate::console::flag::{ToolFlag, flag};
use crate::console::program::{self, Program};
use crate::runtime::storage::datadir::DataLocation;

// etcdutl's exit codes.
const FAILED: i32 = 1;
const BAD_FEATURE: i32 = 4;
const BAD_ARGS: i32 = 128;

/// Where a command says how far it is.
struct UtlOutput<'s> {
    /// For results that come with a failure.
    out: &'s mut dyn Write,
    err: &'s mut dyn Write,
    /// Whether a person watches it.
    is_terminal: bool,
}

/// Why a command did not do what it should, and the exit code for it.
#[derive(Debug)]
struct UtlError {
    code: i32,
    /// Empty if the command's output says it all.
    text: String,
}

impl UtlError {
    /// The words make no sense.
    fn of_words(text: impl Into<String>) -> UtlError {
        UtlError { code: BAD_ARGS, text: text.into() }
    }
}

/// The words were fine.
impl From<String> for UtlError {
    fn from(text: String) -> UtlError {
        UtlError { code: FAILED, text }
    }
}

/// A command, which gives its result as text.
type UtlCommand = program::Command<fn(&Args, &mut UtlOutput<'_>) -> Result<String, UtlError>>;

/// All commands, by origin.
const GROUPS: [(&str, &[UtlCommand]); 2] = [
    (
        "Commands of etcdutl",
        &[
            snapshot::STATUS,
            snapshot::RESTORE,
            small::HASHKV,
            small::DEFRAG,
            small::MIGRATE,
            small::VERSION,
            small::COMPLETION,
        ],
    ),
    (
        "Commands of Ringbolt",
        &[
            snapshot::SAVE,
            salvage::COMMAND,
            set_aside::COMMAND,
            diff::COMMAND,
            snapshot::IMPORT,
            live_move::COMMAND,
            reshard::COMMAND,
        ],
    ),
];

/// Flags of all commands.
const GLOBAL: [ToolFlag; 2] = [
    flag("write-out", "simple", "output format: simple, table, json or fields"),
    flag("timeout", "10s", "accepted without effect; a directory in use is refused at once"),
];

fn program() -> Program {
    let chapter = |(title, commands): &(&'static str, &'static [UtlCommand])| {
        (*title, commands.iter().map(UtlCommand::verb).collect())
    };
    Program {
        name: "etcdutl",
        about: "Works on snapshots and on the data directory of a stopped server. This program is \
                ringbolt utl, or ringbolt under the name etcdutl.",
        chapters: GROUPS.iter().map(chapter).collect(),
        common: &GLOBAL,
        moved: &[],
    }
}

/// Runs the command that the words name and gives the exit code.
pub fn main(
    words: impl Iterator<Item = OsString>,
    (out, err): (&mut dyn Write, &mut dyn Write),
    is_terminal: bool,
) -> i32 {
    let words: Vec<_> = words.map(OsString::into_encoded_bytes).collect();
    let names_diff = words.iter().any(|word| word == diff::COMMAND.name.as_bytes());
    let mut words = words.into_iter().peekable();
    let program = program();
    let done = if words.next_if(|first| first == b"__complete").is_some() {
        Ok(program.complete(words))
    } else {
        match program.parse(words) {
            Ok(Invocation::Help(verbs, path)) => Ok(program.help(&verbs, &path)),
            Ok(Invocation::Run(place, args)) => {
                run(place, &args, &mut UtlOutput { out, err, is_terminal })
            }
            // A mistyped flag must not look like a difference.
            Err(why) if names_diff => Err(diff::trouble(why)),
            Err(why) => Err(why.into()),
        }
    };
    // A closed stream does not change the exit code.
    match done {
        Ok(text) => {
            let _ = out.write_all(text.as_bytes());
            0
        }
        Err(UtlError { code, text }) if text.is_empty() => code,
        Err(UtlError { code, text }) => {
            let _ = writeln!(err, "Error: {text}");
            code
        }
    }
}

fn run(place: usize, args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let mut commands = GROUPS.iter().flat_map(|(_, commands)| commands.iter());
    let command = commands.nth(place).expect("the parser gives places of the same table");
    (command.run)(args, streams).map_err(|failure| match failure.code {
        BAD_ARGS => {
            let text = format!("{} (see etcdutl {} --help)", failure.text, command.name);
            UtlError { text, ..failure }
        }
        _ => failure,
    })
}

/// The only word, which names a file.
fn file(args: &Args) -> Option<String> {
    let [file] = &args.words[..] else { return None };
    Some(String::from_utf8_lossy(file).into_owned())
}

/// Refuses words where a command takes none.
fn no_words(args: &Args) -> Result<(), UtlError> {
    let Some(word) = args.words.first() else { return Ok(()) };
    let text = format!("{:?} is no flag; flags begin with --", String::from_utf8_lossy(word));
    Err(UtlError::of_words(text))
}

/// A data directory, and the folder that `--wal-dir` names.
fn location<'a>(dir: &'a str, args: &'a Args) -> DataLocation<'a> {
    let wal_dir = Some(args.flags.text("wal-dir")).filter(|dir| !dir.is_empty());
    DataLocation { root: Path::new(dir), wal_dir: wal_dir.map(Path::new) }
}

/// A flag's value, which has to be there.
fn needed<'a>(args: &'a Args, name: &str) -> Result<&'a str, String> {
    match args.flags.text(name) {
        "" => Err(format!("required flag(s) {name:?} not set")),
        value => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn called(words: &[&str]) -> (i32, String, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let code = main(words.iter().map(OsString::from), (&mut out, &mut err), false);
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (code, text(out), text(err))
    }

    #[test]
    fn help_goes_to_the_output_and_mistakes_to_the_other() {
        let all: Vec<&UtlCommand> = GROUPS.iter().flat_map(|(_, commands)| *commands).collect();
        for words in [&[][..], &["--help"], &["-h"], &["help"]] {
            let (code, out, err) = called(words);
            assert!(code == 0 && err.is_empty(), "{words:?} {err}");
            assert!(all.iter().all(|command| out.contains(&format!("\n  {} ", command.name))));
        }
        for command in &all {
            let words: Vec<&str> = command.name.split(' ').chain(["--help"]).collect();
            let (code, out, err) = called(&words);
            assert!(code == 0 && err.is_empty(), "{words:?} {err}");
            let mut flags = command.flags.iter().chain(&GLOBAL);
            assert!(flags.all(|flag| out.contains(&format!("--{} ", flag.name))), "{out}");
        }
        let completed = |words: &[&str]| called(&[&["__complete"], words].concat()).1;
        assert_eq!(completed(&["sn"]), "snapshot\n");
        assert_eq!(completed(&["snapshot", ""]), "restore\nsalvage\nsave\nstatus\n");
        assert_eq!(completed(&["defrag", "--d"]), "--data-dir\n");
        assert_eq!(completed(&["defrag", "d"]), "");
        for words in [&["nosuch"][..], &["nosuch", "status"]] {
            let (code, out, err) = called(words);
            assert_eq!((code, &*out), (FAILED, ""));
            assert!(
                err.starts_with("Error: unknown command \"nosuch\" for \"etcdutl\"\n"),
                "{err}"
            );
        }
    }
}
