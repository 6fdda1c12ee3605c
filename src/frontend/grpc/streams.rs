//! The streams and calls of one connection, as data.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use smallvec::SmallVec;

use super::frame::Decoder;
use super::recv_half::RecvHalf;
use super::tally::Tally;
use super::wakes::{SlotWake, Wakes};
use crate::base::Tick;
use crate::base::answers::{AnswerBudget, Reservation};
use crate::base::kube_key::Class;
use crate::base::limits::{SNAPSHOT_IDLE_MS, STREAM_QUEUE_MESSAGES_MAX};
use crate::base::number_hasher::NumberHasher;
use crate::frontend::gateway::JsonAnswers;
use crate::frontend::http_call::HttpContinuation;
use crate::frontend::machine::{CallMachine, SubcallId};
use crate::frontend::message::GrpcMessage;
use crate::frontend::methods::{Flow, METHODS, SNAPSHOT};
use crate::frontend::slow::RequestSummary;
use crate::frontend::spans::CallSpan;
use crate::frontend::status::Status;
use crate::frontend::text_room::TextPermit;
use crate::wire::auth::Credentials;
use crate::wire::call::Request;
use crate::wire::etcdserverpb::RangeRequest;

/// Messages that wait to be written on all streams of a connection. Above it only streams without
/// such a message are read.
const CONNECTION_QUEUE_MESSAGES_MAX: usize = 16 * STREAM_QUEUE_MESSAGES_MAX;

/// One HTTP/2 stream.
pub(in crate::frontend) struct Stream {
    pub(in crate::frontend) kind: StreamKind,
    /// The client's half, while it is read.
    pub(in crate::frontend) recv: Option<RecvHalf>,
    pub(in crate::frontend) decoder: Decoder,
    /// Bytes of it that the core's account holds.
    pub(in crate::frontend) request_bytes: usize,
    /// When the first byte came of a request that is not whole yet.
    pub(in crate::frontend) unfinished_since: Option<Tick>,
    pub(in crate::frontend) send: SendHalf,
    /// How answers are written for a client that speaks JSON.
    pub(in crate::frontend) json: Option<Box<JsonAnswers>>,
    /// The room for the text of the first message in its queue.
    pub(in crate::frontend) text_permit: Option<TextPermit>,
    /// How it ends, once its queue is empty.
    pub(in crate::frontend) ending: Option<Ending>,
    pub(in crate::frontend) listed: Listed,
    /// When bytes last left, or the first of those that wait were queued.
    pub(in crate::frontend) moved: Tick,
    /// The request, if it is for a list that may have to be answered in pieces.
    pub(in crate::frontend) list: Option<Box<RangeRequest>>,
    /// Not read because the machine or the queue is full.
    pub(in crate::frontend) is_paused: bool,
    /// Requests under way, by the machine's name and the connection's number.
    pub(in crate::frontend) subs: SmallVec<[(SubcallId, u32); 1]>,
    pub(in crate::frontend) started: Tick,
    /// The request of a unary call, for the log.
    pub(in crate::frontend) asked: RequestSummary,
    pub(in crate::frontend) tally: Tally,
    /// Of a call that is traced.
    pub(in crate::frontend) span: Option<Box<CallSpan>>,
    /// The client's own deadline.
    pub(in crate::frontend) deadline: Tick,
    pub(in crate::frontend) requires_leader: bool,
    pub(in crate::frontend) credentials: Credentials,
}

/// What a stream is.
pub(in crate::frontend) enum StreamKind {
    /// A gRPC call, by number of its method.
    Grpc(usize, CallRole),
    /// A plain HTTP request.
    Http(PlainRequest),
}

/// How a gRPC call is served.
pub(in crate::frontend) enum CallRole {
    Unary,
    Machine(Box<dyn CallMachine>),
    /// All that is left is to write.
    Ended,
}

/// A plain HTTP request.
pub(in crate::frontend) enum PlainRequest {
    /// Its body is still coming.
    Reading(Box<http::request::Parts>, BytesMut),
    /// The node is asked.
    Waiting(Box<dyn HttpContinuation>),
    /// All that is left is to write.
    Ended,
}

