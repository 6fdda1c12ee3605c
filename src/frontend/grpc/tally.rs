//! Counts the calls of a connection for `top` and the metrics, and keeps the slow ones for `slow`.
//! A list in pieces counts once, with all of its bytes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::connection::Connection;
use super::streams::{CallRole, Stream, StreamKind};
use crate::base::Tick;
use crate::base::load::{LoadFigure, SlowEntry, Subject};
use crate::base::reject::Reject;
use crate::frontend::methods::{Flow, KEY_METHODS, METHODS, RANGE_STREAM, Serve, WATCH};
use crate::frontend::port::FrontendContext;
use crate::frontend::services::check::is_write;
use crate::frontend::slow::{RequestSummary, SlowCall};
use crate::frontend::status::{Code, Status};
use crate::wire::call::{Answer, OpAnswer, Reply, Request, TxnAnswer, WatchBody, WatchMessage};
use crate::wire::etcdserverpb::watch_request::RequestUnion;

/// What is counted of a stream.
#[derive(Debug, Default)]
pub(in crate::frontend) struct Tally {
    /// Bytes of its last request.
    pub(in crate::frontend) request_bytes: usize,
    /// Bytes of the answer of a read so far.
    pub(in crate::frontend) read_bytes: u64,
    /// Of a call that is counted.
    pub(in crate::frontend) subject: Option<Subject>,
    is_read: bool,
    /// A conflict or a refusal.
    outcome: Option<LoadFigure>,
    deleted: u64,
    watchers: Option<Box<WatchSubjects>>,
    /// The name of its client, once that was needed.
    client: Option<Arc<str>>,
}

/// The ranges of a watch stream. The node answers its requests in their order.
#[derive(Debug, Default)]
struct WatchSubjects {
    asked: VecDeque<Subject>,
    by_id: BTreeMap<i64, Subject>,
}

impl Tally {
    /// Notes what became of the call.
    pub(in crate::frontend) fn on_reply(&mut self, reply: &Reply) {
        self.outcome = match reply {
            Ok(Answer::Txn(txn)) if !txn.succeeded => Some(LoadFigure::Conflicts),
            Err(Reject::TooManyRequests | Reject::NoSpace) => Some(LoadFigure::Refusals),
            _ => None,
        };
        self.deleted += match reply {
            Ok(Answer::DeleteRange(answer)) => answer.deleted,
            Ok(Answer::Txn(txn)) => deleted_by(txn),
            _ => 0,
        };
    }
}

fn deleted_by(txn: &TxnAnswer) -> u64 {
    let deleted = |op: &OpAnswer| match op {
        OpAnswer::DeleteRange(answer) => answer.deleted,
        OpAnswer::Txn(nested) => deleted_by(nested),
        OpAnswer::Range(_) | OpAnswer::Put(_) => 0,
    };
    txn.ops.iter().map(deleted).sum()
}

/// The group of a method whose calls are counted without a key, and whether it only reads.
fn group_of(method: usize) -> Option<(&'static str, bool)> {
    Some(match (METHODS[method].service, METHODS[method].name) {
        ("etcdserverpb.Lease", name) => {
            ("(leases)", matches!(name, "LeaseTimeToLive" | "LeaseLeases"))
        }
        // As a write, its bytes would tell the length of a password.
        ("etcdserverpb.Auth", "Authenticate") => ("(logins)", true),
        ("etcdserverpb.KV", "Compact") => ("(compactions)", false),
        ("v3lockpb.Lock" | "v3electionpb.Election", name) => {
            ("(locks)", matches!(name, "Leader" | "Observe"))
        }
        _ => return None,
    })
}

impl Connection {
    /// A stream asks the node.
    pub(in crate::frontend) fn count_request(&mut self, index: usize, request: &Request) {
        let Some(stream) = self.slots.stream(index) else { return };
        let (StreamKind::Grpc(method, _), ctx) = (&stream.kind, &self.ctx) else { return };
        if let Some(span) = &mut stream.span {
            span.describe(*method, request, &ctx.settings.kubernetes_prefix);
        }
        let subject = |key: &[u8], end: &[u8]| {
            ctx.port.shared().load.subject(&ctx.settings.kubernetes_prefix, key, !end.is_empty())
        };
        let tally = &mut stream.tally;
        let mut is_read = None;
        match request {
            Request::Watch(watch) if *method == WATCH => {
                if let Some(RequestUnion::CreateRequest(create)) = &watch.request_union {
                    let watchers = tally.watchers.get_or_insert_default();
                    watchers.asked.push_back(subject(&create.key, &create.range_end));
                }
                return;
            }
            // Each renewal of a stream counts as a call.
            Request::LeaseKeepAlive(_) if tally.subject.is_some() => is_read = Some(false),
            _ if tally.subject.is_some() => return,
            _ if !KEY_METHODS.contains(method) => {
                let Some((group, only_reads)) = group_of(*method) else { return };
                let load = &ctx.port.shared().load;
                tally.subject = Some(load.subject_of_calls(group, METHODS[*method].name));
                is_read = Some(only_reads);
            }
            Request::Range(range) => tally.subject = Some(subject(&range.key, &range.range_end)),
            Request::DeleteRange(it) => tally.subject = Some(subject(&it.key, &it.range_end)),
            _ => tally.subject = Some(subject(request.first_key(), b"")),
        }
        tally.is_read = is_read.unwrap_or_else(|| !is_write(request));
        let written =
            [(LoadFigure::Writes, 1), (LoadFigure::WrittenBytes, tally.request_bytes as u64)];
        let amounts = if tally.is_read { &[(LoadFigure::Reads, 1)][..] } else { &written };
        ctx.count((self.id, self.now), stream, None, amounts);
    }

