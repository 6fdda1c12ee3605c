//! Reads the files of a stopped etcd, and changes none.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use super::import::{Bytes, open};
use crate::bolt::copy::BucketCopy;
use crate::offline::import::{EtcdFile, EtcdLog};

const CLUSTER_BUCKETS: [&str; 8] =
    ["alarm", "auth", "authRoles", "authUsers", "cluster", "members", "members_removed", "meta"];
/// One takes some microseconds, and a transaction of etcd takes two syncs.
const READ_ATTEMPTS: usize = 100;

/// Takes the lock that an etcd holds on its store while it runs, for as long as the result lives.
pub(crate) fn lock(path: &Path, root: &Path) -> Result<File, String> {
    let (file, _) = open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(why)) => Err(format!("cannot lock {}: {why}", path.display())),
        Err(TryLockError::WouldBlock) => Err(format!(
            "{} is the data directory of an etcd, and a process uses it: stop that first; nothing \
             in it was touched",
            root.display()
        )),
    }
}

/// Opens the store of a stopped etcd, or a snapshot.
pub(crate) fn read_bolt(path: &Path) -> Result<EtcdFile<Bytes>, String> {
    let (file, len) = open(path)?;
    EtcdFile::open(Bytes(file), len).map_err(|why| format!("{}: {why}", path.display()))
}

/// What the store of a running etcd says about its cluster. Keys and leases cannot be read.
pub(crate) fn read_running_bolt(path: &Path) -> Result<EtcdFile<BucketCopy>, String> {
    let mut failure = "etcd changes it faster than it can be read".to_owned();
    for _ in 0..READ_ATTEMPTS {
        let (file, len) = open(path)?;
        match BucketCopy::of(&Bytes(file), len, &CLUSTER_BUCKETS) {
            Ok(Some(copy)) => {
                return EtcdFile::open(copy, len)
                    .map_err(|why| format!("{}: {why}", path.display()));
            }
            Ok(None) => {}
            Err(why) => failure = why.to_string(),
        }
    }
    Err(format!("{}: {failure}", path.display()))
}

/// Reads a log whose files are in these folders, from the entry `held` on. `None`: it has no files.
pub(crate) fn read_log(folders: &[&Path], held: u64) -> Result<Option<EtcdLog>, String> {
    let files = files_of(folders, ".wal")?;
    let names: Vec<&str> = files.keys().map(String::as_str).collect();
    let mut log = EtcdLog::new(held);
    let unneeded = log.unneeded(&names);
    let unneeded = unneeded.map_err(|why| format!("{}: {why}", folders[0].display()))?;
    for (place, (name, path)) in files.iter().enumerate().skip(unneeded) {
        let (file, len) = open(path)?;
        let read = log.read(name, (&Bytes(file), len), place + 1 == files.len());
        read.map_err(|why| format!("{}: {why}", path.display()))?;
    }
    Ok((!files.is_empty()).then_some(log))
}

/// The files with this ending, by name.
pub(crate) fn files_of(
    folders: &[&Path],
    ending: &str,
) -> Result<BTreeMap<String, PathBuf>, String> {
    let mut files = BTreeMap::new();
    for folder in folders.iter().filter(|folder| folder.exists()) {
        let failed = |why: std::io::Error| format!("cannot read {}: {why}", folder.display());
        for entry in fs::read_dir(folder).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            files.extend(name.ends_with(ending).then(|| (name, entry.path())));
        }
    }
    Ok(files)
}
