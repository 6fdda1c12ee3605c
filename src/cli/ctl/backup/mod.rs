//! `ringbolt backup`: continuous backup through the client API, of Ringbolt or of etcd.
//!
//! Invariants:
//! - A gap in the archive is logged, exported as a metric, and shown by `status`.
//! - A restore that fails leaves no file.
//!
//! Must not: show a key or a credential.
//!
//! Tests: tests/go/backup_test.go.

mod inspect;
mod restore;
mod run;
mod undo;

use std::sync::Mutex;

use super::args::CtlArgs;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::backup::shell::{self, BackupStorage, S3Settings, ScratchDir};
use crate::backup::{Archive, ArchiveError, Keys};
use crate::base::Tick;
use crate::config::go;
use crate::console::flag::{ToolFlag, flag};
use crate::console::progress::ProgressLine;
use crate::console::units;
use crate::runtime::clock::Clock;
use crate::runtime::storage::file::{self, TempFile};

pub(super) const COMMANDS: [CtlCommand; 8] = [
    run::COMMAND,
    inspect::STATUS,
    restore::COMMAND,
    inspect::VERIFY,
    undo::LOG,
    undo::GET,
    undo::UNDELETE,
    KEYGEN,
];

const ARCHIVE: ToolFlag =
    flag("archive", "", "a directory, or s3://BUCKET/PREFIX; also RINGBOLT_ARCHIVE");
const KEY_FILE: ToolFlag =
    flag("key-file", "", "the file from `backup keygen`; also RINGBOLT_KEY_FILE");
const NO_ENCRYPTION: ToolFlag =
    flag("no-encryption", "false", "write and accept objects that anyone can read");
const S3_ENDPOINT: ToolFlag =
    flag("s3-endpoint", "", "URL of the S3 server; empty: as the AWS_ variables say");
const S3_ROLE: ToolFlag =
    flag("s3-instance-role", "false", "ask the cloud's metadata address for credentials");
const SCRATCH: ToolFlag = flag("scratch-dir", "/var/tmp", "folder with room for two snapshots");

const KEYGEN: CtlCommand = CtlCommand {
    name: "backup keygen",
    words: "",
    about: "Adds a new key to the key file. The newest key encrypts, and all decrypt. Keep a copy \
            of the file away from the cluster: without it the archive is lost.",
    flags: &[KEY_FILE],
    run: keygen,
};

impl From<String> for CtlError {
    fn from(text: String) -> CtlError {
        CtlError::new(ERROR, text)
    }
}

impl From<ArchiveError> for CtlError {
    fn from(why: ArchiveError) -> CtlError {
        why.text.into()
    }
}

/// A flag's value, or else that of its variable.
fn setting(args: &CtlArgs, name: &str) -> Option<String> {
    let variable =
        || std::env::var(format!("RINGBOLT_{}", name.to_uppercase().replace('-', "_"))).ok();
    Some(args.text(name).to_owned())
        .filter(|it| !it.is_empty())
        .or_else(variable)
        .filter(|it| !it.is_empty())
}

fn keygen(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("keygen accepts no arguments; the file follows --key-file")?;
    let path = setting(&ctl.args, "key-file");
    let path = path.ok_or_else(|| CtlError::new(BAD_ARGS, "name the file in --key-file"))?;
    let mut draft = TempFile::create(&path)?;
    let old = if std::path::Path::new(&path).exists() { file::read(&path)? } else { String::new() };
    let key: String = shell::random::<32>()?.iter().map(|byte| format!("{byte:02x}")).collect();
    let text = format!(
        "{old}{}# {}\n{key}\n",
        if old.is_empty() || old.ends_with('\n') { "" } else { "\n" },
        units::date(Clock::unix_ms())
    );
    let count = Keys::parse(&text).map_err(|why| format!("{path}: {why}"))?.count();
    draft.write(text.as_bytes()).and_then(|()| draft.finish())?;
    ctl.say(format!(
        "Added key {count} to {path}. Keep a copy elsewhere, and restart `backup run`\n"
    ))
}

