//! Calls of clients that another member evaluates.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::needed;
use crate::auth::{KeySpan, Rights};
use crate::base::access::Permission;
use crate::base::record::Malformed;
use crate::base::secret::Secret;
use crate::base::{LeaseId, ShardId};
use crate::node::{Origin, Submission, Topology};
use crate::wire::auth::{AuthRequest, Caller, Password, Proof};
use crate::wire::call::{CallId, MemberRequest, Request};
use crate::wire::{authpb, etcdserverpb, peer as pb};
use pb::call::Request as Asked;

pub(super) fn encode(number: u32, submission: Submission) -> pb::Call {
    let access = submission.origin().access;
    let (rights, asked) = match submission {
        Submission::Write(_, _, request) | Submission::Coordinate(_, request) => {
            (None, asked_by(request))
        }
        Submission::Guarded(_, rights, request) => {
            (Some(encode_rights(&rights)), asked_by(request))
        }
        Submission::Access(_, caller, Request::Auth(request)) => {
            (None, Asked::Auth(encode_auth(caller, request)))
        }
        Submission::Access(_, _, request) => {
            unreachable!("{request:?} is not about who may do what")
        }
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

/// The number of a call, and the call. Its origin is as little as is known here.
pub(super) fn decode(call: pb::Call) -> Result<(u32, Submission), Malformed> {
    let pb::Call { number, access, rights, request } = call;
    let id = CallId { connection: 0, call: number };
    let origin = Origin { core: Topology::MEMBERS, call: id, access };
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
            return Ok((number, Submission::Access(origin, caller, Request::Auth(request))));
        }
    };
    let submission = match (rights, &request) {
        (Some(rights), _) => Submission::Guarded(origin, Arc::new(decode_rights(rights)), request),
        (None, Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)) => {
            // The member that evaluates it places its keys.
            Submission::Write(origin, ShardId(0), request)
        }
        (None, _) => Submission::Coordinate(origin, request),
    };
    Ok((number, submission))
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

const ANONYMOUS: u32 = 0;
const IMPOSTOR: u32 = 1;
const CERTIFICATE: u32 = 2;
const TOKEN: u32 = 3;
const SIGNED: u32 = 4;

fn encode_caller(caller: Caller) -> pb::Caller {
    let (kind, name, revision) = match caller {
        Caller::Anonymous => (ANONYMOUS, String::new(), 0),
        Caller::Impostor => (IMPOSTOR, String::new(), 0),
        Caller::User(name, Proof::Certificate) => (CERTIFICATE, name.to_string(), 0),
        Caller::User(name, Proof::Token(revision)) => (TOKEN, name.to_string(), revision),
        Caller::User(name, Proof::Signed(revision)) => (SIGNED, name.to_string(), revision),
        Caller::Member => unreachable!("a member's own probes change no rights"),
    };
    pb::Caller { kind, name, revision }
}

fn decode_caller(caller: pb::Caller) -> Result<Caller, Malformed> {
    let proof = match caller.kind {
        ANONYMOUS => return Ok(Caller::Anonymous),
        IMPOSTOR => return Ok(Caller::Impostor),
        CERTIFICATE => Proof::Certificate,
        TOKEN => Proof::Token(caller.revision),
        SIGNED => Proof::Signed(caller.revision),
        _ => return Err(Malformed("a caller of a kind that there is not")),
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
            let update = etcdserverpb::MemberUpdateRequest { id, peer_ur_ls: peer_urls };
            members.update = Some(update);
        }
        MemberRequest::Remove(id) => {
            members.remove = Some(etcdserverpb::MemberRemoveRequest { id });
        }
        MemberRequest::Promote(id) => {
            members.promote = Some(etcdserverpb::MemberPromoteRequest { id });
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
        return Ok(MemberRequest::Update { id, peer_urls: peer_ur_ls });
    }
    let remove = remove.map(|remove| MemberRequest::Remove(remove.id));
    needed(remove.or(promote.map(|promote| MemberRequest::Promote(promote.id))))
}

fn encode_auth(caller: Caller, request: AuthRequest) -> pb::Auth {
    let mut auth = pb::Auth { caller: Some(encode_caller(caller)), ..pb::Auth::default() };
    let hash = |password| match password {
        Password::Hashed(hash) => Some(Bytes::copy_from_slice(hash.reveal())),
        Password::None => None,
        Password::Plain(_) => unreachable!("a password is hashed before its call is sent on"),
    };
    auth.method = match request {
        AuthRequest::Enable => 1,
        AuthRequest::Disable => 2,
        AuthRequest::Status => 3,
        AuthRequest::UserAdd { name, password } => {
            (auth.name, auth.password) = (name, hash(password));
            4
        }
        AuthRequest::UserGet { name } => {
            auth.name = name;
            5
        }
        AuthRequest::UserList => 6,
        AuthRequest::UserDelete { name } => {
            auth.name = name;
            7
        }
        AuthRequest::UserChangePassword { name, password } => {
            (auth.name, auth.password) = (name, hash(password));
            8
        }
        AuthRequest::UserGrantRole { user, role } => {
            (auth.name, auth.role) = (user, role);
            9
        }
        AuthRequest::UserRevokeRole { user, role } => {
            (auth.name, auth.role) = (user, role);
            10
        }
        AuthRequest::RoleAdd { name } => {
            auth.name = name;
            11
        }
        AuthRequest::RoleGet { name } => {
            auth.name = name;
            12
        }
        AuthRequest::RoleList => 13,
        AuthRequest::RoleDelete { name } => {
            auth.name = name;
            14
        }
        AuthRequest::RoleGrantPermission { role, permission } => {
            auth.name = role;
            auth.permission = permission.as_ref().map(authpb::Permission::from);
            15
        }
        AuthRequest::RoleRevokePermission { role, permission } => {
            auth.name = role;
            auth.permission = Some(authpb::Permission::from(&permission));
            16
        }
        AuthRequest::Authenticate { .. } => unreachable!("each member lets its clients log in"),
    };
    auth
}

fn decode_auth(auth: pb::Auth) -> Result<(Caller, AuthRequest), Malformed> {
    let pb::Auth { caller, method, name, role, password, permission } = auth;
    let password = password.map_or(Password::None, |hash| Password::Hashed(Secret::new(hash)));
    let permission = permission.map(Permission::try_from).transpose();
    let permission =
        permission.map_err(|_| Malformed("a permission of a kind that there is not"))?;
    let request = match method {
        1 => AuthRequest::Enable,
        2 => AuthRequest::Disable,
        3 => AuthRequest::Status,
        4 => AuthRequest::UserAdd { name, password },
        5 => AuthRequest::UserGet { name },
        6 => AuthRequest::UserList,
        7 => AuthRequest::UserDelete { name },
        8 => AuthRequest::UserChangePassword { name, password },
        9 => AuthRequest::UserGrantRole { user: name, role },
        10 => AuthRequest::UserRevokeRole { user: name, role },
        11 => AuthRequest::RoleAdd { name },
        12 => AuthRequest::RoleGet { name },
        13 => AuthRequest::RoleList,
        14 => AuthRequest::RoleDelete { name },
        15 => AuthRequest::RoleGrantPermission { role: name, permission },
        16 => {
            let permission = needed(permission)?;
            AuthRequest::RoleRevokePermission { role: name, permission }
        }
        _ => return Err(Malformed("a method of the Auth service that there is not")),
    };
    Ok((decode_caller(needed(caller)?)?, request))
}
