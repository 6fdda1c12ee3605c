//! Tokens that say for themselves who calls, because they are signed: JSON Web Tokens, with the
//! claims `username`, `revision` and `exp`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::json;

use super::keys::{self, KeyFile, SigningKeys};
use crate::base::reject::{AuthReject, Reject};
use crate::base::secret::Secret;

/// Signed tokens that are known to be good, so that not every call verifies one. With one more,
/// those that are over are forgotten, or all.
const VERIFIED_TOKENS_MAX: usize = 10_000;

/// Makes and reads signed tokens.
pub struct Jwt {
    /// The name of the algorithm: a token that names another one is none.
    method: String,
    keys: SigningKeys,
    ttl_s: u64,
}

/// What a good token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The caller's name.
    pub user: Arc<str>,
    /// The auth revision that it was made at.
    pub revision: u64,
    /// When it is over, in seconds since 1970.
    pub ends_s: u64,
}

#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
}

/// Numbers are floating ones in JSON, and others than this member may have made the token.
#[derive(Deserialize)]
struct JwtPayload {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Tokens signed by `method` that live for `ttl_s`. With a public key alone this member
    /// verifies tokens that others make.
    ///
    /// # Errors
    /// A sentence that says which key is of no use, and why.
    pub fn new(
        method: &str,
        public: Option<&KeyFile>,
        private: Option<&KeyFile>,
        ttl_s: u64,
    ) -> Result<Jwt, String> {
        let keys = keys::read(method, public, private)?;
        Ok(Jwt { method: method.to_owned(), keys, ttl_s })
    }

    /// Makes a token. It takes up to a few milliseconds.
    ///
    /// # Errors
    /// [`AuthReject::VerifyOnly`] without a private key.
    pub fn sign(&self, user: &str, revision: u64, now_s: u64) -> Result<Secret, Reject> {
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let exp = now_s.saturating_add(self.ttl_s);
        let claims = json!({ "username": user, "revision": revision, "exp": exp });
        let [header, claims] =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let mut token = format!("{header}.{claims}");
        let signature = self.keys.sign(token.as_bytes()).ok_or(AuthReject::VerifyOnly)?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(Secret::new(token.into_bytes()))
    }

    /// What a token says, if it is good now.
    #[must_use]
    pub fn read(&self, token: &Secret, now_s: u64) -> Option<Claims> {
        let token = std::str::from_utf8(token.reveal()).ok()?;
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let header: JwtHeader = serde_json::from_slice(&decode(header)?).ok()?;
        let payload: JwtPayload = serde_json::from_slice(&decode(payload)?).ok()?;
        // The signature is looked at last: it alone takes time.
        let now = now_s as f64;
        let is_now =
            payload.exp.is_none_or(|end| now < end) && payload.nbf.is_none_or(|begin| begin <= now);
        if header.alg != self.method
            || !is_now
            || !self.keys.verify(signed.as_bytes(), &decode(signature)?)
        {
            return None;
        }
        Some(Claims {
            user: Arc::from(payload.username),
            revision: payload.revision as u64,
            ends_s: payload.exp.map_or(u64::MAX, |end| end.ceil() as u64),
        })
    }
}

/// Signed tokens that were good when they came first: to verify one takes longer than most calls.
#[derive(Debug, Default)]
pub struct Verified {
    held: BTreeMap<Secret, Claims>,
}

impl Verified {
    /// What a token says, if it was verified and is not over.
    #[must_use]
    pub fn find(&self, token: &Secret, now_s: u64) -> Option<Claims> {
        self.held.get(token).filter(|claims| now_s < claims.ends_s).cloned()
    }

    /// Remembers what a token says. With too many of them those are forgotten that are over, or
    /// else all: they are verified once more.
    pub fn keep(&mut self, token: Secret, claims: Claims, now_s: u64) {
        if self.held.len() >= VERIFIED_TOKENS_MAX {
            self.held.retain(|_, claims| now_s < claims.ends_s);
        }
        if self.held.len() >= VERIFIED_TOKENS_MAX {
            self.held.clear();
        }
        self.held.insert(token, claims);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(secret: &'static [u8]) -> Jwt {
        let key = KeyFile { path: "secret".to_owned(), bytes: Secret::new(secret) };
        Jwt::new("HS256", None, Some(&key), 60).expect("a key")
    }

    /// A token with a good signature over anything.
    fn forge(jwt: &Jwt, header: &str, payload: &str) -> Secret {
        let [header, payload] = [header, payload].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = format!("{header}.{payload}");
        let signature = jwt.keys.sign(signed.as_bytes()).expect("a signature");
        Secret::new(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    #[test]
    fn a_token_is_good_until_its_end_and_for_its_own_key() {
        let jwt = with(b"one");
        let token = jwt.sign("ada", 7, 1_000).expect("a token");
        let claims = Claims { user: Arc::from("ada"), revision: 7, ends_s: 1_060 };
        assert_eq!(jwt.read(&token, 1_000), Some(claims.clone()));
        assert_eq!(jwt.read(&token, 1_059), Some(claims));
        assert_eq!(jwt.read(&token, 1_060), None, "it is over");
        assert_eq!(with(b"two").read(&token, 1_000), None, "another key");
        for at in 0..token.reveal().len() {
            let mut damaged = token.reveal().to_vec();
            damaged[at] ^= 1;
            assert_eq!(jwt.read(&Secret::new(damaged), 1_000), None, "byte {at}");
            assert_eq!(jwt.read(&Secret::new(token.reveal()[..at].to_vec()), 1_000), None);
        }
    }

    #[test]
    fn what_others_sign_is_read_as_far_as_it_makes_sense() {
        let jwt = with(b"one");
        let read = |header, payload| jwt.read(&forge(&jwt, header, payload), 1_000);
        let (good, user) = (r#"{"alg":"HS256"}"#, r#"{"username":"ada","revision":3.0}"#);
        let claims = Claims { user: Arc::from("ada"), revision: 3, ends_s: u64::MAX };
        assert_eq!(read(good, user), Some(claims), "it need not end");
        let cases = [
            (r#"{"alg":"none"}"#, user),
            (r#"{"alg":"HS512"}"#, user),
            (r#"{}"#, user),
            (good, r#"{"username":"ada"}"#),
            (good, r#"{"revision":3}"#),
            (good, r#"{"username":3,"revision":3}"#),
            (good, r#"{"username":"ada","revision":"3"}"#),
            (good, r#"{"username":"ada","revision":3,"exp":1000}"#),
            (good, r#"{"username":"ada","revision":3,"exp":"never"}"#),
            (good, r#"{"username":"ada","revision":3,"nbf":1001}"#),
            (good, "nonsense"),
        ];
        for (header, payload) in cases {
            assert_eq!(read(header, payload), None, "{header} {payload}");
        }
    }

    #[test]
    fn no_more_tokens_are_remembered_than_there_is_room_for() {
        let mut verified = Verified::default();
        let token = |number: usize| Secret::new(number.to_string());
        let claims = |ends_s| Claims { user: Arc::from("ada"), revision: 1, ends_s };
        verified.keep(token(0), claims(500), 0);
        assert_eq!(verified.find(&token(0), 499), Some(claims(500)));
        assert_eq!(verified.find(&token(0), 500), None);
        for number in 1..=VERIFIED_TOKENS_MAX {
            verified.keep(token(number), claims(900), 600);
        }
        assert_eq!(verified.held.len(), VERIFIED_TOKENS_MAX, "what is over went first");
        verified.keep(token(0), claims(900), 600);
        assert_eq!(verified.held.len(), 1);
    }
}
