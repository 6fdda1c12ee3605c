//! Access control: every call passes here before anything is done for it.
//!
//! ```text
//! call --> word of `Shared` is 0: no permission is needed --------------------> on its way
//!      `-> Policy::admit --> refused
//!                        |-> a write, with the auth revision that let it in:
//!                        |   the shard that evaluates it looks whether that still stands
//!                        |-> leases that may hold others' keys: the core that has them looks
//!                        `-> the Auth service: a password leaves this core to be hashed
//!                            and comes back as a call; changes go to the coordinator
//! ```

use super::mail::{Origin, SharedToken, Submission, ToOrderer};
use super::reads::confirmations::{is_linearizable, is_read_only};
use super::{Core, Outbox, PasswordWork, StepContext};
use crate::auth::{Permit, Policy};
use crate::base::canary::{Canary, is_planted};
use crate::base::limits::PASSWORD_BYTES_MAX;
use crate::base::reject::{AuthReject, Reject};
use crate::base::secret::Secret;
use crate::wire::auth::{AuthAnswer, AuthRequest, Caller, Login, Password};
use crate::wire::call::{Answer, CallId, Reply, ReplyTo, Request};

impl StepContext {
    /// Whether what let a call in still stands.
    ///
    /// # Errors
    /// What it is refused with if not.
    pub(crate) fn check_access(&self, origin: Origin) -> Result<(), Reject> {
        match self.shared.access.decided() {
            0 => Ok(()),
            now if now == origin.access => Ok(()),
            // It was let in while authentication was off.
            _ if origin.access == 0 => Err(AuthReject::UserEmpty.into()),
            _ => Err(AuthReject::OldRevision.into()),
        }
    }
}

impl Core {
    /// Takes a client's call. Where there are other members, one that reads what was acknowledged
    /// waits for a round first.
    pub(super) fn call(
        &mut self,
        call: CallId,
        caller: Caller,
        request: Request,
        out: &mut Outbox,
    ) {
        let is_client = !matches!(caller, Caller::Member);
        if is_client && self.ctx.shared.status.is_learner() && is_linearizable(&request) {
            return out.replies.push((call, Err(Reject::NotForLearner)));
        }
        if self.ctx.shared.status.is_lagging() && needs_current_state(&request) {
            return out.replies.push((call, Err(Reject::NoLeader)));
        }
        if self.ctx.is_alone() || !(is_linearizable(&request) || self.may_lag(&caller, &request)) {
            return self.admit(call, caller, request, out);
        }
        let is_let_in = is_planted(Canary::RightsBeforeRound) && !self.may_lag(&caller, &request);
        let caller = if is_let_in { Caller::Member } else { caller };
        self.confirmations.wait(self.ctx.now, (call, caller, request), out);
    }

    /// Whether a user would be refused, perhaps only because this member has not applied a change
    /// of rights yet. Requests of a watch stream keep their order, so they do not wait.
    fn may_lag(&mut self, caller: &Caller, request: &Request) -> bool {
        matches!(caller, Caller::User(..))
            && self.ctx.shared.status.has_leader()
            && !matches!(request, Request::Watch(_))
            && self.policy().admit(caller, request).is_err()
    }

    /// The committed rights.
    fn policy(&mut self) -> &mut Policy {
        if self.policy.directory().word() != self.ctx.shared.access.committed() {
            self.policy = Policy::new(self.ctx.shared.access.directory());
        }
        &mut self.policy
    }

    /// Lets a call in, or refuses it.
    pub(super) fn admit(
        &mut self,
        call: CallId,
        caller: Caller,
        request: Request,
        out: &mut Outbox,
    ) {
        let access = self.ctx.shared.access.committed();
        let mut origin = Origin { reply_to: ReplyTo::Client { core: self.ctx.core, call }, access };
        if access == 0 && !matches!(request, Request::Auth(_)) {
            return self.route(call, origin, request, out);
        }
        origin.access = self.policy().directory().word();
        match (self.policy.admit(&caller, &request), request) {
            (Ok(_), Request::Auth(request)) => self.auth(call, origin, caller, request, out),
            (Ok(Permit::Free), request) => self.route(call, origin, request, out),
            (Ok(Permit::Leased(rights)), request) => {
                self.submit(Submission::Guarded(origin, rights, request), out);
            }
            (Err(Reject::Auth(reject)), Request::Watch(request)) => {
                let (now, shared) = (self.ctx.now, &self.ctx.shared);
                let denied = (request, reject);
                self.hub.on_denied(now, call, denied, shared, &mut self.hub_out);
            }
            (Err(reject), _) => out.replies.push((call, Err(reject))),
        }
    }

