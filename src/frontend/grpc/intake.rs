//! What comes in: new streams, their headers, their messages.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};

use super::connection::Connection;
use super::encoding::{EXPANDED_SLICE_BYTES, Encoding};
use super::frame::Decoder;
use super::streams::{CallRole, PlainRequest, SendHalf, Stream, StreamKind};
use crate::base::Tick;
use crate::base::limits::HTTP1_HEADERS_MAX;
use crate::base::reject::Reject;
use crate::base::secret::Secret;
use crate::frontend::http_call::plain;
use crate::frontend::methods::{self, Flow, METHODS, Serve};
use crate::frontend::spans::CallSpan;
use crate::frontend::status::{Code, Status};
use crate::wire::auth::Credentials;

/// Bytes that a connection's compressed requests expand to before other connections have their
/// turn.
const EXPANDED_BYTES_PER_TURN: usize = 1 << 20;
/// A token as a client sends it. A longer one is none.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// What the headers of a gRPC call say.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::frontend) struct CallHeaders<'a> {
    pub(in crate::frontend) requires_leader: bool,
    pub(in crate::frontend) timeout_ns: Option<u64>,
    /// The API version that the client names.
    version: Option<&'a str>,
    /// The value of `token`, else of `authorization`.
    token: Option<&'a [u8]>,
    /// It came through a gateway, whose certificate says nothing of the caller.
    is_relayed: bool,
    /// How its messages may be compressed.
    encoding: Encoding,
}

impl CallHeaders<'_> {
    /// A token goes before a certificate.
    pub(in crate::frontend) fn credentials(&self, common_name: Option<&Arc<str>>) -> Credentials {
        match (self.token, common_name) {
            (Some(value), _) => Credentials::Token(token_of(value)),
            (None, Some(name)) if !self.is_relayed => Credentials::CommonName(Arc::clone(name)),
            (None, _) => Credentials::None,
        }
    }
}

/// The token in a header's value, with or without `Bearer` before it.
fn token_of(value: &[u8]) -> Secret {
    let token = value.strip_prefix(b"Bearer ").unwrap_or(value);
    // What is too long is no token, and is not kept.
    Secret::new(if token.len() > TOKEN_BYTES_MAX { Vec::new() } else { token.to_vec() })
}

/// Whether a request is gRPC's: by content type alone, as etcd tells them apart.
fn is_grpc(headers: &HeaderMap) -> bool {
    let value = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    value.windows(16).any(|window| window == b"application/grpc")
}

fn read_headers(headers: &HeaderMap) -> Result<CallHeaders<'_>, Status> {
    let mut out = CallHeaders::default();
    for (name, value) in headers {
        match name.as_str() {
            "content-type" => check_content_type(value.as_bytes())?,
            "grpc-encoding" => out.encoding = Encoding::find(value.as_bytes())?,
            "grpc-timeout" => out.timeout_ns = Some(parse_timeout(value.as_bytes())?),
            "token" => out.token = Some(value.as_bytes()),
            "authorization" => out.token = out.token.or(Some(value.as_bytes())),
            "grpcgateway-accept" => out.is_relayed = true,
            "hasleader" => out.requires_leader = value == "true",
            "client-api-version" => {
                let text = std::str::from_utf8(value.as_bytes());
                let text = text.map_err(|_| Status::INVALID_CLIENT_API_VERSION)?;
                out.version = out.version.or(Some(text));
            }
            _ => {}
        }
    }
    Ok(out)
}

/// `application/grpc`, alone or with a subtype or parameters. Messages are protobuf whatever the
/// subtype says, as they are for etcd.
fn check_content_type(value: &[u8]) -> Result<(), Status> {
    let rest = value.strip_prefix(b"application/grpc");
    match rest.map(|rest| rest.split_first()) {
        Some(None) => Ok(()),
        Some(Some((b'+' | b';', _))) => Ok(()),
        _ => {
            let text = String::from_utf8_lossy(value);
            let text = format!("invalid gRPC request content-type {text:?}");
            Err(Status::new(Code::Internal, text))
        }
    }
}

