//! What changes a directory, and what it answers.

use crate::base::access::{
    AccessChange, Directory, Permission, ROOT, Role, User, size_of_role, size_of_user,
};
use crate::base::limits::{
    ACCESS_BYTES_MAX, ACCESS_ENTRY_BYTES_MAX, ACCESS_NAME_BYTES_MAX, BCRYPT_COST_MAX,
};
use crate::base::reject::{AuthReject, Reject};
use crate::base::secret::Secret;
use crate::wire::auth::{AuthAnswer, AuthRequest, Password};

use AuthReject as No;

/// Answers a request that changes nothing. `None`: it is one that does.
#[must_use]
pub fn lookup(directory: &Directory, request: &AuthRequest) -> Option<Result<AuthAnswer, Reject>> {
    let answer = match request {
        AuthRequest::Status => Ok(AuthAnswer::Status(directory.enabled, directory.revision)),
        AuthRequest::UserList => Ok(AuthAnswer::Names(directory.users.keys().cloned().collect())),
        AuthRequest::RoleList => Ok(AuthAnswer::Names(directory.roles.keys().cloned().collect())),
        AuthRequest::UserGet { name } => match directory.users.get(name) {
            Some(account) => Ok(AuthAnswer::Names(account.user.roles.iter().cloned().collect())),
            None => Err(No::UserNotFound),
        },
        AuthRequest::RoleGet { name } => match directory.roles.get(name) {
            // Whatever it was given: a user who has it may do everything.
            Some(_) if name == ROOT => Ok(AuthAnswer::Role(vec![everything()])),
            Some(role) => Ok(AuthAnswer::Role(role.to_vec())),
            None => Err(No::RoleNotFound),
        },
        AuthRequest::Authenticate { .. } => unreachable!("a login is answered where it came in"),
        _ => return None,
    };
    Some(answer.map_err(Reject::from))
}

/// What the role root is said to permit.
fn everything() -> Permission {
    let range_end = bytes::Bytes::from_static(&[0]);
    Permission { reads: true, writes: true, key: bytes::Bytes::new(), range_end }
}

/// Decides a change: its entries, or none if everything is that way already.
///
/// # Errors
/// Why it is none.
pub fn change(directory: &Directory, request: &AuthRequest) -> Result<Vec<AccessChange>, Reject> {
    let mut changes = match request {
        AuthRequest::Enable => return enable(directory),
        AuthRequest::Disable if !directory.enabled => return Ok(Vec::new()),
        AuthRequest::Disable => {
            let revision = directory.revision + 1;
            return Ok(vec![AccessChange::State { enabled: false, revision }]);
        }
        AuthRequest::UserAdd { .. }
        | AuthRequest::UserDelete { .. }
        | AuthRequest::UserChangePassword { .. }
        | AuthRequest::UserGrantRole { .. }
        | AuthRequest::UserRevokeRole { .. } => change_user(directory, request)?,
        _ => change_role(directory, request)?,
    };
    if changes.is_empty() {
        return Ok(changes);
    }
    check_sizes(directory, &changes)?;
    let (enabled, revision) = (directory.enabled, directory.revision + 1);
    changes.push(AccessChange::State { enabled, revision });
    Ok(changes)
}

fn enable(directory: &Directory) -> Result<Vec<AccessChange>, Reject> {
    if directory.enabled {
        return Ok(Vec::new());
    }
    let root = directory.users.get(ROOT).ok_or(No::RootUserMissing)?;
    if !root.user.roles.contains(ROOT) {
        return Err(No::RootRoleMissing.into());
    }
    Ok(vec![AccessChange::State { enabled: true, revision: directory.revision }])
}

fn user_of(directory: &Directory, name: &str) -> Result<User, No> {
    directory.users.get(name).map(|account| (*account.user).clone()).ok_or(No::UserNotFound)
}

fn role_of(directory: &Directory, name: &str) -> Result<Role, No> {
    directory.roles.get(name).map(|role| role.to_vec()).ok_or(No::RoleNotFound)
}

fn change_user(directory: &Directory, request: &AuthRequest) -> Result<Vec<AccessChange>, No> {
    let (name, user) = match request {
        AuthRequest::UserAdd { name, password } => {
            if name.is_empty() {
                return Err(No::UserEmpty);
            }
            if directory.users.contains_key(name) {
                return Err(No::UserExists);
            }
            (name, Some(User { password: hash_of(password)?, roles: Default::default() }))
        }
        AuthRequest::UserDelete { name } => {
            if directory.enabled && name == ROOT {
                return Err(No::InvalidManagement);
            }
            user_of(directory, name)?;
            (name, None)
        }
        AuthRequest::UserChangePassword { name, password } => {
            let mut user = user_of(directory, name)?;
            // A user without a password stays without one.
            if user.password.is_some() {
                user.password = hash_of(password)?;
            }
            (name, Some(user))
        }
        AuthRequest::UserGrantRole { user: name, role } => {
            let mut user = user_of(directory, name)?;
            if role != ROOT {
                role_of(directory, role)?;
            }
            if !user.roles.insert(role.clone()) {
                return Ok(Vec::new());
            }
            (name, Some(user))
        }
        AuthRequest::UserRevokeRole { user: name, role } => {
            if directory.enabled && name == ROOT && role == ROOT {
                return Err(No::InvalidManagement);
            }
            let mut user = user_of(directory, name)?;
            if !user.roles.remove(role) {
                return Err(No::RoleNotGranted);
            }
            (name, Some(user))
        }
        other => unreachable!("{other:?} changes no user"),
    };
    Ok(vec![AccessChange::User(name.clone(), user)])
}

