//! Calls of the API that come by HTTP/1. Each is carried over to an HTTP/2 connection that both
//! ends of are within the process: calls are served in one place, whichever way they come.
//!
//! ```text
//!   client ──HTTP/1──▶ Carrier ──HTTP/2 in memory──▶ frontend::conn
//! ```

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use futures_util::future::{Either, select};
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{self, HeaderName, HeaderValue};
use http::{Request, Response, Uri, Version};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::super::grpc::flood_guard::Pings;
use super::super::grpc::task as http2;
use super::super::http_call::HttpHandler;
use super::super::port::FrontendContext;
use super::upgrade::Upgrade;
use super::write::{head_text, send};
use crate::base::limits::{HTTP1_READ_BYTES, SEND_BUFFER_BYTES};

/// A pause in an answer after which a client that sends no more counts as gone.
const HALF_CLOSED_MS: u64 = 1_000;
/// Headers that are about one connection.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    header::EXPECT,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// A request and how its connection goes on.
pub(super) struct Carried {
    pub(super) request: Request<Bytes>,
    pub(super) keeps_alive: bool,
    pub(super) is_http10: bool,
    /// The client goes on by WebSocket.
    pub(super) upgrade: Option<Upgrade>,
}

/// An HTTP/1 connection while a call of its client is served.
pub(super) struct Http2Bridge<'a, P> {
    pub(super) pipe: &'a mut P,
    /// What the client sent ahead.
    pub(super) input: &'a mut BytesMut,
    pub(super) ctx: &'a Rc<FrontendContext>,
    /// The handler that has checked the call, and checks it again over HTTP/2.
    pub(super) handler: &'a Rc<dyn HttpHandler>,
}

