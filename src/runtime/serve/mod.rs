//! From a configuration to a serving member, and back to an exit code.
//!
//! Invariants:
//! - The member lets clients in when all of its cores run, and not before.
//! - A core that cannot go on ends the member.
//!
//! Tests: tests/server/machine.rs, tests/server/crash.rs.

mod memory_keeper;
mod set_up;
mod settings;
mod store;
mod supervise;

use std::path::PathBuf;
use std::sync::Arc;

use self::set_up::run_core;
use self::settings::start;
use self::supervise::{Ports, announce_url};
use crate::base::CoreId;
use crate::base::memory::{MemoryFlags, MemorySizes};
use crate::base::shared::Shared;
use crate::config::{Config, Tracing};
use crate::frontend::http::GatewayAccess;
use crate::frontend::settings::FrontendSettings;
use crate::frontend::spans::Tracer;
use crate::log;
use crate::node::{Boot, NodeConfig, ShardStart, Topology};
use crate::peers::Lineage;
use crate::router::Router;
use crate::runtime::auth::logins::{Logins, PasswordHasher};
use crate::runtime::auth::tokens::TokenProvider;
use crate::runtime::clock::Clock;
use crate::runtime::core::executor::{self, Executor, Starting};
use crate::runtime::core::mailbox::{Arrival, Mailboxes, Serves};
use crate::runtime::core::processors::Processors;
use crate::runtime::core::watchdog::Watchdog;
use crate::runtime::net::acceptor::{Acceptor, Give};
use crate::runtime::net::listener::{self, Listener};
use crate::runtime::net::tls::PortTls;
use crate::runtime::peers::{PeerPort, give_orderer, peer_setup, warn_of_survivors};
use crate::runtime::process::metrics::ProcessMetrics;
use crate::runtime::process::probe::Grant;
use crate::runtime::process::{rlimits, signals};
use crate::runtime::storage::datadir::DataDir;
use crate::runtime::storage::mark_writer::MarkWriter;
use crate::runtime::storage::snapshot_writer::SnapshotWriter;

/// Handshakes under way for each core. One more: the oldest is hung up on.
const HANDSHAKES_PER_CORE: usize = 256;
/// The same for all cores together, since each handshake holds buffers.
const HANDSHAKES_MAX: usize = 1_024;

/// What every executor thread is started with.
struct ServerContext {
    topology: Arc<Topology>,
    shared: Arc<Shared>,
    mailboxes: Arc<Mailboxes>,
    node: Arc<NodeConfig>,
    /// What the flags say, and the sizes at the start.
    memory: (MemoryFlags, MemorySizes),
    /// What the shards start from, by number.
    starts: Vec<ShardStart>,
    /// The folder of their page files; `None`: the member has no store.
    shards_dir: Option<PathBuf>,
    data_dir: PathBuf,
    /// What `--force-new-cluster` begins. It is saved when the member serves.
    forced_lineage: Option<Lineage>,
    settings: FrontendSettings,
    clock: Clock,
    metrics: Arc<ProcessMetrics>,
    cors: Option<Vec<String>>,
    callers: GatewayAccess,
    host_whitelist: Option<Vec<String>>,
    connections_max: usize,
    passwords: Arc<PasswordHasher>,
}

/// What the orderer's core starts with, besides the [`ServerContext`].
struct OrdererStart {
    boot: Boot,
    wal_dir: PathBuf,
    ports: Ports,
    config: Config,
    snapshot_writer: SnapshotWriter,
    mark_writer: MarkWriter,
    peers: Option<PeerPort>,
}

/// Starts the thread that sends the spans of traced calls to a collector.
pub type ExportSpans = fn(&Tracing, Arc<Tracer>, Clock) -> Result<(), String>;

