//! The processors that a thread runs on. If the kernel refuses a change, the thread stays where it
//! is and works all the same.

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

const THIS_THREAD: Pid = Pid::from_raw(0);

/// The processors that this process may run on. Its first thread is never pinned.
pub(in crate::runtime) fn allowed() -> Vec<usize> {
    let Ok(set) = sched_getaffinity(Pid::this()) else { return Vec::new() };
    (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu) == Ok(true)).collect()
}

/// Keeps the thread that calls on one processor.
pub(in crate::runtime) fn pin(cpu: usize) {
    let mut set = CpuSet::new();
    let _ = set.set(cpu).and_then(|()| sched_setaffinity(THIS_THREAD, &set));
}

/// Lets a thread that a pinned one has started run on all processors of the process.
pub(in crate::runtime) fn unpin() {
    let _ = sched_getaffinity(Pid::this()).and_then(|set| sched_setaffinity(THIS_THREAD, &set));
}
