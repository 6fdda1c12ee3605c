//! The task that supervises a core: it opens the member to clients, and ends it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use super::ServerContext;
use super::store::log_damage;
use crate::base::shell::SET_ASIDE;
use crate::config::{Config, Scheme, Url};
use crate::log;
use crate::node::{
    Core, Damage, Mark, Rejoin, RejoinCause, RejoinObstacle, Replica, Stop, Topology,
};
use crate::runtime::clock::Clock;
use crate::runtime::core::event_loop::EventLoop;
use crate::runtime::core::mailbox::Serves;
use crate::runtime::core::reactor::{self, sleep};
use crate::runtime::net::acceptor::Acceptor;
use crate::runtime::net::listener::{BoundUrl, is_secure};
use crate::runtime::process::{notify, signals};
use crate::runtime::storage::datadir::{
    end_move, mark_damaged, mark_rejoin, mark_switch, mark_used, name_data_dir, save_lineage,
    save_mark, set_aside_command,
};

/// Exit code of a member that its disk or an invariant stopped.
const EXIT_FAULT: i32 = 74;
/// Time for another member to take over from one that is told to stop.
const HAND_OVER_MS: u64 = 1_000;
/// Time for answers under way when the process is told to stop.
const STOP_MS: u64 = 1_500;

/// Time until a member that does not serve yet says what it waits for, and between two such lines.
const WAITING_MS: (u64, u64) = (5_000, 30_000);

/// The threads that let clients in.
pub(super) struct Ports {
    pub(super) clients: Acceptor,
    /// Probes and metrics are also served while the member waits for others.
    pub(super) metrics: Option<Acceptor>,
    /// The URLs of both.
    pub(super) bound: Vec<BoundUrl>,
}

impl Ports {
    fn all(&self) -> impl Iterator<Item = &Acceptor> {
        self.metrics.iter().chain([&self.clients])
    }
}

/// A core without the orderer: it serves until the process stops.
pub(super) async fn other_core(
    start: &ServerContext,
    event_loop: &Rc<EventLoop>,
) -> signals::ProcessEnd {
    let mut stopping = false;
    loop {
        if start.mailboxes.is_ended() {
            return signals::ProcessEnd::Code(0);
        }
        if start.mailboxes.is_stopping() && !stopping {
            stopping = true;
            event_loop.stop_frontend();
        }
        if let Some(why) = event_loop.supervisor.reason() {
            return leave(start, event_loop, why).await;
        }
        if stopping {
            sleep(5).await;
        } else {
            event_loop.supervisor.notified().await;
        }
    }
}

/// The orderer's core: opens the member, accepts, waits for the end.
pub(super) async fn orderer_core(
    start: &Arc<ServerContext>,
    event_loop: &Rc<EventLoop>,
    ports: Ports,
    config: &Config,
) -> signals::ProcessEnd {
    let signal = Rc::new(Cell::new(None));
    let (signaled, woken) = (Rc::clone(&signal), Rc::clone(event_loop));
    let next = signals::next(Arc::clone(start.mailboxes.bell(Topology::ORDERER)));
    reactor::spawn(async move {
        signaled.set(Some(next.await));
        woken.supervisor.notify();
    })
    .detach();
    let (mut is_serving, mut has_waited) = (false, false);
    let mut tell_at = start.clock.now().plus_ms(WAITING_MS.0);
    loop {
        if let Some(why) = event_loop.supervisor.reason() {
            drop(ports);
            let is_fault = why.fault().is_some();
            let end = leave(start, event_loop, why).await;
            return signal.get().filter(|_| !is_fault).map_or(end, signals::ProcessEnd::Signal);
        }
        if let Some(why) = ports.all().find_map(Acceptor::failure) {
            log!(Fatal, "the member stops", "error" => why);
            return signals::ProcessEnd::Code(EXIT_FAULT);
        }
        if start.mailboxes.is_ended() {
            // Another core has said why.
            return signals::ProcessEnd::Code(0);
        }
        if let Some(signal) = signal.get() {
            log!(Info, "received signal; shutting down", "signal" => signals::name(signal));
            drop(ports);
            stop(start, event_loop).await;
            return signals::ProcessEnd::Signal(signal);
        }
        if is_serving {
            event_loop.supervisor.notified().await;
        } else if let Some(what) = event_loop.look(|core| core.replica()?.awaited()) {
            if tell_at <= start.clock.now() {
                (tell_at, has_waited) = (start.clock.now().plus_ms(WAITING_MS.1), true);
                log_waiting(start, event_loop, what);
            }
            // A member that is alone is ready in no time; others may come hours later.
            let has_others = start.shared.status.members().len() > 1;
            ports.metrics.iter().filter(|_| has_others).for_each(Acceptor::open);
            sleep(if has_others { 20 } else { 1 }).await;
        } else if let Err(error) = note_use(start).await {
            log!(Fatal, "cannot note that the data directory is in use",
                "error" => error.to_string());
            start.mailboxes.end();
            return signals::ProcessEnd::Code(1);
        } else {
            is_serving = true;
            // Scripts promote a learner as soon as it serves. The leader learns only with its next
            // heartbeat that the learner has caught up by a copy.
            if start.shared.status.is_learner() {
                sleep(2 * start.node.tick_ms).await;
            }
            ports.all().for_each(Acceptor::open);
            announce(start, config, &ports.bound);
            if has_waited || start.shared.status.has_others() {
                notify::waiting("");
            }
        }
    }
}