/// The server's half.
pub(in crate::frontend) enum SendHalf {
    /// Nothing was sent.
    Fresh(SendResponse<Bytes>),
    /// Headers were sent.
    Open(SendStream<Bytes>),
    /// Closed.
    Closed,
}

/// How a stream ends.
#[derive(Debug)]
pub(in crate::frontend) enum Ending {
    Grpc(Status),
    Http(Box<http::Response<()>>),
}

/// Where a stream with something to write stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::frontend) enum Listed {
    No,
    Small,
    Bulk,
    /// The client's window is used up; the slot's waker says when it is not.
    Window,
}

/// A message to write, and what its leaving drains.
#[derive(Debug)]
pub(in crate::frontend) struct QueuedMessage {
    pub(in crate::frontend) message: GrpcMessage,
    pub(in crate::frontend) drains: Option<(SubcallId, usize)>,
    /// More of the same gRPC message follows.
    pub(in crate::frontend) is_part: bool,
    /// It has to be converted to JSON before it leaves.
    pub(in crate::frontend) needs_json: bool,
}

impl From<GrpcMessage> for QueuedMessage {
    fn from(message: GrpcMessage) -> QueuedMessage {
        QueuedMessage { message, drains: None, is_part: false, needs_json: false }
    }
}

impl QueuedMessage {
    /// Bytes that count as held for the client. Events are shared by all watchers, and the hub
    /// bounds them.
    fn held(&self) -> usize {
        if self.drains.is_none() { self.message.remaining() } else { 0 }
    }
}

impl Stream {
    pub(in crate::frontend) fn new(
        kind: StreamKind,
        recv: RecvStream,
        send: SendResponse<Bytes>,
    ) -> Stream {
        Stream {
            kind,
            recv: Some(RecvHalf::new(recv)),
            decoder: Decoder::default(),
            request_bytes: 0,
            unfinished_since: None,
            send: SendHalf::Fresh(send),
            json: None,
            text_permit: None,
            ending: None,
            listed: Listed::No,
            moved: Tick(0),
            list: None,
            is_paused: false,
            subs: SmallVec::new(),
            started: Tick(0),
            asked: RequestSummary::Nothing,
            tally: Tally::default(),
            span: None,
            deadline: Tick(u64::MAX),
            requires_leader: false,
            credentials: Credentials::None,
        }
    }

    /// Whether the client may send several messages.
    pub(in crate::frontend) fn is_bidi(&self) -> bool {
        matches!(self.kind, StreamKind::Grpc(method, _) if METHODS[method].flow == Flow::BidiStream)
    }
}

/// A place for a stream, reused.
pub(in crate::frontend) struct StreamSlot {
    pub(in crate::frontend) stream: Option<Stream>,
    pub(in crate::frontend) queue: VecDeque<QueuedMessage>,
    pub(in crate::frontend) wake: Arc<SlotWake>,
    pub(in crate::frontend) waker: Waker,
}

/// All streams of a connection.
#[derive(Default)]
pub(in crate::frontend) struct Slots {
    slots: Vec<StreamSlot>,
    free: Vec<usize>,
    open: usize,
    /// Messages that wait to be written, and the bytes held for them.
    waiting: usize,
    held: usize,
    /// When bytes of any stream last left.
    moved: Tick,
}

impl Slots {
    pub(in crate::frontend) fn insert(&mut self, wakes: &Arc<Wakes>, stream: Stream) -> usize {
        self.open += 1;
        if let Some(index) = self.free.pop() {
            self.slots[index].stream = Some(stream);
            return index;
        }
        let index = self.slots.len();
        let wake = SlotWake::new(wakes, index);
        let waker = Waker::from(Arc::clone(&wake));
        self.slots.push(StreamSlot { stream: Some(stream), queue: VecDeque::new(), wake, waker });
        index
    }

    pub(in crate::frontend) fn remove(&mut self, index: usize) -> Option<Stream> {
        let stream = self.slots.get_mut(index)?.stream.take()?;
        self.clear_queue(index);
        self.free.push(index);
        self.open -= 1;
        Some(stream)
    }

