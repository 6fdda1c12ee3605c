//! Plain HTTP on the client port: health probes, metrics, the version, and the API as JSON.
//!
//! Invariants:
//! - A probe reports what the node answered, never an assumption.
//! - Requests are read within limits of size and time.
//! - Only `conn` and `carry` are async.
//!
//! Tests: http/tests.rs (routes, probes, connections over an in-memory pipe), metrics/tests.rs.

pub(crate) mod blocking;
mod bridge;
pub(crate) mod conn;
mod head;
mod members;
pub(crate) mod metrics;
mod probe;
mod query;
mod reply;
mod socket;
#[cfg(test)]
mod tests;
mod upgrade;
pub mod websocket;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::header;
use http::{HeaderMap, Method, Request};

use super::http_call::{HttpHandler, HttpStep, JsonCall};
use super::status::{Code, Status};
use super::{ETCD_VERSION, gateway};
pub use members::PeerSite;
use metrics::MetricsSource;
pub use probe::HealthMeters;
use probe::Probe;
use query::Query;
use reply::CorsOrigin;
pub(crate) use reply::HttpReply;

/// What the requests of a listener may ask for.
#[derive(Clone, Debug)]
pub enum Scope {
    /// Everything, to whom the two lists let in.
    Client {
        /// Origins whose pages may read the answers; `None`: all.
        cors: Option<Vec<String>>,
        /// Clients that may call the API in JSON.
        callers: GatewayAccess,
        /// Host names that a request in the clear may be for; `None`: all.
        host_whitelist: Option<Vec<String>>,
        /// Whether the listener speaks TLS, which needs no list of hosts.
        is_secure: bool,
    },
    /// Metrics and probes.
    Metrics,
    /// What members and tools ask at the peer port.
    Peers(PeerSite),
}

/// Clients that may call the API in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayAccess {
    /// There is no gateway.
    Disabled,
    /// Programs. A browser lets a page of any site send a request and only keeps the answer from
    /// it, so without a list that the operator has thought about a page's call is refused.
    Programs,
    /// Programs, and pages that may read the answer.
    Pages,
}

/// Answers plain HTTP requests of one kind of listener.
pub struct Site {
    scope: Scope,
    source: Rc<dyn MetricsSource>,
    health: Arc<HealthMeters>,
}

impl std::fmt::Debug for Site {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Site").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Site {
    /// A site over what `source` knows. `health` is one for all cores and listeners.
    #[must_use]
    pub fn new(scope: Scope, source: Rc<dyn MetricsSource>, health: Arc<HealthMeters>) -> Site {
        Site { scope, source, health }
    }

    /// What the lists say to a request: the origin to allow, or the unknown host.
    fn admit(&self, request: &Request<Bytes>) -> Result<CorsOrigin, String> {
        let Scope::Client { cors, callers, host_whitelist, is_secure } = &self.scope else {
            return Ok(CorsOrigin::Unsaid);
        };
        if let Some(hosts) = host_whitelist
            && !is_secure
        {
            let host = query::host_of(request);
            if !hosts.contains(&host) {
                return Err(host);
            }
        }
        if *callers != GatewayAccess::Pages && gateway::is_call(request.uri().path()) {
            return Ok(CorsOrigin::Unsaid);
        }
        let Some(origins) = cors else { return Ok(CorsOrigin::Any) };
        let origin = request.headers().get(header::ORIGIN);
        let allowed = origin
            .filter(|origin| origins.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()));
        Ok(allowed.map_or(CorsOrigin::Unsaid, |origin| CorsOrigin::One(origin.clone())))
    }

    fn has_gateway(&self) -> bool {
        matches!(&self.scope, Scope::Client { callers, .. } if *callers != GatewayAccess::Disabled)
    }

    fn route(&self, request: &Request<Bytes>, origin: &CorsOrigin) -> HttpStep {
        let path = request.uri().path();
        let done = |reply: HttpReply| HttpStep::Done(reply.with_origin(origin));
        if let Some(clean) = query::cleaned(path) {
            let query = request.uri().query().map(|query| format!("?{query}"));
            return done(HttpReply::moved(&(clean + &query.unwrap_or_default())));
        }
        if let Scope::Peers(site) = &self.scope {
            return site.route(request.method(), path, version());
        }
        if path == "/metrics" {
            let make = || metrics::exposition(&self.source.sample(), &self.health);
            let text = self.health.scrape(make);
            return done(HttpReply::metrics(text));
        }
        if let Some(probe) = self.probe(request, origin) {
            if request.method() != Method::GET {
                return done(HttpReply::method_not_allowed());
            }
            return Box::new(probe).begin();
        }
        if matches!(self.scope, Scope::Metrics) {
            return done(HttpReply::not_found());
        }
        if gateway::is_call(path) && self.has_gateway() {
            return call(request, origin);
        }
        match path {
            "/version" | "/debug/vars" if request.method() != Method::GET => {
                done(HttpReply::method_not_allowed())
            }
            "/version" => done(HttpReply::json("application/json", version())),
            "/debug/vars" => {
                let text = metrics::debug_vars(&self.source.sample());
                done(HttpReply::json("application/json; charset=utf-8", text))
            }
            _ => done(HttpReply::not_found()),
        }
    }

    fn probe(&self, request: &Request<Bytes>, origin: &CorsOrigin) -> Option<Probe> {
        let query = Query::of(request.uri());
        let probe = Probe::find(request.uri().path(), &query)?;
        Some(probe.for_whom(origin.clone(), Arc::clone(&self.health)))
    }
}

impl HttpHandler for Site {
    fn begin(&self, request: Request<Bytes>) -> HttpStep {
        let origin = match self.admit(&request) {
            Ok(origin) => origin,
            Err(host) => {
                return HttpStep::Done(reply::misdirected(&host).with_origin(&CorsOrigin::Unsaid));
            }
        };
        let is_client = matches!(self.scope, Scope::Client { .. });
        if is_client && request.method() == Method::OPTIONS {
            return HttpStep::Done(HttpReply::empty().with_origin(&origin));
        }
        let step = self.route(&request, &origin);
        match step {
            HttpStep::Done(mut response) if request.method() == Method::HEAD => {
                // The length stays in the headers: it is that of the answer to a GET.
                response.body_mut().clear();
                HttpStep::Done(response)
            }
            step => step,
        }
    }
}

/// A call of the API, or why it is none.
fn call(request: &Request<Bytes>, origin: &CorsOrigin) -> HttpStep {
    let mut headers = HeaderMap::new();
    origin.allow(&mut headers);
    let page = request.headers().get(header::ORIGIN);
    let found = match (page, origin) {
        (Some(page), CorsOrigin::Unsaid) => {
            let text = format!("calls from pages of {page:?} need --cors to name that origin");
            Err(Status::new(Code::PermissionDenied, text))
        }
        _ => gateway::find(request.method(), request.uri().path()),
    };
    match found {
        Ok(method) => {
            HttpStep::Call(Box::new(JsonCall { method, request: request.clone(), headers }))
        }
        Err(status) => HttpStep::Done(gateway::refusal(&status, headers)),
    }
}

fn version() -> String {
    let cluster = super::ETCD_STORAGE_VERSION;
    format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{cluster}\",\
         \"storage\":\"{cluster}\"}}"
    )
}
