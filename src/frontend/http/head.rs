//! The head of an HTTP/1 request: what may be read of it before anything is answered.

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, StatusCode, Uri};

use super::super::gateway;
use crate::base::limits::{HEADER_LIST_BYTES_MAX, HTTP1_HEADERS_MAX};

/// Head of an HTTP/1 request, as long as one of HTTP/2. A larger one is refused.
const HTTP1_HEAD_BYTES_MAX: usize = HEADER_LIST_BYTES_MAX as usize;
/// Body of an HTTP/1 request that is no call of the API. A larger one is refused.
const HTTP1_BODY_BYTES_MAX: usize = 64 << 10;

/// A request without its body.
#[derive(Debug)]
pub(super) struct RequestHead {
    /// Method, target and headers.
    pub(super) request: Request<Bytes>,
    /// Bytes of the head.
    pub(super) bytes: usize,
    /// Bytes of the body after it; `None`: it comes in chunks.
    pub(super) body_bytes: Option<usize>,
    /// The most that such a body may have.
    pub(super) body_bytes_max: usize,
    /// Whether the client waits to be told that the body may come.
    pub(super) waits: bool,
    /// Whether the connection goes on after the answer.
    pub(super) keeps_alive: bool,
    /// Whether the client must be told that the connection goes on.
    pub(super) is_http10: bool,
}

/// Reads a head from the front of `input`. `None`: it is not whole yet. The body of a call may
/// have `call_bytes_max` bytes, any other [`HTTP1_BODY_BYTES_MAX`].
pub(super) fn parse(
    input: &[u8],
    call_bytes_max: usize,
) -> Result<Option<RequestHead>, StatusCode> {
    let mut fields = [httparse::EMPTY_HEADER; HTTP1_HEADERS_MAX];
    let mut head = httparse::Request::new(&mut fields);
    let bytes = match head.parse(input) {
        Ok(httparse::Status::Complete(bytes)) if bytes <= HTTP1_HEAD_BYTES_MAX => bytes,
        Ok(httparse::Status::Partial) if input.len() < HTTP1_HEAD_BYTES_MAX => return Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => {
            return Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
        }
        Err(_) => return Err(StatusCode::BAD_REQUEST),
    };
    let bad = |()| StatusCode::BAD_REQUEST;
    let method = Method::from_bytes(head.method.unwrap_or_default().as_bytes());
    let uri: Result<Uri, _> = head.path.unwrap_or_default().parse();
    let mut request = Request::new(Bytes::new());
    *request.method_mut() = method.map_err(|_| bad(()))?;
    *request.uri_mut() = uri.map_err(|_| bad(()))?;
    for field in head.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| bad(()))?;
        let value = HeaderValue::from_bytes(field.value).map_err(|_| bad(()))?;
        request.headers_mut().append(name, value);
    }
    let is_http10 = head.version == Some(0);
    let headers = request.headers();
    if !is_http10 && headers.get_all(header::HOST).iter().count() != 1 {
        return Err(StatusCode::BAD_REQUEST);
    }
    let is_call = gateway::is_call(request.uri().path());
    let body_bytes_max = if is_call { call_bytes_max } else { HTTP1_BODY_BYTES_MAX };
    let body_bytes = match comes_in_chunks(headers)? {
        true if is_http10 => return Err(StatusCode::NOT_IMPLEMENTED),
        true => None,
        false => Some(body_bytes(headers, body_bytes_max)?),
    };
    let waits = waits(headers)? && !is_http10;
    let says = |word: &str| {
        let lines =
            headers.get_all(header::CONNECTION).iter().filter_map(|line| line.to_str().ok());
        lines.flat_map(|line| line.split(',')).any(|said| said.trim().eq_ignore_ascii_case(word))
    };
    let keeps_alive = !says("close") && (!is_http10 || says("keep-alive"));
    Ok(Some(RequestHead {
        bytes,
        body_bytes,
        body_bytes_max,
        waits,
        keeps_alive,
        is_http10,
        request,
    }))
}

/// Bytes of the headers that follow a body in chunks, with the empty line that ends them. `None`:
/// they are not whole yet.
pub(super) fn trailers(input: &[u8]) -> Result<Option<usize>, StatusCode> {
    let mut fields = [httparse::EMPTY_HEADER; HTTP1_HEADERS_MAX];
    match httparse::parse_headers(input, &mut fields) {
        Ok(httparse::Status::Complete((bytes, _))) => Ok(Some(bytes)),
        Ok(httparse::Status::Partial) if input.len() < HTTP1_HEAD_BYTES_MAX => Ok(None),
        _ => Err(StatusCode::BAD_REQUEST),
    }
}

/// Whether the client wants to hear that its request is welcome before it sends the body.
fn waits(headers: &HeaderMap) -> Result<bool, StatusCode> {
    match headers.get(header::EXPECT) {
        None => Ok(false),
        Some(value) if value.as_bytes().eq_ignore_ascii_case(b"100-continue") => Ok(true),
        Some(_) => Err(StatusCode::EXPECTATION_FAILED),
    }
}

