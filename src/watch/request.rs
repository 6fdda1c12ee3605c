//! What clients ask: create, cancel, progress.

use bytes::Bytes;

use super::HubOutput;
use super::bundle::Bundle;
use super::hub::Hub;
use super::watcher::{ArrivalStage, Watcher, WatcherState};
use crate::base::change::{end_of, last_complete};
use crate::base::range::KeyRange;
use crate::base::reject::AuthReject;
use crate::base::shared::{RingPoint, Shared};
use crate::base::{Revision, Tick};
use crate::wire::call::{CallId, WatchBody, WatchMessage, WatchRefusal};
use crate::wire::etcdserverpb as pb;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;

/// What an answer that belongs to no watcher names.
const NO_WATCHER: i64 = -1;

/// A request that waits until the hub has matched what was committed when it was read.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub(super) target: RingPoint,
    /// Slot and serial of the stream.
    stream: (usize, u64),
    asked: ScreenedRequest,
}

/// A request, and the refusal if its user lacks the permission.
#[derive(Debug)]
pub(super) struct ScreenedRequest {
    /// `None` asks for [`WatchBody::Served`].
    request: Option<RequestUnion>,
    denied: Option<AuthReject>,
}

impl Hub {
    /// Takes a request of a watch stream; the stream is there from its first one on. The task that
    /// reads the stream must pause while more than the stream's bytes are queued, and while
    /// `WATCH_REQUESTS_WAITING_MAX` of its requests are not served.
    pub fn on_request(
        &mut self,
        now: Tick,
        call: CallId,
        request: pb::WatchRequest,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        let request = request.request_union;
        self.take(now, call, ScreenedRequest { request, denied: None }, shared, out);
    }

    pub(super) fn take(
        &mut self,
        now: Tick,
        call: CallId,
        asked: ScreenedRequest,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        if !self.streams.by_call.contains_key(&call) {
            self.metrics.streams.add(1);
        }
        let slot = self.streams.open(call);
        let target = shared.ring.committed();
        let stream = &mut self.streams.all[slot];
        if stream.waiting == 0 && self.cursor.position() >= target.position {
            self.serve(now, slot, asked, shared, out);
        } else {
            stream.waiting += 1;
            let stream = (slot, stream.serial);
            self.waiting.push_back(WaitingRequest { target, stream, asked });
        }
    }

    /// Takes a request whose user lacks the permission: it is refused in its turn.
    pub fn on_denied(
        &mut self,
        now: Tick,
        call: CallId,
        (request, reject): (pb::WatchRequest, AuthReject),
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        let request = request.request_union;
        self.take(now, call, ScreenedRequest { request, denied: Some(reject) }, shared, out);
    }

    /// Takes the waiting requests of a stream out, in their order.
    pub(super) fn take_waiting(&mut self, slot: usize) -> Vec<ScreenedRequest> {
        let stream = &self.streams.all[slot];
        if stream.waiting == 0 {
            return Vec::new();
        }
        let (own, others) =
            self.waiting.drain(..).partition(|one| one.stream == (slot, stream.serial));
        self.waiting = others;
        own.into_iter().map(|one| one.asked).collect()
    }

    /// Serves the requests that waited for what is matched now.
    pub(super) fn serve_waiting(&mut self, now: Tick, shared: &Shared, out: &mut HubOutput) {
        while let Some(first) = self.waiting.front() {
            if first.target.position > self.cursor.position() {
                return;
            }
            let Some(WaitingRequest { stream: (slot, serial), asked, .. }) =
                self.waiting.pop_front()
            else {
                return;
            };
            if let Some(stream) = self.streams.all.get_mut(slot)
                && stream.serial == serial
                && !stream.is_gone
            {
                stream.waiting -= 1;
                self.serve(now, slot, asked, shared, out);
            }
        }
    }

    fn serve(
        &mut self,
        now: Tick,
        stream: usize,
        ScreenedRequest { request, denied }: ScreenedRequest,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        let Some(request) = request else {
            let message = self.message(NO_WATCHER, WatchBody::Served);
            return self.streams.send(stream, message, out);
        };
        match request {
            RequestUnion::CreateRequest(create) => {
                match self.create(stream, (&create, denied), shared, out) {
                    Ok(()) if create.progress_notify => self.start_ticking(stream, now),
                    Ok(()) => {}
                    Err(refusal) => self.refuse(stream, refusal, out),
                }
            }
            RequestUnion::CancelRequest(cancel) => self.cancel(stream, cancel.watch_id, out),
            RequestUnion::ProgressRequest(_) => self.tell_progress(stream, out),
        }
    }

