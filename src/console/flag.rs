//! One flag of a command's table, and how help is set.

use std::fmt::Write as _;

pub(crate) const HELP_COLUMNS: usize = 92;

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct ToolFlag {
    /// Its name, without the dashes.
    pub name: &'static str,
    /// Its value unless given; empty for none. A switch is `false` or `true`.
    pub default: &'static str,
    /// What it does.
    pub about: &'static str,
}

impl ToolFlag {
    /// Whether it may stand without a value.
    pub(crate) fn is_switch(&self) -> bool {
        matches!(self.default, "false" | "true")
    }
}

/// A flag.
#[must_use]
pub const fn flag(name: &'static str, default: &'static str, about: &'static str) -> ToolFlag {
    ToolFlag { name, default, about }
}

/// Appends a text after a head, in lines that fit a terminal.
pub(crate) fn wrap(out: &mut String, head: &str, text: &str) {
    out.push_str(head);
    let mut column = head.len();
    for word in text.split(' ') {
        if column + word.len() > HELP_COLUMNS {
            out.truncate(out.trim_end().len());
            let _ = write!(out, "\n{:1$}", "", head.len());
            column = head.len();
        }
        out.push_str(word);
        out.push(' ');
        column += word.len() + 1;
    }
    out.truncate(out.trim_end().len());
    out.push('\n');
}
