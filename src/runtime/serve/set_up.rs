//! Makes a core: its node, its connections, its disks.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::supervise::{self, Ports};
use super::{OrdererStart, ServerContext};
use crate::base::CoreId;
use crate::config::Config;
use crate::frontend::http::{PeerSite, Scope, Site};
use crate::frontend::port::FrontendContext;
use crate::node::{Core, Outbox, Replica, Topology};
use crate::runtime::auth::logins::{Passwords, Peers};
use crate::runtime::core::event_loop::{CoreParts, EventLoop};
use crate::runtime::core::executor::{ReadySender, not_started};
use crate::runtime::core::orderer_io::OrdererIo;
use crate::runtime::core::processors::{Mover, Pin};
use crate::runtime::core::tasks::Task;
use crate::runtime::log::time_before;
use crate::runtime::net::acceptor::Acceptor;
use crate::runtime::net::connection::{ConnectionServer, Sites};
use crate::runtime::process::metrics::Scraper;
use crate::runtime::process::signals::ProcessEnd;
use crate::runtime::storage::codec_thread::CodecThread;
use crate::runtime::storage::datadir::name_data_dir;
use crate::runtime::storage::disk::LogDisk;
use crate::runtime::storage::page_disk::PageDisk;
use crate::runtime::storage::write_permits::WritePermits;

/// Runs one executor from its start to its end. `told` hears when it is ready, or why it is not.
pub(super) async fn run_core(
    core: CoreId,
    pin: Option<Pin>,
    start: Arc<ServerContext>,
    orderer: Option<OrdererStart>,
    told: ReadySender,
) -> ProcessEnd {
    let run = async {
        let Some(orderer) = orderer else {
            let (parts, addresses) = core_parts(core, pin, &start, None, Outbox::default())?;
            let running =
                RunningCore::start(core, &start, EventLoop::new(parts, |_| None), addresses);
            let _ = told.send(Ok(()));
            return Ok(supervise::other_core(&start, &running.event_loop).await);
        };
        let OrdererCore { running, ports, config, peers } = set_up_orderer(pin, &start, orderer)?;
        let _ = told.send(Ok(()));
        let end = supervise::orderer_core(&start, &running.event_loop, ports, &config).await;
        drop(peers);
        Ok(end)
    };
    run.await.unwrap_or_else(|why| {
        let _ = told.send(Err(why));
        ProcessEnd::Code(1)
    })
}

/// A core that runs. Dropping it ends its connections, and then its event loop.
struct RunningCore {
    event_loop: Rc<EventLoop>,
    frontend: Rc<FrontendContext>,
    _drive: Task,
}

impl RunningCore {
    fn start(
        core: CoreId,
        start: &ServerContext,
        event_loop: Rc<EventLoop>,
        addresses: Peers,
    ) -> RunningCore {
        let meters = Arc::clone(&start.metrics.cores[usize::from(core.0)].frontend);
        let port: Rc<EventLoop> = Rc::clone(&event_loop);
        let frontend = Rc::new(FrontendContext::new(port, start.settings.clone(), meters));
        publish_metrics(start, core, &event_loop);
        let server = ConnectionServer {
            core,
            event_loop: Rc::clone(&event_loop),
            frontend: Rc::clone(&frontend),
            sites: sites(start),
            links: event_loop.links(),
            addresses,
        };
        let drive = Rc::clone(&event_loop).start(&frontend, Rc::new(server));
        RunningCore { event_loop, frontend, _drive: drive }
    }
}

impl Drop for RunningCore {
    fn drop(&mut self) {
        self.frontend.stop();
    }
}

/// The orderer's core, before it lets clients in.
struct OrdererCore {
    running: RunningCore,
    ports: Ports,
    config: Config,
    /// The acceptor of other members.
    peers: Option<Acceptor>,
}

