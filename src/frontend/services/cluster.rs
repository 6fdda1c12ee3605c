//! The Cluster service.

use bytes::Bytes;

use super::request::decode;
use crate::base::{MemberId, Revision};
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, generated};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;
use crate::wire::call::{MemberRequest, Request};
use crate::wire::etcdserverpb as pb;

pub(in crate::frontend) fn member_list(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::MemberListRequest = decode(message)?;
    Ok(Request::MemberList { linearizable: request.linearizable })
}

pub(in crate::frontend) fn member_add(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let pb::MemberAddRequest { peer_ur_ls, is_learner } = decode(message)?;
    let add = MemberRequest::Add { peer_urls: peer_ur_ls, is_learner };
    Ok(Request::ChangeMembers(add))
}

pub(in crate::frontend) fn member_remove(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::MemberRemoveRequest = decode(message)?;
    Ok(Request::ChangeMembers(MemberRequest::Remove(MemberId(request.id))))
}

pub(in crate::frontend) fn member_update(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let pb::MemberUpdateRequest { id, peer_ur_ls } = decode(message)?;
    Ok(Request::ChangeMembers(MemberRequest::Update { id: MemberId(id), peer_urls: peer_ur_ls }))
}

pub(in crate::frontend) fn member_promote(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::MemberPromoteRequest = decode(message)?;
    Ok(Request::ChangeMembers(MemberRequest::Promote(MemberId(request.id))))
}

/// A MemberAddResponse; its header has no revision either.
#[must_use]
pub fn member_add_response(header: &Header, id: MemberId, members: Vec<pb::Member>) -> GrpcMessage {
    let member = members.iter().find(|member| member.id == id.0).cloned();
    generated(&pb::MemberAddResponse { header: header.message(Revision(0)), member, members })
}

/// A MemberListResponse. The answers to other changes of members look the same. Headers of this
/// service have no revision.
#[must_use]
pub fn member_list_response(header: &Header, members: Vec<pb::Member>) -> GrpcMessage {
    generated(&pb::MemberListResponse { header: header.message(Revision(0)), members })
}
