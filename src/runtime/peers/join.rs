//! Finds out who a member with an empty directory is in a cluster that runs: the others know it by
//! its peer URLs.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread;
use std::time::Duration;

use super::call::{HelloError, blocking, call, read_hello};
use super::dialer::{PeerAddress, local_address};
use crate::base::MemberId;
use crate::config::{Config, Founder, InitialCluster, Resolve, Url};
use crate::log;
use crate::peers::{Hello, TokenHash};
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::{Arrival, Serves};
use crate::runtime::names;
use crate::runtime::net::acceptor::Acceptor;
use crate::runtime::net::listener::{self, is_secure};
use crate::runtime::net::tls::PortTls;
use crate::runtime::storage::datadir::{Inheritance, NewMember};
use crate::wire::etcdserverpb::Member;

/// Time in which the members of a cluster dial a member that they miss, twice.
const RECALL_MS: u64 = 2_000;
/// Time for all members to answer. One that joins waits longer for the first answer.
const ANSWERS_MS: u64 = 2_000;
const JOIN_MS: u64 = 30_000;
/// Connections that wait to be looked at meanwhile.
const CALLERS_MAX: usize = 16;

/// Who a member is, and what its new directory takes over from its cluster.
#[derive(Clone, Debug)]
pub struct Newcomer {
    /// Its identity.
    pub member: NewMember,
    /// What it has learned from the others.
    pub inheritance: Inheritance,
}

impl Newcomer {
    /// A member that joins the cluster of the sender of `hello`.
    fn joining(member: NewMember, hello: &Hello) -> Newcomer {
        let inheritance =
            Inheritance { lineage: hello.lineage, birth: hello.birth, is_late: false };
        Newcomer { member, inheritance }
    }
}

fn token(config: &Config) -> TokenHash {
    TokenHash { hash: config.group.token_hash(), is_default: config.group.has_default_token() }
}

/// Asks the other initial members before a member bootstraps with them as `flagged`. If their
/// cluster has run already and lists this member, it is who they say.
#[must_use]
pub fn ask_founders(config: &Config, flagged: &NewMember) -> Option<Newcomer> {
    let mut answers = ask_all(config, ANSWERS_MS, |_, _| ());
    answers.retain(|answer| answer.welcomes(flagged.cluster_id, token(config)));
    answers.iter().find_map(|answer| {
        let own = config.group.own_urls();
        let me = names::patiently(|resolve| member_at(&own, &answer.members, resolve)).ok()??;
        let is_as_flagged = (answer.cluster, me.id) == (flagged.cluster_id, flagged.member_id.0);
        if is_as_flagged && answer.birth == 0 {
            let is_late = !config.membership.is_first_start;
            let inheritance = Inheritance { lineage: answer.lineage, birth: 0, is_late };
            return Some(Newcomer { member: flagged.clone(), inheritance });
        }
        log_rejoin(answer);
        Some(Newcomer::joining(listed_member(answer, me), answer))
    })
}

/// Listens for a moment before a member bootstraps alone. If other members call, its disk was
/// replaced and it belongs to their cluster: kubeadm's flags name only the member itself.
/// `cluster_id` is the one that it would bootstrap.
#[must_use]
pub fn recall(config: &Config, cluster_id: u64) -> Option<Newcomer> {
    let mut callers: Vec<Hello> = Vec::new();
    let is_meant = |hello: &Hello| hello.to != 0 && hello.welcomes(cluster_id, token(config));
    listen(config, |called| {
        callers.extend(called.ok().filter(is_meant));
        callers.iter().any(|caller| caller.has_leader)
    });
    rejoined(config, callers.iter().max_by_key(|caller| caller.rank())?)
}

/// Whether an initial member answers as an etcd, or an etcd calls this member.
#[must_use]
pub fn is_among_etcds(config: &Config) -> bool {
    let has_etcd = Cell::new(false);
    let note =
        |why: &HelloError| has_etcd.set(has_etcd.get() || matches!(why, HelloError::SpeaksHttp));
    let answers = ask_all(config, ANSWERS_MS, |_, why| note(&why));
    if answers.is_empty() && !has_etcd.get() {
        listen(config, |called| called.inspect_err(note).is_ok() || has_etcd.get());
    }
    has_etcd.get()
}

