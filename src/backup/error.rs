//! Why an archive cannot be read or written.

use std::{fmt, io};

use super::Object;

/// The kinds of failure that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveFault {
    /// The object is not there. It may have expired or been merged since it was listed.
    Missing,
    /// Its bytes are wrong.
    Damaged,
    /// The key file lacks its key.
    NoKey,
    /// The server or a local disk has failed. That says nothing about the object.
    Unavailable,
}

/// A failure, and what a person is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveError {
    /// What a caller decides by.
    pub fault: ArchiveFault,
    /// A sentence.
    pub text: String,
}

impl ArchiveFault {
    /// An error of this kind.
    pub fn because(self, text: impl fmt::Display) -> ArchiveError {
        ArchiveError { fault: self, text: text.to_string() }
    }
}

impl ArchiveError {
    /// The same, with the name of the object.
    pub(super) fn of(self, object: &Object) -> ArchiveError {
        self.fault.because(format_args!("{object}: {}", self.text))
    }

    /// Whether another object may do instead.
    pub(super) fn is_of_object(&self) -> bool {
        self.fault != ArchiveFault::Unavailable
    }
}

impl From<String> for ArchiveError {
    fn from(text: String) -> ArchiveError {
        ArchiveError { fault: ArchiveFault::Unavailable, text }
    }
}

/// Readers carry an `ArchiveError` within an `io::Error`.
impl From<io::Error> for ArchiveError {
    fn from(why: io::Error) -> ArchiveError {
        why.downcast().unwrap_or_else(|other| ArchiveFault::Unavailable.because(other))
    }
}

impl fmt::Display for ArchiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ArchiveError {}
