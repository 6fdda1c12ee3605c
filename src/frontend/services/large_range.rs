//! A Range whose answer is too large to be held: one message that is written in pieces. Its length
//! stands before it. So the range is read twice, as of one revision: first to measure it, then to
//! send it as the client takes it.

use bytes::Bytes;

use super::kv::{kvs_len, range_response, write_range};
use super::pages::RangePager;
use crate::base::Revision;
use crate::base::limits::ANSWER_PIECE_BYTES;
use crate::base::reject::Reject;
use crate::frontend::machine::{CallMachine, MachineActions, SubcallId};
use crate::frontend::message::{MESSAGE_BYTES_MAX, MessageWriter, PREFIX_BYTES, int_len};
use crate::frontend::status::{Code, Status};
use crate::wire::call::{Answer, RangeAnswer, Reply, Request};
use crate::wire::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

/// Keys of the first piece.
const ANSWER_PIECE_FIRST_KEYS: i64 = 10;

const PAGE: SubcallId = SubcallId(0);

/// One such call.
#[derive(Debug)]
pub(in crate::frontend) struct LargeRange {
    request: pb::RangeRequest,
    pages: RangePager,
    /// The store's revision at the first page.
    revision: Option<Revision>,
    count: u64,
    more: bool,
    /// Bytes of the records in the message: those measured so far, then those still to be sent.
    bytes: usize,
    is_sending: bool,
    /// The next page has to be asked for when the client has taken what waits.
    is_between_pages: bool,
}

/// Whether the answer can be written in pieces: its records come by key and none is left out.
pub(in crate::frontend) fn is_divisible(request: &pb::RangeRequest) -> bool {
    let is_filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    let is_by_key =
        request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend;
    !request.range_end.is_empty() && !request.count_only && is_by_key && !is_filtered
}

impl LargeRange {
    /// A call that begins with the first `on_drained`.
    pub(in crate::frontend) fn new(request: pb::RangeRequest) -> LargeRange {
        LargeRange {
            pages: RangePager::new(request.clone(), ANSWER_PIECE_FIRST_KEYS),
            request,
            revision: None,
            count: 0,
            more: false,
            bytes: 0,
            is_sending: false,
            is_between_pages: true,
        }
    }

    fn ask(&mut self, out: &mut MachineActions<'_>) {
        self.is_between_pages = false;
        out.submit(PAGE, Request::Range(self.pages.request()));
    }

    /// Notes what a page adds to the message. Its records are dropped, but for a range that fits
    /// one page.
    fn measure(&mut self, page: RangeAnswer, out: &mut MachineActions<'_>) {
        let bytes = kvs_len(&page);
        let is_last = self.pages.pass(&page);
        self.bytes += bytes;
        self.more = page.more;
        if self.revision.is_none() {
            if is_last {
                return out.finish(range_response(&out.header, page));
            }
            (self.revision, self.count) = (Some(page.revision), page.count);
        }
        if is_last {
            return self.begin(out);
        }
        self.pages.resize(bytes, ANSWER_PIECE_BYTES);
        self.ask(out);
    }

    /// Everything is measured: writes what precedes the records.
    fn begin(&mut self, out: &mut MachineActions<'_>) {
        let revision = self.revision.unwrap_or_default();
        let header = out.header.at(revision);
        let bytes = header.field_len() + self.bytes + self.last_fields_len();
        if PREFIX_BYTES + bytes > MESSAGE_BYTES_MAX {
            return out.end(Status::answer_too_large(PREFIX_BYTES + bytes));
        }
        let mut writer = MessageWriter::part(PREFIX_BYTES + header.field_len());
        writer.prefix(bytes);
        header.write(&mut writer);
        let revision = if self.request.revision > 0 { self.request.revision } else { revision.0 };
        let request = pb::RangeRequest { revision, serializable: true, ..self.request.clone() };
        self.pages.restart(request);
        (self.is_sending, self.is_between_pages) = (true, true);
        out.respond_part(writer.finish());
    }

    fn last_fields_len(&self) -> usize {
        int_len(u64::from(self.more)) + int_len(self.count)
    }

    fn send(&mut self, page: RangeAnswer, out: &mut MachineActions<'_>) {
        let bytes = kvs_len(&page);
        let is_last = self.pages.pass(&page);
        let left = self.bytes.checked_sub(bytes).filter(|left| is_last == (*left == 0));
        let Some(left) = left else {
            // The client has been told another length.
            return out.end(Status::fixed(Code::Internal, "the range is not what it was"));
        };
        self.bytes = left;
        self.pages.resize(bytes, ANSWER_PIECE_BYTES);
        if is_last {
            let mut writer = MessageWriter::part(bytes + self.last_fields_len());
            write_range(&mut writer, RangeAnswer { more: self.more, count: self.count, ..page });
            return out.finish(writer.finish());
        }
        let mut writer = MessageWriter::part(bytes);
        write_range(&mut writer, RangeAnswer { more: false, count: 0, ..page });
        self.is_between_pages = true;
        out.respond_part(writer.finish());
    }
}

impl CallMachine for LargeRange {
    fn may_move(&self) -> bool {
        true
    }

    fn on_message(&mut self, _: Bytes, _: &mut MachineActions<'_>) {
        unreachable!("the request was read before the answer was found to be large")
    }

    fn on_reply(&mut self, _: SubcallId, reply: Reply, out: &mut MachineActions<'_>) {
        match reply {
            Ok(Answer::Range(page)) if self.is_sending => self.send(page, out),
            Ok(Answer::Range(page)) => self.measure(page, out),
            Ok(_) => unreachable!("a Range is answered by a Range"),
            Err(Reject::NoRoom) if self.pages.shrink() => self.ask(out),
            Err(reject) => out.end(reject.into()),
        }
    }

    fn on_drained(&mut self, out: &mut MachineActions<'_>) {
        if self.is_between_pages {
            self.ask(out);
        }
    }
}
