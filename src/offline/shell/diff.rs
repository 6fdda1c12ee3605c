//! Opens a snapshot or a data directory for a comparison, and changes nothing in it.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::etcd_files::read_log;
use super::import::{Bytes, Hash, open, open_snapshot};
use super::{OfflineEvent, ProgressReporter};
use crate::base::record::Record;
use crate::node::Loss;
use crate::offline::diff::{ComparedStore, SortedKeys, UnreadableStore};
use crate::offline::import::{EtcdFile, FileIndex, FileKeys};
use crate::offline::store::OfflineProgress;
use crate::runtime::storage::datadir::{DataDir, is_decoy, name_data_dir};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery;
use crate::shard::wal::Layout;

/// Opens the keys that begin with `prefix`. No server starts on the store while they are read.
/// Progress is told about every `interval_ms`.
pub(crate) fn open_store(
    path: &Path,
    prefix: &[u8],
    interval_ms: u64,
    told: &mut dyn FnMut(OfflineEvent<'_>),
) -> Result<ComparedStore, UnreadableStore> {
    let mut pace = ProgressReporter::new(interval_ms, told);
    let etcd_store = path.join("member/snap/db");
    if !path.is_dir() {
        open_file(path, None, prefix, &mut pace)
    } else if etcd_store.exists() && !is_decoy(&etcd_store) {
        open_file(&etcd_store, Some(path), prefix, &mut pace)
    } else if ["ringbolt", "member/ringbolt"].iter().any(|store| path.join(store).exists()) {
        open_member(path, prefix, &mut pace)
    } else {
        Err(UnreadableStore::because(format!(
            "{} holds no store: name a snapshot file, a member's --data-dir, or a folder \
             DATA_DIR/ringbolt/set-aside-*",
            path.display()
        )))
    }
}

fn open_member(
    root: &Path,
    prefix: &[u8],
    pace: &mut ProgressReporter<'_>,
) -> Result<ComparedStore, UnreadableStore> {
    let data_dir = DataDir::open_to_read(root).map_err(UnreadableStore::because)?;
    let marks = data_dir.marks(0);
    let name = root.display();
    if marks.lacks_store {
        let why = format!("{name} has no copy of the store yet: compare another member");
        return Err(UnreadableStore::because(why));
    }
    if marks.loss != Loss::None {
        pace.note(&format!("{name} was being repaired, so it may lack acknowledged writes"));
    }
    let whose = recovery::whose(&data_dir);
    let boot =
        recovery::recover(&data_dir, data_dir.shards(), &whose, Layout::new(whose.shards, 1));
    let boot = boot.map_err(|why| failure(root, why))?;
    let files = Box::new(PageDir::new(data_dir.shards()));
    let store = ComparedStore::of_member(boot, &whose, files, prefix);
    Ok(locked(store.map_err(|why| failure(root, why))?, root, data_dir))
}

/// `etcd_dir` is the data directory that the file belongs to.
fn open_file(
    path: &Path,
    etcd_dir: Option<&Path>,
    prefix: &[u8],
    pace: &mut ProgressReporter<'_>,
) -> Result<ComparedStore, UnreadableStore> {
    let lock = lock_against_etcd(path)?;
    let file = open_snapshot(path, Hash::IfThere, pace).map_err(UnreadableStore::because)?;
    if let Some(note) = etcd_dir.and_then(|dir| unapplied_log(dir, &file)) {
        pace.note(&note);
    }
    let bytes_total = Some(file.bytes());
    let mut told = |bytes| pace.tell(OfflineProgress { bytes, bytes_total });
    let index = FileIndex::of(&file, prefix, &mut told).map_err(|why| failure(path, why))?;
    let lease_ttls = file.lease_ttls().map_err(|why| failure(path, why))?;
    let revision = index.revision;
    let keys = Box::new(FileKeys::new(file, index));
    Ok(locked(ComparedStore { revision, lease_ttls, keys }, path, lock))
}

fn lock_against_etcd(path: &Path) -> Result<File, UnreadableStore> {
    let (file, _) = open(path).map_err(UnreadableStore::because)?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(failure(
            path,
            "an etcd or a takeover uses it: stop that process, or use `etcdctl snapshot save`",
        )),
        Err(TryLockError::Error(why)) => Err(failure(path, format!("it cannot be locked: {why}"))),
    }
}

/// A warning if etcd's log may hold writes that its store lacks.
fn unapplied_log(dir: &Path, file: &EtcdFile<Bytes>) -> Option<String> {
    let held = file.facts().consistent_index;
    let name = dir.display();
    match read_log(&[&dir.join("member/wal")], u64::MAX) {
        Ok(Some(log)) if log.last <= held => None,
        Ok(Some(log)) => Some(format!(
            "the store of {name} ends at entry {held}, and etcd's log at entry {}; the entries \
             between them are not compared",
            log.last
        )),
        Ok(None) | Err(_) => {
            Some(format!("{name} has no readable log, so its store may lack the last writes"))
        }
    }
}

fn failure(path: &Path, why: impl std::fmt::Display) -> UnreadableStore {
    let why = name_data_dir(&why.to_string(), path);
    UnreadableStore::because(format!("{}: {why}", path.display()))
}

/// Keys whose errors name their store, and whose lock lasts as long as they do.
struct LockedKeys<L> {
    keys: Box<dyn SortedKeys>,
    path: PathBuf,
    _lock: L,
}

fn locked<L: 'static>(store: ComparedStore, path: &Path, lock: L) -> ComparedStore {
    let keys = Box::new(LockedKeys { keys: store.keys, path: path.to_owned(), _lock: lock });
    ComparedStore { keys, ..store }
}

impl<L> SortedKeys for LockedKeys<L> {
    fn next_key(&mut self) -> Result<Option<Arc<Record>>, UnreadableStore> {
        self.keys.next_key().map_err(|why| failure(&self.path, why))
    }
}
