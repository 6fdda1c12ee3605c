//! Calls by path, with their limits in time and size, on an endpoint that serves.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use prost::Message;
use rustls::ClientConfig;

use super::connection::{CallSender, ClientCall};
use super::dial::Dialed;
use super::error::is_unexecuted;
use super::{CallFailure, Client, ClientError, Patience, SILENCE_MIN, UserCredentials};
use crate::client::endpoint::Endpoint;
use crate::wire::client::CallStatus;
use crate::wire::client::message::path;

/// Where and how to connect.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// The servers, each with its TLS.
    pub endpoints: Vec<(Endpoint, Option<Arc<ClientConfig>>)>,
    /// Who calls.
    pub login: UserCredentials,
    /// Time limits of a connection.
    pub patience: Patience,
    /// Time limit for a short call, and before that for finding an endpoint.
    pub time: Duration,
    /// The longest request.
    pub request_bytes_max: usize,
    /// The longest answer.
    pub answer_bytes_max: usize,
}

impl ApiSettings {
    /// etcdctl's defaults, without an endpoint.
    pub fn new(time: Duration) -> ApiSettings {
        let (dial, ping) = (Duration::from_secs(2), Duration::from_secs(6));
        ApiSettings {
            endpoints: Vec::new(),
            login: UserCredentials::None,
            patience: Patience { dial, silence: SILENCE_MIN, ping },
            time,
            request_bytes_max: 2 << 20,
            answer_bytes_max: i32::MAX as usize,
        }
    }
}

/// A connection to a server of the API. Clones share it.
#[derive(Clone)]
pub struct Api {
    settings: Arc<ApiSettings>,
    connection: Arc<Mutex<Dialed>>,
    /// What makes calls those of the user. A long command needs several, one after the other.
    token: Arc<Mutex<Option<String>>>,
    /// Time limit for a short call.
    time: Duration,
}

impl Api {
    /// Connects to an endpoint that serves, and logs in.
    pub fn connect(settings: ApiSettings) -> Result<Api, ClientError> {
        assert!(!settings.endpoints.is_empty(), "a connection needs an endpoint");
        let (connection, time) = (Arc::new(Mutex::new(settings.dial(0)?)), settings.time);
        let api = Api { settings: Arc::new(settings), connection, token: Arc::default(), time };
        api.log_in().inspect_err(|_| api.close())?;
        Ok(api)
    }

    /// Gets a token for the calls that follow, if a user is named.
    fn log_in(&self) -> Result<(), ClientError> {
        let mut token = self.settings.login.token(&self.client()?, self.time);
        // With access control on, only the login shows that a member is a learner or has no leader.
        let is_unserved = |status: &CallStatus| {
            is_unexecuted(status)
                || [CallStatus::UNAVAILABLE, CallStatus::DEADLINE_EXCEEDED].contains(&status.code)
        };
        for _ in 1..self.settings.endpoints.len() {
            if token.as_ref().is_err_and(is_unserved) {
                token = self.settings.login.token(&self.redial()?, self.time);
            }
        }
        let token = token.map_err(|status| ClientError { is_login: true, ..status.into() })?;
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
        Ok(())
    }

    fn current_token(&self) -> Option<String> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// A short call.
    pub fn ask<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, ClientError> {
        self.decode(&self.call(path, &self.encode(request)?)?)
    }

    /// A short call, with messages as bytes.
    fn call(&self, path: &'static str, request: &[u8]) -> Result<Vec<u8>, ClientError> {
        let is_read = [path::RANGE, path::MEMBER_LIST].contains(&path);
        let (mut others, mut may_log_in) = (self.settings.endpoints.len() - 1, true);
        loop {
            match self.unary(&self.client()?, path, request) {
                Ok(answer) => return Ok(answer),
                Err(status)
                    if self.settings.login.is_stale(&status) && std::mem::take(&mut may_log_in) =>
                {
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
                Err(status) => return Err(status.into()),
            }
        }
    }

    /// Gives the calls that follow another time limit.
    pub fn allow(&mut self, time: Duration) {
        self.time = time;
    }

    /// Ends the connection, for a command that makes many. All calls must have been dropped.
    pub fn close(&self) {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner).1.clone().close();
    }

