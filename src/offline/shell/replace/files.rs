//! Operations on whole folders.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use crate::runtime::storage::datadir::{make_folder, sync_folder};

pub(super) fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

/// Copies files and folders durably. On the same disk that takes no space.
pub(super) fn copy_all(paths: &[PathBuf], folder: &Path) -> io::Result<()> {
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    make_folder(folder)?;
    for from in paths {
        let to = folder.join(from.file_name().expect("an entry has a name"));
        if from.is_symlink() {
            symlink(fs::read_link(from)?, to)?;
        } else if from.is_dir() {
            copy_all(&entries(from)?, &to)?;
        } else if fs::hard_link(from, &to).is_err() {
            fs::copy(from, &to)?;
            File::open(to)?.sync_all()?;
        }
    }
    sync_folder(folder)
}

/// Makes or replaces a link in one durable step.
pub(super) fn set_link(link: &Path, target: &Path) -> io::Result<()> {
    let next = link.with_added_extension("tmp");
    remove(&next)?;
    symlink(target, &next)?;
    fs::rename(next, link)?;
    link.parent().map_or(Ok(()), sync_folder)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    let is_folder = path.is_dir() && !path.is_symlink();
    match if is_folder { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Gives what root has made to the owner of the data directory.
pub(super) fn give_tree(path: &Path, owner: &Metadata) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_dir() {
        entries(path)?.iter().try_for_each(|entry| give_tree(entry, owner))?;
    }
    match found.uid() == 0 && owner.uid() != 0 {
        true => lchown(path, Some(owner.uid()), Some(owner.gid())),
        false => Ok(()),
    }
}
