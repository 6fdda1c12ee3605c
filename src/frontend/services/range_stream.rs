//! RangeStream: a Range whose answer comes in chunks, all as of one revision. Each chunk is an
//! ordinary Range. The next one is read while one is sent, but not while two wait for the client.

use bytes::Bytes;

use super::check;
use super::kv::{range_len, write_range};
use super::pages::RangePager;
use super::request::decode;
use crate::base::Revision;
use crate::base::reject::Reject;
use crate::frontend::header::Header;
use crate::frontend::machine::{CallMachine, MachineActions, SubcallId};
use crate::frontend::message::{GrpcMessage, MessageWriter, field_len};
use crate::frontend::status::{Code, Status};
use crate::wire::call::{Answer, RangeAnswer, Reply, Request};
use crate::wire::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

/// Keys of the first chunk of a RangeStream.
const RANGE_STREAM_FIRST_KEYS: i64 = 10;
/// Nothing is read ahead of a longer chunk. The request could wait for the room that this chunk
/// takes, until its time is over.
const READ_AHEAD_BYTES_MAX: usize = 3 << 20;

const CHUNK: SubcallId = SubcallId(0);

/// One RangeStream call.
#[derive(Debug, Default)]
pub struct RangeStream {
    chunks: RangePager,
    /// The store's revision at the first chunk.
    revision: Option<Revision>,
    streamed: u64,
    /// A chunk has not left yet.
    is_sending: bool,
    /// The next chunk is asked for when all have left.
    is_held_up: bool,
}

impl RangeStream {
    /// A call that has yet to be asked for something.
    #[must_use]
    pub fn new() -> RangeStream {
        RangeStream::default()
    }

    fn start(&mut self, message: Bytes) -> Result<(), Status> {
        let mut request: pb::RangeRequest = decode(message)?;
        check::range(&mut request)?;
        if has_custom_order(&request) {
            let text = "RangeStream does not support custom sort orders";
            return Err(Status::fixed(Code::Unimplemented, text));
        }
        if has_revision_filter(&request) {
            let text = "RangeStream does not support revision filters";
            return Err(Status::fixed(Code::Unimplemented, text));
        }
        self.chunks = RangePager::new(request, RANGE_STREAM_FIRST_KEYS);
        Ok(())
    }

    fn ask(&mut self, out: &mut MachineActions<'_>) {
        out.submit(CHUNK, Request::Range(self.chunks.request()));
    }

    fn take(&mut self, answer: RangeAnswer, out: &mut MachineActions<'_>) {
        let revision = *self.revision.get_or_insert(answer.revision);
        let keys = answer.keys();
        if self.chunks.pass(&answer) {
            let count = self.streamed + answer.count;
            let whole = RangeAnswer { revision, count, ..answer };
            out.finish(chunk(Some(&out.header), whole));
            return;
        }
        self.streamed += keys;
        let part = RangeAnswer { more: false, count: 0, ..answer };
        let message = chunk(None, part);
        // Chunks grow or shrink towards the size of the largest request.
        self.chunks.resize(message.remaining(), out.settings.request_bytes_max);
        self.is_held_up = self.is_sending || message.remaining() > READ_AHEAD_BYTES_MAX;
        self.is_sending = true;
        out.respond(message);
        if !self.is_held_up {
            self.ask(out);
        }
    }
}

impl CallMachine for RangeStream {
    fn may_move(&self) -> bool {
        true
    }

    fn on_message(&mut self, message: Bytes, out: &mut MachineActions<'_>) {
        match self.start(message) {
            Ok(()) => self.ask(out),
            Err(status) => out.end(status),
        }
    }

    fn on_reply(&mut self, _sub: SubcallId, reply: Reply, out: &mut MachineActions<'_>) {
        match reply {
            Ok(Answer::Range(answer)) => self.take(answer, out),
            Ok(_) => unreachable!("a Range is answered by a Range"),
            Err(Reject::NoRoom) if self.chunks.shrink() => self.ask(out),
            Err(reject) => out.end(reject.into()),
        }
    }

    fn on_drained(&mut self, out: &mut MachineActions<'_>) {
        self.is_sending = false;
        if std::mem::take(&mut self.is_held_up) {
            self.ask(out);
        }
    }
}

/// Whether the client names an order other than the ascending one of keys. A target alone names
/// none: as for a Range, the answer is then sorted by it.
fn has_custom_order(request: &pb::RangeRequest) -> bool {
    match request.sort_order() {
        SortOrder::None => false,
        SortOrder::Ascend => request.sort_target() != SortTarget::Key,
        SortOrder::Descend => true,
    }
}

fn has_revision_filter(request: &pb::RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// A RangeStreamResponse: keys alone, or the last one with everything.
fn chunk(header: Option<&Header>, answer: RangeAnswer) -> GrpcMessage {
    let header = header.map(|header| header.at(answer.revision));
    let len = header.map_or(0, |header| header.field_len()) + range_len(&answer);
    let mut writer = MessageWriter::new(field_len(len));
    writer.embedded(1, len);
    if let Some(header) = header {
        header.write(&mut writer);
    }
    write_range(&mut writer, answer);
    writer.finish()
}

#[cfg(test)]
mod tests;
