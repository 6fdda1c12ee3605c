//! Users, roles and permissions as data: what the log and the pages hold of them, and the whole of
//! it as of one change. The rules are in the room `auth`.
//!
//! ```text
//! state   key: 3 u8         value: enabled u8, auth revision u64
//! user    key: 4 u8, name   value: has a password u8, hash_len u32, hash; per role len u32, role
//! role    key: 5 u8, name   value: per permission rights u8 (1 read, 2 write), key_len u32,
//!                                  end_len u32, key, end
//! ```
//!
//! Numbers are little-endian. The keys stand in the tree `meta` beside those of leases and alarms.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::audit::{hash_entry, hash_numbers};
use super::range::KeyRange;
use super::record::Malformed;
use super::secret::Secret;

const STATE: u8 = 3;
const USER: u8 = 4;
const ROLE: u8 = 5;

/// The user and the role that may do everything.
pub const ROOT: &str = "root";

/// A user, identified by a login or a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash of the password. `None`: this user logs in by certificate alone. An empty
    /// one fits no password.
    pub password: Option<Secret>,
    /// Names of the roles granted.
    pub roles: BTreeSet<String>,
}

/// What may be done with a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Whether the keys may be read.
    pub reads: bool,
    /// Whether they may be written.
    pub writes: bool,
    /// First key, as the request named it.
    pub key: Bytes,
    /// End of the range, as the request named it.
    pub range_end: Bytes,
}

impl Permission {
    /// The keys that it is about.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        KeyRange::from_request(self.key.clone(), self.range_end.clone())
    }
}

/// A named list of permissions, in the order of their keys.
pub type Role = Vec<Permission>;

/// One change to users and roles: an entry's new value, or that it is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    /// Whether access is controlled, and how many changes there were.
    State {
        /// Controlled, or every client may do everything.
        enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// A user.
    User(String, Option<User>),
    /// A role.
    Role(String, Option<Role>),
}

impl AccessChange {
    /// The entry's key in the tree `meta`.
    #[must_use]
    pub fn key(&self) -> Bytes {
        let (kind, name) = match self {
            AccessChange::State { .. } => (STATE, ""),
            AccessChange::User(name, _) => (USER, &name[..]),
            AccessChange::Role(name, _) => (ROLE, &name[..]),
        };
        let mut key = BytesMut::with_capacity(1 + name.len());
        key.put_u8(kind);
        key.put_slice(name.as_bytes());
        key.freeze()
    }

    /// The entry's value there. `None`: it is gone.
    #[must_use]
    pub fn value(&self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        match self {
            AccessChange::State { enabled, revision } => {
                out.put_u8(u8::from(*enabled));
                out.put_u64_le(*revision);
            }
            AccessChange::User(_, user) => {
                let User { password, roles } = user.as_ref()?;
                out.put_u8(u8::from(password.is_some()));
                put_bytes(&mut out, password.as_ref().map_or(&[], Secret::reveal));
                roles.iter().for_each(|role| put_bytes(&mut out, role.as_bytes()));
            }
            AccessChange::Role(_, role) => {
                for Permission { reads, writes, key, range_end } in role.as_ref()? {
                    out.put_u8(u8::from(*reads) | u8::from(*writes) << 1);
                    out.put_u32_le(len_of(key));
                    out.put_u32_le(len_of(range_end));
                    out.put_slice(key);
                    out.put_slice(range_end);
                }
            }
        }
        Some(out.freeze())
    }

    /// Whether a key of `meta` is one of these.
    #[must_use]
    pub fn is_key(key: &[u8]) -> bool {
        matches!(key.first(), Some(&(STATE | USER | ROLE)))
    }

    /// Reads an entry back; `None` for its value says that it is gone.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with it.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<AccessChange, Malformed> {
        let (kind, name) = key.split_first().ok_or(Malformed("an access entry without a key"))?;
        let name = text(name)?;
        match (kind, value) {
            (&STATE, Some(&[enabled @ (0 | 1), ref revision @ ..])) if name.is_empty() => {
                let revision = revision.try_into();
                let revision = revision.map_err(|_| Malformed("an auth revision of no length"))?;
                let revision = u64::from_le_bytes(revision);
                Ok(AccessChange::State { enabled: enabled == 1, revision })
            }
            (&USER, value) => Ok(AccessChange::User(name, value.map(user_of).transpose()?)),
            (&ROLE, value) => Ok(AccessChange::Role(name, value.map(role_of).transpose()?)),
            _ => Err(Malformed("an access entry of unknown kind")),
        }
    }
}

