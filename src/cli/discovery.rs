//! Asks DNS or a discovery service who the first members are.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use rustls::ClientConfig;

use crate::client::UserCredentials;
use crate::client::endpoint::Endpoint;
use crate::client::{Client, Patience, SILENCE_MIN};
use crate::config::discovery::{Discovery, FoundingState, Registration, Service};
use crate::config::{Config, InitialCluster};
use crate::log;
use crate::runtime::clock::pause;
use crate::runtime::names;
use crate::runtime::net::tls::client::Files;
use crate::wire::client::CallStatus;
use crate::wire::etcdserverpb as pb;

/// Between two looks at who has registered.
const LOOK: Duration = Duration::from_millis(250);
/// The pause after all endpoints have failed. It doubles each time.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// From here on the pause stays the same.
const RETRY_MAX: Duration = Duration::from_secs(256);
/// The gRPC code of a wrong password and of a missing user.
const INVALID_ARGUMENT: u32 = 3;

/// The group of a new data directory. Waits until all of its members are known.
pub(super) fn group(config: &Config) -> Result<InitialCluster, String> {
    let group = match config.discovery()? {
        None => return Ok(config.group.clone()),
        Some(Discovery::Service(service)) => register(&service, &config.group)?,
        Some(Discovery::Dns(domain)) => domain
            .group(&config.group, &names::services, &names::resolve)
            .map_err(|why| format!("error setting up initial cluster: {why}"))?,
    };
    log!(Info, "discovered the members", "initial-cluster" => group.text());
    Ok(group)
}

/// Why an endpoint did not lead to a group.
enum DiscoveryError {
    /// Another try may succeed.
    Passing(String),
    /// The operator has to change something.
    Lasting(String),
}

impl From<CallStatus> for DiscoveryError {
    fn from(CallStatus { code, message }: CallStatus) -> DiscoveryError {
        // An expired token has one of these codes too, and the next login replaces it.
        let is_denied = [INVALID_ARGUMENT, CallStatus::PERMISSION_DENIED].contains(&code);
        if !is_denied || message.ends_with("revision of auth store is old") {
            return DiscoveryError::Passing(message);
        }
        DiscoveryError::Lasting(format!(
            "failed to join discovery cluster ({message}): --discovery-user and \
             --discovery-password must name a user who may read and write the token's keys"
        ))
    }
}

fn register(service: &Service, own: &InitialCluster) -> Result<InitialCluster, String> {
    let registration = Registration::new(own, &service.token)?;
    let endpoints = service.endpoints.iter().map(|text| endpoint(service, text));
    let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
    let silence = service.silence.max(SILENCE_MIN);
    let patience = Patience { dial: service.dial, silence, ping: service.ping };
    let mut retry = RETRY_MIN;
    loop {
        let mut refusals = Vec::new();
        for (endpoint, tls) in &endpoints {
            let why = match Client::connect(endpoint, tls.as_ref(), patience) {
                Ok(client) => {
                    let found = await_all(&client, service, &registration, &mut retry);
                    // Its thread would take signals that are meant for the server.
                    client.close();
                    match found {
                        Ok(group) => return Ok(group),
                        Err(DiscoveryError::Lasting(why)) => return Err(why),
                        Err(DiscoveryError::Passing(why)) => why,
                    }
                }
                Err(unreached) => {
                    refusals.extend(unreached.is_refused.then(|| unreached.why.clone()));
                    unreached.why
                }
            };
            log!(Warn, "one of --discovery-endpoints failed",
                 "endpoint" => endpoint.to_string(), "error" => why);
        }
        if refusals.len() == endpoints.len() {
            return Err(format!(
                "failed to join discovery cluster ({}): correct --discovery-cacert, \
                 --discovery-cert or --discovery-key",
                refusals.join("; ")
            ));
        }
        log!(Info, "trying discovery again after a pause", "seconds" => retry.as_secs());
        pause(retry);
        retry = RETRY_MAX.min(retry * 2);
    }
}

/// An endpoint, and its TLS if it has any.
fn endpoint(
    service: &Service,
    text: &str,
) -> Result<(Endpoint, Option<Arc<ClientConfig>>), String> {
    let endpoint =
        Endpoint::parse(text, None).map_err(|why| format!("--discovery-endpoints: {why}"))?;
    let Service { cacert, cert, key, .. } = service;
    let files = Files { cacert, cert, key, is_unverified: service.is_unverified };
    let is_secure = endpoint.is_secure().unwrap_or(service.is_secure);
    Ok((endpoint, is_secure.then(|| files.load_for("discovery-", None)).transpose()?))
}

/// Registers this member and waits for the others. A service that works resets `pause`.
fn await_all(
    client: &Client,
    service: &Service,
    registration: &Registration,
    retry: &mut Duration,
) -> Result<InitialCluster, DiscoveryError> {
    let user = service.user.clone();
    let login = user.map_or(UserCredentials::None, |(name, password)| {
        UserCredentials::Password(name, password)
    });
    let token = login.token(client, service.request)?;
    let metadata: Vec<_> = token.iter().map(|token| ("token", token.as_str())).collect();
    let ask = |path, request: &[u8]| client.unary(path, &metadata, request, Some(service.request));
    let mut logged = None;
    loop {
        let listed = ask("/etcdserverpb.KV/Range", &registration.list().encode_to_vec())?;
        let listed = pb::RangeResponse::decode(&listed[..]).map_err(|error| {
            DiscoveryError::Passing(format!("the answer makes no sense: {error}"))
        })?;
        match registration.standing(&listed).map_err(DiscoveryError::Lasting)? {
            FoundingState::Complete(group) => return Ok(group),
            FoundingState::Unregistered => {
                ask("/etcdserverpb.KV/Put", &registration.put().encode_to_vec())?;
            }
            FoundingState::Missing(missing) => {
                *retry = RETRY_MIN;
                if logged.replace(missing) != Some(missing) {
                    log!(Info, "waiting for other members to register", "missing" => missing);
                }
            }
        }
        pause(LOOK);
    }
}
