//! What goes out. Small messages go first, bulk in slices, one stream after the other; nothing
//! is handed to h2 that the client has no window for, and only so much that is not yet written.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use h2::SendStream;
use http::{HeaderMap, Response};
use smallvec::SmallVec;

use super::connection::Connection;
use super::intake::{grpc_response, trailers_only};
use super::streams::{Ending, Listed, QueuedMessage, SendHalf, Stream, StreamKind, StreamSlot};
use crate::base::limits::{BULK_SLICE_BYTES, CONNECTION_UNSENT_BYTES_MAX};
use crate::frontend::machine::SubcallId;
use crate::frontend::status::Status;

/// Small messages of one stream that wait together leave as one DATA frame up to this.
const JOINED_BYTES_MAX: usize = 16 << 10;

/// Bytes of events that left, by the machine's name for the watch.
type Drains = SmallVec<[(SubcallId, usize); 1]>;

/// What has left a queue.
#[derive(Default)]
struct Left {
    /// Queued messages and parts of such.
    queued: usize,
    /// Whole messages of the API.
    messages: u64,
    /// Bytes that were held for the client.
    held: usize,
    drains: Drains,
}

/// What became of one attempt to write.
enum WriteStep {
    /// So many messages have left whole, with what that drains.
    Messages(u64, Drains),
    /// A part of a message has left.
    Slice,
    /// Nothing is left; the stream is closed.
    Closed,
    /// Nothing is left for now.
    Empty,
    /// The next message has to become JSON first.
    Convert,
    /// The client's window is used up.
    Window,
    /// Too much is unwritten; all streams wait.
    Unsent,
    /// The client has reset the stream.
    Reset,
}

impl Connection {
    /// Hands over what may be handed over. True if anything was.
    pub(in crate::frontend) fn write(&mut self) -> bool {
        let has_written = self.write_listed();
        self.tell_held();
        self.ask_waiting();
        has_written
    }

    fn write_listed(&mut self) -> bool {
        let mut has_written = false;
        while let Some(index) = self.small.pop_front() {
            match self.write_stream(index) {
                Some(wrote) => has_written |= wrote,
                None => return has_written,
            }
        }
        // One slice of each that is listed now; what is listed meanwhile has its next turn.
        for _ in 0..self.bulk.len() {
            let Some(index) = self.bulk.pop_front() else {
                break;
            };
            match self.write_stream(index) {
                Some(wrote) => has_written |= wrote,
                None => return has_written,
            }
        }
        has_written
    }

    /// Whether something waits that could be handed over.
    pub(in crate::frontend) fn has_output(&self) -> bool {
        !self.small.is_empty() || !self.bulk.is_empty()
    }

    /// Writes small messages of a stream, or one slice. None if all streams have to wait.
    fn write_stream(&mut self, index: usize) -> Option<bool> {
        let mut has_written = false;
        if let Some(stream) = self.slots.stream(index) {
            stream.listed = Listed::No;
        }
        loop {
            match self.step(index) {
                WriteStep::Messages(count, drains) => {
                    has_written = true;
                    self.messages_left(index, count, drains);
                    if self.is_bulk_next(index) {
                        self.list(index);
                        return Some(true);
                    }
                }
                WriteStep::Slice => {
                    self.list(index);
                    return Some(true);
                }
                WriteStep::Closed => {
                    let status = self.take_status(index);
                    self.remove(index, &status);
                    return Some(true);
                }
                WriteStep::Empty => return Some(has_written),
                WriteStep::Convert => {
                    self.convert_first(index);
                    return Some(has_written);
                }
                WriteStep::Window => {
                    if let Some(stream) = self.slots.stream(index) {
                        stream.listed = Listed::Window;
                    }
                    return Some(has_written);
                }
                WriteStep::Unsent => {
                    self.list_first(index);
                    return None;
                }
                WriteStep::Reset => {
                    self.cancel(index);
                    return Some(has_written);
                }
            }
        }
    }

    fn is_bulk_next(&mut self, index: usize) -> bool {
        let next = self.slots.slot(index).and_then(|slot| slot.queue.front());
        next.is_some_and(|queued| !queued.message.is_small())
    }

