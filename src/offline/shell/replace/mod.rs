//! Moves the data of a stopped member aside, and puts a restored store in its place. It works for
//! the data of Ringbolt and of etcd, and within the data directory, which may be a mount point.
//!
//! ```text
//! member.aside-<time>/   the old data and its log; a --data-dir for the other tools
//! ringbolt.restoring/    the new data, until it is complete
//! ringbolt.wal-dir       a link to the folder of --wal-dir, until a command has ended
//! ```
//!
//! Invariants:
//! - Nothing changes while a server runs on the directory, or on its log.
//! - A file of the member is removed only after its copy is durable.
//! - A command that was killed is completed by its repetition.
//!
//! Tests: tests/cluster/set_aside.rs and runbooks.rs.

mod error;
mod files;
mod guards;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::offline::last_state::{LastState, SavedState};
use crate::runtime::clock::Clock;
use crate::runtime::storage::datadir::{
    DataDir, DataLocation, MEMBER_ASIDE, STORE, Servers, is_log_entry, is_used, make_folder,
    sync_folder,
};
use crate::runtime::storage::recovery;
use crate::shard::wal::Layout;
pub use error::ReplaceError;
use error::at;
use files::{copy_all, entries, give_tree, remove, set_link};
pub use guards::is_emptied;

const RESTORING: &str = "ringbolt.restoring";
const PENDING_LOG: &str = "ringbolt.wal-dir";
/// The link to the store, or the store of an early release.
const TOP: &str = "ringbolt";
const COPIED_LOG: &str = "wal-dir";

/// A data directory on which no server can start while this lives.
#[derive(Debug)]
pub struct StoppedDir {
    root: PathBuf,
    /// The folder of `--wal-dir`.
    log: Option<PathBuf>,
    _locks: Vec<File>,
}

impl StoppedDir {
    /// Takes the locks of both servers.
    ///
    /// # Errors
    /// [`ReplaceError`]: the directory is none or in use, or has its log elsewhere.
    pub fn lock(location: DataLocation<'_>) -> Result<StoppedDir, ReplaceError> {
        let root = at("find", location.root, std::path::absolute(location.root))?;
        let locks = guards::lock(&root)?;
        let store = guards::store(&root);
        let links = store
            .iter()
            .map(|it| it.join("wal"))
            .chain([root.join("member/wal"), root.join(PENDING_LOG)]);
        let linked = links.filter(|it| it.is_symlink()).find_map(|it| it.canonicalize().ok());
        let named = location.wal_dir.map(|dir| dir.canonicalize().or(std::path::absolute(dir)));
        let log = match (linked, at("find", &root, named.transpose())?) {
            (Some(linked), Some(named)) if linked != named => {
                return Err(ReplaceError::OtherLog(linked));
            }
            (linked, named) => linked.or(named),
        };
        if store.is_none() && !root.join("member").is_dir() && !is_emptied(&root, log.as_deref()) {
            return Err(ReplaceError::NoDataDir(root));
        }
        if let Some(part) = guards::mounted_part(&root) {
            return Err(ReplaceError::Mounted(part));
        }
        let stopped = StoppedDir { root, log, _locks: locks };
        match guards::is_any_open(&stopped.log_files()?) {
            true => Err(ReplaceError::InUse(stopped.log.clone().unwrap_or_default())),
            false => Ok(stopped),
        }
    }

    /// Moves the data into a new folder, and returns that. `None`: there is no data.
    ///
    /// # Errors
    /// [`ReplaceError::Io`]. No data is lost then, and the call may be repeated.
    pub fn set_aside(&self) -> Result<Option<PathBuf>, ReplaceError> {
        let aside = self.move_aside(&self.data_names())?;
        self.finish().map(|()| aside)
    }

    /// The same for an old log alone, which keeps a restored store from starting.
    ///
    /// # Errors
    /// [`ReplaceError::OwnLog`], or a file operation has failed.
    pub fn set_log_aside(&self) -> Result<Option<PathBuf>, ReplaceError> {
        let is_restored = |store: PathBuf| !is_used(&self.root) && !store.join("wal").is_symlink();
        if self.log.is_none() || !guards::store(&self.root).is_some_and(is_restored) {
            return Err(ReplaceError::OwnLog(self.root.clone()));
        }
        let aside = self.move_aside(&[])?;
        self.finish().map(|()| aside)
    }

