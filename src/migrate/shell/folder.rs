//! The folder `member/ringbolt.move/`, through which `utl move` talks to a move. The server removes
//! it when it serves.
//!
//! ```text
//! lock         locked while the member runs
//! status       JSON, from the translator
//! problem      why the last attempt, switch or start has failed
//! stopped      no further attempt is made
//! switch.lock  locked by the command that asks for the switch
//! switch-N     that command's request to attempt N
//! ordered-N    the same, once the translator has claimed it
//! snapshot     etcd's store, until it is imported
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::migrate::status::MoveReport;
use crate::runtime::clock::pause;
use crate::runtime::storage::datadir::{MOVE_FOLDER, make_folder};

const LOCK: &str = "lock";
const SWITCH_LOCK: &str = "switch.lock";

/// The folder of a data directory's move.
#[derive(Debug)]
pub(super) struct MoveFolder(PathBuf);

impl MoveFolder {
    pub(super) fn of(root: &Path) -> MoveFolder {
        MoveFolder(root.join(MOVE_FOLDER))
    }

    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Makes it, or empties it. A move runs as long as the result lives.
    pub(super) fn make(&self) -> Result<File, String> {
        make_folder(&self.0).map_err(|why| self.failed(&why))?;
        let lock = self.lock(LOCK)?;
        let lock = lock.ok_or_else(|| format!("another process uses {}", self.0.display()))?;
        // The command may run as root, and this process has to be able to open the file.
        File::create(self.0.join(SWITCH_LOCK)).map_err(|why| self.failed(&why))?;
        self.clear_attempt();
        self.set_problem(None);
        Ok(lock)
    }

    /// `None`: another process has it. One that only looks has it for a moment.
    fn lock(&self, name: &str) -> Result<Option<File>, String> {
        let path = self.0.join(name);
        let file = File::open(&path).or_else(|_| File::create(&path));
        let file = file.map_err(|why| self.failed(&why))?;
        for _ in 0..10 {
            if file.try_lock().is_ok() {
                return Ok(Some(file));
            }
            pause(Duration::from_millis(20));
        }
        Ok(None)
    }

    fn is_locked(&self, name: &str) -> Result<bool, String> {
        match File::open(self.0.join(name)) {
            Ok(lock) => Ok(lock.try_lock_shared().is_err()),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(why) => Err(self.failed(&why)),
        }
    }

    /// Whether the member runs. Fails if this user may not look.
    pub(super) fn is_running(&self) -> Result<bool, String> {
        self.is_locked(LOCK)
    }

    /// Removes what a translator has left.
    pub(super) fn clear_attempt(&self) {
        let stays = |name: &std::ffi::OsStr| {
            [LOCK, SWITCH_LOCK, "problem", "stopped"].iter().any(|kept| name == *kept)
        };
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !stays(&entry.file_name())) {
            let _ = fs::remove_file(entry.path());
        }
    }

    /// `None` between two attempts.
    pub(super) fn report(&self) -> Option<MoveReport> {
        serde_json::from_slice(&fs::read(self.0.join("status")).ok()?).ok()
    }

    pub(super) fn publish(&self, report: &MoveReport) {
        self.replace("status", &serde_json::to_vec(report).expect("texts are JSON"));
    }

    pub(super) fn problem(&self) -> Option<String> {
        fs::read_to_string(self.0.join("problem")).ok()
    }

    pub(super) fn set_problem(&self, why: Option<&str>) {
        let _ = fs::remove_file(self.0.join("stopped"));
        match why {
            Some(why) => self.replace("problem", why.as_bytes()),
            None => drop(fs::remove_file(self.0.join("problem"))),
        }
    }

    /// Notes that the problem ends the move.
    pub(super) fn set_stopped(&self) {
        self.replace("stopped", b"");
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.join("stopped").exists()
    }

    /// Asks an attempt for the switch. The request counts as long as the result lives.
    pub(super) fn ask_switch(&self, attempt: u64) -> Result<File, String> {
        let lock =
            self.lock(SWITCH_LOCK)?.ok_or("another `utl move --switch` runs on this member")?;
        let (part, [open, _]) = (self.0.join("switch.part"), self.requests(attempt));
        let written = fs::write(&part, "locked").and_then(|()| fs::rename(part, open));
        written.map(|()| lock).map_err(|why| self.failed(&why))
    }

    /// Whether a command waits with an open request. Earlier releases write an empty file, and
    /// take no lock.
    pub(super) fn is_requested(&self, attempt: u64) -> bool {
        let [open, _] = self.requests(attempt);
        fs::metadata(open).is_ok_and(|it| it.len() == 0 || self.is_locked(SWITCH_LOCK) == Ok(true))
    }

    /// Whether the request is there, open or claimed.
    pub(super) fn has_request(&self, attempt: u64) -> bool {
        self.requests(attempt).iter().any(|path| path.exists())
    }

    /// Takes the request for good. Either this succeeds, or `withdraw` does.
    pub(super) fn claim(&self, attempt: u64) -> bool {
        let [open, claimed] = self.requests(attempt);
        self.set_problem(None);
        self.is_requested(attempt) && fs::rename(open, claimed).is_ok()
    }

    /// Takes the request back. False if it was claimed, or has been answered.
    pub(super) fn withdraw(&self, attempt: u64) -> bool {
        fs::remove_file(&self.requests(attempt)[0]).is_ok()
    }

    /// Answers the request with a failure.
    pub(super) fn refuse(&self, attempt: u64, why: &str) {
        self.set_problem(Some(why));
        self.requests(attempt).iter().for_each(|path| drop(fs::remove_file(path)));
    }

    pub(super) fn snapshot(&self) -> PathBuf {
        self.0.join("snapshot")
    }

    fn requests(&self, attempt: u64) -> [PathBuf; 2] {
        ["switch", "ordered"].map(|name| self.0.join(format!("{name}-{attempt:x}")))
    }

    /// The log says the same, so a full disk may lose the file.
    fn replace(&self, name: &str, bytes: &[u8]) {
        let (part, path) = (self.0.join(format!("{name}.part")), self.0.join(name));
        let _ = fs::write(&part, bytes).and_then(|()| fs::rename(&part, path));
    }

    fn failed(&self, why: &io::Error) -> String {
        format!("cannot use {}: {why}; run as the owner of the data directory", self.0.display())
    }
}
