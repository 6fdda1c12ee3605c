//! Spans of calls, with the names and attributes that etcd's have. The runtime sends them.

use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::queue::ArrayQueue;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::methods::RANGE_STREAM;
use super::services::check::is_write;
use super::status::Status;
use crate::base::Tick;
use crate::wire::call::Request;
use crate::wire::etcdserverpb::{self as pb, request_op::Request as Op};

/// Calls that wait to be sent. Further ones are dropped.
const SPANS_MAX: usize = 2_048;
/// Bytes of a key in an attribute.
const KEY_BYTES_MAX: usize = 256;
/// Entries that a `tracestate` may have.
const STATE_ENTRIES_MAX: usize = 32;
/// Bytes of a `tracestate` that are kept. The entries after them are dropped.
const STATE_BYTES_MAX: usize = 2 << 10;

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// A text.
    Text(String),
    /// A number.
    Int(i64),
    /// A truth.
    Bool(bool),
}

/// A call that is traced. It makes a span for its method, and one for its operation within.
#[derive(Debug)]
pub struct CallSpan {
    /// The trace.
    pub trace: u128,
    /// The caller's span, if it has one.
    pub parent: Option<u64>,
    /// The caller's `tracestate`, which both spans pass on.
    pub state: String,
    /// The IDs of the two spans.
    pub ids: [u64; 2],
    /// The operation's name and attributes, if the method has one.
    pub operation: Option<(&'static str, Vec<(&'static str, Attribute)>)>,
}

/// A traced call that has ended.
#[derive(Debug)]
pub struct EndedSpan {
    /// Its spans.
    pub span: Box<CallSpan>,
    /// The number of its method.
    pub method: usize,
    /// Its start and its end.
    pub times: [Tick; 2],
    /// How it has ended.
    pub status: Status,
}

/// Decides which calls are traced, and holds their spans until they are sent.
#[derive(Debug)]
pub struct Tracer {
    /// Of a million calls without a traced caller, so many are traced.
    rate: u32,
    seed: u64,
    /// The spans.
    pub ended: ArrayQueue<EndedSpan>,
    /// Calls whose spans were lost.
    pub dropped: AtomicU64,
}

impl Tracer {
    /// IDs are drawn from `seed`.
    #[must_use]
    pub fn new(rate: u32, seed: u64) -> Tracer {
        Tracer { rate, seed, ended: ArrayQueue::new(SPANS_MAX), dropped: AtomicU64::new(0) }
    }

    /// A call begins, with this header `traceparent`. No other call has the same `identity`.
    pub(super) fn begin(&self, header: Option<&[u8]>, identity: [u64; 3]) -> Option<Box<CallSpan>> {
        let identity = identity.map(u64::to_le_bytes);
        let draw = |round: u64| xxh3_128_with_seed(identity.as_flattened(), self.seed ^ round);
        let (trace, parent) = match header.and_then(read_traceparent) {
            Some((trace, parent, is_sampled)) => is_sampled.then_some((trace, Some(parent)))?,
            None => (draw(0) % 1_000_000 < u128::from(self.rate)).then(|| (draw(1) | 1, None))?,
        };
        let ids = [draw(2) as u64 | 1, draw(3) as u64 | 1];
        Some(Box::new(CallSpan { trace, parent, state: String::new(), ids, operation: None }))
    }

