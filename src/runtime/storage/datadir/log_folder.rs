//! The folder of the log: in the data directory, or on a disk of its own to which a link there
//! points.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::advice::{path_word, set_aside_command};
use super::aside::ASIDE;
use super::takeover::BEFORE;
use super::{DataDir, Folders, Identity, failed, make_folder, sync_folder, used_mark};

const LOG: &str = "ringbolt/wal";
/// The file in that folder which names the data directory of the log.
pub(super) const LOG_ID: &str = "log-id";

fn log_id(identity: &Identity) -> String {
    format!("{:032x}\n", identity.data_dir_id)
}

impl DataDir {
    /// Whether the log's folder says that it is this member's. Earlier releases write no such file.
    pub(super) fn owns_log(&self) -> bool {
        fs::read_to_string(self.wal().join(LOG_ID)).is_ok_and(|id| id == log_id(&self.identity))
    }

    /// Notes in the log's folder that it is this member's. A start can then tell a damaged log from
    /// a disk that is not mounted.
    pub fn claim_log(&self) {
        if !self.owns_log() {
            // Without the file a start only refuses more, so a full disk does not end this one.
            let _ = Folders::new(&self.root).write_atomically(
                LOG,
                LOG_ID,
                log_id(&self.identity).as_bytes(),
            );
        }
    }
}

/// Where a data directory and its log lie.
#[derive(Clone, Copy, Debug)]
pub struct DataLocation<'a> {
    /// The data directory.
    pub root: &'a Path,
    /// The folder of the log, if `--wal-dir` names one.
    pub wal_dir: Option<&'a Path>,
}

impl<'a, P: AsRef<Path> + ?Sized> From<&'a P> for DataLocation<'a> {
    fn from(root: &'a P) -> DataLocation<'a> {
        DataLocation { root: root.as_ref(), wal_dir: None }
    }
}

impl Folders<'_> {
    /// Makes the folder of the log, or a link to the one that `--wal-dir` names. Does nothing where
    /// it exists.
    pub(super) fn make_log(&self) -> Result<(), String> {
        let Some(wal_dir) = self.wal_dir else { return self.make(LOG) };
        if fs::symlink_metadata(self.at(LOG)).is_ok() {
            return self.refuse_other_log();
        }
        let wal_dir = std::path::absolute(wal_dir).map_err(|why| failed("find", wal_dir, &why))?;
        let made = make_missing(&wal_dir).map_err(|why| failed("make", &wal_dir, &why));
        made.map_err(|why| format!("--wal-dir: {why}"))?;
        self.refuse_filled_log()?;
        let link =
            || symlink(&wal_dir, self.at(LOG)).and_then(|()| sync_folder(&self.at("ringbolt")));
        link().map_err(|why| self.failed("make", LOG, &why))
    }

    /// Refuses a `--wal-dir` that holds anything, for a store that has no log yet.
    pub(super) fn refuse_filled_log(&self) -> Result<(), String> {
        let Some(wal_dir) = self.wal_dir.filter(|wal_dir| !is_empty(wal_dir)) else {
            return Ok(());
        };
        // A store that is there already was restored, and has to stay.
        let only = if self.at("ringbolt/identity").exists() { " --log-only" } else { "" };
        Err(format!(
            "--wal-dir {} is not empty: name a folder that is empty or not there yet, or run `{} \
             --wal-dir {}{only}`; a new or restored store cannot use the log of an old one, and \
             does not delete it",
            wal_dir.display(),
            set_aside_command(self.root),
            path_word(wal_dir)
        ))
    }

    /// A restored store that has never served takes the folder that `--wal-dir` names.
    pub(super) fn adopt_log_folder(&self) -> Result<(), String> {
        let log = self.at(LOG);
        let has_log = log.is_symlink() || !is_empty(&log) || used_mark(self.root).exists();
        if self.wal_dir.is_none() || has_log || self.refuse_other_log().is_ok() {
            return Ok(());
        }
        self.refuse_filled_log()?;
        self.remove(LOG)?;
        self.make_log()
    }

    /// Refuses the log of another data directory.
    pub(super) fn refuse_foreign_log(&self, identity: &Identity) -> Result<(), String> {
        let found = fs::read_to_string(self.at(LOG).join(LOG_ID)).unwrap_or_default();
        let is_id = u128::from_str_radix(found.trim_end(), 16).is_ok();
        if !is_id || found == log_id(identity) {
            return Ok(());
        }
        Err(format!(
            "{} holds the log of another data directory, as its file {LOG_ID} says: mount this \
             member's disk of --wal-dir; nothing was changed",
            self.at(LOG).display()
        ))
    }

    /// Refuses a `--wal-dir` that is not where the log lies. Without the flag the link names it.
    pub(super) fn refuse_other_log(&self) -> Result<(), String> {
        let Some(wal_dir) = self.wal_dir else { return Ok(()) };
        let log = self.at(LOG);
        let place = |path: &Path| fs::canonicalize(path).ok();
        let lies_in = place(&log);
        if lies_in.is_some() && lies_in == place(wal_dir) {
            return Ok(());
        }
        Err(format!(
            "--wal-dir is {wal_dir}, but the log of this member lies in {lies_in}: move its files \
             to {wal_dir} and replace {log} by a link to that folder, or leave the flag out",
            wal_dir = wal_dir.display(),
            lies_in = lies_in.as_deref().unwrap_or(&log).display(),
            log = log.display(),
        ))
    }
}

