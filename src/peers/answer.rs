//! Answers to calls that another member has sent.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use super::needed;
use super::numbers::{number_of_refusal, refusal_of};
use crate::base::access::Permission;
use crate::base::effect::AlarmKind;
use crate::base::record::{Malformed, Record};
use crate::base::reject::Reject;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision};
use crate::node::PeerMessage;
use crate::wire::auth::AuthAnswer;
use crate::wire::call::{
    Answer, DeleteRangeAnswer, EncodedKeys, OpAnswer, PutAnswer, RangeAnswer, Reply, TxnAnswer,
};
use crate::wire::{authpb, etcdserverpb, peer as pb};
use pb::access::Answer as Access;
use pb::answer::Answer as Given;
use pb::op::Answer as Op;

/// An answer of at most `bytes_max`; one that would be larger is refused for want of room.
pub(super) fn encode(number: u32, reply: Reply, index: RaftIndex, bytes_max: usize) -> pb::Answer {
    let (revision, given) = match reply {
        Err(reject) => (Revision(0), Given::Refusal(number_of_refusal(reject))),
        Ok(answer) => given_by(answer),
    };
    let answer = pb::Answer { number, index: index.0, revision: revision.0, answer: Some(given) };
    if answer.encoded_len() <= bytes_max {
        return answer;
    }
    let given = Given::Refusal(number_of_refusal(Reject::NoRoom));
    pb::Answer { answer: Some(given), ..answer }
}

pub(super) fn decode(answer: pb::Answer) -> Result<PeerMessage, Malformed> {
    let pb::Answer { number, index, revision, answer } = answer;
    let reply = match needed(answer)? {
        Given::Refusal(refusal) => Err(needed(refusal_of(refusal))?),
        given => Ok(answer_of(checked(Revision(revision))?, given)?),
    };
    Ok(PeerMessage::Answer { call: number, reply, applied: RaftIndex(index) })
}

/// The lock and election services compute the revisions before and after the one in an answer.
fn checked(revision: Revision) -> Result<Revision, Malformed> {
    if !(0..i64::MAX).contains(&revision.0) {
        return Err(Malformed("an answer whose revision is out of range"));
    }
    Ok(revision)
}

fn given_by(answer: Answer) -> (Revision, Given) {
    match answer {
        Answer::Put(answer) => (answer.revision, Given::Put(encode_put(&answer))),
        Answer::DeleteRange(answer) => {
            (answer.revision, Given::DeleteRange(encode_delete_range(&answer)))
        }
        Answer::Txn(answer) => (answer.revision, Given::Txn(encode_txn(answer))),
        Answer::Header(revision) => (revision, Given::Header(true)),
        Answer::LeaseGrant { revision, id, ttl_s } => {
            let lease = pb::Lease { id: id.0, ttl_s, ..pb::Lease::default() };
            (revision, Given::LeaseGrant(lease))
        }
        Answer::LeaseRevoke(revision) => (revision, Given::LeaseRevoke(true)),
        Answer::LeaseKeepAlive { revision, id, ttl_s } => {
            let lease = pb::Lease { id: id.0, ttl_s, ..pb::Lease::default() };
            (revision, Given::LeaseKeepAlive(lease))
        }
        Answer::LeaseTimeToLive { revision, id, ttl_s, granted_s, keys } => {
            (revision, Given::LeaseTimeToLive(pb::Lease { id: id.0, ttl_s, granted_s, keys }))
        }
        Answer::LeaseLeases { revision, ids } => {
            let ids = ids.into_iter().map(|id| id.0).collect();
            (revision, Given::LeaseLeases(pb::Leases { ids }))
        }
        Answer::Alarm { revision, alarms } => {
            let kinds = alarms.iter().map(|(_, kind)| u32::from(kind.tag())).collect();
            let members = alarms.into_iter().map(|(member, _)| member.0).collect();
            (revision, Given::Alarms(pb::Alarms { members, kinds }))
        }
        Answer::Auth { revision, answer } => {
            let answer = Some(encode_access(answer));
            (revision, Given::Access(pb::Access { answer }))
        }
        Answer::MemberList(members) => (Revision(0), Given::Members(changed(None, members))),
        Answer::MemberAdded(id, members) => {
            (Revision(0), Given::Members(changed(Some(id.0), members)))
        }
        other => unreachable!("no member asks another for {other:?}"),
    }
}