/// The archive, and where it is.
fn open_archive(
    args: &CtlArgs,
    is_written: bool,
) -> Result<(Box<dyn Archive + Send>, String), CtlError> {
    let place = setting(args, "archive");
    let place = place
        .ok_or_else(|| CtlError::new(BAD_ARGS, "name a directory or a bucket in --archive"))?;
    let variables = std::env::vars_os()
        .filter_map(|(name, it)| Some((name.into_string().ok()?, it.into_string().ok()?)));
    let s3 = S3Settings {
        variables: variables.filter(|(name, _)| name.starts_with("AWS_")).collect(),
        endpoint: args.text("s3-endpoint").to_owned(),
        may_ask_metadata: args.is_on("s3-instance-role"),
    };
    Ok(shell::open(&place, &s3, is_written)?)
}

fn open_storage(args: &CtlArgs, is_written: bool) -> Result<BackupStorage, CtlError> {
    let read =
        |path: String| Keys::parse(&file::read(&path)?).map_err(|why| format!("{path}: {why}"));
    let mut keys = setting(args, "key-file").map(read).transpose()?.unwrap_or_default();
    keys.is_plain = args.is_on("no-encryption");
    if keys.count() == 0 && !keys.is_plain {
        let text = "there is no key: make one with `ringbolt backup keygen` and name its file in \
                    --key-file, or give --no-encryption";
        return Err(CtlError::new(BAD_ARGS, text));
    }
    let (archive, place) = open_archive(args, is_written)?;
    Ok(BackupStorage { archive, place, keys, scratch: ScratchDir(args.text("scratch-dir").into()) })
}

/// A flag's length of time in milliseconds. It may begin with days: `7d`, `1d12h`.
fn length_ms(args: &CtlArgs, name: &str) -> Result<u64, CtlError> {
    let text = args.text(name);
    let (days, rest) = text.split_once('d').unwrap_or(("0", text));
    let rest_ns =
        if rest.is_empty() && !text.is_empty() { Some(0) } else { go::parse_duration(rest) };
    let length = days.parse::<u32>().ok().zip(rest_ns.and_then(|ns| u64::try_from(ns).ok()));
    let wrong =
        || CtlError::new(BAD_ARGS, format!("--{name} is a length of time, such as 20m or 7d"));
    length.map(|(days, ns)| u64::from(days) * 86_400_000 + ns / 1_000_000).ok_or_else(wrong)
}

/// Shows on standard error how far a command is. Several threads may add to it.
struct StageProgress {
    clock: Clock,
    is_terminal: bool,
    /// What is done, its bytes so far and in all, and when the next line is due.
    state: Mutex<(&'static str, u64, u64, Tick)>,
}

impl StageProgress {
    fn new() -> StageProgress {
        let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
        let state = Mutex::new(("listing the archive", 0, u64::MAX, Tick(0).plus_ms(1_000)));
        StageProgress { clock: Clock::new(), is_terminal, state }
    }

    fn begin(&self, what: &'static str, bytes: u64) {
        let mut state = self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        // What takes less than a second needs no line.
        *state = (what, 0, bytes, Tick(0).plus_ms(1_000));
    }

    /// No line follows until the next `begin`.
    fn stop(&self) {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner).3 = Tick(u64::MAX);
        self.with_line(|line| line.end());
    }

    fn add(&self, bytes: u64) {
        let mut state = self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (what, done, all, due) = &mut *state;
        *done += bytes;
        let now = self.clock.now();
        if now >= *due {
            *due = now.plus_ms(if self.is_terminal { 200 } else { 5_000 });
            let (percent, time) =
                ((100 * *done / (*all).max(1)).min(100), units::time(now.0 as f64));
            self.with_line(|line| line.line(&format!("{percent:>3} %  {what}, {time}")));
        }
    }

    fn with_line(&self, write: impl FnOnce(&mut ProgressLine<'_>)) {
        write(&mut ProgressLine {
            out: &mut std::io::stderr(),
            is_terminal: self.is_terminal,
            is_quiet: false,
        });
    }
}

impl Drop for StageProgress {
    fn drop(&mut self) {
        self.with_line(|line| line.end());
    }
}
