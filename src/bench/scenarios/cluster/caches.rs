//! The watch caches of the five API servers for one resource: each lists once, and then watches.
//!
//! How far a cache is behind is measured as a consistent read would feel it: every 100 ms it has to
//! reach the newest revision of the store, by events or by the answer to a progress request.

use std::collections::{BTreeMap, VecDeque};

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::UNREADABLE;
use super::deliveries::EventDeliveries;
use super::judgement::JudgedKind;
use super::model::{API_SERVERS, ModelKind, RESTARTED, ResourceContext, series, uncounted};
use crate::base::Tick;
use crate::bench::engine::{BenchCallId, BenchOp, Io};
use crate::bench::scenarios::lists::{LIST, Lists, REQUEST, Way};
use crate::bench::scenarios::watchers::{WATCH, WatchOptions};
use crate::bench::values::stamp;
use crate::wire::client::CallStatus;
use crate::wire::client::message::{WatchAnswer, path};
use crate::wire::etcdserverpb::watch_request::RequestUnion;
use crate::wire::etcdserverpb::{WatchProgressRequest, WatchRequest};

const PROGRESS_EVERY_MS: u64 = 100;
/// Whatever `--timeout` says, a cache has this long to reach a revision.
const CATCH_UP_TIMEOUT_MS: u64 = 10_000;
pub(super) const LIST_TIMEOUT_MS: u64 = 600_000;
/// The pages of a watch cache's list, where the server has no RangeStream.
const PAGES: Way = Way::Pages(10_000);
/// Deletes whose time is remembered: those of two minutes at scale 1.
const DELETES_KEPT: usize = 60_000;

/// Kinds of operations, beside those of lists and watches.
const OPEN_ALL: u32 = 11;
const CATCH_UP: u32 = 12;
/// Timers.
const TICK: u32 = 0;
const RESTART: u32 = 1;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum CacheState {
    #[default]
    NeedsWatch,
    Watching,
    NeedsList,
    Listing,
}

#[derive(Default)]
struct WatchCache {
    state: CacheState,
    stream: Option<BenchCallId>,
    /// It has seen everything up to here.
    revision: i64,
    /// Revisions that it has to reach, oldest first.
    awaited: VecDeque<(i64, BenchCallId)>,
    /// Its API server has restarted, and has not listed yet.
    is_empty: bool,
    /// Its API server has restarted, and has not caught up yet.
    is_cold: bool,
    /// When it first had a list. It has not waited for an event before that.
    born: Tick,
}

pub(super) struct WatchCaches {
    context: ResourceContext,
    caches: [WatchCache; API_SERVERS],
    pub(super) deliveries: EventDeliveries,
    lists: Lists,
    way: Way,
    /// When deletes were due, by the hash of the key: their events have no value with a stamp.
    deletes: BTreeMap<u64, Tick>,
    delete_order: VecDeque<u64>,
    /// Waits for the first watches.
    opening: Option<BenchCallId>,
    created: usize,
    until: Tick,
}

impl WatchCaches {
    pub(super) fn new(context: ResourceContext) -> WatchCaches {
        WatchCaches {
            lists: Lists::of_changing(context.resource.prefix(), LIST_TIMEOUT_MS),
            context,
            caches: Default::default(),
            deliveries: EventDeliveries::default(),
            way: Way::Stream,
            deletes: BTreeMap::new(),
            delete_order: VecDeque::new(),
            opening: None,
            created: 0,
            until: Tick(0),
        }
    }

    /// An operation that is over when all watches are there. They begin after the fill.
    pub(super) fn open_all(&mut self, io: &mut Io) {
        self.opening = Some(io.parts(uncounted(OPEN_ALL, io)));
        for cache in &mut self.caches {
            cache.revision = self.context.journal.revision();
        }
        io.after(io.now(), TICK);
    }

    /// The load begins.
    pub(super) fn begin(&mut self, io: &mut Io) {
        self.until = io.until();
        if let Some(at) = self.context.model.restart_at(io) {
            self.context.journal.expect_restart(at, io);
            io.after(at, RESTART);
        }
    }

    pub(super) fn expect_delete(&mut self, key: &[u8], due: Tick) {
        let hash = xxh3_64(key);
        self.deletes.insert(hash, due);
        self.delete_order.push_back(hash);
        if self.delete_order.len() > DELETES_KEPT
            && let Some(oldest) = self.delete_order.pop_front()
        {
            self.deletes.remove(&oldest);
        }
    }

    pub(super) fn timer(&mut self, token: u32, io: &mut Io) {
        if token == RESTART {
            let cache = &mut self.caches[RESTARTED];
            cache.awaited.drain(..).for_each(|(_, call)| io.finish(call, CallStatus::OK));
            (cache.is_empty, cache.is_cold) = (true, true);
            if cache.state != CacheState::Listing {
                cache.state = CacheState::NeedsList;
            }
            return io.reconnect(self.context.first_link + RESTARTED);
        }
        io.after(io.now().plus_ms(PROGRESS_EVERY_MS), TICK);
        let passed = self.caches.iter().map(|cache| cache.revision).min().unwrap_or(0);
        self.context.journal.add_lost_events(self.deliveries.settle(passed));
        let revision = self.context.journal.revision();
        for server in 0..API_SERVERS {
            let cache = &mut self.caches[server];
            if io.now() < self.until && !cache.is_empty {
                let (series, key) = (series::WATCH_BEHIND, server as u64);
                let call = io.parts(BenchOp { series, key, ..uncounted(CATCH_UP, io) });
                io.set_timeout(call, Some(CATCH_UP_TIMEOUT_MS));
                cache.awaited.push_back((revision, call));
                self.settle(server, io);
            }
            self.advance(server, io);
        }
    }