fn len_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("bounded where it came in")
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(len_of(bytes));
    out.put_slice(bytes);
}

fn text(bytes: &[u8]) -> Result<String, Malformed> {
    let text = std::str::from_utf8(bytes).map_err(|_| Malformed("a name that is no text"))?;
    Ok(text.to_owned())
}

fn take<'a>(rest: &mut &'a [u8], len: u32) -> Result<&'a [u8], Malformed> {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    let (taken, left) = rest.split_at_checked(len).ok_or(Malformed("an access entry cut off"))?;
    *rest = left;
    Ok(taken)
}

fn take_len(rest: &mut &[u8]) -> Result<u32, Malformed> {
    rest.try_get_u32_le().map_err(|_| Malformed("an access entry cut off"))
}

fn user_of(mut rest: &[u8]) -> Result<User, Malformed> {
    let has_password = rest.try_get_u8().map_err(|_| Malformed("a user without a value"))?;
    let len = take_len(&mut rest)?;
    let hash = Secret::new(Bytes::copy_from_slice(take(&mut rest, len)?));
    let mut roles = BTreeSet::new();
    while !rest.is_empty() {
        let len = take_len(&mut rest)?;
        roles.insert(text(take(&mut rest, len)?)?);
    }
    Ok(User { password: (has_password == 1).then_some(hash), roles })
}

fn role_of(mut rest: &[u8]) -> Result<Role, Malformed> {
    let mut role = Role::new();
    while !rest.is_empty() {
        let rights = rest.get_u8();
        let (key_len, end_len) = (take_len(&mut rest)?, take_len(&mut rest)?);
        let key = Bytes::copy_from_slice(take(&mut rest, key_len)?);
        let range_end = Bytes::copy_from_slice(take(&mut rest, end_len)?);
        if !(1..=3).contains(&rights) || key.is_empty() {
            return Err(Malformed("a permission for nothing"));
        }
        let (reads, writes) = (rights & 1 != 0, rights & 2 != 0);
        role.push(Permission { reads, writes, key, range_end });
    }
    Ok(role)
}

/// A user and since when.
#[derive(Clone, Debug)]
pub struct Account {
    /// The user.
    pub user: Arc<User>,
    /// Auth revision as of which the password was last set in this life of the process: older
    /// tokens are void.
    pub since: u64,
}

/// Users and roles, as of one change.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// Whether access is controlled.
    pub enabled: bool,
    /// The auth revision: how many changes there were.
    pub revision: u64,
    /// Since which auth revision access is controlled, in this life of the process.
    pub enabled_since: u64,
    /// Users by name.
    pub users: BTreeMap<String, Account>,
    /// Roles by name.
    pub roles: BTreeMap<String, Arc<Role>>,
    /// Bytes of all entries.
    pub bytes: usize,
    /// The sum of all users and roles.
    entries_sum: u64,
}

impl Directory {
    /// No users, and every client may do everything.
    #[must_use]
    pub fn new() -> Directory {
        // etcd counts its own beginning.
        Directory { revision: 1, ..Directory::default() }
    }

    /// As the entries of a checkpoint say. No token is older than this life of the process.
    #[must_use]
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a AccessChange>) -> Directory {
        let mut directory = Directory::new();
        entries.into_iter().for_each(|entry| directory.apply(entry));
        directory.enabled_since = 0;
        directory.users.values_mut().for_each(|account| account.since = 0);
        directory
    }

    /// The revision while access is controlled, else 0. No two directories have the same, unless
    /// no client must log in with either.
    #[must_use]
    pub fn word(&self) -> u64 {
        if self.enabled { self.revision } else { 0 }
    }

    /// Takes a change in. That of the state stands after what it counts.
    pub fn apply(&mut self, change: &AccessChange) {
        self.entries_sum = self.entries_sum.wrapping_sub(self.hash_of(change));
        match change {
            AccessChange::State { enabled, revision } => {
                if *enabled && !self.enabled {
                    self.enabled_since = *revision;
                }
                (self.enabled, self.revision) = (*enabled, *revision);
            }
            AccessChange::User(name, user) => {
                let before = self.users.remove(name);
                let since = before.as_ref().map(|before| {
                    self.bytes -= size_of_user(name, &before.user);
                    (before.since, &before.user.password)
                });
                if let Some(user) = user {
                    self.bytes += size_of_user(name, user);
                    let since = match since {
                        Some((since, password)) if *password == user.password => since,
                        _ => self.revision + 1,
                    };
                    let account = Account { user: Arc::new(user.clone()), since };
                    self.users.insert(name.clone(), account);
                }
            }
            AccessChange::Role(name, role) => {
                if let Some(before) = self.roles.remove(name) {
                    self.bytes -= size_of_role(name, &before);
                }
                if let Some(role) = role {
                    self.bytes += size_of_role(name, role);
                    self.roles.insert(name.clone(), Arc::new(role.clone()));
                }
            }
        }
        self.entries_sum = self.entries_sum.wrapping_add(self.hash_of(change));
    }

    /// The sum of all that it holds, for audits.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.entries_sum.wrapping_add(hash_numbers([self.enabled.into(), self.revision]))
    }

    /// The hash of the user or role that a change names, as it is here; 0: there is none.
    fn hash_of(&self, change: &AccessChange) -> u64 {
        let held = match change {
            AccessChange::State { .. } => return 0,
            AccessChange::User(name, _) => {
                let user = self.users.get(name).map(|account| User::clone(&account.user));
                AccessChange::User(name.clone(), user)
            }
            AccessChange::Role(name, _) => {
                AccessChange::Role(name.clone(), self.roles.get(name).map(|it| Role::clone(it)))
            }
        };
        held.value().map_or(0, |value| hash_entry(&held.key(), &value))
    }
}