/// Hands what each caller says to `is_enough`, until that says so or two seconds have passed.
///
/// It does not listen at an address that other machines cannot reach, or at a port that cannot be
/// served.
fn listen(config: &Config, mut is_enough: impl FnMut(Result<Hello, HelloError>) -> bool) {
    let Some((acceptor, arrivals)) = open_peer_port(config) else { return };
    acceptor.open();
    let clock = Clock::new();
    let until = clock.now().plus_ms(RECALL_MS);
    while let Some(left) = until.0.checked_sub(clock.now().0).map(Duration::from_nanos)
        && let Ok(Arrival { stream, secure, .. }) = arrivals.recv_timeout(left)
    {
        let pipe = blocking(stream, secure).map_err(HelloError::from);
        if is_enough(pipe.and_then(|mut pipe| read_hello(&mut pipe))) {
            return;
        }
    }
}

fn open_peer_port(config: &Config) -> Option<(Acceptor, Receiver<Arrival>)> {
    let own = &config.group.advertise_peer;
    let is_local =
        |url: &Url| url.is_unix() || ["localhost", "127.0.0.1", "::1"].contains(&url.host());
    let lacks_tls = config.peer_tls.is_none() && config.listen_peer.iter().any(is_secure);
    if own.iter().all(is_local) || lacks_tls || config.membership.is_forced {
        return None;
    }
    let urls = &config.listen_peer;
    let port =
        listener::open("listen-peer-urls", urls, Serves::Peers, config.socket_reuse_port).ok()?;
    let tls = config.peer_tls.as_ref().map(|tls| PortTls::load(tls, &config.data_dir));
    let (give, arrivals) = sync_channel(CALLERS_MAX);
    let give = Box::new(move |arrival| drop(give.try_send(arrival)));
    let tls = tls.transpose().ok()?;
    let acceptor = Acceptor::new(port, tls, CALLERS_MAX, Clock::new(), (give, Box::new(|| ())));
    Some((acceptor.ok()?, arrivals))
}

fn log_rejoin(hello: &Hello) {
    log!(Warn, "the data directory is empty, and a cluster misses this member: it rejoins; to \
                bootstrap a new cluster instead, stop it, move its data directory aside, and give \
                it a new --initial-cluster-token",
         "cluster-id" => format!("{:x}", hello.cluster));
}

/// This member in the cluster of a member that has called it.
fn rejoined(config: &Config, caller: &Hello) -> Option<Newcomer> {
    let urls = Url::parse_list(&caller.peer_urls.join(",")).ok()?;
    log_rejoin(caller);
    let texts = |urls: &[Url]| urls.iter().map(|url| url.as_str().to_owned()).collect();
    let mut founders =
        vec![Founder { id: caller.sender(), peer_urls: texts(&urls), name: String::new() }];
    // If the caller does not answer, the other members still call this one.
    if let Ok(answer) = ask_members(config, urls)()
        && answer.cluster == caller.cluster
        && answer.members.iter().any(|one| one.id == caller.to)
    {
        founders = answer.members.iter().map(founder).collect();
    }
    let member = NewMember {
        cluster_id: caller.cluster,
        member_id: caller.receiver(),
        peer_urls: texts(&config.group.advertise_peer),
        shards: 1,
        founders,
        has_joined: true,
    };
    Some(Newcomer::joining(member, caller))
}

/// Asks all other members that `--initial-cluster` names.
fn ask_all(config: &Config, patience_ms: u64, failed: impl Fn(&Url, HelloError)) -> Vec<Hello> {
    let own = own_urls(&config.group);
    let urls = config.group.members.iter().map(|(_, url)| url.clone());
    let others = urls.filter(|url| !own.iter().any(|own| own.is_same_place(url)));
    ask_at(config, others.collect(), patience_ms, failed)
}

/// Asks at all of these URLs at once, and returns the answers that list members, the preferred ones
/// first. `failed` hears of the others.
pub(super) fn ask_at(
    config: &Config,
    urls: Vec<Url>,
    patience_ms: u64,
    failed: impl Fn(&Url, HelloError),
) -> Vec<Hello> {
    // With --peer-auto-tls this makes the certificate, which the threads must not do together.
    let _ = config.peer_tls.as_ref().map(|tls| PortTls::load(tls, &config.data_dir));
    let (give, given) = channel();
    for url in urls {
        let (ask, give) = (ask_members(config, vec![url.clone()]), give.clone());
        // A member that no thread can ask counts as silent.
        let _ = thread::Builder::new().spawn(move || drop(give.send((url, ask()))));
    }
    drop(give);
    let (clock, mut answers) = (Clock::new(), Vec::new());
    let begun = clock.now();
    loop {
        let until = begun.plus_ms(if answers.is_empty() { patience_ms } else { ANSWERS_MS });
        match given.recv_timeout(Duration::from_nanos(until.0.saturating_sub(clock.now().0))) {
            Ok((_, Ok(answer))) if !answer.members.is_empty() => answers.push(answer),
            Ok((url, Ok(_))) => failed(&url, "it does not know the others yet".to_owned().into()),
            Ok((url, Err(why))) => failed(&url, why),
            Err(_) => break,
        }
    }
    answers.sort_by_key(|answer: &Hello| Reverse(answer.rank()));
    answers
}