/// Without a quorum the member answers no call, so the log has to tell how far it has got.
fn log_waiting(start: &ServerContext, event_loop: &EventLoop, what: &str) {
    let index = event_loop.look(|core| core.replica().map(Replica::last_index));
    let term = event_loop.look(|core| core.replica().map(Replica::last_term));
    log!(Warn, "this member does not serve yet", "waits-for" => what,
         "last-entry-term" => term.unwrap_or_default().0,
         "raft-index" => index.unwrap_or_default().0,
         "revision" => start.shared.ring.visible().revision.0);
    notify::waiting(&format!("waiting for {what}"));
}

async fn note_use(start: &ServerContext) -> std::io::Result<()> {
    let (root, forced) = (start.data_dir.clone(), start.forced_lineage);
    reactor::blocking(move || {
        // The flag may be left on for good, and that must not end a start on a full disk.
        if let Some(Err(why)) = forced.map(|lineage| save_lineage(&root, &lineage)) {
            log!(Warn, "cannot note that this member was forced; keep the cluster's earlier \
                        members stopped", "error" => why);
        }
        mark_used(&root).map(|()| end_move(&root))
    })
    .await
}

/// Ends a member that has a fault. If another member's store helps, it starts again to copy one.
fn halt(start: &ServerContext, why: &str, damage: Option<Damage>) -> signals::ProcessEnd {
    start.mailboxes.end();
    let why = &name_data_dir(why, &start.data_dir);
    let Some(damage) = damage.filter(|_| start.shared.status.has_others()) else {
        // Only `ctl doctor` reads the mark of a lone member.
        drop(damage.map(|damage| mark_damaged(&start.data_dir, damage)));
        log!(Fatal, "the member stops", "error" => why);
        return signals::ProcessEnd::Code(EXIT_FAULT);
    };
    log_damage(why);
    restart(mark_damaged(&start.data_dir, damage))
}

/// Starts again in place, once the data directory says why.
fn restart(marked: Result<(), String>) -> signals::ProcessEnd {
    let Err(why) = marked else { return signals::ProcessEnd::Again };
    log!(Fatal, "the member stops", "error" => why);
    signals::ProcessEnd::Code(EXIT_FAULT)
}

