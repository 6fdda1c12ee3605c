//! The thread that keeps a member within its memory. It gives the caches and buffers new sizes when
//! the limit changes or the machine runs short, and returns free memory to the kernel.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use super::ServerContext;
use crate::base::memory::{MEMORY_BYTES_MIN, MemoryFlags, MemorySizes};
use crate::log;
use crate::runtime::core::mailbox::Transfer;
use crate::runtime::process::memory::{self, FreeMemory, LimitWatch};
use crate::runtime::process::signals::lower_priority;

/// The time between two turns. Under load, a member can take 20 MiB more within one.
const BUSY_TURN: Duration = Duration::from_millis(50);
const IDLE_TURN: Duration = Duration::from_millis(500);
/// A server is busy if it takes more than one part in so many of a processor.
const BUSY_SHARE: u32 = 20;
/// A busy server returns free memory only so often. It would take it again at once, and the
/// kernel's work for that was a tenth of an update's cost.
const BUSY_RETURN_EVERY: Duration = Duration::from_secs(30);
/// For so long after the sizes have shrunk, each turn returns free memory.
const SHRINK_TIME: Duration = Duration::from_secs(10);
/// How often the free memory is measured. That costs more than a look at the limits.
const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// The sizes follow the free memory in steps of one part in so many, so that they do not flap.
const STEP_SHARE: u64 = 4;
/// Up to one part in so many of the limit may be the kernel's own, and is taken for no neighbour.
const KERNEL_SHARE: u64 = 8;

/// The sizes for a process that may use so many bytes. The log gets them, too.
pub(super) fn size_caches(flags: &MemoryFlags, usable_bytes: u64) -> MemorySizes {
    let sizes = flags.sizes(usable_bytes);
    log!(Info, "sized the caches", "memory-bytes" => usable_bytes,
         "page-cache-bytes" => sizes.page_cache_bytes, "memtable-bytes" => sizes.memtable_bytes);
    sizes
}

pub(super) fn check_limit(flags: &MemoryFlags, allowed_bytes: u64) {
    let needed = flags.needed_bytes(allowed_bytes);
    if allowed_bytes < needed {
        let remedy = match needed > MEMORY_BYTES_MIN {
            true => {
                "raise the limit, or lower --page-cache-bytes, --memtable-bytes, --cores or \
                 --max-request-bytes"
            }
            false => "raise the limit to 256 MiB or more",
        };
        log!(Warn, "the memory limit is too small: the kernel may kill this member under load",
             "memory-bytes" => allowed_bytes, "needed-bytes" => needed, "remedy" => remedy);
    }
}

pub(super) fn start(server: &Arc<ServerContext>) -> io::Result<()> {
    let sizes = server.memory.1;
    memory::keep_free_memory(sizes.buffers.keeps_free_memory());
    server.metrics.usable_bytes.set(sizes.usable_bytes.cast_signed());
    let keeper = MemoryKeeper {
        server: Arc::clone(server),
        limits: LimitWatch::own(),
        sizes,
        allowed_bytes: sizes.usable_bytes,
        measure_in: Duration::ZERO,
        return_in: Duration::ZERO,
        shrinks_for: Duration::ZERO,
    };
    thread::Builder::new().name("ringbolt-memory".to_owned()).spawn(|| keeper.run()).map(drop)
}

struct MemoryKeeper {
    server: Arc<ServerContext>,
    limits: LimitWatch,
    sizes: MemorySizes,
    /// The limit at the last measurement.
    allowed_bytes: u64,
    measure_in: Duration,
    return_in: Duration,
    shrinks_for: Duration,
}

impl MemoryKeeper {
    fn run(mut self) {
        lower_priority();
        let (mut used, mut turn) = (memory::cpu_time(), BUSY_TURN);
        loop {
            thread::sleep(turn);
            for left in [&mut self.measure_in, &mut self.return_in, &mut self.shrinks_for] {
                *left = left.saturating_sub(turn);
            }
            if self.limits.has_changed() || self.measure_in.is_zero() {
                self.measure();
            }
            let before = std::mem::replace(&mut used, memory::cpu_time());
            let is_busy = used.saturating_sub(before) > turn / BUSY_SHARE;
            self.return_free_memory(is_busy);
            turn = if is_busy { BUSY_TURN } else { IDLE_TURN };
        }
    }

    fn measure(&mut self) {
        self.measure_in = MEASURE_EVERY;
        let Some(free) = self.limits.measure() else { return };
        let planned = self.sizes.usable_bytes;
        let usable = usable_bytes(&self.server.memory.0, free, memory::own_bytes(), planned);
        if usable != planned {
            self.resize(usable);
        }
        if std::mem::replace(&mut self.allowed_bytes, free.allowed_bytes) != free.allowed_bytes {
            check_limit(&self.server.memory.0, free.allowed_bytes);
        }
    }

