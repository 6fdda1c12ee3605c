//! Why the data of a member is not moved.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::runtime::storage::datadir::failed;

/// Why a directory is not changed, or not completely.
#[derive(Debug)]
pub enum ReplaceError {
    /// There is no such folder, or it has other things and no member's data.
    NoDataDir(PathBuf),
    /// A server runs on this data directory, or on this folder of a log.
    InUse(PathBuf),
    /// This part of the directory is on another disk, and would not move with it.
    Mounted(PathBuf),
    /// `--wal-dir` names another folder than this one, in which the member has its log.
    OtherLog(PathBuf),
    /// Only the log was to move, and it may be that of the store in this directory.
    OwnLog(PathBuf),
    /// It belongs to the member with this name, and the flags name another one of its cluster.
    OtherMember(PathBuf, String),
    /// It has the result of this restore already.
    Restored(PathBuf),
    /// It has etcd's data, and was to get them.
    HasEtcd(PathBuf),
    /// Its store has writes that the snapshot of a move back lacks.
    LaterWrites(PathBuf),
    /// A file operation has failed. The text names it.
    Io(String),
}

impl fmt::Display for ReplaceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let again = "to restore it again, first run `ringbolt utl set-aside`";
        let why = match self {
            ReplaceError::Io(text) => return f.write_str(text),
            ReplaceError::NoDataDir(root) => format!(
                "{} is neither a data directory nor an empty folder: check --data-dir",
                root.display()
            ),
            ReplaceError::InUse(path) => {
                format!("a server runs on {}: stop it first", path.display())
            }
            ReplaceError::Mounted(path) => format!(
                "{} is a mount point or a link, which cannot move with the rest: mount that disk \
                 at the data directory, or outside it as --wal-dir; or move the files yourself, \
                 restore into a new folder, and move its files into their place",
                path.display()
            ),
            ReplaceError::OtherLog(log) => {
                format!("the member's log is in {}: correct --wal-dir", log.display())
            }
            ReplaceError::OwnLog(root) => format!(
                "--log-only needs --wal-dir, and in {} a restored store that has no log there",
                root.display()
            ),
            ReplaceError::OtherMember(root, name) => format!(
                "{} is the directory of {name:?}, and --name is another member: use the flags of \
                 this machine",
                root.display()
            ),
            ReplaceError::Restored(root) => {
                format!("{} was restored from this snapshot already; {again}", root.display())
            }
            ReplaceError::LaterWrites(root) => format!(
                "{} has taken writes again since the snapshot was saved: start Ringbolt on all \
                 members, and run `ringbolt ctl move-back` again; to give up those writes instead, \
                 first run `ringbolt utl set-aside`",
                root.display()
            ),
            ReplaceError::HasEtcd(root) => {
                format!("{} has data of etcd already; {again}", root.display())
            }
        };
        write!(f, "{why}; nothing was changed")
    }
}

impl std::error::Error for ReplaceError {}

/// Names the operation of a failure.
pub(super) fn at<T>(what: &str, path: &Path, done: io::Result<T>) -> Result<T, ReplaceError> {
    done.map_err(|why| ReplaceError::Io(failed(what, path, &why)))
}
