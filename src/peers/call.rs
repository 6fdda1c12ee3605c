//! Calls of clients that another member evaluates.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::needed;
use crate::auth::{KeySpan, Rights};
use crate::base::access::Permission;
use crate::base::record::Malformed;
use crate::base::secret::Secret;
use crate::base::{LeaseId, MemberId};
use crate::node::{ForwardedCall, Warrant};
use crate::wire::auth::{AuthRequest, Caller, Password, Proof};
use crate::wire::call::{MemberRequest, Request};
use crate::wire::{authpb, etcdserverpb, peer as pb};
use pb::auth::Method;
use pb::call::Request as Asked;
use pb::caller::Kind;

pub(super) fn encode(call: ForwardedCall) -> pb::Call {
    let ForwardedCall { number, access, warrant, request, refusal: _ } = call;
    let (rights, asked) = match (warrant, request) {
        (Warrant::Caller(caller), Request::Auth(request)) => {
            (None, Asked::Auth(encode_auth(caller, request)))
        }
        (Warrant::Rights(rights), request) => (Some(encode_rights(&rights)), asked_by(request)),
        (_, request) => (None, asked_by(request)),
    };
    pb::Call { number, access, rights, request: Some(asked) }
}

fn asked_by(request: Request) -> Asked {
    match request {
        Request::Put(request) => Asked::Put(request),
        Request::DeleteRange(request) => Asked::DeleteRange(request),
        Request::Txn(request) => Asked::Txn(request),
        Request::Compact(request) => Asked::Compact(request),
        Request::LeaseGrant(request) => Asked::LeaseGrant(request),
        Request::LeaseRevoke(id) => Asked::LeaseRevoke(id.0),
        Request::LeaseKeepAlive(id) => Asked::LeaseKeepAlive(id.0),
        Request::LeaseTimeToLive { id, keys } => {
            Asked::LeaseTimeToLive(etcdserverpb::LeaseTimeToLiveRequest { id: id.0, keys })
        }
        Request::LeaseLeases => Asked::LeaseLeases(true),
        Request::Alarm(request) => Asked::Alarm(request),
        Request::ChangeMembers(request) => Asked::Members(encode_members(request)),
        Request::UpgradeFormat => Asked::UpgradeFormat(true),
        other => unreachable!("each member answers {other:?} by itself"),
    }
}

pub(super) fn decode(call: pb::Call) -> Result<ForwardedCall, Malformed> {
    let pb::Call { number, access, rights, request } = call;
    let mut warrant =
        rights.map_or(Warrant::None, |rights| Warrant::Rights(Arc::new(decode_rights(rights))));
    let request = match needed(request)? {
        Asked::Put(request) => Request::Put(request),
        Asked::DeleteRange(request) => Request::DeleteRange(request),
        Asked::Txn(request) => Request::Txn(request),
        Asked::Compact(request) => Request::Compact(request),
        Asked::LeaseGrant(request) => Request::LeaseGrant(request),
        Asked::LeaseRevoke(id) => Request::LeaseRevoke(LeaseId(id)),
        Asked::LeaseKeepAlive(id) => Request::LeaseKeepAlive(LeaseId(id)),
        Asked::LeaseTimeToLive(request) => {
            Request::LeaseTimeToLive { id: LeaseId(request.id), keys: request.keys }
        }
        Asked::LeaseLeases(_) => Request::LeaseLeases,
        Asked::Alarm(request) => Request::Alarm(request),
        Asked::UpgradeFormat(_) => Request::UpgradeFormat,
        Asked::Members(request) => Request::ChangeMembers(decode_members(request)?),
        Asked::Auth(request) => {
            let (caller, request) = decode_auth(request)?;
            warrant = Warrant::Caller(caller);
            Request::Auth(request)
        }
    };
    if !has_matching_warrant(&request, &warrant) {
        return Err(Malformed("a forwarded call whose rights do not match its request"));
    }
    Ok(ForwardedCall::received(number, access, warrant, request))
}

