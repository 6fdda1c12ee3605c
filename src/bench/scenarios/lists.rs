//! Lists of everything below a prefix, in one of the ways that API servers have for it.

use super::prefix_end;
use crate::bench::engine::{BenchCallId, BenchOp, Io};
use crate::bench::recorder::SeriesId;
use crate::wire::client::CallStatus;
use crate::wire::client::message::{Range, RangeSummary, path};

/// How a list is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// One answer of many messages.
    Stream,
    /// So many keys a request, at one revision.
    Pages(i64),
    /// The same, with many messages in each answer.
    StreamedPages(i64),
    /// One answer.
    Unary,
}

/// Kinds of operations: the whole list, and each request of it.
pub(super) const LIST: u32 = 101;
pub(super) const REQUEST: u32 = 102;

#[derive(Debug)]
struct Under {
    serial: u64,
    call: BenchCallId,
    way: Way,
    link: usize,
    revision: i64,
    keys: u64,
    /// The key after the last one so far, and whether the answer has said that more follow.
    next: Option<Vec<u8>>,
    has_more: bool,
}

/// One thread's lists under way.
pub(super) struct Lists {
    prefix: Vec<u8>,
    /// How many keys a list has, unless they come and go.
    expected: Option<u64>,
    timeout_ms: Option<u64>,
    requests: SeriesId,
    serial: u64,
    under: Vec<Under>,
}

impl Lists {
    pub(super) fn new(prefix: &str, expected: u64, requests: SeriesId) -> Lists {
        let prefix = prefix.as_bytes().to_vec();
        Lists {
            prefix,
            expected: Some(expected),
            timeout_ms: None,
            requests,
            serial: 0,
            under: Vec::new(),
        }
    }

    /// Lists of keys that come and go, with their own time limit.
    pub(super) fn of_changing(prefix: &str, timeout_ms: u64) -> Lists {
        Lists {
            expected: None,
            timeout_ms: Some(timeout_ms),
            ..Lists::new(prefix, 0, SeriesId::NONE)
        }
    }

    /// The connection and the revision of a list that has not ended yet.
    pub(super) fn link_and_revision(&mut self, op: BenchOp) -> Option<(usize, i64)> {
        self.find(op.key).map(|under| (under.link, under.revision))
    }

    /// Begins a list on one connection; the next one goes to the next.
    pub(super) fn begin(&mut self, way: Way, link: Option<usize>, op: BenchOp, io: &mut Io) {
        self.begin_at(0, way, link, op, io);
    }

    /// The same at a revision; 0: the newest.
    pub(super) fn begin_at(
        &mut self,
        revision: i64,
        way: Way,
        link: Option<usize>,
        op: BenchOp,
        io: &mut Io,
    ) {
        self.serial += 1;
        let serial = self.serial;
        let link = link.unwrap_or(serial as usize % io.links());
        let call = io.parts(BenchOp { kind: LIST, key: serial, ..op });
        io.set_timeout(call, self.timeout_ms);
        let under =
            Under { serial, call, way, link, revision, keys: 0, next: None, has_more: false };
        self.under.push(under);
        self.ask(serial, io);
    }

    fn find(&mut self, serial: u64) -> Option<&mut Under> {
        self.under.iter_mut().find(|under| under.serial == serial)
    }

    fn ask(&mut self, serial: u64, io: &mut Io) {
        let (prefix, requests) = (self.prefix.clone(), self.requests);
        let Some(under) = self.find(serial) else { return };
        let begin = under.next.take().unwrap_or_else(|| prefix.clone());
        under.has_more = false;
        let (path, limit) = match under.way {
            Way::Stream => (path::RANGE_STREAM, 0),
            Way::StreamedPages(limit) => (path::RANGE_STREAM, limit),
            Way::Pages(limit) => (path::RANGE, limit),
            Way::Unary => (path::RANGE, 0),
        };
        let range = Range {
            key: &begin,
            range_end: &prefix_end(&prefix),
            limit,
            revision: under.revision,
            ..Range::default()
        };
        let mut request = Vec::new();
        range.write(&mut request);
        let op = BenchOp { series: requests, intended: io.now(), kind: REQUEST, key: serial };
        let call = io.call_on(Some(under.link), op, path, &request);
        io.set_timeout(call, self.timeout_ms);
    }

    /// A message of a request.
    pub(super) fn message(
        &mut self,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        let Some(under) = self.find(op.key) else { return Ok(()) };
        let read = match under.way {
            Way::Stream | Way::StreamedPages(_) => RangeSummary::read_streamed(message),
            Way::Pages(_) | Way::Unary => RangeSummary::read(message),
        };
        let read = read.map_err(|_| "an answer that cannot be read")?;
        io.add_bytes(under.call, message.len() as u64);
        under.keys += read.keys;
        if under.revision == 0 {
            under.revision = read.revision;
        }
        if let Some(last) = read.last {
            under.next = Some([last.key, &[0]].concat());
        }
        under.has_more |= read.more && under.way != Way::Stream;
        Ok(())
    }

    /// A request or a whole list is over.
    pub(super) fn ended(&mut self, op: BenchOp, status: &CallStatus, io: &mut Io) {
        if op.kind == LIST {
            self.under.retain(|under| under.serial != op.key);
            return;
        }
        let expected = self.expected;
        let Some(under) = self.find(op.key) else { return };
        if status.is_ok() && under.has_more && under.next.is_some() {
            return self.ask(op.key, io);
        }
        let is_whole = expected.is_none_or(|expected| under.keys == expected);
        let call = under.call;
        let cut = || CallStatus::new(CallStatus::UNKNOWN, "the list is not whole");
        let status = if status.is_ok() && !is_whole { cut() } else { status.clone() };
        io.finish(call, status);
    }
}
