//! The resources that API servers update and keep in their caches: all but events.

use prost::Message as _;

use super::UNREADABLE;
use super::caches::WatchCaches;
use super::judgement::JudgedKind;
use super::model::{ResourceContext, WHOLE, series};
use super::pod_lives::PodLives;
use crate::bench::engine::Pace;
use crate::bench::engine::{BenchCallId, BenchOp, Io, LoadSource, RetriedCall};
use crate::bench::recorder::SeriesId;
use crate::bench::scenarios::mixed::LoadPart;
use crate::bench::scenarios::objects::Objects;
use crate::bench::scenarios::parts::DATA;
use crate::bench::scenarios::put::revision_of;
use crate::bench::scenarios::resources::KubeResource;
use crate::bench::values::{ValueSource, stamp};
use crate::wire::client::CallStatus;
use crate::wire::client::message::{Range, TxnSummary, path};
use crate::wire::etcdserverpb::{TxnResponse, response_op::Response};
use crate::wire::mvccpb::KeyValue;

/// Kinds of operations. All others belong to the caches.
const FILL: u32 = 1;
const WRITE: u32 = 2;
const GET: u32 = 3;

pub(super) struct CachedResource {
    context: ResourceContext,
    objects: Objects<Box<dyn ValueSource>>,
    /// Without them, calls go to any pod.
    lives: Option<PodLives>,
    /// The object that was updated last, and how many more updates it gets.
    burst: (usize, u32),
    /// Objects that the fill has sent.
    sent: usize,
    caches: WatchCaches,
}

impl CachedResource {
    pub(super) fn new(context: ResourceContext) -> CachedResource {
        let held = context.model.held(context.resource);
        let objects = Objects::new(held, context.keys(0), context.values(), WHOLE);
        let has_lives = context.resource == KubeResource::Pods && !context.model.is_light();
        let lives = has_lives.then(PodLives::default);
        let caches = WatchCaches::new(context.clone());
        CachedResource { caches, context, objects, lives, burst: (0, 0), sent: 0 }
    }

    /// The object of the next call of a series.
    fn choose(&mut self, of: SeriesId, io: &mut Io) -> Option<usize> {
        let objects = &mut self.objects;
        match (of, &mut self.lives) {
            (series::RENEW | series::NODE_STATUS, _) => objects.next_free(),
            (series::WORKLOAD_UPDATE, _) => {
                self.burst = match self.burst {
                    (_, 0) => (objects.any_free(io)?, self.context.row().burst - 1),
                    (own, left) => (objects.free_from(own)?, left - 1),
                };
                Some(self.burst.0)
            }
            (series::POD_CREATE, None) => Some(objects.add()),
            (_, None) => objects.any_free(io),
            (series::POD_CREATE, Some(lives)) => Some(lives.create(objects)),
            (series::POD_UPDATE, Some(lives)) => lives.next_update(objects, io),
            (series::POD_DELETE, Some(lives)) => lives.next_delete(objects, io),
            (_, Some(lives)) => lives.next_get(objects, io),
        }
    }

    /// The objects of one transaction of the fill.
    fn batch(&self, op: BenchOp) -> std::ops::Range<usize> {
        op.key as usize..self.objects.len().min(op.key as usize + self.context.batch())
    }

    fn fill(&mut self, op: BenchOp, io: &mut Io) {
        let op = BenchOp { kind: FILL, key: self.sent as u64, ..op };
        self.sent = self.batch(op).end;
        let request = self.objects.batch_request(self.batch(op), op.intended);
        self.context.fill(op, RetriedCall::new(self.context.any_link(io), path::TXN, request), io);
    }

    fn write_request(&mut self, op: BenchOp) -> &[u8] {
        let own = op.key as usize;
        if op.series != series::POD_DELETE {
            let missing = self.lives.as_ref().map_or(0, |lives| lives.missing_bytes(own));
            self.objects.values.leave_out(missing);
            return self.objects.put_request(own, op.intended);
        }
        self.caches.expect_delete(self.objects.key(own), op.intended);
        self.objects.delete_request(own)
    }

