//! The Auth service: from its messages to what is asked, and back.

use bytes::Bytes;

use super::request::{check_size, decode};
use crate::base::Revision;
use crate::base::access::Permission;
use crate::base::reject::AuthReject;
use crate::base::secret::Secret;
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, generated};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;
use crate::wire::auth::{AuthAnswer, AuthRequest, Login, Password};
use crate::wire::authpb;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;

/// Defines a method's decoder: its message, and what is asked by it.
macro_rules! method {
    ($name:ident, $message:ident, |$request:pat_param| $asked:expr) => {
        pub(in crate::frontend) fn $name(
            message: Bytes,
            settings: &FrontendSettings,
        ) -> Result<Request, Status> {
            check_size(message.len(), settings)?;
            let $request: pb::$message = decode(message)?;
            Ok(Request::Auth($asked))
        }
    };
}

method!(enable, AuthEnableRequest, |_| AuthRequest::Enable);
method!(disable, AuthDisableRequest, |_| AuthRequest::Disable);
method!(status, AuthStatusRequest, |_| AuthRequest::Status);
method!(authenticate, AuthenticateRequest, |request| AuthRequest::Authenticate {
    name: request.name,
    login: Login::Unchecked(Secret::new(request.password)),
});
method!(user_add, AuthUserAddRequest, |request| {
    // A hash that came along is not looked at, as in etcd.
    let password = match request.options {
        Some(authpb::UserAddOptions { no_password: true }) => Password::None,
        _ => Password::Plain(Secret::new(request.password)),
    };
    AuthRequest::UserAdd { name: request.name, password }
});
method!(user_get, AuthUserGetRequest, |request| AuthRequest::UserGet { name: request.name });
method!(user_list, AuthUserListRequest, |_| AuthRequest::UserList);
method!(user_delete, AuthUserDeleteRequest, |request| {
    AuthRequest::UserDelete { name: request.name }
});
method!(user_grant_role, AuthUserGrantRoleRequest, |request| {
    AuthRequest::UserGrantRole { user: request.user, role: request.role }
});
method!(user_revoke_role, AuthUserRevokeRoleRequest, |request| {
    AuthRequest::UserRevokeRole { user: request.name, role: request.role }
});
method!(role_add, AuthRoleAddRequest, |request| AuthRequest::RoleAdd { name: request.name });
method!(role_get, AuthRoleGetRequest, |request| AuthRequest::RoleGet { name: request.role });
method!(role_list, AuthRoleListRequest, |_| AuthRequest::RoleList);
method!(role_delete, AuthRoleDeleteRequest, |request| {
    AuthRequest::RoleDelete { name: request.role }
});
method!(role_revoke_permission, AuthRoleRevokePermissionRequest, |request| {
    let (key, range_end) = (request.key, request.range_end);
    let permission = Permission { reads: false, writes: false, key, range_end };
    AuthRequest::RoleRevokePermission { role: request.role, permission }
});

pub(in crate::frontend) fn user_change_password(
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<Request, Status> {
    use base64::Engine as _;
    check_size(message.len(), settings)?;
    let request: pb::AuthUserChangePasswordRequest = decode(message)?;
    let password = if request.password.is_empty() {
        let hash = base64::prelude::BASE64_STANDARD.decode(request.hashed_password);
        Password::Hashed(Secret::new(hash.map_err(|_| Status::from(AuthReject::NoPasswordUser))?))
    } else {
        Password::Plain(Secret::new(request.password))
    };
    Ok(Request::Auth(AuthRequest::UserChangePassword { name: request.name, password }))
}

pub(in crate::frontend) fn role_grant_permission(
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<Request, Status> {
    check_size(message.len(), settings)?;
    let request: pb::AuthRoleGrantPermissionRequest = decode(message)?;
    let permission = request.perm.map(Permission::try_from).transpose();
    let permission = permission.map_err(|_| Status::from(AuthReject::InvalidManagement))?;
    Ok(Request::Auth(AuthRequest::RoleGrantPermission { role: request.name, permission }))
}

/// The response of whichever method: those with lists have them in the same field.
#[must_use]
pub fn response(header: &Header, revision: Revision, answer: AuthAnswer) -> GrpcMessage {
    let message = header.message(revision);
    match answer {
        AuthAnswer::Done => header.alone(revision),
        AuthAnswer::Status(enabled, auth_revision) => {
            generated(&pb::AuthStatusResponse { header: message, enabled, auth_revision })
        }
        AuthAnswer::Token(token) => {
            let token = String::from_utf8_lossy(token.reveal()).into_owned();
            generated(&pb::AuthenticateResponse { header: message, token })
        }
        AuthAnswer::Names(roles) => generated(&pb::AuthUserGetResponse { header: message, roles }),
        AuthAnswer::Role(role) => {
            let perm = role.iter().map(authpb::Permission::from).collect();
            generated(&pb::AuthRoleGetResponse { header: message, perm })
        }
    }
}
