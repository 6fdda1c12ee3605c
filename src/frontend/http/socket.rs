//! Calls of the API by WebSocket: the only way to say more on a stream in JSON after it has begun.
//! Each message of the client holds one request, or several; each answer is a message. The call
//! itself is one of gRPC, on the connection within the process that `carry` opens.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, MaybeDone, maybe_done};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::gateway::{self, JSON_ON_CORE_BYTES_MAX, JsonAnswers};
use super::super::grpc::frame::Decoder;
use super::super::grpc::output::grant;
use super::super::message::PREFIX_BYTES;
use super::super::methods::Flow;
use super::super::settings::FrontendSettings;
use super::super::status::Status;
use super::super::text_room::{TextPermit, TextRoom};
use super::bridge::Http2Bridge;
use super::upgrade::Upgrade;
use super::websocket::{CloseCode, FrameReader, Opcode, SocketEvent, close, frame};
use super::write::{head_text, send};
use crate::base::limits::HTTP1_READ_BYTES;

/// After its last message on a WebSocket the server waits so long for the client to hang up.
const WEBSOCKET_CLOSE_MS: u64 = 2_000;

/// Why a WebSocket is over.
enum SocketEnd {
    /// The client is gone.
    Gone,
    /// The client broke the rules.
    Refused(CloseCode),
    /// The call is over.
    Call(Status),
}

impl From<Status> for SocketEnd {
    fn from(status: Status) -> SocketEnd {
        SocketEnd::Call(status)
    }
}

/// What comes next on a WebSocket.
enum SocketStep {
    /// The client has said something.
    Client(SocketEvent),
    /// The call has answered.
    Answer(Bytes),
    /// Nothing.
    End(SocketEnd),
}

/// The answers of a call, as they come.
struct SocketAnswers {
    response: Option<ResponseFuture>,
    body: Option<RecvStream>,
    decoder: Decoder,
    /// A larger answer ends the call.
    bytes_max: usize,
    /// The room for a long answer. Its rest is not read until it has that.
    room: Option<MaybeDone<LocalBoxFuture<'static, TextPermit>>>,
}

impl SocketAnswers {
    fn poll(&mut self, room: &TextRoom, cx: &mut Context<'_>) -> Poll<SocketStep> {
        let ended = |status: Status| Poll::Ready(SocketStep::End(status.into()));
        if let Some(response) = &mut self.response {
            let response = ready!(Pin::new(response).poll(cx));
            self.response = None;
            let Ok(response) = response else { return ended(Status::CANCELED) };
            if let Some(status) = Status::read(response.headers()) {
                return ended(status);
            }
            self.body = Some(response.into_body());
        }
        let Some(body) = &mut self.body else { return ended(Status::CANCELED) };
        loop {
            match self.decoder.next(self.bytes_max) {
                Ok(None) => {}
                Ok(Some(message)) => return Poll::Ready(SocketStep::Answer(message)),
                Err(_) => return ended(gateway::ANSWER_TOO_LARGE),
            }
            if self.decoder.announced() > JSON_ON_CORE_BYTES_MAX {
                let enter = || maybe_done(room.enter(self.decoder.announced()).boxed_local());
                ready!(self.room.get_or_insert_with(enter).poll_unpin(cx));
            }
            match ready!(body.poll_data(cx)) {
                None => break,
                Some(Err(_)) => return ended(Status::CANCELED),
                Some(Ok(data)) => {
                    // An error here says that the call is gone; the next poll says it too.
                    let _ = body.flow_control().release_capacity(data.len());
                    self.decoder.push(data);
                }
            }
        }
        let trailers = ready!(body.poll_trailers(cx)).ok().flatten();
        let status = trailers.and_then(|trailers| Status::read(&trailers));
        ended(status.unwrap_or(Status::CANCELED))
    }
}

/// A WebSocket and its call.
struct Talk<'c, 'a, P> {
    carrier: &'c mut Http2Bridge<'a, P>,
    json: JsonAnswers,
    frames: FrameReader,
    /// Whether the call takes more than one request.
    is_bidi: bool,
    has_asked: bool,
    /// Whether the client is heard before the call.
    is_clients_turn: bool,
    requests: SendStream<Bytes>,
    /// Requests for which the call has no room yet. The client is not read meanwhile.
    queued: BytesMut,
    answers: SocketAnswers,
    /// Bytes of the client's messages that the core's account holds.
    held: usize,
}

