//! The backend for where io_uring cannot be had: epoll for sockets, and threads for each disk.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use crossbeam::queue::SegQueue;
use smallvec::SmallVec;

use super::poller::SocketPoller;
use super::{Backend, FileCall, FileOp, IoEnd, SocketWait};
use crate::base::Tick;
use crate::runtime::core::bell::Bell;
use crate::runtime::core::workers::Workers;

/// Operations of one disk that run at once. More of them wait.
const DISK_THREADS_MAX: usize = 32;

pub(super) struct Epoll {
    poller: SocketPoller,
    ended: Vec<IoEnd>,
    /// The log has threads of its own, so that page reads cannot delay it.
    disks: Vec<Workers>,
    /// What the disk threads have done.
    done: Arc<SegQueue<IoEnd>>,
    bell: Arc<Bell>,
}

impl Epoll {
    pub(super) fn new(bell: &Arc<Bell>) -> io::Result<Epoll> {
        let poller = SocketPoller::new()?;
        poller.add_bell(bell.open()?)?;
        let (ended, disks, done) = Default::default();
        Ok(Epoll { poller, ended, disks, done, bell: Arc::clone(bell) })
    }
}

impl Backend for Epoll {
    fn exchange(&mut self) {
        self.poller.poll(0, &mut self.ended);
    }

    fn collect(&mut self, ended: &mut Vec<IoEnd>) {
        ended.append(&mut self.ended);
        ended.extend(std::iter::from_fn(|| self.done.pop()));
    }

    fn sleep(&mut self, now: Tick, until: Option<Tick>) {
        if self.ended.is_empty() {
            let ms = until.map(|until| until.since(now).div_ceil(1_000_000));
            let timeout_ms = ms.map_or(-1, |ms| i32::try_from(ms).unwrap_or(i32::MAX));
            self.poller.poll(timeout_ms, &mut self.ended);
        }
    }

    fn begin_wait(&mut self, wait: SocketWait) {
        self.poller.begin(wait, &mut self.ended);
    }

    fn cancel_wait(&mut self, wait: SocketWait) {
        self.poller.cancel(wait, &mut self.ended);
    }

    fn add_disk(&mut self) -> io::Result<()> {
        self.disks.push(Workers::start("disk", DISK_THREADS_MAX)?);
        Ok(())
    }

    // SAFETY: the trait says what is asked of the caller.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    unsafe fn begin(&mut self, disk: usize, file: &Arc<File>, ops: &[FileOp]) {
        let (file, ops) = (Arc::clone(file), SmallVec::<[FileOp; 2]>::from_slice(ops));
        let (done, bell) = (Arc::clone(&self.done), Arc::clone(&self.bell));
        self.disks[disk].run(move || {
            let mut is_whole = true;
            for FileOp { number, call } in ops {
                let result = match call {
                    FileCall::Sync if !is_whole => -libc::ECANCELED,
                    // SAFETY: the operation has not ended before its result is pushed.
                    _ => unsafe { carry_out(&file, call) },
                };
                is_whole = !matches!(call, FileCall::Write { len, .. } if result != len as i32);
                done.push(IoEnd::File { disk, number, result });
            }
            bell.ring();
        });
    }
}

/// Makes one system call, and never repeats it. Bytes, or a negative errno.
///
/// # Safety
/// The memory that it names has to be there.
// SAFETY: what is asked of the caller stands above.
#[expect(unsafe_code, reason = "the caller knows the memory")]
unsafe fn carry_out(file: &File, call: FileCall) -> i32 {
    let fd = file.as_raw_fd();
    // SAFETY: as the caller says. The file is open.
    let result = unsafe {
        match call {
            FileCall::Read { into, len, offset } => {
                libc::pread(fd, into.cast(), len as usize, offset as i64) as i32
            }
            FileCall::Write { from, len, offset, .. } => {
                libc::pwrite(fd, from.cast(), len as usize, offset as i64) as i32
            }
            FileCall::Sync => libc::fdatasync(fd),
            FileCall::Allocate { mode, offset, len } => {
                libc::fallocate(fd, mode, offset as i64, len as i64)
            }
        }
    };
    if result < 0 {
        -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
    } else {
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_sync_follows_a_write_that_has_failed() {
        let mut backend = Epoll::new(&Arc::default()).expect("epoll");
        backend.add_disk().expect("a thread");
        let file = Arc::new(File::options().write(true).open("/dev/full").expect("a device"));
        let write = FileCall::Write { from: b"x".as_ptr(), len: 1, offset: 0, is_durable: false };
        let ops = [FileOp { number: 1, call: write }, FileOp { number: 2, call: FileCall::Sync }];
        // SAFETY: the byte is a constant.
        #[expect(unsafe_code, reason = "operations name memory")]
        unsafe {
            backend.begin(0, &file, &ops);
        }
        let mut ended = Vec::new();
        while ended.len() < 2 {
            backend.sleep(Tick(0), Some(Tick(1)));
            backend.collect(&mut ended);
        }
        const RESULTS: [i32; 2] = [-libc::ENOSPC, -libc::ECANCELED];
        for (end, expected) in ended.into_iter().zip(RESULTS) {
            assert!(matches!(end, IoEnd::File { result, .. } if result == expected), "{end:?}");
        }
    }
}
