//! Where a member meets the others: who they are, and the port where it lets them in.

use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use super::Links;
use super::copier::Copier;
use super::dialer::local_address;
use super::greeting::Setup;
use crate::base::shared::Shared;
use crate::config::{Config, Url};
use crate::node::Topology;
use crate::peers::Hello;
use crate::runtime::clock::Clock;
use crate::runtime::core::event_loop::EventLoop;
use crate::runtime::core::mailbox::{Arrival, Mailboxes};
use crate::runtime::net::acceptor::{Acceptor, Give};
use crate::runtime::net::listener::is_secure;
use crate::runtime::process::metrics::PeerMetrics;
use crate::runtime::storage::datadir::{DataDir, set_aside_command};

/// What connects a member with others, if there are others.
pub(in crate::runtime) struct PeerPort {
    /// Lets them in.
    acceptor: Acceptor,
    /// How to reach and greet them.
    setup: Setup,
    copier: Copier,
}

/// How to reach the other members, and how this member describes itself to them. `life` names this
/// start of the member.
///
/// # Errors
/// A sentence about what is missing in the configuration.
pub(in crate::runtime) fn peer_setup(
    config: &Config,
    data_dir: &DataDir,
    life: u64,
    metrics: &PeerMetrics,
) -> Result<Setup, String> {
    let member = &data_dir.identity.member;
    require_peer_tls(config)?;
    let hello = Hello {
        cluster: member.cluster_id,
        from: member.member_id.0,
        life,
        release: crate::base::VERSION.to_owned(),
        name: config.name.clone(),
        client_urls: config.client_urls(),
        peer_urls: member.peer_urls.clone(),
        birth: data_dir.identity.birth,
        lineage: data_dir.lineage,
        token: config.group.token_hash(),
        audits: config.audit_interval_ms > 0,
        listens_at: config.listen_peer.iter().filter_map(socket_address).collect(),
        ..Hello::default()
    };
    let (tls, root) = (config.peer_dial_tls.clone(), data_dir.root.clone());
    Ok(Setup {
        hello,
        set_aside: set_aside_command(&root),
        digests: data_dir.digests(),
        tls,
        data_dir: root,
        local: local_address(config),
        shards: data_dir.shards(),
        metrics: metrics.clone(),
        election_ms: config.election_ms,
    })
}

/// The IP address and the port of a URL to listen at, as text.
fn socket_address(url: &Url) -> Option<String> {
    let host = if url.host() == "localhost" { "127.0.0.1" } else { url.host() };
    Some(SocketAddr::new(host.parse().ok()?, url.port()).to_string())
}

/// Refuses a peer URL with TLS for which there is no certificate.
pub(super) fn require_peer_tls(config: &Config) -> Result<(), String> {
    if let Some(url) = config.listen_peer.iter().find(|url| is_secure(url))
        && config.peer_tls.is_none()
    {
        return Err(format!(
            "cannot listen on TLS for {}: KeyFile and CertFile are not presented: give \
             --peer-cert-file and --peer-key-file, or --peer-auto-tls",
            url.as_str().split_once("://").map_or(url.host(), |(_, address)| address)
        ));
    }
    Ok(())
}

impl PeerPort {
    /// Starts the thread that copies stores. No core starts it, since it would stay on that core's
    /// processor.
    pub(in crate::runtime) fn new(
        acceptor: Acceptor,
        setup: Setup,
        clock: Clock,
        mailboxes: &Arc<Mailboxes>,
    ) -> Result<PeerPort, String> {
        let copier = Copier::start(setup.clone(), clock, Arc::clone(mailboxes))
            .map_err(|error| format!("cannot start the thread that copies stores: {error}"))?;
        Ok(PeerPort { acceptor, setup, copier })
    }

    /// Dials the other members and lets them in.
    pub(in crate::runtime) fn open(
        self,
        event_loop: &Weak<EventLoop>,
        shared: Arc<Shared>,
        clock: Clock,
        mailboxes: &Arc<Mailboxes>,
    ) -> (Rc<Links>, Acceptor) {
        let links = Links::new(self.setup, self.copier, event_loop, shared, clock, mailboxes);
        self.acceptor.open();
        (links, self.acceptor)
    }
}

/// Gives the connections of members to the core that talks to them.
pub(in crate::runtime) fn give_orderer(mailboxes: &Arc<Mailboxes>) -> Give {
    let mailboxes = Arc::clone(mailboxes);
    // A member that is not taken in dials again.
    Box::new(move |arrival: Arrival| {
        let _ = mailboxes.arrive(Topology::ORDERER, arrival);
    })
}