/// `grpc-timeout`: up to eight digits and a unit.
fn parse_timeout(value: &[u8]) -> Result<u64, Status> {
    let malformed = || {
        let text = String::from_utf8_lossy(value);
        Status::new(Code::Internal, format!("malformed grpc-timeout: {text:?}"))
    };
    let (unit, digits) = value.split_last().ok_or_else(malformed)?;
    let unit_ns: u64 = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return Err(malformed()),
    };
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed());
    }
    let number = digits.iter().fold(0u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Ok(number.saturating_mul(unit_ns))
}

impl Connection {
    /// Takes a new stream and whatever of it is already there.
    pub(in crate::frontend) fn accept(
        &mut self,
        request: Request<RecvStream>,
        send: SendResponse<Bytes>,
    ) {
        if !is_grpc(request.headers()) {
            return self.accept_plain(request, send);
        }
        let method = methods::find(request.uri().path());
        if let Some(method) = method {
            self.ctx.meters.methods[method].started.one();
        }
        let judged = match request.method() {
            &http::Method::POST => self.judge(request.uri().path(), request.headers(), method),
            other => {
                let text = format!("http2Server.operateHeaders: {other} is not POST");
                Err(Status::new(Code::Internal, text))
            }
        };
        match judged {
            Ok((method, role, headers)) => {
                let credentials = headers.credentials(self.common_name.as_ref());
                let CallHeaders { requires_leader, timeout_ns, encoding, .. } = headers;
                let span = self.begin_span(request.headers(), send.stream_id().as_u32());
                let recv = request.into_body();
                let mut stream = Stream::new(StreamKind::Grpc(method, role), recv, send);
                (stream.credentials, stream.span) = (credentials, span);
                stream.decoder = Decoder::new(encoding);
                let slot = self.slots.insert(&self.wakes, stream);
                self.set_call_limits(slot, requires_leader, timeout_ns);
                self.read(slot);
                self.watch_reset(slot);
            }
            Err(status) => {
                if let Some(method) = method {
                    self.ctx.meters.methods[method].ended(status.code, 0);
                }
                refuse(send, &status);
            }
        }
    }

    /// The span of a call, if it is traced.
    fn begin_span(&self, headers: &HeaderMap, stream: u32) -> Option<Box<CallSpan>> {
        let tracer = self.ctx.settings.tracer.as_ref()?;
        let parent = headers.get("traceparent").map(HeaderValue::as_bytes);
        let mut span = tracer.begin(parent, [self.now.0, self.id.into(), stream.into()])?;
        span.inherit_state(headers.get_all("tracestate").iter().map(HeaderValue::as_bytes));
        Some(span)
    }

    /// Notes when a call begins and what its headers ask for.
    pub(in crate::frontend) fn set_call_limits(
        &mut self,
        index: usize,
        requires_leader: bool,
        timeout_ns: Option<u64>,
    ) {
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        stream.started = self.now;
        stream.requires_leader = requires_leader;
        self.leader_waiters += usize::from(requires_leader);
        if let Some(ns) = timeout_ns {
            stream.deadline = Tick(self.now.0.saturating_add(ns));
            self.deadlines += 1;
        }
    }

