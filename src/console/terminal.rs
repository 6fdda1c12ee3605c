//! Reads a secret from the terminal.

use std::io::{self, Write};

use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// Asks on standard error and reads a line of standard input that the terminal does not show.
///
/// # Errors
/// When standard input is no terminal.
pub fn ask_secret(prompt: &str) -> io::Result<String> {
    let input = io::stdin();
    write!(io::stderr(), "{prompt}")?;
    let shown = tcgetattr(&input)?;
    let mut hidden = shown.clone();
    hidden.local_flags = hidden.local_flags & !LocalFlags::ECHO | LocalFlags::ECHONL;
    tcsetattr(&input, SetArg::TCSAFLUSH, &hidden)?;
    let mut line = String::new();
    let read = input.read_line(&mut line);
    // The secret is read even if the terminal has gone.
    let _ = tcsetattr(&input, SetArg::TCSAFLUSH, &shown);
    read?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