/// Ends the member, or its present run.
async fn leave(
    start: &ServerContext,
    event_loop: &Rc<EventLoop>,
    why: Stop,
) -> signals::ProcessEnd {
    let end = match why {
        Stop::Fault(why) => return halt(start, &why, None),
        Stop::Damaged(why, damage) => return halt(start, &why, Some(damage)),
        Stop::Differs(revision) => {
            let own = start.settings.member_id;
            log!(Fatal, "checkInitialHashKV failed", "revision" => revision.0,
                 "error" => format!("{own:x} found data inconsistency with peers: find the member \
                     that differs (etcdctl endpoint hashkv), move its data aside with \
                     {SET_ASIDE}, and start it again"));
            signals::ProcessEnd::Code(1)
        }
        Stop::Removed => {
            // Tools wait for these texts.
            log!(Warn, "server error",
                 "error" => "the member has been permanently removed from the cluster");
            log!(Warn, "data-dir used by this member must be removed",
                 "revision" => start.shared.ring.visible().revision.0,
                 "keys" => start.shared.store.keys(),
                 "remedy" => format!("do not delete it, since it may have writes that a forced \
                     cluster lacks; to use this machine again, run `{}`, and then `etcdctl \
                     member add`", set_aside_command(&start.data_dir)));
            signals::ProcessEnd::Code(0)
        }
        Stop::Split(why) => {
            log!(Fatal, "this member stops, so that two clusters with one ID do not both serve",
                 "error" => why);
            signals::ProcessEnd::Code(1)
        }
        Stop::Suspect(suspicion) => {
            log!(Error, "a quorum of voters contradicts this member; it stops serving, and \
                         restarts in place to compare its data once more",
                 "revision" => start.shared.ring.visible().revision.0,
                 "keys" => start.shared.store.keys());
            let (root, own) = (start.data_dir.clone(), start.node.member);
            let mark = Mark::Suspicion(Some(suspicion));
            restart(reactor::blocking(move || save_mark(&root, own, &mark, 0)).await)
        }
        Stop::Diverged(obstacle) => {
            log_divergence(start, obstacle);
            signals::ProcessEnd::Code(1)
        }
        Stop::Switch(copy) => {
            log!(Info, "restarting in place to take the store of another member");
            let root = start.data_dir.clone();
            restart(reactor::blocking(move || mark_switch(&root, &copy)).await)
        }
        Stop::Rejoin(rejoin) => {
            log_rejoin(start, &rejoin);
            let root = start.data_dir.clone();
            restart(
                reactor::blocking(move || mark_rejoin(&root, &rejoin, Clock::unix_ms() / 1_000))
                    .await,
            )
        }
    };
    stop(start, event_loop).await;
    end
}

fn log_rejoin(start: &ServerContext, rejoin: &Rejoin) {
    let member = format!("{:x}", rejoin.member);
    let (revision, keys) = (start.shared.ring.visible().revision, start.shared.store.keys());
    match rejoin.cause {
        RejoinCause::Empty => {
            log!(Info, "the cluster was restored from a snapshot, or has \
            another ID than the flags give; restarting in place to copy its store",
            "remote-peer-id" => member)
        }
        RejoinCause::SecondCluster => log!(Error, "this member has founded a second \
            cluster beside a running one; it sets its own data aside and rejoins",
            "remote-peer-id" => member, "revision" => revision.0, "keys" => keys),
        RejoinCause::RolledBack => log!(Error, "this member was rolled back: its cluster \
            has gone on since this copy was made; it sets its own data aside and rejoins",
            "remote-peer-id" => member, "revision" => revision.0, "keys" => keys),
        RejoinCause::Diverged => log!(Error, "this member's data differs from that of a \
            quorum; it sets its own data aside and rejoins",
            "remote-peer-id" => member, "revision" => revision.0, "keys" => keys),
    }
}

fn log_divergence(start: &ServerContext, obstacle: RejoinObstacle) {
    let why = match obstacle {
        RejoinObstacle::TooSoon => "it has set its data aside within the last day already: check \
            its disk and its memory, or remove the file ringbolt/rejoined to let it rejoin again"
            .to_owned(),
        RejoinObstacle::NoRoom { needed_bytes, free_bytes } => format!(
            "a copy of the cluster's store needs {needed_bytes} B, and {free_bytes} B are free: \
             free some space for --data-dir, and start the member again"
        ),
    };
    log!(Fatal, "this member's data differs from that of a quorum; it keeps its data and stops",
         "error" => why, "revision" => start.shared.ring.visible().revision.0,
         "keys" => start.shared.store.keys());
}

