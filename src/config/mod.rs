//! Configuration: flags, `ETCD_*` variables and the YAML file, read once into an immutable
//! `Config`.
//!
//! Invariants:
//! - Invalid settings are refused before any file is touched.
//! - A flag that affects security or durability and is not implemented is refused, unless to
//!   ignore it is safer.
//!
//! Must not: read files, the environment or a clock by itself; the caller passes them in.
//!
//! Tests: here.

mod advertise;
mod args;
mod cores;
mod describe;
pub(crate) mod discovery;
mod document;
mod etcd_release;
mod flag;
mod gates;
pub(crate) mod go;
mod group;
mod help;
mod processors;
mod table;
mod tls;
mod token;
mod url;
mod validate;
mod yaml;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

pub use args::{args_of_etcd, is_own_variable, split_unknown_flags};
pub use cores::{CoreChoice, CoreCount, MachineSize};
pub use describe::{DescribedValue, without_passwords};
pub use etcd_release::EtcdRelease;
pub use gates::Gates;
pub use group::{Founder, InitialCluster};
pub use tls::{Pair, Tls, TlsVersion};
pub use token::TokenConfig;
pub use url::{Resolve, Scheme, Url};

use crate::base::{COMMIT, VERSION};
use args::GivenSettings;

/// The etcd release whose contract is kept: `/version`, Status and metrics say this one.
pub const ETCD_VERSION: &str = "3.7.3";
/// The group's version, with its patch number.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The quota in force when none is given.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// How the log becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalSync {
    /// Writes with O_DSYNC.
    Dsync,
    /// A write and, linked after it, an fdatasync.
    Fdatasync,
}

/// How the cores talk to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoChoice {
    /// With io_uring where that can be had, and else with epoll.
    Auto,
    /// With io_uring, or not at all.
    Uring,
    /// With epoll and disk threads.
    Epoll,
}

/// How much history the server keeps by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// All of it.
    Off,
    /// That of this long.
    PeriodMs(u64),
    /// This many revisions.
    Revisions(i64),
}

/// How severe a line of the log is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum LogLevel {
    /// For debugging.
    Debug,
    /// What a person may want to know later.
    Info,
    /// What a person should look at some time.
    Warn,
    /// What a person should look at now.
    Error,
    /// A broken invariant.
    Panic,
    /// The last line before the end.
    Fatal,
}

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object.
    Json,
    /// Columns, for people.
    Console,
}

/// Where lines of the log go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The end of a file.
    File(PathBuf),
    /// The end of a file that is replaced when it is full.
    Rotating(PathBuf, LogRotation),
}

/// What `--log-rotation-config-json` says. The names are its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(default)]
pub struct LogRotation {
    /// MiB of a file; 0: 100.
    pub maxsize: u32,
    /// Days for which an old file is kept; 0: no limit.
    pub maxage: u32,
    /// Old files that are kept; 0: all.
    pub maxbackups: u32,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

impl LogRotation {
    /// Bytes of a file.
    #[must_use]
    pub fn bytes_max(self) -> u64 {
        u64::from(if self.maxsize == 0 { 100 } else { self.maxsize }) << 20
    }
}

/// The log's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Least severe level that is written.
    pub level: LogLevel,
    /// What a line looks like.
    pub format: LogFormat,
    /// Where lines go; never empty.
    pub outputs: Vec<LogOutput>,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
        }
    }
}

/// Where spans go, and which calls have them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// The collector.
    pub address: String,
    /// The name of the service.
    pub service: String,
    /// The name of this member; may be empty.
    pub instance: String,
    /// Calls of a million that are traced, of those whose caller has no trace.
    pub rate: u32,
}

/// Whom a member waits for before it takes over from etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeOver {
    /// All voters.
    All,
    /// A quorum of them.
    Majority,
}

/// What changes of members are allowed.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    /// Most members without a vote.
    pub learners_max: usize,
    /// Whether a change is refused that could leave the group without a quorum.
    pub is_strict: bool,
    /// Whether this member goes on alone, since the others are lost.
    pub is_forced: bool,
    /// Whether the operator says that this member has never run.
    pub is_first_start: bool,
}

impl Default for Membership {
    fn default() -> Membership {
        Membership { learners_max: 1, is_strict: true, is_forced: false, is_first_start: false }
    }
}

