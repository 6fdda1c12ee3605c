//! What the control groups of this process allow it: memory and time on processors.
//!
//! Version 1 has a hierarchy for each controller, version 2 one for all, and a machine may have
//! both. A group's limits are files in its folder, and a limit of a group above counts as well. A
//! container may see the path of its group as the machine knows it, but have mounted only the group
//! itself: then the place of the mount is the group.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The files with a group's limits on memory. Above `memory.high` a process is slowed down until it
/// hardly runs.
pub(super) const MEMORY_LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The least limit on memory, in bytes.
pub(in crate::runtime) fn memory_max() -> Option<u64> {
    least_memory(&folders("memory"))
}

/// Processors that the process may keep busy, at least one.
pub(in crate::runtime) fn processors_max() -> Option<u64> {
    least_processors(&folders("cpu"))
}

fn folders(controller: &str) -> Vec<PathBuf> {
    folders_of_process(controller, "self")
}

/// `process` is a name in `/proc`.
pub(super) fn folders_of_process(controller: &str, process: &str) -> Vec<PathBuf> {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    folders_of(controller, &read(&format!("/proc/{process}/cgroup")), &read("/proc/self/mountinfo"))
}

/// A group's limit on memory, and what its processes use that the kernel cannot drop.
pub(super) fn memory_use(folder: &PathBuf) -> Option<(u64, u64)> {
    let limit = least_memory(std::slice::from_ref(folder))?;
    let stat = read(folder, "memory.stat")?;
    let bytes = |name: &str| {
        let line = stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line?.parse::<u64>().ok()
    };
    // Version 1 has the first names.
    let [own, shared] = [["total_rss", "anon"], ["total_shmem", "shmem"]]
        .map(|names| names.into_iter().find_map(bytes).unwrap_or(0));
    Some((limit, own.saturating_add(shared)))
}

/// The folders of the process's groups, and of those above them, in which a controller's files
/// may be.
fn folders_of(controller: &str, groups: &str, mounts: &str) -> Vec<PathBuf> {
    let has = |list: &str| list.split(',').any(|one| one == controller);
    let mut found = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let is_second = controllers.is_empty();
        if !is_second && !has(controllers) {
            continue;
        }
        let places = mounts.lines().filter_map(mount).filter(|mount| match mount.kind {
            "cgroup2" => is_second,
            "cgroup" => !is_second && has(mount.options),
            _ => false,
        });
        for Mount { root, at, .. } in places {
            let below = Path::new(group).strip_prefix(root).unwrap_or(Path::new(""));
            let is_plain = below.components().all(|part| matches!(part, Component::Normal(_)));
            let own = Path::new(at).join(if is_plain { below } else { Path::new("") });
            let own = if own.is_dir() { &*own } else { Path::new(at) };
            let above = own.ancestors().take_while(|folder| folder.starts_with(at));
            found.extend(above.map(Path::to_owned));
        }
    }
    found
}

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    /// What of the filesystem is mounted.
    root: &'a str,
    at: &'a str,
    kind: &'a str,
    options: &'a str,
}

fn mount(line: &str) -> Option<Mount<'_>> {
    let (place, filesystem) = line.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let mut filesystem = filesystem.split(' ');
    Some(Mount {
        root: place.next()?,
        at: place.next()?,
        kind: filesystem.next()?,
        options: filesystem.nth(1)?,
    })
}

fn least_memory(folders: &[PathBuf]) -> Option<u64> {
    let limits = folders.iter().flat_map(|folder| {
        let own = MEMORY_LIMITS.iter().filter_map(|file| read(folder, file)?.trim().parse().ok());
        own.chain(limit_above(folder)).collect::<Vec<u64>>()
    });
    limits.min()
}

/// The least limit of a group of version 1 and those above it, of which a container sees nothing
/// else.
fn limit_above(folder: &Path) -> Option<u64> {
    // The statistics of a large group are costly, and those of version 2 have no such line.
    if folder.join("cgroup.controllers").exists() {
        return None;
    }
    let stat = read(folder, "memory.stat")?;
    let limit = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?;
    limit.trim().parse().ok()
}

