//! The two ways in which a core talks to the kernel: io_uring, or epoll with disk threads.
//!
//! Invariants:
//! - Both carry out the same disk operations with the same results, so durability is the same.
//! - Each wait and each disk operation that was begun ends exactly once.
//!
//! Tests: net/socket.rs and storage/page_disk.rs run on both.

mod epoll;
mod poller;
mod uring;

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use super::bell::Bell;
use crate::base::Tick;

/// The backend of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoBackend {
    /// One ring for each core.
    Uring {
        /// Entries of each ring.
        ring_depth: usize,
    },
    /// epoll for sockets, and threads for disks.
    Epoll,
}

impl IoBackend {
    #[cfg(test)]
    pub(in crate::runtime) const BOTH: [IoBackend; 2] =
        [IoBackend::Uring { ring_depth: 8 }, IoBackend::Epoll];

    /// Its name in the flag, the log and the metric.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            IoBackend::Uring { .. } => "uring",
            IoBackend::Epoll => "epoll",
        }
    }

    /// Opens it for the core that calls.
    pub(super) fn open(self, bell: &Arc<Bell>) -> io::Result<Box<dyn Backend>> {
        Ok(match self {
            IoBackend::Uring { ring_depth } => Box::new(uring::Uring::new(ring_depth, bell)?),
            IoBackend::Epoll => Box::new(epoll::Epoll::new(bell)?),
        })
    }
}

/// What a task waits for on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum SocketSide {
    Read,
    Write,
}

/// A wait for a socket. `place` names it for the reactor.
#[derive(Clone, Copy, Debug)]
pub(super) struct SocketWait {
    pub(super) place: usize,
    pub(super) socket: RawFd,
    pub(super) side: SocketSide,
}

/// One system call on a file.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) enum FileCall {
    Read {
        into: *mut u8,
        len: u32,
        offset: u64,
    },
    Write {
        from: *const u8,
        len: u32,
        offset: u64,
        /// The file has O_DSYNC, so the call waits for a flush.
        is_durable: bool,
    },
    /// fdatasync. It is cancelled if the write before it fails or is short.
    Sync,
    /// fallocate.
    Allocate {
        mode: i32,
        offset: u64,
        len: u64,
    },
}

/// A call with its number, which has 56 bits.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct FileOp {
    pub(in crate::runtime) number: u64,
    pub(in crate::runtime) call: FileCall,
}

// SAFETY: the disk that begins an operation leaves its memory alone until it has ended.
#[expect(unsafe_code, reason = "a disk thread uses the memory, as the kernel would")]
unsafe impl Send for FileOp {}

/// Something has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum IoEnd {
    /// The wait at this place. The socket may not be ready after all.
    Wait(usize),
    /// An operation of a disk: bytes, or a negative errno.
    File { disk: usize, number: u64, result: i32 },
}

/// All that a reactor asks of the kernel.
pub(super) trait Backend {
    /// Hands over what was begun, and asks what has ended. It does not sleep.
    fn exchange(&mut self);

    /// Takes what is known to have ended. It makes no system call as a rule.
    fn collect(&mut self, ended: &mut Vec<IoEnd>);

    /// Hands over what was begun. Then sleeps until something ends, the bell rings, or it is time.
    fn sleep(&mut self, now: Tick, until: Option<Tick>);

    fn begin_wait(&mut self, wait: SocketWait);

    /// Makes a wait end soon.
    fn cancel_wait(&mut self, wait: SocketWait);

    /// Makes room for one more disk. Disks are numbered from 0, and do not wait for each other.
    fn add_disk(&mut self) -> io::Result<()>;

    /// Begins operations. Each of them starts after the one before it has ended.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    unsafe fn begin(&mut self, disk: usize, file: &Arc<File>, ops: &[FileOp]);
}