    /// What can be said before the first message, in the order of etcd's interceptors.
    pub(in crate::frontend) fn judge<'a>(
        &self,
        path: &str,
        headers: &'a HeaderMap,
        method: Option<usize>,
    ) -> Result<(usize, CallRole, CallHeaders<'a>), Status> {
        let headers = read_headers(headers)?;
        let Some(method) = method else {
            return Err(methods::unimplemented(path));
        };
        let is_stream = METHODS[method].flow != Flow::Unary;
        self.ctx.meters.clients.count(headers.version, is_stream);
        let role = match METHODS[method].serve {
            Serve::Unary(_) => CallRole::Unary,
            Serve::Machine(start) => CallRole::Machine(start()),
            Serve::Absent => return Err(methods::unimplemented(path)),
        };
        // Clients do not repeat a write, so one that was sent before GOAWAY arrived is served.
        if self.ctx.is_stopping() && !matches!(role, CallRole::Unary) {
            return Err(Reject::Stopped.into());
        }
        if headers.requires_leader && !self.ctx.port.shared().status.follows_leader() {
            return Err(Reject::NoLeader.into());
        }
        if self.ctx.port.shared().status.is_learner() && !methods::serves_learner(method) {
            return Err(Reject::NotForLearner.into());
        }
        Ok((method, role, headers))
    }

    fn accept_plain(&mut self, request: Request<RecvStream>, mut send: SendResponse<Bytes>) {
        // As by HTTP/1: HPACK repeats a header with one byte, and here each costs about a hundred.
        if request.headers().len() > HTTP1_HEADERS_MAX {
            let mut response = Response::new(());
            *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            // An error says that the stream is gone: then no client waits for the answer.
            let _ = send.send_response(response, true);
            return;
        }
        let (parts, recv) = request.into_parts();
        let kind = StreamKind::Http(PlainRequest::Reading(Box::new(parts), BytesMut::new()));
        let mut stream = Stream::new(kind, recv, send);
        stream.started = self.now;
        let slot = self.slots.insert(&self.wakes, stream);
        self.read(slot);
        self.watch_reset(slot);
    }

    /// Reads a stream as far as it has come and its machine wants.
    pub(in crate::frontend) fn read(&mut self, index: usize) {
        let bytes_max = self.ctx.settings.message_bytes_max();
        loop {
            let may_read = self.slots.may_read(index);
            let Some(stream) = self.slots.stream(index).filter(|it| it.recv.is_some()) else {
                return;
            };
            stream.is_paused = !may_read;
            if !may_read {
                return self.set_aside(index);
            }
            if matches!(stream.kind, StreamKind::Grpc(..)) {
                let is_expanded = stream.decoder.encoding() != Encoding::Identity;
                if is_expanded && self.expanded >= EXPANDED_BYTES_PER_TURN {
                    // Few bytes can expand to many: other connections have their turn first.
                    self.postponed.push(index);
                    return self.set_aside(index);
                }
                match stream.decoder.next(bytes_max) {
                    Ok(Some(message)) => {
                        stream.unfinished_since = None;
                        self.expanded += if is_expanded { message.len() } else { 0 };
                        self.message(index, message);
                        continue;
                    }
                    Ok(None) => {
                        // Only what stays counts: a call that came whole is served.
                        let (held, goes_on) =
                            (stream.decoder.held(), stream.decoder.is_expanding());
                        if !self.hold(index, held) {
                            return self.end(index, Status::TOO_MANY_BYTES);
                        }
                        if goes_on {
                            self.expanded += EXPANDED_SLICE_BYTES;
                            continue;
                        }
                    }
                    Err(status) => return self.end(index, status),
                }
            }
            let Some(slot) = self.slots.slot(index) else {
                return;
            };
            let Some(recv) = slot.stream.as_mut().and_then(|stream| stream.recv.as_mut()) else {
                return;
            };
            match recv.poll_data(&mut Context::from_waker(&slot.waker)) {
                Poll::Pending => return,
                Poll::Ready(None) => return self.client_ended(index),
                Poll::Ready(Some(Err(_))) => return self.cancel(index),
                Poll::Ready(Some(Ok(data))) => {
                    if let Err(status) = self.take_data(index, data) {
                        return self.end(index, status);
                    }
                }
            }
        }
    }

    /// Keeps what arrives on a stream that is not read now.
    fn set_aside(&mut self, index: usize) {
        if let Some(slot) = self.slots.slot(index)
            && let Some(Stream { recv: Some(recv), unfinished_since, .. }) = &mut slot.stream
        {
            // It is the server that keeps the rest of a request waiting.
            *unfinished_since = None;
            recv.set_aside(&mut Context::from_waker(&slot.waker));
        }
    }

    fn take_data(&mut self, index: usize, data: Bytes) -> Result<(), Status> {
        let bytes_max = self.ctx.settings.json_bytes_max();
        let Some(stream) = self.slots.stream(index) else {
            return Ok(());
        };
        let StreamKind::Http(PlainRequest::Reading(_, body)) = &mut stream.kind else {
            self.ctx.meters.received_bytes.add(data.len() as u64);
            stream.decoder.push(data);
            return Ok(());
        };
        body.extend_from_slice(&data);
        let held = body.len();
        if held > bytes_max {
            return Err(Status::message_too_large(held, bytes_max));
        }
        if self.hold(index, held) { Ok(()) } else { Err(Status::TOO_MANY_BYTES) }
    }

    /// Notes what a stream holds of a request that is not whole. False if that is too much for the
    /// core.
    fn hold(&mut self, index: usize, held: usize) -> bool {
        let Some(stream) = self.slots.stream(index) else {
            return true;
        };
        self.has_unfinished |= held > 0;
        stream.unfinished_since = match held {
            0 => None,
            _ => stream.unfinished_since.or(Some(self.now)),
        };
        self.ctx.hold_request_bytes(&mut stream.request_bytes, held)
    }

    /// A whole message of the client.
    pub(in crate::frontend) fn message(&mut self, index: usize, message: Bytes) {
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        let StreamKind::Grpc(method, role) = &mut stream.kind else {
            return;
        };
        let method = *method;
        self.ctx.meters.methods[method].received.one();
        stream.tally.request_bytes = message.len();
        if METHODS[method].flow != Flow::BidiStream {
            // What else the client may send is not looked at.
            stream.recv = None;
            // The client has paid for the bytes of a message by sending them, unless they were
            // compressed: those count until the call ends.
            let is_expanded = stream.decoder.encoding() != Encoding::Identity;
            let held = if is_expanded { message.len() } else { 0 };
            if !self.ctx.hold_request_bytes(&mut stream.request_bytes, held) {
                return self.end(index, Status::TOO_MANY_BYTES);
            }
        }
        if let CallRole::Unary = role {
            self.begin_unary(index, method, message);
        } else {
            self.run(index, |machine, out| machine.on_message(message, out));
        }
    }

    /// The client sends no more on this stream.
    fn client_ended(&mut self, index: usize) {
        let Some(stream) = self.slots.stream(index) else {
            return;
        };
        stream.recv = None;
        self.ctx.hold_request_bytes(&mut stream.request_bytes, 0);
        if !stream.decoder.is_between_messages() {
            return self.end(index, Status::fixed(Code::Internal, "unexpected EOF"));
        }
        match &mut stream.kind {
            StreamKind::Http(state) => {
                let PlainRequest::Reading(parts, body) =
                    std::mem::replace(state, PlainRequest::Ended)
                else {
                    return;
                };
                let request = Request::from_parts(*parts, body.freeze());
                match &self.http {
                    Some(handler) => {
                        let step = handler.begin(request);
                        self.plain_step(index, step);
                    }
                    None => {
                        let response = plain(StatusCode::NOT_FOUND, "404 page not found\n");
                        self.plain_response(index, response);
                    }
                }
            }
            StreamKind::Grpc(method, _) if METHODS[*method].flow != Flow::BidiStream => {
                let text = "the call ended without a request message";
                self.end(index, Status::fixed(Code::Internal, text));
            }
            StreamKind::Grpc(..) => self.run(index, |machine, out| machine.on_end(out)),
        }
    }

    /// Asks to be told when the client resets the stream.
    pub(in crate::frontend) fn watch_reset(&mut self, index: usize) {
        let Some(slot) = self.slots.slot(index) else {
            return;
        };
        let Some(stream) = slot.stream.as_mut() else {
            return;
        };
        let mut cx = Context::from_waker(&slot.waker);
        let reset = match &mut stream.send {
            SendHalf::Fresh(send) => send.poll_reset(&mut cx),
            SendHalf::Open(send) => send.poll_reset(&mut cx),
            SendHalf::Closed => Poll::Pending,
        };
        if reset.is_ready() {
            self.cancel(index);
        }
    }
}

