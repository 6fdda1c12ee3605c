//! Answers scrapes of a command that runs for long.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http::StatusCode;

use crate::frontend::http::HttpReply;
use crate::frontend::http::blocking::respond;

const CALLER_TIME: Duration = Duration::from_secs(2);
/// One more is hung up on.
const CALLERS_MAX: usize = 8;

/// Serves `/metrics` until the process ends.
///
/// # Errors
/// The address cannot be bound.
pub fn serve_metrics(
    address: &str,
    text: impl Fn() -> String + Send + Sync + 'static,
) -> io::Result<()> {
    let (listener, text) = (TcpListener::bind(address)?, Arc::new(text));
    let serve = move || {
        for caller in
            listener.incoming().flatten().filter(|_| Arc::strong_count(&text) <= CALLERS_MAX)
        {
            let text = Arc::clone(&text);
            // A scrape that fails shows in Prometheus.
            let _ = thread::Builder::new().spawn(move || answer(caller, &*text));
        }
    };
    thread::Builder::new().name("metrics".to_owned()).spawn(serve).map(drop)
}

fn answer(mut caller: TcpStream, text: &dyn Fn() -> String) -> io::Result<()> {
    caller.set_read_timeout(Some(CALLER_TIME))?;
    caller.set_write_timeout(Some(CALLER_TIME))?;
    respond(&mut caller, |path| match path {
        "/metrics" => HttpReply::metrics(text()),
        _ => HttpReply::error(StatusCode::NOT_FOUND, "only /metrics is served"),
    })
}