    pub(in crate::frontend) fn slot(&mut self, index: usize) -> Option<&mut StreamSlot> {
        self.slots.get_mut(index)
    }

    pub(in crate::frontend) fn stream(&mut self, index: usize) -> Option<&mut Stream> {
        self.slots.get_mut(index).and_then(|slot| slot.stream.as_mut())
    }

    /// The open ones.
    pub(in crate::frontend) fn iter(&self) -> impl Iterator<Item = (usize, &Stream)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, slot)| Some((index, slot.stream.as_ref()?)))
    }

    pub(in crate::frontend) fn len(&self) -> usize {
        self.open
    }

    /// Whether a stream takes another message of the client.
    pub(in crate::frontend) fn may_read(&self, index: usize) -> bool {
        let Some(StreamSlot { stream: Some(stream), queue, .. }) = self.slots.get(index) else {
            return false;
        };
        let wants = match &stream.kind {
            StreamKind::Grpc(_, CallRole::Machine(machine)) => machine.wants_message(),
            StreamKind::Grpc(_, CallRole::Unary) | StreamKind::Http(PlainRequest::Reading(..)) => {
                true
            }
            _ => false,
        };
        let has_room =
            queue.len() < STREAM_QUEUE_MESSAGES_MAX && self.waiting < CONNECTION_QUEUE_MESSAGES_MAX;
        wants && (has_room || queue.is_empty())
    }

    /// Bytes that wait on the streams that are not read.
    pub(in crate::frontend) fn backlog(&self) -> usize {
        self.iter().filter_map(|(_, stream)| stream.recv.as_ref()).map(RecvHalf::backlog).sum()
    }

    /// Whether all streams can go on at another core.
    pub(in crate::frontend) fn may_move(&self) -> bool {
        self.iter().all(|(_, stream)| match &stream.kind {
            _ if stream.text_permit.is_some() => false,
            StreamKind::Grpc(_, CallRole::Machine(machine)) => machine.may_move(),
            _ => true,
        })
    }

    /// What the core's account holds for all streams.
    pub(in crate::frontend) fn request_bytes(&self) -> usize {
        self.iter().map(|(_, stream)| stream.request_bytes).sum()
    }

    /// Lays a message before a stream's client.
    pub(in crate::frontend) fn queue(&mut self, now: Tick, index: usize, queued: QueuedMessage) {
        let Some(slot) = self.slots.get_mut(index) else {
            return;
        };
        if let Some(stream) = slot.stream.as_mut().filter(|_| slot.queue.is_empty()) {
            stream.moved = now;
        }
        self.waiting += 1;
        self.held += queued.held();
        slot.queue.push_back(queued);
    }

    pub(in crate::frontend) fn clear_queue(&mut self, index: usize) {
        let queue = &mut self.slots[index].queue;
        self.waiting -= queue.len();
        self.held -= queue.drain(..).map(|queued| queued.held()).sum::<usize>();
    }

    /// Whether the next message of a stream has yet to be converted to JSON.
    pub(in crate::frontend) fn waits_for_json(&self, index: usize) -> bool {
        let first = self.slots.get(index).and_then(|slot| slot.queue.front());
        first.is_some_and(|first| first.needs_json)
    }

    /// Takes that message out. It keeps its place in the queue.
    pub(in crate::frontend) fn take_first(&mut self, index: usize) -> GrpcMessage {
        let first = &mut self.slots[index].queue[0];
        self.held -= first.held();
        std::mem::replace(&mut first.message, GrpcMessage::text(Bytes::new()))
    }

    /// Puts its text into that place.
    pub(in crate::frontend) fn restore_first(&mut self, index: usize, text: GrpcMessage) {
        let first = &mut self.slots[index].queue[0];
        (first.message, first.needs_json) = (text, false);
        self.held += first.held();
    }

    /// So many queued messages have left, and so many bytes that were held.
    pub(in crate::frontend) fn have_left(&mut self, now: Tick, messages: usize, held: usize) {
        self.moved = now;
        self.waiting -= messages;
        self.held -= held;
    }

    /// Bytes held for answers that the client has not taken.
    pub(in crate::frontend) fn held(&self) -> usize {
        self.held
    }

    /// Whether a message waits to be written.
    pub(in crate::frontend) fn has_waiting(&self) -> bool {
        self.waiting > 0
    }

    /// Streams with messages of which the client has taken nothing for too long.
    pub(in crate::frontend) fn unread(&self, now: Tick, timeout_ms: u64) -> Vec<usize> {
        if self.waiting == 0 {
            return Vec::new();
        }
        let is_unread = |(index, slot): (usize, &StreamSlot)| {
            let stream = slot.stream.as_ref().filter(|_| !slot.queue.is_empty())?;
            let patience_ms = match stream.kind {
                StreamKind::Grpc(SNAPSHOT, _) => SNAPSHOT_IDLE_MS.max(timeout_ms),
                _ => timeout_ms,
            };
            // A stream that only waits for its turn is not at fault while the client reads others.
            let moved = match stream.listed {
                Listed::Small | Listed::Bulk => stream.moved.max(self.moved),
                Listed::No | Listed::Window => stream.moved,
            };
            (moved.plus_ms(patience_ms) <= now).then_some(index)
        };
        self.slots.iter().enumerate().filter_map(is_unread).collect()
    }
}

