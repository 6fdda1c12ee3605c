//! Answers one HTTP/1 request on a blocking socket, for a process that has no cores: the backup,
//! and a member that is still taking over from etcd.

use std::io::{self, Read, Write};

use http::{Method, StatusCode};

use super::reply::{CorsOrigin, HttpReply};
use super::{head, write};

/// Reads a request, and sends what `route` makes of its path. The caller then closes the socket.
pub(crate) fn respond(
    socket: &mut (impl Read + Write),
    route: impl FnOnce(&str) -> HttpReply,
) -> io::Result<()> {
    let (mut input, mut chunk) = (Vec::new(), [0; 4 << 10]);
    let request = loop {
        // The parser refuses a head that is too long.
        if let Some(parsed) = head::parse(&input, 0).transpose() {
            break parsed.map(|head| head.request);
        }
        match socket.read(&mut chunk)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => input.extend_from_slice(&chunk[..len]),
        }
    };
    let refusal = |status: StatusCode| HttpReply::error(status, status.as_str());
    let reply = request.as_ref().map_or_else(|why| refusal(*why), |it| route(it.uri().path()));
    let response = reply.with_origin(&CorsOrigin::Unsaid);
    let mut output = write::head_text(&response, None, "close");
    if !request.is_ok_and(|request| request.method() == Method::HEAD) {
        output.extend_from_slice(response.body());
    }
    socket.write_all(&output).and_then(|()| socket.flush())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client whose request arrives byte by byte.
    struct SlowClient<'r> {
        request: &'r [u8],
        response: Vec<u8>,
    }

    impl Read for SlowClient<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.request.read(&mut buffer[..1])
        }
    }

    impl Write for SlowClient<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.response.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn response_to(request: &str) -> io::Result<String> {
        let mut client = SlowClient { request: request.as_bytes(), response: Vec::new() };
        respond(&mut client, |path| HttpReply::text(path.to_owned()))?;
        Ok(String::from_utf8(client.response).expect("text"))
    }

    #[test]
    fn a_request_may_arrive_in_pieces() -> io::Result<()> {
        let response = response_to("GET /livez?verbose HTTP/1.1\r\nHost: a\r\n\r\n")?;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.ends_with("connection: close\r\n\r\n/livez"), "{response}");
        assert!(response_to("HEAD /livez HTTP/1.0\r\n\r\n")?.ends_with("\r\n\r\n"));
        assert!(response_to("GET /a\0 HTTP/1.1\r\n\r\n")?.starts_with("HTTP/1.1 400 "));
        assert!(response_to("GET /livez HTTP/1.1\r\n").is_err());
        Ok(())
    }
}
