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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_command_is_told() {
        let run = |script: &str| {
            let words = ["sh", "-c", script].map(|word| word.as_bytes().to_vec());
            run(&words, &[("RINGBOLT_TEST", "a b".to_owned())])
        };
        assert_eq!(run("test \"$RINGBOLT_TEST\" = 'a b'"), Ok(()));
        assert_eq!(run("exit 7"), Err((7, "exit status 7".to_owned())));
        assert_eq!(run("kill -TERM $$"), Err((-1, "signal: terminated".to_owned())));
        let (code, why) = super::run(&[b"/no/such/command".to_vec()], &[]).expect_err("none");
        assert!(code == 1 && why.starts_with("cannot run /no/such/command: No such"), "{why}");
        // What this thread does not hear, a command that it starts does.
        signals::block().expect("blocked");
        assert_eq!(run("kill -TERM $$"), Err((-1, "signal: terminated".to_owned())));
    }
}
