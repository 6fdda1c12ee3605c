//! What a request may be refused with. `frontend::status` gives each its gRPC code and text.

/// A refusal: the caller's problem or the cluster's state, never the machine's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reject {
    /// The caller may not, or a user, role or permission is not what it should be.
    Auth(AuthReject),
    /// The revision asked for was compacted away.
    Compacted,
    /// The store holds damaged data and writes are off.
    Corrupt,
    /// A downgrade to a release that cannot read this store.
    DowngradeTargetInvalid,
    /// A downgrade to something that is no version.
    DowngradeVersionMalformed,
    /// A key is put twice, or put and deleted, by one transaction.
    DuplicateKey,
    /// The connection to the member that evaluates the request broke. It may have been executed.
    ConnectionLost,
    /// A request without a key.
    EmptyKey,
    /// The revision asked for does not exist yet.
    FutureRevision,
    /// A sort order or target that does not exist.
    InvalidSortOption,
    /// `ignore_value` or `ignore_lease` on a key that is not there, or an operation left empty.
    KeyNotFound,
    /// The lease to grant exists already.
    LeaseExists,
    /// The lease named is not there.
    LeaseNotFound,
    /// `ignore_lease` together with a lease.
    LeaseProvided,
    /// A TTL above the largest one allowed.
    LeaseTtlTooLarge,
    /// The member that proposed the write is no longer the leader.
    LeaderChanged,
    /// No leader is known.
    NoLeader,
    /// No leader was known for as long as a request may take. It is not executed any more.
    NoLeaderInTime,
    /// Only the leader can do this, and this member is not it.
    NotLeader,
    /// No member that could lead has this ID.
    LeaderUnfit,
    /// The member to promote has not caught up with the leader.
    LearnerNotReady,
    /// A member is not connected, or its release does not read the newest storage format.
    UpgradeUnready,
    /// The write is larger than the cluster's storage format holds.
    UpgradeNeeded,
    /// A member has this ID already.
    MemberExists,
    /// The addresses given for a member are none.
    MemberBadUrls,
    /// No member has this ID, or not any more.
    MemberNotFound,
    /// The member to promote votes already.
    MemberNotLearner,
    /// Too few members have ever started for this change.
    MemberNotEnoughStarted,
    /// This member has no vote yet, and serves little until it has.
    NotForLearner,
    /// A member is reached at one of these addresses already.
    PeerUrlExists,
    /// Too much memory is taken by answers that no client reads.
    NoRoom,
    /// The quota is used up and writes that add are off.
    NoSpace,
    /// The request is larger than a request may be.
    RequestTooLarge,
    /// As many snapshots are under way as may be.
    SnapshotsBusy,
    /// A snapshot could not be gathered: its scratch file failed.
    SnapshotFailed,
    /// A snapshot could not be gathered: the data directory has no room for its scratch file.
    SnapshotNoSpace,
    /// A snapshot was given up: its client had asked for nothing for too long.
    SnapshotStale,
    /// The member is stopping.
    Stopped,
    /// The request was not answered in time.
    Timeout,
    /// A transaction with more operations than allowed.
    TooManyOps,
    /// There are as many members without a vote as may be.
    TooManyLearners,
    /// More requests are under way than the member takes on.
    TooManyRequests,
    /// Transactions within transactions, more levels than allowed.
    TxnTooDeep,
    /// Too few members are connected for this change.
    Unhealthy,
    /// `ignore_value` together with a value.
    ValueProvided,
}

/// A refusal that is about users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AuthReject {
    /// A login with a password that does not fit, or of an unknown user.
    Failed,
    /// A change that would lock every user out, or a permission for a range that is none.
    InvalidManagement,
    /// A token that was never issued, or has expired.
    InvalidToken,
    /// A password for a user who has none, or one that is no hash.
    NoPasswordUser,
    /// A login while access is not controlled.
    NotEnabled,
    /// Users or roles have changed since the caller was let in.
    OldRevision,
    /// A password longer than its hash takes in.
    PasswordTooLong,
    /// The caller may not do this.
    PermissionDenied,
    /// A permission to grant that was left empty.
    PermissionNotGiven,
    /// The permission to revoke was not granted.
    PermissionNotGranted,
    /// A role without a name.
    RoleEmpty,
    /// The role to add exists already.
    RoleExists,
    /// The role named is not there.
    RoleNotFound,
    /// The role to revoke was not granted.
    RoleNotGranted,
    /// The user root does not have the role root.
    RootRoleMissing,
    /// There is no user root.
    RootUserMissing,
    /// The name of a user or role is longer than allowed.
    NameTooLong,
    /// A user with the names of all roles, or a role with all permissions, is larger than allowed.
    EntryTooLarge,
    /// All users and roles together would be larger than allowed.
    DirectoryFull,
    /// No user is named: a call without a token, or a user without a name.
    UserEmpty,
    /// The user to add exists already.
    UserExists,
    /// The user named is not there.
    UserNotFound,
    /// This member can read tokens and make none: it has a public key alone.
    VerifyOnly,
}

impl From<AuthReject> for Reject {
    fn from(reject: AuthReject) -> Reject {
        Reject::Auth(reject)
    }
}
