//! Tokens that mean something because this member remembers them: etcd's `simple` ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::Tick;
use crate::base::secret::Secret;

/// Tokens that are good at once. With one more, the one that was used least recently is over.
const TOKENS_MAX: usize = 100_000;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const LETTERS_COUNT: usize = 16;
/// A use moves a token's end only if it moves it so far.
const STEP_MS: u64 = 1_000;

#[derive(Clone, Debug)]
struct IssuedToken {
    user: Arc<str>,
    revision: u64,
    ends: Tick,
}

/// The tokens that were given out.
#[derive(Debug)]
pub struct SimpleTokens {
    ttl_ms: u64,
    held: BTreeMap<Secret, IssuedToken>,
    by_end: BTreeSet<(Tick, Secret)>,
}

impl SimpleTokens {
    /// None yet. Each lives for so long after its last use.
    #[must_use]
    pub fn new(ttl_ms: u64) -> SimpleTokens {
        SimpleTokens { ttl_ms, held: BTreeMap::new(), by_end: BTreeSet::new() }
    }

    /// Gives a token to a user: letters from `random`, which are unpredictable, and an index of
    /// the log.
    pub fn give(
        &mut self,
        user: Arc<str>,
        revision: u64,
        (mut random, index): (u128, u64),
        now: Tick,
    ) -> Secret {
        let mut text = String::with_capacity(LETTERS_COUNT + 21);
        for _ in 0..LETTERS_COUNT {
            text.push(char::from(LETTERS[(random % 52) as usize]));
            random /= 52;
        }
        let token = Secret::new(format!("{text}.{index}").into_bytes());
        self.remember(token.clone(), user, revision, None, now);
        token
    }

    /// Accepts a token from now on, whichever member gave it out. `left_ms`: it is not new, and
    /// expires after this time.
    pub fn remember(
        &mut self,
        token: Secret,
        user: Arc<str>,
        revision: u64,
        left_ms: Option<u64>,
        now: Tick,
    ) {
        self.forget(now);
        if !self.held.contains_key(&token) {
            let ends = now.plus_ms(left_ms.unwrap_or(u64::MAX).min(self.ttl_ms));
            self.by_end.insert((ends, token.clone()));
            self.held.insert(token, IssuedToken { user, revision, ends });
        }
    }

    /// Whose token it is, and the auth revision that it was given out at. It lives on by this.
    pub fn find(&mut self, token: &Secret, now: Tick) -> Option<(Arc<str>, u64)> {
        let held = self.held.get_mut(token).filter(|held| held.ends > now)?;
        let ends = now.plus_ms(self.ttl_ms);
        if ends >= held.ends.plus_ms(STEP_MS) {
            let (_, token) = self.by_end.take(&(held.ends, token.clone()))?;
            self.by_end.insert((ends, token));
            held.ends = ends;
        }
        Some((Arc::clone(&held.user), held.revision))
    }

    /// Each valid token with its user, its auth revision and the milliseconds until it expires.
    pub fn live(&self, now: Tick) -> impl Iterator<Item = (&Secret, &Arc<str>, u64, u64)> {
        let live = self.held.iter().filter(move |(_, held)| held.ends > now);
        live.map(move |(token, held)| {
            (token, &held.user, held.revision, held.ends.since(now) / 1_000_000)
        })
    }

    /// Drops expired tokens, and the oldest if there are too many.
    fn forget(&mut self, now: Tick) {
        while let Some((ends, _)) = self.by_end.first()
            && (*ends <= now || self.held.len() >= TOKENS_MAX)
            && let Some((_, token)) = self.by_end.pop_first()
        {
            self.held.remove(&token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_lives_as_long_as_it_is_used() {
        let mut tokens = SimpleTokens::new(5_000);
        let at = |ms| Tick(0).plus_ms(ms);
        let token = tokens.give(Arc::from("ada"), 3, (u128::MAX / 7, 12), at(0));
        let text = String::from_utf8(token.reveal().to_vec()).expect("a text");
        let (letters, index) = text.split_once('.').expect("a dot");
        assert!(letters.len() == 16 && letters.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_eq!(index, "12");
        for ms in [4_000, 8_500, 13_000] {
            assert_eq!(tokens.find(&token, at(ms)), Some((Arc::from("ada"), 3)), "{ms}");
        }
        assert_eq!(tokens.find(&token, at(18_000)), None);
        assert_eq!(tokens.find(&Secret::new(&b"nonsense.1"[..]), at(0)), None);
        let other = tokens.give(Arc::from("ben"), 3, (1, 13), at(18_000));
        assert_eq!((tokens.held.len(), tokens.by_end.len()), (1, 1), "expired tokens are dropped");
        assert_ne!(other, token);
    }
}