/// Prepares to ask the member at these addresses who belongs to its cluster.
fn ask_members(
    config: &Config,
    urls: Vec<Url>,
) -> impl FnOnce() -> Result<Hello, HelloError> + Send + use<> {
    let hello = Hello {
        release: crate::base::VERSION.to_owned(),
        name: config.name.clone(),
        peer_urls: config.group.advertise_peer.iter().map(|url| url.as_str().to_owned()).collect(),
        asks_members: true,
        ..Hello::default()
    };
    let (tls, data_dir) = (config.peer_dial_tls.clone(), config.data_dir.clone());
    let address =
        PeerAddress { member: MemberId(0), urls, tls, data_dir, local: local_address(config) };
    move || call(&address, &hello, |_| ()).map(|(answer, _)| answer)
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
pub fn join(config: &Config) -> Result<Newcomer, String> {
    let answers = ask_all(config, JOIN_MS, |url, why| {
        log!(Warn, "cannot ask a member who belongs to the cluster",
             "url" => url.as_str(), "error" => String::from(why));
    });
    // The members that the flags name may all have been replaced since. The present ones call.
    if let Some(newcomer) = answers.is_empty().then(|| recall(config, 0)).flatten() {
        return Ok(newcomer);
    }
    let place = |answer: &Hello| {
        let me = names::patiently(|resolve| find_self(&config.group, &answer.members, resolve))?;
        let learners = answer.members.iter().filter(|member| member.is_learner).count();
        if learners > config.membership.learners_max {
            return Err(
                "membership: too many learner members in cluster: raise --max-learners".to_owned()
            );
        }
        Ok(Newcomer::joining(listed_member(answer, me), answer))
    };
    // A member that lags may not list this one yet, and a leftover never will.
    let placed = answers.iter().map(place);
    placed.reduce(|first, next| first.or_else(|why| next.or(Err(why)))).unwrap_or_else(|| {
        Err("cannot fetch cluster info from peer urls: could not retrieve cluster information from \
             the given URLs: name running members in --initial-cluster"
            .to_owned())
    })
}

/// The URLs that the flags give this member. As in etcd, one that joins need not advertise any.
fn own_urls(group: &InitialCluster) -> Vec<&Url> {
    let named = group.own_urls();
    if group.advertises_default() && !named.is_empty() {
        return named;
    }
    group.advertise_peer.iter().collect()
}

/// Whether one of the URLs leads to the member.
fn leads_to(urls: &[&Url], member: &Member, resolve: Resolve<'_>) -> bool {
    let mut known = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok());
    known.any(|known| urls.iter().any(|url| url.is_same_address(&known, resolve)))
}

/// The member that the URLs lead to. Names are looked up only if none of them is spelled alike.
fn member_at<'m>(
    urls: &[&Url],
    members: &'m [Member],
    resolve: Resolve<'_>,
) -> Result<Option<&'m Member>, String> {
    if let Some(member) = members.iter().find(|member| leads_to(urls, member, &|_| None)) {
        return Ok(Some(member));
    }
    let mut found = members.iter().filter(|member| leads_to(urls, member, resolve));
    match (found.next(), found.next()) {
        (Some(one), Some(other)) => Err(format!(
            "error validating peerURLs: {} leads to both member {:x} and member {:x}: spell this \
             member's URL in --initial-advertise-peer-urls as `etcdctl member list` does",
            texts(urls),
            one.id,
            other.id
        )),
        (one, _) => Ok(one),
    }
}

fn texts(urls: &[&Url]) -> String {
    urls.iter().map(|url| url.as_str()).collect::<Vec<_>>().join(",")
}

