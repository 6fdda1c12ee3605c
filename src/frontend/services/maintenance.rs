//! The Maintenance service, without Snapshot, which is a stream in `snapshot`.

use bytes::Bytes;

use super::request::decode;
use crate::base::effect::AlarmKind;
use crate::base::{MemberId, Revision};
use crate::frontend::ETCD_STORAGE_VERSION;
use crate::frontend::ETCD_VERSION;
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, generated};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::{Code, Status};
use crate::wire::call::{Request, StatusAnswer};
use crate::wire::etcdserverpb as pb;

pub(in crate::frontend) fn alarm(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let request: pb::AlarmRequest = decode(message)?;
    let action = pb::alarm_request::AlarmAction::try_from(request.action);
    if action.is_err() || pb::AlarmType::try_from(request.alarm).is_err() {
        return Err(Status::fixed(Code::InvalidArgument, "unknown alarm action or alarm type"));
    }
    Ok(Request::Alarm(request))
}

pub(in crate::frontend) fn status(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let _: pb::StatusRequest = decode(message)?;
    Ok(Request::Status)
}

pub(in crate::frontend) fn defragment(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let _: pb::DefragmentRequest = decode(message)?;
    Ok(Request::Defragment)
}

pub(in crate::frontend) fn downgrade(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::DowngradeRequest = decode(message)?;
    if pb::downgrade_request::DowngradeAction::try_from(request.action).is_err() {
        return Err(Status::fixed(Code::Unknown, "etcdserver: unknown method"));
    }
    Ok(Request::Downgrade(request))
}

pub(in crate::frontend) fn move_leader(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::MoveLeaderRequest = decode(message)?;
    Ok(Request::MoveLeader(MemberId(request.target_id)))
}

pub(in crate::frontend) fn hash(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let _: pb::HashRequest = decode(message)?;
    Ok(Request::Hash)
}

pub(in crate::frontend) fn hash_kv(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    let request: pb::HashKvRequest = decode(message)?;
    Ok(Request::HashKv(Revision(request.revision)))
}

fn alarm_type(kind: AlarmKind) -> pb::AlarmType {
    match kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    }
}

/// An AlarmResponse.
#[must_use]
pub fn alarm_response(
    header: &Header,
    revision: Revision,
    list: &[(MemberId, AlarmKind)],
) -> GrpcMessage {
    let alarms = list
        .iter()
        .map(|(member_id, kind)| pb::AlarmMember {
            member_id: member_id.0,
            alarm: alarm_type(*kind).into(),
        })
        .collect();
    generated(&pb::AlarmResponse { header: header.message(revision), alarms })
}

/// A StatusResponse.
#[must_use]
pub fn status_response(header: &Header, answer: &StatusAnswer) -> GrpcMessage {
    let mut errors = Vec::new();
    if answer.leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    for (member, kind) in &answer.alarms {
        let name = alarm_type(*kind).as_str_name();
        errors.push(format!("memberID:{} alarm:{name} ", member.0));
    }
    generated(&pb::StatusResponse {
        header: header.message(answer.revision),
        version: ETCD_VERSION.to_owned(),
        db_size: signed(answer.db_bytes),
        leader: MemberId::to_field(answer.leader),
        raft_index: answer.index.0,
        raft_term: answer.term.0,
        raft_applied_index: answer.applied.0,
        errors,
        db_size_in_use: signed(answer.db_bytes_in_use),
        is_learner: answer.is_learner,
        storage_version: ETCD_STORAGE_VERSION.to_owned(),
        db_size_quota: answer.quota_bytes,
        downgrade_info: Some(pb::DowngradeInfo::default()),
    })
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// A DefragmentResponse: nothing at all.
#[must_use]
pub fn defragment_response() -> GrpcMessage {
    generated(&pb::DefragmentResponse::default())
}

/// A MoveLeaderResponse: nothing at all.
#[must_use]
pub fn move_leader_response() -> GrpcMessage {
    generated(&pb::MoveLeaderResponse::default())
}

/// A DowngradeResponse with the version that the group keeps.
#[must_use]
pub fn downgrade_response(header: &Header, revision: Revision) -> GrpcMessage {
    let (version, _) = ETCD_STORAGE_VERSION.rsplit_once('.').expect("a version with a patch");
    let version = version.to_owned();
    generated(&pb::DowngradeResponse { header: header.message(revision), version })
}

/// A HashResponse.
#[must_use]
pub fn hash_response(header: &Header, revision: Revision, hash: u32) -> GrpcMessage {
    generated(&pb::HashResponse { header: header.message(revision), hash })
}

/// A HashKVResponse.
#[must_use]
pub fn hash_kv_response(
    header: &Header,
    revision: Revision,
    hash: u32,
    compact: Revision,
    hashed: Revision,
) -> GrpcMessage {
    generated(&pb::HashKvResponse {
        header: header.message(revision),
        hash,
        compact_revision: compact.0,
        hash_revision: hashed.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Term;
    use prost::Message as _;

    #[test]
    fn status_lists_what_is_wrong_in_the_words_of_etcd() {
        let header = Header::new(&FrontendSettings::default(), Term(1));
        let answer = StatusAnswer {
            revision: Revision(4),
            db_bytes: u64::MAX,
            alarms: vec![(MemberId(10), AlarmKind::NoSpace), (MemberId(11), AlarmKind::Corrupt)],
            ..StatusAnswer::default()
        };
        let body = status_response(&header, &answer).take(usize::MAX).slice(5..);
        let response = pb::StatusResponse::decode(body).expect("a response");
        let expected =
            ["etcdserver: no leader", "memberID:10 alarm:NOSPACE ", "memberID:11 alarm:CORRUPT "];
        assert_eq!(response.errors, expected);
        assert_eq!(response.db_size, i64::MAX);
        assert_eq!(response.version, ETCD_VERSION);
    }

    #[test]
    fn alarms_of_unknown_kind_are_refused() {
        for (action, kind, ok) in [(0, 0, true), (2, 2, true), (3, 0, false), (1, 3, false)] {
            let request = pb::AlarmRequest { action, member_id: 1, alarm: kind };
            let result = alarm(request.encode_to_vec().into(), &FrontendSettings::default());
            assert_eq!(result.is_ok(), ok, "{action} {kind}");
        }
    }
}
