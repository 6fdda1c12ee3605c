//! The request by which a client turns its HTTP/1 connection into a WebSocket.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, StatusCode};
use sha1::{Digest, Sha1};

use super::super::gateway::{self};

/// A protocol of this name is no protocol: a page can give its token in no other header.
const BEARER: &str = "Bearer";

const VERSION: &str = "13";

const KEY_BYTES: usize = 16;

/// What a server adds to a client's key before it hashes it, by RFC 6455.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A request for a WebSocket that may be had.
#[derive(Debug)]
pub(super) struct Upgrade {
    /// Number of the method; known when the request was let in.
    pub(super) method: usize,
    /// Headers that the answer must have.
    pub(super) headers: HeaderMap,
}

impl Upgrade {
    /// Turns a request for a WebSocket below `/v3/` into the call that it stands for. None: it is
    /// another request.
    ///
    /// # Errors
    /// It lacks what a WebSocket needs.
    pub(super) fn take(request: &mut Request<Bytes>) -> Result<Option<Upgrade>, StatusCode> {
        let headers = request.headers();
        let is_upgrade = request.method() == Method::GET
            && gateway::is_call(request.uri().path())
            && lists(headers, header::CONNECTION, "upgrade")
            && lists(headers, header::UPGRADE, "websocket");
        if !is_upgrade {
            return Ok(None);
        }
        let key = headers.get(header::SEC_WEBSOCKET_KEY).ok_or(StatusCode::BAD_REQUEST)?;
        let is_key = STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
        if !is_key || headers.get(header::SEC_WEBSOCKET_VERSION).is_none_or(|it| it != VERSION) {
            return Err(StatusCode::BAD_REQUEST);
        }
        let digest = Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize();
        let accept = HeaderValue::from_str(&STANDARD.encode(digest));
        let accept = accept.map_err(|_| StatusCode::BAD_REQUEST)?;
        let mut answer = HeaderMap::new();
        answer.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        answer.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
        if let Some(token) = token(headers) {
            if headers.contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
                let bearer = HeaderValue::from_static(BEARER);
                answer.insert(header::SEC_WEBSOCKET_PROTOCOL, bearer);
            }
            request.headers_mut().insert(header::AUTHORIZATION, token);
        }
        *request.method_mut() = Method::POST;
        Ok(Some(Upgrade { method: 0, headers: answer }))
    }

    /// The same for a call that was let in.
    pub(super) fn for_call(mut self, method: usize, headers: HeaderMap) -> Upgrade {
        self.method = method;
        self.headers.extend(headers);
        self
    }
}

/// Whether a header lists a word.
fn lists(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|listed| listed.trim().eq_ignore_ascii_case(word))
}

/// The token that a page gives, in its cookie `token` or as `Bearer, TOKEN` among the protocols.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let cookies = text(header::COOKIE).into_iter().flat_map(|cookies| cookies.split(';'));
    let cookie = cookies.filter_map(|cookie| cookie.trim().strip_prefix("token=")).next();
    let protocols = text(header::SEC_WEBSOCKET_PROTOCOL);
    let protocol = protocols
        .and_then(|protocols| protocols.trim().strip_prefix(BEARER)?.trim().strip_prefix(','));
    let token = cookie.or(protocol)?.trim();
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}
