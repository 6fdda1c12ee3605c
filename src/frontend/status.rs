//! THE table: what a call can be refused with -> gRPC code and the exact text of etcd. Clients
//! match the text, so no other file spells one of these out.

use std::borrow::Cow;
use std::fmt::Write as _;

use http::{HeaderMap, HeaderValue};

use crate::base::reject::{AuthReject, Reject};
use crate::wire::client::hpack::unescaped;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

/// The codes by number.
const CODES: [Code; 17] = [
    Code::Ok,
    Code::Canceled,
    Code::Unknown,
    Code::InvalidArgument,
    Code::DeadlineExceeded,
    Code::NotFound,
    Code::AlreadyExists,
    Code::PermissionDenied,
    Code::ResourceExhausted,
    Code::FailedPrecondition,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
    Code::Unauthenticated,
];

/// Names of the codes by number, as Go and therefore every dashboard spells them.
pub const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The code.
    pub code: Code,
    /// What is said about it; empty if all went well.
    pub message: Cow<'static, str>,
}

impl Status {
    /// All went well.
    pub const OK: Status = Status::fixed(Code::Ok, "");
    /// The client went away. Only the metrics count it.
    pub const CANCELED: Status = Status::fixed(Code::Canceled, "context canceled");
    /// The client's own deadline has passed.
    pub const DEADLINE_EXCEEDED: Status =
        Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");
    /// The client stopped in the middle of a request.
    pub const REST_TOO_LATE: Status =
        Status::fixed(Code::DeadlineExceeded, "the rest of the request did not come in time");
    /// The core holds as many bytes of unfinished calls as it may.
    pub const TOO_MANY_BYTES: Status = Status::fixed(
        Code::ResourceExhausted,
        "too many bytes of requests are on their way to this member",
    );
    /// A `client-api-version` that is no text.
    pub const INVALID_CLIENT_API_VERSION: Status =
        Status::fixed(Code::InvalidArgument, "etcdserver: invalid client api version");

    /// A status with a text known beforehand.
    #[must_use]
    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    /// A status with a text of its own.
    #[must_use]
    pub fn new(code: Code, message: String) -> Status {
        Status { code, message: Cow::Owned(message) }
    }

    /// A message above what the server takes, in the words of grpc-go.
    #[must_use]
    pub fn message_too_large(bytes: usize, bytes_max: usize) -> Status {
        let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
        Status::new(Code::ResourceExhausted, text)
    }

    /// An answer above what a message can hold, in the words of grpc-go.
    #[must_use]
    pub fn answer_too_large(bytes: usize) -> Status {
        let bytes_max = i32::MAX;
        let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
        Status::new(Code::ResourceExhausted, text)
    }

    /// A request that is not the message it should be.
    #[must_use]
    pub fn undecodable(error: &prost::DecodeError) -> Status {
        Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    }

    /// The message as `grpc-message` carries it: printable ASCII, the rest percent-encoded.
    #[must_use]
    pub fn header_value(&self) -> HeaderValue {
        let printable = |byte: &u8| (0x20..0x7f).contains(byte) && *byte != b'%';
        if let Cow::Borrowed(text) = self.message
            && text.as_bytes().iter().all(printable)
        {
            return HeaderValue::from_static(text);
        }
        let mut out = String::with_capacity(self.message.len() + 16);
        for byte in self.message.bytes() {
            if printable(&byte) {
                out.push(char::from(byte));
            } else {
                // Writing into a String cannot fail.
                let _ = write!(out, "%{byte:02X}");
            }
        }
        HeaderValue::from_str(&out).unwrap_or_else(|_| HeaderValue::from_static(""))
    }

    /// The status that the headers or the trailers of an answer carry.
    #[must_use]
    pub fn read(headers: &HeaderMap) -> Option<Status> {
        let number = headers.get("grpc-status")?.to_str().ok()?.parse::<usize>().ok()?;
        let code = CODES.get(number).copied().unwrap_or(Code::Unknown);
        let message = headers.get("grpc-message").map(|value| unescaped(value.as_bytes()));
        Some(Status::new(code, message.unwrap_or_default()))
    }

    /// The code as `grpc-status` carries it.
    #[must_use]
    pub fn code_value(&self) -> HeaderValue {
        const NUMBERS: [&str; 17] = [
            "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15",
            "16",
        ];
        HeaderValue::from_static(NUMBERS[self.code as usize])
    }
}