fn change_role(directory: &Directory, request: &AuthRequest) -> Result<Vec<AccessChange>, No> {
    let (name, role) = match request {
        AuthRequest::RoleAdd { name } => {
            if name.is_empty() {
                return Err(No::RoleEmpty);
            }
            if directory.roles.contains_key(name) {
                return Err(No::RoleExists);
            }
            (name, Some(Role::new()))
        }
        AuthRequest::RoleDelete { name } => return delete_role(directory, name),
        AuthRequest::RoleGrantPermission { role: name, permission } => {
            let permission = permission.as_ref().ok_or(No::PermissionNotGiven)?;
            if permission.key.is_empty() || permission.range().is_empty() {
                return Err(No::InvalidManagement);
            }
            let mut role = role_of(directory, name)?;
            grant(&mut role, permission);
            (name, Some(role))
        }
        AuthRequest::RoleRevokePermission { role: name, permission } => {
            let mut role = role_of(directory, name)?;
            let before = role.len();
            role.retain(|known| !is_same_range(known, permission));
            if role.len() == before {
                return Err(No::PermissionNotGranted);
            }
            (name, Some(role))
        }
        other => unreachable!("{other:?} changes no role"),
    };
    Ok(vec![AccessChange::Role(name.clone(), role)])
}

/// A role goes, and with it all its grants.
fn delete_role(directory: &Directory, name: &str) -> Result<Vec<AccessChange>, No> {
    if directory.enabled && name == ROOT {
        return Err(No::InvalidManagement);
    }
    role_of(directory, name)?;
    let mut changes = vec![AccessChange::Role(name.to_owned(), None)];
    for (holder, account) in &directory.users {
        let mut user = (*account.user).clone();
        if user.roles.remove(name) {
            changes.push(AccessChange::User(holder.clone(), Some(user)));
        }
    }
    Ok(changes)
}

fn is_same_range(a: &Permission, b: &Permission) -> bool {
    a.key == b.key && a.range_end == b.range_end
}

/// A range has one permission: a later one takes the place of an earlier one.
fn grant(role: &mut Role, permission: &Permission) {
    if let Some(known) = role.iter_mut().find(|known| is_same_range(known, permission)) {
        *known = permission.clone();
        return;
    }
    let at = role.partition_point(|known| known.key <= permission.key);
    role.insert(at, permission.clone());
}

/// The hash to keep. One that a client brings is looked at: it decides what every login costs.
fn hash_of(password: &Password) -> Result<Option<Secret>, No> {
    match password {
        Password::None => Ok(None),
        Password::Hashed(hash) if hash.reveal().is_empty() || is_bcrypt(hash.reveal()) => {
            Ok(Some(hash.clone()))
        }
        Password::Hashed(_) => Err(No::NoPasswordUser),
        Password::Plain(_) => unreachable!("a password is hashed before it gets here"),
    }
}

/// Whether bytes are a bcrypt hash that this member would compute: `$2b$10$` and 53 letters.
fn is_bcrypt(hash: &[u8]) -> bool {
    let [b'$', b'2', b'a' | b'b' | b'x' | b'y', b'$', tens, ones, b'$', rest @ ..] = hash else {
        return false;
    };
    let is_digit = tens.is_ascii_digit() && ones.is_ascii_digit();
    let cost = u32::from(tens.wrapping_sub(b'0')) * 10 + u32::from(ones.wrapping_sub(b'0'));
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/');
    is_digit
        && (4..=BCRYPT_COST_MAX).contains(&cost)
        && rest.len() == 53
        && rest.iter().all(is_letter)
}

fn check_sizes(directory: &Directory, changes: &[AccessChange]) -> Result<(), Reject> {
    let mut bytes = directory.bytes;
    for change in changes {
        let (name, size) = match change {
            AccessChange::User(name, Some(user)) => (name, size_of_user(name, user)),
            AccessChange::Role(name, Some(role)) => (name, size_of_role(name, role)),
            _ => continue,
        };
        if name.len() > ACCESS_NAME_BYTES_MAX {
            return Err(No::NameTooLong.into());
        }
        if size > ACCESS_ENTRY_BYTES_MAX {
            return Err(No::EntryTooLarge.into());
        }
        bytes += size;
    }
    // What is replaced is counted still: this is a bound and no account.
    if bytes > ACCESS_BYTES_MAX { Err(No::DirectoryFull.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
