//! From settings to the frozen `Config`: types, bounds, and etcd's checks in etcd's order.

use std::path::PathBuf;

use super::args::GivenSettings;
use super::discovery;
use super::flag::FlagValue;
use super::gates::Gates;
use super::go;
use super::group::InitialCluster;
use super::processors;
use super::tls::{self, ClientUrls, Tls};
use super::token;
use super::url::{Url, join};
use super::{
    AutoCompaction, ClientLimits, Config, CoreCount, IoChoice, LogConfig, LogFormat, LogLevel,
    LogOutput, Membership, QUOTA_BYTES_DEFAULT, TakeOver, Tracing, WalSync, Warning,
};
use crate::base::format::StorageFormat;
use crate::base::limits::{self, BCRYPT_COST_MAX};
use crate::base::memory::CACHE_BYTES_MIN;

/// A hash of this cost takes about 5 s of one core.
const BCRYPT_COST_USABLE_MAX: u32 = 16;

const ELECTION_MS_MAX: u64 = 50_000;
pub(super) const DEFAULT_NAME: &str = "default";
const PROGRESS_INTERVAL_MS_DEFAULT: u64 = 600_000;
const WARN_UNARY_NS_DEFAULT: i64 = 300_000_000;
const PROGRESS_INTERVAL_MS_MIN: u64 = 100;

/// Whether a switch is on.
pub(super) fn flag_is_on(settings: &GivenSettings, name: &str) -> bool {
    matches!(settings.value(name), FlagValue::Bool(true))
}

/// A text; empty for a flag of another kind.
pub(super) fn text_of(settings: &GivenSettings, name: &str) -> String {
    match settings.value(name) {
        FlagValue::Text(text) => text,
        other => unreachable!("--{name} is no text but {other:?}"),
    }
}

/// An unsigned number.
pub(super) fn uint_of(settings: &GivenSettings, name: &str) -> u64 {
    match settings.value(name) {
        FlagValue::Uint(value) => value,
        other => unreachable!("--{name} is no unsigned number but {other:?}"),
    }
}

fn urls_of(settings: &GivenSettings, name: &str) -> Vec<Url> {
    match settings.value(name) {
        FlagValue::Urls(urls) => urls,
        other => unreachable!("--{name} is no list of URLs but {other:?}"),
    }
}

/// A list of texts.
pub(super) fn list_of(settings: &GivenSettings, name: &str) -> Vec<String> {
    match settings.value(name) {
        FlagValue::List(list) => list,
        other => unreachable!("--{name} is no list but {other:?}"),
    }
}

fn ns_of(settings: &GivenSettings, name: &str) -> i64 {
    match settings.value(name) {
        FlagValue::Duration(ns) => ns,
        other => unreachable!("--{name} is no duration but {other:?}"),
    }
}

/// A duration in milliseconds, rounded up so that a short one does not become "never". As in
/// etcd, a negative one means the same as 0.
pub(super) fn ms_of(settings: &GivenSettings, name: &str) -> u64 {
    u64::try_from(ns_of(settings, name)).unwrap_or(0).div_ceil(1_000_000)
}

