//! Gives the simple token of a login to the other members, before its client gets it.
//!
//! Tokens are not in the log. A member that was away or has restarted does not know a token, and
//! its client logs in again, as after a restart of an etcd.

use std::collections::BTreeSet;

use super::Replica;
use crate::base::Tick;
use crate::base::secret::Secret;
use crate::node::PeerMessage;
use crate::node::mail::{Origin, SharedToken};
use crate::node::{Outbox, StepContext};
use crate::wire::auth::AuthAnswer;
use crate::wire::call::Answer;

/// Time for the other members to confirm a token. Then its client gets it anyway.
const CONFIRM_MS: u64 = 500;

/// A login that waits for other members. Hashing passwords limits how many there are.
#[derive(Debug)]
pub(super) struct SharedLogin {
    origin: Origin,
    token: Secret,
    awaited: BTreeSet<u64>,
    until: Tick,
}

impl Replica {
    pub(super) fn share_token(
        &mut self,
        origin: Origin,
        shared: SharedToken,
        now: Tick,
        out: &mut Outbox,
    ) {
        let awaited: BTreeSet<u64> = self.state.connected.keys().copied().collect();
        out.peers.extend(awaited.iter().map(|to| (*to, PeerMessage::Token(shared.clone()))));
        let until = now.plus_ms(CONFIRM_MS);
        self.logins.push(SharedLogin { origin, token: shared.token, awaited, until });
    }

    pub(super) fn token_confirmed(&mut self, member: u64, token: &Secret) {
        if let Some(login) = self.logins.iter_mut().find(|login| login.token == *token) {
            login.awaited.remove(&member);
        }
    }

    pub(super) fn answer_logins(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let now = ctx.now;
        let is_over = |login: &mut SharedLogin| login.awaited.is_empty() || login.until <= now;
        for SharedLogin { origin, token, .. } in self.logins.extract_if(.., is_over) {
            let (revision, answer) = (ctx.shared.committed().0, AuthAnswer::Token(token));
            ctx.answer(origin, Ok(Answer::Auth { revision, answer }), out);
        }
    }
}