/// Answers a call that is not even begun.
pub(in crate::frontend) fn refuse(mut send: SendResponse<Bytes>, status: &Status) {
    // An error says that the stream is gone: then no client waits for the answer.
    let _ = send.send_response(trailers_only(status), true);
}

/// A response that consists of its status.
pub(in crate::frontend) fn trailers_only(status: &Status) -> Response<()> {
    let mut response = grpc_response(Encoding::Identity);
    let headers = response.headers_mut();
    headers.insert("grpc-status", status.code_value());
    headers.insert("grpc-message", status.header_value());
    if status.code == Code::Unimplemented {
        headers.insert("grpc-accept-encoding", Encoding::ACCEPTED);
    }
    response
}

/// The headers before messages.
pub(in crate::frontend) fn grpc_response(encoding: Encoding) -> Response<()> {
    let mut response = Response::new(());
    let value = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, value);
    if let Some(name) = encoding.name() {
        response.headers_mut().insert("grpc-encoding", name);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static [u8])]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &[u8])| {
            let name = http::HeaderName::from_static(name);
            (name, HeaderValue::from_bytes(value).expect("a header value"))
        };
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn content_types_are_told_apart() {
        // (value, gRPC at all, fine)
        let cases: [(&[u8], bool, bool); 8] = [
            (b"application/grpc", true, true),
            (b"application/grpc+proto", true, true),
            (b"application/grpc;charset=utf-8", true, true),
            (b"application/grpc+json", true, true),
            (b"application/grpc+", true, true),
            (b"application/grpc-web", true, false),
            (b"application/json", false, false),
            (b"", false, false),
        ];
        for (value, grpc, fine) in cases {
            assert_eq!(check_content_type(value).is_ok(), fine);
            let map = HeaderMap::from_iter([(
                CONTENT_TYPE,
                HeaderValue::from_bytes(value).expect("a header value"),
            )]);
            assert_eq!(is_grpc(&map), grpc);
        }
        assert!(!is_grpc(&HeaderMap::new()));
    }

    #[test]
    fn metadata_is_read_and_refused() {
        let fine = headers(&[
            ("content-type", b"application/grpc"),
            ("hasleader", b"true"),
            ("grpc-timeout", b"15S"),
            ("grpc-encoding", b"gzip"),
            ("client-api-version", b"3.7"),
            ("token", b"abc"),
        ]);
        let timeout_ns = Some(15_000_000_000);
        let (version, token) = (Some("3.7"), Some(&b"abc"[..]));
        let expected = CallHeaders {
            requires_leader: true,
            timeout_ns,
            version,
            token,
            is_relayed: false,
            encoding: Encoding::Gzip,
        };
        assert_eq!(read_headers(&fine), Ok(expected));
        let bad: [(&'static str, &'static [u8], Code); 3] = [
            ("grpc-encoding", b"snappy", Code::Unimplemented),
            ("grpc-timeout", b"soon", Code::Internal),
            ("client-api-version", b"\xff\xfe", Code::InvalidArgument),
        ];
        for (name, value, code) in bad {
            let status = read_headers(&headers(&[(name, value)])).expect_err("refused");
            assert_eq!(status.code, code, "{name}");
        }
    }

    #[test]
    fn a_token_goes_before_a_certificate_and_a_gateways_certificate_names_no_user() {
        let name: Arc<str> = Arc::from("ada");
        let found = |pairs: &[(&'static str, &'static [u8])]| {
            let headers = headers(pairs);
            read_headers(&headers).expect("fine").credentials(Some(&name))
        };
        let is_token = |credentials: Credentials, expected: &[u8]| match credentials {
            Credentials::Token(token) => token.reveal() == expected,
            _ => false,
        };
        assert!(matches!(found(&[]), Credentials::CommonName(found) if found == name));
        assert!(matches!(found(&[("grpcgateway-accept", b"*/*")]), Credentials::None));
        assert!(is_token(found(&[("authorization", b"Bearer abc")]), b"abc"));
        assert!(is_token(found(&[("authorization", b"x"), ("token", b"abc")]), b"abc"));
        assert!(is_token(found(&[("token", &[b'a'; TOKEN_BYTES_MAX + 1])]), b""));
    }

    #[test]
    fn timeouts_have_a_unit() {
        let cases: [(&[u8], Option<u64>); 8] = [
            (b"1n", Some(1)),
            (b"7u", Some(7_000)),
            (b"500m", Some(500_000_000)),
            (b"99999999H", Some(u64::MAX)),
            (b"100000000S", None),
            (b"S", None),
            (b"-1S", None),
            (b"", None),
        ];
        for (value, expected) in cases {
            assert_eq!(parse_timeout(value).ok(), expected, "{value:?}");
        }
    }
}