/// This member in the list of the others.
fn find_self<'m>(
    group: &InitialCluster,
    members: &'m [Member],
    resolve: Resolve<'_>,
) -> Result<&'m Member, String> {
    let (own, has_run) = (own_urls(group), |member: &Member| !member.client_ur_ls.is_empty());
    let me = match member_at(&own, members, resolve)? {
        None => member_at(&group.own_urls(), members, resolve)?,
        found => found,
    };
    let Some(me) = me else {
        return Err(format!(
            "error validating peerURLs: member count is unequal: no member is reached at {}: add \
             this one first (etcdctl member add)",
            texts(&own)
        ));
    };
    if has_run(me) {
        // A name alone does not replace a member: the flags may be a copy of those of one that
        // still runs. They name the members of the time when it first started.
        let advertised: Vec<&Url> = group.advertise_peer.iter().collect();
        if leads_to(&advertised, me, resolve) {
            return Ok(me);
        }
        return Err(format!(
            "member {:x} has already been bootstrapped: to replace its data, give \
             --initial-advertise-peer-urls={}; for a new member, correct --name and \
             --initial-cluster, and add it first (etcdctl member add)",
            me.id,
            me.peer_ur_ls.join(",")
        ));
    }
    let listed: Vec<&Url> = group.members.iter().map(|(_, url)| url).collect();
    let is_listed =
        |member| leads_to(&listed, member, &|_| None) || leads_to(&listed, member, resolve);
    match members.iter().find(|member| !is_listed(member)) {
        None => Ok(me),
        Some(missing) => Err(format!(
            "error validating peerURLs: member count is unequal: --initial-cluster lacks member \
             {:x}, which is reached at {}",
            missing.id,
            missing.peer_ur_ls.join(",")
        )),
    }
}

/// The identity of the member `me` in the list of an answer.
fn listed_member(answer: &Hello, me: &Member) -> NewMember {
    NewMember {
        cluster_id: answer.cluster,
        member_id: MemberId(me.id),
        peer_urls: me.peer_ur_ls.clone(),
        // The store that it copies says how many there are.
        shards: 1,
        founders: answer.members.iter().map(founder).collect(),
        has_joined: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: &str = "http://localhost:2380";

    /// Who the member `name` is in a cluster where 1 has run at `first`, and 2 was added.
    fn joins(name: &str, listed: &str, advertised: &str, first: &str) -> Result<u64, String> {
        let entry = |entry: &str| {
            let (name, url) = entry.split_once('=').expect("a name and a URL");
            (name.to_owned(), Url::parse(url).expect("a URL"))
        };
        let group = InitialCluster {
            name: name.to_owned(),
            members: listed.split(',').map(entry).collect(),
            token: String::new(),
            advertise_peer: Url::parse_list(advertised).expect("URLs"),
            existing: true,
        };
        let member = |id, url: &str, client_ur_ls| Member {
            id,
            peer_ur_ls: vec![url.to_owned()],
            client_ur_ls,
            ..Member::default()
        };
        let members = [member(1, first, vec!["x".into()]), member(2, "http://b.test:1", vec![])];
        let resolve = |host: &str| match host {
            "a" | "a.test" => Some([10, 0, 0, 1].into()),
            "b" | "b.test" | "twin.test" => Some([10, 0, 0, 2].into()),
            _ => None,
        };
        find_self(&group, &members, &resolve).map(|member| member.id)
    }

    #[test]
    fn a_member_is_found_however_its_flags_spell_the_places() {
        let (a, both) = ("http://a.test:1", "a=http://a.test:1,b=http://b.test:1");
        for (name, listed, advertised, first, id) in [
            ("b", "a=http://10.0.0.1:1,b=http://B.test.:1", "http://b.test:1", a, 2),
            ("b", both, "http://b:1", a, 2),
            ("other", both, "http://10.0.0.2:1", a, 2),
            ("b", both, DEFAULT, a, 2),
            ("b", both, "http://elsewhere:1", a, 2),
            ("b", "a=http://localhost:2380,b=http://b:1", DEFAULT, DEFAULT, 2),
            // A member with a new disk has the flags of its first start.
            ("a", "a=http://a:1,gone=http://gone:1", "http://10.0.0.1:1", a, 1),
            ("a", "a=http://localhost:2380,b=http://b:1", DEFAULT, DEFAULT, 1),
        ] {
            assert_eq!(joins(name, listed, advertised, first), Ok(id), "{listed} {advertised}");
        }
    }

    #[test]
    fn a_member_takes_no_identity_that_may_be_anothers() {
        let (a, both) = ("http://a.test:1", "a=http://a.test:1,b=http://b.test:1");
        for (name, listed, advertised, first, refusal) in [
            ("a", both, "http://c:1", a, "member 1 has already been bootstrapped"),
            ("a", both, DEFAULT, a, "member 1 has already been bootstrapped"),
            ("c", "a=http://a:1,c=http://b:2", "http://b:2", a, "no member is reached at"),
            ("c", "a=http://a:1,c=https://b:1", "https://b:1", a, "no member is reached at"),
            ("b", "b=http://b:1,a=http://a:2", "http://b:1", a, "lacks member 1"),
            ("b", "b=http://b:1", "http://b:1", "http://twin.test:1", "leads to both"),
        ] {
            let why = joins(name, listed, advertised, first).expect_err(refusal);
            assert!(why.contains(refusal), "{why}");
        }
    }
}
