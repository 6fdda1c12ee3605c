//! What the log and the page file have in common in asking a disk.

use std::fmt;

/// Names an operation until it is done. Never used twice by one log or page file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// Gives every operation its token.
#[derive(Debug, Default)]
pub(super) struct TokenCounter(u64);

impl TokenCounter {
    pub(super) fn take(&mut self) -> Token {
        self.0 += 1;
        Token(self.0)
    }
}

/// Why a disk did not do what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// No space, or no quota, is left.
    NoSpace,
    /// Fewer bytes were written or read than asked for.
    Short,
    /// Any other error, by its number.
    Os(i32),
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskFault::NoSpace => write!(f, "no space is left"),
            DiskFault::Short => write!(f, "fewer bytes were transferred than asked for"),
            DiskFault::Os(errno) => write!(f, "error {errno} of the operating system"),
        }
    }
}

/// What brings back what a member's disk has lost. The runtime fills in the commands.
pub(crate) const REMEDY: &str = "if a quorum of other members is healthy, move this member's data \
     aside with `ringbolt utl set-aside --data-dir DATA_DIR` and start it again; otherwise restore \
     a backup, or save what can be read with `ringbolt utl snapshot salvage salvaged.db \
     --data-dir DATA_DIR`";

/// Why a member does not start from what it finds, in front of the remedy.
pub(crate) const NO_START: &str =
    "this member does not start, since it would forget what it acknowledged";
