//! Continuous backup: the formats of an archive, the daemon that keeps it, and the way back to a
//! state. docs/internals/archive.md has the bytes and the rules.
//!
//! ```text
//! daemon/    decides: step(now, input, out)      jobs     its long work on the archive
//! shell/     connections, threads and buckets    catalog  what the names say
//! ```
//!
//! Invariants:
//! - An object never changes, and the list of names is the only index.
//! - A state comes from one base and all revisions after it. A hole or a contradiction is an error.
//! - Memory does not grow with the store, except for a few bytes per key in a restore. `undo/` also
//!   keeps a note of each key that is selected, or may explain one that is.
//!
//! Must not, outside `shell/`: do I/O except through `Archive` and `Scratch`, or read a clock.
//!
//! Tests: tests.rs; tests/sim/backup.rs (seeds); tests/go/backup_test.go with real servers.

mod catalog;
mod catch_up;
mod contents;
pub(crate) mod daemon;
mod error;
pub(crate) mod jobs;
mod keys;
mod last_changes;
mod listing;
mod merged;
mod moments;
mod name;
mod object;
mod reader;
mod replay;
mod restore;
mod retention;
mod run;
mod segmenter;
pub(crate) mod shell;
#[cfg(test)]
mod tests;
pub(crate) mod undo;
mod verify;

pub use catalog::{Catalog, Span};
pub use contents::{AccessState, BaseHead};
pub use error::{ArchiveError, ArchiveFault};
pub use keys::Keys;
pub use moments::{FRESH_MS, Outside, Plan, Target, exact_time, rough_time};
pub use name::{Object, TimeMark, Timeline};
pub use reader::ArchiveReader;
pub use segmenter::Observation;

use std::io::{self, Read};
use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::bolt::read::{BoltError, BoltSource};

/// Gets the name and the length of an object, and says whether the listing goes on.
pub type NameVisit<'v> = dyn FnMut(&str, u64) -> ControlFlow<()> + 'v;

/// Where objects are kept. Names have slashes.
pub trait Archive: Sync {
    /// Stores an object of so many bytes. Afterwards it is durable; before, it is not listed.
    fn put(&self, name: &str, bytes: &mut dyn Read, len: u64) -> Result<(), ArchiveError>;

    /// A part of an object.
    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, ArchiveError>;

    /// Visits the objects whose names follow `after`, in the order of their bytes.
    fn list(&self, after: &str, found: &mut NameVisit<'_>) -> Result<(), ArchiveError>;

    /// Deletes an object, if it is there.
    fn delete(&self, name: &str) -> Result<(), ArchiveError>;

    /// How many requests should be under way at once.
    fn width(&self) -> usize;
}

/// Works on items with up to `width` threads. The results are in the order of the items.
fn in_parallel<T: Sync, R: Send>(
    width: usize,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|at| *at < items.len());
    let share = || Vec::from_iter(std::iter::from_fn(take).map(|at| (at, work(&items[at]))));
    let mut results = std::thread::scope(|scope| {
        // If no further thread can be had, this one does more.
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, share).ok();
        let others: Vec<_> = (1..width.min(items.len())).filter_map(start).collect();
        let mut results = share();
        results.extend(others.into_iter().flat_map(|it| it.join().expect("a panic ends all")));
        results
    });
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// A file that goes when it is dropped.
pub trait ScratchFile: BoltSource + io::Write + Send + Sync {}

impl BoltSource for &Box<dyn ScratchFile> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        (***self).read(offset, len)
    }
}

impl BoltSource for Box<dyn ScratchFile> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        (**self).read(offset, len)
    }
}

/// Makes such files.
pub trait Scratch: Sync {
    /// An empty one. It fails unless there is room for so many bytes.
    fn file(&self, bytes: u64) -> Result<Box<dyn ScratchFile>, String>;
}

/// Reads bytes from front to back that can only be had by their place.
struct Sequential<F> {
    fetch: F,
    left: Range<u64>,
    piece_bytes: u64,
    piece: io::Cursor<Vec<u8>>,
}

impl<F: FnMut(Range<u64>) -> Result<Vec<u8>, ArchiveError>> Sequential<F> {
    /// Fetches the span in pieces of so many bytes.
    fn new(left: Range<u64>, piece_bytes: u64, fetch: F) -> Sequential<F> {
        Sequential { fetch, left, piece_bytes, piece: io::Cursor::default() }
    }
}

impl<F: FnMut(Range<u64>) -> Result<Vec<u8>, ArchiveError>> Read for Sequential<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 && !self.left.is_empty() {
            let end = self.left.end.min(self.left.start + self.piece_bytes);
            let piece = (self.fetch)(self.left.start..end).map_err(io::Error::other)?;
            (self.piece, self.left.start) = (io::Cursor::new(piece), end);
        }
        self.piece.read(out)
    }
}

/// Reads the first bytes of a scratch file.
fn read_scratch(file: &dyn ScratchFile, bytes: u64) -> impl Read {
    Sequential::new(0..bytes, 1 << 20, |span| {
        Ok(file
            .read(span.start, (span.end - span.start) as usize)
            .map_err(|why| why.to_string())?)
    })
}
