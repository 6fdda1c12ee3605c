//! Writes a large file past the page cache, piece by piece.
//!
//! So a server's log on the same disk waits for one piece at most. The cache would also cost three
//! times the CPU time, and push out what others read.

use std::fmt;
use std::fs::File;
use std::io::{self, Write as _};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::direct::Aligned;

const PIECE_BYTES: usize = 1 << 20;

/// The end of a file that only grows. Its last piece is not synced.
pub(super) struct DirectWriter {
    piece: Aligned,
    filled: usize,
    is_direct: bool,
}

impl fmt::Debug for DirectWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DirectWriter({} B wait)", self.filled)
    }
}

impl DirectWriter {
    /// For an empty file. It uses the cache where the filesystem has no other way.
    pub(super) fn new(file: &File) -> DirectWriter {
        let is_direct = fcntl(file, FcntlArg::F_SETFL(OFlag::O_DIRECT)).is_ok();
        DirectWriter { piece: Aligned::new(PIECE_BYTES), filled: 0, is_direct }
    }

    /// Appends bytes. Less than a piece of them stays here.
    pub(super) fn write(&mut self, file: &File, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let copied = self.piece.rest(self.filled).write(bytes)?;
            (self.filled, bytes) = (self.filled + copied, &bytes[copied..]);
            if self.filled == PIECE_BYTES {
                self.write_piece(file)?;
                // Otherwise the disk's cache would gather pieces for the log's next flush.
                file.sync_data()?;
            }
        }
        Ok(())
    }

    /// Writes the last bytes, which need not fill a block.
    pub(super) fn finish(&mut self, file: &File) -> io::Result<()> {
        self.use_cache(file)?;
        self.write_piece(file)
    }

    fn write_piece(&mut self, mut file: &File) -> io::Result<()> {
        let (mut written, filled) = (0, std::mem::take(&mut self.filled));
        while written < filled {
            match file.write(&self.piece.as_ref()[written..filled]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Some filesystems take the flag, and refuse the writes.
                Err(error) if self.is_direct && is_refusal(&error) => self.use_cache(file)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn use_cache(&mut self, file: &File) -> io::Result<()> {
        if std::mem::take(&mut self.is_direct) {
            fcntl(file, FcntlArg::F_SETFL(OFlag::empty()))?;
        }
        Ok(())
    }
}

fn is_refusal(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EINVAL as i32)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn files_of_any_length_arrive_whole_also_if_direct_writes_are_refused() {
        let mut prng = Prng::new(1);
        let all = Vec::from_iter((0..3 * PIECE_BYTES).map(|_| prng.next_u64() as u8));
        // Three bytes before the first piece put it at an offset that O_DIRECT refuses.
        for (before, len) in [(0, 0), (0, 5), (0, PIECE_BYTES), (0, all.len() - 7), (3, all.len())]
        {
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(&all[..before]).expect("room");
            let mut writer = DirectWriter::new(file.as_file());
            for bytes in all[before..len].chunks(100_003) {
                writer.write(file.as_file(), bytes).expect("room");
            }
            writer.finish(file.as_file()).expect("room");
            assert!(fs::read(file.path()).expect("the file") == all[..len], "{len} B");
        }
    }
}
