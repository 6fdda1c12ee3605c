//! The disk space and the memory that a move leaves to etcd.

use std::path::PathBuf;

const MIB: u64 = 1 << 20;
/// Space that stays free on a disk with a store.
const STORE_RESERVE_BYTES: u64 = 256 * MIB;
/// The same on a disk that holds only the log: two of etcd's files.
const LOG_RESERVE_BYTES: u64 = 128 * MIB;
/// Inodes that stay free.
const FILES_RESERVE: u64 = 64;
/// The least memory with which a translator begins, beside the reserve.
const TRANSLATOR_BYTES: u64 = 128 * MIB;

/// What a folder of etcd is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskUse {
    /// `member/`, where the snapshot and the new store go.
    NewStore,
    /// etcd's store.
    EtcdStore,
    /// etcd's log. Files that etcd has deleted keep their space until they are translated.
    EtcdLog,
    /// Our log, from the switch on.
    NewLog,
}

/// The disk of one folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedDisk {
    /// The folder.
    pub path: PathBuf,
    /// What it holds.
    pub used_for: DiskUse,
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Inodes that are free, if the file system counts them.
    pub free_files: Option<u64>,
}

/// What is free at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveResources {
    /// The disks of all folders that etcd writes to.
    pub disks: Vec<WatchedDisk>,
    /// Bytes of etcd's store.
    pub store_bytes: u64,
    /// Bytes that our log takes at the start.
    pub log_bytes: u64,
    /// Memory that the machine and the cgroup allow.
    pub memory_bytes: u64,
    /// What is free of that, or can be taken from caches.
    pub free_memory_bytes: u64,
}

impl MoveResources {
    /// Why an attempt must end, or with `is_beginning` why none may begin.
    #[must_use]
    pub fn shortage(&self, is_beginning: bool) -> Option<String> {
        let of_disk = self.disks.iter().find_map(|disk| self.disk_shortage(disk, is_beginning));
        of_disk.or_else(|| self.memory_shortage(is_beginning))
    }

    /// Why Ringbolt could not start now.
    #[must_use]
    pub fn start_shortage(&self) -> Option<String> {
        let log = self.disks.iter().find(|disk| disk.used_for == DiskUse::NewLog)?;
        self.disk_shortage(log, true)
    }

    /// The shortage of one disk.
    #[must_use]
    pub fn disk_shortage(&self, disk: &WatchedDisk, is_beginning: bool) -> Option<String> {
        let needed = match disk.used_for {
            DiskUse::NewStore if is_beginning => 2 * self.store_bytes + STORE_RESERVE_BYTES,
            DiskUse::NewStore | DiskUse::EtcdStore => STORE_RESERVE_BYTES,
            DiskUse::EtcdLog => LOG_RESERVE_BYTES,
            DiskUse::NewLog if is_beginning => self.log_bytes,
            DiskUse::NewLog => 0,
        };
        let path = disk.path.display();
        if disk.free_files.is_some_and(|files| files < FILES_RESERVE) {
            return Some(format!("the disk of {path} has almost no free inodes: delete files"));
        }
        let [free, wanted] = [disk.free_bytes / MIB, needed.div_ceil(MIB)];
        (disk.free_bytes < needed).then(|| {
            format!(
                "the disk of {path} has {free} MiB free, and the move needs {wanted}: make room"
            )
        })
    }

    /// The same for the memory.
    #[must_use]
    pub fn memory_shortage(&self, is_beginning: bool) -> Option<String> {
        let reserve = (self.memory_bytes / 10).clamp(32 * MIB, 512 * MIB);
        let needed = reserve + if is_beginning { TRANSLATOR_BYTES } else { 0 };
        let [free, wanted] = [self.free_memory_bytes / MIB, needed.div_ceil(MIB)];
        (self.free_memory_bytes < needed).then(|| {
            format!(
                "{free} MiB of memory are free, and the move needs {wanted}: free some, or raise \
                 the memory limit of etcd's unit or container"
            )
        })
    }
}
