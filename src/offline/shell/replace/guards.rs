//! Finds out, before anything moves, that a command has the wrong directory or the wrong time.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::error::{ReplaceError, at};
use super::files::entries;
use super::{PENDING_LOG, RESTORING, TOP};
use crate::runtime::storage::datadir::{BOLT, MEMBER_ASIDE, MOVE_FOLDER, STORE};

/// Whether a folder has nothing but what a member without data may have. `log` is its `--wal-dir`.
pub fn is_emptied(root: &Path, log: Option<&Path>) -> bool {
    let is_leftover = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ["lost+found", "fixtures", RESTORING, PENDING_LOG].contains(&&*name)
            || name.starts_with(MEMBER_ASIDE)
            || name == TOP && !path.exists()
            || path.canonicalize().is_ok_and(|path| log.is_some_and(|log| log.starts_with(path)))
    };
    entries(root).is_ok_and(|all| all.iter().all(is_leftover))
}

/// The folder of Ringbolt's store, if there is one.
pub(super) fn store(root: &Path) -> Option<PathBuf> {
    // Other things may have the name that early releases gave their store.
    let early = Some(root.join(TOP)).filter(|it| it.join("identity").exists());
    Some(root.join(STORE)).filter(|it| it.exists()).or(early)
}

/// Takes the locks of both servers.
pub(super) fn lock(root: &Path) -> Result<Vec<File>, ReplaceError> {
    let mut locks = Vec::new();
    let folders = store(root).into_iter().chain([root.join(MOVE_FOLDER)]);
    for path in folders.map(|folder| folder.join("lock")).chain([root.join(BOLT)]) {
        let file = match File::open(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => continue,
            opened => at("open", &path, opened)?,
        };
        match file.try_lock() {
            Ok(()) => locks.push(file),
            Err(TryLockError::WouldBlock) => return Err(ReplaceError::InUse(root.to_owned())),
            Err(TryLockError::Error(why)) => return at("lock", &path, Err(why)),
        }
    }
    Ok(locks)
}

/// Whether a process has one of these files open, as far as this user can see. A log has no lock.
pub(super) fn is_any_open(files: &[PathBuf]) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let is_one = |open: &PathBuf| {
        let target = fs::read_link(open).unwrap_or_default();
        files.iter().any(|file| file.file_name() == target.file_name() && id(file) == id(open))
    };
    let processes = entries(Path::new("/proc")).unwrap_or_default();
    !files.is_empty()
        && processes.iter().flat_map(|it| entries(&it.join("fd"))).flatten().any(|it| is_one(&it))
}

/// A part of `member` that a rename would not take along, or would take off its disk.
pub(super) fn mounted_part(root: &Path) -> Option<PathBuf> {
    let member = root.canonicalize().ok()?.join("member");
    let link = [member.clone(), member.join("snap"), member.join(TOP)]
        .into_iter()
        .find(|it| it.is_symlink());
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    link.or(mounts
        .map(|path| PathBuf::from(path.replace("\\040", " ")))
        .find(|path| path.starts_with(&member)))
}
