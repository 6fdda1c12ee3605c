//! One connection as a state machine over its streams: calls to the node, answers to streams,
//! machines and what they want done. Reading is in `intake`, writing in `output`.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use crate::frontend::header::Header;
use crate::frontend::http_call::{HttpHandler, HttpStep, plain};
use crate::frontend::machine::{CallMachine, MachineAction, MachineActions, SubcallId};
use crate::frontend::message::{GrpcMessage, MESSAGE_BYTES_MAX};
use crate::frontend::methods::{KEEP_ALIVE, RANGE};
use crate::frontend::port::{Delivery, FrontendContext, Inbox};

use super::errands::Errand;
use super::streams::{
    CallRole, Calls, Ending, Listed, NodeCall, PlainRequest, QueuedMessage, Room, Slots, Stream,
    StreamKind,
};
use super::wakes::Wakes;
use crate::base::limits::{REQUEST_REST_MS, time_for_request_ms};
use crate::base::reject::Reject;
use crate::base::{CoreId, Tick};
use crate::frontend::services::check::is_write;
use crate::frontend::spans::EndedSpan;
use crate::frontend::status::Status;
use crate::wire::auth::Credentials;
use crate::wire::call::{CallId, Reply, Request};

/// How often a connection looks for calls and streams whose time is over.
const HOUSEKEEPING_MS: u64 = 500;
/// The same while it has only streams that may last for ever.
const IDLE_HOUSEKEEPING_MS: u64 = 1_000;
/// Polls without a leader before a call that requires one ends.
const LEADERLESS_POLLS: u64 = 3;
/// A connection with more calls than this gets its refusals at once.
const DELAYED_REFUSALS_MAX: usize = 10_000;

/// The streams of one connection and what is under way for them.
pub(in crate::frontend) struct Connection {
    pub(in crate::frontend) ctx: Rc<FrontendContext>,
    pub(in crate::frontend) id: u32,
    pub(in crate::frontend) wakes: Arc<Wakes>,
    pub(in crate::frontend) now: Tick,
    pub(in crate::frontend) slots: Slots,
    pub(in crate::frontend) small: VecDeque<usize>,
    pub(in crate::frontend) bulk: VecDeque<usize>,
    /// Bytes handed to h2 since everything was last written.
    pub(in crate::frontend) unsent: usize,
    /// Streams with a deadline of their own.
    pub(in crate::frontend) deadlines: usize,
    /// Streams that end when the leader is lost.
    pub(in crate::frontend) leader_waiters: usize,
    /// A stream may hold a part of a request.
    pub(in crate::frontend) has_unfinished: bool,
    /// Whose certificate the client has shown.
    pub(in crate::frontend) common_name: Option<Arc<str>>,
    /// Handler of requests that are not gRPC. Without one they get 404.
    pub(in crate::frontend) http: Option<Rc<dyn HttpHandler>>,
    pub(in crate::frontend) calls: Calls,
    pub(in crate::frontend) room: Room,
    pub(in crate::frontend) inbox: Rc<Inbox>,
    pub(in crate::frontend) leaderless_since: Option<Tick>,
    pub(in crate::frontend) is_stopping: bool,
    /// A call with a deadline was made since the last housekeeping, or was under way then.
    pub(in crate::frontend) has_timed_calls: bool,
    /// The node was asked something since this was last taken.
    pub(in crate::frontend) has_asked: bool,
    /// Empty lists of actions, for reuse.
    pub(in crate::frontend) scratch: Vec<MachineAction>,
    /// Bytes of compressed requests that this turn has expanded.
    pub(in crate::frontend) expanded: usize,
    /// Streams that are read on in the next turn.
    pub(in crate::frontend) postponed: Vec<usize>,
    pub(in crate::frontend) errands: Vec<Errand>,
    /// The core that has taken its streams over.
    pub(in crate::frontend) moved_to: Option<CoreId>,
}