    /// Sends what a cache needs next: a list, a watch from where it stands, or a progress request.
    fn advance(&mut self, server: usize, io: &mut Io) {
        let (cache, link) = (&mut self.caches[server], self.context.first_link + server);
        let request = match cache.state {
            _ if !io.is_link_ready(link) => return,
            CacheState::NeedsList if io.now() < self.until => {
                cache.state = CacheState::Listing;
                return self.lists.begin(self.way, Some(link), uncounted(LIST, io), io);
            }
            CacheState::NeedsList | CacheState::Listing => return,
            CacheState::NeedsWatch => {
                let prefix = self.context.resource.prefix().into();
                let want = WatchOptions {
                    prefix,
                    prev_kv: self.context.model.kind == ModelKind::Kubernetes137,
                    progress: true,
                    streams: 1,
                    per_stream: 1,
                };
                want.request(cache.revision + 1)
            }
            CacheState::Watching => {
                let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                WatchRequest { request_union: Some(progress) }.encode_to_vec()
            }
        };
        if cache.stream.is_none() {
            let op = BenchOp { key: server as u64, ..uncounted(WATCH, io) };
            cache.stream = io.open_stream(link, op, path::WATCH, &[("hasleader", "true")], None);
        }
        if cache.stream.is_some_and(|stream| io.send(stream, &request).is_ok()) {
            cache.state = CacheState::Watching;
        }
    }

    /// Ends the waits for revisions that a cache has reached.
    fn settle(&mut self, server: usize, io: &mut Io) {
        let cache = &mut self.caches[server];
        while let Some(&(revision, call)) = cache.awaited.front()
            && revision <= cache.revision
        {
            cache.awaited.pop_front();
            io.finish(call, CallStatus::OK);
            if std::mem::take(&mut cache.is_cold) {
                self.context.journal.cache_is_warm(io);
            }
        }
    }

    pub(super) fn message(
        &mut self,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        if op.kind == REQUEST {
            return self.lists.message(op, message, io);
        }
        let cache = &mut self.caches[op.key as usize];
        let answer = WatchAnswer::read(message, |kv| {
            // The header's revision may be ahead of the events, while a watch catches up.
            cache.revision = kv.mod_revision;
            self.deliveries.seen(op.key as usize, kv.mod_revision);
            let due = match kv.value {
                [] => self.deletes.get(&xxh3_64(kv.key)).copied(),
                value => stamp(value, self.context.model.common.run),
            };
            if let Some(due) = due.map(|due| due.max(cache.born)) {
                io.record(series::WATCH_LAG, due, (kv.key.len() + kv.value.len()) as u64);
                self.context.count(JudgedKind::WatchEvent, due, io);
            }
        });
        let answer = answer.map_err(|_| UNREADABLE)?;
        if answer.canceled {
            let why = format!("a watch was cancelled: {}", answer.cancel_reason);
            io.fail(series::WATCH_LAG, io.now(), &why);
            io.note(why);
            if cache.state == CacheState::Watching {
                cache.state = CacheState::NeedsList;
            }
        } else if answer.created {
            self.created += 1;
            if let Some(call) = self.opening.take_if(|_| self.created >= API_SERVERS) {
                io.finish(call, CallStatus::OK);
            }
        } else if answer.events == 0 && cache.state == CacheState::Watching {
            cache.revision = cache.revision.max(answer.revision);
        }
        self.settle(op.key as usize, io);
        Ok(())
    }

    pub(super) fn ended(
        &mut self,
        call: BenchCallId,
        op: BenchOp,
        status: &CallStatus,
        io: &mut Io,
    ) {
        match op.kind {
            OPEN_ALL => self.opening = None,
            CATCH_UP => {
                self.caches[op.key as usize].awaited.retain(|(_, other)| *other != call);
                self.context.count(JudgedKind::WatchBehind, op.intended, io);
            }
            WATCH => {
                let cache = &mut self.caches[op.key as usize];
                cache.stream = None;
                if cache.state == CacheState::Watching {
                    cache.state = CacheState::NeedsWatch;
                }
            }
            LIST => self.listed(op, status, io),
            _ => self.lists.ended(op, status, io),
        }
    }

    fn listed(&mut self, op: BenchOp, status: &CallStatus, io: &mut Io) {
        let Some((link, revision)) = self.lists.link_and_revision(op) else { return };
        self.lists.ended(op, status, io);
        let server = link - self.context.first_link;
        let cache = &mut self.caches[server];
        cache.state = CacheState::NeedsList;
        if status.is_ok() {
            io.record(series::LIST, op.intended, 0);
            (cache.state, cache.revision) = (CacheState::NeedsWatch, revision);
            self.deliveries.listed[server] = revision;
            if std::mem::take(&mut cache.is_empty) {
                cache.born = io.now();
            }
            self.advance(server, io);
        } else if status.code == CallStatus::UNIMPLEMENTED && self.way == Way::Stream {
            self.way = PAGES;
            let prefix = self.context.resource.prefix();
            io.note(format!("the server has no RangeStream, so {prefix} is listed in pages"));
        } else {
            io.fail(series::LIST, op.intended, &status.to_string());
        }
    }
}