impl<P: AsyncRead + AsyncWrite + Unpin> Http2Bridge<'_, P> {
    /// Serves a call over the free slot `connection`. False when the client's connection is over.
    pub(super) async fn carry(mut self, connection: u32, call: Carried) -> bool {
        let (near, far) = tokio::io::duplex(SEND_BUFFER_BYTES);
        // A JSON client is anonymous without a token: its certificate may be that of a proxy.
        let (ctx, handler) = (Rc::clone(self.ctx), Some(Rc::clone(self.handler)));
        let client = http2::ClientInfo { common_name: None, pings: Pings::Limited };
        let served = pin!(http2::serve(far, ctx, connection, client, handler));
        let carried = pin!(async {
            // Small answers pile up here while the client is slow. The window bounds them.
            let handshake =
                h2::client::Builder::new().data_frame_budget(usize::MAX).handshake(near);
            let Ok((sender, link)) = handshake.await else { return false };
            let exchange = pin!(self.exchange(sender, call));
            match select(link, exchange).await {
                Either::Left((_, exchange)) => exchange.await,
                Either::Right((goes_on, _)) => goes_on,
            }
        });
        match select(served, carried).await {
            Either::Left(((), carried)) => carried.await,
            Either::Right((goes_on, _)) => goes_on,
        }
    }

    async fn exchange(&mut self, mut sender: SendRequest<Bytes>, call: Carried) -> bool {
        let Carried { request, keeps_alive, is_http10, upgrade } = call;
        if let Some(upgrade) = upgrade {
            self.talk(sender, request, upgrade).await;
            return false;
        }
        let (head, body) = to_http2(request);
        let asked = async {
            poll_fn(|cx| sender.poll_ready(cx)).await?;
            let (response, mut stream) = sender.send_request(head, false)?;
            stream.send_data(body, true)?;
            response.await
        };
        let Some(Ok(response)) = self.unless_gone(asked).await else { return false };
        let (mut parts, mut body) = response.into_parts();
        let has_length = parts.headers.contains_key(header::CONTENT_LENGTH);
        let in_chunks = !has_length && !is_http10;
        if in_chunks {
            let chunked = HeaderValue::from_static("chunked");
            parts.headers.insert(header::TRANSFER_ENCODING, chunked);
        }
        let goes_on = keeps_alive && (has_length || in_chunks) && !self.ctx.is_stopping();
        let connection = match (goes_on, is_http10) {
            (false, _) => "close",
            (true, true) => "keep-alive",
            (true, false) => "",
        };
        let mut head = head_text(&Response::from_parts(parts, ()), None, connection);
        if has_length {
            // It is there already: one write takes less than two, and a client that reads no
            // further than the head has all of it.
            match self.next_data(&mut body).await {
                Some(Some(Ok(data))) => {
                    head.extend_from_slice(&data);
                    let _ = body.flow_control().release_capacity(data.len());
                }
                Some(None) => {}
                Some(Some(Err(_))) | None => return false,
            }
        }
        send(self.pipe, self.ctx, &head[..]).await && self.pass(body, in_chunks).await && goes_on
    }

    /// Passes the answer's bytes on as they come. False when the client has not got all of them.
    async fn pass(&mut self, mut body: RecvStream, in_chunks: bool) -> bool {
        loop {
            match self.next_data(&mut body).await {
                Some(Some(Ok(data))) => {
                    let bytes = data.len();
                    if !data.is_empty() && !self.pass_data(data, in_chunks).await {
                        return false;
                    }
                    // Only now: a client that is slow slows down its handler.
                    let _ = body.flow_control().release_capacity(bytes);
                }
                Some(None) => {
                    return !in_chunks || send(self.pipe, self.ctx, &b"0\r\n\r\n"[..]).await;
                }
                Some(Some(Err(_))) | None => return false,
            }
        }
    }

    async fn pass_data(&mut self, data: Bytes, in_chunks: bool) -> bool {
        if !in_chunks {
            return send(self.pipe, self.ctx, data).await;
        }
        let mut chunk = BytesMut::with_capacity(data.len() + 16);
        chunk.extend_from_slice(format!("{:x}\r\n", data.len()).as_bytes());
        chunk.extend_from_slice(&data);
        chunk.extend_from_slice(b"\r\n");
        send(self.pipe, self.ctx, chunk).await
    }

    /// The next bytes of an answer that has begun. A client that has closed only its sending side
    /// gets them as long as they keep coming.
    async fn next_data(
        &mut self,
        body: &mut RecvStream,
    ) -> Option<Option<Result<Bytes, h2::Error>>> {
        if let Some(data) = self.unless_gone(body.data()).await {
            return Some(data);
        }
        let mut late = self.ctx.port.sleep_until(self.ctx.port.now().plus_ms(HALF_CLOSED_MS));
        poll_fn(|cx| match body.poll_data(cx) {
            Poll::Ready(data) => Poll::Ready(Some(data)),
            Poll::Pending => late.as_mut().poll(cx).map(|()| None),
        })
        .await
    }

    /// Waits for something; `None` if the client hangs up meanwhile.
    async fn unless_gone<T>(&mut self, wait: impl Future<Output = T>) -> Option<T> {
        let mut wait = pin!(wait);
        poll_fn(|cx| {
            if let Poll::Ready(done) = wait.as_mut().poll(cx) {
                return Poll::Ready(Some(done));
            }
            // A client that sends ahead is read so far, then it waits.
            while self.input.len() < HTTP1_READ_BYTES {
                let mut bytes = [0; HTTP1_READ_BYTES];
                let mut buffer = ReadBuf::new(&mut bytes);
                match Pin::new(&mut *self.pipe).poll_read(cx, &mut buffer) {
                    Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                        self.input.extend_from_slice(buffer.filled());
                    }
                    Poll::Ready(_) => return Poll::Ready(None),
                    Poll::Pending => break,
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// The request as HTTP/2 has it.
fn to_http2(request: Request<Bytes>) -> (Request<()>, Bytes) {
    let (mut parts, body) = request.into_parts();
    for name in HOP_BY_HOP {
        parts.headers.remove(name);
    }
    // Whatever the client calls it: by HTTP/1 there is no gRPC.
    let json = HeaderValue::from_static("application/json");
    parts.headers.insert(header::CONTENT_TYPE, json);
    // The host that the client asked for stays in its header.
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    let uri = Uri::builder().scheme("http").authority("localhost").path_and_query(target).build();
    parts.uri = uri.unwrap_or_default();
    parts.version = Version::HTTP_2;
    (Request::from_parts(parts, ()), body)
}