impl Connection {
    pub(in crate::frontend) fn open(
        ctx: Rc<FrontendContext>,
        id: u32,
        wakes: Arc<Wakes>,
        common_name: Option<Arc<str>>,
        http: Option<Rc<dyn HttpHandler>>,
    ) -> Connection {
        let inbox = Rc::new(Inbox::new(Arc::clone(&wakes)));
        let first_call = ctx.open(id, Rc::clone(&inbox));
        let room = Room::new(&ctx.port.shared().answers);
        ctx.meters.http2_connections.add(1);
        Connection {
            now: ctx.port.now(),
            ctx,
            id,
            wakes,
            slots: Slots::default(),
            small: VecDeque::new(),
            bulk: VecDeque::new(),
            unsent: 0,
            deadlines: 0,
            leader_waiters: 0,
            has_unfinished: false,
            common_name,
            http,
            calls: Calls::starting_at(first_call),
            room,
            inbox,
            leaderless_since: None,
            is_stopping: false,
            has_timed_calls: false,
            has_asked: false,
            scratch: Vec::new(),
            expanded: 0,
            postponed: Vec::new(),
            errands: Vec::new(),
            moved_to: None,
        }
    }

    /// How often something may end by time; `None`: nothing can.
    pub(in crate::frontend) fn housekeeping_ms(&self) -> Option<u64> {
        let shared = self.ctx.port.shared();
        let is_waiting = self.deadlines > 0 || self.has_unfinished || self.slots.has_waiting();
        if self.has_timed_calls
            || is_waiting
            || self.leader_waiters > 0 && !shared.status.follows_leader()
        {
            return Some(HOUSEKEEPING_MS);
        }
        (!self.calls.is_empty() || self.leader_waiters > 0).then_some(IDLE_HOUSEKEEPING_MS)
    }

    pub(in crate::frontend) fn has_mail(&self) -> bool {
        !self.inbox.is_empty()
    }

    // --- to the node ----------------------------------------------------------------------

    /// Asks the node on behalf of a stream, or without one.
    pub(in crate::frontend) fn submit(
        &mut self,
        slot: Option<usize>,
        sub: SubcallId,
        credentials: &Credentials,
        request: Request,
    ) {
        if let Some(index) = slot {
            self.count_request(index, &request);
        }
        let write = is_write(&request).then(|| request.flow(&self.ctx.settings.kubernetes_prefix));
        let shared = self.ctx.port.shared();
        if let Some(flow) = write
            && !self.ctx.has_place(&request, flow, shared.writes.admit())
        {
            shared.writes.release(1);
            self.ctx.meters.refused_writes[flow.class as usize].one();
            if let Some(index) = slot {
                self.refuse_request(index, sub);
            }
            return;
        }
        let deadline = match request {
            Request::Watch(_)
            | Request::Hash
            | Request::HashKv(_)
            | Request::Snapshot(_)
            | Request::Insight(_) => Tick(u64::MAX),
            // It is answered when pages are rewritten; etcd waits for that without end, too.
            Request::Compact(ref compact) if compact.physical => Tick(u64::MAX),
            _ => {
                self.has_timed_calls = true;
                self.now.plus_ms(self.ctx.settings.request_timeout_ms)
            }
        };
        let admitted = write.map(|flow| flow.class);
        let number =
            self.calls.insert(NodeCall { slot, sub, admitted, is_refused: false, deadline });
        if let Some(stream) = slot.and_then(|index| self.slots.stream(index)) {
            stream.subs.push((sub, number));
            if !self.has_room(&request) {
                return self.wait_for_room(number, credentials, request);
            }
        } else {
            self.calls.detach(number);
        }
        self.ask(number, credentials, request);
    }

    pub(in crate::frontend) fn ask(
        &mut self,
        number: u32,
        credentials: &Credentials,
        request: Request,
    ) {
        self.has_asked = true;
        self.ctx.port.submit(self.call_id(number), credentials, request);
    }

    /// Whether the node was asked something since the last time.
    pub(in crate::frontend) fn take_asked(&mut self) -> bool {
        std::mem::take(&mut self.has_asked)
    }

    /// Too many writes or renewals are under way. The caller is told at the next housekeeping: one
    /// that tries again at once would fill the core with its attempts, and all others would wait.
    fn refuse_request(&mut self, index: usize, sub: SubcallId) {
        let (slot, deadline) = (Some(index), self.now);
        let call = NodeCall { slot, sub, admitted: None, is_refused: true, deadline };
        let number = self.calls.insert(call);
        if let Some(stream) = self.slots.stream(index) {
            stream.subs.push((sub, number));
            stream.asked = Default::default();
        }
        self.has_timed_calls = true;
        if self.calls.len() > DELAYED_REFUSALS_MAX {
            self.ctx.deliver(Delivery::Reply(self.call_id(number), Err(Reject::TooManyRequests)));
        }
    }

    fn call_id(&self, number: u32) -> CallId {
        CallId { connection: self.id, call: number }
    }