/// Refusals that etcd does not have.
fn own_refusal(reject: Reject) -> Option<(Code, &'static str)> {
    use Code as C;
    Some(match reject {
        // Ours alone: etcd gathers every answer, whatever memory that takes.
        Reject::NoRoom => (
            C::ResourceExhausted,
            "ringbolt: too many bytes of answers wait for clients that do not read them; ask \
             for less at once, try again later, or raise --answer-buffer-bytes",
        ),
        // Ours alone: etcd has no such limit.
        Reject::TxnTooDeep => (
            C::InvalidArgument,
            "ringbolt: transactions may be nested 32 deep, and this one is deeper",
        ),
        // Ours alone: etcd copies no data for a snapshot, so it has none of these.
        Reject::SnapshotsBusy => (
            C::ResourceExhausted,
            "ringbolt: too many snapshots are under way; try again when one has ended, or raise \
             --max-concurrent-snapshots",
        ),
        Reject::SnapshotNoSpace => (
            C::ResourceExhausted,
            "ringbolt: the data directory has no space for the scratch file of a snapshot",
        ),
        Reject::SnapshotFailed => (
            C::Internal,
            "ringbolt: the scratch file of the snapshot failed; the member's log says why",
        ),
        Reject::SnapshotStale => (
            C::DeadlineExceeded,
            "ringbolt: the snapshot was given up: its client took nothing for ten minutes",
        ),
        _ => return None,
    })
}

