//! The one place that lets anyone in.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::needs::{Needs, RequiredCaller};
use super::rights::Rights;
use crate::base::access::{Account, Directory, ROOT};
use crate::base::reject::{AuthReject, Reject};
use crate::wire::auth::{AuthRequest, Caller, Proof};
use crate::wire::call::Request;

/// How a request is let in.
#[derive(Clone, Debug)]
pub enum Permit {
    /// As it is.
    Free,
    /// If these rights cover the keys that are on its leases, too: to write them, or to read
    /// them where it only tells of them. The core that holds the leases has to look.
    Leased(Arc<Rights>),
}

/// A directory made ready to be asked.
#[derive(Debug, Default)]
pub struct Policy {
    directory: Arc<Directory>,
    /// Rights of users who have asked.
    rights: BTreeMap<Arc<str>, Arc<Rights>>,
}

/// A caller who is a user.
struct KnownUser<'a> {
    name: &'a Arc<str>,
    proof: Proof,
    account: Option<&'a Account>,
}

impl KnownUser<'_> {
    fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    fn has_role(&self, role: &str) -> bool {
        self.account.is_some_and(|account| account.user.roles.contains(role))
    }
}

impl Policy {
    /// The policy of a directory.
    #[must_use]
    pub fn new(directory: Arc<Directory>) -> Policy {
        Policy { directory, rights: BTreeMap::new() }
    }

    /// What it goes by.
    #[must_use]
    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// Whether a caller may have a request carried out.
    ///
    /// # Errors
    /// Why not, in etcd's order of reasons.
    pub fn admit(&mut self, caller: &Caller, request: &Request) -> Result<Permit, Reject> {
        if !self.directory.enabled {
            return Ok(Permit::Free);
        }
        // A client that logs in again may still send the token that is over.
        if matches!(request, Request::Auth(AuthRequest::Authenticate { .. })) {
            return Ok(Permit::Free);
        }
        let directory = Arc::clone(&self.directory);
        let known = match caller {
            Caller::Member => return Ok(Permit::Free),
            Caller::Anonymous => None,
            Caller::Impostor => return Err(AuthReject::InvalidToken.into()),
            Caller::User(name, proof) => {
                let account = directory.users.get(&**name);
                let since = account.map(|account| account.since.max(directory.enabled_since));
                if let Proof::Token(given) = proof
                    && since.is_none_or(|since| *given < since)
                {
                    return Err(AuthReject::InvalidToken.into());
                }
                Some(KnownUser { name, proof: *proof, account })
            }
        };
        let needs = Needs::of(request);
        check_whose(known.as_ref(), needs.whose)?;
        if needs.keys.is_empty() && needs.leased.is_none() {
            return Ok(Permit::Free);
        }
        let known = known.ok_or(AuthReject::UserEmpty)?;
        // A signed token says for itself what it is good for; leases alone do not ask.
        match known.proof {
            Proof::Signed(_) if needs.keys.is_empty() => {}
            Proof::Signed(0) => return Err(AuthReject::UserEmpty.into()),
            Proof::Signed(at) if at != directory.revision => {
                return Err(AuthReject::OldRevision.into());
            }
            Proof::Signed(_) | Proof::Token(_) | Proof::Certificate => {}
        }
        if known.is_root() {
            return Ok(Permit::Free);
        }
        let rights = self.rights_of(&known);
        if !needs.keys.iter().all(|(right, range)| rights.cover(*right, range)) {
            return Err(AuthReject::PermissionDenied.into());
        }
        Ok(if needs.leased.is_some() { Permit::Leased(rights) } else { Permit::Free })
    }

    fn rights_of(&mut self, known: &KnownUser<'_>) -> Arc<Rights> {
        if let Some(rights) = self.rights.get(known.name) {
            return Arc::clone(rights);
        }
        let Some(account) = known.account else { return Arc::default() };
        let roles = account.user.roles.iter().filter_map(|role| self.directory.roles.get(role));
        let rights = Arc::new(Rights::of(roles.map(|role| &**role)));
        // Only users that exist are kept, which bounds the number of entries.
        self.rights.insert(Arc::clone(known.name), Arc::clone(&rights));
        rights
    }
}

fn check_whose(known: Option<&KnownUser<'_>>, whose: RequiredCaller<'_>) -> Result<(), AuthReject> {
    let is_exempt = match whose {
        RequiredCaller::Anyone => return Ok(()),
        RequiredCaller::AnyUser => return known.map(|_| ()).ok_or(AuthReject::UserEmpty),
        RequiredCaller::Root => false,
        RequiredCaller::Oneself(name) => known.is_some_and(|known| **known.name == *name),
        RequiredCaller::WithRole(role) => known.is_some_and(|known| known.has_role(role)),
    };
    match known {
        _ if is_exempt => Ok(()),
        None => Err(AuthReject::UserEmpty),
        Some(known) if known.name.is_empty() => Err(AuthReject::UserEmpty),
        Some(known) if known.account.is_none() => Err(AuthReject::UserNotFound),
        Some(known) if known.is_root() => Ok(()),
        Some(_) => Err(AuthReject::PermissionDenied),
    }
}
