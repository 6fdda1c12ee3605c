//! Reads past the page cache, and the memory that they want.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::base::block::BLOCK_BYTES;

/// Bytes that one thread reads at a time.
const PIECE_BYTES: usize = 1 << 20;

/// A filesystem of this process has refused to write a block with O_DIRECT.
static IS_BUFFERED: AtomicBool = AtomicBool::new(false);

/// From now on all files go through the page cache.
pub(super) fn give_up() {
    IS_BUFFERED.store(true, Ordering::Relaxed);
}

/// Opens a file past the page cache, or through it where the filesystem has no other way. Writes
/// become durable in the same way on both. `flags` are further ones of open(2).
pub(super) fn open(options: &mut OpenOptions, flags: i32, path: &Path) -> io::Result<File> {
    if !IS_BUFFERED.load(Ordering::Relaxed) {
        match options.custom_flags(flags | libc::O_DIRECT).open(path) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            opened => return opened,
        }
    }
    options.custom_flags(flags).open(path)
}

/// Bytes at an address that O_DIRECT accepts. They stay where they are when this moves.
pub(in crate::runtime) struct Aligned {
    /// A little more than asked for has an aligned address in it.
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Aligned {
    /// So many zeros.
    pub(in crate::runtime) fn new(len: usize) -> Aligned {
        let memory = vec![0; len + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        Aligned { memory, start, len }
    }

    /// What lies after the first `filled` bytes.
    pub(in crate::runtime) fn rest(&mut self, filled: usize) -> &mut [u8] {
        &mut self.memory[self.start + filled..self.start + self.len]
    }

    /// Keeps the first `len` bytes.
    pub(in crate::runtime) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }
}

impl AsRef<[u8]> for Aligned {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }
}

/// Whether a transfer of so many bytes, fewer than asked for, may have more after it: at a file's
/// end it is none, or no whole number of blocks.
pub(in crate::runtime) fn may_go_on(bytes: usize) -> bool {
    bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES)
}

/// Reads from a file that was opened with O_DIRECT, fewer bytes only at its end. A long read goes
/// in pieces side by side: disks bring several in the time of one, and so does the kernel with
/// memory that is touched for the first time.
pub(in crate::runtime) fn read(file: &File, offset: u64, len: usize) -> io::Result<Aligned> {
    let mut memory = Aligned::new(len);
    let pieces = memory.rest(0).chunks_mut(PIECE_BYTES).zip((offset..).step_by(PIECE_BYTES));
    let filled = thread::scope(|scope| {
        let read = |(piece, at)| {
            thread::Builder::new().spawn_scoped(scope, move || read_piece(file, at, piece))
        };
        let readers = pieces.map(read).collect::<io::Result<Vec<_>>>()?;
        let ended = readers.into_iter().map(|reader| reader.join().expect("a read does not panic"));
        ended.sum::<io::Result<usize>>()
    })?;
    memory.truncate(filled);
    Ok(memory)
}

fn read_piece(file: &File, offset: u64, piece: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < piece.len() {
        let bytes = file.read_at(&mut piece[filled..], offset + filled as u64)?;
        filled += bytes;
        if !may_go_on(bytes) {
            break;
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn what_is_read_in_pieces_is_what_stands_there() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("file");
        let mut prng = Prng::new(3);
        let blocks = 5 * PIECE_BYTES / 2 / BLOCK_BYTES;
        let bytes: Vec<u8> =
            (0..blocks).flat_map(|_| [prng.next_u64() as u8; BLOCK_BYTES]).collect();
        std::fs::write(&path, &bytes).expect("a file");
        let file = open(File::options().read(true), 0, &path);
        let file = file.expect("the file");
        for _ in 0..60 {
            let from = prng.below(blocks as u64 + 2) as usize * BLOCK_BYTES;
            let len = prng.below(blocks as u64 + 2) as usize * BLOCK_BYTES;
            let expected = &bytes[from.min(bytes.len())..(from + len).min(bytes.len())];
            let read = read(&file, from as u64, len).expect("a good disk");
            assert!(read.as_ref() == expected, "{len} B from {from}");
        }
    }
}
