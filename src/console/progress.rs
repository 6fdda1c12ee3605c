//! How far a command is, for the user who waits for it.

use std::io::Write;

/// Where progress is told.
pub struct ProgressLine<'p> {
    /// Lines go there.
    pub out: &'p mut dyn Write,
    /// One line that is written over, for a person who watches.
    pub is_terminal: bool,
    /// Nothing is told.
    pub is_quiet: bool,
}

impl ProgressLine<'_> {
    /// How far it is.
    pub(crate) fn line(&mut self, text: &str) {
        if self.is_quiet {
            return;
        }
        // A reader that closed the stream does not want the line.
        let _ = if self.is_terminal {
            write!(self.out, "\r\x1b[K{text}").and_then(|()| self.out.flush())
        } else {
            writeln!(self.out, "{text}")
        };
    }

    /// What stays to be read.
    pub(crate) fn note(&mut self, text: &str) {
        let head = if self.is_terminal { "\r\x1b[K" } else { "" };
        let _ = writeln!(self.out, "{head}{text}");
    }

    /// What comes next is no progress.
    pub(crate) fn end(&mut self) {
        if self.is_terminal && !self.is_quiet {
            let _ = write!(self.out, "\r\x1b[K");
        }
    }
}