    /// An empty place for the new data, which is to be made as a whole data directory.
    ///
    /// # Errors
    /// [`ReplaceError::Io`]: what an interrupted restore has left cannot be removed.
    pub fn new_folder(&self) -> Result<PathBuf, ReplaceError> {
        let new = self.root.join(RESTORING);
        at("remove", &new, remove(&new)).map(|()| new)
    }

    /// Refuses the command that was meant for another machine.
    ///
    /// # Errors
    /// [`ReplaceError::OtherMember`].
    pub fn refuse_other_member(&self, name: &str) -> Result<(), ReplaceError> {
        let owner = || {
            let dir = DataDir::open_unchanged(&self.root, Servers::Allowed).ok()?;
            let members = dir.marks(0).roster?.members;
            let own = members.get(dir.identity.member.member_id)?.name.clone();
            let is_another = own != name && members.iter().any(|(_, it)| it.name == name);
            is_another.then_some(own)
        };
        owner().map_or(Ok(()), |own| Err(ReplaceError::OtherMember(self.root.clone(), own)))
    }

    /// Refuses to replace a store that has gone on after the snapshot of a move back. One that
    /// cannot be read passes.
    ///
    /// # Errors
    /// [`ReplaceError::LaterWrites`].
    pub fn refuse_later_writes(&self, saved: &SavedState) -> Result<(), ReplaceError> {
        let has_gone_on = || {
            let dir = DataDir::open_unchanged(&self.root, Servers::Allowed).ok()?;
            let whose = recovery::whose(&dir);
            let boot = recovery::recover(&dir, dir.shards(), &whose, Layout::new(whose.shards, 1));
            Some(LastState::of(boot.ok()?, &whose).has_gone_on_from(saved, whose.member))
        };
        match has_gone_on() {
            Some(true) => Err(ReplaceError::LaterWrites(self.root.clone())),
            _ => Ok(()),
        }
    }

    /// Refuses to replace the data of an etcd by another restore for etcd.
    ///
    /// # Errors
    /// [`ReplaceError::HasEtcd`].
    pub fn refuse_etcd(&self) -> Result<(), ReplaceError> {
        match DataLocation::from(&self.root).has_etcd_store() {
            Ok(true) => Err(ReplaceError::HasEtcd(self.root.clone())),
            _ => Ok(()),
        }
    }

    /// Sets the old data aside, and moves the new one in. That gets the owner of the directory, and
    /// its log goes where the old one was. Returns the folder with the old data.
    ///
    /// # Errors
    /// [`ReplaceError`]: the old data is of the same restore, or a file operation has failed.
    pub fn replace(&self) -> Result<Option<PathBuf>, ReplaceError> {
        let (new, member) = (self.root.join(RESTORING), self.root.join("member"));
        let origin = |root: &Path| {
            DataDir::peek_identity(root)
                .map(|it| (it.member.cluster_id, it.member.member_id, it.birth))
        };
        if origin(&new).is_some_and(|made| Some(made) == origin(&self.root)) {
            return Err(ReplaceError::Restored(self.root.clone()));
        }
        self.give(&new)?;
        let aside = self.move_aside(&self.data_names())?;
        let within = at("find", &self.root, self.root.canonicalize())?.join("member");
        if let Some(log) = self.log.as_deref().filter(|log| !log.starts_with(&within)) {
            let own = guards::store(&new).unwrap_or_else(|| new.join("member")).join("wal");
            let is_new = !log.exists();
            at("move the new log to", log, move_log(&own, log))?;
            let made = if is_new { vec![log.to_owned()] } else { self.log_files()? };
            made.iter().try_for_each(|path| self.give(path))?;
        }
        at("make", &member, fs::rename(new.join("member"), &member))?;
        self.finish().map(|()| aside)
    }

