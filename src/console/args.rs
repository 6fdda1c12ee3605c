//! Command lines of `ctl`, `utl` and `bench`, by the rules of etcdctl's library: flags stand
//! anywhere, a command may be cut short as long as it is clear which one is meant, and `--` ends
//! the flags.
//!
//! No crate does the same. clap accepts a command's own flags only after the command. lexopt does
//! not report the position of `--`, which `watch` needs, and would save a dozen lines.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::flag::{ToolFlag, flag};
use super::program::{Program, Verb};
use crate::config::go;

/// Flags with a short form.
const SHORT: [(char, &str); 7] = [
    ('A', "all-namespaces"),
    ('d', "discovery-srv"),
    ('h', "help"),
    ('i', "interactive"),
    ('l', "listen"),
    ('n', "namespace"),
    ('w', "write-out"),
];
/// Commands that etcd's tools lack. They cannot be cut short, so `t` stays `txn` and `d` `defrag`.
const SPELLED_OUT: [&str; 4] = ["diff", "du", "slow", "top"];
const HELP: ToolFlag = flag("help", "false", "say how a command is used");
/// A command is suggested for a word within this edit distance of its name.
const TYPOS_MAX: usize = 2;

/// Flags of a command and their values.
#[derive(Clone, Default)]
pub struct Flags {
    known: Vec<ToolFlag>,
    given: BTreeMap<&'static str, Vec<String>>,
}

/// Without values, of which some are secret.
impl fmt::Debug for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.given.keys()).finish()
    }
}

/// The arguments of a command.
#[derive(Clone, Debug, Default)]
pub struct Args {
    /// Arguments that are no flags, byte for byte.
    pub words: Vec<Vec<u8>>,
    /// How many of the words come before a `--`.
    pub dash: Option<usize>,
    /// The flags.
    pub flags: Flags,
}

/// What the user asks for.
#[derive(Debug)]
pub enum Invocation {
    /// Run the command with this index in the program's table.
    Run(usize, Args),
    /// Print the help of these commands. The text is what their names have in common.
    Help(Vec<Verb>, String),
}

impl Program {
    /// Reads the arguments of the program.
    ///
    /// # Errors
    /// A sentence.
    pub fn parse(&self, words: impl IntoIterator<Item = Vec<u8>>) -> Result<Invocation, String> {
        let left = self.verbs().copied().enumerate().collect();
        let mut line = CommandLine {
            program: self,
            left,
            path: Vec::new(),
            is_chosen: false,
            args: Args::default(),
        };
        let mut words = words.into_iter().peekable();
        // `help get` is `get --help`.
        let is_help = words.next_if(|first| first == b"help").is_some();
        let mut words = words.chain(is_help.then(|| b"--help".to_vec())).peekable();
        while let Some(word) = words.next() {
            let flag = word.strip_prefix(b"-").filter(|rest| !rest.is_empty());
            match flag.filter(|_| line.args.dash.is_none()) {
                Some(b"-") => line.args.dash = Some(line.args.words.len()),
                Some(flag) => line.flag(&text(flag.to_vec())?, &mut words)?,
                None if line.is_chosen => line.args.words.push(word),
                None => line.narrow(&String::from_utf8_lossy(&word))?,
            }
        }
        line.end()
    }
}

fn text(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|_| "a flag's value is no UTF-8".to_owned())
}

/// A command line that is being read.
struct CommandLine<'p> {
    program: &'p Program,
    /// Commands that may be meant, with their places.
    left: Vec<(usize, Verb)>,
    /// The words of their names so far.
    path: Vec<&'static str>,
    /// One command is left, and all words of its name were read.
    is_chosen: bool,
    args: Args,
}