/// Whether the body's length is not known beforehand. Whatever leaves it in doubt is refused: two
/// readers of the same bytes must not see different requests.
fn comes_in_chunks(headers: &HeaderMap) -> Result<bool, StatusCode> {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).iter();
    let Some(coding) = codings.next() else { return Ok(false) };
    if codings.next().is_some() || !coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
        return Err(StatusCode::NOT_IMPLEMENTED);
    }
    if headers.contains_key(header::CONTENT_LENGTH) {
        return Err(StatusCode::BAD_REQUEST);
    }
    Ok(true)
}

/// The length of the body, which must be said once and without doubt.
fn body_bytes(headers: &HeaderMap, bytes_max: usize) -> Result<usize, StatusCode> {
    let mut lengths = headers.get_all(header::CONTENT_LENGTH).iter();
    let Some(length) = lengths.next() else { return Ok(0) };
    let digits = length.to_str().unwrap_or_default();
    if lengths.next().is_some() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(StatusCode::BAD_REQUEST);
    }
    match digits.parse() {
        Ok(bytes) if bytes <= bytes_max => Ok(bytes),
        Ok(_) => Err(StatusCode::PAYLOAD_TOO_LARGE),
        Err(_) if digits.is_empty() => Err(StatusCode::BAD_REQUEST),
        Err(_) => Err(StatusCode::PAYLOAD_TOO_LARGE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(input: &[u8]) -> Result<Option<RequestHead>, StatusCode> {
        super::parse(input, 100_000)
    }

    #[test]
    fn heads_are_read_as_soon_as_they_are_whole() {
        let text = b"POST http://h:1/a?b=c HTTP/1.1\r\nHost: h:1\r\nContent-Length: 3\r\n\r\nxyz";
        let whole = text.len() - 3;
        for len in 0..whole {
            assert!(parse(&text[..len]).expect("no mistake in it").is_none(), "{len}");
        }
        let head = parse(text).expect("no mistake in it").expect("whole");
        assert_eq!((head.bytes, head.body_bytes, head.keeps_alive), (whole, Some(3), true));
        let request = head.request;
        assert_eq!((request.method(), request.uri().path()), (&Method::POST, "/a"));
        assert_eq!(request.uri().query(), Some("b=c"));
    }

    #[test]
    fn calls_have_larger_bodies_which_may_be_waited_for() {
        let text = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\
                    Expect: 100-Continue\r\n\r\n";
        let head = parse(text.as_bytes()).expect("no mistake in it").expect("whole");
        assert_eq!((head.body_bytes, head.waits), (Some(100_000), true));
        let text = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: Chunked\r\n\r\n";
        let head = parse(text.as_bytes()).expect("no mistake in it").expect("whole");
        assert_eq!(head.body_bytes, None);
    }

    #[test]
    fn connections_go_on_as_the_versions_say() {
        let cases = [
            ("HTTP/1.1\r\nHost: h\r\n\r\n", true),
            ("HTTP/1.1\r\nHost: h\r\nConnection: x, Close\r\n\r\n", false),
            ("HTTP/1.0\r\n\r\n", false),
            ("HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", true),
        ];
        for (rest, expect) in cases {
            let text = format!("GET / {rest}");
            let head = parse(text.as_bytes()).expect("no mistake in it").expect("whole");
            assert_eq!(head.keeps_alive, expect, "{rest}");
        }
    }

    #[test]
    fn what_is_doubtful_or_too_large_is_refused() {
        let call = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\n";
        let many = "A: b\r\n".repeat(HTTP1_HEADERS_MAX + 1);
        let long = "a".repeat(HTTP1_HEAD_BYTES_MAX);
        let cases = [
            ("nonsense\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/2.0\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/1.1\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n".to_owned(), 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: \r\n\r\n".to_owned(), 400),
            (
                "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n"
                    .to_owned(),
                400,
            ),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 65537\r\n\r\n".to_owned(), 413),
            (format!("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", u128::MAX), 413),
            ("GET / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned(), 501),
            ("GET / HTTP/1.1\r\nHost: a\r\nExpect: 200-ok\r\n\r\n".to_owned(), 417),
            (format!("{call}Content-Length: 100001\r\n\r\n"), 413),
            (format!("{call}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"), 400),
            (format!("{call}Transfer-Encoding: gzip, chunked\r\n\r\n"), 501),
            (format!("{call}{}\r\n", "Transfer-Encoding: chunked\r\n".repeat(2)), 501),
            (format!("GET / HTTP/1.1\r\nHost: a\r\n{many}\r\n"), 431),
            (format!("GET /{long} HTTP/1.1\r\nHost: a\r\n\r\n"), 431),
            (format!("GET / HTTP/1.1\r\nHost: a\r\nA: {long}"), 431),
        ];
        for (text, expect) in cases {
            let status = parse(text.as_bytes()).expect_err(&text);
            assert_eq!(status.as_u16(), expect, "{}", &text[..text.len().min(80)]);
        }
    }

    #[test]
    fn arbitrary_bytes_are_survived() {
        let mut prng = crate::base::prng::Prng::new(5);
        let seed = b"GET /health?a=b HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx";
        for _ in 0..5_000 {
            let mut text = seed.to_vec();
            for _ in 0..prng.below(6) {
                let at = prng.below(text.len() as u64) as usize;
                text[at] = prng.next_u64() as u8;
            }
            if let Ok(Some(head)) = parse(&text) {
                assert!(head.bytes <= text.len() && head.body_bytes.unwrap_or(0) <= 100_000);
            }
        }
    }
}
