//! How many cores a member runs on.

use crate::base::limits::DEDICATED_ORDERER_CORES;

/// The default number of cores on a large machine. With this many, core 0 limits the rate of
/// writes, so more cores only cost memory and wake-ups. docs/performance.md has the measurements.
const DEFAULT_CORES_MAX: u16 = 16;
/// By default there is one core for this much memory, since each has its own heap and buffers.
const MEMORY_BYTES_PER_CORE: u64 = 128 << 20;

/// The number of cores that `--cores` or `--processors` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoreCount {
    /// The default: as many as are useful on this machine.
    Auto,
    /// `--cores=0`: one for each processor that the process may use.
    All,
    /// This many, whatever the machine has.
    Exactly(u16),
}

/// What the process may use of its machine.
#[derive(Clone, Copy, Debug)]
pub struct MachineSize {
    /// Processors that its affinity mask and its CPU quota allow.
    pub processors: u16,
    /// The machine's memory, or the cgroup's limit if that is less.
    pub memory_bytes: u64,
}

/// A number of cores, and why it was chosen.
#[derive(Clone, Copy, Debug)]
pub struct CoreChoice {
    /// At least one.
    pub cores: u16,
    /// For the log.
    pub reason: &'static str,
}

impl CoreCount {
    /// Chooses the number of cores. `shards` is `None` if the shards will follow from the cores.
    #[must_use]
    pub fn choose(self, machine: MachineSize, shards: Option<u16>) -> CoreChoice {
        let by_memory = u16::try_from(machine.memory_bytes / MEMORY_BYTES_PER_CORE);
        let cap = by_memory.unwrap_or(u16::MAX).clamp(2, DEFAULT_CORES_MAX);
        let for_shards =
            shards.map_or(1, |shards| shards + u16::from(shards >= DEDICATED_ORDERER_CORES));
        let (cores, reason) = match self {
            CoreCount::Exactly(cores) => (cores, "--cores or --processors is set"),
            CoreCount::All => (machine.processors, "--cores=0 asks for all processors"),
            CoreCount::Auto if machine.processors <= cap.max(for_shards) => {
                (machine.processors, "one for each processor that the process may use")
            }
            CoreCount::Auto if for_shards > cap => (for_shards, "each shard gets its own core"),
            CoreCount::Auto if cap < DEFAULT_CORES_MAX => {
                (cap, "memory is limited; --cores overrides this")
            }
            CoreCount::Auto => (cap, "more would not speed up writes; --cores overrides this"),
        };
        CoreChoice { cores, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::CoreCount::{All, Auto, Exactly};
    use super::*;

    #[test]
    fn the_number_of_cores_fits_the_machine_and_the_shards() {
        for (asked, processors, memory_mib, shards, cores, reason) in [
            (Auto, 1, 64, None, 1, "each processor"),
            (Auto, 2, 64, None, 2, "each processor"),
            (Auto, 16, 2_048, None, 16, "each processor"),
            (Auto, 17, 2_048, None, 16, "speed up"),
            (Auto, 192, 1 << 24, None, 16, "speed up"),
            (Auto, 192, 1_024, None, 8, "memory"),
            (Auto, 192, 512, Some(1), 4, "memory"),
            (Auto, 192, 100, None, 2, "memory"),
            (Auto, 192, 512, Some(8), 8, "each shard"),
            (Auto, 192, 65_536, Some(15), 16, "speed up"),
            (Auto, 192, 65_536, Some(16), 17, "each shard"),
            (Auto, 4, 65_536, Some(16), 4, "each processor"),
            (All, 192, 512, Some(1), 192, "--cores=0"),
            (Exactly(64), 2, 512, None, 64, "is set"),
            (Exactly(2), 192, 65_536, Some(16), 2, "is set"),
        ] {
            let machine = MachineSize { processors, memory_bytes: memory_mib << 20 };
            let choice = asked.choose(machine, shards);
            assert!(
                choice.cores == cores && choice.reason.contains(reason),
                "{asked:?} on {machine:?} with {shards:?} shards: {choice:?}"
            );
        }
    }
}
