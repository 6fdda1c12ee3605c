//! Tells systemd that the member serves, or what it waits for, at the socket of NOTIFY_SOCKET.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `READY=1`. Nothing happens when no service manager asked for it.
///
/// # Errors
/// What the socket said; the member serves all the same.
pub fn ready(notify_socket: Option<&OsStr>) -> io::Result<()> {
    send(notify_socket, "READY=1")
}

/// Says what the start waits for, and asks for three more minutes. An empty text clears the status.
pub(crate) fn waiting(what: &str) {
    let text = format!("STATUS={what}\nEXTEND_TIMEOUT_USEC=180000000");
    // The log says the same.
    let _ = send(std::env::var_os("NOTIFY_SOCKET").as_deref(), &text);
}

fn send(notify_socket: Option<&OsStr>, text: &str) -> io::Result<()> {
    let Some(path) = notify_socket.map(OsStr::as_bytes).filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    let address = match path {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    UnixDatagram::unbound()?.send_to_addr(text.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> Vec<u8> {
        let mut bytes = [0; 32];
        let len = socket.recv(&mut bytes).expect("a datagram");
        bytes[..len].to_vec()
    }

    #[test]
    fn ready_reaches_paths_and_abstract_names() {
        let name = format!("ringbolt-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let socket = UnixDatagram::bind_addr(&address).expect("an abstract socket");
        ready(Some(OsStr::new(&format!("@{name}")))).expect("sent");
        assert_eq!(received(&socket), b"READY=1");

        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("socket");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        ready(Some(path.as_os_str())).expect("sent");
        assert_eq!(received(&socket), b"READY=1");
        std::fs::remove_file(&path).expect("own socket");
        assert!(ready(Some(path.as_os_str())).is_err());
    }

    #[test]
    fn nothing_happens_without_a_service_manager() {
        ready(None).expect("nothing");
        ready(Some(OsStr::new(""))).expect("nothing");
    }
}