    fn resize(&mut self, usable_bytes: u64) {
        if usable_bytes < self.sizes.usable_bytes {
            self.shrinks_for = SHRINK_TIME;
        }
        self.sizes = size_caches(&self.server.memory.0, usable_bytes);
        self.server.metrics.usable_bytes.set(usable_bytes.cast_signed());
        self.server.settings.budget.resize(self.sizes);
        for core in self.server.topology.all_cores() {
            self.server.mailboxes.transfer(core, Transfer::Resized(self.sizes));
        }
        memory::keep_free_memory(self.sizes.buffers.keeps_free_memory());
    }

    fn return_free_memory(&mut self, is_busy: bool) {
        let is_tight = !self.sizes.buffers.keeps_free_memory() || !self.shrinks_for.is_zero();
        if is_tight || !is_busy || self.return_in.is_zero() {
            self.return_in = BUSY_RETURN_EVERY;
            memory::return_free_memory();
        }
    }
}

/// The memory that a member plans with, if it holds `own_bytes` and has planned with `planned`.
/// That is all that it is allowed, unless others have taken much of it.
///
/// By default the caches get less than a quarter of the result, so what is free may count twice.
/// Flags can give them nearly all of it. Then others keep room to double, or half of what is left.
fn usable_bytes(flags: &MemoryFlags, memory: FreeMemory, own_bytes: u64, planned: u64) -> u64 {
    let left = own_bytes.saturating_add(memory.free_bytes);
    let others = memory.allowed_bytes.saturating_sub(left);
    let has_neighbour = others > memory.allowed_bytes / KERNEL_SHARE;
    let within_reach = match has_neighbour && flags.raises_caches(left) {
        true => left - others.min(left / 2),
        false => left.saturating_add(memory.free_bytes),
    };
    let is_near = within_reach.abs_diff(planned) <= planned / STEP_SHARE;
    let usable =
        if is_near && within_reach < memory.allowed_bytes { planned } else { within_reach };
    usable.max(MEMORY_BYTES_MIN).min(memory.allowed_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All in MiB.
    fn usable(allowed: u64, free: u64, own: u64, planned: u64) -> u64 {
        let memory = FreeMemory { allowed_bytes: allowed << 20, free_bytes: free << 20 };
        usable_bytes(&MemoryFlags::default(), memory, own << 20, planned << 20) >> 20
    }

    #[test]
    fn a_cache_that_a_flag_has_raised_leaves_room_for_a_growing_neighbour() {
        let flags = MemoryFlags { page_cache_bytes: Some(1 << 30), ..MemoryFlags::default() };
        let (allowed_bytes, rest_bytes) = (2_048 << 20, 200 << 20);
        let mut planned = allowed_bytes;
        for neighbour_bytes in (0..=1_600).step_by(200).map(|mib| mib << 20) {
            let own_bytes = flags.sizes(planned).page_cache_bytes + rest_bytes;
            assert!(own_bytes + neighbour_bytes < allowed_bytes, "{neighbour_bytes} B");
            let free_bytes = allowed_bytes - own_bytes - neighbour_bytes;
            let memory = FreeMemory { allowed_bytes, free_bytes };
            planned = usable_bytes(&flags, memory, own_bytes, planned);
            assert!(neighbour_bytes > 200 << 20 || planned == allowed_bytes);
        }
    }

    #[test]
    fn a_member_plans_with_less_only_if_others_have_taken_much() {
        assert_eq!(usable(16_000, 8_000, 100, 16_000), 16_000);
        assert_eq!(usable(1_000, 10, 950, 1_000), 1_000, "it has taken the memory itself");
        assert_eq!(usable(16_000, 500, 2_000, 16_000), 3_000);
        assert_eq!(usable(16_000, 0, 100, 16_000), 256);
        assert_eq!(usable(200, 0, 100, 200), 200);
    }

    #[test]
    fn it_follows_any_new_limit_and_only_large_changes_of_the_free_memory() {
        assert_eq!([900, 1_100].map(|limit| usable(limit, limit - 200, 200, 1_000)), [900, 1_100]);
        let mut planned = 16_000;
        let plans = [6_100, 5_900, 6_100, 7_000, 8_000].map(|free| {
            planned = usable(16_000, free, 0, planned);
            planned
        });
        assert_eq!(plans, [16_000, 11_800, 11_800, 11_800, 16_000]);
    }
}
