//! Asks one port of a member. It makes no call that did not exist for other purposes.

use std::time::Duration;

use prost::Message as _;

use crate::base::VERSION;
use crate::client::scrape::ShortCall;
use crate::client::{Api, ApiSettings, CallFailure, ClientError, UserCredentials};
use crate::doctor::facts::{ListedMember, MemberFacts, Presence};
use crate::doctor::metrics::{MetricsPage, Scrapes};
use crate::peers::{Hello, Preamble};
use crate::runtime::clock::{Clock, pause};
use crate::runtime::net::tls::client::Files;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{FormatRequest, FormatResponse};

/// Time between the two scrapes, from which rates follow.
const SCRAPE_GAP: Duration = Duration::from_secs(1);

/// Who is expected at a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortKind {
    /// Clients, or Prometheus.
    Client,
    /// Other members.
    Peer,
}

/// What the member there shows, and when its certificate expires. `settings` have one endpoint.
pub(super) fn ask(
    settings: &ApiSettings,
    kind: PortKind,
) -> (Result<MemberFacts, ClientError>, Option<u64>) {
    let (endpoint, tls) = &settings.endpoints[0];
    let mut call =
        ShortCall::new(endpoint, tls.as_ref(), settings.patience.dial.min(settings.time));
    let seen = match kind {
        PortKind::Client => ask_client_port(&mut call, settings),
        PortKind::Peer => ask_peer_port(&mut call),
    };
    let explain = |why: ClientError| match why.failure {
        CallFailure::TimedOut => {
            ClientError { text: "it takes the connection, and says nothing".to_owned(), ..why }
        }
        _ => why,
    };
    let is_refused = seen.as_ref().is_err_and(|why| why.failure == CallFailure::TlsRefused);
    let expiry_s = call.expiry_s.or_else(|| is_refused.then(|| unverified_expiry_s(settings))?);
    (seen.map_err(explain), expiry_s)
}

/// A certificate that does not verify still has a date. Nothing is sent that a stranger could use.
fn unverified_expiry_s(settings: &ApiSettings) -> Option<u64> {
    let tls = Files { is_unverified: true, ..Files::default() }.load().ok()?;
    let mut call = ShortCall::new(&settings.endpoints[0].0, Some(&tls), settings.patience.dial);
    drop(call.page("/version"));
    call.expiry_s
}

fn ask_client_port(
    call: &mut ShortCall<'_>,
    settings: &ApiSettings,
) -> Result<MemberFacts, ClientError> {
    let clock = Clock::new();
    let earlier = match call.page("/metrics") {
        Ok(text) => Some(MetricsPage::parse(&text)),
        Err(why) if why.failure == CallFailure::Other && call.page("/livez").is_ok() => {
            let text = format!("{why}, as from a member that is taking over from etcd");
            return Err(ClientError { text, ..why });
        }
        // The port may serve only gRPC.
        Err(why) if why.failure == CallFailure::Other => None,
        Err(why) => return Err(why),
    };
    // A login and a read would only wait for a leader.
    let may_be_led =
        earlier.as_ref().and_then(|page| page.value("etcd_server_has_leader")) != Some(0.0);
    let serves_clients = earlier.is_none() || call.page("/version").is_ok();
    let api = serves_clients.then(|| ask_api(settings, may_be_led));
    let Some(earlier) = earlier else { return api.expect("it was asked") };
    let needs_probe = may_be_led && !api.as_ref().is_some_and(Result::is_ok);
    let probed = needs_probe.then(|| call.page("/health?exclude=NOSPACE&exclude=CORRUPT").is_ok());
    pause(SCRAPE_GAP.saturating_sub(Duration::from_nanos(clock.now().0)));
    let now =
        call.page("/metrics").map_or_else(|_| earlier.clone(), |text| MetricsPage::parse(&text));
    let no_member =
        || ClientError::new(CallFailure::Other, "its metrics are not those of a member");
    let mut seen = MemberFacts::of_metrics(Scrapes { earlier, now }).ok_or_else(no_member)?;
    seen.reads = probed;
    match api {
        Some(Ok(told)) => seen.merge(told),
        Some(Err(why)) => (seen.presence, seen.refusal) = (Presence::Serving, Some(why.text)),
        None => {}
    }
    Ok(seen)
}

fn ask_api(settings: &ApiSettings, may_be_led: bool) -> Result<MemberFacts, ClientError> {
    let mut settings = settings.clone();
    if !may_be_led && settings.login.is_renewed() {
        settings.login = UserCredentials::None;
    }
    let api = Api::connect(settings)?;
    let read = pb::RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    // A user who may not read the key is refused by a member that works.
    let reads = may_be_led.then(|| {
        !api.ask::<pb::RangeResponse>(path::RANGE, &read)
            .is_err_and(|why| why.failure.is_transient())
    });
    let status = api.ask::<pb::StatusResponse>(path::STATUS, &pb::StatusRequest {});
    let seen = status.map(|status| {
        let format = api.ask::<FormatResponse>(path::STORAGE_FORMAT, &FormatRequest {});
        let is_etcd = format.is_err_and(|why| why.failure == CallFailure::Unimplemented);
        let list =
            api.ask::<pb::MemberListResponse>(path::MEMBER_LIST, &pb::MemberListRequest::default());
        let listed = list.into_iter().flat_map(|it| it.members).map(ListedMember::from).collect();
        let reads = reads.filter(|_| !status.is_learner);
        MemberFacts { reads, listed, ..MemberFacts::of_status(&status, is_etcd) }
    });
    api.close();
    seen
}

/// Asks as a new member does before it joins.
fn ask_peer_port(call: &mut ShortCall<'_>) -> Result<MemberFacts, ClientError> {
    let question = Hello { release: VERSION.to_owned(), asks_members: true, ..Hello::default() };
    let answer = call.ask(&Preamble::encode(&question))?;
    let hello = answer.split_first_chunk().and_then(|(head, rest)| {
        Hello::decode(rest.get(..Preamble::decode(head).ok()?.hello_len)?).ok()
    });
    let no_member = || ClientError::new(CallFailure::Other, "no member of Ringbolt answers there");
    hello.map(MemberFacts::of_hello).ok_or_else(no_member)
}
