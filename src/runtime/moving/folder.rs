//! The folder `member/ringbolt.move/`, through which `utl move` talks to a live move.
//!
//! ```text
//! lock       locked while the supervisor runs
//! status     JSON, from the translator
//! problem    why the last attempt or switch has failed
//! switch-N   the operator asks attempt N for the switch
//! snapshot   etcd's store, until it is imported
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::node::moving::MoveStatus;
use crate::runtime::storage::datadir::{DataLocation, Fence, FenceStage, is_decoy};

/// What the translator publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    /// The version of the etcd that serves.
    pub etcd_version: String,
    /// Why the last note was not written.
    pub etcd_error: Option<String>,
    /// How far the members are.
    pub status: MoveStatus,
}

/// The folder of a data directory's move.
#[derive(Debug)]
pub struct MoveFolder {
    root: PathBuf,
    path: PathBuf,
}

impl MoveFolder {
    /// Changes nothing.
    #[must_use]
    pub fn of(root: &Path) -> MoveFolder {
        MoveFolder { root: root.to_owned(), path: root.join("member/ringbolt.move") }
    }

    /// Makes it anew. A move runs as long as the result lives.
    pub(super) fn make(&self) -> Result<File, String> {
        self.remove();
        let lock = fs::create_dir(&self.path).and_then(|()| File::create(self.path.join("lock")));
        lock.and_then(|lock| lock.lock().map(|()| lock)).map_err(|why| self.failed(&why))
    }

    pub(super) fn remove(&self) {
        // What stays does no harm.
        let _ = fs::remove_dir_all(&self.path);
    }

    /// Removes what a translator has left.
    pub(super) fn clear_attempt(&self) {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        for entry in entries.filter(|it| it.file_name() != "lock" && it.file_name() != "problem") {
            let _ = fs::remove_file(entry.path());
        }
    }

    /// Whether a supervisor runs.
    ///
    /// # Errors
    /// This user may not look.
    pub fn is_running(&self) -> Result<bool, String> {
        match File::open(self.path.join("lock")) {
            Ok(lock) => Ok(lock.try_lock_shared().is_err()),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(why) => Err(self.failed(&why)),
        }
    }

    /// Whether etcd cannot start on the data directory any more.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        let fence = Fence::new(DataLocation { root: &self.root, wal_dir: None });
        is_decoy(&fence.bolt_file(FenceStage::Open))
    }

    /// `None` between two attempts.
    #[must_use]
    pub fn report(&self) -> Option<MoveReport> {
        serde_json::from_slice(&fs::read(self.path.join("status")).ok()?).ok()
    }

    pub(super) fn publish(&self, report: &MoveReport) {
        self.replace("status", &serde_json::to_vec(report).expect("texts are JSON"));
    }

    /// Why the last attempt or switch has failed.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        fs::read_to_string(self.path.join("problem")).ok()
    }

    pub(super) fn set_problem(&self, why: Option<&str>) {
        match why {
            Some(why) => self.replace("problem", why.as_bytes()),
            None => drop(fs::remove_file(self.path.join("problem"))),
        }
    }

    /// Asks an attempt for the switch.
    ///
    /// # Errors
    /// A sentence.
    pub fn ask_switch(&self, attempt: u64) -> Result<(), String> {
        File::create(self.request(attempt)).map(drop).map_err(|why| self.failed(&why))
    }

    /// Whether that request is not taken yet.
    #[must_use]
    pub fn is_asked(&self, attempt: u64) -> bool {
        self.request(attempt).exists()
    }

    /// Takes the request, if there is one. Any problem after that is an answer to it.
    pub(super) fn take_request(&self, attempt: u64) -> bool {
        self.is_asked(attempt) && {
            self.set_problem(None);
            fs::remove_file(self.request(attempt)).is_ok()
        }
    }

    pub(super) fn snapshot(&self) -> PathBuf {
        self.path.join("snapshot")
    }

    /// Bytes that its disk has left.
    pub(super) fn free_bytes(&self) -> Result<u64, String> {
        let disk =
            nix::sys::statvfs::statvfs(&self.path).map_err(|why| self.failed(&why.into()))?;
        Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
    }

    fn request(&self, attempt: u64) -> PathBuf {
        self.path.join(format!("switch-{attempt:x}"))
    }

    /// The log says the same, so a full disk may lose the file.
    fn replace(&self, name: &str, bytes: &[u8]) {
        let (part, path) = (self.path.join(format!("{name}.part")), self.path.join(name));
        let _ = fs::write(&part, bytes).and_then(|()| fs::rename(&part, path));
    }

    fn failed(&self, why: &io::Error) -> String {
        format!("cannot use {}: {why}; run as the owner of the data directory", self.path.display())
    }
}
