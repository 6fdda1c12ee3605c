//! Authentication of the command line tools: users as flags name them, and tokens for their calls.

use std::fmt;
use std::time::Duration;

use prost::Message as _;

use super::args::Flags;
use crate::runtime::client::Client;
use crate::runtime::client::terminal;
use crate::wire::client::CallStatus;
use crate::wire::etcdserverpb as pb;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// Flags whose values are secret.
pub(super) const SECRET: [&str; 3] = ["user", "password", "auth-jwt-token"];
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
    /// Reads `--auth-jwt-token`, or `--user` and `--password`.
    #[must_use]
    pub fn read(flags: &Flags) -> UserCredentials {
        let [user, password, token] = SECRET.map(|name| flags.text(name));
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

    /// Prompts for the password if the flags name a user without one.
    ///
    /// # Errors
    /// A sentence.
    pub fn ask_password(flags: &mut Flags) -> Result<(), String> {
        let [user, password, token] = SECRET.map(|name| flags.text(name));
        let is_known = user.is_empty() || user.contains(':') || !password.is_empty();
        if is_known || !token.is_empty() {
            return Ok(());
        }
        let failed = |error| {
            format!(
                "cannot ask for the password: {error}; give it as --password, or as --user \
                 NAME:PASSWORD"
            )
        };
        let password = terminal::ask_secret("Password: ").map_err(failed)?;
        flags.set("password", password);
        Ok(())
    }

    /// A token for calls, if they need one.
    ///
    /// # Errors
    /// The server's answer.
    pub fn token(&self, client: &Client, time: Duration) -> Result<Option<String>, CallStatus> {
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
