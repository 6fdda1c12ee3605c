//! Slow calls for the log: their keys and sizes, never their values.

use std::fmt::{self, Write as _};

use bytes::Bytes;
use prost::Message as _;

use super::message::PREFIX_BYTES;
use super::methods::{METHODS, RANGE, Serve};
use super::settings::FrontendSettings;
use crate::base::Tick;
use crate::base::load::Subject;
use crate::wire::call::{Answer, Reply, Request};
use crate::wire::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request as Op;

/// Requests up to this size are kept until they are answered. For larger ones only the text for the
/// log is kept, to save memory.
const KEPT_BYTES_MAX: usize = 4 << 10;
/// Longest text of a request in the log.
const CONTENT_BYTES_MAX: usize = 1 << 10;
const SAMPLED_LINES: u64 = 100;

/// A slow call. Counts and sizes are -1 where etcd logs -1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCall {
    /// The path of the method.
    pub path: &'static str,
    /// Time from the request to the answer.
    pub took_ns: u64,
    /// Whether it exceeds `--warning-unary-request-duration`.
    pub is_slow_call: bool,
    /// Whether it is a read that exceeds `--warning-apply-duration`.
    pub is_slow_read: bool,
    /// Operations of a write.
    pub request_count: i64,
    /// Bytes of the request.
    pub request_bytes: i64,
    /// Keys found or deleted.
    pub response_count: i64,
    /// Bytes of the answer.
    pub response_bytes: i64,
    /// The request without its values.
    pub content: String,
}

/// Thins out one message of the log: under overload every call is slow.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogSampler {
    second_ends: Tick,
    lines: u64,
}

impl LogSampler {
    /// Whether the next line is written: the first hundred of a second, then every hundredth.
    pub(super) fn takes(&mut self, now: Tick) -> bool {
        if now >= self.second_ends {
            *self = LogSampler { second_ends: now.plus_ms(1_000), lines: 0 };
        }
        self.lines += 1;
        self.lines <= SAMPLED_LINES || self.lines.is_multiple_of(SAMPLED_LINES)
    }
}

/// The part of a request that is kept until the answer.
#[derive(Debug, Default)]
pub(super) enum RequestSummary {
    /// Nothing, because the content is not logged.
    #[default]
    Nothing,
    /// The message.
    Message(Bytes),
    /// The text for the log.
    Summary(Box<Summary>),
}

/// A request as the log shows it.
#[derive(Debug)]
pub(super) struct Summary {
    content: String,
    /// Operations and bytes of the branch for success, and of the one for failure.
    sizes: [(i64, i64); 2],
}

impl RequestSummary {
    /// Keeps what the log may need of a request and its message.
    pub(super) fn keep(message: Bytes, request: &Request) -> RequestSummary {
        match request {
            Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => {
                if message.len() <= KEPT_BYTES_MAX {
                    return RequestSummary::Message(message);
                }
                let summary = Summary::of(request);
                summary.map_or(RequestSummary::Nothing, |summary| {
                    RequestSummary::Summary(Box::new(summary))
                })
            }
            _ => RequestSummary::Nothing,
        }
    }

    fn summary(self, method: usize, settings: &FrontendSettings) -> Option<Summary> {
        match self {
            RequestSummary::Nothing => None,
            RequestSummary::Summary(summary) => Some(*summary),
            RequestSummary::Message(message) => {
                let Serve::Unary(decode) = METHODS[method].serve else { return None };
                Summary::of(&decode(message, settings).ok()?)
            }
        }
    }
}

impl SlowCall {
    /// A call without its content.
    pub(super) fn plain(method: usize, took_ns: u64, settings: &FrontendSettings) -> SlowCall {
        SlowCall {
            path: METHODS[method].path,
            took_ns,
            is_slow_call: took_ns > settings.warn_unary_ns,
            is_slow_read: method == RANGE && took_ns > settings.warn_apply_ns,
            request_count: -1,
            request_bytes: -1,
            response_count: -1,
            response_bytes: -1,
            content: String::new(),
        }
    }

