//! Answers of the node as messages of the API.

use super::{auth, cluster, insight, kv, lease, maintenance, storage};
use crate::frontend::header::Header;
use crate::frontend::message::GrpcMessage;
use crate::frontend::methods::DEFRAGMENT;
use crate::wire::call::Answer;

/// The message that answers a call of `method`.
#[must_use]
pub fn encode(method: usize, header: &Header, answer: Answer) -> GrpcMessage {
    match answer {
        Answer::Range(answer) => kv::range_response(header, answer),
        Answer::Put(answer) => kv::put_response(header, answer),
        Answer::DeleteRange(answer) => kv::delete_range_response(header, answer),
        Answer::Txn(answer) => kv::txn_response(header, answer),
        Answer::Header(_) if method == DEFRAGMENT => maintenance::defragment_response(),
        Answer::Header(revision) | Answer::LeaseRevoke(revision) => header.alone(revision),
        Answer::Format(answer) => storage::format_response(header, answer),
        Answer::Insight(answer) => insight::response(header, *answer),
        Answer::LeaderMoved => maintenance::move_leader_response(),
        Answer::Downgrade(revision) => maintenance::downgrade_response(header, revision),
        Answer::LeaseGrant { revision, id, ttl_s } => {
            lease::grant_response(header, revision, id, ttl_s)
        }
        Answer::LeaseKeepAlive { revision, id, ttl_s } => {
            lease::keep_alive_response(header, revision, id, ttl_s)
        }
        Answer::LeaseTimeToLive { revision, id, ttl_s, granted_s, keys } => {
            lease::time_to_live_response(header, revision, id, (ttl_s, granted_s), keys)
        }
        Answer::LeaseLeases { revision, ids } => lease::leases_response(header, revision, &ids),
        Answer::Alarm { revision, alarms } => {
            maintenance::alarm_response(header, revision, &alarms)
        }
        Answer::Status(answer) => maintenance::status_response(header, &answer),
        Answer::HashKv { revision, hash, compact, hashed } => {
            maintenance::hash_kv_response(header, revision, hash, compact, hashed)
        }
        Answer::Hash { revision, hash } => maintenance::hash_response(header, revision, hash),
        Answer::Auth { revision, answer } => auth::response(header, revision, answer),
        Answer::MemberAdded(id, members) => cluster::member_add_response(header, id, members),
        Answer::MemberList(members) => cluster::member_list_response(header, members),
        Answer::Snapshot(_) => unreachable!("a snapshot is a stream"),
    }
}
