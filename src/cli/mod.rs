//! Command line of the `ringbolt` binary: turns arguments into an exit code.
//!
//! Invariants:
//! - The server checks all settings before it creates anything.
//! - Only help and the version are printed to the standard streams directly; the rest is logged.
//!
//! Tests: here.

pub mod bench;
pub mod ctl;
mod discovery;
mod new_member;
pub mod utl;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Write};

use crate::base::{COMMIT, VERSION};
use crate::config::{self, Config, CoreChoice, CoreCount, Exit, LogLevel, StdStream};
use crate::log;
use crate::migrate::shell::{self as migrate, Handover};
use crate::runtime::log::{self as logger, LogField};
use crate::runtime::process::machine;
use crate::runtime::process::probe::{self, Cores, Grant};
use crate::runtime::process::rlimits::{check_threads, connections_max};
use crate::runtime::routes::default_host;
use crate::runtime::storage::datadir::{DataDir, DataLocation};

/// Largest configuration file.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// What a member needs to serve, with everything checked that could be refused.
#[derive(Debug)]
pub struct Start {
    /// The configuration.
    pub config: Config,
    /// The open data directory.
    pub data_dir: DataDir,
    /// What the kernel grants.
    pub grant: Grant,
    /// What a move from etcd has left.
    pub handover: Handover,
}

/// Runs a server: reads the configuration, asks the kernel, opens the data directory and hands
/// all of it to `serve`, whose exit code it returns. `args` are those after the program's name.
pub fn server(
    args: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
    (out, err): (&mut dyn Write, &mut dyn Write),
    serve: impl FnOnce(Start) -> i32,
) -> i32 {
    match prepare(args, env) {
        Ok(start) => serve(start),
        Err(Exit::Print { code, stream, text }) => {
            // A reader that closed the stream does not want the text.
            let _ = match stream {
                StdStream::Out => out.write_all(text.as_bytes()),
                StdStream::Err => err.write_all(text.as_bytes()),
            };
            code
        }
        Err(Exit::Refuse { message, fields }) => {
            let mut line = vec![("error", LogField::Text(&message))];
            line.extend(fields.iter().map(|(name, value)| (*name, LogField::Text(value))));
            let caller = concat!(file!(), ":", line!());
            logger::line(LogLevel::Fatal, caller, "failed to start", &line);
            1
        }
    }
}

fn prepare(
    args: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Start, Exit> {
    let refuse = |message: String| Exit::Refuse { message, fields: Vec::new() };
    let args = args
        .map(OsString::into_string)
        .collect::<Result<Vec<String>, OsString>>()
        .map_err(|arg| refuse(format!("the argument {} is no UTF-8", arg.display())))?;
    // A variable that is no text cannot be one of ours.
    let env = env.filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    });
    let (mut config, warnings) = config::load(&args, env, &read_config)?;
    logger::init(&config.log).map_err(refuse)?;
    migrate::translate_if_assigned(&config);
    for warning in &warnings {
        let fields: Vec<(&str, LogField<'_>)> =
            warning.fields.iter().map(|(name, value)| (*name, LogField::Text(value))).collect();
        if logger::is_on(LogLevel::Warn) {
            let caller = concat!(file!(), ":", line!());
            logger::line(LogLevel::Warn, caller, &warning.message, &fields);
        }
    }
    if config.hides_its_address()
        && let Some(host) = default_host()
    {
        log!(Info, "detected default host for advertise", "host" => host);
        config.advertise(&host).map_err(refuse)?;
    }
    let known_shards = DataDir::peek_shards(&config.data_dir).or(config.shards);
    let CoreChoice { cores, reason } = config.cores.choose(machine::size(), known_shards);
    log_config(&config, cores);
    log!(Info, "chose the number of cores", "cores" => cores, "reason" => reason);
    let grant = choose_io(&config, cores).map_err(refuse)?;
    connections_max(grant.cores).map_err(refuse)?;
    check_threads(grant.cores).map_err(refuse)?;
    let shards = config.shards.unwrap_or_else(|| config::shards_by_rule(grant.cores));
    let handover = migrate::before_start(&mut config, &args, shards);
    let refuse = |message| refuse(config.advice(message));
    let handover = handover.map_err(refuse)?;
    let location = DataLocation { root: &config.data_dir, wal_dir: config.wal_dir.as_deref() };
    let data_dir = new_member::open(&config, location, grant.cores).map_err(refuse)?;
    settle(&config, &data_dir).map_err(refuse)?;
    let member = &data_dir.identity.member;
    log!(
        Info,
        if data_dir.is_new { "made a new data directory" } else { "opened the data directory" },
        "data-dir" => data_dir.root.display(),
        "cluster-id" => format_args!("{:x}", member.cluster_id),
        "local-member-id" => format_args!("{:x}", member.member_id),
        "shards" => member.shards,
    );
    log_defragmentation(&config);
    Ok(Start { config, data_dir, grant, handover })
}