    /// The call with its content. The size of the answer follows with [`SlowCall::answered`].
    pub(super) fn with_content(
        self,
        method: usize,
        asked: RequestSummary,
        reply: &Reply,
        settings: &FrontendSettings,
    ) -> SlowCall {
        let mut call = self;
        let Some(summary) = asked.summary(method, settings) else { return call };
        let (count, has_failed) = match reply {
            Ok(Answer::Range(answer)) => (answer.count, false),
            Ok(Answer::DeleteRange(answer)) => (answer.deleted, false),
            Ok(Answer::Txn(answer)) => (0, !answer.succeeded),
            _ => (0, false),
        };
        (call.request_count, call.request_bytes) = summary.sizes[usize::from(has_failed)];
        call.response_count = i64::try_from(count).unwrap_or(i64::MAX);
        call.response_bytes = 0;
        call.content = summary.content;
        call
    }

    /// The call with the first key and the bytes of a list that went in pieces, if it is one.
    pub(super) fn of_list(mut self, subject: Option<&Subject>, bytes: u64) -> SlowCall {
        if let Some(subject) = subject {
            let mut out = ProtoText { text: String::new() };
            // A key that is too long is cut.
            let _ = out.bytes("key", subject.key());
            (self.content, self.response_bytes) =
                (out.text.trim_end().into(), size(bytes as usize));
        }
        self
    }

    /// Sets the size of the answer from that of the message with its prefix.
    pub(super) fn answered(&mut self, message_bytes: usize) {
        if self.response_bytes == 0 {
            self.response_bytes = size(message_bytes.saturating_sub(PREFIX_BYTES));
        }
    }
}

impl Summary {
    fn of(request: &Request) -> Option<Summary> {
        let mut out = ProtoText { text: String::with_capacity(CONTENT_BYTES_MAX / 2) };
        let (written, sizes) = match request {
            Request::Range(range) => {
                (put_range(&mut out, range), [(0, size(range.encoded_len())); 2])
            }
            Request::Put(put) => (put_put(&mut out, put), [(1, size(put.encoded_len())); 2]),
            Request::DeleteRange(delete) => {
                (put_delete(&mut out, delete), [(0, size(delete.encoded_len())); 2])
            }
            Request::Txn(txn) => {
                let sizes = |ops: &[pb::RequestOp]| {
                    let bytes = ops.iter().map(prost::Message::encoded_len).sum();
                    (size(ops.len()), size(bytes))
                };
                (put_txn(&mut out, txn), [sizes(&txn.success), sizes(&txn.failure)])
            }
            _ => return None,
        };
        if written.is_err() {
            out.text.push_str("...");
        }
        out.text.truncate(out.text.trim_end().len());
        Some(Summary { content: out.text, sizes })
    }
}

fn size(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Protobuf's text format with a limited length. Empty fields are left out.
struct ProtoText {
    text: String,
}

impl fmt::Write for ProtoText {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        if self.text.len() + part.len() > CONTENT_BYTES_MAX {
            return Err(fmt::Error);
        }
        self.text.push_str(part);
        Ok(())
    }
}

impl ProtoText {
    fn bytes(&mut self, name: &str, value: &[u8]) -> fmt::Result {
        if value.is_empty() {
            return Ok(());
        }
        self.write_str(name)?;
        self.write_str(":\"")?;
        // Each large write comes here, so this avoids the cost of `write!`.
        let is_plain = |byte: &&u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
        let room = CONTENT_BYTES_MAX.saturating_sub(self.text.len());
        let (plain, rest) = value.split_at(value.iter().take(room).take_while(is_plain).count());
        self.text.push_str(str::from_utf8(plain).map_err(|_| fmt::Error)?);
        for &byte in rest {
            let digit = |shift: u8| b'0' + (byte >> shift & 7);
            let text: &[u8] = match byte {
                b'"' | b'\\' => &[b'\\', byte],
                b' '..=b'~' => &[byte],
                _ => &[b'\\', digit(6), digit(3), digit(0)],
            };
            if self.text.len() + text.len() > CONTENT_BYTES_MAX {
                return Err(fmt::Error);
            }
            text.iter().for_each(|byte| self.text.push(char::from(*byte)));
        }
        self.write_str("\" ")
    }

