//! The numbers by which members name values to each other.

use crate::base::reject::{AuthReject, Reject};
use crate::orderer::MessageKind;

/// Gives each value its number, and makes the functions for both ways.
macro_rules! numbers {
    ($type:ident, $number_of:ident, $value_of:ident {
        $($variant:ident $(($inner:ident :: $which:ident))? = $number:literal,)*
    }) => {
        pub(super) fn $number_of(value: $type) -> u32 {
            match value { $($type::$variant $(($inner::$which))? => $number,)* }
        }

        pub(super) fn $value_of(number: u32) -> Option<$type> {
            match number {
                $($number => Some($type::$variant $(($inner::$which))?),)*
                _ => None,
            }
        }
    };
}

numbers!(MessageKind, number_of_kind, kind_of {
    Append = 1,
    AppendResponse = 2,
    Vote = 3,
    VoteResponse = 4,
    PreVote = 5,
    PreVoteResponse = 6,
    Heartbeat = 7,
    HeartbeatResponse = 8,
    TimeoutNow = 9,
    ReadIndex = 10,
    ReadIndexResponse = 11,
});

numbers!(Reject, number_of_refusal, refusal_of {
    Compacted = 1,
    Corrupt = 2,
    DowngradeTargetInvalid = 3,
    DowngradeVersionMalformed = 4,
    DuplicateKey = 5,
    ConnectionLost = 6,
    EmptyKey = 7,
    FutureRevision = 8,
    InvalidSortOption = 9,
    KeyNotFound = 10,
    LeaseExists = 11,
    LeaseNotFound = 12,
    LeaseProvided = 13,
    LeaseTtlTooLarge = 14,
    LeaderChanged = 15,
    NoLeader = 16,
    NoRoom = 17,
    NoSpace = 18,
    RequestTooLarge = 19,
    SnapshotsBusy = 20,
    SnapshotFailed = 21,
    SnapshotNoSpace = 22,
    SnapshotStale = 23,
    Stopped = 24,
    Timeout = 25,
    TooManyOps = 26,
    TooManyRequests = 27,
    TxnTooDeep = 28,
    ValueProvided = 29,
    NoLeaderInTime = 30,
    NotLeader = 31,
    LeaderUnfit = 32,
    LearnerNotReady = 33,
    MemberExists = 34,
    MemberBadUrls = 35,
    MemberNotFound = 36,
    MemberNotLearner = 37,
    MemberNotEnoughStarted = 38,
    NotForLearner = 39,
    PeerUrlExists = 40,
    TooManyLearners = 41,
    Unhealthy = 42,
    UpgradeUnready = 43,
    UpgradeNeeded = 44,
    Auth(AuthReject::Failed) = 100,
    Auth(AuthReject::InvalidManagement) = 101,
    Auth(AuthReject::InvalidToken) = 102,
    Auth(AuthReject::NoPasswordUser) = 103,
    Auth(AuthReject::NotEnabled) = 104,
    Auth(AuthReject::OldRevision) = 105,
    Auth(AuthReject::PasswordTooLong) = 106,
    Auth(AuthReject::PermissionDenied) = 107,
    Auth(AuthReject::PermissionNotGiven) = 108,
    Auth(AuthReject::PermissionNotGranted) = 109,
    Auth(AuthReject::RoleEmpty) = 110,
    Auth(AuthReject::RoleExists) = 111,
    Auth(AuthReject::RoleNotFound) = 112,
    Auth(AuthReject::RoleNotGranted) = 113,
    Auth(AuthReject::RootRoleMissing) = 114,
    Auth(AuthReject::RootUserMissing) = 115,
    Auth(AuthReject::NameTooLong) = 116,
    Auth(AuthReject::EntryTooLarge) = 117,
    Auth(AuthReject::DirectoryFull) = 118,
    Auth(AuthReject::UserEmpty) = 119,
    Auth(AuthReject::UserExists) = 120,
    Auth(AuthReject::UserNotFound) = 121,
    Auth(AuthReject::VerifyOnly) = 122,
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_stands_for_one_value() {
        for number in 0..200 {
            assert!(refusal_of(number).is_none_or(|reject| number_of_refusal(reject) == number));
            assert!(kind_of(number).is_none_or(|kind| number_of_kind(kind) == number));
        }
        assert_eq!((0..200).filter_map(refusal_of).count(), 67);
        assert_eq!((0..200).filter_map(kind_of).count(), 11);
    }
}