    fn call_of(&mut self, index: usize, sub: SubcallId) -> Option<u32> {
        let stream = self.slots.stream(index)?;
        stream.subs.iter().find(|(known, _)| *known == sub).map(|(_, number)| *number)
    }

    /// No stream waits for these any more.
    fn give_up(&mut self, numbers: impl IntoIterator<Item = u32>) {
        for number in numbers {
            self.calls.detach(number);
            self.ctx.port.gone(self.call_id(number));
        }
    }

    // --- from the node --------------------------------------------------------------------

    /// Takes everything the node has said.
    pub(in crate::frontend) fn take_mail(&mut self) {
        while let Some(delivery) = self.inbox.pop() {
            match delivery {
                Delivery::Reply(id, reply) => self.reply(id.call, reply),
                Delivery::Watch(id, message) => {
                    let call = self.calls.find(id.call);
                    let Some(NodeCall { slot: Some(index), sub, .. }) = call else {
                        continue;
                    };
                    self.count_watched(index, &message);
                    self.run(index, |machine, out| machine.on_watch(sub, message, out));
                }
            }
        }
    }

    fn reply(&mut self, number: u32, reply: Reply) {
        let Some(call) = self.calls.remove(number) else {
            return;
        };
        let is_too_many = matches!(reply, Err(Reject::TooManyRequests));
        if let Some(class) = call.admitted {
            self.ctx.port.shared().writes.release(1);
            // The refusals of all limiters pass here, those of another member too.
            self.ctx.meters.refused_writes[class as usize].add(u64::from(is_too_many));
        }
        let Some(index) = call.slot else {
            return;
        };
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        stream.subs.retain(|(_, known)| *known != number);
        let is_renewal = matches!(stream.kind, StreamKind::Grpc(KEEP_ALIVE, _)) && !call.is_refused;
        if (call.admitted.is_some() || is_renewal) && is_too_many {
            return self.refuse_request(index, call.sub);
        }
        if matches!(reply, Err(Reject::NoRoom)) && self.answer_in_pieces(index) {
            return;
        }
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        stream.tally.on_reply(&reply);
        let ns = self.now.since(stream.started);
        if let StreamKind::Grpc(RANGE, CallRole::Unary) = stream.kind {
            let meters = &self.ctx.meters;
            meters.ranges[usize::from(reply.is_ok())].observe_ns(ns);
            if ns > self.ctx.settings.warn_apply_ns {
                meters.slow_ranges.one();
            }
        }
        match &mut stream.kind {
            StreamKind::Grpc(method, CallRole::Unary) => {
                let method = *method;
                let asked = std::mem::take(&mut stream.asked);
                let settings = &self.ctx.settings;
                let slow = self.ctx.slow_call(self.now, method, ns);
                let slow = slow.map(|call| call.with_content(method, asked, &reply, settings));
                match reply {
                    Ok(answer) => self.answer_unary(index, method, answer, slow),
                    Err(reject) => {
                        self.end(index, reject.into());
                        slow.into_iter().for_each(|call| self.report_slow(index, call, true));
                    }
                }
            }
            StreamKind::Grpc(..) => {
                self.run(index, |machine, out| machine.on_reply(call.sub, reply, out));
            }
            StreamKind::Http(state) => {
                if let PlainRequest::Waiting(next) = std::mem::replace(state, PlainRequest::Ended) {
                    let step = next.resume(reply);
                    self.plain_step(index, step);
                }
            }
        }
    }

    pub(in crate::frontend) fn header(&self) -> Header {
        Header::new(&self.ctx.settings, self.ctx.port.shared().status.term())
    }

    // --- machines -------------------------------------------------------------------------