/// Builds the configuration. The checks stand in etcd's order: of two mistakes the same one is
/// named.
pub(super) fn config(
    settings: &GivenSettings,
    from_file: bool,
    warnings: &mut Vec<Warning>,
) -> Result<Config, String> {
    check_fallback(settings)?;
    let log = log(settings)?;
    let listen = Listen::read(settings)?;
    let advertise_client = advertise_client(settings, from_file)?;
    let (group, unread_members) = group(settings, &listen, from_file)?;
    let (heartbeat_ms, election_ms) = timing(settings)?;
    check_advertised(&advertise_client)?;
    let auto_compaction = auto_compaction(settings)?;
    let gates = gates(settings, warnings)?;
    let compact_hash_check_ms = compact_hash_check_ms(settings, &gates)?;
    let name = name(&group, warnings);
    let data_dir = data_dir(settings, &name, warnings);
    let (client_tls, peer_tls) = listen.tls(settings, warnings)?;
    let (shards, wal_depth, wal_segment_bytes) = own(settings)?;
    let (cores, processors) =
        processors::cores(core_count(settings)?, &list_of(settings, "processors"))?;
    Ok(Config {
        settings: settings.clone(),
        typed_flags: Vec::new(),
        name,
        data_dir,
        wal_dir: path_of(settings, "wal-dir"),
        take_over: take_over(settings),
        move_from: path_of(settings, "move-from"),
        group,
        unread_members,
        heartbeat_ms,
        election_ms,
        pre_vote: flag_is_on(settings, "pre-vote"),
        listen_client: listen.client,
        listen_client_http: listen.http,
        listen_peer: listen.peer,
        listen_metrics: listen.metrics,
        client_tls,
        peer_dial_tls: tls::for_dialing(settings, peer_tls.as_ref()),
        peer_tls,
        advertise_client,
        membership: membership(settings),
        socket_reuse_port: flag_is_on(settings, "socket-reuse-port"),
        quota_bytes: quota(settings),
        max_txn_ops: usize_of(settings, "max-txn-ops"),
        max_request_bytes: max_request_bytes(settings, warnings),
        limits: client_limits(settings)?,
        keepalive_min_time_ms: ms_of(settings, "grpc-keepalive-min-time"),
        keepalive_interval_ms: ms_of(settings, "grpc-keepalive-interval"),
        keepalive_timeout_ms: ms_of(settings, "grpc-keepalive-timeout"),
        watch_progress_interval_ms: progress_interval(settings),
        auto_compaction,
        bcrypt_cost: bcrypt_cost(settings, warnings),
        tokens: token::tokens(settings, warnings)?,
        cors: unless_all(list_of(settings, "cors")),
        pages_may_call: settings.is_given("cors"),
        has_gateway: flag_is_on(settings, "enable-grpc-gateway"),
        host_whitelist: unless_all(list_of(settings, "host-whitelist")),
        tracing: tracing(settings)?,
        extensive_metrics: text_of(settings, "metrics") == "extensive",
        log,
        warn_apply_ns: u64::try_from(ns_of(settings, "warning-apply-duration")).unwrap_or(0),
        warn_unary_ns: warn_unary_ns(settings),
        corrupt_check_ms: ms_of(settings, "corrupt-check-time"),
        compact_hash_check_ms,
        gates,
        cores,
        processors,
        kubernetes_prefix: text_of(settings, "kubernetes-prefix"),
        write_window_bytes: uint_of(settings, "write-window-bytes"),
        write_delay_ns: write_delay_ns(settings)
            .ok_or("--max-write-delay must be between 0 and 100ms")?,
        io: io(settings),
        shards,
        wal_sync: wal_sync(settings),
        wal_depth,
        wal_segment_bytes,
        page_cache_bytes: memory_of(settings, "page-cache-bytes")?,
        memtable_bytes: memory_of(settings, "memtable-bytes")?,
        log_retention_bytes: uint_of(settings, "log-retention-bytes"),
        initial_format: initial_format(settings),
        file: None,
        has_moved: false,
        page_scrub_interval_ms: ms_of(settings, "page-scrub-interval"),
        audit_interval_ms: ms_of(settings, "audit-interval"),
        core_stall_timeout_ms: ms_of(settings, "core-stall-timeout"),
        checkpoint_records: uint_of(settings, "checkpoint-records").max(1),
    })
}

fn name(group: &InitialCluster, warnings: &mut Vec<Warning>) -> String {
    let name = group.name.clone();
    if name == DEFAULT_NAME {
        warnings.push(Warning::new(
            "this member has the default name: give each member its own name, with --name or with \
             the key \"name\" in the configuration file",
        ));
    }
    name
}

fn initial_format(settings: &GivenSettings) -> StorageFormat {
    let number = text_of(settings, "initial-storage-format").parse().ok();
    number.and_then(StorageFormat::of).expect("the flag has these choices")
}

fn membership(settings: &GivenSettings) -> Membership {
    Membership {
        // With fewer than none, none is taken.
        learners_max: match settings.value("max-learners") {
            FlagValue::Int(most) => usize::try_from(most).unwrap_or(0),
            other => unreachable!("--max-learners is no number but {other:?}"),
        },
        is_strict: flag_is_on(settings, "strict-reconfig-check"),
        is_forced: flag_is_on(settings, "force-new-cluster"),
        is_first_start: flag_is_on(settings, "first-start"),
    }
}

