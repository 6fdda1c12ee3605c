//! The connection of a move to the etcd that runs beside it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use crate::base::MemberId;
use crate::base::members::{Member, MemberRole, Members};
use crate::client::endpoint::Endpoint;
use crate::client::{Api, ApiSettings, ClientError, UserCredentials};
use crate::config::{Config, Pair, Tls, Url, go};
use crate::offline::import::checked_member;
use crate::runtime::net::tls::client::Files;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// Time for a connection, and for a short call.
const CALL_TIME: Duration = Duration::from_secs(3);

/// The variables of a process by their names.
pub(super) type Environment = BTreeMap<String, String>;

pub(super) fn own_environment() -> Environment {
    let texts = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(texts).collect()
}

/// Calls as the `ETCDCTL_` variables say, and else as the flags of the member suggest.
pub(super) fn settings(config: &Config, env: &Environment) -> Result<ApiSettings, String> {
    let given = |name: &str| env.get(&format!("ETCDCTL_{name}")).map_or("", String::as_str);
    let text = |path: &Path| path.display().to_string();
    let (clients, peers) = (config.client_tls.as_ref(), config.peer_tls.as_ref());
    let is_made = clients.is_some_and(|tls| matches!(tls.pair, Pair::Made { .. }));
    let trusted = clients.into_iter().chain(peers).find_map(|tls| tls.trusted_ca.as_deref());
    let cacert = match given("CACERT") {
        "" if clients.is_some() && !is_made => trusted.map(text).unwrap_or_default(),
        file => file.to_owned(),
    };
    let own_pair = clients.and_then(|clients| peers.and_then(pair_of).or(pair_of(clients)));
    let [cert, key] = match own_pair.filter(|_| given("CERT").is_empty()) {
        Some(pair) => pair.map(text),
        None => ["CERT", "KEY"].map(|name| given(name).to_owned()),
    };
    let is_unverified = is_made && cacert.is_empty()
        || go::parse_bool(given("INSECURE_SKIP_TLS_VERIFY")) == Some(true);
    let files = Files { cacert: &cacert, cert: &cert, key: &key, is_unverified };
    let is_tls_usual = !(cacert.is_empty() && cert.is_empty())
        || is_unverified
        || go::parse_bool(given("INSECURE_TRANSPORT")) == Some(false);

    let mut settings = ApiSettings::new(CALL_TIME);
    let own_urls = config.advertise_client.iter().chain(&config.listen_client).map(Url::as_str);
    let named = given("ENDPOINTS").split(',').map(str::trim).filter(|it| !it.is_empty());
    let urls: Vec<&str> =
        if named.clone().count() > 0 { named.collect() } else { own_urls.collect() };
    for (_, url) in urls.iter().enumerate().filter(|(at, url)| !urls[..*at].contains(url)) {
        let endpoint = Endpoint::parse(url, None)?;
        let tls = endpoint.is_secure().unwrap_or(is_tls_usual).then(|| files.load()).transpose()?;
        settings.endpoints.push((endpoint, tls));
    }
    let (user, password) = (given("USER"), given("PASSWORD"));
    if !user.is_empty() && !user.contains(':') && password.is_empty() {
        return Err("ETCDCTL_USER has no password: set it to name:password".to_owned());
    }
    settings.login = UserCredentials::new(user, password, given("AUTH_JWT_TOKEN"));
    Ok(settings)
}

/// The certificate and the key with which a member calls.
fn pair_of(tls: &Tls) -> Option<[&Path; 2]> {
    match (&tls.calling, &tls.pair) {
        (Some((cert, key)), _) | (None, Pair::Files { cert, key }) => Some([cert, key]),
        (None, Pair::Made { .. } | Pair::Absent) => None,
    }
}

/// A connection that ends when it is dropped.
pub(super) struct LocalEtcd(pub(super) Api);

impl LocalEtcd {
    /// Takes the first endpoint at which the member with these IDs of cluster and member answers.
    /// Another may be a load balancer.
    pub(super) fn connect(
        settings: &ApiSettings,
        ids: (u64, MemberId),
    ) -> Result<LocalEtcd, String> {
        let mut failures = Vec::new();
        for endpoint in &settings.endpoints {
            let alone = ApiSettings { endpoints: vec![endpoint.clone()], ..settings.clone() };
            let answered = Api::connect(alone).map(LocalEtcd).and_then(|etcd| {
                etcd.status().map(|status| (status.header.unwrap_or_default(), etcd))
            });
            failures.push(match answered {
                Ok((it, etcd)) if (it.cluster_id, MemberId(it.member_id)) == ids => {
                    return Ok(etcd);
                }
                Ok((other, _)) => format!(
                    "member {:x} answers, and not this one: unset ETCDCTL_ENDPOINTS for the \
                     server, or name this member there",
                    other.member_id
                ),
                Err(why) => why.text,
            });
        }
        failures.dedup();
        Err(failures.join("; "))
    }

    pub(super) fn status(&self) -> Result<pb::StatusResponse, ClientError> {
        self.0.ask(path::STATUS, &pb::StatusRequest {})
    }

    /// The members that etcd works with. Its bolt file may have others.
    pub(super) fn members(&self) -> Result<Members, String> {
        if self.status().is_ok_and(|status| status.is_learner) {
            return Err(
                "a learner cannot move: run `etcdctl member promote`, or remove it".to_owned()
            );
        }
        let request = pb::MemberListRequest { linearizable: true };
        let list = self.0.ask::<pb::MemberListResponse>(path::MEMBER_LIST, &request);
        let mut members = Members::default();
        let failed = |why| format!("cannot list the members: {why}; all of them have to run");
        for listed in list.map_err(failed)?.members {
            let role = if listed.is_learner { MemberRole::Learner } else { MemberRole::Voter };
            let (peer_urls, client_urls) = (listed.peer_ur_ls, listed.client_ur_ls);
            let member = Member { role, name: listed.name, peer_urls, client_urls };
            let id = MemberId(listed.id);
            let wrong = || format!("member {id:x} has an invalid name or peer URL: update it");
            members.apply(&checked_member(id, member).ok_or_else(wrong)?);
        }
        Ok(members)
    }
}

impl Drop for LocalEtcd {
    fn drop(&mut self) {
        self.0.close();
    }
}