fn set_up_orderer(
    pin: Option<Pin>,
    start: &ServerContext,
    orderer: OrdererStart,
) -> Result<OrdererCore, String> {
    let OrdererStart { boot, wal_dir, ports, config, snapshot_writer, mark_writer, peers: port } =
        orderer;
    let (core, mut out) = (Topology::ORDERER, Outbox::default());
    let replica = Replica::boot(boot, &start.node, &start.topology, start.clock.now(), &mut out)
        .map_err(|why| {
            name_data_dir(&format!("cannot start from the log: {why}"), &start.data_dir)
        })?;
    let disk = LogDisk::new(wal_dir, config.wal_sync, start.clock, Arc::clone(&start.metrics.disk))
        .map_err(|error| not_started(core, error))?;
    let (parts, addresses) = core_parts(core, pin, start, Some(replica), out)?;
    let mut peers = None;
    let event_loop = EventLoop::new(parts, |event_loop| {
        let shared = Arc::clone(&start.shared);
        let links;
        (links, peers) =
            port.map(|port| port.open(event_loop, shared, start.clock, &start.mailboxes)).unzip();
        Some(OrdererIo { disk: RefCell::new(disk), snapshot_writer, mark_writer, links })
    });
    let running = RunningCore::start(core, start, event_loop, addresses);
    Ok(OrdererCore { running, ports, config, peers })
}

/// Makes the parts that every core has, and the table of its clients' addresses.
fn core_parts(
    id: CoreId,
    pin: Option<Pin>,
    start: &ServerContext,
    replica: Option<Replica>,
    out: Outbox,
) -> Result<(CoreParts, Peers), String> {
    let shards = start.topology.shards_on(id);
    let pages = start.shards_dir.as_ref().filter(|_| !shards.is_empty()).map(|dir| {
        let metrics = Arc::clone(&start.metrics.cores[usize::from(id.0)].pages);
        let (shared, mailboxes) = (Arc::clone(&start.shared), Arc::clone(&start.mailboxes));
        PageDisk::new(dir, shards.iter(), start.clock, metrics).map(|disk| {
            disk.limited_by(WritePermits {
                core: id,
                shards: start.topology.router().shards(),
                shared,
                mailboxes,
            })
        })
    });
    let codec = (!shards.is_empty()).then(CodecThread::start);
    let (topology, shared) = (Arc::clone(&start.topology), Arc::clone(&start.shared));
    let addresses = Peers::default();
    let parts = CoreParts {
        id,
        core: Core::new(id, topology, shared, Arc::clone(&start.node), &start.starts, replica),
        out,
        mailboxes: Arc::clone(&start.mailboxes),
        shared: Arc::clone(&start.shared),
        clock: start.clock,
        applies: Arc::clone(&start.metrics.applies),
        passwords: Passwords::new(Arc::clone(&start.passwords), Rc::clone(&addresses)),
        pages: pages.transpose().map_err(|error| not_started(id, error))?,
        codec: codec.transpose().map_err(|error| not_started(id, error))?,
        mover: pin.and_then(Mover::new),
    };
    Ok((parts, addresses))
}

/// Lets scrapes see what a core counts.
fn publish_metrics(start: &ServerContext, core: CoreId, event_loop: &EventLoop) {
    event_loop.look(|node| {
        let known = (node.watch_metrics(), node.metrics());
        let counted = &start.metrics.cores[usize::from(core.0)].node;
        counted.set(known).expect("a core is set up once");
        if let Some(replica) = node.replica() {
            let known = (replica.lease_metrics(), replica.metrics());
            start.metrics.leader.set(known).expect("one core has the log");
        }
    });
}

/// This core's handlers of plain HTTP.
fn sites(start: &ServerContext) -> Sites {
    let site = |scope| {
        let source = Scraper::new(&start.metrics, &start.shared, start.clock);
        Rc::new(Site::new(scope, source, Arc::clone(&start.metrics.health)))
    };
    let clients = |is_secure| {
        let (cors, host_whitelist) = (start.cors.clone(), start.host_whitelist.clone());
        site(Scope::Client { cors, callers: start.callers, host_whitelist, is_secure })
    };
    Sites {
        clients: clients(false),
        secure_clients: clients(true),
        metrics: site(Scope::Metrics),
        peers: site(Scope::Peers(PeerSite {
            cluster_id: start.settings.cluster_id,
            now: || time_before(0),
        })),
    }
}