    fn int(&mut self, name: &str, value: i64) -> fmt::Result {
        if value == 0 { Ok(()) } else { write!(self, "{name}:{value} ") }
    }

    fn flag(&mut self, name: &str, value: bool) -> fmt::Result {
        if value { write!(self, "{name}:true ") } else { Ok(()) }
    }

    fn word(&mut self, name: &str, value: &str) -> fmt::Result {
        write!(self, "{name}:{value} ")
    }
}

fn put_range(out: &mut ProtoText, range: &pb::RangeRequest) -> fmt::Result {
    out.bytes("key", &range.key)?;
    out.bytes("range_end", &range.range_end)?;
    out.int("limit", range.limit)?;
    out.int("revision", range.revision)?;
    if range.sort_order != 0 {
        out.word("sort_order", range.sort_order().as_str_name())?;
    }
    if range.sort_target != 0 {
        out.word("sort_target", range.sort_target().as_str_name())?;
    }
    out.flag("serializable", range.serializable)?;
    out.flag("keys_only", range.keys_only)?;
    out.flag("count_only", range.count_only)?;
    out.int("min_mod_revision", range.min_mod_revision)?;
    out.int("max_mod_revision", range.max_mod_revision)?;
    out.int("min_create_revision", range.min_create_revision)?;
    out.int("max_create_revision", range.max_create_revision)
}

fn put_put(out: &mut ProtoText, put: &pb::PutRequest) -> fmt::Result {
    out.bytes("key", &put.key)?;
    out.int("value_size", size(put.value.len()))?;
    out.int("lease", put.lease)?;
    out.flag("prev_kv", put.prev_kv)?;
    out.flag("ignore_value", put.ignore_value)?;
    out.flag("ignore_lease", put.ignore_lease)
}

fn put_delete(out: &mut ProtoText, delete: &pb::DeleteRangeRequest) -> fmt::Result {
    out.bytes("key", &delete.key)?;
    out.bytes("range_end", &delete.range_end)?;
    out.flag("prev_kv", delete.prev_kv)
}

fn put_txn(out: &mut ProtoText, txn: &pb::TxnRequest) -> fmt::Result {
    out.write_str("compare:<")?;
    txn.compare.iter().try_for_each(|compare| put_compare(out, compare))?;
    for (name, ops) in [("success", &txn.success), ("failure", &txn.failure)] {
        write!(out, "> {name}:<")?;
        for (index, op) in ops.iter().enumerate() {
            out.write_str(if index == 0 { "" } else { " " })?;
            match &op.request {
                Some(Op::RequestRange(range)) => {
                    out.write_str("request_range:<")?;
                    put_range(out, range)?;
                }
                Some(Op::RequestPut(put)) => {
                    out.write_str("request_put:<")?;
                    put_put(out, put)?;
                }
                Some(Op::RequestDeleteRange(delete)) => {
                    out.write_str("request_delete_range:<")?;
                    put_delete(out, delete)?;
                }
                Some(Op::RequestTxn(txn)) => {
                    out.write_str("request_txn:<")?;
                    put_txn(out, txn)?;
                }
                None => continue,
            }
            out.write_str(">")?;
        }
    }
    out.write_str(">")
}