fn least_processors(folders: &[PathBuf]) -> Option<u64> {
    let quota = |folder: &PathBuf| {
        let both = read(folder, "cpu.max").or_else(|| {
            let quota = read(folder, "cpu.cfs_quota_us")?;
            Some(format!("{} {}", quota.trim(), read(folder, "cpu.cfs_period_us")?))
        })?;
        let (quota, period) = both.trim().split_once(' ')?;
        // "max" and -1 stand for no limit.
        quota.parse::<u64>().ok()?.checked_div(period.parse().ok()?)
    };
    folders.iter().filter_map(quota).min().map(|processors| processors.max(1))
}

fn read(folder: &Path, file: &str) -> Option<String> {
    fs::read_to_string(folder.join(file)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hierarchies as folders: `first/memory` and `first/cpu` of version 1, `second` of version 2.
    struct Machine(tempfile::TempDir);

    impl Machine {
        fn new(files: &[(&str, &str)]) -> Machine {
            let root = tempfile::tempdir().expect("a folder");
            for (path, text) in files {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
                fs::write(path, text).expect("a file");
            }
            Machine(root)
        }

        /// Memory and processors that a process in `groups` has, with `root` mounted.
        fn limits(&self, groups: &str, root: &str) -> (Option<u64>, Option<u64>) {
            let at = self.0.path().display();
            let mounts = format!(
                "1 0 8:1 / / rw - ext4 /dev/vda rw\n\
                 2 1 0:2 {root} {at}/first/memory rw master:1 - cgroup cgroup rw,memory\n\
                 3 1 0:3 {root} {at}/first/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                 4 1 0:4 {root} {at}/second rw - cgroup2 cgroup2 rw\n"
            );
            let folders = |controller| folders_of(controller, groups, &mounts);
            (least_memory(&folders("memory")), least_processors(&folders("cpu")))
        }
    }

    const FIRST: &str = "9:name=systemd:/\n4:memory:/pods/a\n2:cpu,cpuacct:/pods/a\n0::/\n";

    #[test]
    fn limits_of_the_first_version_count() {
        let machine = Machine::new(&[
            ("first/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("first/memory/pods/memory.limit_in_bytes", "700\n"),
            ("first/memory/pods/a/memory.limit_in_bytes", "900\n"),
            ("first/cpu/pods/a/cpu.cfs_quota_us", "250000\n"),
            ("first/cpu/pods/a/cpu.cfs_period_us", "100000\n"),
            ("first/cpu/pods/cpu.cfs_quota_us", "-1\n"),
            ("first/cpu/pods/cpu.cfs_period_us", "100000\n"),
        ]);
        assert_eq!(machine.limits(FIRST, "/"), (Some(700), Some(2)));
    }

    #[test]
    fn a_container_sees_its_group_where_it_is_mounted() {
        let machine = Machine::new(&[
            ("first/memory/memory.limit_in_bytes", "900\n"),
            ("first/memory/memory.stat", "cache 1\nhierarchical_memory_limit 800\n"),
            ("first/cpu/cpu.cfs_quota_us", "50000\n"),
            ("first/cpu/cpu.cfs_period_us", "100000\n"),
            ("second/memory.max", "600\n"),
        ]);
        for root in ["/pods/a", "/", "/other", "/.."] {
            assert_eq!(machine.limits(FIRST, root), (Some(600), Some(1)), "{root}");
        }
        assert_eq!(machine.limits("4:memory:/../b\n", "/").0, Some(800));
    }

    #[test]
    fn limits_of_the_second_version_count() {
        let machine = Machine::new(&[
            ("second/a/memory.max", "max\n"),
            ("second/a/memory.high", "500\n"),
            ("second/a/b/memory.max", "600\n"),
            ("second/a/b/cpu.max", "max 100000\n"),
            ("second/a/cpu.max", "300000 100000\n"),
        ]);
        assert_eq!(machine.limits("0::/a/b\n", "/"), (Some(500), Some(3)));
        assert_eq!(machine.limits("0::/\n", "/"), (None, None));
        assert_eq!(machine.limits("", "/"), (None, None));
    }
}
