//! Users and roles as a file of etcd holds them: for snapshots, and for what is taken from one.

use bytes::Bytes;
use prost::Message as _;

use crate::base::access::{AccessChange, Directory, Permission, Role, User};
use crate::base::limits::COUNT_MAX;
use crate::base::secret::Secret;
use crate::wire::authpb::{self, UserAddOptions, permission::Type};

/// The bucket of the state.
pub(crate) const STATE: &str = "auth";
/// The bucket of the roles.
pub(crate) const ROLES: &str = "authRoles";
/// The bucket of the users.
pub(crate) const USERS: &str = "authUsers";

const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

type Entries = Vec<(Bytes, Bytes)>;

/// What stands in the bucket of the state.
pub(in crate::node) fn state(directory: &Directory) -> Entries {
    let revision = Bytes::copy_from_slice(&directory.revision.to_be_bytes());
    let enabled = directory.enabled.then(|| (ENABLED.into(), Bytes::from_static(&[1])));
    enabled.into_iter().chain([(REVISION.into(), revision)]).collect()
}

/// What stands in the bucket of the roles.
pub(in crate::node) fn roles(directory: &Directory) -> Entries {
    let entry = |(name, role): (&String, &std::sync::Arc<Role>)| {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let key_permission = role.iter().map(|permission| permission.into()).collect();
        let role = authpb::Role { name: name.clone(), key_permission };
        (name, role.encode_to_vec().into())
    };
    directory.roles.iter().map(entry).collect()
}

/// What stands in the bucket of the users.
pub(in crate::node) fn users(directory: &Directory) -> Entries {
    let entry = |(name, account): (&String, &crate::base::access::Account)| {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let password = account.user.password.as_ref();
        let user = authpb::User {
            name: name.clone(),
            password: password.map_or(&[][..], Secret::reveal).to_vec().into(),
            roles: account.user.roles.iter().cloned().collect(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
        };
        (name, user.encode_to_vec().into())
    };
    directory.users.iter().map(entry).collect()
}

/// Reads the state's bucket.
pub(crate) fn state_of(entries: &[(Bytes, Bytes)]) -> Result<AccessChange, &'static str> {
    let find = |wanted: &[u8]| entries.iter().find(|(key, _)| key == wanted);
    let enabled = find(ENABLED).is_some_and(|(_, value)| value[..] == [1]);
    let revision = match find(REVISION) {
        None => 1,
        Some((_, value)) => {
            let bytes = <[u8; 8]>::try_from(&value[..]);
            let found = bytes.map_err(|_| "an auth revision that is no number")?;
            let revision = u64::from_be_bytes(found);
            if revision > COUNT_MAX {
                return Err("an auth revision that is too large");
            }
            revision.max(1)
        }
    };
    Ok(AccessChange::State { enabled, revision })
}

fn name_of(key: &[u8]) -> Result<String, &'static str> {
    String::from_utf8(key.to_vec()).map_err(|_| "a name that is no text")
}

/// Reads an entry of the roles' bucket.
pub(crate) fn role_of(key: &[u8], value: &[u8]) -> Result<AccessChange, &'static str> {
    let role = authpb::Role::decode(value).map_err(|_| "what is no role")?;
    let one = |permission: authpb::Permission| {
        let kind = Type::try_from(permission.perm_type).map_err(|_| "an unknown permission")?;
        if permission.key.is_empty() {
            return Err("a permission without a key");
        }
        Ok(Permission {
            reads: kind != Type::Write,
            writes: kind != Type::Read,
            key: permission.key,
            range_end: permission.range_end,
        })
    };
    let role = role.key_permission.into_iter().map(one).collect::<Result<Role, _>>()?;
    Ok(AccessChange::Role(name_of(key)?, Some(role)))
}

/// Reads an entry of the users' bucket.
pub(crate) fn user_of(key: &[u8], value: &[u8]) -> Result<AccessChange, &'static str> {
    let user = authpb::User::decode(value).map_err(|_| "what is no user")?;
    let has_none = user.options.is_some_and(|options| options.no_password);
    let password = (!has_none).then(|| Secret::new(user.password));
    let user = User { password, roles: user.roles.into_iter().collect() };
    Ok(AccessChange::User(name_of(key)?, Some(user)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_goes_through_etcds_buckets() {
        let permission = |reads, writes| {
            let (key, range_end) = (Bytes::from("a"), Bytes::from_static(&[0]));
            Permission { reads, writes, key, range_end }
        };
        let role = vec![permission(true, true), permission(false, true), permission(true, false)];
        let roles_held = std::collections::BTreeSet::from(["r".to_owned()]);
        let hash = Some(Secret::new(&b"$2a$10$hash"[..]));
        let changes = [
            AccessChange::Role("r".into(), Some(role)),
            AccessChange::User("ada".into(), Some(User { password: hash, roles: roles_held })),
            AccessChange::User("cat".into(), Some(User { password: None, roles: [].into() })),
            AccessChange::State { enabled: true, revision: 9 },
        ];
        let directory = Directory::of(&changes);
        let read = |entries: Entries,
                    of: fn(&[u8], &[u8]) -> Result<AccessChange, &'static str>| {
            let changes = entries.iter().map(|(key, value)| of(key, value));
            changes.collect::<Result<Vec<_>, _>>().expect("own encoding")
        };
        let mut found = read(roles(&directory), role_of);
        found.extend(read(users(&directory), user_of));
        found.push(state_of(&state(&directory)).expect("own encoding"));
        assert_eq!(found, changes);
        let fresh = state_of(&[]).expect("an etcd that was never asked");
        assert_eq!(fresh, AccessChange::State { enabled: false, revision: 1 });
    }
}
