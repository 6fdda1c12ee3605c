//! Users, and the tokens for their calls.

use std::fmt;
use std::time::Duration;

use prost::Message as _;

use super::Client;
use crate::wire::client::CallStatus;
use crate::wire::etcdserverpb as pb;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// Errors of a server that rejects an expired or missing token.
const STALE: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// Credentials of the user.
#[derive(Clone)]
pub enum UserCredentials {
    /// No user.
    None,
    /// A token from another issuer.
    Token(String),
    /// A name and a password, which the server exchanges for tokens.
    Password(String, String),
}

/// Without what is secret.
impl fmt::Debug for UserCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserCredentials").finish_non_exhaustive()
    }
}

impl UserCredentials {
    /// A token if there is one, and else the user. `user` may be `name:password`.
    #[must_use]
    pub fn new(user: &str, password: &str, token: &str) -> UserCredentials {
        let (name, password) = match user.split_once(':') {
            Some(both) if password.is_empty() => both,
            _ => (user, password),
        };
        match () {
            () if !token.is_empty() => UserCredentials::Token(token.to_owned()),
            () if user.is_empty() => UserCredentials::None,
            () => UserCredentials::Password(name.to_owned(), password.to_owned()),
        }
    }

    /// A token for calls, if they need one.
    ///
    /// # Errors
    /// The server's answer.
    pub(crate) fn token(
        &self,
        client: &Client,
        time: Duration,
    ) -> Result<Option<String>, CallStatus> {
        let (name, password) = match self {
            UserCredentials::None => return Ok(None),
            UserCredentials::Token(token) => return Ok(Some(token.clone())),
            UserCredentials::Password(name, password) => (name.clone(), password.clone()),
        };
        let request = pb::AuthenticateRequest { name, password }.encode_to_vec();
        match client.unary(AUTHENTICATE, &[], &request, Some(time)) {
            Ok(answer) => {
                let answer = pb::AuthenticateResponse::decode(&answer[..]);
                let wrong = |error| {
                    CallStatus::new(
                        CallStatus::INTERNAL,
                        format!("the answer makes no sense: {error}"),
                    )
                };
                answer.map(|answer| Some(answer.token)).map_err(wrong)
            }
            // A server without authentication needs no token.
            Err(status) if status.message.ends_with("authentication is not enabled") => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Whether tokens come from the server and expire.
    #[must_use]
    pub fn is_renewed(&self) -> bool {
        matches!(self, UserCredentials::Password(..))
    }

    /// Whether the call may succeed with a new token.
    #[must_use]
    pub fn is_stale(&self, status: &CallStatus) -> bool {
        self.is_renewed() && STALE.contains(&status.message.as_str())
    }
}
