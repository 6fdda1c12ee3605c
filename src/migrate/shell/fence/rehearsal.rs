//! Tries each file operation of the fence and of the start after it, in the real folders, with
//! names that etcd ignores. etcd may run meanwhile.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use super::{Fence, NEW_FOLDER, etcd_files, is_segment, keep, link, remove_file};
use crate::runtime::storage::datadir::{STORE, failed, make_folder, sync_folder};

/// The name of all that a rehearsal makes.
const TRIAL: &str = "ringbolt-rehearsal";

impl Fence<'_> {
    /// Needs the folder of the new store. Leaves nothing behind.
    pub(in crate::migrate::shell) fn rehearse(&self) -> Result<(), String> {
        self.clear_rehearsal();
        let tried = self.try_steps();
        self.clear_rehearsal();
        tried
    }

    /// What would fail, as far as that shows without a write. `user` runs the member.
    pub(in crate::migrate::shell) fn refuse_obstacles(&self, user: u32) -> Result<(), String> {
        self.0.refuse_start_after_fence(user)?;
        for folder in self.etcd_folders().iter().flat_map(|it| self.kept_folders(it)) {
            if folder.symlink_metadata().is_ok() && !folder.is_dir() {
                return Err(format!("{} has to be a folder: move it away", folder.display()));
            }
        }
        // A fence that was given up leaves copies until its store is discarded.
        let copies = self.0.wal_dir.filter(|_| !self.at(NEW_FOLDER).join(super::LOG_END).exists());
        let mut files = copies.into_iter().flat_map(fs::read_dir).flatten().flatten();
        match files.find(|file| is_segment(&file.path())) {
            Some(file) => Err(format!(
                "{} is from the log of an earlier Ringbolt: move all files *.seg away",
                file.path().display()
            )),
            None => Ok(()),
        }
    }

    fn try_steps(&self) -> Result<(), String> {
        let new = fs::metadata(self.at(NEW_FOLDER))
            .map_err(|why| failed("find", &self.at(NEW_FOLDER), &why))?;
        self.refuse_obstacles(new.uid())?;
        let (store, twin) = (self.bolt_file(), self.snapshot_folder().join(TRIAL));
        link(&store, &twin).map_err(|why| {
            format!(
                "cannot make a hard link to {}: {why}; its file system needs hard links, and the \
                 file must be neither immutable nor a mount point",
                store.display()
            )
        })?;
        self.0.place_decoy(TRIAL)?;
        remove(&twin).map_err(|why| failed("remove", &twin, &why))?;
        for folder in self.etcd_folders() {
            let moved = self.try_to_move_files(&folder);
            moved.map_err(|why| failed("move etcd's files out of", &folder, &why))?;
        }
        let (from, to) = (self.at(NEW_FOLDER).join(TRIAL), self.at("member").join(TRIAL));
        let placed =
            make_folder(&from).and_then(|()| remove(&to)).and_then(|()| fs::rename(from, to));
        placed.map_err(|why| failed("make", &self.at(STORE), &why))?;
        let root = self.0.root;
        match symlink(STORE, root.join(TRIAL)).and_then(|()| sync_folder(root)) {
            // The file system has no symbolic links, and a start needs none.
            Err(why) if why.kind() == io::ErrorKind::Unsupported => Ok(()),
            linked => linked.map_err(|why| failed("make a link in", root, &why)),
        }
    }

    fn try_to_move_files(&self, folder: &Path) -> io::Result<()> {
        // Scripts take the real name for a sign of the fence.
        let stand_in =
            |kept: PathBuf| if kept.exists() { kept } else { kept.with_file_name(TRIAL) };
        let twin = folder.join(format!("{TRIAL}.file"));
        keep(&self.kept_folders(folder).map(stand_in), &|to| {
            fs::write(&twin, "")?;
            fs::rename(&twin, to.join(TRIAL))?;
            etcd_files(folder)?.iter().try_for_each(|file| try_to_move(file, &to.join(TRIAL)))
        })?;
        remove(&folder.join(TRIAL))?;
        sync_folder(folder)
    }

    pub(super) fn clear_rehearsal(&self) {
        let folders = self.etcd_folders();
        let kept: Vec<_> = folders.iter().flat_map(|folder| self.kept_folders(folder)).collect();
        let others = [self.0.root.to_owned(), self.at("member"), self.at(NEW_FOLDER)];
        for folder in folders.iter().chain(&kept).chain(&others) {
            for ending in ["", ".file", ".tmp"] {
                // What cannot be removed was not made, or fails the next rehearsal.
                let _ = remove(&folder.join(format!("{TRIAL}{ending}")));
            }
        }
    }
}

/// A file that is immutable, or a mount point, gets no second name either. Nor does that of another
/// user, though it can be moved.
fn try_to_move(file: &Path, to: &Path) -> io::Result<()> {
    let owner_of = |path: &Path| fs::symlink_metadata(path).ok().map(|found| found.uid());
    let user = owner_of(Path::new("/proc/self/"));
    match link(file, to) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(why)
            if why.kind() == io::ErrorKind::PermissionDenied
                && user != Some(0)
                && owner_of(file) != user =>
        {
            Ok(())
        }
        Err(why) => Err(io::Error::other(format!(
            "{}: {why}; it must be neither immutable nor a mount point, so move it away",
            file.display()
        ))),
        Ok(()) => Ok(()),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if path.is_dir() && !path.is_symlink() { fs::remove_dir_all(path) } else { remove_file(path) }
}
