//! The task of one HTTP/1 connection: one request after the other, each within its bounds of
//! bytes and time. Requests that a client sends ahead wait in the bytes that were read.
//!
//! This is not hyper's server, because that decides too much before a service sees the request. It
//! accepts a request with both Content-Length and Transfer-Encoding and removes the former, so the
//! service cannot refuse it as the tests of `head` demand. It also answers an unknown transfer
//! coding with 400 instead of 501, and hangs up on a slow client without a 408.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use http::{Response, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::grpc::wakes::Wakes;
use super::super::http_call::{HttpHandler, HttpStep, JsonCall};
use super::super::port::{Delivery, FrontendContext, Inbox};
use super::bridge::{Carried, Http2Bridge};
use super::head;
use super::reply::{CorsOrigin, HttpReply};
use super::upgrade::Upgrade;
use super::write::{HTTP1_WRITE_TIMEOUT_MS, head_text, send};
use crate::base::Tick;
use crate::base::limits::{
    HTTP1_HEAD_TIMEOUT_MS, HTTP1_IDLE_TIMEOUT_MS, HTTP1_READ_BYTES, time_for_request_ms,
};
use crate::base::reject::Reject;
use crate::wire::auth::Credentials;
use crate::wire::call::{CallId, Reply};

/// The time by which a request has to be whole, now that so many bytes of it have come.
fn extended(end: Tick, bytes: usize) -> Tick {
    end.plus_ms(time_for_request_ms(HTTP1_HEAD_TIMEOUT_MS, bytes) - HTTP1_HEAD_TIMEOUT_MS)
}

/// Serves one HTTP/1 connection until it ends. `connection` is a free slot of this core.
pub async fn serve<P>(
    pipe: P,
    ctx: Rc<FrontendContext>,
    connection: u32,
    handler: Rc<dyn HttpHandler>,
) where
    P: AsyncRead + AsyncWrite + Unpin,
{
    let _counted = ConnectionGuard::new(&ctx);
    let lane = NodeRoute::open(Rc::clone(&ctx), connection);
    let mut conn = Conn { pipe, input: BytesMut::new(), lane };
    loop {
        match conn.turn(&*handler).await {
            AfterRequest::Next => {}
            AfterRequest::Last => break,
            AfterRequest::Call(call) => {
                let Conn { mut pipe, mut input, lane } = conn;
                // The slot is the call's meanwhile.
                drop(lane);
                let (ctx, handler) = (&ctx, &handler);
                let carrier = Http2Bridge { pipe: &mut pipe, input: &mut input, ctx, handler };
                let goes_on = carrier.carry(connection, *call).await;
                conn = Conn { pipe, input, lane: NodeRoute::open(Rc::clone(ctx), connection) };
                if !goes_on {
                    break;
                }
            }
        }
    }
    let end = conn.lane.ctx.port.now().plus_ms(HTTP1_WRITE_TIMEOUT_MS);
    // This fails if the client has closed the connection already.
    let _ = conn.lane.until(end, |cx| Pin::new(&mut conn.pipe).poll_shutdown(cx)).await;
}

/// Counts the connection while it is there.
struct ConnectionGuard(Rc<FrontendContext>);

impl ConnectionGuard {
    fn new(ctx: &Rc<FrontendContext>) -> ConnectionGuard {
        ctx.meters.connections_opened.one();
        ConnectionGuard(Rc::clone(ctx))
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.meters.connections_closed.one();
    }
}

/// What follows one request.
enum AfterRequest {
    /// The next one.
    Next,
    /// Nothing: the connection is over.
    Last,
    /// A call of the API has to be served first.
    Call(Box<Carried>),
}

/// The connection's way to the node.
struct NodeRoute {
    ctx: Rc<FrontendContext>,
    connection: u32,
    next_call: u32,
    /// The call under way.
    call: Option<CallId>,
    /// Bytes of an unfinished request that the core's account holds.
    request_bytes: usize,
    inbox: Rc<Inbox>,
    wakes: Arc<Wakes>,
}

impl NodeRoute {
    fn open(ctx: Rc<FrontendContext>, connection: u32) -> NodeRoute {
        let wakes = Arc::new(Wakes::default());
        let inbox = Rc::new(Inbox::new(Arc::clone(&wakes)));
        let next_call = ctx.open(connection, Rc::clone(&inbox));
        NodeRoute { ctx, connection, next_call, call: None, request_bytes: 0, inbox, wakes }
    }

