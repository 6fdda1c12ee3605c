//! The format in which the members of a cluster store their log and their pages.
//!
//! Members copy each other's pages, so an entry of the log sets the format for all of them.

use super::limits::{OLD_FORMAT_REQUEST_BYTES_MAX, REQUEST_BYTES_CEILING};

/// A format, by the number that operators see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorageFormat {
    /// Every value stands beside its key. All releases read it.
    #[default]
    Inline = 1,
    /// Large values stand in a tree of their own.
    Separated = 2,
    /// Like `Separated`, but an entry of the log and a page may hold a write of more than 3 MiB.
    LargeWrites = 3,
}

impl StorageFormat {
    /// The newest one that this release reads.
    pub const NEWEST: StorageFormat = StorageFormat::LargeWrites;

    /// The format of this number.
    #[must_use]
    pub fn of(number: u32) -> Option<StorageFormat> {
        [StorageFormat::Inline, StorageFormat::Separated, StorageFormat::LargeWrites]
            .into_iter()
            .find(|it| *it as u32 == number)
    }

    /// Bytes of the largest write that every release which reads this format can hold.
    #[must_use]
    pub fn request_bytes_max(self) -> usize {
        match self {
            StorageFormat::Inline | StorageFormat::Separated => OLD_FORMAT_REQUEST_BYTES_MAX,
            StorageFormat::LargeWrites => REQUEST_BYTES_CEILING,
        }
    }
}
