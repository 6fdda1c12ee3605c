//! Folders with data that the member has set aside. Only the operator removes them.
//!
//! ```text
//! ringbolt/set-aside-<number>/       the store; the offline tools read it as a data directory
//! ringbolt/wal/set-aside-<number>/   after a rejoin: its log, which may be on another disk
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::advice::path_word;
use super::layout::STORE;
use super::log_folder::LOG_ID;
use super::{Folders, make_folder, sync_folder};
use crate::shard::wal::SegmentId;

/// Begins the names of the folders.
pub(super) const ASIDE: &str = "set-aside-";

/// Data that is set aside.
#[derive(Clone, Debug)]
pub struct AsideFolder {
    store: PathBuf,
    log: PathBuf,
}

impl AsideFolder {
    /// Where it is.
    #[must_use]
    pub fn path(&self) -> String {
        self.store.display().to_string()
    }

    /// What the operator does about it.
    #[must_use]
    pub fn remedy(&self) -> String {
        let store = path_word(&self.store);
        let log = self.log.exists().then(|| format!(" {}", path_word(&self.log)));
        format!(
            "save a snapshot of the cluster with `etcdctl snapshot save now.db`, and list the keys \
             that differ with `ringbolt utl diff {store} now.db`; when you have what you need, run \
             `rm -r {store}{}`",
            log.unwrap_or_default()
        )
    }
}

/// All data that is set aside in a data directory. A folder that cannot be listed has none.
#[must_use]
pub fn set_aside_folders(root: &Path) -> Vec<AsideFolder> {
    let folders = Folders::new(root);
    let all = ["ringbolt", "ringbolt/wal"].map(|tail| folders.names(tail).unwrap_or_default());
    let names: BTreeSet<&String> = all.iter().flatten().collect();
    let folder = |name: &String| AsideFolder {
        store: folders.at("ringbolt").join(name),
        log: folders.at("ringbolt/wal").join(name),
    };
    names.into_iter().filter(|name| name.starts_with(ASIDE)).map(folder).collect()
}

impl Folders<'_> {
    /// The files of the log.
    pub(super) fn log_files(&self) -> io::Result<Vec<String>> {
        let is_log = |name: &String| name == LOG_ID || SegmentId::from_file_name(name).is_some();
        Ok(self
            .names("ringbolt/wal")
            .map_err(io::Error::other)?
            .into_iter()
            .filter(is_log)
            .collect())
    }

    /// Adds what the offline tools need to read the folder of this name as a data directory.
    pub(super) fn make_readable(&self, name: &str) -> io::Result<()> {
        let own = self.at("ringbolt");
        let aside = own.join(name);
        make_folder(&aside.join("member"))?;
        for (link, target) in [(STORE, "..".to_owned()), ("wal", format!("../wal/{name}"))] {
            if aside.join(link).symlink_metadata().is_err() {
                symlink(target, aside.join(link))?;
            }
        }
        fs::File::create(aside.join("lock"))?;
        copy_durably(&own.join("identity"), &aside.join("identity"))?;
        sync_folder(&aside.join("member")).and_then(|()| sync_folder(&aside))
    }

    /// Makes a folder of this name for the pages, with a copy of the log. The log itself stays,
    /// since it has the member's vote, and perhaps entries that a quorum depends on. Returns false
    /// if the disk has no room for all of that copy.
    pub(super) fn prepare_aside(&self, name: &str) -> io::Result<bool> {
        let (aside, wal) = (self.at("ringbolt").join(name), self.at("ringbolt/wal"));
        let copied = aside.join("wal");
        make_folder(&aside).and_then(|()| make_folder(&copied))?;
        self.make_readable(name)?;
        let copy = |file: &String| copy_durably(&wal.join(file), &copied.join(file));
        match self.log_files()?.iter().try_for_each(copy) {
            Err(why) if matches!(why.kind(), StorageFull | QuotaExceeded) => {
                fs::remove_dir_all(&copied).and_then(|()| make_folder(&copied)).map(|()| false)
            }
            done => done.and_then(|()| sync_folder(&copied)).map(|()| true),
        }
    }

    /// Removes such a folder, unless it has got its pages.
    pub(super) fn remove_prepared(&self, name: &str) -> io::Result<()> {
        if self.at("ringbolt").join(name).join("shards").exists() {
            return Ok(());
        }
        self.remove(&format!("ringbolt/{name}")).map_err(io::Error::other)
    }
}

fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    fs::File::open(to)?.sync_all()
}
