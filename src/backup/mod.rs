//! Continuous backup: the formats of an archive, its timelines, retention, and the way back to a
//! state. docs/internals/archive.md has the bytes.
//!
//! Invariants:
//! - An object never changes, and the list of names is the only index.
//! - A state comes from one base and all revisions after it. A hole or a contradiction is an error.
//! - Memory does not grow with the store, except for a few bytes per key in a restore.
//!
//! Must not: do I/O except through `Archive` and `Scratch`, or read a clock.
//!
//! Tests: backup/tests.rs, and tests/go/backup_test.go with real servers.

mod catalog;
mod contents;
mod keys;
mod last_changes;
mod name;
mod object;
mod replay;
mod segmenter;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Outside, Span, Target};
pub use contents::BaseHead;
pub use keys::Keys;
pub use name::{Object, ObjectKind, TimeMark, Timeline};
pub use object::{ObjectWriter, seal};
pub use replay::{Replayer, end_of_snapshot};
pub use segmenter::{Head, Segmenter};

use std::io::{self, Read};
use std::ops::Range;

use crate::bolt::read::BoltSource;

/// Where objects are kept. Names have slashes, and all errors are sentences.
pub trait Archive: Sync {
    /// Stores an object of so many bytes. Afterwards it is durable; before, it is not listed.
    fn put(&self, name: &str, bytes: &mut dyn Read, len: u64) -> Result<(), String>;

    /// A part of an object.
    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, String>;

    /// Tells the name and the length of each object.
    fn list(&self, found: &mut dyn FnMut(&str, u64)) -> Result<(), String>;

    /// Deletes an object, if it is there.
    fn delete(&self, name: &str) -> Result<(), String>;
}

/// A file that goes when it is dropped.
pub trait ScratchFile: BoltSource + io::Write + Send {}

impl BoltSource for &Box<dyn ScratchFile> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        (***self).read(offset, len)
    }
}

impl BoltSource for Box<dyn ScratchFile> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        (**self).read(offset, len)
    }
}

/// Makes such files.
pub trait Scratch: Sync {
    /// An empty one. It fails unless there is room for so many bytes.
    fn file(&self, bytes: u64) -> Result<Box<dyn ScratchFile>, String>;
}

/// Reads bytes from front to back that can only be had by their place.
pub struct Sequential<F> {
    fetch: F,
    left: Range<u64>,
    piece_bytes: u64,
    piece: io::Cursor<Vec<u8>>,
}

impl<F: FnMut(Range<u64>) -> Result<Vec<u8>, String>> Sequential<F> {
    /// Fetches the span in pieces of so many bytes.
    pub fn new(left: Range<u64>, piece_bytes: u64, fetch: F) -> Sequential<F> {
        Sequential { fetch, left, piece_bytes, piece: io::Cursor::default() }
    }
}

impl<F: FnMut(Range<u64>) -> Result<Vec<u8>, String>> Read for Sequential<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 && !self.left.is_empty() {
            let end = self.left.end.min(self.left.start + self.piece_bytes);
            let piece = (self.fetch)(self.left.start..end).map_err(io::Error::other)?;
            (self.piece, self.left.start) = (io::Cursor::new(piece), end);
        }
        self.piece.read(out)
    }
}
