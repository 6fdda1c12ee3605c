//! The format in which the members of a cluster store their pages.
//!
//! Members copy each other's pages, so an entry of the log sets the format for all of them.

/// A format, by the number that operators see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorageFormat {
    /// Every value stands beside its key. All releases read it.
    #[default]
    Inline = 1,
    /// Large values stand in a tree of their own.
    Separated = 2,
}

impl StorageFormat {
    /// The newest one that this release reads.
    pub const NEWEST: StorageFormat = StorageFormat::Separated;

    /// The format of this number.
    #[must_use]
    pub fn of(number: u32) -> Option<StorageFormat> {
        [StorageFormat::Inline, StorageFormat::Separated]
            .into_iter()
            .find(|it| *it as u32 == number)
    }
}
