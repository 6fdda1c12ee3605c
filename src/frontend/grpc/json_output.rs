//! Writes the answers of a JSON call. A long one waits in its stream's queue as a gRPC message, and
//! an errand converts it when it is the next to leave and has room.

use super::connection::Connection;
use super::streams::{Ending, QueuedMessage, StreamSlot};
use crate::base::answers::Reservation;
use crate::frontend::gateway::JSON_ON_CORE_BYTES_MAX;
use crate::frontend::message::GrpcMessage;
use crate::frontend::status::Status;

impl Connection {
    /// Queues an answer for a client that speaks JSON.
    pub(in crate::frontend) fn respond_in_json(&mut self, index: usize, queued: QueuedMessage) {
        let json = self.slots.stream(index).and_then(|stream| stream.json.as_mut());
        let Some(json) = json else { return };
        if queued.message.remaining() > JSON_ON_CORE_BYTES_MAX {
            return self.queue(index, QueuedMessage { needs_json: true, ..queued });
        }
        let text = json.message(queued.message, &self.ctx.settings);
        match text.and_then(|text| self.hold_text(index, text)) {
            Ok(message) => self.queue(index, QueuedMessage { message, ..queued }),
            Err(status) => self.end_early(index, status),
        }
    }

    /// Has the first message of a stream's queue converted, unless that has begun.
    pub(in crate::frontend) fn convert_first(&mut self, index: usize) {
        if self.has_errand(index) {
            return;
        }
        let Some(StreamSlot { stream: Some(stream), queue, .. }) = self.slots.slot(index) else {
            return;
        };
        if !stream.json.as_ref().is_some_and(|json| json.is_stream) {
            return self.convert_now(index);
        }
        let room = self.ctx.text_room.enter(queue[0].message.remaining());
        self.await_errand(index, room, move |this, permit| {
            let Some(stream) = this.slots.stream(index) else { return };
            stream.text_permit = Some(permit);
            this.convert_now(index);
        });
    }

    fn convert_now(&mut self, index: usize) {
        let json = self.slots.stream(index).and_then(|stream| stream.json.clone());
        let mut json = json.expect("only the answers of a JSON call wait to be converted");
        let message = self.slots.take_first(index);
        let (bytes, settings) = (message.remaining(), self.ctx.settings.clone());
        let mut held = Reservation::new(&self.ctx.port.shared().answers);
        held.set(bytes);
        let work = move || (json.message(message, &settings), json, held);
        self.send_errand(index, bytes, work, move |this, (text, json, _held)| {
            let Some(stream) = this.slots.stream(index) else { return };
            stream.json = Some(json);
            match text.and_then(|text| this.hold_text(index, text)) {
                Ok(text) => this.slots.restore_first(index, text),
                Err(status) => this.fail_queue(index, status),
            }
            this.list(index);
        });
    }

    /// Text is no reference to shared records, so the core's account holds that of a single answer.
    /// A stream's machine bounds the short ones that wait, and a long one has its room.
    fn hold_text(&mut self, index: usize, text: GrpcMessage) -> Result<GrpcMessage, Status> {
        let stream = self.slots.stream(index).ok_or(Status::CANCELED)?;
        let fits = stream.json.as_ref().is_some_and(|json| json.is_stream)
            || self.ctx.hold_request_bytes(&mut stream.request_bytes, text.remaining());
        if fits { Ok(text) } else { Err(Status::TOO_MANY_BYTES) }
    }

    /// Ends a call in place of all that waits in its queue, even if it had ended well.
    fn fail_queue(&mut self, index: usize, status: Status) {
        self.slots.clear_queue(index);
        match self.slots.stream(index).and_then(|stream| stream.ending.as_mut()) {
            Some(ending) => *ending = Ending::Grpc(status),
            None => self.end_early(index, status),
        }
    }
}