/// Bytes of a user's entry.
#[must_use]
pub fn size_of_user(name: &str, user: &User) -> usize {
    let password = user.password.as_ref().map_or(0, |hash| hash.reveal().len());
    16 + name.len() + password + user.roles.iter().map(|role| 4 + role.len()).sum::<usize>()
}

/// Bytes of a role's entry.
#[must_use]
pub fn size_of_role(name: &str, role: &Role) -> usize {
    let one = |permission: &Permission| 9 + permission.key.len() + permission.range_end.len();
    16 + name.len() + role.iter().map(one).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(password: Option<&'static str>, roles: &[&str]) -> User {
        let password = password.map(|hash| Secret::new(hash.as_bytes()));
        User { password, roles: roles.iter().map(|role| (*role).to_owned()).collect() }
    }

    fn permission(rights: u8, key: &'static str, end: &'static str) -> Permission {
        let (key, range_end) = (Bytes::from(key), Bytes::from(end));
        Permission { reads: rights & 1 != 0, writes: rights & 2 != 0, key, range_end }
    }

    #[test]
    fn entries_read_back_and_damage_is_refused() {
        let role = vec![permission(1, "a", ""), permission(2, "b", "\0"), permission(3, "c", "d")];
        let changes = [
            AccessChange::State { enabled: true, revision: 7 },
            AccessChange::User("ada".into(), Some(user(Some("$2b$hash"), &["r", "root"]))),
            AccessChange::User("cat".into(), Some(user(None, &[]))),
            AccessChange::User("ada".into(), None),
            AccessChange::Role("r".into(), Some(role)),
            AccessChange::Role("r".into(), Some(Vec::new())),
            AccessChange::Role("r".into(), None),
        ];
        for change in changes {
            let (key, value) = (change.key(), change.value());
            assert!(AccessChange::is_key(&key));
            assert_eq!(AccessChange::decode(&key, value.as_deref()).as_ref(), Ok(&change));
            for cut in 1..value.as_ref().map_or(0, Bytes::len) {
                let cut = value.as_ref().map(|value| &value[..cut]);
                assert_ne!(AccessChange::decode(&key, cut).as_ref(), Ok(&change));
            }
        }
        for (key, value) in [(&b""[..], None), (b"\x03", None), (b"\x03", Some(&b"\x02"[..]))] {
            assert!(AccessChange::decode(key, value).is_err());
        }
        assert!(AccessChange::decode(b"\x04\xff", None).is_err(), "a name that is no text");
    }

    #[test]
    fn a_directory_counts_its_bytes_and_knows_since_when_a_password_is_good() {
        let mut directory = Directory::new();
        let mut set = |user| {
            directory.apply(&AccessChange::User("ada".into(), user));
            directory.revision += 1;
            directory.clone()
        };
        assert_eq!(set(Some(user(Some("one"), &[]))).users["ada"].since, 2);
        assert_eq!(set(Some(user(Some("one"), &["r"]))).users["ada"].since, 2);
        assert_eq!(set(Some(user(Some("two"), &["r"]))).users["ada"].since, 4);
        let gone = set(None);
        assert_eq!((gone.users.len(), gone.bytes), (0, 0));
    }
}