    /// Tells a stream's machine something and does what it wants done.
    pub(in crate::frontend) fn run(
        &mut self,
        index: usize,
        tell: impl FnOnce(&mut dyn CallMachine, &mut MachineActions<'_>),
    ) {
        let header = self.header();
        let mut list = std::mem::take(&mut self.scratch);
        if let Some(Stream { kind: StreamKind::Grpc(_, CallRole::Machine(machine)), .. }) =
            self.slots.stream(index)
        {
            tell(machine.as_mut(), &mut MachineActions::new(&self.ctx.settings, header, &mut list));
        }
        let credentials = self.credentials_of(index);
        for action in list.drain(..) {
            self.perform(index, &credentials, action);
        }
        self.scratch = list;
        self.resume_reading(index);
    }

    /// The credentials of a stream's requests.
    fn credentials_of(&mut self, index: usize) -> Credentials {
        self.slots.stream(index).map_or(Credentials::None, |stream| stream.credentials.clone())
    }

    fn perform(&mut self, index: usize, credentials: &Credentials, action: MachineAction) {
        match action {
            MachineAction::Submit(sub, request) => match (&request, self.call_of(index, sub)) {
                (Request::Watch(_), Some(number)) => {
                    self.count_request(index, &request);
                    self.ask(number, credentials, request);
                }
                (_, known) => {
                    assert!(known.is_none(), "a machine used the name of a request under way");
                    self.submit(Some(index), sub, credentials, request);
                }
            },
            MachineAction::GiveUp(sub) => {
                if let Some(number) = self.call_of(index, sub) {
                    if let Some(stream) = self.slots.stream(index) {
                        stream.subs.retain(|(_, known)| *known != number);
                    }
                    self.give_up([number]);
                }
            }
            MachineAction::Respond(message, drains) => self.respond(index, message, drains),
            MachineAction::RespondPart(message) => {
                self.queue(index, QueuedMessage { is_part: true, ..message.into() });
            }
            MachineAction::Drained(sub, bytes) => self.drain_watch(index, sub, bytes),
            MachineAction::End(status) => self.end(index, status),
        }
    }

    pub(in crate::frontend) fn drain_watch(&mut self, index: usize, sub: SubcallId, bytes: usize) {
        if let Some(number) = self.call_of(index, sub) {
            self.ctx.port.drained(self.call_id(number), bytes);
        }
    }

    /// Ends a turn: what was postponed is the start of the next.
    pub(in crate::frontend) fn end_turn(&mut self) {
        self.expanded = 0;
        for index in self.postponed.drain(..) {
            if let Some(slot) = self.slots.slot(index) {
                slot.waker.wake_by_ref();
            }
        }
    }

    /// Reads on where reading had stopped for want of room.
    pub(in crate::frontend) fn resume_reading(&mut self, index: usize) {
        let may_read = self.slots.may_read(index);
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        if let Some(stream) = slot.stream.as_mut()
            && stream.is_paused
            && may_read
        {
            // Not here: a machine may be answering from within its own message.
            stream.is_paused = false;
            slot.waker.wake_by_ref();
        }
    }

    // --- plain HTTP -----------------------------------------------------------------------

    pub(in crate::frontend) fn plain_step(&mut self, index: usize, step: HttpStep) {
        match step {
            HttpStep::Done(response) => self.plain_response(index, response),
            HttpStep::Call(call) => self.begin_json(index, *call),
            HttpStep::Ask(request, next) => {
                if let Some(Stream { kind: StreamKind::Http(state), .. }) = self.slots.stream(index)
                {
                    *state = PlainRequest::Waiting(next);
                    self.submit(Some(index), SubcallId(0), &Credentials::Member, request);
                }
            }
        }
    }

    pub(in crate::frontend) fn plain_response(
        &mut self,
        index: usize,
        response: http::Response<bytes::Bytes>,
    ) {
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        let Some(stream) = slot.stream.as_mut() else {
            return;
        };
        let (parts, body) = response.into_parts();
        stream.kind = StreamKind::Http(PlainRequest::Ended);
        stream.recv = None;
        self.ctx.hold_request_bytes(&mut stream.request_bytes, 0);
        stream.ending = Some(Ending::Http(Box::new(http::Response::from_parts(parts, ()))));
        if !body.is_empty() {
            self.slots.queue(self.now, index, GrpcMessage::text(body).into());
        }
        self.list(index);
    }

    // --- the end of streams ---------------------------------------------------------------

    /// Ends a call once its queue is written. What it has at the node is given up.
    pub(in crate::frontend) fn end(&mut self, index: usize, status: Status) {
        self.report_if_slow(index, &status);
        if !self.slots.waits_for_json(index) {
            self.forget_errand(index);
        }
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        let subs = std::mem::take(&mut stream.subs);
        match &mut stream.kind {
            StreamKind::Grpc(_, role) => *role = CallRole::Ended,
            StreamKind::Http(_) => {
                self.give_up(subs.into_iter().map(|(_, number)| number));
                let code = http::StatusCode::PAYLOAD_TOO_LARGE;
                return self.plain_response(index, plain(code, "request is too large\n"));
            }
        }
        if stream.ending.is_none() {
            stream.ending = Some(Ending::Grpc(status));
        }
        stream.recv = None;
        if stream.json.is_none() {
            self.ctx.hold_request_bytes(&mut stream.request_bytes, 0);
        }
        self.give_up(subs.into_iter().map(|(_, number)| number));
        self.list(index);
    }

    /// The server ends a call that would go on: its machine may tidy up first.
    pub(in crate::frontend) fn end_early(&mut self, index: usize, status: Status) {
        self.say_farewell(index);
        self.end(index, status);
    }

    /// The client is gone from a stream.
    pub(in crate::frontend) fn cancel(&mut self, index: usize) {
        self.say_farewell(index);
        if let Some(stream) = self.slots.stream(index) {
            let subs = std::mem::take(&mut stream.subs);
            self.give_up(subs.into_iter().map(|(_, number)| number));
        }
        self.remove(index, &Status::CANCELED);
    }

    /// A machine may ask for last things; no stream waits for their answers.
    fn say_farewell(&mut self, index: usize) {
        let header = self.header();
        let mut list = Vec::new();
        if let Some(Stream { kind: StreamKind::Grpc(_, CallRole::Machine(machine)), .. }) =
            self.slots.stream(index)
        {
            machine.on_cancel(&mut MachineActions::new(&self.ctx.settings, header, &mut list));
        }
        let credentials = self.credentials_of(index);
        for action in list {
            match action {
                MachineAction::Submit(sub, request) => {
                    self.submit(None, sub, &credentials, request)
                }
                MachineAction::GiveUp(_)
                | MachineAction::Respond(..)
                | MachineAction::RespondPart(_)
                | MachineAction::Drained(..)
                | MachineAction::End(_) => {}
            }
        }
    }

    /// Forgets a stream, whose call ended so.
    pub(in crate::frontend) fn remove(&mut self, index: usize, status: &Status) {
        self.report_if_slow(index, status);
        self.forget_errand(index);
        let Some(mut stream) = self.slots.remove(index) else {
            return;
        };
        self.ctx.hold_request_bytes(&mut stream.request_bytes, 0);
        self.leader_waiters -= usize::from(stream.requires_leader);
        self.deadlines -= usize::from(stream.deadline != Tick(u64::MAX));
        if let StreamKind::Grpc(method, _) = stream.kind {
            let ns = self.now.since(stream.started);
            self.ctx.meters.methods[method].ended(status.code, ns);
            self.count_end(&mut stream, ns);
            if let (Some(span), Some(tracer)) = (stream.span, &self.ctx.settings.tracer) {
                let (times, status) = ([stream.started, self.ctx.port.now()], status.clone());
                tracer.end(EndedSpan { span, method, times, status });
            }
        }
    }

    // --- messages out ---------------------------------------------------------------------

    /// Queues a message.
    pub(in crate::frontend) fn respond(
        &mut self,
        index: usize,
        message: GrpcMessage,
        drains: Option<(SubcallId, usize)>,
    ) {
        if message.remaining() > MESSAGE_BYTES_MAX {
            return self.end_early(index, Status::answer_too_large(message.remaining()));
        }
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        let Some(stream) = slot.stream.as_mut().filter(|stream| stream.ending.is_none()) else {
            return;
        };
        if stream.json.is_some() {
            return self.respond_in_json(index, QueuedMessage { drains, ..message.into() });
        }
        let message = self.ctx.compressor.borrow_mut().compress(stream.decoder.encoding(), message);
        self.queue(index, QueuedMessage { drains, ..message.into() });
    }

    pub(in crate::frontend) fn queue(&mut self, index: usize, queued: QueuedMessage) {
        self.count_answer(index, queued.message.remaining());
        self.slots.queue(self.now, index, queued);
        self.list(index);
    }

    /// Lists a stream that has something to write, by what comes next on it.
    pub(in crate::frontend) fn list(&mut self, index: usize) {
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        let is_small = slot.queue.front().is_none_or(|queued| queued.message.is_small());
        let Some(stream) = slot.stream.as_mut().filter(|stream| stream.listed == Listed::No) else {
            return;
        };
        if is_small {
            stream.listed = Listed::Small;
            self.small.push_back(index);
        } else {
            stream.listed = Listed::Bulk;
            self.bulk.push_back(index);
        }
    }

    // --- time and the end -----------------------------------------------------------------

    /// Ends what took too long.
    pub(in crate::frontend) fn keep_house(&mut self) {
        let now = self.now;
        let late: Vec<_> = self.calls.iter().filter(|(_, call)| call.deadline <= now).collect();
        for (number, call) in late {
            if call.is_refused {
                self.reply(number, Err(Reject::TooManyRequests));
            } else {
                self.ctx.port.gone(self.call_id(number));
                self.reply(number, Err(Reject::Timeout));
            }
        }
        self.has_timed_calls = self.calls.iter().any(|(_, call)| call.deadline != Tick(u64::MAX));
        self.end_unread();
        self.ask_waiting();
        let has_leader = self.ctx.port.shared().status.follows_leader();
        let since = if has_leader { None } else { self.leaderless_since.or(Some(now)) };
        self.leaderless_since = since;
        let leaderless_ms = LEADERLESS_POLLS * self.ctx.settings.election_timeout_ms;
        let is_leaderless = since.is_some_and(|since| since.plus_ms(leaderless_ms) <= now);
        if self.deadlines == 0 && !is_leaderless && !self.has_unfinished {
            return;
        }
        let open = |(_, stream): &(usize, &Stream)| stream.ending.is_none();
        let mut has_unfinished = false;
        let ends = |(index, stream): (usize, &Stream)| {
            let unfinished = stream.unfinished_since.filter(|_| stream.recv.is_some());
            has_unfinished |= unfinished.is_some();
            let rest_ms = time_for_request_ms(REQUEST_REST_MS, stream.request_bytes);
            if stream.deadline <= now {
                Some((index, Status::DEADLINE_EXCEEDED))
            } else if unfinished.is_some_and(|since| since.plus_ms(rest_ms) <= now) {
                Some((index, Status::REST_TOO_LATE))
            } else if stream.requires_leader && is_leaderless {
                Some((index, Reject::NoLeader.into()))
            } else {
                None
            }
        };
        let ended: Vec<_> = self.slots.iter().filter(open).filter_map(ends).collect();
        self.has_unfinished = has_unfinished;
        for (index, status) in ended {
            self.end_early(index, status);
        }
    }

    /// Ends what would not end by itself, once the member stops. True the first time.
    pub(in crate::frontend) fn stop(&mut self) -> bool {
        if self.is_stopping || !self.ctx.is_stopping() {
            return false;
        }
        self.is_stopping = true;
        let calls = &self.calls;
        let ends_by_itself = |stream: &Stream| {
            let is_timed = |(_, number): &(SubcallId, u32)| {
                calls.find(*number).is_some_and(|call| call.deadline != Tick(u64::MAX))
            };
            let is_asking = !stream.subs.is_empty() && stream.subs.iter().all(is_timed);
            let is_unary = matches!(stream.kind, StreamKind::Grpc(_, CallRole::Unary))
                && stream.subs.is_empty();
            // An errand reads its JSON.
            let is_converted = matches!(stream.kind, StreamKind::Http(PlainRequest::Ended));
            stream.ending.is_some() || is_converted || is_unary || (is_asking && !stream.is_bidi())
        };
        let endless =
            |(index, stream): (usize, &Stream)| (!ends_by_itself(stream)).then_some(index);
        let endless: Vec<usize> = self.slots.iter().filter_map(endless).collect();
        for index in endless {
            self.end_early(index, Reject::Stopped.into());
        }
        true
    }

    /// Sets what is handed over and not written, for the connection and its core.
    pub(in crate::frontend) fn set_unsent(&mut self, bytes: usize) {
        let account = self.ctx.unsent_bytes();
        let total = account.get() + bytes;
        assert!(total >= self.unsent, "a connection gives back what it was given");
        account.set(total - self.unsent);
        self.unsent = bytes;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let open: Vec<usize> = self.slots.iter().map(|(index, _)| index).collect();
        for index in open {
            self.cancel(index);
        }
        let admitted = self.calls.iter().filter(|(_, call)| call.admitted.is_some()).count();
        self.ctx.port.shared().writes.release(i64::try_from(admitted).unwrap_or(i64::MAX));
        self.set_unsent(0);
        self.ctx.meters.http2_connections.add(-1);
        if let Some(core) = self.moved_to {
            self.ctx.forward(self.id, core);
            self.ctx.meters.connections_moved.one();
        } else {
            self.ctx.close(self.id, self.calls.next_number());
            self.ctx.meters.connections_closed.one();
        }
    }
}