fn tracing(settings: &GivenSettings) -> Result<Option<Tracing>, String> {
    if !flag_is_on(settings, "enable-distributed-tracing") {
        return Ok(None);
    }
    let text = |name| text_of(settings, &format!("distributed-tracing-{name}"));
    let rate = match settings.value("distributed-tracing-sampling-rate") {
        FlagValue::Int(rate) => u32::try_from(rate).ok().filter(|rate| *rate <= 1_000_000),
        other => unreachable!("the sampling rate is no number but {other:?}"),
    };
    let rate = rate.ok_or("--distributed-tracing-sampling-rate has to be from 0 to 1000000")?;
    let (address, service, instance) = (text("address"), text("service-name"), text("instance-id"));
    Ok(Some(Tracing { address, service, instance, rate }))
}

fn take_over(settings: &GivenSettings) -> Option<TakeOver> {
    match settings.value("take-over") {
        FlagValue::Bool(is_on) => is_on.then_some(TakeOver::All),
        _ => Some(TakeOver::Majority),
    }
}

fn path_of(settings: &GivenSettings, name: &str) -> Option<PathBuf> {
    Some(text_of(settings, name)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn check_advertised(urls: &[Url]) -> Result<(), String> {
    let text = "--advertise-client-urls is required when --listen-client-urls is set explicitly";
    if urls.is_empty() { Err(text.to_owned()) } else { Ok(()) }
}

fn io(settings: &GivenSettings) -> IoChoice {
    match text_of(settings, "io").as_str() {
        "uring" => IoChoice::Uring,
        "epoll" => IoChoice::Epoll,
        _ => IoChoice::Auto,
    }
}

fn wal_sync(settings: &GivenSettings) -> WalSync {
    match text_of(settings, "wal-sync").as_str() {
        "fdatasync" => WalSync::Fdatasync,
        _ => WalSync::Dsync,
    }
}

fn check_fallback(settings: &GivenSettings) -> Result<(), String> {
    if text_of(settings, "discovery-fallback") != "proxy" {
        return Ok(());
    }
    Err("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
        .to_owned())
}

fn compact_hash_check_ms(settings: &GivenSettings, gates: &Gates) -> Result<u64, String> {
    match ns_of(settings, "compact-hash-check-time") {
        1.. if gates.is_on("CompactHashCheck") => Ok(ms_of(settings, "compact-hash-check-time")),
        1.. => Ok(0),
        ns => {
            let set_to = go::print_duration(ns);
            Err(format!("--compact-hash-check-time must be >0 (set to {set_to})"))
        }
    }
}

fn data_dir(settings: &GivenSettings, name: &str, warnings: &mut Vec<Warning>) -> PathBuf {
    let given = text_of(settings, "data-dir");
    if !given.is_empty() {
        return PathBuf::from(given);
    }
    let dir = format!("{name}.etcd");
    warnings.push(Warning::new("'data-dir' was empty; using default").field("data-dir", &dir));
    PathBuf::from(dir)
}

fn log(settings: &GivenSettings) -> Result<LogConfig, String> {
    match text_of(settings, "logger").as_str() {
        "zap" => {}
        "capnslog" => return Err("--logger=capnslog is removed in v3.5".to_owned()),
        other => return Err(format!("unknown logger option \"{other}\"")),
    }
    let mut names = list_of(settings, "log-outputs");
    names.sort_unstable();
    names.dedup();
    if names.is_empty() {
        names.push("default".to_owned());
    }
    if names.len() > 1 && names.iter().any(|name| name == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    let mut outputs = Vec::new();
    for name in names {
        outputs.push(match name.as_str() {
            // Under systemd standard error reaches the journal.
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(PathBuf::from(path)),
        });
    }
    if flag_is_on(settings, "enable-log-rotation") {
        rotate(settings, &mut outputs)?;
    }
    outputs.dedup();
    let level = match text_of(settings, "log-level").to_lowercase().as_str() {
        "debug" => LogLevel::Debug,
        "info" | "" => LogLevel::Info,
        "warn" | "warning" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "dpanic" | "panic" => LogLevel::Panic,
        "fatal" => LogLevel::Fatal,
        other => return Err(format!("unrecognized level: \"{other}\"")),
    };
    let format = match text_of(settings, "log-format").as_str() {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => {
            return Err(format!("unknown log format: {other}, supported values json, console"));
        }
    };
    Ok(LogConfig { level, format, outputs })
}

/// Makes the one file among the outputs a rotating one.
fn rotate(settings: &GivenSettings, outputs: &mut [LogOutput]) -> Result<(), String> {
    // As in etcd, keys may have any case, and null or a number below zero stands for the default.
    let text = text_of(settings, "log-rotation-config-json").to_lowercase();
    let rules = serde_json::from_str(&text).and_then(|mut given: serde_json::Map<_, _>| {
        given
            .retain(|_, value| !value.is_null() && value.as_i64().is_none_or(|number| number >= 0));
        serde_json::from_value(given.into())
    });
    let rules = rules.map_err(|why| format!("invalid --log-rotation-config-json: {why}"))?;
    let mut files = outputs.iter_mut().filter(|output| matches!(output, LogOutput::File(_)));
    let (Some(output), None) = (files.next(), files.next()) else {
        return Err("--enable-log-rotation needs exactly one file in --log-outputs".to_owned());
    };
    if let LogOutput::File(path) = output {
        *output = LogOutput::Rotating(std::mem::take(path), rules);
    }
    Ok(())
}

/// The kinds of listeners.
struct Listen {
    client: Vec<Url>,
    http: Vec<Url>,
    peer: Vec<Url>,
    metrics: Vec<Url>,
}

impl Listen {
    fn read(settings: &GivenSettings) -> Result<Listen, String> {
        let peer = bindable(settings, "listen-peer-urls")?;
        let client = bindable(settings, "listen-client-urls")?;
        let http = bindable(settings, "listen-client-http-urls")?;
        let metrics = bindable(settings, "listen-metrics-urls")?;
        if client.is_empty() {
            return Err("--listen-client-urls names no address to listen on".to_owned());
        }
        // Port 0 is another port each time.
        let is_taken = |url: &&Url| {
            (url.is_unix() || url.port() != 0)
                && client.iter().any(|other| url.is_same_socket(other))
        };
        if let Some(url) = http.iter().find(is_taken) {
            return Err(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same \
                 url {}",
                url.as_str()
            ));
        }
        Ok(Listen { client, http, peer, metrics })
    }

    /// TLS of these listeners: for clients and between members.
    fn tls(
        &self,
        settings: &GivenSettings,
        warnings: &mut Vec<Warning>,
    ) -> Result<(Option<Tls>, Option<Tls>), String> {
        let clients = [&self.client[..], &self.http].concat();
        let urls = ClientUrls { clients: &clients, metrics: &self.metrics };
        Ok((
            tls::for_clients(settings, &urls, warnings)?,
            tls::for_peers(settings, &self.peer, warnings)?,
        ))
    }
}

fn bindable(settings: &GivenSettings, flag: &str) -> Result<Vec<Url>, String> {
    let urls = urls_of(settings, flag);
    urls.iter().try_for_each(Url::check_bind)?;
    Ok(urls)
}

fn advertise_client(settings: &GivenSettings, from_file: bool) -> Result<Vec<Url>, String> {
    let flag = "advertise-client-urls";
    // On the command line a listen URL of one's own drops the default; a file keeps it.
    if !from_file && settings.is_given("listen-client-urls") && !settings.is_given(flag) {
        return Ok(Vec::new());
    }
    let urls = urls_of(settings, flag);
    if let Some(why) = urls.iter().find_map(|url| url.check_host().err()) {
        return Err(format!(
            "--{flag} \"{}\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" ({why})",
            join(&urls)
        ));
    }
    Ok(urls)
}

fn group(
    settings: &GivenSettings,
    listen: &Listen,
    from_file: bool,
) -> Result<(InitialCluster, Option<String>), String> {
    let advertise_peer = urls_of(settings, "initial-advertise-peer-urls");
    if let Some(why) = advertise_peer.iter().find_map(|url| url.check_host().err()) {
        return Err(format!(
            "--initial-advertise-peer-urls \"{}\" must be \"host:port\" ({why})",
            join(&advertise_peer)
        ));
    }
    discovery::check(settings, from_file)?;
    let name = text_of(settings, "name");
    let members = if settings.is_given("initial-cluster") {
        InitialCluster::parse_members(&text_of(settings, "initial-cluster"))
    } else {
        // Nothing said: this member under its own name at its own URLs.
        let own = if name.is_empty() { DEFAULT_NAME } else { &name };
        Ok(advertise_peer.iter().map(|url| (own.to_owned(), url.clone())).collect())
    };
    if advertise_peer.is_empty() || listen.peer.is_empty() {
        return Err(
            "--initial-advertise-peer-urls and --listen-peer-urls name no address".to_owned()
        );
    }
    let unread = members.clone().err();
    let group = InitialCluster {
        name,
        members: members.unwrap_or_default(),
        token: text_of(settings, "initial-cluster-token"),
        advertise_peer,
        existing: text_of(settings, "initial-cluster-state") == "existing",
    };
    Ok((group, unread))
}

fn timing(settings: &GivenSettings) -> Result<(u64, u64), String> {
    let heartbeat = uint_of(settings, "heartbeat-interval");
    let election = uint_of(settings, "election-timeout");
    if heartbeat == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".to_owned());
    }
    if election == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".to_owned());
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_MS_MAX}ms"
        ));
    }
    Ok((heartbeat, election))
}

