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
use super::gateway::JsonAnswers;
use super::http_call::HttpContinuation;
use super::machine::{CallMachine, SubcallId};
use super::message::GrpcMessage;
use super::methods::{Flow, METHODS, SNAPSHOT};
use super::slow::RequestSummary;
use super::status::Status;
use super::wakes::{SlotWake, Wakes};
use crate::base::Tick;
use crate::base::answers::{AnswerBudget, Reservation};
use crate::base::limits::{ANSWER_IDLE_MS, SNAPSHOT_IDLE_MS, STREAM_QUEUE_MESSAGES_MAX};
use crate::base::number_hasher::NumberHasher;
use crate::wire::auth::Credentials;
use crate::wire::call::Request;
use crate::wire::etcdserverpb::RangeRequest;

/// One HTTP/2 stream.
pub(super) struct Stream {
    pub(super) kind: StreamKind,
    /// The client's half, while it is read.
    pub(super) recv: Option<RecvStream>,
    pub(super) decoder: Decoder,
    /// Bytes of it that the core's account holds.
    pub(super) request_bytes: usize,
    /// When the first byte came of a request that is not whole yet.
    pub(super) unfinished_since: Option<Tick>,
    pub(super) send: SendHalf,
    /// How answers are written for a client that speaks JSON.
    pub(super) json: Option<Box<JsonAnswers>>,
    /// How it ends, once its queue is empty.
    pub(super) ending: Option<Ending>,
    pub(super) listed: Listed,
    /// When bytes last left, or the first of those that wait were queued.
    pub(super) moved: Tick,
    /// The request, if it is for a list that may have to be answered in pieces.
    pub(super) list: Option<Box<RangeRequest>>,
    /// Not read because the machine or the queue is full.
    pub(super) is_paused: bool,
    /// Requests under way, by the machine's name and the connection's number.
    pub(super) subs: SmallVec<[(SubcallId, u32); 1]>,
    pub(super) started: Tick,
    /// The request of a unary call, for the log.
    pub(super) asked: RequestSummary,
    /// The client's own deadline.
    pub(super) deadline: Tick,
    pub(super) requires_leader: bool,
    pub(super) credentials: Credentials,
}

/// What a stream is.
pub(super) enum StreamKind {
    /// A gRPC call, by number of its method.
    Grpc(usize, CallRole),
    /// A plain HTTP request.
    Http(PlainRequest),
}

/// How a gRPC call is served.
pub(super) enum CallRole {
    Unary,
    Machine(Box<dyn CallMachine>),
    /// All that is left is to write.
    Ended,
}

/// A plain HTTP request.
pub(super) enum PlainRequest {
    /// Its body is still coming.
    Reading(Box<http::request::Parts>, BytesMut),
    /// The node is asked.
    Waiting(Box<dyn HttpContinuation>),
    /// All that is left is to write.
    Ended,
}

/// The server's half.
pub(super) enum SendHalf {
    /// Nothing was sent.
    Fresh(SendResponse<Bytes>),
    /// Headers were sent.
    Open(SendStream<Bytes>),
    /// Closed.
    Closed,
}

/// How a stream ends.
#[derive(Debug)]
pub(super) enum Ending {
    Grpc(Status),
    Http(Box<http::Response<()>>),
}

/// Where a stream with something to write stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    No,
    Small,
    Bulk,
    /// The client's window is used up; the slot's waker says when it is not.
    Window,
}

/// A message to write, and what its leaving drains.
#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub(super) message: GrpcMessage,
    pub(super) drains: Option<(SubcallId, usize)>,
    /// More of the same gRPC message follows.
    pub(super) is_part: bool,
}

impl QueuedMessage {
    /// Bytes that count as held for the client. Events are shared by all watchers, and the hub
    /// bounds them.
    fn held(&self) -> usize {
        if self.drains.is_none() { self.message.remaining() } else { 0 }
    }
}

impl Stream {
    pub(super) fn new(kind: StreamKind, recv: RecvStream, send: SendResponse<Bytes>) -> Stream {
        Stream {
            kind,
            recv: Some(recv),
            decoder: Decoder::default(),
            request_bytes: 0,
            unfinished_since: None,
            send: SendHalf::Fresh(send),
            json: None,
            ending: None,
            listed: Listed::No,
            moved: Tick(0),
            list: None,
            is_paused: false,
            subs: SmallVec::new(),
            started: Tick(0),
            asked: RequestSummary::Nothing,
            deadline: Tick(u64::MAX),
            requires_leader: false,
            credentials: Credentials::None,
        }
    }

    /// Whether the client may send several messages.
    pub(super) fn is_bidi(&self) -> bool {
        matches!(self.kind, StreamKind::Grpc(method, _) if METHODS[method].flow == Flow::BidiStream)
    }
}

/// A place for a stream, reused.
pub(super) struct StreamSlot {
    pub(super) stream: Option<Stream>,
    pub(super) queue: VecDeque<QueuedMessage>,
    pub(super) wake: Arc<SlotWake>,
    pub(super) waker: Waker,
}

