//! The server as a command sees it: calls by path, with their limits in time and size, on an
//! endpoint that serves.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use prost::Message;
use rustls::ClientConfig;

use super::args::CtlArgs;
use super::dial::{Dialed, EndpointDialer};
use super::member::MEMBER_LIST;
use super::{BAD_ARGS, BAD_CONNECTION, CtlError, ERROR};
use crate::cli::login::UserCredentials;
use crate::config::Scheme;
use crate::config::discovery::Domain;
use crate::frontend::status::CODE_NAMES;
use crate::runtime::client::scrape;
use crate::runtime::client::{CallSender, Client, ClientCall, Patience, SILENCE_MIN};
use crate::runtime::clock::pause;

use crate::runtime::endpoint::Endpoint;
use crate::runtime::names;
use crate::runtime::net::tls::client::Files;
use crate::wire::client::CallStatus;
use crate::wire::client::message::path;

const REQUEST_BYTES_MAX: usize = 2 << 20;
/// What a member says to a call that needs a leader.
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// After a connection was lost.
const RECONNECT: Duration = Duration::from_millis(200);

/// A connection to a server of the API.
#[derive(Clone)]
pub(super) struct Api {
    dialer: Arc<EndpointDialer>,
    connection: Arc<Mutex<Dialed>>,
    login: UserCredentials,
    /// What makes calls those of the user. A long command needs several, one after the other.
    token: Arc<Mutex<Option<String>>>,
    limits: Timeouts,
}

#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// For a short call, and before that for a connection.
    time: Duration,
    request_bytes_max: usize,
    answer_bytes_max: usize,
}

impl Timeouts {
    fn read(args: &CtlArgs) -> Result<Timeouts, CtlError> {
        let bytes = |name, default| {
            let bytes = args.number(name)?;
            let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes > 0);
            Ok::<_, CtlError>(bytes.unwrap_or(default))
        };
        Ok(Timeouts {
            time: args.time("command-timeout")?,
            request_bytes_max: bytes("max-request-bytes", REQUEST_BYTES_MAX)?,
            answer_bytes_max: bytes("max-recv-bytes", i32::MAX as usize)?,
        })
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

impl Api {
    /// Connects to an endpoint that serves.
    pub(super) fn connect(args: &CtlArgs) -> Result<Api, CtlError> {
        Api::connect_to(args, &endpoints(args)?)
    }

    pub(super) fn connect_to(args: &CtlArgs, endpoints: &[String]) -> Result<Api, CtlError> {
        let limits = Timeouts::read(args)?;
        let patience = Patience {
            dial: args.time("dial-timeout")?,
            silence: args.time("keepalive-time")?.max(SILENCE_MIN),
            ping: args.time("keepalive-timeout")?.max(Duration::from_millis(1)),
        };
        let endpoints: Vec<Endpoint> =
            endpoints.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
        let tls = CtlTls::read(args, &endpoints)?;
        let endpoints = endpoints.iter().map(|one| (one.clone(), tls.of(one).cloned())).collect();
        let dialer = Arc::new(EndpointDialer { endpoints, patience, time: limits.time });
        let (connection, login) =
            (Arc::new(Mutex::new(dialer.dial(0)?)), UserCredentials::read(&args.flags));
        let api = Api { dialer, connection, login, token: Arc::default(), limits };
        api.log_in()?;
        Ok(api)
    }

    /// Connects again, for a command that outlives its connections: a server that is gone may come
    /// back, and what it refuses it will go on refusing.
    pub(super) fn reconnect(args: &CtlArgs) -> Result<Api, CtlError> {
        loop {
            pause(RECONNECT);
            match Api::connect(args) {
                Err(why) if why.is_lost => {}
                done => return done,
            }
        }
    }

    /// Gets a token for the calls that follow, if a user is named.
    fn log_in(&self) -> Result<(), CtlError> {
        let mut token = self.login.token(&self.client()?, self.limits.time);
        // With access control on, only the login shows that a member is a learner or has no leader.
        let is_unserved = |status: &CallStatus| {
            is_unexecuted(status)
                || [CallStatus::UNAVAILABLE, CallStatus::DEADLINE_EXCEEDED].contains(&status.code)
        };
        for _ in 1..self.dialer.endpoints.len() {
            if token.as_ref().is_err_and(is_unserved) {
                token = self.login.token(&self.redial()?, self.limits.time);
            }
        }
        let token = token.map_err(|status| failure(status).with_code(BAD_CONNECTION))?;
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
        Ok(())
    }

    fn current_token(&self) -> Option<String> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// A short call.
    pub(super) fn ask<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, CtlError> {
        self.decode(&self.call(path, &self.encode(request)?)?)
    }

    /// A short call, with messages as bytes.
    pub(super) fn call(&self, path: &'static str, request: &[u8]) -> Result<Vec<u8>, CtlError> {
        let is_read = [path::RANGE, MEMBER_LIST].contains(&path);
        let (mut others, mut may_log_in) = (self.dialer.endpoints.len() - 1, true);
        loop {
            match self.unary(&self.client()?, path, request) {
                Ok(answer) => return Ok(answer),
                Err(status) if self.login.is_stale(&status) && std::mem::take(&mut may_log_in) => {
                    self.log_in()?
                }
                Err(status)
                    if others > 0
                        && (is_unexecuted(&status)
                            || is_read && status.code == CallStatus::UNAVAILABLE) =>
                {
                    others -= 1;
                    self.redial()?;
                }
                Err(status) => return Err(failure(status)),
            }
        }
    }

