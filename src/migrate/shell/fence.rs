//! The steps of the fence on real files. `migrate/fence.rs` has their order.
//!
//! etcd's files move to `member/etcd-before/`. A `--wal-dir` gets such a folder of its own, and so
//! does a folder that is a link to, or a mount of, another disk.

mod rehearsal;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::log;
use crate::migrate::fence::{FenceFacts, FenceStage, FenceStep};
use crate::runtime::process::signals;
use crate::runtime::storage::datadir::{
    BEFORE, BOLT, DataLocation, NEW_FOLDER, STORE, failed, is_decoy, is_used, make_folder,
    sync_folder,
};

/// In the new directory: the checksum of etcd's log as it was imported.
const LOG_END: &str = "etcd-log-end";

/// The directory of an etcd that is taken over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fence<'a>(pub(super) DataLocation<'a>);

impl<'a> Fence<'a> {
    pub(super) fn of(config: &'a Config) -> Fence<'a> {
        Fence(DataLocation { root: &config.data_dir, wal_dir: config.wal_dir.as_deref() })
    }

    pub(super) fn at(&self, tail: &str) -> PathBuf {
        self.0.root.join(tail)
    }

    /// Fails if it is not clear which data of the directory counts.
    pub(super) fn stage(&self) -> Result<Option<FenceStage>, String> {
        let facts = FenceFacts {
            has_etcd_store: self.0.has_etcd_store()?,
            has_decoy: self.has_decoy(),
            has_new_folder: self.at(NEW_FOLDER).exists(),
            has_new_store: self.new_store().exists(),
            has_store: self.at(STORE).exists(),
        };
        Ok(facts.stage())
    }

    pub(super) fn has_decoy(&self) -> bool {
        is_decoy(&self.at(BOLT))
    }

    /// Whether Ringbolt has made the directory itself, and has not served there.
    pub(super) fn is_blank(&self) -> bool {
        let has_moved = self.new_folder().exists() || self.kept_bolt_file().exists();
        self.has_decoy() && !has_moved && !is_used(self.0.root)
    }

    /// Where the new store is made.
    pub(super) fn new_folder(&self) -> PathBuf {
        self.at(NEW_FOLDER)
    }

    fn new_store(&self) -> PathBuf {
        self.at(NEW_FOLDER).join(STORE)
    }

    /// Where etcd has its store, before the fence.
    pub(super) fn bolt_file(&self) -> PathBuf {
        self.at(BOLT)
    }

    /// Where it is kept after that.
    pub(super) fn kept_bolt_file(&self) -> PathBuf {
        let [shared, own] = self.kept_folders(&self.snapshot_folder()).map(|it| it.join("db"));
        if own.exists() { own } else { shared }
    }

    /// Where etcd keeps its snapshots.
    pub(super) fn snapshot_folder(&self) -> PathBuf {
        self.at("member/snap")
    }

    /// Where etcd looks for its log.
    pub(super) fn log_folder(&self) -> PathBuf {
        self.0.wal_dir.map_or_else(|| self.at("member/wal"), Path::to_owned)
    }

    /// All folders with files of etcd. With `--wal-dir`, an older log may be left in `member/wal`.
    fn etcd_folders(&self) -> Vec<PathBuf> {
        let old_log = self.0.wal_dir.map(|_| self.at("member/wal"));
        let folders = [Some(self.log_folder()), old_log, Some(self.snapshot_folder())];
        folders.into_iter().flatten().filter(|folder| folder.exists()).collect()
    }

    /// Where the files of one of these are kept: in the first, unless that is on another disk.
    pub(super) fn kept_folders(&self, folder: &Path) -> [PathBuf; 2] {
        let shared = if Some(folder) == self.0.wal_dir { folder } else { &self.at("member") };
        [shared.join(BEFORE), folder.join(BEFORE)]
    }

    /// Removes the new store, and all else that a fence has left before its decoy.
    pub(super) fn discard_new(&self) -> Result<(), String> {
        assert!(!self.has_decoy(), "the only store of a member is discarded");
        self.clear_rehearsal();
        if self.at(NEW_FOLDER).join(LOG_END).exists() {
            let segments =
                fs::read_dir(self.new_store().join("wal")).into_iter().flatten().flatten();
            // If that folder is a link already, it also shows etcd's log.
            let segments = segments.filter(|file| is_segment(&file.path()));
            let copies = segments.filter_map(|it| Some(self.0.wal_dir?.join(it.file_name())));
            for path in copies.chain([self.kept_bolt_file()]) {
                remove_file(&path).map_err(|why| failed("remove", &path, &why))?;
            }
            for folder in self.kept_folders(&self.snapshot_folder()) {
                // Only an empty one is ours.
                let _ = fs::remove_dir(folder);
            }
        }
        self.remove_new()
    }

    fn remove_new(&self) -> Result<(), String> {
        match fs::remove_dir_all(self.at(NEW_FOLDER)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                Err(failed("remove", &self.at(NEW_FOLDER), &why))
            }
            _ => Ok(()),
        }
    }

    /// Whether etcd's log had this checksum when it was imported.
    pub(super) fn has_imported(&self, checksum: u32) -> bool {
        let noted = fs::read_to_string(self.at(NEW_FOLDER).join(LOG_END));
        noted.is_ok_and(|noted| noted == checksum.to_string())
    }

    /// Fences etcd, whose log has this checksum, and puts our store in its place.
    pub(super) fn cross(&self, checksum: u32) -> Result<(), String> {
        self.0.replace_file(NEW_FOLDER, LOG_END, checksum.to_string().as_bytes())?;
        self.finish(FenceStage::Open)
    }