    pub(super) fn end(&self, span: EndedSpan) {
        if self.ended.push(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The trace, the caller's span, and whether the caller records it. `None`: the header is
/// malformed.
fn read_traceparent(header: &[u8]) -> Option<(u128, u64, bool)> {
    let mut parts = str::from_utf8(header).ok()?.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |part: &&str| part.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let part = parts.next().filter(|part| part.len() == digits).filter(is_hex)?;
        u128::from_str_radix(part, 16).ok()
    };
    let (version, trace, parent, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Later versions may have more parts.
    let is_valid = version != 0xff && (version > 0 || parts.next().is_none());
    (is_valid && trace != 0 && parent != 0).then_some((trace, parent as u64, flags & 1 == 1))
}

/// The entries of the headers `tracestate` as one list. `None`: one is malformed, and the W3C's
/// rules then discard them all.
fn read_tracestate<'a>(headers: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let is_name = |name: &str| {
        let is_allowed =
            |it: u8| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/');
        name.starts_with(char::is_alphanumeric) && name.bytes().all(is_allowed)
    };
    let (mut keys, mut state, mut bytes) = (Vec::new(), String::new(), 0);
    let entries = headers.flat_map(|header| header.split(|byte| *byte == b','));
    for entry in entries.map(<[u8]>::trim_ascii).filter(|entry| !entry.is_empty()) {
        let entry = str::from_utf8(entry).ok()?;
        let (key, value) = entry.split_once('=')?;
        let is_valid = key.len() <= 256
            && key.splitn(2, '@').all(is_name)
            && (1..=256).contains(&value.len())
            && value.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=');
        if !is_valid || keys.contains(&key) || keys.len() == STATE_ENTRIES_MAX {
            return None;
        }
        keys.push(key);
        bytes += entry.len() + 1;
        if bytes <= STATE_BYTES_MAX {
            state.extend([if state.is_empty() { "" } else { "," }, entry]);
        }
    }
    Some(state)
}

impl CallSpan {
    /// Takes the headers `tracestate`. They count only beside a valid `traceparent`.
    pub(super) fn inherit_state<'a>(&mut self, headers: impl Iterator<Item = &'a [u8]>) {
        if self.parent.is_some() {
            self.state = read_tracestate(headers).unwrap_or_default();
        }
    }

    /// Names the operation after the call's first request.
    pub(super) fn describe(&mut self, method: usize, request: &Request, prefix: &str) {
        if self.operation.is_none() {
            self.operation = operation(method, request);
            let class = Attribute::Text(request.flow(prefix).class.name().to_owned());
            self.operation.iter_mut().for_each(|it| it.1.push(("ringbolt.class", class.clone())));
        }
    }
}

fn key(key: &[u8]) -> Attribute {
    Attribute::Text(String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]).into_owned())
}

fn operation(
    method: usize,
    request: &Request,
) -> Option<(&'static str, Vec<(&'static str, Attribute)>)> {
    use Attribute::{Bool, Int};
    use pb::watch_request::RequestUnion::CreateRequest;
    let range = |begin, end| vec![("range_begin", key(begin)), ("range_end", key(end))];
    Some(match request {
        Request::Range(it) => {
            let mut all = range(&it.key, &it.range_end);
            all.extend([("rev", Int(it.revision)), ("count_only", Bool(it.count_only))]);
            // A stream asks for its first chunk, with a limit of its own.
            if method == RANGE_STREAM {
                return Some(("range_streaming", all));
            }
            all.extend([("limit", Int(it.limit)), ("keys_only", Bool(it.keys_only))]);
            ("range", all)
        }
        Request::Put(it) => ("put", vec![("key", key(&it.key))]),
        Request::DeleteRange(it) => ("delete_range", range(&it.key, &it.range_end)),
        Request::Txn(txn) => ("txn", of_txn(txn, !is_write(request))),
        Request::Compact(it) => {
            ("compact", vec![("is_physical", Bool(it.physical)), ("rev", Int(it.revision))])
        }
        Request::LeaseGrant(it) => ("lease_grant", vec![("id", Int(it.id)), ("ttl", Int(it.ttl))]),
        Request::LeaseRevoke(id) => ("lease_revoke", vec![("id", Int(id.0))]),
        Request::LeaseKeepAlive(id) => ("lease_renew", vec![("id", Int(id.0))]),
        Request::Watch(pb::WatchRequest { request_union: Some(CreateRequest(it)) }) => {
            let mut all = vec![("key", key(&it.key)), ("range_end", key(&it.range_end))];
            all.extend([("start_rev", Int(it.start_revision)), ("prev_kv", Bool(it.prev_kv))]);
            all.extend([("progress_notify", Bool(it.progress_notify))]);
            all.extend([("fragment", Bool(it.fragment))]);
            ("watch", all)
        }
        _ => return None,
    })
}

