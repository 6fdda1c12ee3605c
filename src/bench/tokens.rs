//! Tokens for the calls of a run: the first before it begins, later ones from a thread apart.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::args::Common;
use super::engine::shared::PhaseBoard;
use crate::base::secret::Secret;
use crate::client::UserCredentials;
use crate::client::{Client, Patience};
use crate::runtime::clock::Clock;

/// Longest time between two tokens. A simple token lives as long as it is used.
const RENEWAL_MAX: Duration = Duration::from_secs(60);
const RENEWAL_MIN: Duration = Duration::from_millis(100);
const PATIENCE: Patience = Patience {
    dial: Duration::from_secs(5),
    silence: Duration::from_secs(10),
    ping: Duration::from_secs(6),
};

/// Logs in at the first server.
///
/// # Errors
/// A sentence.
pub fn log_in(common: &Common) -> Result<Option<Secret>, String> {
    if matches!(common.login, UserCredentials::None) {
        return Ok(None);
    }
    let endpoint = &common.endpoints[0];
    let client = Client::connect(endpoint, common.tls.as_ref(), PATIENCE);
    let client = client.map_err(|unreached| unreached.why)?;
    let token = common.login.token(&client, Duration::from_millis(common.timeout_ms));
    let token = token.map_err(|status| format!("cannot log in at {endpoint}: {status}"))?;
    Ok(token.map(Secret::new))
}

/// Renews the token until the other end of `is_over` is gone.
pub fn renew(common: &Common, stage: &PhaseBoard, is_over: &Receiver<()>) {
    let mut token = stage.token();
    loop {
        let life = token.as_ref().and_then(|token| life(token.reveal()));
        let renewal = life.map_or(RENEWAL_MAX, |life| life / 2).clamp(RENEWAL_MIN, RENEWAL_MAX);
        if is_over.recv_timeout(renewal) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        // If the server does not answer, the calls fail too and report it.
        if let Ok(new) = log_in(common) {
            token.clone_from(&new);
            stage.set_token(new);
        }
    }
}

/// The time until a JSON Web Token expires; none for other tokens.
fn life(token: &[u8]) -> Option<Duration> {
    let claims = token.split(|byte| *byte == b'.').nth(1)?;
    let claims = URL_SAFE_NO_PAD.decode(claims).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    let expires_ms = claims.get("exp")?.as_u64()?.checked_mul(1_000)?;
    Some(Duration::from_millis(expires_ms.saturating_sub(Clock::unix_ms())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_tokens_have_a_life() {
        let token = |claims: &str| format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims));
        let soon = Clock::unix_ms() / 1_000 + 100;
        let left = life(token(&format!("{{\"exp\":{soon}}}")).as_bytes()).expect("an end");
        assert!((90..=100).contains(&left.as_secs()), "{left:?}");
        assert_eq!(life(token("{\"exp\":1}").as_bytes()), Some(Duration::ZERO));
        for other in [token("{}"), token("x"), "aBcDeF.12".to_owned(), String::new()] {
            assert_eq!(life(other.as_bytes()), None, "{other}");
        }
    }
}
