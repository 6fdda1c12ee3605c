//! Writes answers of HTTP/1.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use bytes::{Buf, BytesMut};
use futures_util::future::{Either, select};
use http::Response;
use http::header;
use tokio::io::AsyncWrite;

use super::super::port::FrontendContext;

/// An HTTP/1 client must take an answer within this. Else the connection is closed.
pub(super) const HTTP1_WRITE_TIMEOUT_MS: u64 = 30_000;

/// Writes bytes out. False when the client is gone or does not read.
pub(super) async fn send<P>(pipe: &mut P, ctx: &FrontendContext, mut output: impl Buf) -> bool
where
    P: AsyncWrite + Unpin,
{
    let late = ctx.port.sleep_until(ctx.port.now().plus_ms(HTTP1_WRITE_TIMEOUT_MS));
    let written = pin!(poll_fn(|cx| {
        while output.has_remaining() {
            match Pin::new(&mut *pipe).poll_write(cx, output.chunk()) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(false),
                Poll::Ready(Ok(bytes)) => output.advance(bytes),
                Poll::Pending => return Poll::Pending,
            }
        }
        Pin::new(&mut *pipe).poll_flush(cx).map(|flushed| flushed.is_ok())
    }));
    match select(written, late).await {
        Either::Left((is_written, _)) => is_written,
        Either::Right(_) => false,
    }
}

/// The head of a response, with the length of its body if that is not among its headers.
pub(super) fn head_text<T>(
    response: &Response<T>,
    bytes: Option<usize>,
    connection: &str,
) -> BytesMut {
    let status = response.status();
    let mut head = BytesMut::with_capacity(512);
    let reason = status.canonical_reason().unwrap_or_default();
    head.extend_from_slice(format!("HTTP/1.1 {} {reason}\r\n", status.as_u16()).as_bytes());
    let mut field = |name: &str, value: &[u8]| {
        for part in [name.as_bytes(), b": ", value, b"\r\n"] {
            head.extend_from_slice(part);
        }
    };
    for (name, value) in response.headers() {
        field(name.as_str(), value.as_bytes());
    }
    if let Some(bytes) = bytes
        && !response.headers().contains_key(header::CONTENT_LENGTH)
    {
        field("content-length", bytes.to_string().as_bytes());
    }
    if !connection.is_empty() {
        field("connection", connection.as_bytes());
    }
    head.extend_from_slice(b"\r\n");
    head
}