impl<P: AsyncRead + AsyncWrite + Unpin> Http2Bridge<'_, P> {
    /// Serves a call by WebSocket until one side ends it.
    pub(super) async fn talk(
        &mut self,
        mut sender: SendRequest<Bytes>,
        request: Request<Bytes>,
        upgrade: Upgrade,
    ) {
        let (json, path, flow) = match JsonAnswers::find(upgrade.method) {
            Ok(found) => found,
            Err(status) => {
                let response = gateway::refusal(&status, HeaderMap::new());
                let mut text = head_text(&response, None, "close");
                text.extend_from_slice(response.body());
                send(self.pipe, self.ctx, text).await;
                return;
            }
        };
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        *response.headers_mut() = upgrade.headers;
        let head = head_text(&response, None, "Upgrade");
        if !send(self.pipe, self.ctx, &head[..]).await {
            return;
        }
        let is_ready = poll_fn(|cx| sender.poll_ready(cx)).await.is_ok();
        let sent = sender.send_request(grpc_request(path, request.headers()), false);
        let (true, Ok((response, requests))) = (is_ready, sent) else { return };
        let bytes_max = self.ctx.settings.json_answer_bytes_max();
        let mut talk = Talk {
            carrier: self,
            json,
            frames: FrameReader::default(),
            is_bidi: flow == Flow::BidiStream,
            has_asked: false,
            is_clients_turn: false,
            requests,
            queued: BytesMut::new(),
            answers: SocketAnswers {
                response: Some(response),
                body: None,
                decoder: Decoder::default(),
                bytes_max,
                room: None,
            },
            held: 0,
        };
        talk.run().await;
    }
}

impl<P> Drop for Talk<'_, '_, P> {
    fn drop(&mut self) {
        self.carrier.ctx.hold_request_bytes(&mut self.held, 0);
    }
}

impl<P: AsyncRead + AsyncWrite + Unpin> Talk<'_, '_, P> {
    async fn run(&mut self) {
        let end = loop {
            let next = self.next().await;
            if let Err(end) = self.take(next).await {
                break end;
            }
        };
        self.answers.room = None;
        let code = match end {
            SocketEnd::Gone => return,
            SocketEnd::Refused(code) => code,
            SocketEnd::Call(status) => {
                let (_, text) = self.json.end(&status);
                if !text.is_empty() && self.say(Opcode::Text, &text).await.is_err() {
                    return;
                }
                CloseCode::Normal
            }
        };
        if send(self.carrier.pipe, self.carrier.ctx, close(code)).await {
            self.wait_for_end().await;
        }
    }

    async fn take(&mut self, next: SocketStep) -> Result<(), SocketEnd> {
        match next {
            SocketStep::Answer(answer) => {
                let _room = self.answers.room.take();
                let text = self.convert(answer.len(), |json, _| json.text(answer)).await?;
                self.say(Opcode::Text, &text).await
            }
            SocketStep::Client(SocketEvent::Message(message)) => {
                self.ask(message).await.map_err(SocketEnd::Call)
            }
            SocketStep::Client(SocketEvent::Ping(payload)) => {
                self.say(Opcode::Pong, &payload).await
            }
            SocketStep::Client(SocketEvent::Close(reason)) => {
                // The same code back, if there is one.
                self.say(Opcode::Close, reason.get(..2).unwrap_or_default()).await?;
                Err(SocketEnd::Gone)
            }
            SocketStep::End(end) => Err(end),
        }
    }

    /// Waits until the client hangs up: bytes that are unread when a socket is closed would take
    /// back what was said last.
    async fn wait_for_end(&mut self) {
        let port = &self.carrier.ctx.port;
        let mut late = port.sleep_until(port.now().plus_ms(WEBSOCKET_CLOSE_MS));
        poll_fn(|cx| {
            if late.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            while ready!(self.read_more(cx)) {
                self.carrier.input.clear();
            }
            Poll::Ready(())
        })
        .await;
    }

    async fn say(&mut self, opcode: Opcode, payload: &[u8]) -> Result<(), SocketEnd> {
        let payload = payload.strip_suffix(b"\n").unwrap_or(payload);
        match send(self.carrier.pipe, self.carrier.ctx, frame(opcode, payload)).await {
            true => Ok(()),
            false => Err(SocketEnd::Gone),
        }
    }