fn put_compare(out: &mut ProtoText, compare: &pb::Compare) -> fmt::Result {
    if compare.result != 0 {
        out.word("result", compare.result().as_str_name())?;
    }
    if compare.target != 0 {
        out.word("target", compare.target().as_str_name())?;
    }
    out.bytes("key", &compare.key)?;
    out.bytes("range_end", &compare.range_end)?;
    match &compare.target_union {
        Some(TargetUnion::Version(version)) => out.int("version", *version),
        Some(TargetUnion::CreateRevision(revision)) => out.int("create_revision", *revision),
        Some(TargetUnion::ModRevision(revision)) => out.int("mod_revision", *revision),
        Some(TargetUnion::Lease(lease)) => out.int("lease", *lease),
        Some(TargetUnion::Value(value)) => out.int("value_size", size(value.len())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::methods::find;
    use crate::wire::call::{PutAnswer, TxnAnswer};

    fn put(key: &str, value: &str) -> pb::PutRequest {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        pb::PutRequest { key, value, lease: 7, ..Default::default() }
    }

    fn slow(path: &str, request: &Request, message: Vec<u8>, reply: &Reply) -> SlowCall {
        let asked = RequestSummary::keep(message.into(), request);
        let method = find(path).expect(path);
        let settings = FrontendSettings::default();
        let mut call =
            SlowCall::plain(method, 5, &settings).with_content(method, asked, reply, &settings);
        call.answered(PREFIX_BYTES + 9);
        call
    }

    #[test]
    fn each_second_logs_a_hundred_lines_and_then_every_hundredth() {
        let mut sampler = LogSampler::default();
        for second in 0..3 {
            let now = Tick(0).plus_ms(1_000 * second);
            assert_eq!((0..1_000).filter(|_| sampler.takes(now)).count(), 109);
        }
    }

    #[test]
    fn keys_are_told_and_values_are_not() {
        let reply = Ok(Answer::Put(PutAnswer::default()));
        for (length, is_small) in [(6, true), (100_000, false)] {
            let request = put("a\"\n", &"secret".repeat(length / 6 + 1)[..length]);
            let message = request.encode_to_vec();
            assert_eq!(message.len() <= KEPT_BYTES_MAX, is_small);
            let bytes = size(message.len());
            let call = slow("/etcdserverpb.KV/Put", &Request::Put(request), message, &reply);
            assert_eq!(call.content, format!("key:\"a\\\"\\012\" value_size:{length} lease:7"));
            let sizes = (call.request_count, call.request_bytes);
            assert_eq!((sizes, call.response_count, call.response_bytes), ((1, bytes), 0, 9));
        }
    }

    #[test]
    fn a_txn_tells_its_branch() {
        let op = |request| pb::RequestOp { request: Some(request) };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "k".into(),
                target: 3,
                target_union: Some(TargetUnion::Value("secret".into())),
                ..Default::default()
            }],
            success: vec![op(Op::RequestPut(put("k", "secret")))],
            failure: vec![],
        };
        let message = txn.encode_to_vec();
        let answer = |succeeded| Ok(Answer::Txn(TxnAnswer { succeeded, ..Default::default() }));
        let path = "/etcdserverpb.KV/Txn";
        let request = Request::Txn(txn);
        let call = slow(path, &request, message.clone(), &answer(true));
        assert_eq!(
            call.content,
            "compare:<target:VALUE key:\"k\" value_size:6 > \
             success:<request_put:<key:\"k\" value_size:6 lease:7 >> failure:<>"
        );
        assert_eq!((call.request_count, call.request_bytes > 0), (1, true));
        let call = slow(path, &request, message, &answer(false));
        assert_eq!((call.request_count, call.request_bytes), (0, 0));
    }

    #[test]
    fn long_keys_are_cut_and_other_calls_tell_nothing() {
        let request = Request::Put(put(&"k".repeat(100_000), "v"));
        let reply = Ok(Answer::Put(PutAnswer::default()));
        let call = slow("/etcdserverpb.KV/Put", &request, vec![0; 100_000], &reply);
        assert!(call.content.len() <= CONTENT_BYTES_MAX + 3 && call.content.ends_with("k..."));
        let call = slow("/etcdserverpb.Lease/LeaseLeases", &Request::LeaseLeases, vec![], &reply);
        assert_eq!((call.request_count, call.response_bytes, &call.content[..]), (-1, -1, ""));
    }
}
