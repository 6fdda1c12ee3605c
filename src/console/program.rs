//! The commands of a program and their flags, for the command line and the help.

use super::flag::ToolFlag;

/// A command in a program's table.
#[derive(Debug)]
pub struct Command<R: 'static> {
    /// One word, or a group's and its own.
    pub name: &'static str,
    /// Its arguments, for the usage line.
    pub words: &'static str,
    /// What it does; the first sentence stands in the overview.
    pub about: &'static str,
    /// Its flags.
    pub flags: &'static [ToolFlag],
    /// The function that runs it.
    pub run: R,
}

/// A command without the function that runs it.
#[derive(Clone, Copy, Debug)]
pub struct Verb {
    /// The group that it belongs to; empty for none.
    pub group: &'static str,
    /// Its own word.
    pub name: &'static str,
    /// Its arguments, for the usage line.
    pub words: &'static str,
    /// What it does.
    pub about: &'static str,
    /// Its flags, in several lists.
    pub flags: [&'static [ToolFlag]; 3],
}

/// A program of several commands.
#[derive(Debug)]
pub struct Program {
    /// Its name on the command line.
    pub name: &'static str,
    /// Its description, for the overview.
    pub about: &'static str,
    /// Its commands, by topic.
    pub chapters: Vec<(&'static str, Vec<Verb>)>,
    /// Flags of all commands.
    pub common: &'static [ToolFlag],
    /// Commands of earlier versions, and their replacements.
    pub moved: &'static [(&'static str, &'static str)],
}

impl<R> Command<R> {
    /// The command without its function.
    pub fn verb(&self) -> Verb {
        let (group, name) = self.name.split_once(' ').unwrap_or(("", self.name));
        let Command { words, about, flags, .. } = *self;
        Verb { group, name, words, about, flags: [flags, &[], &[]] }
    }
}

impl Verb {
    /// The words by which it is called.
    pub fn path(&self) -> impl Iterator<Item = &'static str> {
        [self.group, self.name].into_iter().filter(|word| !word.is_empty())
    }

    /// All words by which it is called.
    #[must_use]
    pub fn title(&self) -> String {
        self.path().collect::<Vec<_>>().join(" ")
    }

    /// Its flags.
    pub fn flags(&self) -> impl Iterator<Item = &'static ToolFlag> {
        self.flags.into_iter().flatten()
    }
}

impl Program {
    /// All commands in their order.
    pub fn verbs(&self) -> impl Iterator<Item = &Verb> {
        self.chapters.iter().flat_map(|(_, verbs)| verbs)
    }
}
