//! What `--help` shows and shells complete, from a program's table of commands.

use std::fmt::Write as _;

use super::args::Invocation;
use super::flag::{ToolFlag, wrap};
use super::program::{Program, Verb};

/// The command that lists the flags of all commands, in programs that have many.
const OPTIONS: &str = "options";

impl Program {
    /// How these commands are used; `path` is what their names have in common.
    #[must_use]
    pub fn help(&self, verbs: &[Verb], path: &str) -> String {
        match verbs {
            [verb] if verb.title() == path => self.command(verb),
            verbs => self.overview(verbs, path),
        }
    }

    fn command(&self, verb: &Verb) -> String {
        let usage = format!("Usage: {} {} [flags] {}", self.name, verb.title(), verb.words);
        let mut out = format!("{}\n", usage.trim_end());
        for paragraph in verb.about.split('\n') {
            out.push('\n');
            wrap(&mut out, "", paragraph);
        }
        let own: Vec<ToolFlag> = verb.flags().copied().collect();
        flags(&mut out, "Flags", &own);
        if self.verbs().any(|verb| verb.name == OPTIONS) {
            let _ = writeln!(out, "\n\"{} {OPTIONS}\" lists the flags of all commands.", self.name);
        } else {
            out += &self.options();
        }
        out
    }

    fn overview(&self, verbs: &[Verb], path: &str) -> String {
        let under = format!("{} {path}", self.name);
        let mut out = format!("Usage: {} COMMAND [flags]\n", under.trim_end());
        if path.is_empty() {
            out.push('\n');
            wrap(&mut out, "", self.about);
        }
        for (title, chapter) in &self.chapters {
            let is_asked = |own: &&Verb| verbs.iter().any(|one| one.title() == own.title());
            let listed: Vec<&Verb> = chapter.iter().filter(is_asked).collect();
            if !listed.is_empty() {
                let _ = write!(out, "\n{title}:\n");
            }
            for verb in listed {
                let first = verb.about.split_inclusive(". ").next().unwrap_or_default();
                let first = first.lines().next().unwrap_or_default();
                wrap(&mut out, &format!("  {:<24} ", verb.title()), first.trim_end());
            }
        }
        out.push_str("\nCOMMAND --help says more.\n");
        out
    }

    /// The flags of all commands.
    #[must_use]
    pub fn options(&self) -> String {
        let mut out = String::new();
        flags(&mut out, "Flags of all commands", self.common);
        out
    }

    /// What may stand in place of the last word, one on each line.
    #[must_use]
    pub fn complete(&self, words: impl Iterator<Item = Vec<u8>>) -> String {
        let mut words: Vec<Vec<u8>> = words.collect();
        let last = words.pop().unwrap_or_default();
        // With --help it is not the words of a command that are missing.
        let asked = self.parse(words.into_iter().chain([b"--help".to_vec()]));
        let Ok(Invocation::Help(left, path)) = asked else { return String::new() };
        let known: Vec<String> = match &left[..] {
            _ if last.starts_with(b"-") => {
                let flags = left.iter().flat_map(Verb::flags).chain(self.common);
                flags.map(|flag| format!("--{}", flag.name)).collect()
            }
            [verb] if verb.title() == path => Vec::new(),
            left => {
                let depth = path.split_whitespace().count();
                left.iter().filter_map(|verb| verb.path().nth(depth)).map(str::to_owned).collect()
            }
        };
        let is_begun = |word: &String| word.as_bytes().starts_with(&last);
        let mut known: Vec<String> = known.into_iter().filter(is_begun).collect();
        known.sort();
        known.dedup();
        known.iter().map(|word| format!("{word}\n")).collect()
    }
}

/// A list of flags with their defaults.
pub(crate) fn flags(out: &mut String, title: &str, flags: &[ToolFlag]) {
    if flags.is_empty() {
        return;
    }
    // Writing into a string cannot fail.
    let _ = write!(out, "\n{title}:\n");
    for flag in flags {
        let shown = match flag.default {
            "" | "false" | "0" => String::new(),
            default => format!(" (default {default})"),
        };
        wrap(out, &format!("  --{:<30} ", flag.name), &format!("{}{shown}", flag.about));
    }
}
