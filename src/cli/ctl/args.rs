//! The command line of etcdctl: flags, environment variables and the user's password.

use std::fmt;
use std::time::Duration;

use super::{BAD_ARGS, CtlCommand, CtlError, GLOBAL, program};
use crate::console::args::{self, Flags};
use crate::console::login;
use crate::log;

/// What `watch` has from the environment alone.
const WATCH_VARIABLES: [&str; 2] = ["watch-key", "watch-range-end"];

/// A command line that was understood.
#[derive(Clone)]
pub(super) struct CtlArgs {
    pub(super) command: &'static CtlCommand,
    /// What is no flag, byte for byte.
    pub(super) words: Vec<Vec<u8>>,
    /// How many of the words stand in front of a `--`.
    pub(super) dash: Option<usize>,
    pub(super) flags: Flags,
}

/// Without words and values, of which some are secret.
impl fmt::Debug for CtlArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CtlArgs").field("command", &self.command.name).finish_non_exhaustive()
    }
}

/// What a command line asks for.
#[derive(Debug)]
pub(super) enum CtlInvocation {
    /// To run a command.
    Run(CtlArgs),
    /// To show this text.
    Help(String),
}

impl CtlInvocation {
    /// Reads the words after the program's name; `all` are the commands to choose from.
    pub(super) fn parse(
        all: &[&'static CtlCommand],
        words: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<CtlInvocation, CtlError> {
        let program = program(all);
        match program.parse(words).map_err(wrong)? {
            args::Invocation::Run(place, args::Args { words, dash, flags }) => {
                Ok(CtlInvocation::Run(CtlArgs { command: all[place], words, dash, flags }))
            }
            args::Invocation::Help(verbs, path) => {
                Ok(CtlInvocation::Help(program.help(&verbs, &path)))
            }
        }
    }
}

fn wrong(why: String) -> CtlError {
    CtlError::new(1, why)
}

impl CtlArgs {
    /// Adds what the environment says: variables are `ETCDCTL_` and a global flag's name.
    pub(super) fn read_env(
        &mut self,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Vec<String>, CtlError> {
        let mut unknown = Vec::new();
        for (variable, value) in env {
            let Some(tail) = variable.strip_prefix("ETCDCTL_") else { continue };
            let name = tail.to_ascii_lowercase().replace('_', "-");
            let flag = GLOBAL.iter().find(|flag| flag.name == name);
            match flag {
                Some(flag) if self.is_given(flag.name) => {
                    log!(
                        Fatal,
                        "conflicting environment variable is shadowed by corresponding \
                         command-line flag (either unset environment variable or disable flag))",
                        "environment-variable" => variable,
                    );
                    return Err(CtlError::new(1, ""));
                }
                Some(flag) if !value.is_empty() => self.flags.set(flag.name, value),
                // The API's version was a choice once.
                _ if tail == "API" => {}
                _ => match WATCH_VARIABLES.iter().find(|own| **own == name) {
                    Some(own) => self.flags.set(own, value),
                    None => unknown.push(variable),
                },
            }
        }
        Ok(unknown)
    }

    /// Asks for the password of a user who is named without one, so that it is asked for once.
    pub(super) fn ask_password(&mut self) -> Result<(), CtlError> {
        login::ask_password(&mut self.flags).map_err(wrong)
    }

    /// The flags of all commands as variables, without what is secret.
    pub(super) fn described(&self) -> String {
        let is_secret = |name: &str| ["auth-jwt-token", "password", "user"].contains(&name);
        let shown = GLOBAL.iter().filter(|flag| !is_secret(flag.name)).map(|flag| {
            let variable = flag.name.to_ascii_uppercase().replace('-', "_");
            format!("ETCDCTL_{variable}={}\n", self.text(flag.name))
        });
        shown.collect()
    }

    /// The same with what the environment of `other` says to watches.
    pub(super) fn with_variables_of(mut self, other: &CtlArgs) -> CtlArgs {
        for name in WATCH_VARIABLES {
            if other.is_given(name) {
                self.flags.set(name, other.text(name).to_owned());
            }
        }
        self
    }

    /// The same for the destination of a mirror: `--dest-user` says there what `--user` says here.
    pub(super) fn of_destination(&self) -> CtlArgs {
        const OWN: [(&str, &str); 6] = [
            ("cacert", "dest-cacert"),
            ("cert", "dest-cert"),
            ("key", "dest-key"),
            ("insecure-transport", "dest-insecure-transport"),
            ("user", "dest-user"),
            ("password", "dest-password"),
        ];
        let mut there = self.clone();
        for name in ["auth-jwt-token", "discovery-srv", "insecure-skip-tls-verify"] {
            there.flags.unset(name);
        }
        for (name, own) in OWN {
            there.flags.set(name, self.text(own).to_owned());
        }
        there
    }

    pub(super) fn is_given(&self, name: &str) -> bool {
        self.flags.is_given(name)
    }

    /// Whether a flag was given without a value.
    pub(super) fn is_empty(&self, name: &str) -> bool {
        self.is_given(name) && self.text(name).is_empty()
    }

    /// A flag's value.
    pub(super) fn text(&self, name: &str) -> &str {
        self.flags.text(name)
    }

    /// A switch.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.flags.is_on(name)
    }

    /// A number.
    pub(super) fn number(&self, name: &str) -> Result<i64, CtlError> {
        self.flags.number(name).map_err(wrong)
    }

    /// A time.
    pub(super) fn time(&self, name: &str) -> Result<Duration, CtlError> {
        self.flags.time(name).map_err(wrong)
    }

    /// The words, if there are as many as there should be.
    pub(super) fn expect<const N: usize>(&self, what: &str) -> Result<&[Vec<u8>; N], CtlError> {
        let wrong = |_| CtlError::new(BAD_ARGS, what.to_owned());
        self.words[..].try_into().map_err(wrong)
    }

    /// That many words, as text.
    pub(super) fn expect_texts<const N: usize>(&self, what: &str) -> Result<[String; N], CtlError> {
        let words = self.expect::<N>(what)?;
        Ok(words.each_ref().map(|word| String::from_utf8_lossy(word).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::ctl::commands;

    fn parse(line: &str) -> Result<CtlInvocation, CtlError> {
        let words = line.split_whitespace().map(|word| word.as_bytes().to_vec());
        CtlInvocation::parse(&commands(), words)
    }

    fn args(line: &str) -> CtlArgs {
        match parse(line) {
            Ok(CtlInvocation::Run(args)) => args,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn commands_have_their_flags() {
        let read = args("--write-out=json get --limit 3 a --prefix=true b");
        assert_eq!((read.command.name, read.words.len()), ("get", 2));
        assert_eq!((read.text("write-out"), read.number("limit")), ("json", Ok(3)));
        assert!(
            read.is_on("prefix") && !read.is_on("from-key") && read.is_on("insecure-transport")
        );
        assert_eq!(args("me l").command.name, "member list");
        for line in ["e health", "put --limit 3 a b", "--limit 3 put a b"] {
            assert_eq!(parse(line).expect_err(line).code, 1);
        }
        let why = parse("snapshot restore a.db").expect_err("moved").text;
        assert!(why.ends_with(": it is now etcdutl snapshot restore"), "{why}");
    }

    #[test]
    fn variables_are_flags_and_secrets_are_not_shown() {
        let env = |all: &[(&str, &str)]| {
            all.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect::<Vec<_>>()
        };
        let mut read = args("get a --hex");
        let variables = [
            ("ETCDCTL_USER", "me:secret"),
            ("ETCDCTL_ENDPOINTS", "b:1"),
            ("ETCDCTL_API", "3"),
            ("ETCDCTL_NOSUCH", "1"),
            ("OTHER", "1"),
        ];
        let unknown = read.read_env(env(&variables).into_iter());
        assert_eq!(unknown, Ok(vec!["ETCDCTL_NOSUCH".to_owned()]));
        assert_eq!((read.text("user"), read.text("endpoints")), ("me:secret", "b:1"));
        let described = read.described();
        assert!(described.contains("ETCDCTL_ENDPOINTS=b:1\n") && !described.contains("secret"));
        assert!(!format!("{read:?}{:?}", read.flags).contains("secret"));
        let conflict = read.read_env(env(&[("ETCDCTL_HEX", "true")]).into_iter());
        assert_eq!(conflict.expect_err("both").code, 1);
    }
}
