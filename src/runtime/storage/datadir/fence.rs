//! Puts a store of Ringbolt in the place of etcd's, so that at most one of the two can start after
//! a crash at any step.
//!
//! | stage | `member/snap/db` | our store is in | etcd starts | our start |
//! |---|---|---|---|---|
//! | open | etcd's | `member/ringbolt.new/`, if anywhere | yes | begins again |
//! | fenced | the decoy | `member/ringbolt.new/` | no | moves the rest |
//! | crossed | the decoy | `member/ringbolt/` | no | removes `member/ringbolt.new/` |
//!
//! etcd's files move to `member/etcd-before/`. A `--wal-dir` gets such a folder of its own.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use prost::Message as _;

use super::layout::STORE;
use super::{DECOY, DataDir, DataLocation, Folders, failed, is_decoy, make_folder, sync_folder};
use crate::wire::peer::Digests;

/// A whole data directory, in which the new store is made.
const NEW: &str = "member/ringbolt.new";
const BOLT: &str = "member/snap/db";
/// In the new directory: the checksum of etcd's log as it was imported.
const LOG_END: &str = "etcd-log-end";
/// In the store: what members compare that take over later.
const DIGESTS: &str = "digests";
/// The folder of etcd's files.
pub(super) const BEFORE: &str = "etcd-before";

/// How far a takeover has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStage {
    /// etcd's files are in place.
    Open,
    /// The decoy stops etcd, and our store is complete.
    Fenced,
    /// Our store is in place.
    Crossed,
}

/// The directory of an etcd that is taken over.
pub struct Fence<'a>(Folders<'a>);

impl std::fmt::Debug for Fence<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fence({})", self.0.root.display())
    }
}

