//! Callers, and the requests and answers of the Auth service.

use std::sync::Arc;

use super::authpb::{self, permission::Type};
use crate::base::access::{Permission, Role};
use crate::base::secret::Secret;

/// What a connection and a call's headers say about the caller. Nothing of it is proved but the
/// common name.
#[derive(Clone, Debug, Default)]
pub enum Credentials {
    /// Nothing.
    #[default]
    None,
    /// A token, by the headers `token` or `authorization`.
    Token(Secret),
    /// The common name of a client certificate that was verified, where no token is given. Never
    /// taken from a call that came through a gateway: the certificate is the gateway's then.
    CommonName(Arc<str>),
    /// The member itself: its probes.
    Member,
}

/// The caller, as far as tokens and certificates prove it.
#[derive(Clone, Debug, Default)]
pub enum Caller {
    /// A client that has proved no identity.
    #[default]
    Anonymous,
    /// The bearer of a token that was never issued, or has expired.
    Impostor,
    /// A user, if there still is such a user.
    User(Arc<str>, Proof),
    /// The member itself.
    Member,
}

/// What proves who a caller is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// A client certificate.
    Certificate,
    /// A token of this member's own, given out at this auth revision.
    Token(u64),
    /// A signed token that is good for this auth revision alone.
    Signed(u64),
}

/// A password on its way to being a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// As it was typed.
    Plain(Secret),
    /// Its bcrypt hash.
    Hashed(Secret),
    /// None: the user comes with a certificate.
    None,
}

/// A login on its way.
#[derive(Clone, Debug)]
pub enum Login {
    /// The password is still to be looked at.
    Unchecked(Secret),
    /// It was held against what was the user's hash as of an auth revision. If it fitted, a token
    /// is there that no other caller knows of.
    Checked(u64, Option<Secret>),
}

/// A request of the Auth service.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the methods of the service and their fields")]
pub enum AuthRequest {
    Enable,
    Disable,
    Status,
    Authenticate { name: String, login: Login },
    UserAdd { name: String, password: Password },
    UserGet { name: String },
    UserList,
    UserDelete { name: String },
    UserChangePassword { name: String, password: Password },
    UserGrantRole { user: String, role: String },
    UserRevokeRole { user: String, role: String },
    RoleAdd { name: String },
    RoleGet { name: String },
    RoleList,
    RoleDelete { name: String },
    RoleGrantPermission { role: String, permission: Option<Permission> },
    RoleRevokePermission { role: String, permission: Permission },
}

/// What is answered to it, beside the header.
#[derive(Clone, Debug)]
pub enum AuthAnswer {
    /// Nothing more: a change is made.
    Done,
    /// Whether access is controlled, and the auth revision.
    Status(bool, u64),
    /// A token.
    Token(Secret),
    /// Users, or roles.
    Names(Vec<String>),
    /// What a role permits.
    Role(Role),
}

impl From<&Permission> for authpb::Permission {
    fn from(permission: &Permission) -> authpb::Permission {
        let perm_type = match (permission.reads, permission.writes) {
            (true, true) => Type::Readwrite,
            (false, true) => Type::Write,
            (_, false) => Type::Read,
        };
        let (key, range_end) = (permission.key.clone(), permission.range_end.clone());
        authpb::Permission { perm_type: perm_type.into(), key, range_end }
    }
}

/// A permission of a kind that there is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownKind;

impl TryFrom<authpb::Permission> for Permission {
    type Error = UnknownKind;

    fn try_from(permission: authpb::Permission) -> Result<Permission, UnknownKind> {
        let authpb::Permission { perm_type, key, range_end } = permission;
        let rights = Type::try_from(perm_type).map_err(|_| UnknownKind)?;
        Ok(Permission {
            reads: rights != Type::Write,
            writes: rights != Type::Read,
            key,
            range_end,
        })
    }
}