    /// The connection, or a new one if it is gone.
    fn client(&self) -> Result<Client, ClientError> {
        let client = self.connection.lock().unwrap_or_else(PoisonError::into_inner).1.clone();
        if client.has_ended() { self.redial() } else { Ok(client) }
    }

    /// Connects again, and prefers the next endpoint.
    fn redial(&self) -> Result<Client, ClientError> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        *connection = self.settings.dial(connection.0 + 1)?;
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
        client.unary(path, &metadata, request, Some(self.time))
    }

    /// A call that stays. Its first message is sent, and `is_last` if no other will follow.
    pub fn stream<A>(
        &self,
        path: &'static str,
        request: &impl Message,
        is_last: bool,
    ) -> Result<ApiStream<A>, ClientError> {
        let stream = self.open(path)?;
        stream.call.send(&self.encode(request)?, is_last)?;
        Ok(stream)
    }

    /// A call that stays, without its first message.
    pub fn open<A>(&self, path: &'static str) -> Result<ApiStream<A>, ClientError> {
        let token = self.current_token();
        // A member that lost its leader ends the call instead of leaving it without news.
        let mut metadata = Vec::from_iter((path == path::WATCH).then_some(("hasleader", "true")));
        metadata.extend(token.iter().map(|token| ("token", token.as_str())));
        let call = self.client()?.open(path, &metadata)?;
        Ok(ApiStream { api: self.clone(), call, answers: std::marker::PhantomData })
    }

    fn encode(&self, request: &impl Message) -> Result<Vec<u8>, ClientError> {
        let (bytes, bytes_max) = (request.encoded_len(), self.settings.request_bytes_max);
        if bytes > bytes_max {
            let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
            return Err(CallStatus::new(CallStatus::RESOURCE_EXHAUSTED, text).into());
        }
        Ok(request.encode_to_vec())
    }

    fn decode<A: Message + Default>(&self, answer: &[u8]) -> Result<A, ClientError> {
        let (bytes, bytes_max) = (answer.len(), self.settings.answer_bytes_max);
        if bytes > bytes_max {
            let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
            return Err(CallStatus::new(CallStatus::RESOURCE_EXHAUSTED, text).into());
        }
        let wrong = |error| {
            ClientError::new(CallFailure::Other, format!("the answer makes no sense: {error}"))
        };
        A::decode(answer).map_err(wrong)
    }
}

/// A call that stays.
pub struct ApiStream<A> {
    api: Api,
    call: ClientCall,
    answers: std::marker::PhantomData<A>,
}

/// Sends what follows on such a call, from any thread.
#[derive(Clone)]
pub struct ApiSender {
    api: Api,
    call: CallSender,
}

impl ApiSender {
    pub fn send(&self, request: &impl Message) -> Result<(), ClientError> {
        self.call.send(&self.api.encode(request)?, false).map_err(ClientError::from)
    }
}

impl<A: Message + Default> ApiStream<A> {
    pub fn sender(&self) -> ApiSender {
        ApiSender { api: self.api.clone(), call: self.call.sender() }
    }

    /// The next answer; none once the server ended the call well.
    pub fn next(&self) -> Result<Option<A>, ClientError> {
        self.next_within(None)
    }

    /// The next answer of a short command.
    pub fn next_soon(&self) -> Result<Option<A>, ClientError> {
        self.next_within(Some(self.api.time))
    }

    /// The next answer if it comes within this time. The end of the call is an error.
    pub fn poll(&self, time: Duration) -> Result<Option<A>, ClientError> {
        match self.call.poll(time)? {
            Poll::Ready(Some(answer)) => self.api.decode(&answer).map(Some),
            Poll::Ready(None) => {
                Err(ClientError::new(CallFailure::Unavailable, "the server has ended the call"))
            }
            Poll::Pending => Ok(None),
        }
    }

    fn next_within(&self, time: Option<Duration>) -> Result<Option<A>, ClientError> {
        let answer = self.call.next(time)?;
        answer.map(|answer| self.api.decode(&answer)).transpose()
    }
}