fn auto_compaction(settings: &GivenSettings) -> Result<AutoCompaction, String> {
    let mode = text_of(settings, "auto-compaction-mode");
    let retention = match text_of(settings, "auto-compaction-retention") {
        text if text.is_empty() => "0".to_owned(),
        text => text,
    };
    let revisions = match mode.as_str() {
        "periodic" => false,
        "revision" => true,
        "" => return Err("undefined auto-compaction-mode".to_owned()),
        _ => return Err(format!("unknown auto-compaction-mode \"{mode}\"")),
    };
    let bad =
        || format!("error parsing CompactionRetention: time: invalid duration \"{retention}\"");
    let number = retention.parse::<i64>().ok().filter(|number| *number >= 0);
    Ok(match (number, revisions) {
        (Some(0), _) => AutoCompaction::Off,
        (Some(count), true) => AutoCompaction::Revisions(count),
        (Some(hours), false) => {
            AutoCompaction::PeriodMs(hours.unsigned_abs().saturating_mul(3_600_000))
        }
        (None, _) => match go::parse_duration(&retention).ok_or_else(bad)? {
            ns if ns <= 0 => AutoCompaction::Off,
            ns if revisions => AutoCompaction::Revisions(ns),
            ns => AutoCompaction::PeriodMs(ns.unsigned_abs().div_ceil(1_000_000)),
        },
    })
}

