//! What a configuration means for the parts of a member.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use super::ServerContext;
use super::memory_keeper::{check_limit, log_sizes};
use crate::base::answers::AnswerBudget;
use crate::base::audit::hash_entry;
use crate::base::limits::{
    CACHE_PAGES_MIN, READ_SLICE_RECORDS, REQUEST_OVERHEAD_BYTES, RING_BATCHES, WRITES_WAITING_MAX,
    request_timeout_ms,
};
use crate::base::members::{Member, Members};
use crate::base::memory::{MemoryFlags, MemorySizes};
use crate::base::shared::Shared;
use crate::base::{COMMIT, VERSION};
use crate::compactor::Mode;
use crate::config::{AutoCompaction, Config, TokenConfig};
use crate::frontend::budget::BufferBudget;
use crate::frontend::http::GatewayAccess;
use crate::frontend::http::metrics::StandingSample;
use crate::frontend::settings::FrontendSettings;
use crate::frontend::spans::Tracer;
use crate::node::audit::AuditSettings;
use crate::node::{Boot, HashCheckSettings, NodeConfig, PacingSettings, StoreState, Topology};
use crate::runtime::auth::logins::PasswordHasher;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::core::processors::Processors;
use crate::runtime::process::metrics::{ApplyMetrics, CoreMetrics, PeerMetrics, ProcessMetrics};
use crate::runtime::process::probe::Grant;
use crate::runtime::process::{memory, signals};
use crate::runtime::storage::datadir::DataDir;
use crate::runtime::storage::disk::DiskMetrics;
use crate::shard::store::ScrubSettings;
use crate::wire::ringbolt::MemberSettings;

/// The most that a checkpoint rests between two slices, with one shard. More shards each rest
/// longer, so that together they load the disk no more than one does.
const CHECKPOINT_PAUSE_NS: u64 = 2_000_000;
/// Bytes that a pass over all pages reads per second and shard.
const SCRUB_BYTES_PER_S: u64 = 4 << 20;
/// The work of one span of an audit, by the estimates of the shards: about 30,000 keys.
const AUDIT_SPAN_NS: u64 = 50_000_000;

/// What the executors have in common.
pub(super) fn start(
    config: &Config,
    data_dir: &DataDir,
    topology: Arc<Topology>,
    processors: &Processors,
    boot: &Boot,
    connections_max: usize,
    (clock, passwords, grant): (Clock, Arc<PasswordHasher>, &Grant),
) -> ServerContext {
    let identity = &data_dir.identity;
    let cores = u16::try_from(topology.all_cores().count()).expect("cores are few");
    let tracer = config.tracing.as_ref();
    let tracer = tracer.map(|it| Arc::new(Tracer::new(it.rate, signals::random_seed())));
    let memory_flags = memory_flags(config, cores);
    let sizes = memory_flags.sizes(memory::allowed_bytes());
    log_sizes(sizes);
    check_limit(&memory_flags, sizes.usable_bytes);
    let node = node_config(config, data_dir, sizes);
    let budget = Arc::new(BufferBudget::new(cores, sizes.buffers));
    budget.resize(sizes);
    let mut shared = Shared::within(cores, topology.router().shards(), RING_BATCHES, sizes.buffers);
    shared.answers = Arc::new(AnswerBudget::new(sizes.answers_bytes));
    ServerContext {
        shared: Arc::new(shared),
        mailboxes: Arc::new(Mailboxes::new(&topology, &processors.beside_orderer())),
        node: Arc::new(node),
        memory: (memory_flags, sizes),
        starts: boot.starts.clone(),
        shards_dir: (boot.store == StoreState::Whole).then(|| data_dir.shards()),
        data_dir: data_dir.root.clone(),
        forced_lineage: data_dir.lineage.filter(|_| config.membership.is_forced),
        settings: FrontendSettings { tracer: tracer.clone(), budget, ..settings(config, data_dir) },
        clock,
        passwords,
        metrics: Arc::new(ProcessMetrics {
            cores: (0..cores).map(|_| CoreMetrics::default()).collect(),
            disk: Arc::new(DiskMetrics::default()),
            leader: OnceLock::new(),
            applies: Arc::new(ApplyMetrics::new(config.warn_apply_ns)),
            health: Arc::default(),
            peers: PeerMetrics::default(),
            io: (grant.io.name(), grant.reason),
            member: identity.member.member_id,
            origin: origin(data_dir),
            quota_bytes: config.quota_bytes.unwrap_or(0),
            gates: config.gates.clone(),
            is_extensive: config.extensive_metrics,
            repairs: boot.marks.repairs as u64 + u64::from(boot.is_damaged()),
            core_stalls: Default::default(),
            set_aside_folders: Default::default(),
            usable_bytes: Default::default(),
            tracer,
        }),
        cors: config.cors.clone(),
        callers: match (config.has_gateway, config.pages_may_call) {
            (false, _) => GatewayAccess::Disabled,
            (true, false) => GatewayAccess::Programs,
            (true, true) => GatewayAccess::Pages,
        },
        host_whitelist: config.host_whitelist.clone(),
        connections_max,
        topology,
    }
}

fn memory_flags(config: &Config, cores: u16) -> MemoryFlags {
    MemoryFlags {
        page_cache_bytes: config.page_cache_bytes,
        memtable_bytes: config.memtable_bytes,
        answers_bytes: config.limits.answers_bytes,
        request_bytes: config.max_request_bytes,
        cores,
    }
}

