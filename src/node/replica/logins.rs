//! Gives simple tokens to the other members: that of a login before its client gets it, and all of
//! them to a member that connects. Only members that the log names get any.
//!
//! Tokens are not in the log. If all members restart, clients log in again, as with etcd.

use std::collections::BTreeSet;

use crate::base::secret::Secret;
use crate::base::{MemberId, Tick};
use crate::node::mail::{Origin, SharedToken};
use crate::node::member_state::MemberState;
use crate::node::{Outbox, PeerMessage, StepContext};
use crate::wire::auth::AuthAnswer;
use crate::wire::call::Answer;

/// Time for the other members to confirm a token. Then its client gets it anyway.
const CONFIRM_MS: u64 = 500;

/// A login that waits for other members. Hashing passwords limits how many there are.
#[derive(Debug)]
struct SharedLogin {
    origin: Origin,
    token: Secret,
    awaited: BTreeSet<MemberId>,
    until: Tick,
}

#[derive(Debug, Default)]
pub(super) struct SharedLogins {
    waiting: Vec<SharedLogin>,
    /// Connected members that have been sent all earlier tokens.
    receivers: BTreeSet<MemberId>,
}

impl SharedLogins {
    /// Connections or members have changed.
    pub(super) fn update_receivers(
        &mut self,
        ctx: &StepContext,
        state: &MemberState,
        out: &mut Outbox,
    ) {
        let is_named = |id: &MemberId| ctx.config.shares_tokens && state.members.get(*id).is_some();
        let receivers: BTreeSet<MemberId> =
            state.connected.keys().copied().filter(is_named).collect();
        out.token_receivers.extend(receivers.difference(&self.receivers));
        self.receivers = receivers;
    }

    pub(super) fn share(
        &mut self,
        origin: Origin,
        shared: SharedToken,
        now: Tick,
        out: &mut Outbox,
    ) {
        let (awaited, until) = (self.receivers.clone(), now.plus_ms(CONFIRM_MS));
        out.peers.extend(awaited.iter().map(|to| (*to, PeerMessage::Token(shared.clone()))));
        self.waiting.push(SharedLogin { origin, token: shared.token, awaited, until });
    }

    pub(super) fn confirmed(&mut self, member: MemberId, token: &Secret) {
        if let Some(login) = self.waiting.iter_mut().find(|login| login.token == *token) {
            login.awaited.remove(&member);
        }
    }

    /// Answers the logins that wait no longer.
    pub(super) fn poll(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let now = ctx.now;
        let is_over = |login: &mut SharedLogin| login.awaited.is_empty() || login.until <= now;
        for SharedLogin { origin, token, .. } in self.waiting.extract_if(.., is_over) {
            let (revision, answer) =
                (ctx.shared.ring.committed().revision, AuthAnswer::Token(token));
            ctx.answer(origin, Ok(Answer::Auth { revision, answer }), out);
        }
    }
}
