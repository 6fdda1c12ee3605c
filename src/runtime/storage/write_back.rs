//! Sends a large file to the disk while it is written, in small pieces.
//!
//! The kernel would keep the file in its cache, and write all of it at a sync or after half a
//! minute. A server's log on the same disk would wait for that.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// At most two pieces are on their way to the disk, so a write of the log waits for no more.
const PIECE_BYTES: u64 = 256 << 10;

/// How far a file that only grows is on the disk. This makes nothing durable.
#[derive(Debug, Default)]
pub(crate) struct WriteBack {
    len: u64,
    /// The end of the last piece that the kernel was told to write.
    begun: u64,
}

impl WriteBack {
    /// So many bytes were appended to the file. Waits until all but its end is on the disk.
    ///
    /// # Errors
    /// A write has failed. The kernel reports that once, so a later sync would not.
    pub(crate) fn appended(&mut self, file: &File, bytes: usize) -> io::Result<()> {
        self.len += bytes as u64;
        while self.len - self.begun >= PIECE_BYTES {
            match sync_piece(file, self.begun, libc::SYNC_FILE_RANGE_WRITE) {
                Err(error) if is_not_offered(&error) => {}
                Err(error) => return Err(error),
                Ok(()) => self.begun.checked_sub(PIECE_BYTES).map_or(Ok(()), |before| {
                    sync_piece(file, before, libc::SYNC_FILE_RANGE_WAIT_AFTER)
                })?,
            }
            self.begun += PIECE_BYTES;
        }
        Ok(())
    }
}

fn sync_piece(file: &File, offset: u64, flags: libc::c_uint) -> io::Result<()> {
    let (offset, len) = (offset.cast_signed(), PIECE_BYTES.cast_signed());
    // SAFETY: the call takes numbers alone.
    #[expect(unsafe_code, reason = "neither std nor nix has the call")]
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Whether a sandbox or the filesystem has refused the call itself.
fn is_not_offered(error: &io::Error) -> bool {
    let refusals = [libc::ENOSYS, libc::EPERM, libc::EINVAL, libc::EOPNOTSUPP];
    error.raw_os_error().is_some_and(|code| refusals.contains(&code))
}

#[cfg(test)]
pub(in crate::runtime) mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    /// Bytes that a test has to write to each file.
    pub(in crate::runtime) const BYTES: usize = 6 << 20;

    /// Empties a file, and returns the bytes of it that had not gone to the disk.
    fn unwritten_bytes(file: &File) -> Option<u64> {
        let cancelled = || {
            let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
            let count = counts.lines().find_map(|it| it.strip_prefix("cancelled_write_bytes: "));
            count?.parse::<u64>().ok()
        };
        let before = cancelled()?;
        file.set_len(0).expect("an empty file");
        Some(cancelled()? - before)
    }

    /// Checks that the kernel's cache holds little of a temporary file that is not on the disk.
    pub(in crate::runtime) fn assert_written_back(file: &File) {
        assert!(file.metadata().expect("a file").len() >= BYTES as u64);
        let [plain, synced] = [(); 2].map(|()| {
            let mut probe = tempfile::tempfile().expect("a file");
            probe.write_all(&[7; PIECE_BYTES as usize]).expect("room");
            probe
        });
        let _ = sync_piece(&synced, 0, libc::SYNC_FILE_RANGE_WRITE);
        if (unwritten_bytes(&plain), unwritten_bytes(&synced)) != (Some(PIECE_BYTES), Some(0)) {
            // So it is on tmpfs and overlayfs.
            return crate::sim::not_checked("this filesystem does not write pieces of a file");
        }
        let unwritten = unwritten_bytes(file).expect("a count");
        assert!(unwritten <= 4 * PIECE_BYTES, "{unwritten} bytes were not on the disk");
    }
}
