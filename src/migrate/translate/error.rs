//! Why a translation ends.

use std::fmt;

use crate::base::RaftIndex;
use crate::offline::import::ImportError;
use crate::shard::reshard::ReshardError;

/// Why etcd's log is not translated to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TranslateError {
    /// The store cannot be read or written.
    Import(ImportError),
    /// An entry is refused.
    Untranslatable {
        /// Its index.
        index: RaftIndex,
        /// What it is.
        what: String,
    },
}

impl TranslateError {
    /// The sentence for a live move, whose next snapshot will hold an entry that is not translated.
    #[must_use]
    pub fn while_following(&self) -> String {
        match self {
            TranslateError::Untranslatable { index, what } => {
                format!("entry {index} of etcd's log is {what}, so the move needs a newer snapshot")
            }
            TranslateError::Import(why) => why.to_string(),
        }
    }
}

impl fmt::Display for TranslateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TranslateError::Untranslatable { index, what } => write!(
                f,
                "entry {index} of its log is {what}, and its store does not hold that yet: start \
                 etcd, wait until it answers, and stop it with SIGTERM; if the other members run \
                 Ringbolt already, move member/ away instead"
            ),
            TranslateError::Import(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for TranslateError {}

impl From<ImportError> for TranslateError {
    fn from(why: ImportError) -> TranslateError {
        TranslateError::Import(why)
    }
}

impl From<ReshardError> for TranslateError {
    fn from(why: ReshardError) -> TranslateError {
        ImportError::Store(why).into()
    }
}