fn changed(
    added: Option<u64>,
    members: Vec<etcdserverpb::Member>,
) -> etcdserverpb::MemberAddResponse {
    let member = members.iter().find(|member| Some(member.id) == added).cloned();
    etcdserverpb::MemberAddResponse { header: None, member, members }
}

fn answer_of(revision: Revision, given: Given) -> Result<Answer, Malformed> {
    Ok(match given {
        Given::Refusal(_) => unreachable!("a refusal is no answer"),
        Given::Put(put) => Answer::Put(decode_put(revision, put)?),
        Given::DeleteRange(delete) => Answer::DeleteRange(decode_delete_range(revision, delete)?),
        Given::Txn(txn) => Answer::Txn(decode_txn(revision, txn)?),
        Given::Header(_) => Answer::Header(revision),
        Given::LeaseGrant(pb::Lease { id, ttl_s, .. }) => {
            Answer::LeaseGrant { revision, id: LeaseId(id), ttl_s }
        }
        Given::LeaseRevoke(_) => Answer::LeaseRevoke(revision),
        Given::LeaseKeepAlive(pb::Lease { id, ttl_s, .. }) => {
            Answer::LeaseKeepAlive { revision, id: LeaseId(id), ttl_s }
        }
        Given::LeaseTimeToLive(pb::Lease { id, ttl_s, granted_s, keys }) => {
            Answer::LeaseTimeToLive { revision, id: LeaseId(id), ttl_s, granted_s, keys }
        }
        Given::LeaseLeases(pb::Leases { ids }) => {
            Answer::LeaseLeases { revision, ids: ids.into_iter().map(LeaseId).collect() }
        }
        Given::Alarms(pb::Alarms { members, kinds }) => {
            let kind = |kind| needed(u8::try_from(kind).ok().and_then(AlarmKind::of_tag));
            let alarms = members.into_iter().zip(kinds);
            let alarms = alarms.map(|(member, tag)| Ok((MemberId(member), kind(tag)?)));
            Answer::Alarm { revision, alarms: alarms.collect::<Result<_, Malformed>>()? }
        }
        Given::Members(etcdserverpb::MemberAddResponse { member, members, .. }) => match member {
            Some(member) => Answer::MemberAdded(MemberId(member.id), members),
            None => Answer::MemberList(members),
        },
        Given::Access(pb::Access { answer }) => {
            Answer::Auth { revision, answer: decode_access(needed(answer)?)? }
        }
    })
}

// --- keys and values ----------------------------------------------------------------------------

fn logs(records: &[Arc<Record>]) -> Vec<Bytes> {
    records.iter().map(|record| record.log().clone()).collect()
}

fn records(logs: Vec<Bytes>) -> Result<Vec<Arc<Record>>, Malformed> {
    let decode = |log| {
        let record = Record::decode(log)?;
        checked(record.create)?;
        Ok(Arc::new(record))
    };
    logs.into_iter().map(decode).collect()
}

fn encode_put(answer: &PutAnswer) -> pb::Put {
    pb::Put { previous: answer.previous.as_ref().map(|record| record.log().clone()) }
}

fn decode_put(revision: Revision, put: pb::Put) -> Result<PutAnswer, Malformed> {
    let previous = put.previous.map(Record::decode).transpose()?.map(Arc::new);
    Ok(PutAnswer { revision, previous })
}

fn encode_delete_range(answer: &DeleteRangeAnswer) -> pb::DeleteRange {
    pb::DeleteRange { deleted: answer.deleted, previous: logs(&answer.previous) }
}

