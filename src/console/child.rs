//! Commands that a command line runs for its user.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use crate::runtime::process::signals;

/// Runs a command with more environment and waits for it. It shares our output, not our input.
///
/// # Errors
/// How it ended otherwise than well: an exit code, -1 for none, and a text.
pub fn run(words: &[Vec<u8>], env: &[(&str, String)]) -> Result<(), (i32, String)> {
    let Some((name, words)) = words.split_first() else { return Ok(()) };
    let mut command = Command::new(OsStr::from_bytes(name));
    command.args(words.iter().map(|word| OsStr::from_bytes(word)));
    command.envs(env.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
    signals::restore_for(&mut command);
    let failed = |error| (1, format!("cannot run {}: {error}", String::from_utf8_lossy(name)));
    let status = command.status().map_err(failed)?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err((code, format!("exit status {code}"))),
        (None, signal) => {
            Err((-1, format!("signal: {}", signals::name(signal.unwrap_or_default()))))
        }
    }
}
