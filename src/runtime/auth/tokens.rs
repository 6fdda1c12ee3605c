//! Tokens of one kind: those that this member remembers, or those that are signed.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::auth::KeyFile;
use crate::auth::jwt::{Jwt, Verified};
use crate::auth::tokens::SimpleTokens;
use crate::base::Tick;
use crate::base::reject::Reject;
use crate::base::secret::Secret;
use crate::config;
use crate::node::SharedToken;
use crate::runtime::auth::logins::random;
use crate::runtime::clock::Clock;
use crate::runtime::net::tls::read_file;
use crate::wire::auth::Proof;

/// Gives tokens out, and says whose they are.
pub(in crate::runtime) enum TokenProvider {
    Simple(Mutex<SimpleTokens>),
    Signed(Box<Jwt>, Mutex<Verified>),
}

fn lock<T>(held: &Mutex<T>) -> MutexGuard<'_, T> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_s() -> u64 {
    Clock::unix_ms() / 1_000
}

impl TokenProvider {
    /// Those that are remembered.
    pub(in crate::runtime) fn simple(ttl_s: u64) -> TokenProvider {
        TokenProvider::Simple(Mutex::new(SimpleTokens::new(ttl_s.saturating_mul(1_000))))
    }

    /// As the configuration asks for them; reads the keys.
    pub(in crate::runtime) fn load(config: &config::TokenConfig) -> Result<TokenProvider, String> {
        let signed = match config {
            config::TokenConfig::Simple { ttl_s } => return Ok(TokenProvider::simple(*ttl_s)),
            config::TokenConfig::Signed(signed) => signed,
        };
        let key = |option: &str, path: &Path| {
            let bytes = read_file(&format!("{option}= in --auth-token"), path)?;
            Ok::<_, String>(KeyFile { path: path.display().to_string(), bytes: Secret::new(bytes) })
        };
        let public = signed.public_key.as_deref().map(|path| key("pub-key", path)).transpose()?;
        let private =
            signed.private_key.as_deref().map(|path| key("priv-key", path)).transpose()?;
        let jwt = Jwt::new(&signed.method, public.as_ref(), private.as_ref(), signed.ttl_s)
            .map_err(|why| format!("--auth-token: {why}"))?;
        Ok(TokenProvider::Signed(Box::new(jwt), Mutex::default()))
    }

    /// Whose token it is, and what that proves; `None`: it is invalid.
    pub(in crate::runtime) fn find(&self, token: &Secret, now: Tick) -> Option<(Arc<str>, Proof)> {
        let (jwt, verified) = match self {
            TokenProvider::Simple(held) => {
                let (user, revision) = lock(held).find(token, now)?;
                return Some((user, Proof::Token(revision)));
            }
            TokenProvider::Signed(jwt, verified) => (jwt, verified),
        };
        let now_s = unix_s();
        let known = lock(verified).find(token, now_s);
        let claims = match known {
            Some(claims) => claims,
            None => {
                let claims = jwt.read(token, now_s)?;
                lock(verified).keep(token.clone(), claims.clone(), now_s);
                claims
            }
        };
        Some((claims.user, Proof::Signed(claims.revision)))
    }

    /// Remembers a simple token of another member.
    pub(in crate::runtime) fn learn(&self, shared: SharedToken, now: Tick) {
        if let TokenProvider::Simple(held) = self {
            lock(held).remember(shared.token, shared.user, shared.revision, shared.left_ms, now);
        }
    }

    /// The valid simple tokens, for a member that has connected.
    pub(in crate::runtime) fn live(&self, now: Tick) -> Vec<SharedToken> {
        let TokenProvider::Simple(held) = self else { return Vec::new() };
        let shared =
            |(token, user, revision, left_ms): (&Secret, &Arc<str>, u64, u64)| SharedToken {
                token: token.clone(),
                user: Arc::clone(user),
                revision,
                left_ms: Some(left_ms),
            };
        lock(held).live(now).map(shared).collect()
    }

    /// Gives a user a token. It takes as long as a signature.
    pub(in crate::runtime) fn give(
        &self,
        user: &str,
        revision: u64,
        index: u64,
        now: Tick,
    ) -> Result<Secret, Reject> {
        match self {
            TokenProvider::Simple(held) => {
                let random = (random()?, index);
                Ok(lock(held).give(Arc::from(user), revision, random, now))
            }
            TokenProvider::Signed(jwt, _) => jwt.sign(user, revision, unix_s()),
        }
    }
}
