//! The calls of `backup undelete` to the running cluster.

use bytes::Bytes;

use crate::backup::undo::{LiveCluster, LiveKey};
use crate::client::{Api, ClientError};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb::{self as pb, compare, request_op};

const PAGE_KEYS: i64 = 500;

pub struct RunningCluster<'p> {
    api: Api,
    id: u64,
    /// Hears of each key that was looked up or written.
    progress: &'p dyn Fn(),
}

impl<'p> RunningCluster<'p> {
    /// Learns the cluster's ID by reading `key`, which the user has to be allowed anyway.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn new(
        api: Api,
        key: Vec<u8>,
        progress: &'p dyn Fn(),
    ) -> Result<RunningCluster<'p>, ClientError> {
        let request = pb::RangeRequest { key: key.into(), count_only: true, ..Default::default() };
        let newest: pb::RangeResponse = api.ask(path::RANGE, &request)?;
        Ok(RunningCluster { api, id: newest.header.unwrap_or_default().cluster_id, progress })
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Puts a key unless it exists, as the API server creates an object. False if it exists.
    ///
    /// # Errors
    /// The put has failed, or may have.
    pub fn create(&self, key: &[u8], value: Vec<u8>) -> Result<bool, ClientError> {
        let key = Bytes::copy_from_slice(key);
        let is_missing = pb::Compare {
            key: key.clone(),
            target: compare::CompareTarget::Mod.into(),
            target_union: Some(compare::TargetUnion::ModRevision(0)),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest { key, value: value.into(), ..pb::PutRequest::default() };
        let success = vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let request = pb::TxnRequest { compare: vec![is_missing], success, failure: Vec::new() };
        (self.progress)();
        Ok(self.api.ask::<pb::TxnResponse>(path::TXN, &request)?.succeeded)
    }

    fn range(&self, key: Vec<u8>, range_end: Vec<u8>) -> Result<(Vec<LiveKey>, bool), String> {
        let request = pb::RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            limit: PAGE_KEYS,
            ..Default::default()
        };
        let answer: pb::RangeResponse =
            self.api.ask(path::RANGE, &request).map_err(|why| why.text)?;
        let keys = answer.kvs.into_iter();
        let keys = keys.map(|kv| LiveKey {
            key: kv.key.into(),
            value: kv.value.into(),
            create_revision: kv.create_revision,
            version: kv.version,
        });
        Ok((keys.collect(), answer.more))
    }
}

impl LiveCluster for RunningCluster<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, String> {
        (self.progress)();
        Ok(self.range(key.to_vec(), Vec::new())?.0.pop())
    }

    fn scan(&mut self, prefix: &[u8], visit: &mut dyn FnMut(LiveKey)) -> Result<(), String> {
        let end =
            [prefix.strip_suffix(b"/").expect("it is a folder of the registry"), b"0"].concat();
        let mut next = Some(prefix.to_vec());
        while let Some(from) = next {
            let (keys, has_more) = self.range(from, end.clone())?;
            next = keys.last().filter(|_| has_more).map(|last| [&last.key[..], b"\0"].concat());
            keys.into_iter().for_each(&mut *visit);
        }
        Ok(())
    }
}