/// Rights come only with requests that can touch the keys of a lease.
fn has_matching_warrant(request: &Request, warrant: &Warrant) -> bool {
    let has_rights = matches!(warrant, Warrant::Rights(_));
    match request {
        Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseKeepAlive(_)
        | Request::LeaseTimeToLive { .. } => true,
        // Unless rights have to be checked, each member lists the leases itself.
        Request::LeaseLeases => has_rights,
        _ => !has_rights,
    }
}

// --- rights -------------------------------------------------------------------------------------

fn encode_rights(rights: &Rights) -> pb::Rights {
    let encode = |spans: &[KeySpan]| {
        let end = |end: &Bound<Bytes>| match end {
            Bound::Excluded(end) | Bound::Included(end) => Some(end.clone()),
            Bound::Unbounded => None,
        };
        spans.iter().map(|(start, to)| pb::Span { start: start.clone(), end: end(to) }).collect()
    };
    let (reads, writes) = rights.spans();
    pb::Rights { reads: encode(reads), writes: encode(writes) }
}

fn decode_rights(rights: pb::Rights) -> Rights {
    let decode = |spans: Vec<pb::Span>| {
        let end = |end: Option<Bytes>| end.map_or(Bound::Unbounded, Bound::Excluded);
        spans.into_iter().map(|span| (span.start, end(span.end))).collect()
    };
    Rights::of_spans(decode(rights.reads), decode(rights.writes))
}

// --- the Auth service ---------------------------------------------------------------------------

fn encode_caller(caller: Caller) -> pb::Caller {
    let (kind, name, revision) = match caller {
        Caller::Anonymous => (Kind::Anonymous, String::new(), 0),
        Caller::Impostor => (Kind::Impostor, String::new(), 0),
        Caller::User(name, Proof::Certificate) => (Kind::Certificate, name.to_string(), 0),
        Caller::User(name, Proof::Token(revision)) => (Kind::Token, name.to_string(), revision),
        Caller::User(name, Proof::Signed(revision)) => (Kind::Signed, name.to_string(), revision),
        Caller::Member => unreachable!("a member's own probes change no rights"),
    };
    pb::Caller { kind: kind.into(), name, revision }
}

fn decode_caller(caller: pb::Caller) -> Result<Caller, Malformed> {
    let unknown = Malformed("a caller of an unknown kind");
    let proof = match Kind::try_from(caller.kind).map_err(|_| unknown)? {
        Kind::Anonymous => return Ok(Caller::Anonymous),
        Kind::Impostor => return Ok(Caller::Impostor),
        Kind::Certificate => Proof::Certificate,
        Kind::Token => Proof::Token(caller.revision),
        Kind::Signed => Proof::Signed(caller.revision),
    };
    Ok(Caller::User(caller.name.into(), proof))
}

fn encode_members(request: MemberRequest) -> pb::Members {
    let mut members = pb::Members::default();
    match request {
        MemberRequest::Add { peer_urls, is_learner } => {
            let add = etcdserverpb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner };
            members.add = Some(add);
        }
        MemberRequest::Update { id, peer_urls } => {
            let update = etcdserverpb::MemberUpdateRequest { id: id.0, peer_ur_ls: peer_urls };
            members.update = Some(update);
        }
        MemberRequest::Remove(id) => {
            members.remove = Some(etcdserverpb::MemberRemoveRequest { id: id.0 });
        }
        MemberRequest::Promote(id) => {
            members.promote = Some(etcdserverpb::MemberPromoteRequest { id: id.0 });
        }
    }
    members
}

fn decode_members(members: pb::Members) -> Result<MemberRequest, Malformed> {
    let pb::Members { add, update, remove, promote } = members;
    if let Some(etcdserverpb::MemberAddRequest { peer_ur_ls, is_learner }) = add {
        return Ok(MemberRequest::Add { peer_urls: peer_ur_ls, is_learner });
    }
    if let Some(etcdserverpb::MemberUpdateRequest { id, peer_ur_ls }) = update {
        return Ok(MemberRequest::Update { id: MemberId(id), peer_urls: peer_ur_ls });
    }
    let remove = remove.map(|remove| MemberRequest::Remove(MemberId(remove.id)));
    needed(remove.or(promote.map(|promote| MemberRequest::Promote(MemberId(promote.id)))))
}

