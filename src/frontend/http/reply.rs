//! Responses as Go's HTTP server gives them: types, lengths, and the origin that may read them.

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};

const PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Origins of web pages that may read an answer.
#[derive(Clone, Debug)]
pub(super) enum CorsOrigin {
    /// Nothing is said of it.
    Unsaid,
    /// Every page.
    Any,
    /// Pages of this origin.
    One(HeaderValue),
}

/// A response under way.
#[derive(Debug)]
pub(crate) struct HttpReply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl HttpReply {
    fn new(status: StatusCode, content_type: HeaderValue, body: String) -> HttpReply {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, content_type);
        HttpReply { status, headers, body: body.into() }
    }

    /// An answer without a body.
    pub(super) fn empty() -> HttpReply {
        HttpReply { status: StatusCode::OK, headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// A text.
    pub(crate) fn text(body: String) -> HttpReply {
        HttpReply::new(StatusCode::OK, PLAIN, body)
    }

    /// A text whose type a browser must not guess.
    pub(super) fn sure_text(body: String) -> HttpReply {
        let mut reply = HttpReply::text(body);
        reply.headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        reply
    }

    /// JSON under the type that etcd gives it.
    pub(super) fn json(content_type: &'static str, body: String) -> HttpReply {
        HttpReply::new(StatusCode::OK, HeaderValue::from_static(content_type), body)
    }

    /// The exposition of metrics.
    pub(crate) fn metrics(body: String) -> HttpReply {
        HttpReply::new(StatusCode::OK, HeaderValue::from_static(METRICS), body)
    }

    /// An error: its text and a newline.
    pub(crate) fn error(status: StatusCode, text: &str) -> HttpReply {
        HttpReply { status, ..HttpReply::sure_text(format!("{text}\n")) }
    }

    /// There is nothing under this path.
    pub(super) fn not_found() -> HttpReply {
        HttpReply::error(StatusCode::NOT_FOUND, "404 page not found")
    }

    /// The same request has to be made for another path.
    pub(super) fn moved(target: &str) -> HttpReply {
        let mut reply = HttpReply { status: StatusCode::TEMPORARY_REDIRECT, ..HttpReply::empty() };
        if let Ok(target) = HeaderValue::from_str(target) {
            reply.headers.insert(header::LOCATION, target);
        }
        reply
    }

    /// The path takes GET alone.
    pub(super) fn method_not_allowed() -> HttpReply {
        let mut reply = HttpReply::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        reply.headers.insert(header::ALLOW, HeaderValue::from_static("GET"));
        reply
    }

    /// The response, with its length and what pages may do with it.
    pub(super) fn with_origin(self, origin: &CorsOrigin) -> Response<Bytes> {
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        let length = HeaderValue::from(response.body().len());
        let headers = response.headers_mut();
        *headers = self.headers;
        headers.insert(header::CONTENT_LENGTH, length);
        origin.allow(headers);
        response
    }
}

impl CorsOrigin {
    /// Says in the headers of an answer which pages may read it.
    pub(super) fn allow(&self, headers: &mut HeaderMap) {
        let origin = match self {
            CorsOrigin::Unsaid => return,
            CorsOrigin::Any => HeaderValue::from_static("*"),
            CorsOrigin::One(origin) => origin.clone(),
        };
        let allowed: [(HeaderName, HeaderValue); 3] = [
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
            ),
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                HeaderValue::from_static("accept, content-type, authorization"),
            ),
        ];
        for (name, value) in allowed {
            headers.insert(name, value);
        }
    }
}

/// A request in the clear for a host that is not on the list: a page of another site may have
/// made the name point here.
pub(super) fn misdirected(host: &str) -> HttpReply {
    let text = format!(
        "\nRingbolt received this request for the host {host:?}, which it does not know.\n\n\
         Either serve clients over TLS, or add the host to --host-whitelist.\n\n\
         This keeps pages of other sites from reaching it by DNS rebinding (CVE-2018-5702).\n"
    );
    HttpReply::error(StatusCode::MISDIRECTED_REQUEST, &text)
}
