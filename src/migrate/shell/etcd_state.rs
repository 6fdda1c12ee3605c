//! What etcd's files say beside its keys, and whether Ringbolt can go on with that.

use std::fs;
use std::path::{Path, PathBuf};

use super::fence::Fence;
use super::log_files::LogFiles;
use super::once_settled;
use crate::base::members::{MemberChange, Members};
use crate::bolt::read::BoltSource;
use crate::config::EtcdRelease;
use crate::migrate::agreement::EntryDigest;
use crate::migrate::v2_store::V2Store;
use crate::offline::import::{EtcdEntry, EtcdFile, EtcdLog, EtcdSnap, ImportError, LogFileState};
use crate::offline::shell::etcd_files::{files_of, read_bolt, read_log};
use crate::offline::shell::import::Bytes;

/// A file `*.snap` holds only members. A longer one is refused.
const SNAP_BYTES_MAX: u64 = 16 << 20;

/// The newest store of a stopped etcd, and its log from there on.
pub(super) fn read_store(fence: &Fence<'_>) -> Result<(EtcdFile<Bytes>, EtcdLog), String> {
    let folder = fence.log_folder();
    let read = |path: PathBuf| {
        let file = read_bolt(&path)?;
        let log = read_log(&[&folder], file.facts().consistent_index)?;
        let missing = || format!("{} holds no log: check --wal-dir", folder.display());
        Ok::<_, String>((file, log.ok_or_else(missing)?))
    };
    let (file, log) = read(fence.bolt_file())?;
    match log.newer_snapshot() {
        Some(index) => read(fence.snapshot_folder().join(format!("{index:016x}.snap.db"))),
        None => Ok((file, log)),
    }
}

/// The committed entries that follow this one in the log of a stopped etcd, if it still has them.
pub(super) fn entries_after(fence: &Fence<'_>, entry: EntryDigest) -> Option<Vec<EtcdEntry>> {
    let mut log = read_log(&[&fence.log_folder()], entry.index.0).ok()??;
    log.follow(entry.term).ok()?;
    log.take_committed().ok().map(|(entries, _)| entries)
}

/// etcd's newest raft snapshot, and its v2 store.
pub(super) struct RaftState {
    snap: EtcdSnap,
    v2_store: V2Store,
    is_3_5: bool,
}

impl RaftState {
    /// Changes of members count up to the last entry of `file`.
    pub(super) fn of_stopped(
        fence: &Fence<'_>,
        file: &EtcdFile<impl BoltSource>,
    ) -> Result<Self, String> {
        RaftState::read(fence, file, file.facts().consistent_index)
    }

    /// All changes of members count. An idle etcd 3.5 may not save its bolt file after one.
    pub(super) fn of_running(
        fence: &Fence<'_>,
        file: &EtcdFile<impl BoltSource>,
    ) -> Result<Self, String> {
        RaftState::read(fence, file, u64::MAX)
    }

    fn read(
        fence: &Fence<'_>,
        file: &EtcdFile<impl BoltSource>,
        applied: u64,
    ) -> Result<Self, String> {
        let version = file.minor_version().map_err(of_store)?;
        let is_3_5 = EtcdRelease::of(&version) == Some(EtcdRelease::V3_5);
        // etcd deletes the log before its newest snapshot, so the files are opened first.
        let files = LogFiles::open(fence.log_folder())?;
        // etcd writes a snapshot under its final name.
        let (snap, mut v2_store) = once_settled(|| read_snap(&fence.snapshot_folder()))?;
        if is_3_5 {
            let counts = |entry: &&EtcdEntry| !entry.changes_members || entry.index.0 <= applied;
            let mut reader = files.reader(EtcdLog::after(snap.last))?;
            while files.read(&mut reader, LogFileState::Growing)? {
                let taken = reader.log.take_committed();
                let (entries, _) = taken.map_err(|why| format!("cannot follow etcd: {why}"))?;
                entries.iter().filter(counts).for_each(|entry| v2_store.apply(entry));
            }
            reader.log.uncommitted().iter().filter(counts).for_each(|entry| v2_store.apply(entry));
        }
        Ok(RaftState { snap, v2_store, is_3_5 })
    }

    pub(super) fn refuse_v2_keys(&self) -> Result<(), String> {
        let Some(key) = self.v2_store.any_key() else { return Ok(()) };
        Err(format!(
            "etcd has keys of the v2 API, such as {key:?}, and Ringbolt has no such API: move \
             their clients to the v3 API, and delete them (`curl -X DELETE URL/v2/keys/FOLDER?\
             recursive=true`, which needs --enable-v2)"
        ))
    }

    /// The members, unless Ringbolt cannot go on with this cluster. `listed` are those that a
    /// running etcd names.
    pub(super) fn members(
        &self,
        file: &EtcdFile<impl BoltSource>,
        listed: Option<Members>,
    ) -> Result<Members, String> {
        let stored = file.members().map_err(of_store)?;
        let is_running = listed.is_some();
        let logged = self.v2_store.members().filter(|_| self.is_3_5 && is_running);
        let mut members = match listed {
            Some(listed) => listed,
            None if self.is_3_5 => self.v2_store.members().ok_or("its v2 store is damaged")?,
            None => stored.clone(),
        };
        for change in stored.changes().filter(MemberChange::is_removal) {
            if members.get(change.id).is_none() {
                members.apply(&change);
            }
        }
        let obstacle = file.obstacle(&members, &self.snap, logged.as_ref()).map_err(of_store)?;
        obstacle.map_or(Ok(()), Err)?;
        // A learner can neither write a note nor be compared.
        if let Some(id) = members.learners().next().filter(|_| is_running) {
            let remedy = format!("run `etcdctl member promote {id:x}`, or remove it");
            return Err(format!("a learner cannot move: {remedy}"));
        }
        Ok(members)
    }
}

/// What the newest file `*.snap` says, if there is one.
fn read_snap(folder: &Path) -> Result<(EtcdSnap, V2Store), String> {
    let Some((_, path)) = files_of(&[folder], ".snap")?.pop_last() else {
        return Ok(Default::default());
    };
    let is_short = fs::metadata(&path).is_ok_and(|file| file.len() <= SNAP_BYTES_MAX);
    let snap = is_short.then(|| EtcdSnap::read(fs::read(&path).ok()?.into())).flatten();
    let read = snap.and_then(|snap| V2Store::read(&snap.v2_store).map(|store| (snap, store)));
    read.ok_or_else(|| {
        let why = "is damaged, or full of keys of the v2 API: restore a snapshot instead";
        format!("{} {why}", path.display())
    })
}

pub(super) fn of_store(why: ImportError) -> String {
    format!("member/snap/db: {why}")
}
