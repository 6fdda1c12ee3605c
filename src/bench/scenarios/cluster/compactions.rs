//! Compactions as kube-apiserver makes them.
//!
//! In each interval one API server wins a compare and swap of a key, and compacts up to the
//! revision of the interval before. It does not wait for the store to free the space.

use prost::Message as _;

use super::UNREADABLE;
use super::cached::found_key;
use super::model::{ResourceContext, series, uncounted};
use crate::base::Tick;
use crate::bench::engine::{BenchCallId, BenchOp, Io, LoadSource, RetriedCall};
use crate::bench::scenarios::mixed::LoadPart;
use crate::wire::client::CallStatus;
use crate::wire::client::message::{TxnSummary, path};
use crate::wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

const KEY: &str = "compact_rev_key";
/// Kinds of operations.
const CLAIM: u32 = 1;
const COMPACT: u32 = 2;

pub(super) struct KubeCompactor {
    context: ResourceContext,
    /// Of the key.
    version: i64,
    /// Of the store, one interval ago.
    revision: i64,
    until: Tick,
}

impl KubeCompactor {
    pub(super) fn new(context: ResourceContext) -> KubeCompactor {
        KubeCompactor { context, version: 0, revision: 0, until: Tick(0) }
    }

    fn claim(&self) -> Vec<u8> {
        let compare = Compare {
            key: KEY.into(),
            target: CompareTarget::Version.into(),
            target_union: Some(TargetUnion::Version(self.version)),
            ..Compare::default()
        };
        let value = self.revision.to_string().into();
        let put = PutRequest { key: KEY.into(), value, ..PutRequest::default() };
        let get = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
        let only = |request| vec![RequestOp { request: Some(request) }];
        let (success, failure) = (only(Request::RequestPut(put)), only(Request::RequestRange(get)));
        TxnRequest { compare: vec![compare], success, failure }.encode_to_vec()
    }
}

impl LoadPart for KubeCompactor {
    fn source(&mut self, io: &mut Io) -> Option<LoadSource> {
        self.until = io.until();
        io.after(io.now(), 0);
        None
    }

    fn timer(&mut self, _token: u32, io: &mut Io) {
        if io.now() < self.until {
            let link = self.context.first_link;
            io.call_retried(uncounted(CLAIM, io), RetriedCall::new(link, path::TXN, &self.claim()));
            io.after(io.now().plus_ms(self.context.model.compact_every_ms), 0);
        }
    }

    fn message(
        &mut self,
        call: BenchCallId,
        op: BenchOp,
        answer: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        if op.kind != CLAIM {
            return Ok(());
        }
        let read = TxnSummary::read(answer).map_err(|_| UNREADABLE)?;
        if !read.succeeded {
            self.version = found_key(answer).map_or(0, |found| found.version);
            io.go_on_with(call, &self.claim());
            return Ok(());
        }
        self.version += 1;
        let revision = std::mem::replace(&mut self.revision, read.revision);
        if revision > 0 {
            let request = CompactionRequest { revision, physical: false }.encode_to_vec();
            let mut request = RetriedCall::new(self.context.first_link, path::COMPACT, &request);
            request.harmless = Some(CallStatus::OUT_OF_RANGE);
            io.call_retried(BenchOp { series: series::COMPACT, ..uncounted(COMPACT, io) }, request);
        }
        Ok(())
    }

    fn ended(&mut self, _call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        if op.kind == COMPACT {
            self.context.journal.mark(
                if status.is_ok() { "compaction" } else { "failed compaction" },
                op.intended,
                io,
            );
        } else if !status.is_ok() {
            io.fail(series::COMPACT, op.intended, &status.to_string());
        }
    }
}
