//! Turns the flags of a command into a connection.

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use super::args::CtlArgs;
use super::{BAD_ARGS, CtlError, ERROR};
use crate::client::endpoint::Endpoint;
use crate::client::{Api, ApiSettings, Patience, SILENCE_MIN, scrape};
use crate::config::Scheme;
use crate::config::discovery::Domain;
use crate::console::login;
use crate::runtime::clock::pause;
use crate::runtime::names;
use crate::runtime::net::tls::client::Files;

/// After a connection was lost.
const RECONNECT: Duration = Duration::from_millis(200);

impl CtlArgs {
    /// Connects to an endpoint that serves.
    pub(super) fn connect(&self) -> Result<Api, CtlError> {
        self.connect_to(&endpoints(self)?)
    }

    pub(super) fn connect_to(&self, endpoints: &[String]) -> Result<Api, CtlError> {
        Ok(Api::connect(self.api_settings(endpoints)?)?)
    }

    pub(super) fn api_settings(&self, endpoints: &[String]) -> Result<ApiSettings, CtlError> {
        let bytes = |name| {
            let bytes = usize::try_from(self.number(name)?).ok();
            Ok::<_, CtlError>(bytes.filter(|bytes| *bytes > 0))
        };
        let mut settings = ApiSettings::new(self.time("command-timeout")?);
        settings.request_bytes_max =
            bytes("max-request-bytes")?.unwrap_or(settings.request_bytes_max);
        settings.answer_bytes_max = bytes("max-recv-bytes")?.unwrap_or(settings.answer_bytes_max);
        settings.patience = Patience {
            dial: self.time("dial-timeout")?,
            silence: self.time("keepalive-time")?.max(SILENCE_MIN),
            ping: self.time("keepalive-timeout")?.max(Duration::from_millis(1)),
        };
        let endpoints: Vec<Endpoint> =
            endpoints.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
        let tls = CtlTls::read(self, &endpoints)?;
        settings.endpoints =
            endpoints.iter().map(|one| (one.clone(), tls.of(one).cloned())).collect();
        settings.login = login::credentials(&self.flags);
        Ok(settings)
    }

    /// Connects again, for a command that outlives its connections: a server that is gone may come
    /// back, and what it refuses it will go on refusing.
    pub(super) fn reconnect(&self) -> Result<Api, CtlError> {
        loop {
            pause(RECONNECT);
            match self.connect() {
                Err(why) if why.failure.is_lost() => {}
                done => return done,
            }
        }
    }
}

/// The endpoints of a command line, as they were given or as DNS names them.
pub(super) fn endpoints(args: &CtlArgs) -> Result<Vec<String>, CtlError> {
    if let Some(domain) = Domain::new(args.text("discovery-srv"), args.text("discovery-srv-name")) {
        return discovered(&domain, args.is_on("insecure-discovery"));
    }
    let given = match args.flags.all("endpoints") {
        [] => args.text("endpoints").to_owned(),
        given => given.join(","),
    };
    // Scripts that build the list leave a comma at its end.
    let all = given.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
    let all: Vec<String> = all.map(str::to_owned).collect();
    Ok(if all.is_empty() { vec![given] } else { all })
}

fn discovered(domain: &Domain, allows_clear: bool) -> Result<Vec<String>, CtlError> {
    let mut urls = domain.endpoints(&names::services).map_err(|why| CtlError::new(ERROR, why))?;
    urls.retain(|url| allows_clear || url.scheme() == Scheme::Https);
    if urls.is_empty() {
        let text = "the records of --discovery-srv name no server with TLS: publish one, or leave \
                    out --insecure-discovery=false";
        return Err(CtlError::new(ERROR, text));
    }
    Ok(urls.iter().map(|url| url.as_str().to_owned()).collect())
}

fn parse(endpoint: &str) -> Result<Endpoint, CtlError> {
    Endpoint::parse(endpoint, None).map_err(|why| CtlError::new(BAD_ARGS, why))
}

/// The metrics of the first endpoint.
pub(super) fn metrics(args: &CtlArgs) -> Result<String, CtlError> {
    let endpoint = parse(&endpoints(args)?[0])?;
    let tls = CtlTls::read(args, std::slice::from_ref(&endpoint))?;
    scrape::get(&endpoint, "/metrics", tls.of(&endpoint)).map_err(|why| CtlError::new(ERROR, why))
}

/// How TLS is spoken, and with whom.
struct CtlTls {
    config: Option<Arc<ClientConfig>>,
    /// With endpoints too that do not say so.
    is_usual: bool,
}

impl CtlTls {
    fn read(args: &CtlArgs, endpoints: &[Endpoint]) -> Result<CtlTls, CtlError> {
        let [cacert, cert, key] = ["cacert", "cert", "key"].map(|name| args.text(name));
        let is_unverified = args.is_on("insecure-skip-tls-verify");
        let has_files = [cacert, cert, key].iter().any(|path| !path.is_empty());
        let is_usual = has_files || is_unverified || !args.is_on("insecure-transport");
        let is_needed = is_usual || endpoints.iter().any(|one| one.is_secure() == Some(true));
        let files = Files { cacert, cert, key, is_unverified };
        let domain = Some(args.text("discovery-srv"))
            .filter(|domain| !domain.is_empty() && !args.is_on("insecure-discovery"));
        let config = is_needed.then(|| files.load_for("", domain)).transpose();
        let config = config.map_err(|why| CtlError::new(BAD_ARGS, why))?;
        Ok(CtlTls { config, is_usual })
    }

    /// How TLS is spoken with a server, if it is.
    fn of(&self, endpoint: &Endpoint) -> Option<&Arc<ClientConfig>> {
        self.config.as_ref().filter(|_| endpoint.is_secure().unwrap_or(self.is_usual))
    }
}
