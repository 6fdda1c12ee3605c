//! Memory that the process may use, and what becomes of it when it is free.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io, thread};

use crate::base::memory::MemoryBudget;
use crate::runtime::process::cgroup;
use crate::runtime::process::signals::lower_priority;

const TOTAL: &str = "MemTotal:";
const GIVE_BACK_EVERY: Duration = Duration::from_millis(500);
/// A busy server leaves out so many turns. It would take the memory again at once, and the kernel's
/// work for that was a tenth of an update's cost.
const BUSY_TURNS_MAX: u32 = 60;
/// A server is busy if it takes so much CPU time between two turns.
const BUSY_CPU_TIME: Duration = Duration::from_millis(25);
/// The allocator gives back by itself what is free for so long.
const ALLOCATOR_DELAY_MS: libc::c_long = 60_000;

/// Bytes of the machine's memory, or what the process's control groups allow if that is less.
#[must_use]
pub(crate) fn allowed_bytes() -> u64 {
    let machine = fs::read_to_string("/proc/meminfo").ok().and_then(|text| bytes_of(&text, TOTAL));
    // A machine that does not say is taken for a small one.
    machine.unwrap_or(1 << 30).min(cgroup::memory_max().unwrap_or(u64::MAX))
}

/// The memory of a process's machine or cgroup, whichever is less.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeMemory {
    pub(crate) allowed_bytes: u64,
    /// What is unused, or holds only the contents of files.
    pub(crate) free_bytes: u64,
}

/// The cgroups of a process.
#[derive(Debug)]
pub(crate) struct MemoryGauge(Vec<PathBuf>);

impl MemoryGauge {
    pub(crate) fn own() -> MemoryGauge {
        MemoryGauge(cgroup::folders_of_process("memory", "self"))
    }

    pub(crate) fn of(pid: u32) -> MemoryGauge {
        MemoryGauge(cgroup::folders_of_process("memory", &pid.to_string()))
    }

    pub(crate) fn read(&self) -> FreeMemory {
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let [mut allowed_bytes, mut free_bytes] =
            [TOTAL, "MemAvailable:"].map(|name| bytes_of(&meminfo, name).unwrap_or(1 << 30));
        for (limit, used) in self.0.iter().filter_map(cgroup::memory_use) {
            allowed_bytes = allowed_bytes.min(limit);
            free_bytes = free_bytes.min(limit.saturating_sub(used));
        }
        FreeMemory { allowed_bytes, free_bytes }
    }
}

/// Bytes of a page of memory: 4 KiB on x86-64, up to 64 KiB elsewhere.
#[must_use]
pub(in crate::runtime) fn page_bytes() -> u64 {
    // SAFETY: the call takes a number alone.
    #[expect(unsafe_code, reason = "std has no call for it")]
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(bytes).unwrap_or(4096)
}

/// Allows huge pages again, for programs that this process starts. They would inherit that the
/// allocator has turned them off.
pub fn allow_huge_pages() {
    // SAFETY: the call takes numbers alone.
    #[expect(unsafe_code, reason = "std has no call for it")]
    // If it is refused, those programs get pages of the usual size.
    let _ = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0) };
}

/// Starts the thread that gives free memory back to the kernel. Without it the allocator does that
/// within an allocation: 300 MB of a merged layer took a core's
/// thread 60 ms, for which every call on that core waited.
///
/// With little memory, the allocator gives it back at once: that thread may come too late.
pub(in crate::runtime) fn give_back(budget: MemoryBudget) -> io::Result<()> {
    let (delay_ms, busy_turns_max) =
        if budget.keeps_free_memory() { (ALLOCATOR_DELAY_MS, BUSY_TURNS_MAX) } else { (0, 0) };
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, delay_ms);
    let work = move || {
        lower_priority();
        let (mut used, mut left_out) = (cpu_time(), 0);
        loop {
            thread::sleep(GIVE_BACK_EVERY);
            let before = std::mem::replace(&mut used, cpu_time());
            left_out += 1;
            if used.saturating_sub(before) < BUSY_CPU_TIME || left_out > busy_turns_max {
                left_out = 0;
                mimalloc::collect(true);
            }
        }
    };
    thread::Builder::new().name("ringbolt-memory".to_owned()).spawn(work).map(drop)
}

/// What all threads of the process have used so far.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call fills the struct and keeps nothing.
    #[expect(unsafe_code, reason = "std has no call for it")]
    unsafe {
        libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time);
    }
    Duration::from_secs(time.tv_sec.unsigned_abs())
        + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

fn bytes_of(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_says_how_much_it_has() {
        assert_eq!(
            bytes_of("MemTotal:       24576 kB\nMemFree: 1 kB\n", TOTAL),
            Some(24576 * 1024)
        );
        assert_eq!(bytes_of("MemFree: 1 kB\n", TOTAL), None);
        assert!(allowed_bytes() >= 64 << 20);
    }
}