/// Logs where a URL is served.
pub(super) fn announce_url(BoundUrl { serves, url, address }: &BoundUrl) {
    if *serves == Serves::Peers {
        log!(Info, "serving peer traffic", "address" => address.as_str(), "url" => url.as_str());
        return;
    }
    if *serves == Serves::Metrics {
        // etcd logs a URL here.
        let address = match url.as_str().split_once("://") {
            Some((scheme, _)) if url.port() == 0 && !url.is_unix() => {
                format!("{scheme}://{address}")
            }
            _ => url.as_str().to_owned(),
        };
        log!(Info, "serving metrics", "address" => address);
        return;
    }
    let is_http = *serves == Serves::Http || url.scheme() == Scheme::Http;
    let traffic = if is_http { "http" } else { "grpc" };
    log!(Info, "ready to serve client requests");
    if is_secure(url) {
        log!(Info, "serving client traffic securely",
             "traffic" => traffic, "address" => address.as_str(), "url" => url.as_str());
    } else {
        log!(Info, "serving client traffic insecurely; this is strongly discouraged!",
             "traffic" => traffic, "address" => address.as_str(), "url" => url.as_str());
    }
}

fn announce(start: &ServerContext, config: &Config, bound: &[BoundUrl]) {
    let texts = |urls: &[Url]| urls.iter().map(|url| url.as_str().to_owned()).collect::<Vec<_>>();
    // Test harnesses wait for these two lines.
    log!(Info, "now serving peer/client/metrics",
      "local-member-id" => format!("{:x}", start.settings.member_id),
      "initial-advertise-peer-urls" => texts(&config.group.advertise_peer),
      "listen-peer-urls" => texts(&config.listen_peer),
      "advertise-client-urls" => texts(&config.advertise_client),
      "listen-client-urls" => texts(&config.listen_client),
      "listen-metrics-urls" => texts(&config.listen_metrics));
    log!(Info, "grpc service status changed", "service" => "", "status" => "SERVING");
    bound.iter().for_each(announce_url);
    log!(Info, "published local member to cluster through raft",
        "local-member-id" => format!("{:x}", start.settings.member_id),
        "cluster-id" => format!("{:x}", start.settings.cluster_id),
        "name" => config.name.as_str());
    if let Err(error) = notify::ready(std::env::var_os("NOTIFY_SOCKET").as_deref()) {
        log!(Warn, "cannot tell the supervisor that the member serves",
            "error" => error.to_string());
    }
}

/// Lets another member lead, the log witness everything, and answers leave.
async fn stop(start: &ServerContext, event_loop: &Rc<EventLoop>) {
    let log_says =
        |ask: fn(&Replica) -> bool| event_loop.look(|core| core.replica().is_some_and(ask));
    if log_says(Replica::can_hand_over) {
        log!(Info, "leadership transfer starting");
        event_loop.with_core(|core| core.hand_over(start.clock.now()));
        let deadline = start.clock.now().plus_ms(HAND_OVER_MS);
        while !log_says(Replica::follows) && start.clock.now() < deadline {
            sleep(2).await;
        }
        match log_says(Replica::follows) {
            true => log!(Info, "leadership transfer finished"),
            false => log!(Warn, "leadership transfer failed"),
        }
    }
    start.mailboxes.stop();
    event_loop.stop_frontend();
    event_loop.with_core(Core::stop);
    let deadline = start.clock.now().plus_ms(STOP_MS);
    loop {
        let stopped = event_loop.look(|core| core.replica().is_none_or(Replica::is_stopped));
        let open = start.mailboxes.placement.connections();
        let late = start.clock.now() >= deadline || event_loop.supervisor.is_halted();
        if late || (stopped && open == 0) {
            break;
        }
        sleep(2).await;
    }
    start.mailboxes.end();
    sleep(20).await;
}