    /// Waits for what comes next. Client and call have their turns.
    async fn next(&mut self) -> SocketStep {
        poll_fn(|cx| {
            self.is_clients_turn = !self.is_clients_turn;
            for is_clients in [self.is_clients_turn, !self.is_clients_turn] {
                let room = &self.carrier.ctx.text_room;
                let next = if is_clients { self.hear(cx) } else { self.answers.poll(room, cx) };
                if next.is_ready() {
                    return next;
                }
            }
            let own = self.carrier.input.len() + self.frames.held() + self.queued.len();
            match self.hold(own) {
                true => Poll::Pending,
                false => Poll::Ready(SocketStep::End(Status::TOO_MANY_BYTES.into())),
            }
        })
        .await
    }

    /// What the client says, once the call has taken what it said before.
    fn hear(&mut self, cx: &mut Context<'_>) -> Poll<SocketStep> {
        let bytes_max = self.carrier.ctx.settings.json_bytes_max();
        loop {
            ready!(self.pass_on(cx));
            match self.frames.next(self.carrier.input, bytes_max) {
                Ok(None) => {}
                Ok(Some(event)) => return Poll::Ready(SocketStep::Client(event)),
                Err(code) => return Poll::Ready(SocketStep::End(SocketEnd::Refused(code))),
            }
            if !ready!(self.read_more(cx)) {
                return Poll::Ready(SocketStep::End(SocketEnd::Gone));
            }
        }
    }

    /// Reads bytes of the client. False if there are no more.
    fn read_more(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let mut bytes = [0; HTTP1_READ_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = ready!(Pin::new(&mut *self.carrier.pipe).poll_read(cx, &mut buffer));
        self.carrier.input.extend_from_slice(buffer.filled());
        Poll::Ready(read.is_ok() && !buffer.filled().is_empty())
    }

    /// Hands requests to the call. If that is gone, its answers say why.
    fn pass_on(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.queued.is_empty() {
            let Some(granted) = ready!(grant(&mut self.requests, self.queued.len(), cx)) else {
                return Poll::Pending;
            };
            let part = self.queued.split_to(granted.min(self.queued.len())).freeze();
            if self.requests.send_data(part, false).is_err() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Queues the requests of a message.
    async fn ask(&mut self, message: Bytes) -> Result<(), Status> {
        let (bytes, many) = (message.len(), self.is_bidi);
        let requests =
            self.convert(bytes, move |json, settings| json.requests(&message, many, settings));
        for request in requests.await? {
            // What else is said to a call that takes one request is not looked at.
            if self.is_bidi || !std::mem::replace(&mut self.has_asked, true) {
                self.queued.reserve(PREFIX_BYTES + request.len());
                self.queued.put_u8(0);
                // It is no longer than a gRPC message may be.
                self.queued.put_u32(u32::try_from(request.len()).unwrap_or(u32::MAX));
                self.queued.put_slice(&request);
            }
        }
        Ok(())
    }

    /// Converts a message of so many bytes, on another thread if it is long.
    async fn convert<T: Send + 'static>(
        &mut self,
        bytes: usize,
        work: impl FnOnce(&mut JsonAnswers, &FrontendSettings) -> T + Send + 'static,
    ) -> T {
        let ctx = self.carrier.ctx;
        if bytes <= JSON_ON_CORE_BYTES_MAX {
            return work(&mut self.json, &ctx.settings);
        }
        let (mut json, settings) = (self.json.clone(), ctx.settings.clone());
        ctx.convert(bytes, move || work(&mut json, &settings)).await
    }

    fn hold(&mut self, bytes: usize) -> bool {
        self.carrier.ctx.hold_request_bytes(&mut self.held, bytes)
    }
}

/// The call as a gRPC client would make it.
fn grpc_request(path: &'static str, headers: &HeaderMap) -> Request<()> {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    let uri = Uri::builder().scheme("http").authority("localhost").path_and_query(path).build();
    *request.uri_mut() = uri.expect("the path of a method is one of a URI");
    *request.headers_mut() = gateway::metadata(headers);
    let grpc = HeaderValue::from_static("application/grpc");
    request.headers_mut().insert(header::CONTENT_TYPE, grpc);
    request
}
