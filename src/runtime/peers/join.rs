//! Finds out who this member is in a cluster that it joins: the others know it by its peer URLs.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use super::call::{blocking, call, read_hello};
use super::dialer::{PeerAddress, local_address};
use crate::base::MemberId;
use crate::config::{Config, Founder, Url};
use crate::log;
use crate::peers::Hello;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::{Arrival, Serves};
use crate::runtime::net::acceptor::Acceptor;
use crate::runtime::net::listener::{self, is_secure};
use crate::runtime::net::tls::PortTls;
use crate::runtime::storage::datadir::NewMember;
use crate::wire::etcdserverpb::Member;

/// Time in which the members of a cluster dial a member that they miss, twice.
const RECALL_MS: u64 = 2_000;
/// Connections that wait to be looked at meanwhile.
const CALLERS_MAX: usize = 16;

/// Listens for a moment before a member founds a cluster alone. If other members call, its disk was
/// replaced and it belongs to their cluster: kubeadm's flags name only the member itself.
/// `cluster_id` is the one that it would found. A token of the operator's own rules out every other
/// cluster.
///
/// It does not listen at an address that other machines cannot reach, or at a port that cannot be
/// served.
#[must_use]
pub fn recall(config: &Config, cluster_id: u64) -> Option<NewMember> {
    let own = &config.group.advertise_peer;
    let is_local =
        |url: &Url| url.is_unix() || ["localhost", "127.0.0.1", "::1"].contains(&url.host());
    let lacks_tls = config.peer_tls.is_none() && config.listen_peer.iter().any(is_secure);
    if own.iter().all(is_local) || lacks_tls || config.membership.is_forced {
        return None;
    }
    let (urls, clock) = (&config.listen_peer, Clock::new());
    let port =
        listener::open("listen-peer-urls", urls, Serves::Peers, config.socket_reuse_port).ok()?;
    let tls = config.peer_tls.as_ref().map(|tls| PortTls::load(tls, &config.data_dir));
    let (give, arrivals) = sync_channel(CALLERS_MAX);
    let give = Box::new(move |arrival| drop(give.try_send(arrival)));
    let acceptor =
        Acceptor::new(port, tls.transpose().ok()?, CALLERS_MAX, clock, (give, Box::new(|| ())))
            .ok()?;
    acceptor.open();
    let until = clock.now().plus_ms(RECALL_MS);
    let hello = loop {
        let left = Duration::from_nanos(until.0.checked_sub(clock.now().0)?);
        let Arrival { stream, secure, .. } = arrivals.recv_timeout(left).ok()?;
        let hello = blocking(stream, secure).and_then(|mut pipe| read_hello(&mut pipe));
        let is_meant =
            |hello: &Hello| hello.cluster == cluster_id || config.group.has_default_token();
        if let Some(hello) =
            hello.ok().filter(|hello| hello.has_entries && hello.to != 0 && is_meant(hello))
        {
            break hello;
        }
    };
    drop(acceptor);
    rejoined(config, &hello)
}

/// This member in the cluster of a member that has called it.
fn rejoined(config: &Config, caller: &Hello) -> Option<NewMember> {
    let urls = Url::parse_list(&caller.peer_urls.join(",")).ok()?;
    log!(Warn, "the data directory is empty, and a cluster misses this member: it rejoins; to \
                found a new cluster, give it a new --initial-cluster-token and an empty --data-dir",
         "cluster-id" => format!("{:x}", caller.cluster));
    let texts = |urls: &[Url]| urls.iter().map(|url| url.as_str().to_owned()).collect();
    let mut founders =
        vec![Founder { id: caller.sender(), peer_urls: texts(&urls), name: String::new() }];
    // If the caller does not answer, the other members still call this one.
    if let Ok(answer) = ask_members(config, urls)
        && answer.cluster == caller.cluster
        && answer.members.iter().any(|one| one.id == caller.to)
    {
        founders = answer.members.iter().map(founder).collect();
    }
    Some(NewMember {
        cluster_id: caller.cluster,
        member_id: caller.receiver(),
        peer_urls: texts(&config.group.advertise_peer),
        shards: 1,
        founders,
        has_joined: true,
    })
}

