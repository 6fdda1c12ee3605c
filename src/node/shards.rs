//! Which shards a request concerns.

use super::mail::{Origin, Submission};
use crate::base::ShardId;
use crate::base::batch::ShardSet;
use crate::base::limits::TXN_SLICE_OPS;
use crate::base::range::KeyRange;
use crate::router::Router;
use crate::shard::eval::{self, ReadKey};
use crate::wire::call::Request;
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{RequestOp, TxnRequest};

/// The shards that one ask concerns.
pub(super) fn shards_of_ask(ask: &ReadKey, router: Router) -> ShardSet {
    match ask {
        ReadKey::Key(key) | ReadKey::Head(key) => router.shards_of(&KeyRange::single(key.clone())),
        ReadKey::Range(ask) => router.shards_of(&ask.range),
        ReadKey::LeaseKeys(_) => router.all(),
    }
}

/// Routes a put, a delete or a transaction to its shard, or to the coordinator if it names several
/// or has very many operations.
pub(super) fn route_write(origin: Origin, request: Request, router: Router) -> Submission {
    if matches!(&request, Request::Txn(txn) if txn.success.len() > TXN_SLICE_OPS) {
        return Submission::Coordinate(origin, request);
    }
    let named = shards_named(&request, router);
    if named.len() > 1 {
        return Submission::Coordinate(origin, request);
    }
    // Any shard can evaluate a transaction that names no key.
    Submission::Write(origin, named.iter().next().unwrap_or(ShardId(0)), request)
}

/// The shards that a write may touch, in whichever branch.
pub(super) fn shards_named(request: &Request, router: Router) -> ShardSet {
    match request {
        Request::Put(put) => router.shards_of(&KeyRange::single(put.key.clone())),
        Request::DeleteRange(delete) => {
            let range = KeyRange::from_request(delete.key.clone(), delete.range_end.clone());
            router.shards_of(&range)
        }
        Request::Txn(txn) => txn_shards(txn, router),
        _ => ShardSet::default(),
    }
}

fn txn_shards(txn: &TxnRequest, router: Router) -> ShardSet {
    let mut shards = ShardSet::default();
    for compare in &txn.compare {
        let range = KeyRange::from_request(compare.key.clone(), compare.range_end.clone());
        shards = shards.union(router.shards_of(&range));
    }
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        let range = match request {
            Some(Op::RequestPut(put)) => KeyRange::single(put.key.clone()),
            Some(Op::RequestRange(range)) => eval::request_range(range),
            Some(Op::RequestDeleteRange(delete)) => {
                KeyRange::from_request(delete.key.clone(), delete.range_end.clone())
            }
            Some(Op::RequestTxn(nested)) => {
                shards = shards.union(txn_shards(nested, router));
                continue;
            }
            None => continue,
        };
        shards = shards.union(router.shards_of(&range));
    }
    shards
}