    fn list_first(&mut self, index: usize) {
        let is_bulk = self.is_bulk_next(index);
        if let Some(stream) = self.slots.stream(index) {
            if is_bulk {
                stream.listed = Listed::Bulk;
                self.bulk.push_front(index);
            } else {
                stream.listed = Listed::Small;
                self.small.push_front(index);
            }
        }
    }

    fn messages_left(&mut self, index: usize, count: u64, drains: Drains) {
        for (sub, bytes) in drains {
            self.drain_watch(index, sub, bytes);
        }
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        if let Some(Stream { kind: StreamKind::Grpc(method, _), text_permit, .. }) =
            &mut slot.stream
        {
            *text_permit = None;
            self.ctx.meters.methods[*method].sent.add(count);
        }
        if slot.queue.is_empty() {
            self.run(index, |machine, out| machine.on_drained(out));
        } else {
            self.resume_reading(index);
        }
    }

    fn take_status(&mut self, index: usize) -> Status {
        match self.slots.stream(index).and_then(|stream| stream.ending.take()) {
            Some(Ending::Grpc(status)) => status,
            _ => Status::OK,
        }
    }

    /// Bytes that may be handed over now: a connection that has nothing under way may always
    /// have a slice.
    fn allowance(&self) -> usize {
        if self.unsent == 0 {
            return BULK_SLICE_BYTES;
        }
        let own = CONNECTION_UNSENT_BYTES_MAX.saturating_sub(self.unsent);
        let share = self.ctx.settings.budget.unsent_bytes_per_core();
        let core = share.saturating_sub(self.ctx.unsent_bytes().get());
        own.min(core).min(BULK_SLICE_BYTES)
    }

    /// Tries to write the next thing on a stream.
    fn step(&mut self, index: usize) -> WriteStep {
        let allowance = self.allowance();
        let Some(slot) = self.slots.slot(index) else {
            return WriteStep::Empty;
        };
        let StreamSlot { stream: Some(stream), queue, waker, .. } = slot else {
            return WriteStep::Empty;
        };
        match queue.front() {
            None => return close(stream),
            Some(first) if first.needs_json => return WriteStep::Convert,
            Some(_) => {}
        }
        if allowance == 0 {
            return WriteStep::Unsent;
        }
        let Some(send) = open(stream) else {
            return WriteStep::Reset;
        };
        let wanted = wanted(queue).min(allowance);
        let granted = match grant(send, wanted, &mut Context::from_waker(waker)) {
            Poll::Ready(Some(granted)) => granted.min(wanted),
            Poll::Ready(None) => return WriteStep::Reset,
            Poll::Pending => return WriteStep::Window,
        };
        let mut left = Left::default();
        let bytes = take(queue, granted, &mut left);
        let is_sent = send.send_data(bytes, false).is_ok();
        stream.moved = self.now;
        self.slots.have_left(self.now, left.queued, left.held);
        if !is_sent {
            return WriteStep::Reset;
        }
        let Left { queued, messages, drains, .. } = left;
        let step =
            if queued > 0 { WriteStep::Messages(messages, drains) } else { WriteStep::Slice };
        self.ctx.meters.sent_bytes.add(granted as u64);
        self.set_unsent(self.unsent + granted);
        step
    }
}

/// What the next DATA frame should hold: one message, or the small ones that wait together.
fn wanted(queue: &VecDeque<QueuedMessage>) -> usize {
    let mut bytes = 0;
    for QueuedMessage { message, .. } in queue.iter().take_while(|queued| !queued.needs_json) {
        let more = bytes + message.remaining();
        if bytes > 0 && (!message.is_small() || more > JOINED_BYTES_MAX) {
            break;
        }
        bytes = more;
    }
    bytes
}