impl CommandLine<'_> {
    fn find(&self, name: &str) -> Option<ToolFlag> {
        let own = self.left.iter().flat_map(|(_, verb)| verb.flags());
        own.chain(self.program.common).chain([&HELP]).find(|flag| flag.name == name).copied()
    }

    /// Reads a long flag, or several short ones, without the first dash. Takes the next word if a
    /// flag needs a value.
    fn flag<W: Iterator<Item = Vec<u8>>>(
        &mut self,
        bare: &str,
        words: &mut std::iter::Peekable<W>,
    ) -> Result<(), String> {
        if let Some(long) = bare.strip_prefix('-') {
            let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
            let flag = self.find(name).ok_or_else(|| unknown(name))?;
            let value = match value {
                Some(value) => value.to_owned(),
                None if flag.is_switch() => self.switch(words),
                None => {
                    let missing = || format!("flag needs an argument: --{name}");
                    text(words.next().ok_or_else(missing)?)?
                }
            };
            return self.args.flags.give(flag, value);
        }
        let mut rest = bare;
        while let Some(letter) = rest.chars().next() {
            let tail = &rest[letter.len_utf8()..];
            let unknown = || format!("unknown shorthand flag: '{letter}' in -{rest}");
            let found = SHORT.iter().find(|(known, _)| *known == letter);
            let flag = found.and_then(|(_, name)| self.find(name)).ok_or_else(unknown)?;
            let (value, left) = match tail.strip_prefix('=') {
                Some(value) if !value.is_empty() => (value.to_owned(), ""),
                _ if flag.is_switch() => ("true".to_owned(), tail),
                _ if !tail.is_empty() => (tail.to_owned(), ""),
                _ => {
                    let missing = || format!("flag needs an argument: '{letter}' in -{rest}");
                    (text(words.next().ok_or_else(missing)?)?, "")
                }
            };
            self.args.flags.give(flag, value)?;
            rest = left;
        }
        Ok(())
    }

    /// The value of a switch without a `=`. A command without arguments also accepts it as the next
    /// word, as in `--populate false`.
    fn switch<W: Iterator<Item = Vec<u8>>>(&self, words: &mut std::iter::Peekable<W>) -> String {
        let takes_words = self.left.iter().any(|(_, verb)| !verb.words.is_empty());
        let is_value = |word: &Vec<u8>| !takes_words && (word == b"true" || word == b"false");
        let value = words.next_if(is_value).and_then(|word| String::from_utf8(word).ok());
        value.unwrap_or_else(|| "true".to_owned())
    }

    /// Keeps the commands whose next word is this one, or starts with it.
    fn narrow(&mut self, word: &str) -> Result<(), String> {
        let depth = self.path.len();
        let part = |verb: &Verb| verb.path().nth(depth).unwrap_or_default();
        let pick = |is_meant: &dyn Fn(&str) -> bool| -> Vec<(usize, Verb)> {
            self.left.iter().filter(|(_, verb)| is_meant(part(verb))).copied().collect()
        };
        let mut left = pick(&|part| part == word);
        if left.is_empty() {
            let may_be_short = |part: &str| !word.is_empty() && !SPELLED_OUT.contains(&part);
            left = pick(&|part| may_be_short(part) && part.starts_with(word));
        }
        let Some((_, first)) = left.first().copied() else { return Err(self.unknown(word)) };
        if left.iter().any(|(_, verb)| part(verb) != part(&first)) {
            return Err(self.unknown(word));
        }
        self.path.push(part(&first));
        self.is_chosen = first.path().count() == self.path.len();
        self.left = left;
        Ok(())
    }

    /// The error for an unknown command, with suggestions.
    fn unknown(&self, word: &str) -> String {
        let Program { name, moved, .. } = self.program;
        let under: Vec<&str> = [*name].into_iter().chain(self.path.iter().copied()).collect();
        let whole = [&self.path[..], &[word]].concat().join(" ");
        let mut out = format!("unknown command {word:?} for {:?}", under.join(" "));
        if let Some((_, now)) = moved.iter().find(|(old, _)| *old == whole) {
            return out + &format!(": it is now {now}");
        }
        let parts = self.left.iter().filter_map(|(_, verb)| verb.path().nth(self.path.len()));
        let mut meant: Vec<&str> =
            parts.filter(|part| part.starts_with(word) || typos(part, word) <= TYPOS_MAX).collect();
        meant.dedup();
        if !meant.is_empty() {
            out += &format!("\n\nDid you mean this?\n\t{}\n", meant.join("\n\t"));
        }
        out + &format!("\nRun '{name} --help' for usage.")
    }

    fn end(mut self) -> Result<Invocation, String> {
        let flags = &mut self.args.flags;
        let is_help = flags.is_on(HELP.name) || {
            let takes_words = self.left.iter().any(|(_, verb)| !verb.words.is_empty());
            !takes_words && self.args.words == [b"help"]
        };
        if !self.is_chosen || is_help {
            let left = self.left.into_iter().map(|(_, verb)| verb).collect();
            return Ok(Invocation::Help(left, self.path.join(" ")));
        }
        let (place, verb) = self.left[0];
        flags.known = verb.flags().chain(self.program.common).copied().collect();
        flags.given.remove(HELP.name);
        let is_known = |name: &&str| flags.known.iter().any(|flag| flag.name == *name);
        match flags.given.keys().find(|name| !is_known(name)) {
            Some(other) => Err(unknown(other)),
            None => Ok(Invocation::Run(place, self.args)),
        }
    }
}