fn member_settings(config: &Config) -> MemberSettings {
    let absolute = |path: &Path| {
        std::path::absolute(path).as_deref().unwrap_or(path).to_string_lossy().into_owned()
    };
    MemberSettings {
        data_dir: absolute(&config.data_dir),
        wal_dir: config.wal_dir.as_deref().map(absolute).unwrap_or_default(),
        quota_bytes: config.quota_bytes.unwrap_or(0),
        flags: config.typed_flags.clone(),
    }
}

fn audit_settings(config: &Config) -> AuditSettings {
    AuditSettings {
        interval_ms: config.audit_interval_ms,
        span_ns: AUDIT_SPAN_NS,
        release: hash_entry(VERSION.as_bytes(), COMMIT.as_bytes()),
        life: signals::random_seed(),
    }
}

fn node_config(config: &Config, data_dir: &DataDir, sizes: MemorySizes) -> NodeConfig {
    let member = &data_dir.identity.member;
    let own = Member {
        name: config.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: config.client_urls(),
        ..Member::default()
    };
    let others = member.founders.iter().filter(|founder| founder.id != member.member_id);
    // Where these serve clients, they say themselves.
    let others = others.map(|founder| {
        let (name, peer_urls) = (founder.name.clone(), founder.peer_urls.clone());
        (founder.id, Member { name, peer_urls, ..Member::default() })
    });
    let founders = Members::founding(others.chain([(member.member_id, own)]));
    let memory = sizes.buffers;
    let ticks = (config.election_ms / config.heartbeat_ms.max(1)).max(2);
    NodeConfig {
        member: member.member_id,
        founders,
        peer_urls: config.group.advertise_peer.iter().map(|url| url.as_str().to_owned()).collect(),
        entry_sizes: crate::orderer::EntrySizes::default(),
        quota_bytes: config.quota_bytes,
        log_retention_bytes: config.log_retention_bytes,
        membership: config.membership,
        hash_checks: HashCheckSettings {
            at_start: config.gates.is_on("InitialCorruptCheck"),
            period_ms: config.corrupt_check_ms,
            compaction_period_ms: config.compact_hash_check_ms,
        },
        audit: audit_settings(config),
        shares_tokens: matches!(config.tokens, TokenConfig::Simple { .. }),
        tick_ms: config.heartbeat_ms,
        election_ticks: usize::try_from(ticks).unwrap_or(10),
        compaction: match config.auto_compaction {
            AutoCompaction::Off => Mode::Off,
            AutoCompaction::PeriodMs(ms) => Mode::Periodic(ms),
            AutoCompaction::Revisions(kept) => Mode::Revisions(kept),
        },
        progress_interval_ms: config.watch_progress_interval_ms,
        memory,
        watch_stream_bytes: memory.watch_stream_bytes(),
        watch_fragment_bytes: config.max_request_bytes + REQUEST_OVERHEAD_BYTES,
        read_slice_records: READ_SLICE_RECORDS,
        page_cache_bytes: usize::try_from(sizes.page_cache_bytes).unwrap_or(usize::MAX),
        page_cache_pages: CACHE_PAGES_MIN,
        memtable_bytes: sizes.memtable_bytes,
        checkpoint_behind: (config.checkpoint_records, memory.checkpoint_log_bytes()),
        checkpoint_pause_ns: CHECKPOINT_PAUSE_NS * u64::from(member.shards),
        scrub: ScrubSettings {
            rest_ms: Some(config.page_scrub_interval_ms).filter(|ms| *ms > 0),
            rested_ms: data_dir.ms_since_scrub(Clock::unix_ms()),
            bytes_per_s: SCRUB_BYTES_PER_S,
        },
        page_sizes: crate::shard::PageSizes::default(),
        initial_format: config.initial_format,
        has_moved: config.has_moved,
        snapshots_max: config.limits.snapshots,
        request_bytes_max: config.max_request_bytes,
        kubernetes_prefix: config.kubernetes_prefix.clone(),
        settings: Arc::new(member_settings(config)),
        write_window_bytes: config.write_window_bytes,
        pacing: PacingSettings { gap_ns_max: config.write_delay_ns, ..PacingSettings::default() },
        writes_waiting_max: WRITES_WAITING_MAX,
        seed: signals::random_seed(),
    }
}

fn settings(config: &Config, data_dir: &DataDir) -> FrontendSettings {
    let never = u64::MAX / 2_000_000;
    let or_never = |ms: u64| if ms == 0 { never } else { ms };
    FrontendSettings {
        cluster_id: data_dir.identity.member.cluster_id,
        member_id: data_dir.identity.member.member_id,
        request_bytes_max: config.max_request_bytes,
        txn_ops_max: config.max_txn_ops,
        streams_max: config.limits.streams,
        unread_timeout_ms: or_never(config.limits.unread_ms),
        request_timeout_ms: request_timeout_ms(config.election_ms),
        ping_interval_min_ms: config.keepalive_min_time_ms,
        keepalive_interval_ms: or_never(config.keepalive_interval_ms),
        keepalive_timeout_ms: or_never(config.keepalive_timeout_ms),
        election_timeout_ms: config.election_ms,
        warn_apply_ns: config.warn_apply_ns,
        warn_unary_ns: config.warn_unary_ns,
        kubernetes_prefix: config.kubernetes_prefix.clone(),
        ..FrontendSettings::default()
    }
}

fn origin(data_dir: &DataDir) -> StandingSample {
    StandingSample {
        cluster: data_dir.identity.member.cluster_id,
        birth: data_dir.identity.birth,
        forced_ms: data_dir.lineage.map_or(0, |lineage| lineage.forced_ms()),
        ..StandingSample::default()
    }
}