/// What is refused about members; `None`: something else.
fn member_refusal(reject: Reject) -> Option<(Code, &'static str)> {
    use Code as C;
    Some(match reject {
        Reject::UpgradeUnready => (
            C::FailedPrecondition,
            "not all members run and read the newest storage format: start or upgrade the members \
             that `ringbolt ctl storage status` names, or remove those that are gone for good",
        ),
        Reject::UpgradeNeeded => (
            C::InvalidArgument,
            "etcdserver: request is too large: more than 3 MiB needs storage format 3: upgrade all \
             members, then run `ringbolt ctl storage upgrade`",
        ),
        Reject::LearnerNotReady => (
            C::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Reject::MemberExists => (C::FailedPrecondition, "etcdserver: member ID already exist"),
        Reject::MemberBadUrls => (C::InvalidArgument, "etcdserver: given member URLs are invalid"),
        Reject::MemberNotFound => (C::NotFound, "etcdserver: member not found"),
        Reject::MemberNotLearner => {
            (C::FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        // Named FailedPrecondition by etcd's constants, sent as Unknown by its servers.
        Reject::MemberNotEnoughStarted => {
            (C::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        Reject::NotForLearner => {
            (C::FailedPrecondition, "etcdserver: rpc not supported for learner")
        }
        Reject::PeerUrlExists => (C::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Reject::TooManyLearners => {
            (C::FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        Reject::Unhealthy => (C::Unavailable, "etcdserver: unhealthy cluster"),
        _ => return None,
    })
}

impl From<Reject> for Status {
    fn from(reject: Reject) -> Status {
        use Code as C;
        let (code, text) = match reject {
            Reject::Auth(reject) => return reject.into(),
            Reject::Compacted => {
                (C::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
            }
            Reject::Corrupt => (C::DataLoss, "etcdserver: corrupt cluster"),
            Reject::DowngradeTargetInvalid => {
                (C::InvalidArgument, "etcdserver: invalid downgrade target version")
            }
            Reject::DowngradeVersionMalformed => {
                (C::InvalidArgument, "etcdserver: wrong downgrade target version format")
            }
            Reject::ConnectionLost => {
                (C::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
            }
            Reject::DuplicateKey => {
                (C::InvalidArgument, "etcdserver: duplicate key given in txn request")
            }
            Reject::EmptyKey => (C::InvalidArgument, "etcdserver: key is not provided"),
            Reject::FutureRevision => {
                (C::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
            }
            Reject::InvalidSortOption => (C::InvalidArgument, "etcdserver: invalid sort option"),
            Reject::KeyNotFound => (C::InvalidArgument, "etcdserver: key not found"),
            Reject::LeaseExists => (C::FailedPrecondition, "etcdserver: lease already exists"),
            Reject::LeaseNotFound => (C::NotFound, "etcdserver: requested lease not found"),
            Reject::LeaseProvided => (C::InvalidArgument, "etcdserver: lease is provided"),
            Reject::LeaseTtlTooLarge => (C::OutOfRange, "etcdserver: too large lease TTL"),
            Reject::LeaderChanged => (C::Unavailable, "etcdserver: leader changed"),
            Reject::NoLeader => (C::Unavailable, "etcdserver: no leader"),
            Reject::NoLeaderInTime => (C::DeadlineExceeded, "context deadline exceeded"),
            Reject::NotLeader => (C::FailedPrecondition, "etcdserver: not leader"),
            Reject::LeaderUnfit => (C::FailedPrecondition, "etcdserver: bad leader transferee"),
            Reject::NoSpace => (C::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            Reject::RequestTooLarge => (C::InvalidArgument, "etcdserver: request is too large"),
            Reject::Stopped => (C::Unavailable, "etcdserver: server stopped"),
            Reject::Timeout => (C::Unavailable, "etcdserver: request timed out"),
            Reject::TooManyOps => {
                (C::InvalidArgument, "etcdserver: too many operations in txn request")
            }
            // Named ResourceExhausted by etcd's constants, sent as Unknown by its servers.
            Reject::TooManyRequests => (C::Unknown, "etcdserver: too many requests"),
            Reject::ValueProvided => (C::InvalidArgument, "etcdserver: value is provided"),
            other => member_refusal(other)
                .or_else(|| own_refusal(other))
                .expect("every refusal has a status"),
        };
        Status::fixed(code, text)
    }
}

impl From<AuthReject> for Status {
    fn from(reject: AuthReject) -> Status {
        use {AuthReject as A, Code as C};
        let (code, text) = match reject {
            A::Failed => (
                C::InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            A::InvalidManagement => (C::InvalidArgument, "etcdserver: invalid auth management"),
            A::InvalidToken => (C::Unauthenticated, "etcdserver: invalid auth token"),
            // Ours alone: etcd has no such limits.
            A::NameTooLong => (
                C::InvalidArgument,
                "ringbolt: the name of a user or role may have 4096 bytes, and this one has more",
            ),
            A::EntryTooLarge => (
                C::InvalidArgument,
                "ringbolt: a role with all its permissions, or a user with all roles, may take \
                 1 MiB: spread the permissions over several roles",
            ),
            A::DirectoryFull => (
                C::ResourceExhausted,
                "ringbolt: all users and roles together may take 64 MiB: delete some first",
            ),
            A::NoPasswordUser => {
                (C::Unknown, "auth: authentication failed, password was given for no password user")
            }
            A::NotEnabled => (C::FailedPrecondition, "etcdserver: authentication is not enabled"),
            A::OldRevision => (C::InvalidArgument, "etcdserver: revision of auth store is old"),
            A::PasswordTooLong => (C::Unknown, "bcrypt: password length exceeds 72 bytes"),
            A::PermissionDenied => (C::PermissionDenied, "etcdserver: permission denied"),
            A::PermissionNotGiven => (C::InvalidArgument, "etcdserver: permission not given"),
            A::PermissionNotGranted => {
                (C::FailedPrecondition, "etcdserver: permission is not granted to the role")
            }
            A::RoleEmpty => (C::InvalidArgument, "etcdserver: role name is empty"),
            A::RoleExists => (C::FailedPrecondition, "etcdserver: role name already exists"),
            A::RoleNotFound => (C::FailedPrecondition, "etcdserver: role name not found"),
            A::RoleNotGranted => {
                (C::FailedPrecondition, "etcdserver: role is not granted to the user")
            }
            A::RootRoleMissing => {
                (C::FailedPrecondition, "etcdserver: root user does not have root role")
            }
            A::RootUserMissing => (C::FailedPrecondition, "etcdserver: root user does not exist"),
            A::UserEmpty => (C::InvalidArgument, "etcdserver: user name is empty"),
            A::UserExists => (C::FailedPrecondition, "etcdserver: user name already exists"),
            A::UserNotFound => (C::FailedPrecondition, "etcdserver: user name not found"),
            A::VerifyOnly => (C::Unknown, "auth: token signing attempted with verify-only key"),
        };
        Status::fixed(code, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits;

    #[test]
    fn every_refusal_has_the_code_and_the_text_that_clients_match() {
        // (refusal, code on the wire, text): the rows of the v3 API that this build can send.
        let rows = [
            (Reject::EmptyKey, 3, "etcdserver: key is not provided"),
            (Reject::KeyNotFound, 3, "etcdserver: key not found"),
            (Reject::ValueProvided, 3, "etcdserver: value is provided"),
            (Reject::LeaseProvided, 3, "etcdserver: lease is provided"),
            (Reject::TooManyOps, 3, "etcdserver: too many operations in txn request"),
            (Reject::DowngradeTargetInvalid, 3, "etcdserver: invalid downgrade target version"),
            (
                Reject::DowngradeVersionMalformed,
                3,
                "etcdserver: wrong downgrade target version format",
            ),
            (Reject::DuplicateKey, 3, "etcdserver: duplicate key given in txn request"),
            (Reject::InvalidSortOption, 3, "etcdserver: invalid sort option"),
            (Reject::Compacted, 11, "etcdserver: mvcc: required revision has been compacted"),
            (
                Reject::FutureRevision,
                11,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (Reject::NoSpace, 8, "etcdserver: mvcc: database space exceeded"),
            (Reject::LeaseNotFound, 5, "etcdserver: requested lease not found"),
            (Reject::LeaseExists, 9, "etcdserver: lease already exists"),
            (Reject::LeaseTtlTooLarge, 11, "etcdserver: too large lease TTL"),
            (Reject::RequestTooLarge, 3, "etcdserver: request is too large"),
            (Reject::TooManyRequests, 2, "etcdserver: too many requests"),
            (Reject::NoLeader, 14, "etcdserver: no leader"),
            (Reject::NoLeaderInTime, 4, "context deadline exceeded"),
            (Reject::NotLeader, 9, "etcdserver: not leader"),
            (Reject::LeaderUnfit, 9, "etcdserver: bad leader transferee"),
            (Reject::LeaderChanged, 14, "etcdserver: leader changed"),
            (Reject::Stopped, 14, "etcdserver: server stopped"),
            (Reject::Timeout, 14, "etcdserver: request timed out"),
            (Reject::Corrupt, 15, "etcdserver: corrupt cluster"),
        ];
        for (reject, code, text) in rows {
            let status = Status::from(reject);
            assert_eq!((status.code as u8, &*status.message), (code, text), "{reject:?}");
            assert_eq!(status.header_value().to_str().unwrap(), text, "nothing to encode");
            assert_eq!(status.code_value().to_str().unwrap(), code.to_string());
        }
    }

    #[test]
    fn refusals_about_users_have_the_code_and_the_text_that_clients_match() {
        use AuthReject as A;
        let rows = [
            (A::Failed, 3, "etcdserver: authentication failed, invalid user ID or password"),
            (A::InvalidManagement, 3, "etcdserver: invalid auth management"),
            (A::InvalidToken, 16, "etcdserver: invalid auth token"),
            (
                A::NoPasswordUser,
                2,
                "auth: authentication failed, password was given for no password user",
            ),
            (A::NotEnabled, 9, "etcdserver: authentication is not enabled"),
            (A::OldRevision, 3, "etcdserver: revision of auth store is old"),
            (A::PasswordTooLong, 2, "bcrypt: password length exceeds 72 bytes"),
            (A::PermissionDenied, 7, "etcdserver: permission denied"),
            (A::PermissionNotGiven, 3, "etcdserver: permission not given"),
            (A::PermissionNotGranted, 9, "etcdserver: permission is not granted to the role"),
            (A::RoleEmpty, 3, "etcdserver: role name is empty"),
            (A::RoleExists, 9, "etcdserver: role name already exists"),
            (A::RoleNotFound, 9, "etcdserver: role name not found"),
            (A::RoleNotGranted, 9, "etcdserver: role is not granted to the user"),
            (A::RootRoleMissing, 9, "etcdserver: root user does not have root role"),
            (A::RootUserMissing, 9, "etcdserver: root user does not exist"),
            (A::UserEmpty, 3, "etcdserver: user name is empty"),
            (A::UserExists, 9, "etcdserver: user name already exists"),
            (A::UserNotFound, 9, "etcdserver: user name not found"),
            (A::VerifyOnly, 2, "auth: token signing attempted with verify-only key"),
        ];
        for (reject, code, text) in rows {
            let status = Status::from(Reject::from(reject));
            assert_eq!((status.code as u8, &*status.message), (code, text), "{reject:?}");
        }
    }

    #[test]
    fn limits_of_our_own_are_named_as_they_are() {
        let text = |reject: Reject| Status::from(reject).message;
        let old_format_mib = limits::OLD_FORMAT_REQUEST_BYTES_MAX >> 20;
        assert!(text(Reject::UpgradeNeeded).contains(&format!(" {old_format_mib} MiB")));
        let cases = [
            (text(Reject::TxnTooDeep), format!(" {} deep", limits::TXN_DEPTH_MAX)),
            (
                text(AuthReject::NameTooLong.into()),
                format!(" {} bytes", limits::ACCESS_NAME_BYTES_MAX),
            ),
            (
                text(AuthReject::EntryTooLarge.into()),
                format!(" {} MiB", limits::ACCESS_ENTRY_BYTES_MAX >> 20),
            ),
            (
                text(AuthReject::DirectoryFull.into()),
                format!(" {} MiB", limits::ACCESS_BYTES_MAX >> 20),
            ),
        ];
        for (text, limit) in cases {
            assert!(text.starts_with("ringbolt: ") && text.contains(&limit), "{text}");
        }
    }

    #[test]
    fn a_message_is_percent_encoded_byte_by_byte() {
        let status = Status::new(Code::Unknown, "100% \u{e4}\n~".to_owned());
        assert_eq!(status.header_value().to_str().unwrap(), "100%25 %C3%A4%0A~");
        for (number, code) in CODES.into_iter().enumerate() {
            let status = Status { code, ..status.clone() };
            let mut headers = HeaderMap::new();
            assert_eq!(Status::read(&headers), None);
            headers.insert("grpc-status", status.code_value());
            headers.insert("grpc-message", status.header_value());
            assert_eq!((code as usize, Status::read(&headers)), (number, Some(status)));
        }
    }
}
