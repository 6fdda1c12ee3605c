//! Values that must never be shown: passwords, their hashes, tokens.

use std::fmt;

use bytes::Bytes;

/// Bytes that are never printed.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Secret(Bytes);

impl Secret {
    /// Keeps `bytes` to itself.
    #[must_use]
    pub fn new(bytes: impl Into<Bytes>) -> Secret {
        Secret(bytes.into())
    }

    /// The bytes, for code that has to compare, hash, store or send them.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}