fn of_txn(txn: &pb::TxnRequest, is_read_only: bool) -> Vec<(&'static str, Attribute)> {
    let ops = || txn.success.iter().filter_map(|op| op.request.as_ref());
    let (kind, first): (&str, &[u8]) = match ops().next() {
        Some(Op::RequestPut(put)) => ("put", &put.key),
        Some(Op::RequestRange(range)) => ("range", &range.key),
        Some(Op::RequestDeleteRange(delete)) => ("delete_range", &delete.key),
        Some(Op::RequestTxn(_)) => ("txn", b""),
        None => ("", b""),
    };
    let lease =
        ops().find_map(|op| if let Op::RequestPut(put) = op { Some(put.lease) } else { None });
    let count = |count: usize| Attribute::Int(count as i64);
    vec![
        ("compare_first_key", key(txn.compare.first().map_or(&[], |compare| &compare.key))),
        ("success_first_key", key(first)),
        ("success_first_type", Attribute::Text(kind.to_owned())),
        ("success_first_lease", Attribute::Int(lease.unwrap_or(-1))),
        ("compare_len", count(txn.compare.len())),
        ("success_len", count(txn.success.len())),
        ("failure_len", count(txn.failure.len())),
        ("read_only", Attribute::Bool(is_read_only)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn the_caller_decides_and_else_the_rate() {
        let traced = |rate, header: Option<&str>| {
            let tracer = Tracer::new(rate, 7);
            (0..1_000)
                .filter_map(|call| tracer.begin(header.map(str::as_bytes), [call, 0, 0]))
                .count()
        };
        let unsampled = SAMPLED.replace("-01", "-00");
        assert_eq!([traced(0, Some(SAMPLED)), traced(1_000_000, Some(&unsampled))], [1_000, 0]);
        assert_eq!([traced(0, Some("00-odd")), traced(1_000_000, Some("00-odd"))], [0, 1_000]);
        assert!((200..300).contains(&traced(250_000, None)));
    }

    #[test]
    fn a_trace_state_is_passed_on_only_if_it_is_valid() {
        let read = |headers: &[&str]| read_tracestate(headers.iter().map(|it| it.as_bytes()));
        assert_eq!(read(&["a=1 ,, 7t@sys=x y", "b=2"]).as_deref(), Some("a=1,7t@sys=x y,b=2"));
        for malformed in ["a", "a=", "A=1", "=1", "a=1=2", "a=1,a=2", "a@b@c=1", "a=\u{e9}"] {
            assert_eq!(read(&["fine=1", malformed]), None, "{malformed}");
        }
        let entries: Vec<_> = (10..43).map(|at| format!("k{at}={}", "v".repeat(195))).collect();
        assert_eq!(read(&[&entries[..32].join(",")]), Some(entries[..10].join(",")));
        assert_eq!(read(&[&entries.join(",")]), None);
    }

    #[test]
    fn a_changed_header_is_ignored_unless_it_is_still_valid() {
        let mut prng = Prng::new(1);
        for _ in 0..5_000 {
            let mut header = SAMPLED.as_bytes().to_vec();
            let (at, byte) = (prng.below(header.len() as u64) as usize, prng.next_u64() as u8);
            let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            let is_valid = header[at] == byte || is_hex(header[at]) && is_hex(byte);
            header[at] = byte;
            assert_eq!(read_traceparent(&header).is_some(), is_valid, "{}", header.escape_ascii());
            assert_eq!(read_traceparent(&header[..at]), None);
        }
    }
}
