//! The part of the machine that this process may use.

use std::num::NonZero;

use crate::config::MachineSize;
use crate::runtime::process::{cgroup, memory};

/// The processors that this process may keep busy, and its memory.
pub(crate) fn size() -> MachineSize {
    let allowed = std::thread::available_parallelism().map_or(1, NonZero::get) as u64;
    let quota = cgroup::processors_max().unwrap_or(u64::MAX);
    MachineSize {
        processors: u16::try_from(allowed.min(quota)).unwrap_or(u16::MAX),
        memory_bytes: memory::allowed_bytes(),
    }
}