    /// Gives the calls that follow another time limit.
    pub(super) fn allow(&mut self, time: Duration) {
        self.limits.time = time;
    }

    /// Ends the connection, for a command that makes many. All calls must have been dropped.
    pub(super) fn close(&self) {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner).1.clone().close();
    }

    /// The connection, or a new one if it is gone.
    fn client(&self) -> Result<Client, CtlError> {
        let client = self.connection.lock().unwrap_or_else(PoisonError::into_inner).1.clone();
        if client.has_ended() { self.redial() } else { Ok(client) }
    }

    /// Connects again, and prefers the next endpoint.
    fn redial(&self) -> Result<Client, CtlError> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        *connection = self.dialer.dial(connection.0 + 1)?;
        Ok(connection.1.clone())
    }

    fn unary(
        &self,
        client: &Client,
        path: &'static str,
        request: &[u8],
    ) -> Result<Vec<u8>, CallStatus> {
        let token = self.current_token();
        let metadata: Vec<(&str, &str)> =
            token.iter().map(|token| ("token", token.as_str())).collect();
        client.unary(path, &metadata, request, Some(self.limits.time))
    }

    /// A call that stays. Its first message is sent, and `is_last` if no other will follow.
    pub(super) fn stream<A>(
        &self,
        path: &'static str,
        request: &impl Message,
        is_last: bool,
    ) -> Result<CtlStream<A>, CtlError> {
        let stream = self.open(path)?;
        stream.call.send(&self.encode(request)?, is_last).map_err(failure)?;
        Ok(stream)
    }

    /// A call that stays, without its first message.
    pub(super) fn open<A>(&self, path: &'static str) -> Result<CtlStream<A>, CtlError> {
        let token = self.current_token();
        // A member that lost its leader ends the call instead of leaving it without news.
        let mut metadata = Vec::from_iter((path == path::WATCH).then_some(("hasleader", "true")));
        metadata.extend(token.iter().map(|token| ("token", token.as_str())));
        let call = self.client()?.open(path, &metadata).map_err(failure)?;
        Ok(CtlStream { api: self.clone(), call, answers: std::marker::PhantomData })
    }

    fn encode(&self, request: &impl Message) -> Result<Vec<u8>, CtlError> {
        let (bytes, bytes_max) = (request.encoded_len(), self.limits.request_bytes_max);
        if bytes > bytes_max {
            let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
            return Err(failure(CallStatus::new(CallStatus::RESOURCE_EXHAUSTED, text)));
        }
        Ok(request.encode_to_vec())
    }

    fn decode<A: Message + Default>(&self, answer: &[u8]) -> Result<A, CtlError> {
        let (bytes, bytes_max) = (answer.len(), self.limits.answer_bytes_max);
        if bytes > bytes_max {
            let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
            return Err(failure(CallStatus::new(CallStatus::RESOURCE_EXHAUSTED, text)));
        }
        let wrong = |error| CtlError::new(ERROR, format!("the answer makes no sense: {error}"));
        A::decode(answer).map_err(wrong)
    }
}

/// A call that stays.
pub(super) struct CtlStream<A> {
    api: Api,
    call: ClientCall,
    answers: std::marker::PhantomData<A>,
}

/// Sends what follows on such a call, from any thread.
#[derive(Clone)]
pub(super) struct Sender {
    api: Api,
    call: CallSender,
}

impl Sender {
    pub(super) fn send(&self, request: &impl Message) -> Result<(), CtlError> {
        self.call.send(&self.api.encode(request)?, false).map_err(failure)
    }
}

impl<A: Message + Default> CtlStream<A> {
    pub(super) fn sender(&self) -> Sender {
        Sender { api: self.api.clone(), call: self.call.sender() }
    }

    /// The next answer; none once the server ended the call well.
    pub(super) fn next(&self) -> Result<Option<A>, CtlError> {
        self.next_within(None)
    }

    /// The next answer of a short command.
    pub(super) fn next_soon(&self) -> Result<Option<A>, CtlError> {
        self.next_within(Some(self.api.limits.time))
    }

    /// The next answer if it comes within this time. The end of the call is an error.
    pub(super) fn poll(&self, time: Duration) -> Result<Option<A>, CtlError> {
        match self.call.poll(time).map_err(failure)? {
            Poll::Ready(Some(answer)) => self.api.decode(&answer).map(Some),
            Poll::Ready(None) => Err(CtlError::lost("the server has ended the call")),
            Poll::Pending => Ok(None),
        }
    }

    fn next_within(&self, time: Option<Duration>) -> Result<Option<A>, CtlError> {
        let answer = self.call.next(time).map_err(failure)?;
        answer.map(|answer| self.api.decode(&answer)).transpose()
    }
}

/// Whether a member has refused a call without executing it, so that another one may take it.
fn is_unexecuted(status: &CallStatus) -> bool {
    [NO_LEADER, "etcdserver: rpc not supported for learner"].contains(&&status.message[..])
}

/// What a person is told: etcd's own sentences as they are, others with their code.
fn failure(status: CallStatus) -> CtlError {
    let CallStatus { code, message } = status;
    let is_plain = ["etcdserver: ", "context deadline exceeded"];
    let is_plain = is_plain.iter().any(|head| message.starts_with(head));
    let name = CODE_NAMES.get(code as usize).copied().unwrap_or("Unknown");
    let text =
        if is_plain { message } else { format!("rpc error: code = {name} desc = {message}") };
    CtlError { is_lost: code == CallStatus::UNAVAILABLE, ..CtlError::new(ERROR, text) }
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
