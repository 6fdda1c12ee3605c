//! Memory that the process may use, and what becomes of it when it is free.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::runtime::process::cgroup;

const TOTAL: &str = "MemTotal:";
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
        self.read_beside(&fs::read_to_string("/proc/meminfo").unwrap_or_default())
    }

    fn read_beside(&self, meminfo: &str) -> FreeMemory {
        let [mut allowed_bytes, mut free_bytes] =
            [TOTAL, "MemAvailable:"].map(|name| bytes_of(meminfo, name).unwrap_or(1 << 30));
        for (limit, used) in self.0.iter().filter_map(cgroup::memory_use) {
            allowed_bytes = allowed_bytes.min(limit);
            free_bytes = free_bytes.min(limit.saturating_sub(used));
        }
        FreeMemory { allowed_bytes, free_bytes }
    }
}

/// Notices cheaply that a limit of this process has changed.
#[derive(Debug)]
pub(in crate::runtime) struct LimitWatch {
    /// Names the cgroups of the process. It may be moved to others.
    groups: String,
    gauge: MemoryGauge,
    /// Each file with a limit, and the start of its text.
    files: Vec<(File, [u8; 24])>,
}

impl LimitWatch {
    pub(in crate::runtime) fn own() -> LimitWatch {
        LimitWatch::new(own_groups(), MemoryGauge::own())
    }

    fn new(groups: String, gauge: MemoryGauge) -> LimitWatch {
        let paths = gauge.0.iter().flat_map(|it| cgroup::MEMORY_LIMITS.map(|file| it.join(file)));
        let files = paths.filter_map(|path| Some((File::open(path).ok()?, [0; 24]))).collect();
        LimitWatch { groups, gauge, files }
    }

    /// Whether a limit differs from that at the last call.
    pub(in crate::runtime) fn has_changed(&mut self) -> bool {
        let mut has_changed = false;
        for (file, known) in &mut self.files {
            let mut text = [0; 24];
            // A group that is gone has no limit.
            let _ = file.read_at(&mut text, 0);
            has_changed |= std::mem::replace(known, text) != text;
        }
        has_changed
    }

    /// `None` if the kernel does not say. A process that is out of files, for example, can open
    /// none, and must not take that for the end of its limit.
    pub(in crate::runtime) fn measure(&mut self) -> Option<FreeMemory> {
        if self.groups != own_groups() {
            *self = Some(LimitWatch::own()).filter(|new| !new.gauge.0.is_empty())?;
            self.has_changed();
        }
        let mut memory = self.gauge.read_beside(&fs::read_to_string("/proc/meminfo").ok()?);
        let limit_of = |text: &[u8]| str::from_utf8(text).ok()?.lines().next()?.parse().ok();
        let limits = self.files.iter().filter_map(|(_, text)| limit_of(text));
        memory.allowed_bytes = limits.fold(memory.allowed_bytes, u64::min);
        Some(memory)
    }
}

fn own_groups() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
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

/// Says whether the allocator keeps free memory until [`return_free_memory`]. Otherwise it returns
/// it within an allocation: 300 MB of a merged layer took a core's thread 60 ms.
pub(in crate::runtime) fn keep_free_memory(keeps: bool) {
    let delay_ms = if keeps { ALLOCATOR_DELAY_MS } else { 0 };
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, delay_ms);
}

/// Returns the allocator's free memory to the kernel.
pub(in crate::runtime) fn return_free_memory() {
    mimalloc::collect(true);
}

/// Bytes of this process that the kernel cannot drop.
pub(in crate::runtime) fn own_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    bytes_of(&status, "RssAnon:").unwrap_or(0)
}

/// What all threads of the process have used so far.
pub(in crate::runtime) fn cpu_time() -> Duration {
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
    fn a_change_of_any_limit_is_noticed_once() {
        for name in cgroup::MEMORY_LIMITS {
            let group = tempfile::tempdir().expect("a folder");
            let write = |file, text: &str| fs::write(group.path().join(file), text).expect("room");
            write("memory.stat", "anon 1000\n");
            write(name, "max\n");
            let mut watch = LimitWatch::new(own_groups(), MemoryGauge(vec![group.path().into()]));
            assert_eq!([watch.has_changed(), watch.has_changed()], [true, false]);
            write(name, "30000\n");
            assert_eq!([watch.has_changed(), watch.has_changed()], [true, false]);
            let FreeMemory { allowed_bytes, free_bytes } = watch.measure().expect("a machine");
            assert_eq!((allowed_bytes, free_bytes), (30_000, 29_000), "{name}");
        }
    }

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
