//! Why a call has failed.

use std::fmt;

use crate::frontend::status::CODE_NAMES;
use crate::wire::client::CallStatus;

/// The kinds of failure that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// There is no connection, or the member cannot serve now. Another connection may work.
    Unavailable,
    /// The member has no leader.
    NoLeader,
    /// No answer came in time. The call may still take effect.
    TimedOut,
    /// Client and server do not accept each other's TLS.
    TlsRefused,
    /// The user lacks a right, or access control needs a user.
    PermissionDenied,
    /// The lease does not exist.
    LeaseNotFound,
    /// Access control cannot be enabled, since the user root lacks the role root.
    RootWithoutRole,
    /// The revision is compacted, or not reached yet.
    OutOfRange,
    /// The server does not have the method.
    Unimplemented,
    /// Anything else. Another try would fail too.
    Other,
}

impl CallFailure {
    /// Whether another connection may help.
    #[must_use]
    pub fn is_lost(self) -> bool {
        matches!(self, CallFailure::Unavailable | CallFailure::NoLeader)
    }

    /// Whether the cluster is away or busy, and has not refused anything.
    #[must_use]
    pub fn is_transient(self) -> bool {
        self.is_lost() || self == CallFailure::TimedOut
    }

    /// etcd uses one code for several errors, so its messages are part of the API.
    fn of(status: &CallStatus) -> CallFailure {
        match (status.code, status.message.strip_prefix("etcdserver: ")) {
            (_, Some("no leader")) => CallFailure::NoLeader,
            (_, Some("permission denied")) => CallFailure::PermissionDenied,
            (_, Some("requested lease not found")) => CallFailure::LeaseNotFound,
            (_, Some("root user does not have root role")) => CallFailure::RootWithoutRole,
            (CallStatus::UNAVAILABLE, _) => CallFailure::Unavailable,
            (CallStatus::DEADLINE_EXCEEDED, _) => CallFailure::TimedOut,
            (CallStatus::OUT_OF_RANGE, _) => CallFailure::OutOfRange,
            (CallStatus::UNIMPLEMENTED, _) => CallFailure::Unimplemented,
            _ => CallFailure::Other,
        }
    }
}

/// Whether a member has refused a call without executing it, so that another one may take it.
pub(super) fn is_unexecuted(status: &CallStatus) -> bool {
    CallFailure::of(status) == CallFailure::NoLeader
        || status.message == "etcdserver: rpc not supported for learner"
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientError {
    /// What a caller decides by.
    pub failure: CallFailure,
    /// Whether it was the login before the call that failed.
    pub is_login: bool,
    /// What a person is told.
    pub text: String,
}

impl ClientError {
    pub(crate) fn new(failure: CallFailure, text: impl Into<String>) -> ClientError {
        ClientError { failure, is_login: false, text: text.into() }
    }
}

/// etcd's own messages stay as they are, and others get their code.
impl From<CallStatus> for ClientError {
    fn from(status: CallStatus) -> ClientError {
        let (failure, CallStatus { code, message }) = (CallFailure::of(&status), status);
        let plain_heads = ["etcdserver: ", "context deadline exceeded"];
        if plain_heads.iter().any(|head| message.starts_with(head)) {
            return ClientError::new(failure, message);
        }
        let name = CODE_NAMES.get(code as usize).copied().unwrap_or("Unknown");
        ClientError::new(failure, format!("rpc error: code = {name} desc = {message}"))
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ClientError {}