/// The configuration in force. Frozen: it is read at start and never changes.
#[derive(Clone, Debug)]
pub struct Config {
    /// The given flags, for the log.
    settings: GivenSettings,
    /// The names of the flags on the command line as they were typed, and `feature-gates=NAME` for
    /// each gate. `force-new-cluster` is among them however it was given.
    pub typed_flags: Vec<String>,
    /// The member's name.
    pub name: String,
    /// Where the data lives.
    pub data_dir: PathBuf,
    /// Where the log lies, if not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `None`: a directory on which an etcd has served is refused.
    pub take_over: Option<TakeOver>,
    /// The etcd that serves on its directory until all members switch.
    pub move_from: Option<PathBuf>,
    /// What goes into the IDs when the data directory is made.
    pub group: InitialCluster,
    /// Why `--initial-cluster` cannot be read. That counts only for a new data directory.
    pub unread_members: Option<String>,
    /// Time between heartbeats.
    pub heartbeat_ms: u64,
    /// Time without a heartbeat until an election.
    pub election_ms: u64,
    /// Whether elections ask first.
    pub pre_vote: bool,
    /// Where clients are served, sorted.
    pub listen_client: Vec<Url>,
    /// Where clients are served HTTP alone; if anywhere, `listen_client` serves gRPC alone.
    pub listen_client_http: Vec<Url>,
    /// Where peers will be served, sorted.
    pub listen_peer: Vec<Url>,
    /// Where metrics and probes alone are served, sorted.
    pub listen_metrics: Vec<Url>,
    /// TLS where clients are served and their URLs ask for it.
    pub client_tls: Option<Tls>,
    /// TLS between members.
    pub peer_tls: Option<Tls>,
    /// TLS for calls to members with such URLs, or what is wrong with its flags.
    pub peer_dial_tls: Result<Tls, String>,
    /// What MemberList says of this member, byte for byte.
    pub advertise_client: Vec<Url>,
    /// What changes of members are allowed.
    pub membership: Membership,
    /// Whether sockets share their port with other processes.
    pub socket_reuse_port: bool,
    /// Bytes of the store above which adding writes are refused; `None`: no quota.
    pub quota_bytes: Option<u64>,
    /// Most operations of a transaction.
    pub max_txn_ops: usize,
    /// Largest write.
    pub max_request_bytes: usize,
    /// Limits that etcd does not have by default.
    pub limits: ClientLimits,
    /// Least time between two pings of a client.
    pub keepalive_min_time_ms: u64,
    /// Silence until the server pings; 0: never.
    pub keepalive_interval_ms: u64,
    /// Time for the answer; 0: no limit.
    pub keepalive_timeout_ms: u64,
    /// Time between progress notices.
    pub watch_progress_interval_ms: u64,
    /// How much history the server keeps by itself.
    pub auto_compaction: AutoCompaction,
    /// What a password's hash costs, as a power of two.
    pub bcrypt_cost: u32,
    /// The tokens that users get.
    pub tokens: TokenConfig,
    /// Origins that HTTP answers; `None`: all.
    pub cors: Option<Vec<String>>,
    /// Whether those were named by the operator; else no page may call the API.
    pub pages_may_call: bool,
    /// Whether the API can be called in JSON.
    pub has_gateway: bool,
    /// Host names that HTTP requests in the clear may be for; `None`: all.
    pub host_whitelist: Option<Vec<String>>,
    /// Whether the histogram of calls is exported.
    pub extensive_metrics: bool,
    /// `None`: no call is traced.
    pub tracing: Option<Tracing>,
    /// The log.
    pub log: LogConfig,
    /// Requests that take longer to apply are logged and counted.
    pub warn_apply_ns: u64,
    /// Unary calls that take longer are logged.
    pub warn_unary_ns: u64,
    /// Time between two comparisons of the store with other members; 0: there are none.
    pub corrupt_check_ms: u64,
    /// The same for the hashes of compactions; 0: there are none.
    pub compact_hash_check_ms: u64,
    /// The feature gates.
    pub gates: Gates,
    /// Cores to run on.
    pub cores: CoreCount,
    /// How they talk to the kernel.
    pub io: IoChoice,
    /// Shards of a new data directory; `None`: by rule.
    pub shards: Option<u16>,
    /// How the log becomes durable.
    pub wal_sync: WalSync,
    /// Writes in flight per lane.
    pub wal_depth: usize,
    /// Size of a log segment.
    pub wal_segment_bytes: u64,
    /// Bytes of pages in memory; `None`: by rule.
    pub page_cache_bytes: Option<u64>,
    /// Bytes of changes in memory that are not on pages yet; `None`: by rule.
    pub memtable_bytes: Option<u64>,
    /// Bytes of log that stay on disk for other members after a checkpoint.
    pub log_retention_bytes: u64,
    /// The processor of each core; empty: the server chooses.
    pub processors: Vec<usize>,
    /// What the keys of Kubernetes begin with.
    pub kubernetes_prefix: String,
    /// Bytes of the writes that are in flight at a time; 0: no limit.
    pub write_window_bytes: u64,
    /// The longest time for which a busy leader lets writes gather.
    pub write_delay_ns: u64,
    /// The storage format of a cluster that this member founds.
    pub initial_format: crate::base::format::StorageFormat,
    /// The file of `--config-file`. Flags and variables are ignored beside it.
    pub file: Option<String>,
    /// This process has taken over from etcd. No flag sets it.
    pub has_moved: bool,
    /// Rest between two passes over all pages; 0: there are none.
    pub page_scrub_interval_ms: u64,
    /// The least time between two audits; 0: there are none.
    pub audit_interval_ms: u64,
    /// The member exits if a core sleeps for so long while work waits; 0: never.
    pub core_stall_timeout_ms: u64,
    /// Changes after which a checkpoint is due.
    pub checkpoint_records: u64,
}