fn gates(settings: &GivenSettings, warnings: &mut Vec<Warning>) -> Result<Gates, String> {
    let gates = match settings.value("feature-gates") {
        FlagValue::Gates(gates) => gates,
        other => unreachable!("--feature-gates holds {other:?}"),
    };
    gates.check()?;
    for name in ["LeaseCheckpoint", "PriorityRequest"] {
        if gates.is_on(name) {
            warnings.push(
                Warning::new("the feature gate is accepted and changes nothing")
                    .field("gate", name),
            );
        }
    }
    Ok(gates)
}

fn quota(settings: &GivenSettings) -> Option<u64> {
    match settings.value("quota-backend-bytes") {
        FlagValue::Int(0) => Some(QUOTA_BYTES_DEFAULT),
        FlagValue::Int(bytes) => u64::try_from(bytes).ok(),
        other => unreachable!("--quota-backend-bytes is no number but {other:?}"),
    }
}

fn max_request_bytes(settings: &GivenSettings, warnings: &mut Vec<Warning>) -> usize {
    let bytes = usize_of(settings, "max-request-bytes");
    if bytes > limits::REQUEST_BYTES_CEILING {
        warnings.push(Warning::new(format!(
            "--max-request-bytes={bytes} is more than one entry of the log can hold: requests of \
             more than {} MiB are refused",
            limits::REQUEST_BYTES_CEILING >> 20
        )));
    }
    bytes.min(limits::REQUEST_BYTES_CEILING)
}

fn client_limits(settings: &GivenSettings) -> Result<ClientLimits, String> {
    let unless_zero = |name| Some(usize_of(settings, name)).filter(|count| *count > 0);
    let streams = match u32_of(settings, "max-concurrent-streams") {
        _ if !settings.is_given("max-concurrent-streams") => limits::STREAMS_PER_CONNECTION,
        0 => u32::MAX,
        given => given,
    };
    let answers_bytes = memory_of(settings, "answer-buffer-bytes")?;
    Ok(ClientLimits {
        connections: unless_zero("max-connections").unwrap_or(usize::MAX),
        streams,
        snapshots: unless_zero("max-concurrent-snapshots").unwrap_or(usize::MAX),
        waiting_logins: unless_zero("max-waiting-logins"),
        answers_bytes: answers_bytes.map(|bytes| bytes.try_into().unwrap_or(usize::MAX)),
        unread_ms: ms_of(settings, "unread-timeout"),
    })
}