    /// A failed compare has read the object. That shows whether an attempt whose answer was lost
    /// has done the work already.
    fn write_answered(
        &mut self,
        call: BenchCallId,
        op: BenchOp,
        answer: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        let read = TxnSummary::read(answer).map_err(|_| UNREADABLE)?;
        self.context.journal.saw_revision(read.revision);
        let own = op.key as usize;
        if read.succeeded {
            // The delete of a pod that was never created has no event.
            if op.series != series::POD_DELETE {
                self.caches.deliveries.acknowledged(read.revision);
            }
            self.objects.set_revision(own..own + 1, read.revision);
            return Ok(());
        }
        self.objects.set_revision(own..own + 1, read.found_mod_revision.unwrap_or(0));
        let is_done = match found_key(answer) {
            Some(found) => {
                op.series != series::POD_DELETE
                    && stamp(&found.value, self.context.model.common.run) == Some(op.intended)
            }
            None => op.series == series::POD_DELETE,
        };
        if !is_done {
            io.go_on_with(call, self.write_request(op));
        }
        Ok(())
    }
}

/// What a transaction has read after its compare failed.
pub(super) fn found_key(answer: &[u8]) -> Option<KeyValue> {
    match TxnResponse::decode(answer).ok()?.responses.pop()?.response? {
        Response::ResponseRange(mut range) => range.kvs.pop(),
        _ => None,
    }
}

impl LoadPart for CachedResource {
    fn prepare(&mut self, number: usize, _io: &mut Io) -> Option<LoadSource> {
        if number == DATA {
            let batches = self.objects.len().div_ceil(self.context.batch());
            return Some(self.context.fill_source(batches as u64));
        }
        let watch = LoadSource { pace: Pace::Closed(1), total: Some(1), series: SeriesId::NONE };
        (!self.context.model.is_fill_only).then_some(watch)
    }

    fn sources(&mut self, io: &mut Io) -> Vec<LoadSource> {
        self.caches.begin(io);
        self.context.sources()
    }

    fn start(&mut self, is_preparing: bool, op: BenchOp, io: &mut Io) -> bool {
        if is_preparing {
            if self.sent < self.objects.len() {
                self.fill(op, io);
            } else {
                self.caches.open_all(io);
            }
            return true;
        }
        let Some(own) = self.choose(op.series, io) else { return false };
        let link = self.context.any_link(io);
        if op.series == series::GET {
            let mut request = Vec::new();
            Range { key: self.objects.key(own), limit: 1, ..Range::default() }.write(&mut request);
            io.call_retried(
                BenchOp { kind: GET, ..op },
                RetriedCall::new(link, path::RANGE, &request),
            );
        } else {
            self.context.count(JudgedKind::Sending, op.intended, io);
            let op = BenchOp { kind: WRITE, key: own as u64, ..op };
            io.call_retried(op, RetriedCall::new(link, path::TXN, self.write_request(op)));
        }
        true
    }

    fn message(
        &mut self,
        call: BenchCallId,
        op: BenchOp,
        answer: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        match op.kind {
            FILL => {
                let revision = revision_of(answer)?;
                self.context.journal.saw_revision(revision);
                self.objects.set_revision(self.batch(op), revision);
                Ok(())
            }
            WRITE => self.write_answered(call, op, answer, io),
            GET => revision_of(answer).map(drop),
            _ => self.caches.message(op, answer, io),
        }
    }

    fn ended(&mut self, call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        match op.kind {
            FILL => self.context.filled(self.batch(op).len() as u64, status, io),
            WRITE => {
                if op.series == series::POD_DELETE && status.is_ok() {
                    self.objects.remove(op.key as usize);
                } else {
                    self.objects.ended(op);
                }
                if let Some(lives) = &mut self.lives {
                    lives.written(op.key as usize);
                }
                self.context.written(op, status, io);
            }
            GET => {}
            _ => self.caches.ended(call, op, status, io),
        }
    }

    fn timer(&mut self, token: u32, io: &mut Io) {
        self.caches.timer(token, io);
    }
}