    /// Polls something until it is ready or `end` has come. Mail and the member's stop wake the
    /// task too.
    async fn until<T>(
        &self,
        end: Tick,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Option<T> {
        let mut sleep = self.ctx.port.sleep_until(end);
        poll_fn(|cx| {
            self.wakes.begin(cx.waker());
            self.wakes.take_connection();
            let outcome = match poll(cx) {
                Poll::Ready(done) => Poll::Ready(Some(done)),
                Poll::Pending => sleep.as_mut().poll(cx).map(|()| None),
            };
            self.wakes.end();
            outcome
        })
        .await
    }

    /// Asks the node in the member's own name.
    async fn ask(&mut self, request: crate::wire::call::Request) -> Reply {
        let call = CallId { connection: self.connection, call: self.next_call };
        self.next_call = self.next_call.wrapping_add(1);
        self.call = Some(call);
        self.ctx.port.submit(call, &Credentials::Member, request);
        let end = self.ctx.port.now().plus_ms(self.ctx.settings.request_timeout_ms);
        let inbox = Rc::clone(&self.inbox);
        let answered = self.until(end, |_| {
            while let Some(delivery) = inbox.pop() {
                if let Delivery::Reply(id, reply) = delivery
                    && id == call
                {
                    return Poll::Ready(reply);
                }
            }
            Poll::Pending
        });
        match answered.await {
            Some(reply) => {
                self.call = None;
                reply
            }
            None => {
                self.give_up();
                Err(Reject::Timeout)
            }
        }
    }

    fn give_up(&mut self) {
        if let Some(call) = self.call.take() {
            self.ctx.port.gone(call);
        }
    }
}

impl Drop for NodeRoute {
    fn drop(&mut self) {
        self.give_up();
        self.ctx.hold_request_bytes(&mut self.request_bytes, 0);
        self.ctx.close(self.connection, self.next_call);
    }
}

/// What came instead of a request.
enum NoRequest {
    /// Nothing: the client is gone or silent, or the member stops.
    Over,
    /// Something that is answered with this and then hung up on.
    Refused(StatusCode),
}

struct Conn<P> {
    pipe: P,
    input: BytesMut,
    lane: NodeRoute,
}

impl<P: AsyncRead + AsyncWrite + Unpin> Conn<P> {
    /// One request and its answer.
    async fn turn(&mut self, handler: &dyn HttpHandler) -> AfterRequest {
        let Carried { request, keeps_alive, is_http10, upgrade } = match self.request().await {
            Ok(read) => read,
            Err(NoRequest::Over) => return AfterRequest::Last,
            Err(NoRequest::Refused(status)) => {
                let reason = status.canonical_reason().unwrap_or_default();
                let text = format!("{} {reason}", status.as_u16());
                let response = HttpReply::error(status, &text).with_origin(&CorsOrigin::Unsaid);
                self.write(&response, "close").await;
                return AfterRequest::Last;
            }
        };
        let mut step = handler.begin(request);
        let response = loop {
            match step {
                HttpStep::Done(response) => break response,
                HttpStep::Ask(request, next) => {
                    let reply = self.lane.ask(request).await;
                    step = next.resume(reply);
                }
                HttpStep::Call(call) => {
                    let JsonCall { method, request, headers } = *call;
                    let upgrade = upgrade.map(|upgrade| upgrade.for_call(method, headers));
                    let carried = Carried { request, keeps_alive, is_http10, upgrade };
                    return AfterRequest::Call(Box::new(carried));
                }
            }
        };
        let goes_on = keeps_alive && !self.lane.ctx.is_stopping();
        let connection = match (goes_on, is_http10) {
            (false, _) => "close",
            (true, true) => "keep-alive",
            (true, false) => "",
        };
        if self.write(&response, connection).await && goes_on {
            AfterRequest::Next
        } else {
            AfterRequest::Last
        }
    }

    /// Reads a request with its body.
    async fn request(&mut self) -> Result<Carried, NoRequest> {
        let now = self.lane.ctx.port.now();
        let mut end = now.plus_ms(HTTP1_HEAD_TIMEOUT_MS);
        if self.input.is_empty() {
            self.read_more(now.plus_ms(HTTP1_IDLE_TIMEOUT_MS), true).await?;
            end = self.lane.ctx.port.now().plus_ms(HTTP1_HEAD_TIMEOUT_MS);
        }
        let head = loop {
            let call_bytes_max = self.lane.ctx.settings.json_bytes_max();
            match head::parse(&self.input, call_bytes_max).map_err(NoRequest::Refused)? {
                Some(head) => break head,
                None => self.read_on(0, end).await?,
            }
        };
        if head.waits && self.input.len() == head.bytes {
            let go = &b"HTTP/1.1 100 Continue\r\n\r\n"[..];
            if !send(&mut self.pipe, &self.lane.ctx, go).await {
                return Err(NoRequest::Over);
            }
        }
        self.input.advance(head.bytes);
        let mut request = head.request;
        *request.body_mut() = match head.body_bytes {
            Some(bytes) => self.part(bytes, 0, end).await?,
            None => self.chunks(head.body_bytes_max, end).await?,
        };
        self.lane.ctx.hold_request_bytes(&mut self.lane.request_bytes, 0);
        let upgrade = Upgrade::take(&mut request).map_err(NoRequest::Refused)?;
        let (keeps_alive, is_http10) = (head.keeps_alive, head.is_http10);
        Ok(Carried { request, keeps_alive, is_http10, upgrade })
    }