/// Serves until told to stop. The exit code, or the signal to end with. A live move has bound the
/// ports of `clients` already.
///
/// # Errors
/// A sentence, when the member cannot start.
pub fn serve(
    mut config: Config,
    data_dir: &mut DataDir,
    grant: &Grant,
    clients: Option<ClientPorts>,
    export_spans: ExportSpans,
) -> Result<signals::ProcessEnd, String> {
    let cores = grant.cores;
    let processors = processors(&config, cores)?;
    let connections = rlimits::connections_max(cores)?.min(config.limits.connections);
    // The operator meant the flag for one start. The cluster may have grown since.
    let is_restarted = std::env::var_os(signals::RESTARTED).is_some();
    if is_restarted {
        config.membership.is_forced = false;
        signals::restore_name();
    }

    let boot = store::open(&config, data_dir, is_restarted)?;
    data_dir.settle_lineage(config.membership.is_forced, Clock::unix_ms())?;
    let router = Router::new(data_dir.identity.key_hash_seed, data_dir.identity.member.shards);
    let topology = Arc::new(Topology::new(cores, router));
    let credentials = credentials(&config)?;
    let tokens = TokenProvider::load(&config.tokens)?;
    let ClientPorts(clients) = clients.map_or_else(|| ClientPorts::bind(&config), Ok)?;
    let [metrics, peers] = listeners(&config)?;
    signals::block().map_err(|error| format!("cannot wait for signals: {error}"))?;
    warn_of_survivors(&config, &data_dir.identity, &boot);
    let clock = Clock::new();
    let logins = Logins::new(clock, config.bcrypt_cost, tokens);
    let passwords = PasswordHasher::open(logins, cores, config.limits.waiting_logins)
        .map_err(|error| format!("cannot start the threads that hash passwords: {error}"))?;
    let made = (clock, passwords, grant);
    let start = Arc::new(start(&config, data_dir, topology, &processors, &boot, connections, made));
    memory_keeper::start(&start)
        .map_err(|error| format!("cannot start the thread that watches the memory: {error}"))?;
    let (snapshot_writer, mark_writer) = writers(&start, data_dir)?;
    watch_cores(&start, &config).map_err(|error| format!("cannot start the watchdog: {error}"))?;
    if let (Some(tracing), Some(tracer)) = (&config.tracing, &start.settings.tracer) {
        export_spans(tracing, Arc::clone(tracer), clock)?;
    }
    let [client_tls, metrics_tls, peer_tls] = credentials;
    let bound = metrics.iter().chain(&clients).flat_map(Listener::bound).collect();
    let metrics = (!metrics.is_empty()).then(|| accept(&start, metrics, metrics_tls, give(&start)));
    let ports = Ports {
        clients: accept(&start, clients, client_tls, give(&start))?,
        metrics: metrics.transpose()?,
        bound,
    };
    // A member that is alone may have a port that it cannot serve. It keeps it all the same, so
    // that no other process takes it.
    let life = start.node.audit.life;
    let (peers, idle) = match peer_setup(&config, data_dir, life, &start.metrics.peers) {
        Ok(setup) => {
            peers.iter().flat_map(Listener::bound).for_each(|url| announce_url(&url));
            let acceptor = accept(&start, peers, peer_tls, give_orderer(&start.mailboxes))?;
            (Some(PeerPort::new(acceptor, setup, start.clock, &start.mailboxes)?), Vec::new())
        }
        Err(why) if boot.marks.has_peers => return Err(why),
        Err(_) => (None, peers),
    };
    let wal_dir = data_dir.wal();
    let orderer =
        OrdererStart { boot, wal_dir, ports, config, snapshot_writer, mark_writer, peers };
    let mut end = signals::ProcessEnd::Code(0);
    for thread in start_cores(&start, orderer, grant, &processors)? {
        end = end.worse(thread.join().map_err(|_| "an executor has failed")?);
    }
    drop(idle);
    Ok(end)
}

fn processors(config: &Config, cores: u16) -> Result<Processors, String> {
    match &config.processors[..] {
        [] => Ok(Processors::new(cores, config.cores)),
        named => Processors::named(named),
    }
}

/// Starts the threads that work on the data directory. A thread of a core's thread would stay on
/// that core's processor.
fn writers(
    start: &ServerContext,
    data_dir: &DataDir,
) -> Result<(SnapshotWriter, MarkWriter), String> {
    let mailboxes = || Arc::clone(&start.mailboxes);
    let snapshots = SnapshotWriter::start(data_dir.scratch(), start.memory.1, mailboxes())
        .map_err(|error| format!("cannot start the thread that saves snapshots: {error}"))?;
    let marks = MarkWriter::start(data_dir.root.clone(), Arc::clone(&start.metrics), mailboxes())
        .map_err(|error| format!("cannot start the thread that writes marks: {error}"))?;
    Ok((snapshots, marks))
}

fn watch_cores(start: &ServerContext, config: &Config) -> std::io::Result<()> {
    let watchdog = Watchdog {
        mailboxes: Arc::clone(&start.mailboxes),
        metrics: Arc::clone(&start.metrics),
        timeout_ms: config.core_stall_timeout_ms,
    };
    watchdog.start(start.topology.all_cores().collect())
}

