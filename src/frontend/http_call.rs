//! Requests that are not gRPC and still came over HTTP/2: health, metrics, version. The handler
//! that answers them does so step by step, without waiting: an answer, or a question to the node
//! and how to go on.

use bytes::Bytes;
use http::HeaderMap;

use crate::wire::call::{Reply, Request};

/// Answers plain HTTP requests, whichever version of HTTP they came by.
pub trait HttpHandler {
    /// Takes a request with its whole body.
    fn begin(&self, request: http::Request<Bytes>) -> HttpStep;
}

/// What comes next for a plain HTTP request.
pub enum HttpStep {
    /// This is the answer.
    Done(http::Response<Bytes>),
    /// Ask the node in the member's own name, then go on.
    Ask(Request, Box<dyn HttpContinuation>),
    /// It is a call of the API, to be served as those of gRPC are.
    Call(Box<JsonCall>),
}

/// A call of the API in JSON that may be made.
pub struct JsonCall {
    /// Number of the method.
    pub method: usize,
    /// The request as it came.
    pub request: http::Request<Bytes>,
    /// Headers that the answer must have.
    pub headers: HeaderMap,
}

/// Its headers and its body may hold secrets.
impl std::fmt::Debug for JsonCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JsonCall").field("method", &self.method).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for HttpStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            HttpStep::Done(response) => f.debug_tuple("Done").field(response).finish(),
            HttpStep::Ask(request, _) => f.debug_tuple("Ask").field(request).finish(),
            HttpStep::Call(call) => f.debug_tuple("Call").field(call).finish(),
        }
    }
}

/// A plain HTTP request that waits for the node.
pub trait HttpContinuation: Send {
    /// Goes on with the node's answer.
    fn resume(self: Box<Self>, reply: Reply) -> HttpStep;
}

/// A response of one line.
#[must_use]
pub fn plain(status: http::StatusCode, text: &'static str) -> http::Response<Bytes> {
    let mut response = http::Response::new(Bytes::from_static(text.as_bytes()));
    *response.status_mut() = status;
    let value = http::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, value);
    response
}