impl Config {
    /// Adds to an advice about flags where they belong, if a file has the settings.
    #[must_use]
    pub fn advice(&self, text: String) -> String {
        match &self.file {
            Some(file) if text.contains(" --") => format!(
                "{text}; this member ignores flags beside --config-file, so write `--name=value` \
                 as `name: value` into {file}, and `--name` as `name: true`"
            ),
            _ => text,
        }
    }

    /// Where clients reach this member, as it tells them and other members.
    #[must_use]
    pub fn client_urls(&self) -> Vec<String> {
        self.advertise_client.iter().map(|url| url.as_str().to_owned()).collect()
    }
}

/// What protects a member from its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Open connections.
    pub connections: usize,
    /// Calls under way on one connection.
    pub streams: u32,
    /// Snapshots under way.
    pub snapshots: usize,
    /// Passwords that wait for their hash; `None`: by rule.
    pub waiting_logins: Option<usize>,
    /// Memory of answers that no client has taken; `None`: by rule.
    pub answers_bytes: Option<usize>,
    /// Time for which a client may leave an answer unread; 0: no limit.
    pub unread_ms: u64,
}

/// Bytes of changes in memory for work on the files of a server that is stopped, where the process
/// may use `memory`. Every full layer writes much of a large store again, and no start waits for
/// the log of one.
#[must_use]
pub fn offline_memtable_by_rule(memory: u64) -> u64 {
    (memory / 16).clamp(crate::base::memory::MemoryBudget::new(memory).memtable_bytes(), 1 << 30)
}

/// Shards of a new data directory on a machine of `cores` cores: a quarter of them, one on up to
/// four cores, at most 16.
#[must_use]
pub fn shards_by_rule(cores: u16) -> u16 {
    (cores / 4).clamp(1, crate::base::limits::SHARDS_MAX)
}

/// Something the operator should know, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The sentence.
    pub message: String,
    /// What it is about.
    pub fields: Vec<(&'static str, String)>,
}

impl Warning {
    fn new(message: impl Into<String>) -> Warning {
        Warning { message: message.into(), fields: Vec::new() }
    }

    fn field(mut self, name: &'static str, value: &str) -> Warning {
        self.fields.push((name, value.to_owned()));
        self
    }
}

/// Which stream a text goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StdStream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

/// Why no server starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The text is the whole answer.
    Print {
        /// The process's exit code.
        code: i32,
        /// Where the text goes.
        stream: StdStream,
        /// The text, with its last newline.
        text: String,
    },
    /// The configuration is refused: one fatal line of the log, exit 1.
    Refuse {
        /// The sentence.
        message: String,
        /// What it is about.
        fields: Vec<(&'static str, String)>,
    },
}

impl Exit {
    fn refuse(message: impl Into<String>) -> Exit {
        Exit::Refuse { message: message.into(), fields: Vec::new() }
    }
}

/// Reads a file's bytes, for the configuration file.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

/// Reads the configuration. `args` are those after the program's name.
///
/// # Errors
/// [`Exit`] when there is nothing to start: help, version, or a refusal.
pub fn load(
    args: &[String],
    env: impl Iterator<Item = (String, String)>,
    read_file: ReadFile<'_>,
) -> Result<(Config, Vec<Warning>), Exit> {
    let env: BTreeMap<String, String> = env.collect();
    let mut warnings = Vec::new();
    let mut settings = GivenSettings::default();
    args::read(args, &mut settings, &mut warnings)?;
    if validate::flag_is_on(&settings, "version") {
        return Err(Exit::Print { code: 0, stream: StdStream::Out, text: version_text() });
    }
    let path = match validate::text_of(&settings, "config-file") {
        path if path.is_empty() => env.get("ETCD_CONFIG_FILE").cloned().unwrap_or_default(),
        path => path,
    };
    let from_file = !path.is_empty();
    if from_file {
        // A file counts alone: flags and environment are ignored, as in etcd.
        warnings = args::beside_file(&settings, &env).into_iter().collect();
        settings = GivenSettings::default();
        let bytes = read_file(&path).map_err(|why| {
            Exit::refuse(format!(
                "open {path}: {why}: --config-file must name a file that can be read"
            ))
        })?;
        yaml::read(&path, &bytes, &mut settings, &mut warnings)?;
    } else {
        if env.get("ETCD_VERSION").is_some_and(|value| !value.is_empty()) {
            warnings.push(Warning::new("cannot set special environment variable ETCD_VERSION"));
        }
        args::read_env(&env, &mut settings, &mut warnings)?;
    }
    args::check_support(&settings, &mut warnings);
    let mut config = validate::config(&settings, from_file, &mut warnings).map_err(Exit::refuse)?;
    config.file = from_file.then_some(path);
    config.typed_flags = args::typed_flags(args);
    config.typed_flags.retain(|name| name != "force-new-cluster");
    config.typed_flags.extend(config.membership.is_forced.then(|| "force-new-cluster".to_owned()));
    Ok((config, warnings))
}

/// What `--version` prints.
#[must_use]
pub fn version_text() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nRingbolt Version: {VERSION}\nOS/Arch: {}/{}\n\
         Git SHA: {COMMIT}\n",
        std::env::consts::OS,
        std::env::consts::ARCH,
    )
}