    /// A message or a part of one is queued for a stream.
    pub(in crate::frontend) fn count_answer(&mut self, index: usize, bytes: usize) {
        if let Some(stream) = self.slots.stream(index).filter(|stream| stream.tally.is_read) {
            stream.tally.read_bytes += bytes as u64;
            self.ctx.count(
                (self.id, self.now),
                stream,
                None,
                &[(LoadFigure::ReadBytes, bytes as u64)],
            );
        }
    }

    /// The node has a message for a watch stream.
    pub(in crate::frontend) fn count_watched(&mut self, index: usize, message: &WatchMessage) {
        let Some(stream) = self.slots.stream(index) else { return };
        let (Some(watchers), id) = (&mut stream.tally.watchers, message.watch_id) else { return };
        match &message.body {
            WatchBody::Events { .. } => {
                let bytes = (message.bytes() - WatchMessage::OVERHEAD_BYTES) as u64;
                self.ctx.count(
                    (self.id, self.now),
                    stream,
                    Some(id),
                    &[(LoadFigure::WatchedBytes, bytes)],
                );
            }
            WatchBody::Created => {
                watchers.by_id.extend(watchers.asked.pop_front().map(|it| (id, it)))
            }
            WatchBody::Refused(_) => drop(watchers.asked.pop_front()),
            WatchBody::Canceled | WatchBody::Compacted(_) => drop(watchers.by_id.remove(&id)),
            WatchBody::Progress | WatchBody::Served => {}
        }
    }

    /// A stream has ended after `ns`.
    pub(in crate::frontend) fn count_end(&self, stream: &mut Stream, ns: u64) {
        let outcome = stream.tally.outcome.map_or((LoadFigure::Conflicts, 0), |figure| (figure, 1));
        // A stream of renewals, or the wait for a lock, lasts as long as clients want it to.
        let is_timed = matches!(stream.kind, StreamKind::Grpc(method, _)
            if KEY_METHODS.contains(&method) || matches!(METHODS[method].serve, Serve::Unary(_)));
        let amounts = [
            (LoadFigure::Ended, u64::from(is_timed)),
            (LoadFigure::Nanoseconds, if is_timed { ns } else { 0 }),
            (LoadFigure::Deleted, stream.tally.deleted),
            outcome,
        ];
        self.ctx.count((self.id, self.now), stream, None, &amounts);
    }

    /// A call ends. An answer of the node to a plain one is reported when it comes, so these are
    /// left: calls of several steps, and those whose client has given up or whose time is over.
    pub(in crate::frontend) fn report_if_slow(&mut self, index: usize, status: &Status) {
        let Some(stream) = self.slots.stream(index) else { return };
        let (ns, settings) = (self.now.since(stream.started), &self.ctx.settings);
        let slow = match stream.kind {
            StreamKind::Grpc(method, CallRole::Machine(_))
                if METHODS[method].flow == Flow::Unary || method == RANGE_STREAM =>
            {
                let subject =
                    stream.tally.subject.as_ref().filter(|_| KEY_METHODS.contains(&method));
                let bytes = stream.tally.read_bytes;
                self.ctx.slow_call(self.now, method, ns).map(|it| it.of_list(subject, bytes))
            }
            StreamKind::Grpc(method, CallRole::Unary)
                if !matches!(stream.asked, RequestSummary::Nothing) =>
            {
                let (asked, reply) = (std::mem::take(&mut stream.asked), Err(Reject::Timeout));
                let slow = self.ctx.slow_call(self.now, method, ns);
                slow.map(|call| call.with_content(method, asked, &reply, settings))
            }
            _ => None,
        };
        slow.into_iter().for_each(|call| self.report_slow(index, call, status.code != Code::Ok));
    }

    /// Logs a slow call of a stream, and keeps it.
    pub(in crate::frontend) fn report_slow(
        &mut self,
        index: usize,
        call: SlowCall,
        has_failed: bool,
    ) {
        self.ctx.port.took_long(self.id, &call);
        let Some(stream) = self.slots.stream(index) else { return };
        self.ctx.load.keep_slow(SlowEntry {
            at: self.now,
            took_ns: call.took_ns,
            path: call.path,
            client: self.ctx.port.client(self.id, &stream.credentials),
            request: call.content,
            has_failed,
            response_bytes: u64::try_from(call.response_bytes).unwrap_or(0),
        });
    }
}

impl FrontendContext {
    /// Counts for the subject of a stream, or of one of its watchers.
    #[inline]
    fn count(
        &self,
        (connection, now): (u32, Tick),
        stream: &mut Stream,
        watcher: Option<i64>,
        amounts: &[(LoadFigure, u64)],
    ) {
        let Stream { tally: Tally { subject, watchers, client, .. }, credentials, .. } = stream;
        let subject = match watcher {
            Some(id) => watchers.as_ref().and_then(|watchers| watchers.by_id.get(&id)),
            None => subject.as_ref(),
        };
        let mut name =
            || Arc::clone(client.get_or_insert_with(|| self.port.client(connection, credentials)));
        if let Some(subject) = subject {
            self.load.count(now, subject, amounts, &mut name);
        }
    }
}