/// As in etcd, 0 means the default.
fn warn_unary_ns(settings: &GivenSettings) -> u64 {
    let ns = ns_of(settings, "warning-unary-request-duration");
    u64::try_from(if ns == 0 { WARN_UNARY_NS_DEFAULT } else { ns }).unwrap_or(0)
}

fn progress_interval(settings: &GivenSettings) -> u64 {
    match ms_of(settings, "watch-progress-notify-interval") {
        0 => PROGRESS_INTERVAL_MS_DEFAULT,
        ms => ms.max(PROGRESS_INTERVAL_MS_MIN),
    }
}

/// Shards, log depth and segment size: Ringbolt's own flags, bounded.
fn own(settings: &GivenSettings) -> Result<(Option<u16>, usize, u64), String> {
    let shards = u16_of(settings, "shards")?;
    if shards.is_some_and(|shards| shards > limits::SHARDS_MAX) {
        return Err(format!("--shards must be 0 to {}", limits::SHARDS_MAX));
    }
    let depth = usize_of(settings, "wal-depth");
    if depth == 0 || depth > limits::WAL_DEPTH_MAX {
        return Err(format!("--wal-depth must be 1 to {}", limits::WAL_DEPTH_MAX));
    }
    let segment = uint_of(settings, "wal-segment-bytes");
    let least = (limits::ENTRY_BYTES_MAX * 8) as u64;
    if segment < least || segment > (1 << 30) || !segment.is_multiple_of(4096) {
        return Err(format!(
            "--wal-segment-bytes must be a multiple of 4096 between {least} and 1073741824"
        ));
    }
    Ok((shards, depth, segment))
}

/// A share of the memory; `None`: by rule.
fn memory_of(settings: &GivenSettings, name: &str) -> Result<Option<u64>, String> {
    match uint_of(settings, name) {
        0 => Ok(None),
        bytes if bytes < CACHE_BYTES_MIN => {
            Err(format!("--{name} must be 0 or at least {} (16 MiB)", CACHE_BYTES_MIN))
        }
        bytes => Ok(Some(bytes)),
    }
}

/// A longer wait would come near the usual time between two heartbeats.
fn write_delay_ns(settings: &GivenSettings) -> Option<u64> {
    u64::try_from(ns_of(settings, "max-write-delay")).ok().filter(|ns| *ns <= 100_000_000)
}

fn u16_of(settings: &GivenSettings, name: &str) -> Result<Option<u16>, String> {
    let value = u16::try_from(uint_of(settings, name))
        .map_err(|_| format!("--{name} must be 0 to {}", u16::MAX))?;
    Ok((value != 0).then_some(value))
}

fn core_count(settings: &GivenSettings) -> Result<CoreCount, String> {
    if matches!(settings.value("cores"), FlagValue::Text(_)) {
        return Ok(CoreCount::Auto);
    }
    Ok(u16_of(settings, "cores")?.map_or(CoreCount::All, CoreCount::Exactly))
}

fn u32_of(settings: &GivenSettings, name: &str) -> u32 {
    u32::try_from(uint_of(settings, name)).unwrap_or(u32::MAX)
}

/// As in etcd, a cost that bcrypt does not have counts as the default.
fn bcrypt_cost(settings: &GivenSettings, warnings: &mut Vec<Warning>) -> u32 {
    let cost = u32_of(settings, "bcrypt-cost");
    if !(4..=BCRYPT_COST_MAX).contains(&cost) {
        warnings.push(Warning::new("--bcrypt-cost is not within 4 and 31; 10 is used"));
        return 10;
    }
    if cost > BCRYPT_COST_USABLE_MAX {
        warnings.push(Warning::new(format!(
            "--bcrypt-cost={cost} makes each login take longer than clients wait: use \
             {BCRYPT_COST_USABLE_MAX} or less"
        )));
    }
    cost
}

fn usize_of(settings: &GivenSettings, name: &str) -> usize {
    usize::try_from(uint_of(settings, name)).unwrap_or(usize::MAX)
}

/// `None` if the list lets everything in.
fn unless_all(list: Vec<String>) -> Option<Vec<String>> {
    let all = list.is_empty() || list.iter().any(|item| item == "*");
    (!all).then_some(list)
}
