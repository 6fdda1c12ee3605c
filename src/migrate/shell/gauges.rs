//! Measures the disk space and the memory that are free.

use std::fs;
use std::path::PathBuf;

use nix::sys::statvfs::statvfs;

use super::fence::Fence;
use crate::config::Config;
use crate::migrate::resources::{DiskUse, MoveResources, WatchedDisk};
use crate::runtime::process::memory::FreeMemory;

/// A disk that cannot be measured is left out: the next write there says what is wrong.
pub(super) fn measure(config: &Config, shards: u16, memory: FreeMemory) -> MoveResources {
    let fence = Fence::of(config);
    let folders = [
        (DiskUse::NewStore, fence.at("member")),
        (DiskUse::EtcdStore, fence.snapshot_folder()),
        (DiskUse::EtcdLog, fence.log_folder()),
        (DiskUse::NewLog, config.wal_dir.clone().unwrap_or_else(|| fence.at("member"))),
    ];
    let space = |(used_for, path): (DiskUse, PathBuf)| {
        let disk = statvfs(&path).ok()?;
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        let free_files = (disk.files() > 0).then(|| disk.files_available());
        Some(WatchedDisk { path, used_for, free_bytes, free_files })
    };
    MoveResources {
        disks: folders.into_iter().filter_map(space).collect(),
        store_bytes: fs::metadata(fence.bolt_file()).map_or(0, |store| store.len()),
        // The imported segment, and for each lane one to write to and the next one.
        log_bytes: (1 + 2 * u64::from(shards)) * config.wal_segment_bytes,
        memory_bytes: memory.allowed_bytes,
        free_memory_bytes: memory.free_bytes,
    }
}
