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
/// For so long after the sizes have shrunk, each turn returns free memory, and they do not grow.
const SHRINK_TIME: Duration = Duration::from_secs(10);
/// How often the free memory is measured. That costs more than a look at the limits.
const MEASURE_EVERY: Duration = Duration::from_secs(2);
const SHORT_MEASURE_EVERY: Duration = Duration::from_millis(250);
/// Memory is short if less than one part in so many of the limit is free.
const SHORT_SHARE: u64 = 4;
/// The sizes follow the free memory in steps of one part in so many, so that they do not flap.
const STEP_SHARE: u64 = 4;

pub(super) fn log_sizes(sizes: MemorySizes) {
    log!(Info, "sized the caches", "memory-bytes" => sizes.usable_bytes,
         "page-cache-bytes" => sizes.page_cache_bytes, "memtable-bytes" => sizes.memtable_bytes);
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
        plan: MemoryPlan::alone(sizes.usable_bytes),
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
    plan: MemoryPlan,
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
        if free.free_bytes < free.allowed_bytes / SHORT_SHARE {
            self.measure_in = SHORT_MEASURE_EVERY;
        }
        // What a shrinking member returns is free only until the neighbour has come to it.
        let may_grow = self.shrinks_for.is_zero() || free.allowed_bytes != self.allowed_bytes;
        self.plan.follow(free, memory::own_bytes(), may_grow);
        let sizes = self.plan.sizes(&self.server.memory.0);
        if sizes != self.sizes {
            self.resize(sizes);
        }
        if std::mem::replace(&mut self.allowed_bytes, free.allowed_bytes) != free.allowed_bytes {
            check_limit(&self.server.memory.0, free.allowed_bytes);
        }
    }

    fn resize(&mut self, sizes: MemorySizes) {
        let before = std::mem::replace(&mut self.sizes, sizes);
        let caches = |it: MemorySizes| it.page_cache_bytes + it.memtable_bytes;
        if sizes.usable_bytes < before.usable_bytes || caches(sizes) < caches(before) {
            self.shrinks_for = SHRINK_TIME;
        }
        log_sizes(sizes);
        self.server.metrics.usable_bytes.set(sizes.usable_bytes.cast_signed());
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

/// The memory that a member plans with. That is all that it is allowed, unless others have taken
/// much of it.
#[derive(Clone, Copy, Debug)]
struct MemoryPlan {
    /// The default caches get less than a quarter of this, so what is free may count twice.
    usable_bytes: u64,
    /// Caches that flags have raised get nearly all of this. So it leaves others the room to
    /// double, or half of what they have not taken.
    room_bytes: u64,
}

impl MemoryPlan {
    fn alone(allowed_bytes: u64) -> MemoryPlan {
        MemoryPlan { usable_bytes: allowed_bytes, room_bytes: allowed_bytes }
    }

    /// Takes a measurement, at which the member holds `own_bytes`.
    fn follow(&mut self, memory: FreeMemory, own_bytes: u64, may_grow: bool) {
        let FreeMemory { allowed_bytes, free_bytes } = memory;
        let left = own_bytes.saturating_add(free_bytes);
        let others = allowed_bytes.saturating_sub(left);
        // A cache that shrinks by half may free little: the allocator returns only whole runs. So
        // near the end only what is free counts, unless the member has taken the memory itself.
        let is_crowded = others > own_bytes;
        let most = if is_crowded { free_bytes.saturating_mul(SHORT_SHARE) } else { u64::MAX };
        for (planned, within_reach) in [
            (&mut self.usable_bytes, left.saturating_add(free_bytes).min(most)),
            (&mut self.room_bytes, left - others.min(left / 2)),
        ] {
            let is_near = within_reach.abs_diff(*planned) <= *planned / STEP_SHARE;
            let next =
                if is_near && within_reach < allowed_bytes { *planned } else { within_reach };
            let ceiling = if may_grow { allowed_bytes } else { allowed_bytes.min(*planned) };
            *planned = next.max(MEMORY_BYTES_MIN).min(ceiling);
        }
    }

    fn sizes(self, flags: &MemoryFlags) -> MemorySizes {
        flags.sizes_within(self.usable_bytes, self.room_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All in MiB.
    fn usable(allowed: u64, free: u64, own: u64, planned: u64) -> u64 {
        let memory = FreeMemory { allowed_bytes: allowed << 20, free_bytes: free << 20 };
        let mut plan = MemoryPlan::alone(planned << 20);
        plan.follow(memory, own << 20, true);
        plan.usable_bytes >> 20
    }

    /// The full page cache of a member that shares 2 GiB with a neighbour, after each of these
    /// sizes of the neighbour. All in MiB.
    fn caches_beside(flag: Option<u64>, neighbour: &[u64]) -> Vec<u64> {
        let flags =
            MemoryFlags { page_cache_bytes: flag.map(|mib| mib << 20), ..MemoryFlags::default() };
        let mut plan = MemoryPlan::alone(2_048 << 20);
        let cache_after = |taken: &u64| {
            let own = (plan.sizes(&flags).page_cache_bytes >> 20) + 200;
            let free = 2_048_u64.checked_sub(own + taken).expect("the kernel kills one of them");
            let memory = FreeMemory { allowed_bytes: 2_048 << 20, free_bytes: free << 20 };
            plan.follow(memory, own << 20, true);
            plan.sizes(&flags).page_cache_bytes >> 20
        };
        neighbour.iter().map(cache_after).collect()
    }

    #[test]
    fn a_raised_cache_yields_to_a_growing_neighbour_but_not_below_its_default() {
        let neighbour = [0, 200, 400, 600, 800, 1_000, 1_200, 1_400, 1_600, 0];
        let (raised, default) =
            (caches_beside(Some(1_024), &neighbour), caches_beside(None, &neighbour));
        assert_eq!([raised[1], raised[8], raised[9]], [1_024, default[8], 1_024], "{raised:?}");
    }

    #[test]
    fn a_plan_that_may_not_grow_still_shrinks() {
        let mut plan = MemoryPlan::alone(1_000 << 20);
        let plans = [1_500, 200].map(|free: u64| {
            let memory = FreeMemory { allowed_bytes: 2_048 << 20, free_bytes: free << 20 };
            plan.follow(memory, 100 << 20, false);
            plan.usable_bytes >> 20
        });
        assert_eq!(plans, [1_000, 500]);
    }

    #[test]
    fn a_raised_cache_does_not_follow_small_changes_of_a_neighbour() {
        for taken in (0..400).step_by(20) {
            let caches = caches_beside(Some(1_400), &[taken, taken + 40].repeat(4));
            assert!(caches[1..].iter().all(|cache| *cache == caches[1]), "{caches:?}");
        }
    }

    #[test]
    fn a_member_plans_with_less_only_if_others_have_taken_much() {
        assert_eq!(usable(16_000, 8_000, 100, 16_000), 16_000);
        assert_eq!(usable(1_000, 10, 950, 1_000), 1_000, "it has taken the memory itself");
        assert_eq!(usable(16_000, 1_500, 2_000, 16_000), 5_000);
        assert_eq!(usable(2_048, 90, 540, 890), 360, "what it holds may not come back");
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
