//! What a request does, flattened: whose word it takes, and which keys it reads and writes.

use bytes::Bytes;

use super::rights::Right;
use crate::base::LeaseId;
use crate::base::range::KeyRange;
use crate::wire::auth::AuthRequest;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;
use pb::request_op::Request as Op;
use pb::watch_request::RequestUnion;

/// Whose word a request takes, whatever its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequiredCaller<'a> {
    /// Anyone's.
    #[default]
    Anyone,
    /// Any user's.
    AnyUser,
    /// A user's with the role root.
    Root,
    /// This very user's, or root's.
    Oneself(&'a str),
    /// A user's with this role, or root's.
    WithRole(&'a str),
}

/// What a request needs.
#[derive(Debug, Default)]
pub(super) struct Needs<'a> {
    pub(super) whose: RequiredCaller<'a>,
    /// Ranges that it touches.
    pub(super) keys: Vec<(Right, KeyRange)>,
    /// What it does to all keys that are on leases: those that it names, or all there are.
    pub(super) leased: Option<Right>,
}

impl<'a> Needs<'a> {
    /// What a request needs. There is no rest in this match: a new request has to say.
    pub(super) fn of(request: &'a Request) -> Needs<'a> {
        let mut needs = Needs::default();
        match request {
            Request::Range(range) => needs.reads(&range.key, &range.range_end),
            Request::Put(put) => needs.put(put),
            Request::DeleteRange(delete) => needs.delete(delete),
            Request::Txn(txn) => needs.txn(txn),
            Request::Watch(watch) => needs.watch(watch),
            Request::LeaseGrant(_) => needs.whose = RequiredCaller::AnyUser,
            Request::LeaseRevoke(_) | Request::LeaseKeepAlive(_) => needs.lease(Right::Write),
            Request::LeaseTimeToLive { keys: true, .. } | Request::LeaseLeases => {
                needs.lease(Right::Read);
            }
            Request::LeaseTimeToLive { keys: false, .. }
            | Request::Status
            | Request::MemberList { .. } => needs.whose = RequiredCaller::AnyUser,
            Request::Alarm(alarm) => {
                let is_get = alarm.action() == pb::alarm_request::AlarmAction::Get;
                needs.whose = if is_get { RequiredCaller::AnyUser } else { RequiredCaller::Root };
            }
            Request::Compact(_)
            | Request::HashKv(_)
            | Request::Hash
            | Request::Defragment
            | Request::MoveLeader(_)
            | Request::ChangeMembers(_)
            | Request::Downgrade(_)
            | Request::Format
            | Request::Insight(_)
            | Request::UpgradeFormat
            | Request::Snapshot(_) => needs.whose = RequiredCaller::Root,
            Request::Auth(request) => needs.whose = whose_auth(request),
        }
        needs
    }

    fn reads(&mut self, key: &Bytes, range_end: &Bytes) {
        self.touches(Right::Read, key, range_end);
    }

    fn touches(&mut self, right: Right, key: &Bytes, range_end: &Bytes) {
        self.keys.push((right, KeyRange::from_request(key.clone(), range_end.clone())));
    }

    fn lease(&mut self, right: Right) {
        self.whose = RequiredCaller::AnyUser;
        self.leased = Some(right);
    }

    /// A user who puts a key on a lease could not take the lease back if others' keys are on it.
    fn put(&mut self, put: &pb::PutRequest) {
        self.touches(Right::Write, &put.key, &Bytes::new());
        if put.lease != 0 {
            self.leased = Some(Right::Write);
        }
        if put.prev_kv {
            self.reads(&put.key, &Bytes::new());
        }
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) {
        self.touches(Right::Write, &delete.key, &delete.range_end);
        if delete.prev_kv {
            self.reads(&delete.key, &delete.range_end);
        }
    }

    /// Both branches count, whichever is taken: which one it is tells something, too.
    fn txn(&mut self, txn: &pb::TxnRequest) {
        txn.compare.iter().for_each(|compare| self.reads(&compare.key, &compare.range_end));
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestRange(range)) => self.reads(&range.key, &range.range_end),
                Some(Op::RequestPut(put)) => self.put(put),
                Some(Op::RequestDeleteRange(delete)) => self.delete(delete),
                Some(Op::RequestTxn(nested)) => self.txn(nested),
                None => {}
            }
        }
    }

    fn watch(&mut self, watch: &pb::WatchRequest) {
        match &watch.request_union {
            // Without a key it begins at the first that there can be.
            Some(RequestUnion::CreateRequest(create)) if create.key.is_empty() => {
                self.reads(&Bytes::from_static(&[0]), &create.range_end);
            }
            Some(RequestUnion::CreateRequest(create)) => {
                self.reads(&create.key, &create.range_end);
            }
            Some(RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_)) | None => {}
        }
    }
}

fn whose_auth(request: &AuthRequest) -> RequiredCaller<'_> {
    match request {
        AuthRequest::Authenticate { .. } | AuthRequest::Status => RequiredCaller::Anyone,
        AuthRequest::UserGet { name } => RequiredCaller::Oneself(name),
        AuthRequest::RoleGet { name } => RequiredCaller::WithRole(name),
        AuthRequest::Enable
        | AuthRequest::Disable
        | AuthRequest::UserAdd { .. }
        | AuthRequest::UserList
        | AuthRequest::UserDelete { .. }
        | AuthRequest::UserChangePassword { .. }
        | AuthRequest::UserGrantRole { .. }
        | AuthRequest::UserRevokeRole { .. }
        | AuthRequest::RoleAdd { .. }
        | AuthRequest::RoleList
        | AuthRequest::RoleDelete { .. }
        | AuthRequest::RoleGrantPermission { .. }
        | AuthRequest::RoleRevokePermission { .. } => RequiredCaller::Root,
    }
}

/// The leases that a write puts keys on, in whichever branch.
#[must_use]
pub fn leases_of(request: &Request) -> Vec<LeaseId> {
    fn walk(txn: &pb::TxnRequest, found: &mut Vec<LeaseId>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestPut(put)) if put.lease != 0 => found.push(LeaseId(put.lease)),
                Some(Op::RequestTxn(nested)) => walk(nested, found),
                _ => {}
            }
        }
    }
    let mut found = Vec::new();
    match request {
        Request::Put(put) if put.lease != 0 => found.push(LeaseId(put.lease)),
        Request::Txn(txn) => walk(txn, &mut found),
        _ => {}
    }
    found.sort_unstable();
    found.dedup();
    found
}