fn encode_auth(caller: Caller, request: AuthRequest) -> pb::Auth {
    let mut auth = pb::Auth { caller: Some(encode_caller(caller)), ..pb::Auth::default() };
    let hash = |password| match password {
        Password::Hashed(hash) => Some(Bytes::copy_from_slice(hash.reveal())),
        Password::None => None,
        Password::Plain(_) => unreachable!("a password is hashed before its call is sent on"),
    };
    let method = match request {
        AuthRequest::Enable => Method::Enable,
        AuthRequest::Disable => Method::Disable,
        AuthRequest::Status => Method::Status,
        AuthRequest::UserAdd { name, password } => {
            (auth.name, auth.password) = (name, hash(password));
            Method::UserAdd
        }
        AuthRequest::UserGet { name } => {
            auth.name = name;
            Method::UserGet
        }
        AuthRequest::UserList => Method::UserList,
        AuthRequest::UserDelete { name } => {
            auth.name = name;
            Method::UserDelete
        }
        AuthRequest::UserChangePassword { name, password } => {
            (auth.name, auth.password) = (name, hash(password));
            Method::UserChangePassword
        }
        AuthRequest::UserGrantRole { user, role } => {
            (auth.name, auth.role) = (user, role);
            Method::UserGrantRole
        }
        AuthRequest::UserRevokeRole { user, role } => {
            (auth.name, auth.role) = (user, role);
            Method::UserRevokeRole
        }
        AuthRequest::RoleAdd { name } => {
            auth.name = name;
            Method::RoleAdd
        }
        AuthRequest::RoleGet { name } => {
            auth.name = name;
            Method::RoleGet
        }
        AuthRequest::RoleList => Method::RoleList,
        AuthRequest::RoleDelete { name } => {
            auth.name = name;
            Method::RoleDelete
        }
        AuthRequest::RoleGrantPermission { role, permission } => {
            auth.name = role;
            auth.permission = permission.as_ref().map(authpb::Permission::from);
            Method::RoleGrantPermission
        }
        AuthRequest::RoleRevokePermission { role, permission } => {
            auth.name = role;
            auth.permission = Some(authpb::Permission::from(&permission));
            Method::RoleRevokePermission
        }
        AuthRequest::Authenticate { .. } => unreachable!("each member lets its clients log in"),
    };
    pb::Auth { method: method.into(), ..auth }
}

fn decode_auth(auth: pb::Auth) -> Result<(Caller, AuthRequest), Malformed> {
    let pb::Auth { caller, method, name, role, password, permission } = auth;
    let password = password.map_or(Password::None, |hash| Password::Hashed(Secret::new(hash)));
    let permission = permission.map(Permission::try_from).transpose();
    let permission =
        permission.map_err(|_| Malformed("a permission of a kind that there is not"))?;
    let request = match Method::try_from(method).unwrap_or_default() {
        Method::Enable => AuthRequest::Enable,
        Method::Disable => AuthRequest::Disable,
        Method::Status => AuthRequest::Status,
        Method::UserAdd => AuthRequest::UserAdd { name, password },
        Method::UserGet => AuthRequest::UserGet { name },
        Method::UserList => AuthRequest::UserList,
        Method::UserDelete => AuthRequest::UserDelete { name },
        Method::UserChangePassword => AuthRequest::UserChangePassword { name, password },
        Method::UserGrantRole => AuthRequest::UserGrantRole { user: name, role },
        Method::UserRevokeRole => AuthRequest::UserRevokeRole { user: name, role },
        Method::RoleAdd => AuthRequest::RoleAdd { name },
        Method::RoleGet => AuthRequest::RoleGet { name },
        Method::RoleList => AuthRequest::RoleList,
        Method::RoleDelete => AuthRequest::RoleDelete { name },
        Method::RoleGrantPermission => AuthRequest::RoleGrantPermission { role: name, permission },
        Method::RoleRevokePermission => {
            let permission = needed(permission)?;
            AuthRequest::RoleRevokePermission { role: name, permission }
        }
        Method::Unspecified => return Err(Malformed("an unknown method of the Auth service")),
    };
    Ok((decode_caller(needed(caller)?)?, request))
}
