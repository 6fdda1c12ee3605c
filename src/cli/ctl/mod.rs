//! `ringbolt ctl`, also under the name `etcdctl`: etcd's command-line client for any server of the
//! etcd API.
//!
//! Invariants:
//! - Commands, flags, variables, output and exit codes are those of etcdctl.
//! - Answers go to standard output byte for byte. Everything else goes to standard error.
//! - When standard output is closed, the command ends without a message.
//!
//! Must not: show a password.
//!
//! Tests: here; tests/go/ctl_test.go compares with etcd's own etcdctl on both servers.

mod about;
mod args;
mod auth;
mod backup;
mod check;
mod connect;
mod doctor;
mod endpoint;
mod insight;
mod kv;
mod lease;
mod lock;
mod member;
mod mirror;
mod move_back;
mod print;
pub(super) mod quote;
mod storage;
mod txn;
mod watch;

use std::ffi::OsString;
use std::io::Write;

use crate::client::{Api, CallFailure, ClientError};
use crate::console::flag::{ToolFlag, flag};
use crate::console::program::{self, Program};
use crate::log;

use args::{CtlArgs, CtlInvocation};
use print::Format;

// etcdctl's exit codes.
const ERROR: i32 = 1;
const BAD_CONNECTION: i32 = 2;
const BAD_FEATURE: i32 = 4;
const BAD_ARGS: i32 = 128;
/// What a shell says of a process that a closed pipe ended.
const CLOSED: i32 = 141;

type CtlCommand = program::Command<fn(&mut Ctl<'_>) -> Result<(), CtlError>>;

/// All commands, by what they are about.
const GROUPS: [(&str, &[CtlCommand]); 14] = [
    ("Keys", &kv::COMMANDS),
    ("Watches", &[watch::COMMAND]),
    ("Leases", &lease::COMMANDS),
    ("Locks and elections", &lock::COMMANDS),
    ("Cluster", &member::COMMANDS),
    ("Servers", &endpoint::COMMANDS),
    ("Emergencies", &[doctor::COMMAND]),
    ("Load and space", &insight::COMMANDS),
    ("Storage", &storage::COMMANDS),
    ("Back to etcd", &[move_back::COMMAND]),
    ("Users and roles", &auth::COMMANDS),
    ("Mirrors", &[mirror::COMMAND]),
    ("Checks", &check::COMMANDS),
    ("This program", &about::COMMANDS),
];

/// The commands of `ringbolt backup`. They connect as those of etcdctl do.
const BACKUP: (&str, &[CtlCommand]) = ("Backup", &backup::COMMANDS);

/// Commands that etcdctl had once, and where they are now.
const MOVED: [(&str, &str); 2] = [
    ("snapshot restore", "etcdutl snapshot restore"),
    ("snapshot status", "etcdutl snapshot status"),
];

fn commands() -> Vec<&'static CtlCommand> {
    GROUPS.iter().flat_map(|(_, commands)| commands.iter()).collect()
}

/// The program with these commands alone.
fn program(commands: &[&'static CtlCommand]) -> Program {
    let chapter = |(title, all): &(&'static str, &'static [CtlCommand])| {
        let has = |own: &&CtlCommand| commands.iter().any(|one| one.name == own.name);
        (*title, all.iter().filter(has).map(CtlCommand::verb).collect())
    };
    let (name, about) = match commands.iter().all(|command| command.name.starts_with("backup ")) {
        true => ("ringbolt", "Continuous backup, and a restore to any moment."),
        false => (
            "etcdctl",
            "Client for servers of the etcd API. This program is ringbolt ctl, or ringbolt under \
             the name etcdctl.",
        ),
    };
    Program {
        name,
        about,
        chapters: GROUPS.iter().chain([&BACKUP]).map(chapter).collect(),
        common: &GLOBAL,
        moved: &MOVED,
    }
}

/// Flags of all commands.
const GLOBAL: [ToolFlag; 21] = [
    flag(
        "endpoints",
        "127.0.0.1:2379",
        "servers, separated by commas; the first that can be reached is used",
    ),
    flag("write-out", "simple", "format of answers: simple, fields, json, protobuf or table"),
    flag("hex", "false", "show keys, values and IDs in hexadecimal"),
    flag("command-timeout", "5s", "time limit for short commands"),
    flag("dial-timeout", "2s", "time limit for connecting"),
    flag("keepalive-time", "2s", "silence before the client pings the server, at least 10s"),
    flag("keepalive-timeout", "6s", "time limit for the answer to a ping"),
    flag("max-request-bytes", "0", "largest request; 0: 2 MiB"),
    flag("max-recv-bytes", "0", "largest answer; 0: 2 GiB"),
    flag("user", "", "name of a user, or name:password"),
    flag("password", "", "the user's password"),
    flag("auth-jwt-token", "", "a token to use instead of a user and a password"),
    flag("cacert", "", "file with the CAs of the server's certificate"),
    flag("cert", "", "file with the client certificate"),
    flag("key", "", "file of that certificate's key"),
    flag("insecure-transport", "true", "false: TLS for endpoints that do not say http or https"),
    flag("insecure-skip-tls-verify", "false", "accept any server certificate; for tests only"),
    flag("discovery-srv", "", "domain whose SRV records name the servers"),
    flag("discovery-srv-name", "", "service name of those records"),
    flag("insecure-discovery", "true", "take servers without TLS from those records"),
    flag("debug", "false", "accepted, changes nothing"),
];

/// Why a command did not do what it should, and the exit code for it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CtlError {
    code: i32,
    /// Empty if all was said already.
    text: String,
    failure: CallFailure,
}