    fn refuse(&mut self, stream: usize, refusal: WatchRefusal, out: &mut HubOutput) {
        let message = self.message(NO_WATCHER, WatchBody::Refused(refusal));
        self.streams.send(stream, message, out);
    }

    fn create(
        &mut self,
        stream: usize,
        (create, denied): (&pb::WatchCreateRequest, Option<AuthReject>),
        shared: &Shared,
        out: &mut HubOutput,
    ) -> Result<(), WatchRefusal> {
        let start = Revision(create.start_revision);
        if start.0 < 0 {
            return Err(WatchRefusal::NegativeStart);
        }
        if let Some(reject) = denied {
            return Err(WatchRefusal::Denied(reject));
        }
        let range = range_of(create);
        if range.is_empty() {
            return Err(WatchRefusal::EmptyRange);
        }
        let id = self.streams.all[stream].choose_id(create.watch_id);
        let id = id.ok_or(WatchRefusal::DuplicateId)?;
        let filtered = |kind: FilterType| create.filters.contains(&(kind as i32));
        self.watchers_made += 1;
        let serial = self.watchers_made;
        let slot = self.watchers.insert(Watcher {
            serial,
            stream,
            id,
            range,
            puts: !filtered(FilterType::Noput),
            deletes: !filtered(FilterType::Nodelete),
            with_previous: create.prev_kv,
            progress: create.progress_notify,
            fragment: create.fragment,
            start,
            seen: end_of(if start.0 == 0 { self.revision() } else { start.before() }),
            arrival: ArrivalStage::New,
            standing: WatcherState::Behind,
            quiet: true,
            bundle: Bundle::default(),
            held: None,
            kept: None,
        });
        self.count_watcher(slot);
        self.metrics.slow.add(1);
        let entry = &mut self.streams.all[stream];
        entry.watchers.insert(id, slot);
        entry.unsynced += 1;
        let message = self.message(id, WatchBody::Created);
        self.streams.send(stream, message, out);
        self.place(slot, shared, out);
        Ok(())
    }

    /// Puts a new watcher where it starts.
    fn place(&mut self, slot: usize, shared: &Shared, out: &mut HubOutput) {
        let Watcher { start, stream, seen, .. } = self.watchers[slot];
        self.streams.all[stream].park(start);
        let compact = shared.ring.visible().compact;
        if seen >= self.seen {
            self.go_live(slot);
        } else if last_complete(seen).next() < compact {
            self.compact_away(slot, compact, out);
        } else {
            self.behind.ready.push_back(self.handle(slot));
        }
    }

    /// What the watcher is to see next was compacted away: it ends, but keeps its ID.
    pub(super) fn compact_away(&mut self, slot: usize, compact: Revision, out: &mut HubOutput) {
        let watcher = &mut self.watchers[slot];
        assert!(watcher.standing == WatcherState::Behind, "only who is behind can be overtaken");
        watcher.standing = WatcherState::Compacted;
        watcher.bundle.clear();
        self.metrics.slow.add(-1);
        let body = WatchBody::Compacted(compact);
        let message = WatchMessage { watch_id: watcher.id, revision: Revision(0), body };
        self.streams.send(watcher.stream, message, out);
    }

    fn cancel(&mut self, stream: usize, id: i64, out: &mut HubOutput) {
        if let Some(slot) = self.streams.all[stream].watchers.remove(&id) {
            self.remove(slot);
            let message = self.message(id, WatchBody::Canceled);
            self.streams.send(stream, message, out);
        }
    }

    /// Answers a progress request if every watcher of the stream has seen everything; else
    /// nothing is sent, and the client asks again.
    fn tell_progress(&mut self, slot: usize, out: &mut HubOutput) {
        let stream = &self.streams.all[slot];
        let is_synced = stream.is_synced_at(self.revision());
        if is_synced && !stream.watchers.is_empty() && self.streams.has_credit(slot) {
            let message = self.message(NO_WATCHER, WatchBody::Progress);
            self.streams.send(slot, message, out);
        }
    }
}

/// The range of a request, in memory of its own: a watcher outlives the buffer it came in.
fn range_of(create: &pb::WatchCreateRequest) -> KeyRange {
    let key = match &create.key[..] {
        [] => Bytes::from_static(&[0]),
        key => Bytes::copy_from_slice(key),
    };
    KeyRange::from_request(key, Bytes::copy_from_slice(&create.range_end))
}
