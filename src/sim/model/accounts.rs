//! Users and roles of the naive model. No client must log in: access is not controlled.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::access::{AccessChange, Directory};
use crate::base::reject::{AuthReject, Reject};
use crate::wire::auth::{AuthAnswer, AuthRequest};

/// Users and roles, without permissions and passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeSet<String>,
    /// The auth revision.
    revision: u64,
}

impl Default for Accounts {
    fn default() -> Accounts {
        Accounts { users: BTreeMap::new(), roles: BTreeSet::new(), revision: 1 }
    }
}

impl Accounts {
    /// Executes a change.
    pub(super) fn execute(&mut self, request: &AuthRequest) -> Result<AuthAnswer, Reject> {
        let before = (self.users.clone(), self.roles.clone());
        self.change(request)?;
        self.revision += u64::from(before != (self.users.clone(), self.roles.clone()));
        Ok(AuthAnswer::Done)
    }

    fn change(&mut self, request: &AuthRequest) -> Result<(), AuthReject> {
        let refuse_unless = |holds, reject| if holds { Ok(()) } else { Err(reject) };
        match request {
            AuthRequest::UserAdd { name, .. } => {
                refuse_unless(!self.users.contains_key(name), AuthReject::UserExists)?;
                self.users.insert(name.clone(), BTreeSet::new());
            }
            AuthRequest::UserDelete { name } => {
                refuse_unless(self.users.remove(name).is_some(), AuthReject::UserNotFound)?;
            }
            AuthRequest::UserGrantRole { user, role } => {
                let held = self.users.get_mut(user).ok_or(AuthReject::UserNotFound)?;
                refuse_unless(self.roles.contains(role), AuthReject::RoleNotFound)?;
                held.insert(role.clone());
            }
            AuthRequest::UserRevokeRole { user, role } => {
                let held = self.users.get_mut(user).ok_or(AuthReject::UserNotFound)?;
                refuse_unless(held.remove(role), AuthReject::RoleNotGranted)?;
            }
            AuthRequest::RoleAdd { name } => {
                refuse_unless(self.roles.insert(name.clone()), AuthReject::RoleExists)?;
            }
            AuthRequest::RoleDelete { name } => {
                refuse_unless(self.roles.remove(name), AuthReject::RoleNotFound)?;
                for held in self.users.values_mut() {
                    held.remove(name);
                }
            }
            other => panic!("the model does not judge {other:?}"),
        }
        Ok(())
    }

    /// Takes in what the log says.
    pub fn apply(&mut self, change: &AccessChange) {
        match change {
            AccessChange::State { revision, .. } => self.revision = *revision,
            AccessChange::User(name, Some(user)) => {
                self.users.insert(name.clone(), user.roles.clone());
            }
            AccessChange::User(name, None) => drop(self.users.remove(name)),
            AccessChange::Role(name, Some(_)) => {
                self.roles.insert(name.clone());
            }
            AccessChange::Role(name, None) => {
                self.roles.remove(name);
            }
        }
    }

    /// What a member has of them.
    #[must_use]
    pub fn of(directory: &Directory) -> Accounts {
        let users = directory.users.iter();
        Accounts {
            users: users.map(|(name, one)| (name.clone(), one.user.roles.clone())).collect(),
            roles: directory.roles.keys().cloned().collect(),
            revision: directory.revision,
        }
    }
}
