//! The calls of `backup undelete` to the running cluster.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::backup::undo::{GuardedPut, LiveCluster, LiveKey, UndeleteError};
use crate::client::{Api, ClientError};
use crate::runtime::clock::pause;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb::{self as pb, compare, request_op};

/// Keys in the first page of a scan, which often needs no more, and in the others.
const PAGE_KEYS: (i64, i64) = (10, 500);

pub struct RunningCluster<'p> {
    api: Api,
    id: u64,
    /// Hears of each call.
    progress: &'p dyn Fn(),
}

fn failed(why: ClientError) -> UndeleteError {
    UndeleteError::Cluster(why.text)
}

impl<'p> RunningCluster<'p> {
    /// Learns the cluster's ID from an empty transaction, which every user may send.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn new(api: Api, progress: &'p dyn Fn()) -> Result<RunningCluster<'p>, ClientError> {
        let answer: pb::TxnResponse = api.ask(path::TXN, &pb::TxnRequest::default())?;
        Ok(RunningCluster { api, id: answer.header.unwrap_or_default().cluster_id, progress })
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The first keys of a range, and whether it has more.
    fn range(
        &self,
        key: &[u8],
        end: &[u8],
        limit: i64,
    ) -> Result<(Vec<LiveKey>, bool), UndeleteError> {
        let [key, range_end] = [key, end].map(Bytes::copy_from_slice);
        let request = pb::RangeRequest { key, range_end, limit, ..Default::default() };
        (self.progress)();
        let answer: pb::RangeResponse = self.api.ask(path::RANGE, &request).map_err(failed)?;
        let keys = answer.kvs.into_iter().map(|kv| LiveKey {
            key: kv.key.into(),
            value: kv.value.into(),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            has_lease: kv.lease != 0,
        });
        Ok((keys.collect(), answer.more))
    }
}

impl LiveCluster for RunningCluster<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, UndeleteError> {
        Ok(self.range(key, b"", 1)?.0.pop())
    }

    fn scan(
        &mut self,
        prefix: &[u8],
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), UndeleteError> {
        let end =
            [prefix.strip_suffix(b"/").expect("it is a folder of the registry"), b"0"].concat();
        let (mut next, mut limit) = (Some(prefix.to_vec()), PAGE_KEYS.0);
        while let Some(from) = next {
            let (keys, has_more) = self.range(&from, &end, limit)?;
            next = keys.last().filter(|_| has_more).map(|last| [&last.key[..], b"\0"].concat());
            limit = PAGE_KEYS.1;
            if keys.into_iter().try_for_each(&mut *visit).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn put(&mut self, puts: Vec<GuardedPut>) -> Result<Option<i64>, UndeleteError> {
        let mut request = pb::TxnRequest::default();
        for GuardedPut { key, value, mod_revision } in puts {
            let key = Bytes::from(key);
            request.compare.push(pb::Compare {
                key: key.clone(),
                target: compare::CompareTarget::Mod.into(),
                target_union: Some(compare::TargetUnion::ModRevision(mod_revision)),
                ..pb::Compare::default()
            });
            let put = pb::PutRequest { key, value: value.into(), ..pb::PutRequest::default() };
            request
                .success
                .push(pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        }
        let answer: pb::TxnResponse = self.api.ask(path::TXN, &request).map_err(failed)?;
        Ok(answer.succeeded.then(|| answer.header.unwrap_or_default().revision))
    }

    fn pause(&mut self, ms: u64) {
        pause(Duration::from_millis(ms));
    }
}