impl StreamSlot {
    /// Whether the stream takes another message of the client.
    pub(super) fn may_read(&self) -> bool {
        let wants = match self.stream.as_ref().map(|stream| &stream.kind) {
            Some(StreamKind::Grpc(_, CallRole::Machine(machine))) => machine.wants_message(),
            Some(
                StreamKind::Grpc(_, CallRole::Unary) | StreamKind::Http(PlainRequest::Reading(..)),
            ) => true,
            _ => false,
        };
        wants && self.queue.len() < STREAM_QUEUE_MESSAGES_MAX
    }
}

/// All streams of a connection.
#[derive(Default)]
pub(super) struct Slots {
    slots: Vec<StreamSlot>,
    free: Vec<usize>,
    open: usize,
    /// Messages that wait to be written, and the bytes held for them.
    waiting: usize,
    held: usize,
}

impl Slots {
    pub(super) fn insert(&mut self, wakes: &Arc<Wakes>, stream: Stream) -> usize {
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

    pub(super) fn remove(&mut self, index: usize) -> Option<Stream> {
        let slot = self.slots.get_mut(index)?;
        let stream = slot.stream.take()?;
        self.waiting -= slot.queue.len();
        self.held -= slot.queue.drain(..).map(|queued| queued.held()).sum::<usize>();
        self.free.push(index);
        self.open -= 1;
        Some(stream)
    }

    pub(super) fn slot(&mut self, index: usize) -> Option<&mut StreamSlot> {
        self.slots.get_mut(index)
    }

    pub(super) fn stream(&mut self, index: usize) -> Option<&mut Stream> {
        self.slots.get_mut(index).and_then(|slot| slot.stream.as_mut())
    }

    /// The open ones.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Stream)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, slot)| Some((index, slot.stream.as_ref()?)))
    }

    pub(super) fn len(&self) -> usize {
        self.open
    }

    /// Whether all streams can go on at another core.
    pub(super) fn may_move(&self) -> bool {
        self.iter().all(|(_, stream)| match &stream.kind {
            StreamKind::Grpc(_, CallRole::Machine(machine)) => machine.may_move(),
            _ => true,
        })
    }

    /// What the core's account holds for all streams.
    pub(super) fn request_bytes(&self) -> usize {
        self.iter().map(|(_, stream)| stream.request_bytes).sum()
    }

    /// Lays a message before a stream's client.
    pub(super) fn queue(&mut self, now: Tick, index: usize, queued: QueuedMessage) {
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

    /// So many queued messages have left, and so many bytes that were held.
    pub(super) fn have_left(&mut self, messages: usize, held: usize) {
        self.waiting -= messages;
        self.held -= held;
    }

    /// Bytes held for answers that the client has not taken.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// Whether a message waits to be written.
    pub(super) fn has_waiting(&self) -> bool {
        self.waiting > 0
    }

    /// Streams with messages of which the client has taken nothing for too long.
    pub(super) fn unread(&self, now: Tick) -> Vec<usize> {
        if self.waiting == 0 {
            return Vec::new();
        }
        let is_unread = |(index, slot): (usize, &StreamSlot)| {
            let stream = slot.stream.as_ref().filter(|_| !slot.queue.is_empty())?;
            let patience_ms = match stream.kind {
                StreamKind::Grpc(SNAPSHOT, _) => SNAPSHOT_IDLE_MS,
                _ => ANSWER_IDLE_MS,
            };
            (stream.moved.plus_ms(patience_ms) <= now).then_some(index)
        };
        self.slots.iter().enumerate().filter_map(is_unread).collect()
    }
}

/// One request at the node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeCall {
    /// The stream that waits for it; none after that stream has ended.
    pub(super) slot: Option<usize>,
    pub(super) sub: SubcallId,
    /// It counts among the admitted writes.
    pub(super) is_admitted: bool,
    /// It is refused, and its client is told at the next housekeeping.
    pub(super) is_refused: bool,
    pub(super) deadline: Tick,
}

/// All requests of a connection at the node.
#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: HashMap<u32, NodeCall, BuildHasherDefault<NumberHasher>>,
    next: u32,
}

impl Calls {
    pub(super) fn starting_at(next: u32) -> Calls {
        Calls { calls: HashMap::default(), next }
    }

    /// A number that no call under way has.
    pub(super) fn insert(&mut self, call: NodeCall) -> u32 {
        while self.calls.contains_key(&self.next) {
            self.next = self.next.wrapping_add(1);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.calls.insert(number, call);
        number
    }

    pub(super) fn next_number(&self) -> u32 {
        self.next
    }

    pub(super) fn find(&self, number: u32) -> Option<NodeCall> {
        self.calls.get(&number).copied()
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<NodeCall> {
        self.calls.remove(&number)
    }

    /// No stream waits for it any more. It stays if it counts as admitted, until it is answered.
    pub(super) fn detach(&mut self, number: u32) {
        if let Some(call) = self.calls.get_mut(&number) {
            call.slot = None;
            if !call.is_admitted {
                self.calls.remove(&number);
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, NodeCall)> {
        self.calls.iter().map(|(number, call)| (*number, *call))
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }
}

/// One connection's part in the account of answers.
#[derive(Debug)]
pub(super) struct Room {
    /// What the account holds for this connection.
    pub(super) held: Reservation,
    /// Calls that wait for room, the oldest first.
    pub(super) waiting: VecDeque<(u32, Credentials, Request)>,
}

impl Room {
    pub(super) fn new(answers: &Arc<AnswerBudget>) -> Room {
        Room { held: Reservation::new(answers), waiting: VecDeque::new() }
    }
}