    /// What holds the member's data in the directory.
    fn data_names(&self) -> Vec<&'static str> {
        let has_top =
            self.root.join(TOP).is_symlink() || self.root.join(TOP).join("identity").exists();
        let names = ["member"].into_iter().chain(has_top.then_some(TOP));
        names.filter(|name| self.root.join(name).exists()).collect()
    }

    /// Moves these entries of the directory, and the log.
    fn move_aside(&self, names: &[&str]) -> Result<Option<PathBuf>, ReplaceError> {
        if let Some(log) = &self.log {
            // The link in the store is about to move.
            let pending = self.root.join(PENDING_LOG);
            at("make", &pending, set_link(&pending, log))?;
        }
        let log_files = self.log_files()?;
        let has_data = !names.is_empty() || !log_files.is_empty();
        let aside = has_data.then(|| self.copy_log_aside(&log_files)).transpose()?;
        if let Some(aside) = &aside {
            for name in names {
                let from = self.root.join(name);
                at("move", &from, fs::rename(&from, aside.join(name)))?;
            }
            at("sync", aside, sync_folder(aside).and_then(|()| sync_folder(&self.root)))?;
        }
        let is_aside = |path: &PathBuf| {
            path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(MEMBER_ASIDE))
        };
        for folder in at("list", &self.root, entries(&self.root))?.into_iter().filter(is_aside) {
            at("finish", &folder, link_copied_log(&folder))?;
        }
        log_files.iter().try_for_each(|path| at("remove", path, remove(path))).map(|()| aside)
    }

    /// Makes a new folder for old data, with a copy of the log.
    fn copy_log_aside(&self, log_files: &[PathBuf]) -> Result<PathBuf, ReplaceError> {
        let names = (Clock::unix_ms() / 1_000..).map(|s| format!("{MEMBER_ASIDE}{s}"));
        let aside =
            names.map(|name| self.root.join(name)).find(|it| !it.exists()).expect("a free name");
        at("make", &aside, make_folder(&aside))?;
        if !log_files.is_empty() {
            let copied = aside.join(COPIED_LOG);
            let done = at("copy the log to", &copied, copy_all(log_files, &copied));
            done.inspect_err(|_| drop(fs::remove_dir_all(&aside)))?;
        }
        self.give(&aside).map(|()| aside)
    }

    fn finish(&self) -> Result<(), ReplaceError> {
        let synced = self.log.as_deref().filter(|log| log.exists()).map_or(Ok(()), sync_folder);
        let done = synced.and_then(|()| remove(&self.root.join(PENDING_LOG)));
        at("sync", &self.root, done.and_then(|()| sync_folder(&self.root)))
    }

    fn give(&self, path: &Path) -> Result<(), ReplaceError> {
        let given = fs::metadata(&self.root).and_then(|owner| give_tree(path, &owner));
        at("change the owner of", path, given)
    }

    /// What the folder of `--wal-dir` has of either server.
    fn log_files(&self) -> Result<Vec<PathBuf>, ReplaceError> {
        let Some(log) = self.log.as_deref().filter(|log| log.exists()) else {
            return Ok(Vec::new());
        };
        let mut paths = at("list", log, entries(log))?;
        paths.retain(|path| path.file_name().is_some_and(|it| is_log_entry(&it.to_string_lossy())));
        Ok(paths)
    }
}

/// What is left of the new data is of no use, whether it has moved in or not.
impl Drop for StoppedDir {
    fn drop(&mut self) {
        let _ = remove(&self.root.join(RESTORING));
    }
}

/// Points the old data's link to `--wal-dir` at the copy of its log.
fn link_copied_log(aside: &Path) -> io::Result<()> {
    for (folder, up) in [(STORE, "../.."), (TOP, ".."), ("member", "..")] {
        let (link, copy) = (aside.join(folder).join("wal"), Path::new(up).join(COPIED_LOG));
        if let Ok(target) = fs::read_link(&link) {
            let is_done = target == copy || !aside.join(COPIED_LOG).exists();
            return if is_done { Ok(()) } else { set_link(&link, &copy) };
        }
    }
    Ok(())
}

/// Moves the files of a new log to another folder, and leaves a link to that.
fn move_log(own: &Path, log: &Path) -> io::Result<()> {
    copy_all(&entries(own)?, log)?;
    fs::remove_dir_all(own)?;
    set_link(own, log)
}