impl<'a> Fence<'a> {
    /// Changes nothing.
    #[must_use]
    pub fn new(location: DataLocation<'a>) -> Fence<'a> {
        Fence(Folders::new(location))
    }

    /// `None`: there is nothing to take over, and no takeover to finish.
    ///
    /// # Errors
    /// A sentence: it is not clear which data of the directory counts.
    pub fn stage(&self) -> Result<Option<FenceStage>, String> {
        let places = &self.0;
        if places.is_bolt(BOLT)? {
            places.refuse_unclear()?;
            // What an interrupted start or restore has left is not ours to remove.
            return Ok((!places.at(STORE).exists()).then_some(FenceStage::Open));
        }
        let is_begun = places.at(NEW).exists() && is_decoy(&places.at(BOLT));
        let stage = if self.has_crossed() { FenceStage::Crossed } else { FenceStage::Fenced };
        Ok(is_begun.then_some(stage))
    }

    fn has_crossed(&self) -> bool {
        !self.0.at(NEW).join(STORE).exists()
    }

    /// Where etcd's store is.
    #[must_use]
    pub fn bolt_file(&self, stage: FenceStage) -> PathBuf {
        if stage == FenceStage::Open { self.0.at(BOLT) } else { self.before().join("db") }
    }

    /// Where etcd looks for its log.
    #[must_use]
    pub fn log_folder(&self) -> PathBuf {
        self.0.wal_dir.map_or_else(|| self.0.at("member/wal"), Path::to_owned)
    }

    /// Where that log is kept.
    #[must_use]
    pub fn log_before(&self) -> PathBuf {
        self.0.wal_dir.map_or_else(|| self.before(), |dir| dir.join(BEFORE))
    }

    fn before(&self) -> PathBuf {
        self.0.at("member").join(BEFORE)
    }

    /// Removes the folder of the new store, and returns its path.
    ///
    /// # Errors
    /// A sentence.
    pub fn discard_new(&self) -> Result<PathBuf, String> {
        let path = self.0.at(NEW);
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|why| failed("remove", &path, &why))?;
        }
        Ok(path)
    }

    /// Where etcd keeps its snapshots.
    #[must_use]
    pub fn snapshot_folder(&self) -> PathBuf {
        self.0.at("member/snap")
    }

    /// Whether etcd's log had this checksum when it was imported.
    #[must_use]
    pub fn has_imported(&self, checksum: u32) -> bool {
        let noted = fs::read_to_string(self.0.at(NEW).join(LOG_END));
        noted.is_ok_and(|noted| noted == checksum.to_string())
    }

    /// Keeps etcd's store under another name, and puts the decoy in its place. `checksum` is that
    /// of etcd's log.
    ///
    /// # Errors
    /// A sentence.
    pub fn stop_etcd(&self, checksum: u32) -> Result<(), String> {
        self.0.write_atomically(NEW, LOG_END, checksum.to_string().as_bytes())?;
        let (before, kept) = (self.before(), self.bolt_file(FenceStage::Fenced));
        let keep = || {
            make_folder(&before)?;
            if kept.exists() {
                fs::remove_file(&kept)?;
            }
            fs::hard_link(self.0.at(BOLT), &kept)?;
            sync_folder(&before)
        };
        keep().map_err(|why| failed("make", &kept, &why))?;
        self.0.write_atomically("member/snap", "db", DECOY.as_bytes())
    }

    /// Moves the rest of etcd's files away, and our store to its place.
    ///
    /// # Errors
    /// A sentence. The next start goes on from there.
    pub fn finish(&self) -> Result<(), String> {
        let (places, store) = (&self.0, self.0.at(STORE));
        if !self.has_crossed() {
            move_files(&self.log_folder(), &self.log_before())?;
            move_files(&self.snapshot_folder(), &self.before())?;
            if let Some(wal_dir) = places.wal_dir {
                let log = places.at(NEW).join(STORE).join("wal");
                move_log(&log, wal_dir).map_err(|why| failed("write the log to", wal_dir, &why))?;
            }
            let moved = fs::rename(places.at(NEW).join(STORE), &store);
            moved.map_err(|why| failed("make", &store, &why))?;
        }
        // Both ends of the rename are durable before its source is removed.
        for folder in [places.at("member"), places.at(NEW).join("member")] {
            if folder.exists() {
                sync_folder(&folder).map_err(|why| failed("sync", &folder, &why))?;
            }
        }
        self.discard_new().map(drop)
    }

    /// An etcd that waited for the lock may have run on its files while our process was down.
    #[must_use]
    pub fn refusal_after_etcd(&self) -> String {
        format!(
            "the takeover of {} was interrupted, and etcd's log in {} is missing or has changed \
             since: check --wal-dir; or go on with etcd: move db and *.snap from {} back to \
             member/snap, and *.wal from {} back to the log",
            self.0.root.display(),
            self.log_folder().display(),
            self.before().display(),
            self.log_before().display()
        )
    }
}

impl DataDir {
    /// Keeps what a takeover has imported, for members that come later.
    ///
    /// # Errors
    /// A sentence.
    pub fn save_digests(&self, digests: &Digests) -> Result<(), String> {
        Folders::new(&self.root).write_atomically("ringbolt", DIGESTS, &digests.encode_to_vec())
    }

    /// What a takeover has imported, if there was one.
    #[must_use]
    pub fn digests(&self) -> Option<Digests> {
        Digests::decode(&fs::read(self.scratch().join(DIGESTS)).ok()?[..]).ok()
    }
}

/// Copies our segments to the folder of `--wal-dir`, and leaves a link in their place.
fn move_log(log: &Path, wal_dir: &Path) -> io::Result<()> {
    if log.is_dir() && !log.is_symlink() {
        for entry in fs::read_dir(log)? {
            let name = entry?.file_name();
            fs::copy(log.join(&name), wal_dir.join(&name))?;
            fs::File::open(wal_dir.join(name))?.sync_all()?;
        }
        sync_folder(wal_dir)?;
        fs::remove_dir_all(log)?;
    }
    if !log.is_symlink() {
        symlink(std::path::absolute(wal_dir)?, log)?;
    }
    log.parent().map_or(Ok(()), sync_folder)
}