    /// Takes the steps that are left. A signal to stop waits for their end.
    pub(super) fn finish(&self, stage: FenceStage) -> Result<(), String> {
        signals::uninterrupted(|| self.take_all(stage))
    }

    fn take_all(&self, stage: FenceStage) -> Result<(), String> {
        for step in stage.steps() {
            self.take(*step).map_err(|why| match self.has_decoy() {
                true => format!(
                    "{why}; etcd is fenced and no data is lost: fix this, and start Ringbolt again \
                     to finish the takeover"
                ),
                false => why,
            })?;
            if *step == FenceStep::PlaceDecoy {
                log!(Info, "fenced etcd; moving its files away");
            }
        }
        log!(Info, "took over from etcd, which cannot start on this directory any more");
        Ok(())
    }

    fn take(&self, step: FenceStep) -> Result<(), String> {
        let own_log = self.new_store().join("wal");
        let in_wal_dir = |work: fn(&Path, &Path) -> io::Result<()>| match self.0.wal_dir {
            Some(dir) => work(&own_log, dir).map_err(|why| failed("write the log to", dir, &why)),
            None => Ok(()),
        };
        match step {
            FenceStep::CopyLog => in_wal_dir(copy_log_anew),
            FenceStep::KeepEtcdStore => {
                let (folder, file) = (self.snapshot_folder(), self.bolt_file());
                let kept = keep(&self.kept_folders(&folder), &|to| link(&file, &to.join("db")));
                kept.map_err(|why| failed("make a hard link to", &file, &why))
            }
            FenceStep::PlaceDecoy => self.0.place_decoy("db"),
            FenceStep::MoveEtcdFiles => self.etcd_folders().iter().try_for_each(|folder| {
                let moved = keep(&self.kept_folders(folder), &|to| move_files(folder, to));
                let moved = moved.and_then(|()| sync_folder(folder));
                moved.map_err(|why| failed("move etcd's files out of", folder, &why))
            }),
            FenceStep::LinkLog => in_wal_dir(link_log),
            FenceStep::PlaceStore => fs::rename(self.new_store(), self.at(STORE))
                .map_err(|why| failed("make", &self.at(STORE), &why)),
            FenceStep::CleanUp => {
                // Both ends of the rename are durable before its source is removed.
                for folder in [self.at("member"), self.at(NEW_FOLDER).join("member")] {
                    if folder.exists() {
                        sync_folder(&folder).map_err(|why| failed("sync", &folder, &why))?;
                    }
                }
                self.remove_new()
            }
        }
    }

    /// An etcd that waited for the lock may have run on its files while our process was down.
    pub(super) fn refusal_after_etcd(&self) -> String {
        format!(
            "the takeover of {} was interrupted, and etcd's log in {} is missing or has changed \
             since: check --wal-dir; or go on with etcd: from the folders {BEFORE}, move db and \
             *.snap back to member/snap, and *.wal back to the log",
            self.0.root.display(),
            self.log_folder().display(),
        )
    }
}

/// Has `put` put files into the first of these folders that is on their disk, durably.
fn keep(folders: &[PathBuf; 2], put: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let put_into = |folder: &Path| {
        make_folder(folder)?;
        put(folder)?;
        sync_folder(folder)
    };
    match put_into(&folders[0]) {
        Err(why) if why.kind() == io::ErrorKind::CrossesDevices => put_into(&folders[1]),
        done => done,
    }
}

/// Gives a file a second name. A symbolic link may be relative, so the new one names its target.
fn link(file: &Path, name: &Path) -> io::Result<()> {
    remove_file(name)?;
    if file.is_symlink() {
        symlink(fs::canonicalize(file)?, name)
    } else {
        fs::hard_link(file, name)
    }
}

fn remove_file(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|why| match why.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(why),
    })
}

/// The files of a folder but the store or its decoy, and our segments.
fn etcd_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.is_dir() && !path.ends_with("db") && !is_segment(path));
    Ok(paths)
}

fn is_segment(path: &Path) -> bool {
    path.extension() == Some("seg".as_ref())
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    for file in etcd_files(from)? {
        let name = to.join(file.file_name().expect("an entry has a name"));
        match file.is_symlink() && file.exists() {
            true => link(&file, &name).and_then(|()| fs::remove_file(&file)),
            false => fs::rename(&file, name),
        }?;
    }
    Ok(())
}

/// A takeover that was cancelled may have left segments of another import.
fn copy_log_anew(log: &Path, wal_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(wal_dir)? {
        Some(entry?.path()).filter(|path| is_segment(path)).map_or(Ok(()), fs::remove_file)?;
    }
    copy_log(log, wal_dir)
}

/// Copies the segments that are not there yet.
fn copy_log(log: &Path, wal_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(log)? {
        let name = entry?.file_name();
        let (from, to) = (log.join(&name), wal_dir.join(name));
        if fs::metadata(&to).ok().map(|it| it.len()) != Some(fs::metadata(&from)?.len()) {
            fs::copy(from, &to)?;
        }
        fs::File::open(to)?.sync_all()?;
    }
    sync_folder(wal_dir)
}

/// Replaces our log by a link to its copy. Earlier releases copied it only after the decoy.
fn link_log(log: &Path, wal_dir: &Path) -> io::Result<()> {
    if log.is_dir() && !log.is_symlink() {
        copy_log(log, wal_dir)?;
        fs::remove_dir_all(log)?;
    }
    if !log.is_symlink() {
        symlink(std::path::absolute(wal_dir)?, log)?;
    }
    log.parent().map_or(Ok(()), sync_folder)
}