impl From<ClientError> for CtlError {
    fn from(ClientError { failure, is_login, text }: ClientError) -> CtlError {
        CtlError { code: if is_login { BAD_CONNECTION } else { ERROR }, text, failure }
    }
}

impl CtlError {
    fn new(code: i32, text: impl Into<String>) -> CtlError {
        CtlError { code, text: text.into(), failure: CallFailure::Other }
    }

    /// The same, and what it made impossible.
    fn within(self, what: &str) -> CtlError {
        CtlError { text: format!("{what} ({})", self.text), ..self }
    }

    fn with_code(self, code: i32) -> CtlError {
        CtlError { code, ..self }
    }
}

/// A command under way.
struct Ctl<'s> {
    args: CtlArgs,
    format: Format,
    out: &'s mut dyn Write,
    err: &'s mut dyn Write,
}

impl Ctl<'_> {
    /// Writes to the output, at once.
    fn say(&mut self, bytes: impl AsRef<[u8]>) -> Result<(), CtlError> {
        let written = self.out.write_all(bytes.as_ref()).and_then(|()| self.out.flush());
        written.map_err(|_| CtlError::new(CLOSED, ""))
    }

    /// Writes to the other stream. A reader that closed it does not want the text.
    fn warn(&mut self, text: &str) {
        let _ = writeln!(self.err, "{text}");
    }

    fn connect(&mut self) -> Result<Api, CtlError> {
        self.args.connect()
    }
}

/// Runs a command line and gives the exit code.
pub fn main(
    words: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
    streams: (&mut dyn Write, &mut dyn Write),
) -> i32 {
    main_of(&commands(), words, env, streams)
}

/// The same for `ringbolt backup`. The words begin with `backup`.
pub fn backup(
    words: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
    streams: (&mut dyn Write, &mut dyn Write),
) -> i32 {
    main_of(&BACKUP.1.iter().collect::<Vec<_>>(), words, env, streams)
}

fn main_of(
    commands: &[&'static CtlCommand],
    words: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
    (out, err): (&mut dyn Write, &mut dyn Write),
) -> i32 {
    // A variable that is no text cannot be one of ours.
    let env =
        env.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    match run(commands, words.map(OsString::into_encoded_bytes), env, out, err) {
        Ok(()) => 0,
        Err(CtlError { code, text, .. }) => {
            if !text.is_empty() {
                let _ = writeln!(err, "Error: {text}");
            }
            code
        }
    }
}

fn run(
    commands: &[&'static CtlCommand],
    words: impl Iterator<Item = Vec<u8>>,
    env: impl Iterator<Item = (String, String)>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Result<(), CtlError> {
    let mut words = words.peekable();
    if words.next_if(|first| first == b"__complete").is_some() {
        let _ = out.write_all(program(commands).complete(words).as_bytes());
        return Ok(());
    }
    let mut args = match CtlInvocation::parse(commands, words)? {
        CtlInvocation::Run(args) => args,
        CtlInvocation::Help(text) => {
            let _ = out.write_all(text.as_bytes());
            return Ok(());
        }
    };
    for variable in args.read_env(env)? {
        log!(Warn, "unrecognized environment variable", "environment-variable" => variable);
    }
    // What an unset variable leaves of --cacert=$CA.
    if let Some(name) = ["cert", "key", "cacert"].into_iter().find(|name| args.is_empty(name)) {
        let text = format!("empty string is passed to --{name} option");
        return Err(CtlError::new(BAD_ARGS, text));
    }
    args.ask_password()?;
    if args.is_on("debug") {
        // A reader that closed the stream does not want the text.
        let _ = err.write_all(args.described().as_bytes());
    }
    let format = Format::read(&args)?;
    let run = args.command.run;
    run(&mut Ctl { args, format, out, err })
}
