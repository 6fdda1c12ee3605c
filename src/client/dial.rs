//! Finds an endpoint that serves. A member may be down, frozen, without a leader, or a learner.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use prost::Message as _;
use rustls::ClientConfig;

use super::connection::Unreached;
use super::{ApiSettings, CallFailure, Client, ClientError, Patience};
use crate::client::endpoint::Endpoint;
use crate::runtime::clock::{Clock, pause};
use crate::wire::client::CallStatus;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// Between two rounds of endpoints that cannot be reached.
const RETRY: Duration = Duration::from_millis(100);
/// Time for one endpoint to answer before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(250);

/// A connection, and the place of its endpoint.
pub(super) type Dialed = (usize, Client);

/// What an endpoint is good for, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Serves,
    /// It answers the calls that need no quorum.
    Leaderless,
    Learner,
}

impl ApiSettings {
    /// Connects to the best endpoint, and prefers them in turn from `first` on. It tries until the
    /// time for a command is over: a server may be about to start.
    pub(super) fn dial(&self, first: usize) -> Result<Dialed, ClientError> {
        let clock = Clock::new();
        let left = || self.time.saturating_sub(Duration::from_nanos(clock.now().0));
        loop {
            let failed = match self.round(first, left()) {
                Ok(dialed) => return Ok(dialed),
                Err(failed) => failed,
            };
            let is_refused = failed.iter().any(|unreached| unreached.is_refused);
            let all =
                failed.into_iter().map(|unreached| unreached.why).collect::<Vec<_>>().join("; ");
            if is_refused {
                return Err(ClientError::new(CallFailure::TlsRefused, all));
            }
            if left().is_zero() {
                let text = format!("context deadline exceeded: {all}");
                return Err(ClientError::new(CallFailure::Unavailable, text));
            }
            pause(RETRY.min(left()));
        }
    }

    /// Asks each endpoint once at most.
    fn round(&self, first: usize, left: Duration) -> Result<Dialed, Vec<Unreached>> {
        // A time of nothing is none, for a socket.
        let dial = self.patience.dial.min(left).max(Duration::from_millis(1));
        let (patience, count) = (Patience { dial, ..self.patience }, self.endpoints.len());
        if let [(endpoint, tls)] = &self.endpoints[..] {
            let client = Client::connect(endpoint, tls.as_ref(), patience);
            return client.map(|client| (0, client)).map_err(|unreached| vec![unreached]);
        }
        let (sender, answers) = channel();
        let (mut begun, mut unfit, mut failed) = (0, Vec::new(), Vec::new());
        while unfit.len() + failed.len() < count {
            if begun < count {
                let (at, sender) = ((first + begun) % count, sender.clone());
                let (endpoint, tls) = self.endpoints[at].clone();
                let ask = move || {
                    let sent = sender.send((at, examine(&endpoint, tls.as_ref(), patience)));
                    sent.err().and_then(|unsent| unsent.0.1.ok()).map(|(_, late)| late.close())
                };
                let why = thread::Builder::new().spawn(ask).err();
                failed.extend(why.map(|why| unreached(format!("cannot start a thread: {why}"))));
                begun += 1;
            }
            match answers.recv_timeout(HEAD_START) {
                Ok((at, Ok((fitness, client)))) => unfit.push((fitness, at, client)),
                Ok((_, Err(unreached))) => failed.push(unreached),
                Err(_) => {}
            }
            if unfit.last().is_some_and(|(fitness, ..)| *fitness == Fitness::Serves) {
                break;
            }
        }
        unfit.sort_by_key(|(fitness, ..)| *fitness);
        let mut found = unfit.into_iter().map(|(_, at, client)| (at, client));
        let best = found.next();
        found.for_each(|(_, client)| client.close());
        best.ok_or(failed)
    }
}

fn unreached(why: String) -> Unreached {
    Unreached { why, is_refused: false }
}

fn examine(
    endpoint: &Endpoint,
    tls: Option<&Arc<ClientConfig>>,
    patience: Patience,
) -> Result<(Fitness, Client), Unreached> {
    let client = Client::connect(endpoint, tls, patience)?;
    let answer = client.unary(path::STATUS, &[], &[], Some(patience.dial));
    let is_silent = |code| [CallStatus::UNAVAILABLE, CallStatus::DEADLINE_EXCEEDED].contains(&code);
    let fitness = match answer.map(|bytes| pb::StatusResponse::decode(&bytes[..])) {
        Ok(Ok(status)) if status.is_learner => Fitness::Learner,
        Ok(Ok(status)) if status.leader == 0 => Fitness::Leaderless,
        Err(status) if is_silent(status.code) => {
            client.close();
            return Err(unreached(format!("{endpoint}: {}", status.message)));
        }
        // With access control on, a server refuses this call. It is alive all the same.
        _ => Fitness::Serves,
    };
    Ok((fitness, client))
}