/// Checks an open directory against the flags, and brings it to the present layout.
fn settle(config: &Config, data_dir: &DataDir) -> Result<(), String> {
    if data_dir.is_fresh_import() && config.group.founders().len() > 1 {
        return Err(format!(
            "{} is an import of one etcd and so a cluster of one, but --initial-cluster names \
             several members, whose stores would diverge: name only this member and add the \
             others, or restore one snapshot on all",
            data_dir.root.display()
        ));
    }
    for warning in data_dir.warnings.iter().chain(&data_dir.move_below_member()) {
        log!(Warn, warning, "data-dir" => data_dir.root.display());
    }
    Ok(())
}

fn choose_io(config: &Config, cores: u16) -> Result<Grant, String> {
    let wanted = match config.cores {
        CoreCount::Auto | CoreCount::All => Cores::UpTo(cores),
        CoreCount::Exactly(_) => Cores::Exactly(cores),
    };
    let grant = probe::probe(config.io, wanted)?;
    log!(Info, "chose the I/O backend", "io" => grant.io.name(), "reason" => grant.why.as_str());
    if grant.is_short_of(cores) {
        log!(Warn, "there is too little locked memory for all io_urings: the member runs on fewer \
                    cores, or with shorter rings; raise the limit (ulimit -l, LimitMEMLOCK=) or \
                    grant CAP_IPC_LOCK",
             "cores" => grant.cores);
    }
    Ok(grant)
}

fn read_config(path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > CONFIG_BYTES_MAX {
        return Err(io::Error::other("it is larger than 1 MiB"));
    }
    Ok(bytes)
}

/// Logs that there is no defragmentation at start, if the operator asked for one.
fn log_defragmentation(config: &Config) {
    let threshold = config.defrag_threshold_bytes();
    if threshold > 0 {
        log!(
            Info, "Skipping defragmentation",
            "reason" => "free space is used again by itself",
            "bootstrap-defrag-threshold-bytes" => threshold,
        );
    }
}

/// The configuration in force, once.
fn log_config(config: &Config, cores: u16) {
    if !logger::is_on(LogLevel::Info) {
        return;
    }
    let described = config.describe();
    let mut fields = vec![
        ("etcd-version", LogField::Text(config::ETCD_VERSION)),
        ("ringbolt-version", LogField::Text(VERSION)),
        ("git-sha", LogField::Text(COMMIT)),
        ("cores", LogField::Uint(u64::from(cores))),
    ];
    fields.extend(described.iter().map(|(name, value)| (*name, LogField::from(value))));
    let caller = concat!(file!(), ":", line!());
    logger::line(LogLevel::Info, caller, "starting an etcd server", &fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(args: &[&str]) -> (i32, String, String, Option<Start>) {
        let (mut out, mut err, mut start) = (Vec::new(), Vec::new(), None);
        let env = std::iter::empty();
        let args = args.iter().map(OsString::from);
        let code = server(args, env, (&mut out, &mut err), |given| {
            start = Some(given);
            7
        });
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (code, text(out), text(err), start)
    }

    #[test]
    fn exits_are_etcds() {
        let (code, out, err, _) = run(&["--version"]);
        assert!(code == 0 && out.starts_with("etcd Version: ") && err.is_empty());
        let (code, out, err, _) = run(&["--nosuch"]);
        assert!(code == 2 && out.is_empty() && err.starts_with("flag provided but not defined"));
        let (code, out, err, start) = run(&["nosuch"]);
        assert!(code == 1 && out.is_empty() && err.is_empty() && start.is_none());
    }

    #[test]
    fn a_start_holds_all_that_serving_needs() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().join("data");
        let flag = format!("--data-dir={}", dir.display());
        let (code, out, err, start) = run(&[&flag, "--shards=2", "--cores=1", "--log-level=warn"]);
        assert!(code == 7 && out.is_empty() && err.is_empty());
        let start = start.expect("a start");
        assert_eq!((start.grant.cores, start.data_dir.identity.member.shards), (1, 2));
        assert!(start.data_dir.is_new);
        drop(start);
        let (code, ..) = run(&[&flag, "--initial-cluster-state=existing"]);
        assert_eq!(code, 7, "what a directory holds already is not asked again");
    }
}