/// Starts the executors of all cores. The orderer's is the last, since it lets clients in: a member
/// serves on all of its cores or not at all.
fn start_cores(
    start: &Arc<ServerContext>,
    orderer: OrdererStart,
    grant: &Grant,
    processors: &Processors,
) -> Result<Vec<Executor>, String> {
    let begin = |core: CoreId, orderer: Option<OrdererStart>| {
        let start = Arc::clone(start);
        let own = (start.clock, Arc::clone(start.mailboxes.bell(core)));
        let pin = processors.of(core);
        executor::start(core, grant.io, pin.clone(), own, move |told| {
            run_core(core, pin, start, orderer, told)
        })
    };
    // All at once: each finds out about the machine's processors, which takes a while.
    let others: Vec<_> = (1..grant.cores).map(|core| begin(CoreId(core), None)).collect();
    let mut started: Vec<_> =
        others.into_iter().map(|core| core.and_then(Starting::wait)).collect();
    if started.iter().all(Result::is_ok) {
        started.push(begin(Topology::ORDERER, Some(orderer)).and_then(Starting::wait));
    }
    if started.iter().any(Result::is_err) {
        start.mailboxes.end();
    }
    let (mut executors, mut faults) = (Vec::new(), Vec::new());
    for core in started {
        match core {
            Ok(executor) => executors.push(executor),
            Err(why) => faults.push(why),
        }
    }
    let Some(why) = faults.into_iter().next() else { return Ok(executors) };
    executors.into_iter().for_each(|executor| drop(executor.join()));
    Err(why)
}

/// Starts a thread that accepts connections.
fn accept(
    start: &ServerContext,
    listeners: Vec<Listener>,
    credentials: Option<PortTls>,
    give: Give,
) -> Result<Acceptor, String> {
    let ended = Arc::clone(&start.mailboxes);
    let alert = Box::new(move || ended.end());
    let pending = HANDSHAKES_MAX.min(HANDSHAKES_PER_CORE * usize::from(start.topology.cores()));
    Acceptor::new(listeners, credentials, pending, start.clock, (give, alert))
        .map_err(|error| format!("cannot start the thread that accepts connections: {error}"))
}

/// The TLS of clients, of metrics and of members.
pub(super) fn credentials(config: &Config) -> Result<[Option<PortTls>; 3], String> {
    let load = |tls| PortTls::load(tls, &config.data_dir);
    let peers = config.peer_tls.as_ref().map(load).transpose()?;
    let clients = config.client_tls.as_ref();
    let metrics = clients.filter(|_| config.listen_metrics.iter().any(listener::is_secure));
    Ok([clients.map(load).transpose()?, metrics.map(load).transpose()?, peers])
}

/// The bound addresses of clients. Their connections wait there until the member serves.
pub struct ClientPorts(Vec<Listener>);

impl std::fmt::Debug for ClientPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientPorts").finish_non_exhaustive()
    }
}

impl ClientPorts {
    pub(crate) fn bind(config: &Config) -> Result<ClientPorts, String> {
        let has_http = !config.listen_client_http.is_empty();
        let clients = if has_http { Serves::Grpc } else { Serves::Clients };
        let open =
            |flag, urls, serves| listener::open(flag, urls, serves, config.socket_reuse_port);
        let mut all = open("listen-client-urls", &config.listen_client, clients)?;
        all.extend(open("listen-client-http-urls", &config.listen_client_http, Serves::Http)?);
        Ok(ClientPorts(all))
    }
}

/// Binds the addresses of metrics and of members.
pub(super) fn listeners(config: &Config) -> Result<[Vec<Listener>; 2], String> {
    let open = |flag, urls, serves| listener::open(flag, urls, serves, config.socket_reuse_port);
    let metrics = open("listen-metrics-urls", &config.listen_metrics, Serves::Metrics)?;
    Ok([metrics, open("listen-peer-urls", &config.listen_peer, Serves::Peers)?])
}

/// Gives each connection to its home core.
fn give(start: &Arc<ServerContext>) -> Give {
    let start = Arc::clone(start);
    Box::new(move |arrival: Arrival| {
        let placement = &start.mailboxes.placement;
        let open = placement.connections();
        if open >= start.connections_max {
            log!(Warn, "a connection is refused: as many are open as may be; raise \
                        --max-connections, or the limit on open files",
                 "connections" => open);
            return;
        }
        let home = placement.open();
        if !start.mailboxes.arrive(home, arrival) {
            placement.close(home);
        }
    })
}