/// One request at the node.
#[derive(Clone, Copy, Debug)]
pub(in crate::frontend) struct NodeCall {
    /// The stream that waits for it; none after that stream has ended.
    pub(in crate::frontend) slot: Option<usize>,
    pub(in crate::frontend) sub: SubcallId,
    /// Its class, if it counts among the admitted writes.
    pub(in crate::frontend) admitted: Option<Class>,
    /// It is refused, and its client is told at the next housekeeping.
    pub(in crate::frontend) is_refused: bool,
    pub(in crate::frontend) deadline: Tick,
}

/// All requests of a connection at the node.
#[derive(Debug, Default)]
pub(in crate::frontend) struct Calls {
    calls: HashMap<u32, NodeCall, BuildHasherDefault<NumberHasher>>,
    next: u32,
}

impl Calls {
    pub(in crate::frontend) fn starting_at(next: u32) -> Calls {
        Calls { calls: HashMap::default(), next }
    }

    /// A number that no call under way has.
    pub(in crate::frontend) fn insert(&mut self, call: NodeCall) -> u32 {
        while self.calls.contains_key(&self.next) {
            self.next = self.next.wrapping_add(1);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.calls.insert(number, call);
        number
    }

    pub(in crate::frontend) fn next_number(&self) -> u32 {
        self.next
    }

    pub(in crate::frontend) fn find(&self, number: u32) -> Option<NodeCall> {
        self.calls.get(&number).copied()
    }

    pub(in crate::frontend) fn remove(&mut self, number: u32) -> Option<NodeCall> {
        self.calls.remove(&number)
    }

    /// No stream waits for it any more. It stays if it counts as admitted, until it is answered.
    pub(in crate::frontend) fn detach(&mut self, number: u32) {
        if let Some(call) = self.calls.get_mut(&number) {
            call.slot = None;
            if call.admitted.is_none() {
                self.calls.remove(&number);
            }
        }
    }

    pub(in crate::frontend) fn iter(&self) -> impl Iterator<Item = (u32, NodeCall)> {
        self.calls.iter().map(|(number, call)| (*number, *call))
    }

    pub(in crate::frontend) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(in crate::frontend) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }
}

/// One connection's part in the account of answers.
#[derive(Debug)]
pub(in crate::frontend) struct Room {
    /// What the account holds for this connection.
    pub(in crate::frontend) held: Reservation,
    /// Calls that wait for room, the oldest first.
    pub(in crate::frontend) waiting: VecDeque<(u32, Credentials, Request)>,
}

impl Room {
    pub(in crate::frontend) fn new(answers: &Arc<AnswerBudget>) -> Room {
        Room { held: Reservation::new(answers), waiting: VecDeque::new() }
    }
}