fn unknown(flag: &str) -> String {
    format!("unknown flag: --{flag}")
}

/// The edit distance: letters to add, remove or change to turn one word into the other.
pub(crate) fn typos(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (at, left) in a.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], at + 1);
        for (column, right) in b.iter().enumerate() {
            let changed = diagonal + usize::from(left != *right);
            diagonal = row[column + 1];
            row[column + 1] = changed.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[b.len()]
}

fn invalid(name: &str, value: &str, why: &str) -> String {
    format!("invalid argument {value:?} for \"--{name}\" flag: {why}")
}

impl Flags {
    fn give(&mut self, flag: ToolFlag, value: String) -> Result<(), String> {
        if flag.is_switch() && go::parse_bool(&value).is_none() {
            return Err(format!("--{} is true or false, not {value:?}", flag.name));
        }
        self.given.entry(flag.name).or_default().push(value);
        Ok(())
    }

    /// Replaces the value, as if the user had given this one.
    pub fn set(&mut self, name: &'static str, value: String) {
        self.given.insert(name, vec![value]);
    }

    /// Removes the value that the user gave.
    pub fn unset(&mut self, name: &str) {
        self.given.remove(name);
    }

    /// Overrides defaults of the table.
    pub fn set_defaults(&mut self, defaults: &[(&'static str, &'static str)]) {
        for flag in &mut self.known {
            let own = defaults.iter().find(|(name, _)| *name == flag.name);
            flag.default = own.map_or(flag.default, |(_, value)| value);
        }
    }

    /// Whether a flag was given.
    #[must_use]
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// All values that the user gave, in order.
    #[must_use]
    pub fn all(&self, name: &str) -> &[String] {
        self.given.get(name).map_or(&[], Vec::as_slice)
    }