/// The first `granted` bytes of what waits.
fn take(queue: &mut VecDeque<QueuedMessage>, granted: usize, left: &mut Left) -> Bytes {
    let mut joined = BytesMut::new();
    let Left { drains, .. } = left;
    loop {
        let Some(queued) = queue.front_mut() else {
            return joined.freeze();
        };
        let bytes = queued.message.take(granted - joined.len());
        if queued.drains.is_none() {
            left.held += bytes.len();
        }
        if queued.message.remaining() == 0 {
            left.queued += 1;
            left.messages += u64::from(!queued.is_part);
            if let Some((sub, bytes)) = queued.drains.filter(|(_, bytes)| *bytes > 0) {
                match drains.iter_mut().find(|(known, _)| *known == sub) {
                    Some((_, sum)) => *sum += bytes,
                    None => drains.push((sub, bytes)),
                }
            }
            queue.pop_front();
        }
        if bytes.len() == granted {
            return bytes;
        }
        joined.reserve(granted);
        joined.extend_from_slice(&bytes);
        if joined.len() == granted {
            return joined.freeze();
        }
    }
}

/// The stream with its headers sent.
fn open(stream: &mut Stream) -> Option<&mut SendStream<Bytes>> {
    if let SendHalf::Fresh(send) = &mut stream.send {
        let response = match (&mut stream.json, &mut stream.ending) {
            (Some(json), _) => json.head(),
            (None, Some(Ending::Http(response))) => std::mem::take(&mut **response),
            (None, _) => grpc_response(stream.decoder.encoding()),
        };
        stream.send = SendHalf::Open(send.send_response(response, false).ok()?);
    }
    match &mut stream.send {
        SendHalf::Open(send) => Some(send),
        SendHalf::Fresh(_) | SendHalf::Closed => None,
    }
}

/// Sends what ends the stream, if it is to end.
fn close(stream: &mut Stream) -> WriteStep {
    let Some(ending) = &mut stream.ending else {
        return WriteStep::Empty;
    };
    if let (Some(json), Ending::Grpc(status)) = (&mut stream.json, &*ending) {
        close_json(&mut stream.send, json.end(status));
        stream.send = SendHalf::Closed;
        return WriteStep::Closed;
    }
    // An error says that the client has gone: the same end for us.
    match (&mut stream.send, ending) {
        (SendHalf::Fresh(send), Ending::Grpc(status)) => {
            let _ = send.send_response(trailers_only(status), true);
        }
        (SendHalf::Fresh(send), Ending::Http(response)) => {
            let _ = send.send_response(std::mem::take(&mut **response), true);
        }
        (SendHalf::Open(send), Ending::Grpc(status)) => {
            let mut trailers = HeaderMap::with_capacity(2);
            trailers.insert("grpc-status", status.code_value());
            if !status.message.is_empty() {
                trailers.insert("grpc-message", status.header_value());
            }
            let _ = send.send_trailers(trailers);
        }
        (SendHalf::Open(send), Ending::Http(_)) => {
            let _ = send.send_data(Bytes::new(), true);
        }
        (SendHalf::Closed, _) => {}
    }
    stream.send = SendHalf::Closed;
    WriteStep::Closed
}

/// Sends what ends a call in JSON: it has no trailers. An error says that the client has gone.
fn close_json(send: &mut SendHalf, (head, text): (Response<()>, Bytes)) {
    match send {
        SendHalf::Fresh(send) if text.is_empty() => {
            let _ = send.send_response(head, true);
        }
        SendHalf::Fresh(send) => {
            let sent = send.send_response(head, false);
            let _ = sent.and_then(|mut send| send.send_data(text, true));
        }
        SendHalf::Open(send) => {
            let _ = send.send_data(text, true);
        }
        SendHalf::Closed => {}
    }
}

/// How much of `wanted` the client has window for. Ready(None) if the stream is gone.
pub(in crate::frontend) fn grant(
    send: &mut SendStream<Bytes>,
    wanted: usize,
    cx: &mut Context<'_>,
) -> Poll<Option<usize>> {
    send.reserve_capacity(wanted);
    loop {
        let granted = send.capacity();
        if granted > 0 {
            return Poll::Ready(Some(granted));
        }
        match send.poll_capacity(cx) {
            Poll::Ready(Some(Ok(_))) => {}
            Poll::Ready(_) => return Poll::Ready(None),
            Poll::Pending => return Poll::Pending,
        }
    }
}
