//! Limits that the kernel sets a process, and raising them as far as it lets us.

use std::sync::Mutex;
use std::thread;

use rlimit::Resource;

/// Raises the limit on open files to the most that the kernel allows this process. Shells and
/// containers often begin with 1,024, which is there for programs that call `select`.
pub fn raise_open_files() {
    if let Ok((soft, hard)) = Resource::NOFILE.get()
        && soft < hard
    {
        // If the kernel refuses, the lower limit stays, and fewer connections are served.
        let _ = Resource::NOFILE.set(hard, hard);
    }
}

/// Files that a member has open for each core: its rings, what wakes it, and its scheduler
/// statistics.
const FILES_PER_CORE: usize = 8;
/// Files that a member has open besides: the log, page files, handshakes.
const FILES_OF_ITS_OWN: usize = 100;

/// Threads that a member has for each core: its own, two for what blocks, one for passwords.
const THREADS_PER_CORE: u16 = 4;
/// Threads that a member has besides.
const THREADS_OF_ITS_OWN: u16 = 10;

/// Starts as many threads as a member on so many cores has, and ends them: an executor that cannot
/// start its own panics.
///
/// # Errors
/// A sentence, if the kernel does not let this process have them.
pub fn check_threads(cores: u16) -> Result<(), String> {
    let count = cores.saturating_mul(THREADS_PER_CORE).saturating_add(THREADS_OF_ITS_OWN);
    let gate = Mutex::new(());
    let started = thread::scope(|scope| {
        let _all_wait = gate.lock();
        let start = |_| thread::Builder::new().spawn_scoped(scope, || drop(gate.lock()));
        (0..count).try_for_each(|number| start(number).map(drop))
    });
    started.map_err(|error| {
        format!(
            "this process may not start the {count} threads that it needs on {cores} cores: \
             {error}: raise the limit with ulimit -u, TasksMax= in the systemd unit or \
             --pids-limit of the container, or run on fewer --cores"
        )
    })
}

/// Connections that the limit on open files leaves to a member on so many cores.
///
/// # Errors
/// A sentence, if the limit on open files leaves none.
pub fn connections_max(cores: u16) -> Result<usize, String> {
    let (files, own) = (open_files_max(), usize::from(cores) * FILES_PER_CORE + FILES_OF_ITS_OWN);
    if files <= own {
        return Err(format!(
            "this process may have {files} files open, and on {cores} cores it needs {own} for \
             itself: raise the limit with ulimit -n, LimitNOFILE= in the systemd unit or --ulimit \
             nofile= of the container, or run on fewer --cores"
        ));
    }
    Ok(files - own)
}

/// Files that this process may have open.
pub(in crate::runtime) fn open_files_max() -> usize {
    let soft = Resource::NOFILE.get_soft().unwrap_or(1_024);
    usize::try_from(soft).unwrap_or(usize::MAX)
}

/// Raises the limit on locked memory to the most that the kernel allows this process, and to
/// `least` if the process may go beyond that. Gives what it is then, in bytes; `None`: no limit.
pub(in crate::runtime) fn raise_locked_memory(least: u64) -> Option<u64> {
    if let Ok((soft, hard)) = Resource::MEMLOCK.get() {
        // Either may be refused; what counts is the limit that is read below.
        if soft < hard {
            let _ = Resource::MEMLOCK.set(hard, hard);
        }
        if hard < least {
            let _ = Resource::MEMLOCK.set(least, least);
        }
    }
    Resource::MEMLOCK.get_soft().ok().filter(|bytes| *bytes != rlimit::INFINITY)
}