fn decode_delete_range(
    revision: Revision,
    delete: pb::DeleteRange,
) -> Result<DeleteRangeAnswer, Malformed> {
    let previous = records(delete.previous)?;
    Ok(DeleteRangeAnswer { revision, deleted: delete.deleted, previous })
}

fn encode_range(answer: RangeAnswer) -> pb::Range {
    pb::Range {
        encoded_keys: answer.encoded.keys as u64,
        encoded: answer.encoded.fields,
        records: logs(&answer.records),
        more: answer.more,
        count: answer.count,
    }
}

fn decode_range(revision: Revision, range: pb::Range) -> Result<RangeAnswer, Malformed> {
    let keys = u32::try_from(range.encoded_keys).map_err(|_| Malformed("too many keys"))? as usize;
    Ok(RangeAnswer {
        revision,
        encoded: EncodedKeys { fields: range.encoded, keys },
        records: records(range.records)?,
        more: range.more,
        count: range.count,
    })
}

fn encode_txn(answer: TxnAnswer) -> pb::Txn {
    let op = |op: OpAnswer| {
        let (revision, answer) = match op {
            OpAnswer::Range(answer) => (answer.revision, Op::Range(encode_range(answer))),
            OpAnswer::Put(answer) => (answer.revision, Op::Put(encode_put(&answer))),
            OpAnswer::DeleteRange(answer) => {
                (answer.revision, Op::DeleteRange(encode_delete_range(&answer)))
            }
            OpAnswer::Txn(answer) => (answer.revision, Op::Txn(encode_txn(answer))),
        };
        pb::Op { revision: revision.0, answer: Some(answer) }
    };
    pb::Txn { succeeded: answer.succeeded, ops: answer.ops.into_iter().map(op).collect() }
}

fn decode_txn(revision: Revision, txn: pb::Txn) -> Result<TxnAnswer, Malformed> {
    let op = |op: pb::Op| {
        let revision = Revision(op.revision);
        Ok(match needed(op.answer)? {
            Op::Range(range) => OpAnswer::Range(decode_range(revision, range)?),
            Op::Put(put) => OpAnswer::Put(decode_put(revision, put)?),
            Op::DeleteRange(delete) => {
                OpAnswer::DeleteRange(decode_delete_range(revision, delete)?)
            }
            Op::Txn(txn) => OpAnswer::Txn(decode_txn(revision, txn)?),
        })
    };
    let ops = txn.ops.into_iter().map(op).collect::<Result<_, Malformed>>()?;
    Ok(TxnAnswer { revision, succeeded: txn.succeeded, ops })
}

// --- users and roles ----------------------------------------------------------------------------

fn encode_access(answer: AuthAnswer) -> Access {
    match answer {
        AuthAnswer::Done => Access::Done(true),
        AuthAnswer::Status(enabled, revision) => Access::Status(pb::Status { enabled, revision }),
        AuthAnswer::Names(names) => Access::Names(pb::Names { names }),
        AuthAnswer::Role(role) => {
            let permissions = role.iter().map(authpb::Permission::from).collect();
            Access::Role(pb::Role { permissions })
        }
        AuthAnswer::Token(_) => unreachable!("each member lets its clients log in"),
    }
}

fn decode_access(access: Access) -> Result<AuthAnswer, Malformed> {
    Ok(match access {
        Access::Done(_) => AuthAnswer::Done,
        Access::Status(pb::Status { enabled, revision }) => AuthAnswer::Status(enabled, revision),
        Access::Names(pb::Names { names }) => AuthAnswer::Names(names),
        Access::Role(pb::Role { permissions }) => {
            let role = permissions.into_iter().map(Permission::try_from).collect::<Result<_, _>>();
            let role = role.map_err(|_| Malformed("a permission of a kind that there is not"))?;
            AuthAnswer::Role(role)
        }
    })
}
