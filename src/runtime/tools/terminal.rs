//! Reads a secret from the terminal.

use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// Asks on standard error and reads a line of standard input that the terminal does not show.
///
/// # Errors
/// When standard input is no terminal.
pub fn ask_secret(prompt: &str) -> io::Result<String> {
    let input = io::stdin();
    let fd = input.as_raw_fd();
    let mut error = io::stderr();
    write!(error, "{prompt}")?;
    // SAFETY: an all-zero termios is a valid value, and tcgetattr fills it.
    #[expect(unsafe_code, reason = "std knows no terminals")]
    let shown = unsafe {
        let mut settings: libc::termios = std::mem::zeroed();
        if libc::tcgetattr(fd, &raw mut settings) != 0 {
            return Err(io::Error::last_os_error());
        }
        settings
    };
    let mut hidden = shown;
    hidden.c_lflag = hidden.c_lflag & !libc::ECHO | libc::ECHONL;
    let set = |settings: &libc::termios| {
        // SAFETY: the settings are those of this terminal, but for two flags.
        #[expect(unsafe_code, reason = "std knows no terminals")]
        unsafe {
            libc::tcsetattr(fd, libc::TCSAFLUSH, settings)
        }
    };
    if set(&hidden) != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut line = String::new();
    let read = input.read_line(&mut line);
    set(&shown);
    read?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
