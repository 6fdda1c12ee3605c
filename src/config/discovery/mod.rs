//! Ways to find the first members without `--initial-cluster`: their flags, and what the answers of
//! DNS and of a discovery service mean.
//!
//! Invariants:
//! - Members that get the same answers find the same peer URLs, and so the same cluster ID.
//!
//! Must not: ask any server by itself; the caller passes the answers in.
//!
//! Tests: in its files; tests/cluster/discovery.rs.

pub(crate) mod dns;
mod registry;
mod srv;

use std::fmt;
use std::time::Duration;

pub use registry::{FoundingState, Registration};
pub use srv::Domain;

use super::Config;
use super::args::GivenSettings;
use super::validate::{flag_is_on, list_of, ms_of, text_of};

/// The service that names the first members.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// The SRV records of a domain.
    Dns(Domain),
    /// Another server of the etcd API, at which they register.
    Service(Box<Service>),
}

/// How a discovery service is reached. A text is empty if its flag is not given.
#[derive(Clone)]
pub struct Service {
    /// Names the cluster there.
    pub token: String,
    /// Its addresses; never empty.
    pub endpoints: Vec<String>,
    /// Longest wait for a connection.
    pub dial: Duration,
    /// Longest wait for an answer.
    pub request: Duration,
    /// Silence until it is pinged.
    pub silence: Duration,
    /// Longest wait for the answer to a ping.
    pub ping: Duration,
    /// Whether endpoints without a scheme speak TLS.
    pub is_secure: bool,
    /// Whether any certificate is accepted.
    pub is_unverified: bool,
    /// Authorities that may sign its certificate.
    pub cacert: String,
    /// Certificate to show it.
    pub cert: String,
    /// Key of that certificate.
    pub key: String,
    /// A user's name and password.
    pub user: Option<(String, String)>,
}

/// Without the password.
impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Config {
    /// The service that names the first members; `None`: the flags name them.
    ///
    /// # Errors
    /// A sentence that names the flag.
    pub fn discovery(&self) -> Result<Option<Discovery>, String> {
        let text = |name| text_of(&self.settings, name);
        if let Some(domain) = Domain::new(&text("discovery-srv"), &text("discovery-srv-name")) {
            return Ok(Some(Discovery::Dns(domain)));
        }
        if text("discovery-token").is_empty() {
            return Ok(None);
        }
        if self.group.existing {
            return Err("--discovery-endpoints only founds a cluster: with \
                        --initial-cluster-state=existing, name the members in --initial-cluster"
                .to_owned());
        }
        Ok(Some(Discovery::Service(Box::new(service(&self.settings)?))))
    }
}

/// Refuses flags that name several ways, or half of one.
pub(super) fn check(settings: &GivenSettings, from_file: bool) -> Result<(), String> {
    let has = |name| !text_of(settings, name).is_empty();
    // Files that were made from a template spell out the default.
    let is_listed = if from_file {
        settings.changed().any(|(flag, _)| flag.name == "initial-cluster")
    } else {
        settings.is_given("initial-cluster")
    };
    let has_service = !list_of(settings, "discovery-endpoints").is_empty();
    let ways = [is_listed && has("initial-cluster"), has_service, has("discovery-srv")];
    if ways.into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \
                    \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
            .to_owned());
    }
    if has_service != has("discovery-token") {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    Ok(())
}

fn service(settings: &GivenSettings) -> Result<Service, String> {
    // 0 means no limit. A socket needs one, so a day stands in.
    let time = |name| {
        let ms = ms_of(settings, name);
        Duration::from_millis(if ms == 0 { 86_400_000 } else { ms })
    };
    let files = ["discovery-cacert", "discovery-cert", "discovery-key"];
    let files = files.map(|name| text_of(settings, name));
    let is_unverified = flag_is_on(settings, "discovery-insecure-skip-tls-verify");
    let is_secure = is_unverified
        || files.iter().any(|path| !path.is_empty())
        || !flag_is_on(settings, "discovery-insecure-transport");
    let [cacert, cert, key] = files;
    Ok(Service {
        token: text_of(settings, "discovery-token"),
        endpoints: list_of(settings, "discovery-endpoints"),
        dial: time("discovery-dial-timeout"),
        request: time("discovery-request-timeout"),
        silence: time("discovery-keepalive-time"),
        ping: time("discovery-keepalive-timeout"),
        is_secure,
        is_unverified,
        cacert,
        cert,
        key,
        user: user(settings)?,
    })
}

fn user(settings: &GivenSettings) -> Result<Option<(String, String)>, String> {
    let [user, password] =
        ["discovery-user", "discovery-password"].map(|name| text_of(settings, name));
    let both = user.split_once(':').filter(|_| password.is_empty());
    match both.unwrap_or((&user, &password)) {
        ("", "") => Ok(None),
        ("", _) | (_, "") => Err("a user needs a name and a password: give --discovery-user with \
                                  --discovery-password, or as NAME:PASSWORD"
            .to_owned()),
        (name, password) => Ok(Some((name.to_owned(), password.to_owned()))),
    }
}
