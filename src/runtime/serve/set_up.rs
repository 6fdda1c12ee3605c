//! Makes a core: its node, its connections, its disks.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use super::lead::{Ports, follow, lead};
use super::{First, ServerContext};
use crate::base::CoreId;
use crate::config::{Config, WalSync};
use crate::frontend::http::{PeerSite, Scope, Site};
use crate::frontend::port::FrontendContext;
use crate::node::{Core, Outbox, Replica};
use crate::runtime::auth::logins::{Passwords, Peers};
use crate::runtime::core::event_loop::EventLoop;
use crate::runtime::core::executor::{ReadySender, not_started};
use crate::runtime::core::processors::{Mover, Pin};
use crate::runtime::core::reactor;
use crate::runtime::core::tasks::Task;
use crate::runtime::log::time_before;
use crate::runtime::net::acceptor::Acceptor;
use crate::runtime::net::connection::{ConnectionServer, Sites};
use crate::runtime::process::metrics::Scraper;
use crate::runtime::process::signals;
use crate::runtime::storage::disk::LogDisk;
use crate::runtime::storage::page_disk::PageDisk;

/// One executor's whole life. `told` hears when it is ready, or why it is not.
pub(super) async fn run_core(
    (core, pin): (CoreId, Option<Pin>),
    start: Arc<ServerContext>,
    first: Option<First>,
    told: ReadySender,
) -> signals::ProcessEnd {
    let running = match set_up(core, &start, first) {
        Ok(running) => running,
        Err(why) => {
            let _ = told.send(Err(why));
            return signals::ProcessEnd::Code(1);
        }
    };
    // The main thread waits for it.
    let _ = told.send(Ok(()));
    let RunningCore { event_loop, frontend, drive, leads, peers } = running;
    event_loop.set_mover(pin.and_then(Mover::new));
    let end = match leads {
        Some((ports, config)) => lead(&start, &event_loop, ports, &config).await,
        None => follow(&start, &event_loop).await,
    };
    drop(peers);
    frontend.stop();
    drop(drive);
    end
}

/// A core that runs.
struct RunningCore {
    event_loop: Rc<EventLoop>,
    frontend: Rc<FrontendContext>,
    drive: Task,
    /// On the orderer's core: the acceptors of clients, and the configuration.
    leads: Option<(Ports, Config)>,
    /// On the orderer's core: the acceptor of other members.
    peers: Option<Acceptor>,
}

/// Makes everything that a core works with, and starts it.
fn set_up(
    core: CoreId,
    start: &Arc<ServerContext>,
    first: Option<First>,
) -> Result<RunningCore, String> {
    let mut out = Outbox::default();
    let (mut replica, mut log, mut leads) = (None, None, None);
    let (mut writers, mut peer_port) = (None, None);
    if let Some(first) = first {
        let now = start.clock.now();
        let booted = Replica::boot(first.boot, &start.node, &start.topology, now, &mut out);
        let booted = booted.map_err(|error| format!("cannot start from the log: {error}"))?;
        replica = Some(booted);
        log = Some((first.wal_dir, first.config.wal_sync));
        (writers, peer_port) = (Some(first.writers), first.peers);
        leads = Some((first.ports, first.config));
    }
    let (topology, shared) = (Arc::clone(&start.topology), Arc::clone(&start.shared));
    let config = Arc::clone(&start.node);
    let node = Core::new(core, topology, Arc::clone(&shared), config, &start.starts, replica);
    let addresses = Peers::default();
    let event_loop = EventLoop::new(
        core,
        (node, out),
        Arc::clone(&start.mailboxes),
        shared,
        start.clock,
        Arc::clone(&start.metrics.applies),
        Passwords::new(Arc::clone(&start.passwords), Rc::clone(&addresses)),
    );
    let meters = Arc::clone(&start.metrics.cores[usize::from(core.0)].frontend);
    let port: Rc<EventLoop> = Rc::clone(&event_loop);
    let frontend = Rc::new(FrontendContext::new(port, start.settings.clone(), meters));
    event_loop.set_frontend(&frontend);
    writers.into_iter().for_each(|writers| event_loop.set_writers(writers));
    publish_metrics(start, core, &event_loop);
    let opened = peer_port.map(|port| port.open(&event_loop, start.clock, &start.mailboxes));
    let (links, peers) = opened.unzip();
    let server = ConnectionServer {
        core,
        event_loop: Rc::clone(&event_loop),
        frontend: Rc::clone(&frontend),
        sites: sites(start),
        links,
        addresses,
    };
    let drive = reactor::spawn(Rc::clone(&event_loop).drive(Rc::new(server)));
    attach_disks(&event_loop, core, start, log).map_err(|error| not_started(core, error))?;
    Ok(RunningCore { event_loop, frontend, drive, leads, peers })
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

/// Gives a core the disks that it works with: of its shards' page files, and of the log.
fn attach_disks(
    event_loop: &Rc<EventLoop>,
    core: CoreId,
    start: &ServerContext,
    log: Option<(PathBuf, WalSync)>,
) -> io::Result<()> {
    if let Some((dir, sync)) = log {
        let metrics = Arc::clone(&start.metrics.disk);
        event_loop.set_disk(LogDisk::new(dir, sync, start.clock, metrics)?);
    }
    let shards = start.topology.shards_on(core);
    if let Some(dir) = start.shards_dir.as_ref().filter(|_| !shards.is_empty()) {
        let metrics = Arc::clone(&start.metrics.cores[usize::from(core.0)].pages);

        event_loop.set_pages(PageDisk::new(dir, shards.iter(), start.clock, metrics)?);
    }
    event_loop.wake();
    Ok(())
}