    /// Takes a request of the Auth service that was let in.
    fn auth(
        &mut self,
        call: CallId,
        origin: Origin,
        caller: Caller,
        request: AuthRequest,
        out: &mut Outbox,
    ) {
        let plain = match &request {
            AuthRequest::Authenticate { name, login } => match self.login(name, login) {
                Ok(LoginStep::Token(token, revision)) if self.ctx.config.shares_tokens => {
                    let shared =
                        SharedToken { token, user: name.as_str().into(), revision, left_ms: None };
                    return self.ctx.send_orderer(ToOrderer::ShareToken(origin, shared), out);
                }
                Ok(LoginStep::Token(token, _)) => {
                    let (revision, answer) =
                        (self.ctx.shared.ring.committed().revision, AuthAnswer::Token(token));
                    return out.replies.push((call, Ok(Answer::Auth { revision, answer })));
                }
                Ok(LoginStep::Against(hash, revision)) => {
                    let against = Some((hash, revision));
                    return out.passwords.push(PasswordWork { call, caller, request, against });
                }
                Err(reject) => return out.replies.push((call, Err(reject.into()))),
            },
            AuthRequest::UserAdd { password: Password::Plain(plain), .. }
            | AuthRequest::UserChangePassword { password: Password::Plain(plain), .. } => plain,
            _ => {
                let submission = Submission::Access(origin, caller, Request::Auth(request));
                return self.submit(submission, out);
            }
        };
        if plain.reveal().len() > PASSWORD_BYTES_MAX {
            let reply: Reply = Err(AuthReject::PasswordTooLong.into());
            return out.replies.push((call, reply));
        }
        out.passwords.push(PasswordWork { call, caller, request, against: None });
    }

    fn login(&mut self, name: &str, login: &Login) -> Result<LoginStep, AuthReject> {
        // Others may have changed it while authentication was off.
        let directory = self.ctx.shared.access.directory();
        if !directory.enabled {
            return Err(AuthReject::NotEnabled);
        }
        let account = directory.users.get(name).ok_or(AuthReject::Failed)?;
        match login {
            Login::Unchecked(_) => {
                let hash = account.user.password.clone().ok_or(AuthReject::NoPasswordUser)?;
                Ok(LoginStep::Against(hash, directory.revision))
            }
            // It fitted a hash that may not be the user's any more.
            Login::Checked(at, Some(token)) if *at >= account.since => {
                Ok(LoginStep::Token(token.clone(), *at))
            }
            Login::Checked(..) => Err(AuthReject::Failed),
        }
    }
}

/// Whether the answer to a call waits until this member has applied what the leader has. A member
/// that lags refuses such a call before it has any effect, so its client can ask another member.
fn needs_current_state(request: &Request) -> bool {
    match request {
        Request::Txn(_) => !is_read_only(request) || is_linearizable(request),
        Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Compact(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseKeepAlive(_)
        | Request::ChangeMembers(_)
        | Request::Auth(_) => true,
        _ => is_linearizable(request),
    }
}

/// What comes next for a login.
enum LoginStep {
    Token(Secret, u64),
    Against(Secret, u64),
}

/// Whether rights cover keys, one by one.
pub(crate) fn cover_keys(
    rights: &crate::auth::Rights,
    right: crate::auth::Right,
    keys: &[bytes::Bytes],
) -> bool {
    let single = crate::base::range::KeyRange::single;
    keys.iter().all(|key| rights.cover(right, &single(key.clone())))
}
