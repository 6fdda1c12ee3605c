//! What a thread of this process does, as `/proc` tells it.

use std::fs;

/// Milliseconds of a clock tick in `/proc`.
const CLOCK_TICK_MS: u64 = 10;

/// System calls that wait for a file. On some filesystems, that looks like any other sleep.
const FILE_CALLS: [libc::c_long; 12] = [
    libc::SYS_read,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pread64,
    libc::SYS_pwrite64,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_fallocate,
    libc::SYS_ftruncate,
    libc::SYS_openat,
    libc::SYS_close,
    libc::SYS_statx,
];

/// The kernel's number for a thread.
pub(in crate::runtime) type ThreadNumber = i32;

/// What a thread does at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Activity {
    /// It runs, or waits for a processor.
    Runnable,
    /// It waits for a file, or for a lock while another thread writes to a file.
    AwaitsFile,
    /// It waits for anything else, or it is stopped.
    Asleep,
}

/// A thread at one moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct ThreadSample {
    pub(in crate::runtime) activity: Activity,
    /// Its CPU time since its start.
    pub(in crate::runtime) cpu_ms: u64,
}

/// The number of the calling thread.
pub(in crate::runtime) fn own_number() -> ThreadNumber {
    nix::unistd::gettid().as_raw()
}

/// Looks at a thread. `None`: it has ended, or `/proc` is not mounted.
pub(in crate::runtime) fn sample(thread: ThreadNumber) -> Option<ThreadSample> {
    let mut sample = sample_alone(thread)?;
    // A thread holds the lock of the log's file while it writes a line.
    if sample.activity == Activity::Asleep
        && system_call(thread) == Some(libc::SYS_futex)
        && all().any(|other| system_call(other) == Some(libc::SYS_write))
    {
        sample.activity = Activity::AwaitsFile;
    }
    Some(sample)
}

fn sample_alone(thread: ThreadNumber) -> Option<ThreadSample> {
    let stat = fs::read_to_string(format!("/proc/self/task/{thread}/stat")).ok()?;
    // The thread's name stands in parentheses, and may hold spaces.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let activity = match fields.next()? {
        "R" => Activity::Runnable,
        "D" => Activity::AwaitsFile,
        "S" if system_call(thread).is_some_and(|call| FILE_CALLS.contains(&call)) => {
            Activity::AwaitsFile
        }
        _ => Activity::Asleep,
    };
    let user: u64 = fields.nth(10)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(ThreadSample { activity, cpu_ms: (user + system) * CLOCK_TICK_MS })
}

/// The system call in which a thread waits.
fn system_call(thread: ThreadNumber) -> Option<libc::c_long> {
    let text = fs::read_to_string(format!("/proc/self/task/{thread}/syscall")).ok()?;
    text.split_ascii_whitespace().next()?.parse().ok()
}

fn all() -> impl Iterator<Item = ThreadNumber> {
    let entries = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}