    /// The next `bytes` of a body, of which `held` bytes are there already.
    async fn part(&mut self, bytes: usize, held: usize, end: Tick) -> Result<Bytes, NoRequest> {
        while self.input.len() < bytes {
            self.read_on(held, end).await?;
        }
        Ok(self.input.split_to(bytes).freeze())
    }

    /// Reads more of a request, of which `held` bytes are there beside the input.
    async fn read_on(&mut self, held: usize, end: Tick) -> Result<(), NoRequest> {
        self.read_more(extended(end, held + self.input.len()), false).await?;
        let NodeRoute { ctx, request_bytes, .. } = &mut self.lane;
        match ctx.hold_request_bytes(request_bytes, held + self.input.len()) {
            true => Ok(()),
            false => Err(NoRequest::Refused(StatusCode::SERVICE_UNAVAILABLE)),
        }
    }

    /// A body that comes in chunks, in all no longer than `bytes_max`.
    async fn chunks(&mut self, bytes_max: usize, end: Tick) -> Result<Bytes, NoRequest> {
        let refused = |status| Err(NoRequest::Refused(status));
        let mut body = BytesMut::new();
        loop {
            let (head_bytes, bytes) = match httparse::parse_chunk_size(&self.input) {
                Ok(httparse::Status::Complete(read)) => read,
                Ok(httparse::Status::Partial) if self.input.len() < HTTP1_READ_BYTES => {
                    self.read_on(body.len(), end).await?;
                    continue;
                }
                _ => return refused(StatusCode::BAD_REQUEST),
            };
            let room = bytes_max - body.len();
            let Some(bytes) = usize::try_from(bytes).ok().filter(|bytes| *bytes <= room) else {
                return refused(StatusCode::PAYLOAD_TOO_LARGE);
            };
            // As a proxy before this server reads it, or the two differ in where requests end.
            let line = &self.input[..head_bytes - 2];
            if !line.first().is_some_and(u8::is_ascii_hexdigit) || line.contains(&b'\n') {
                return refused(StatusCode::BAD_REQUEST);
            }
            self.input.advance(head_bytes);
            if bytes == 0 {
                self.trailers(extended(end, body.len())).await?;
                return Ok(body.freeze());
            }
            let chunk = self.part(bytes + 2, body.len(), end).await?;
            if !chunk.ends_with(b"\r\n") {
                return refused(StatusCode::BAD_REQUEST);
            }
            body.extend_from_slice(&chunk[..bytes]);
        }
    }

    /// Passes over the headers that may follow the last chunk: no call has a use for them.
    async fn trailers(&mut self, end: Tick) -> Result<(), NoRequest> {
        loop {
            match head::trailers(&self.input).map_err(NoRequest::Refused)? {
                Some(bytes) => {
                    self.input.advance(bytes);
                    return Ok(());
                }
                None => self.read_on(0, end).await?,
            }
        }
    }

    /// Reads some bytes. Between requests the member's stop ends the wait.
    async fn read_more(&mut self, end: Tick, is_idle: bool) -> Result<(), NoRequest> {
        let Conn { pipe, input, lane } = self;
        let read = lane.until(end, |cx| {
            if is_idle && lane.ctx.is_stopping() {
                return Poll::Ready(false);
            }
            let mut bytes = [0; HTTP1_READ_BYTES];
            let mut buffer = ReadBuf::new(&mut bytes);
            Pin::new(&mut *pipe).poll_read(cx, &mut buffer).map(|read| {
                input.extend_from_slice(buffer.filled());
                read.is_ok() && !buffer.filled().is_empty()
            })
        });
        match read.await {
            Some(true) => Ok(()),
            Some(false) => Err(NoRequest::Over),
            None if is_idle => Err(NoRequest::Over),
            None => Err(NoRequest::Refused(StatusCode::REQUEST_TIMEOUT)),
        }
    }

    /// Writes a response. False when the client is gone or does not read.
    async fn write(&mut self, response: &Response<Bytes>, connection: &str) -> bool {
        let mut output = head_text(response, Some(response.body().len()), connection);
        // One write takes less than two, and a client that reads no further than the head has all.
        output.extend_from_slice(response.body());
        send(&mut self.pipe, &self.lane.ctx, output).await
    }
}