/// Moves all files of a folder but the decoy and our segments.
fn move_files(from: &Path, to: &Path) -> Result<(), String> {
    if !from.exists() {
        return Ok(());
    }
    let work = || {
        make_folder(to)?;
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            let is_ours =
                entry.file_name() == "db" || entry.path().extension() == Some("seg".as_ref());
            if entry.file_type()?.is_file() && !is_ours {
                fs::rename(entry.path(), to.join(entry.file_name()))?;
            }
        }
        sync_folder(to).and_then(|()| sync_folder(from))
    };
    work().map_err(|why| failed("move etcd's files out of", from, &why))
}

#[cfg(test)]
mod tests {
    use super::super::refusals::BOLT_MAGIC;
    use super::super::tests::{Scratch, member};
    use super::*;

    /// Leaves the directory of an etcd, and a new store in it. Returns the file of etcd's log.
    fn imported(fence: &Fence<'_>) -> PathBuf {
        let log = fence.log_folder().join("0-0.wal");
        let bolt = [&[0; 16][..], &BOLT_MAGIC].concat();
        for path in [&log, &fence.0.at(BOLT), &fence.0.at("member/snap/1-1.snap")] {
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, &bolt).expect("a file");
        }
        let new = fence.discard_new().expect("a path");
        let made = DataDir::make_unsealed(&new, member()).expect("a store");
        fs::write(made.wal().join("0-1.seg"), "entries").expect("a file");
        made.seal().expect("a store");
        log
    }

    #[test]
    fn after_a_crash_at_any_step_only_one_of_the_two_servers_starts() {
        use FenceStage::{Crossed, Fenced, Open};
        for (done, has_wal_dir) in (0..=5).flat_map(|done| [(done, false), (done, true)]) {
            let scratch = Scratch::new(&format!("fence-{done}-{has_wal_dir}"));
            let (root, wal_dir) = (scratch.data(), scratch.data().with_extension("log"));
            let location = DataLocation { root: &root, wal_dir: has_wal_dir.then_some(&wal_dir) };
            let open = || DataDir::open(location, || Err("the store is gone".to_owned()));
            let fence = Fence::new(location);
            let log = imported(&fence);
            let log_before = fence.log_before();
            let steps: [&dyn Fn(); 5] = [
                &|| fence.stop_etcd(7).expect("the decoy"),
                &|| move_files(&fence.log_folder(), &log_before).expect("the log"),
                &|| move_files(&root.join("member/snap"), &fence.before()).expect("snapshots"),
                &|| {
                    let log = root.join(NEW).join(STORE).join("wal");
                    location.wal_dir.inspect(|dir| move_log(&log, dir).expect("our log"));
                },
                &|| fs::rename(root.join(NEW).join(STORE), root.join(STORE)).expect("the store"),
            ];
            steps[..done].iter().for_each(|step| step());
            let stage = fence.stage().expect("a stage").expect("a takeover");
            assert_eq!(stage, [Open, Fenced, Fenced, Fenced, Fenced, Crossed][done]);
            assert!(stage == Crossed || open().is_err(), "{done}");
            if stage == Open {
                steps[0]();
            }
            assert!(fence.has_imported(7) && !fence.has_imported(8));
            fence.finish().expect("the rest");
            assert!(root.join(STORE).join("wal/0-1.seg").exists());
            assert_eq!(wal_dir.join("0-1.seg").exists(), has_wal_dir);
            assert_eq!(fence.stage(), Ok(None));
            assert_eq!(open().expect("our directory").identity.member, member());
            assert!(!log.exists() && log_before.join("0-0.wal").exists());
            assert!(fence.bolt_file(Fenced).exists() && root.join("ringbolt/identity").exists());
        }
    }
}