/// Whether Ringbolt or etcd has made what has this name in the folder of `--wal-dir`.
#[must_use]
pub fn is_log_entry(name: &str) -> bool {
    [LOG_ID, BEFORE].contains(&name)
        || name.starts_with(ASIDE)
        || [".seg", ".wal", ".tmp", ".broken"].iter().any(|ending| name.ends_with(ending))
}

fn is_empty(folder: &Path) -> bool {
    let mut names = fs::read_dir(folder).into_iter().flatten().flatten().map(|one| one.file_name());
    names.all(|name| {
        name == "lost+found" || name == BEFORE || name.to_string_lossy().starts_with(ASIDE)
    })
}

/// Makes a folder and those above it that are missing, each name durably.
fn make_missing(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
        make_missing(parent)?;
    }
    make_folder(path)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::super::tests::{Scratch, member};
    use super::super::{DataDir, NewMember};
    use super::*;

    fn open(root: &Path, wal_dir: &Path) -> Result<DataDir, String> {
        let location = DataLocation { root, wal_dir: Some(wal_dir) };
        DataDir::open(location, || Ok::<NewMember, String>(member()))
    }

    #[test]
    fn a_swapped_store_takes_an_empty_log_folder_and_refuses_the_old_log() {
        let scratch = Scratch::new("log-swap");
        let (root, log) = (scratch.data(), scratch.data().with_extension("log"));
        fs::write(open(&root, &log).expect("a directory").wal().join("old"), "x").expect("a log");
        fs::remove_dir_all(root.join("member")).expect("removed");
        assert!(open(&root, &log).expect_err("the old log").contains("does not delete it"));
        assert!(!root.join("member").exists(), "a refusal changes nothing");
        DataDir::make_unsealed(&root, member()).and_then(|made| made.seal()).expect("a restore");
        assert!(open(&root, &log).expect_err("the old log").contains("does not delete it"));
        fs::remove_file(log.join("old")).expect("the old log is still there");
        assert_eq!(fs::read_link(open(&root, &log).expect("adopted").wal()).expect("a link"), log);
    }

    #[test]
    fn a_log_on_a_disk_of_its_own_is_found_again() {
        let scratch = Scratch::new("log-folder");
        let (root, log): (PathBuf, PathBuf) =
            (scratch.data(), scratch.data().with_extension("log"));
        let opened = open(&root, &log.join("deep")).expect("a new directory");
        fs::write(opened.wal().join("segment"), b"x").expect("a file");
        assert!(log.join("deep/segment").exists(), "the log lies where the flag says");
        drop(opened);
        drop(open(&root, &log.join("deep")).expect("the same folder"));
        drop(
            DataDir::open(root.as_path(), || Err("it exists".to_owned()))
                .expect("the link names it"),
        );

        let why = open(&root, &log).expect_err("another folder");
        assert!(why.contains("move its files"), "{why}");
        let why =
            open(&root.with_extension("second"), &log.join("deep")).expect_err("a foreign log");
        assert!(why.contains("is not empty"), "{why}");
        fs::rename(&log, log.with_extension("away")).expect("a disk that is not mounted");
        let why = open(&root, &log.join("deep")).expect_err("a lost log");
        assert!(why.contains("is gone"), "{why}");
    }
}
