//! The part of the machine that this process may use.

use std::fs;
use std::num::NonZero;
use std::path::Path;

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

/// A processor as Linux counts them: one hyperthread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) struct Processor {
    pub(in crate::runtime) id: usize,
    /// The lowest ID among the hyperthreads of its physical core.
    pub(in crate::runtime) physical_core: usize,
    /// Its NUMA node.
    pub(in crate::runtime) node: usize,
}

/// Looks a processor up in sysfs. Without sysfs, each counts as a physical core of node 0.
pub(in crate::runtime) fn processor(id: usize) -> Processor {
    read_processor(Path::new("/sys/devices/system/cpu"), id)
}

fn read_processor(sysfs: &Path, id: usize) -> Processor {
    let folder = sysfs.join(format!("cpu{id}"));
    let siblings = fs::read_to_string(folder.join("topology/thread_siblings_list")).ok();
    let first = siblings.and_then(|list| list.trim().split([',', '-']).next()?.parse().ok());
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let node = entries.find_map(|it| it.file_name().to_str()?.strip_prefix("node")?.parse().ok());
    Processor { id, physical_core: first.unwrap_or(id), node: node.unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_and_nodes_come_from_sysfs_if_it_is_there() {
        let sysfs = tempfile::tempdir().unwrap();
        for (id, siblings, physical_core) in [(3, "2-3\n", 2), (70, "6,70\n", 6), (9, "", 9)] {
            let read = || read_processor(sysfs.path(), id);
            assert_eq!(read(), Processor { id, physical_core: id, node: 0 });
            let folder = sysfs.path().join(format!("cpu{id}"));
            fs::create_dir_all(folder.join("topology")).unwrap();
            fs::create_dir(folder.join("node12")).unwrap();
            fs::write(folder.join("topology/thread_siblings_list"), siblings).unwrap();
            assert_eq!(read(), Processor { id, physical_core, node: 12 });
        }
    }
}
