//! Room for answers that clients do not take: which calls wait for it, which lists are answered in
//! pieces, and when a client loses a stream that it does not read.

use h2::Reason;

use super::connection::Connection;
use super::streams::{CallRole, SendHalf, StreamKind};
use crate::frontend::machine::SubcallId;
use crate::frontend::services::large_range::{LargeRange, is_divisible};
use crate::wire::auth::Credentials;
use crate::wire::call::Request;

/// Answers queued on one connection while half of the room is taken. Above it further lists wait.
const CONNECTION_ANSWERS_BYTES_MAX: usize = 4 << 20;
/// A connection tells the account of changes from this on.
const ANSWERS_GRAIN_BYTES: usize = 16 << 10;

impl Connection {
    /// Asks for the one answer of a call. While memory is short, a list is answered in pieces from
    /// the start.
    pub(in crate::frontend) fn ask_unary(&mut self, index: usize, request: Request) {
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        let credentials = stream.credentials.clone();
        // An answer in JSON is read as a whole, and bounded by the room.
        if let Request::Range(range) = &request
            && is_divisible(range)
            && stream.json.is_none()
        {
            stream.list = Some(Box::new(range.clone()));
            if self.ctx.port.shared().answers.is_tight() {
                self.answer_in_pieces(index);
                return;
            }
        }
        self.submit(Some(index), SubcallId(0), &credentials, request);
    }

    /// Answers a list in pieces. False if the call is none.
    pub(in crate::frontend) fn answer_in_pieces(&mut self, index: usize) -> bool {
        let Some(stream) = self.slots.stream(index) else {
            return false;
        };
        let (StreamKind::Grpc(_, role), Some(list)) = (&mut stream.kind, stream.list.take()) else {
            return false;
        };
        *role = CallRole::Machine(Box::new(LargeRange::new(*list)));
        self.run(index, |machine, out| machine.on_drained(out));
        true
    }

    /// Whether a request may be made now. While half of the room is taken, a client that leaves
    /// much unread gets no further list, nor piece of one. It gets single values until all is
    /// taken.
    pub(in crate::frontend) fn has_room(&self, request: &Request) -> bool {
        let Request::Range(range) = request else {
            return true;
        };
        let answers = &self.ctx.port.shared().answers;
        if !answers.is_tight() {
            return true;
        }
        let is_list = !range.range_end.is_empty() && !range.count_only;
        self.slots.held() <= CONNECTION_ANSWERS_BYTES_MAX || !is_list && !answers.is_full()
    }

    /// Keeps a request until there is room. Its time limit runs meanwhile.
    pub(in crate::frontend) fn wait_for_room(
        &mut self,
        number: u32,
        credentials: &Credentials,
        request: Request,
    ) {
        self.room.waiting.push_back((number, credentials.clone(), request));
    }

    /// Makes the requests for which there is room now.
    pub(in crate::frontend) fn ask_waiting(&mut self) {
        while let Some((number, _, request)) = self.room.waiting.front() {
            let is_wanted = self.calls.find(*number).is_some_and(|call| call.slot.is_some());
            if is_wanted && !self.has_room(request) {
                return;
            }
            if let Some((number, credentials, request)) = self.room.waiting.pop_front()
                && is_wanted
            {
                self.ask(number, &credentials, request);
            }
        }
    }

    /// Tells the account what is queued here. Small answers leave in the turn in which they come
    /// and are never told.
    pub(in crate::frontend) fn tell_held(&mut self) {
        let (held, told) = (self.slots.held(), self.room.held.bytes());
        let is_over = held == 0 && told > 0;
        if is_over || held.abs_diff(told) >= ANSWERS_GRAIN_BYTES {
            self.room.held.set(held);
        }
    }

    /// Ends the streams whose clients have taken nothing for too long.
    pub(in crate::frontend) fn end_unread(&mut self) {
        for index in self.slots.unread(self.now, self.ctx.settings.unread_timeout_ms) {
            if let Some(stream) = self.slots.stream(index)
                && let SendHalf::Open(send) = &mut stream.send
            {
                // Of all reasons the one after which etcd's clients open a watch again.
                send.send_reset(Reason::INTERNAL_ERROR);
            }
            self.cancel(index);
        }
    }
}
