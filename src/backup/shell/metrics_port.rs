//! Answers scrapes of a command that runs for long.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

const REQUEST_BYTES_MAX: usize = 8 << 10;
const CALLER_TIME: Duration = Duration::from_secs(2);
/// One more is hung up on.
const CALLERS_MAX: usize = 8;

/// Serves `/metrics` until the process ends.
///
/// # Errors
/// A sentence.
pub fn serve_metrics(
    address: &str,
    text: impl Fn() -> String + Send + Sync + 'static,
) -> Result<(), String> {
    let failed =
        |why: io::Error| format!("cannot listen on {address}: {why}; check --listen-metrics");
    let (listener, text) = (TcpListener::bind(address).map_err(failed)?, Arc::new(text));
    let serve = move || {
        for caller in
            listener.incoming().flatten().filter(|_| Arc::strong_count(&text) <= CALLERS_MAX)
        {
            let text = Arc::clone(&text);
            // A scrape that fails shows in Prometheus.
            let _ = thread::Builder::new().spawn(move || answer(caller, &*text));
        }
    };
    thread::Builder::new().name("metrics".to_owned()).spawn(serve).map(drop).map_err(failed)
}

fn answer(mut caller: TcpStream, text: &dyn Fn() -> String) -> io::Result<()> {
    caller.set_read_timeout(Some(CALLER_TIME))?;
    caller.set_write_timeout(Some(CALLER_TIME))?;
    let mut request = [0; REQUEST_BYTES_MAX];
    let len = caller.read(&mut request)?;
    let (status, body) = match request[..len].starts_with(b"GET /metrics") {
        true => ("200 OK", text()),
        false => ("404 Not Found", "only /metrics is served\n".to_owned()),
    };
    let kind = "Content-Type: text/plain; version=0.0.4\r\nConnection: close";
    let answer =
        format!("HTTP/1.1 {status}\r\n{kind}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    caller.write_all(answer.as_bytes())
}