/// Asks the member at these addresses who belongs to its cluster.
fn ask_members(config: &Config, urls: Vec<Url>) -> Result<Hello, String> {
    let hello = Hello {
        release: env!("CARGO_PKG_VERSION").to_owned(),
        name: config.name.clone(),
        peer_urls: config.group.advertise_peer.iter().map(|url| url.as_str().to_owned()).collect(),
        asks_members: true,
        ..Hello::default()
    };
    let (tls, data_dir) = (config.peer_tls.clone(), config.data_dir.clone());
    let address =
        PeerAddress { member: MemberId(0), urls, tls, data_dir, local: local_address(config) };
    call(&address, &hello, |_| ()).map(|(answer, _)| answer)
}

fn founder(member: &Member) -> Founder {
    Founder {
        id: MemberId(member.id),
        peer_urls: member.peer_ur_ls.clone(),
        name: member.name.clone(),
    }
}

/// Asks the members that `--initial-cluster` names.
///
/// # Errors
/// A sentence: no member answers, or this member was not added.
pub fn join(config: &Config) -> Result<NewMember, String> {
    let own: Vec<&str> = config.group.advertise_peer.iter().map(Url::as_str).collect();
    let listed: Vec<&Url> = config.group.members.iter().map(|(_, url)| url).collect();
    for url in listed.iter().filter(|url| !own.contains(&url.as_str())) {
        match ask_members(config, vec![(*url).clone()]) {
            Ok(answer) if !answer.members.is_empty() => {
                return found(config, answer.cluster, &answer.members);
            }
            Ok(_) => log!(Warn, "a member does not know the others yet", "url" => url.as_str()),
            Err(why) => log!(Warn, "cannot ask a member who belongs to the cluster",
                             "url" => url.as_str(), "error" => why),
        }
    }
    Err("cannot fetch cluster info from peer urls: could not retrieve cluster information from the \
         given URLs: name running members in --initial-cluster"
        .to_owned())
}

/// This member in the list of the others.
fn found(config: &Config, cluster_id: u64, members: &[Member]) -> Result<NewMember, String> {
    let own = &config.group.advertise_peer;
    let listed = &config.group.members;
    let is_listed = |member: &Member| {
        member.peer_ur_ls.iter().any(|url| listed.iter().any(|(_, known)| known.as_str() == url))
    };
    let is_own = |member: &&Member| {
        own.iter().any(|url| member.peer_ur_ls.iter().any(|o| o == url.as_str()))
    };
    // The flags of a member that has run before name the members of that time.
    let has_run = members.iter().find(is_own).is_some_and(|me| !me.client_ur_ls.is_empty());
    if let Some(missing) = members.iter().find(|member| !has_run && !is_listed(member)) {
        return Err(format!(
            "error validating peerURLs: member count is unequal: --initial-cluster lacks member \
             {:x}, which is reached at {}",
            missing.id,
            missing.peer_ur_ls.join(",")
        ));
    }
    let Some(me) = members.iter().find(is_own) else {
        return Err(format!(
            "error validating peerURLs: member count is unequal: no member is reached at {}: add \
             this one first (etcdctl member add)",
            own.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
        ));
    };
    if members.iter().filter(|member| member.is_learner).count() > config.membership.learners_max {
        return Err(
            "membership: too many learner members in cluster: raise --max-learners".to_owned()
        );
    }
    Ok(NewMember {
        cluster_id,
        member_id: MemberId(me.id),
        peer_urls: me.peer_ur_ls.clone(),
        // The store that it copies says how many there are.
        shards: 1,
        founders: members.iter().map(founder).collect(),
        has_joined: true,
    })
}