    /// The value of a flag: the last one that the user gave, or the default.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        let flag = self.known.iter().find(|flag| flag.name == name);
        self.all(name).last().map_or(flag.map_or("", |flag| flag.default), String::as_str)
    }

    /// All flags of the command and their values.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.known.iter().map(|flag| (flag.name, self.text(flag.name)))
    }

    /// A switch.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        go::parse_bool(self.text(name)).unwrap_or_default()
    }

    /// A number.
    ///
    /// # Errors
    /// A sentence.
    pub fn number(&self, name: &str) -> Result<i64, String> {
        let text = self.text(name);
        go::parse_int(text).map_err(|why| invalid(name, text, why))
    }

    /// A time.
    ///
    /// # Errors
    /// A sentence.
    pub fn time(&self, name: &str) -> Result<Duration, String> {
        let text = self.text(name);
        let ns = go::parse_duration(text).and_then(|ns| u64::try_from(ns).ok());
        ns.map(Duration::from_nanos)
            .ok_or_else(|| invalid(name, text, "it is no time such as 500ms, 2s or 5m"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMON: [ToolFlag; 2] = [flag("write-out", "simple", ""), flag("hex", "false", "")];
    const GET: [ToolFlag; 3] =
        [flag("prefix", "false", ""), flag("limit", "0", ""), flag("interactive", "false", "")];
    const RUN: [ToolFlag; 1] = [flag("populate", "true", "")];

    fn program() -> Program {
        let verb = |group, name, words, flags| Verb {
            group,
            name,
            words,
            about: "",
            flags: [flags, &[], &[]],
        };
        let verbs = vec![
            verb("", "get", "KEY", &GET[..]),
            verb("", "compaction", "REVISION", &[]),
            verb("lease", "list", "", &[]),
            verb("lease", "revoke", "ID", &[]),
            verb("", "load", "", &RUN),
        ];
        let moved = &[("lease drop", "lease revoke")];
        Program { name: "tool", about: "", chapters: vec![("", verbs)], common: &COMMON, moved }
    }

    fn parse(line: &str) -> Result<(String, Args), String> {
        let program = program();
        match program.parse(line.split_whitespace().map(|word| word.as_bytes().to_vec()))? {
            Invocation::Run(place, args) => {
                Ok((program.verbs().nth(place).expect("a command").title(), args))
            }
            Invocation::Help(_, path) => Err(format!("help {path}")),
        }
    }

    #[test]
    fn flags_stand_anywhere() {
        for line in [
            "get a b --prefix -w json --limit=3",
            "--write-out=json get --limit 3 a --prefix=true b",
            "-wjson --prefix --limit 3 ge a -- b",
            "get -iw json a --limit 1 --prefix b --limit 3",
            "get -i=false -w=json a --limit 3 --prefix b",
        ] {
            let (name, Args { words, flags, .. }) = parse(line).expect(line);
            assert_eq!((&*name, words), ("get", vec![b"a".to_vec(), b"b".to_vec()]), "{line}");
            assert_eq!((flags.text("write-out"), flags.number("limit")), ("json", Ok(3)), "{line}");
            assert!(flags.is_on("prefix") && !flags.is_on("hex"), "{line}");
        }
        let (_, args) = parse("get -- -a --b").expect("words");
        assert_eq!((args.words, args.dash), (vec![b"-a".to_vec(), b"--b".to_vec()], Some(0)));
        for (line, is_on) in [("load", true), ("load --populate false", false)] {
            assert_eq!(parse(line).expect(line).1.flags.is_on("populate"), is_on, "{line}");
        }
    }

    #[test]
    fn commands_are_named_as_far_as_it_is_clear() {
        for (line, name) in [("compact 5", "compaction"), ("le l", "lease list")] {
            assert_eq!(parse(line).expect(line).0, name);
        }
        let help = ["", "lease", "get --help", "get -h", "load help", "help get"];
        for (line, path) in help.into_iter().zip(["", "lease", "get", "get", "load", "get"]) {
            assert_eq!(parse(line).expect_err(line), format!("help {path}"));
        }
    }

    #[test]
    fn what_makes_no_sense_is_said_as_etcdctl_says_it() {
        let run = "\nRun 'tool --help' for usage.";
        let meant = |names: &str| format!("\n\nDid you mean this?\n\t{names}\n{run}");
        let cases = [
            ("nosuch", format!("unknown command \"nosuch\" for \"tool\"{run}")),
            ("gte a", format!("unknown command \"gte\" for \"tool\"{}", meant("get"))),
            ("l", format!("unknown command \"l\" for \"tool\"{}", meant("lease\n\tload"))),
            (
                "lease lisst",
                format!("unknown command \"lisst\" for \"tool lease\"{}", meant("list")),
            ),
            (
                "lease drop",
                "unknown command \"drop\" for \"tool lease\": it is now lease revoke".to_owned(),
            ),
            ("get --nosuch", "unknown flag: --nosuch".to_owned()),
            ("get a --populate", "unknown flag: --populate".to_owned()),
            ("--limit 3 load", "unknown flag: --limit".to_owned()),
            ("get --limit", "flag needs an argument: --limit".to_owned()),
            ("get -iw", "flag needs an argument: 'w' in -w".to_owned()),
            ("get -xw", "unknown shorthand flag: 'x' in -xw".to_owned()),
            ("load -i", "unknown shorthand flag: 'i' in -i".to_owned()),
            ("get --prefix=maybe", "--prefix is true or false, not \"maybe\"".to_owned()),
        ];
        for (line, why) in cases {
            assert_eq!(parse(line).expect_err(line), why);
        }
    }

    #[test]
    fn typos_are_counted() {
        for (a, b, count) in
            [("get", "get", 0), ("get", "gte", 2), ("", "ab", 2), ("lock", "clock", 1)]
        {
            assert_eq!(typos(a, b), count, "{a} {b}");
        }
    }
}
