//! Makes a data directory of a snapshot that an etcd handed out, or of one's own directory.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};

use super::etcd_files::read_log;
use crate::base::members::Members;
use crate::base::{RaftIndex, Revision};
use crate::bolt::read::{BoltError, BoltSource};
use crate::config::offline_memtable_by_rule;
use crate::offline::import::{
    self, EtcdFile, EtcdLog, FileHash, FileStatus, Import, ImportError, Imported,
};
use crate::offline::last_state::SavedState;
use crate::offline::shell::{self, OfflineEvent, ProgressReporter};
use crate::offline::store::{Memory, OfflineProgress};
use crate::runtime::process::memory;

use crate::runtime::storage::datadir::{DataDir, DataLocation, NewMember, is_decoy};
use crate::runtime::storage::recovery;
use crate::shard::wal::Layout;

/// Bytes of a foreign file that are read at once to compare its checksum.
const IMPORT_HASH_BYTES: usize = 1 << 20;
/// Pages of each shard in memory while a store is made from a foreign file.
const IMPORT_CACHE_BYTES: usize = 64 << 20;

/// Bytes of the checksum after a snapshot's pages.
const TRAILER_BYTES: u64 = 32;
/// What the length of a file of pages is a multiple of, whatever the size of a page.
const SECTOR_BYTES: u64 = 512;

/// Where a store comes from.
#[derive(Clone, Copy, Debug)]
pub enum ImportSource<'a> {
    /// A snapshot.
    Snapshot {
        /// The file.
        path: &'a Path,
        /// Take it though it has no checksum, or a wrong one.
        skips_hash: bool,
    },
    /// The data directory of an etcd that is stopped.
    DataDir(&'a Path),
}

/// What was done.
#[derive(Clone, Debug)]
pub struct ImportReport {
    /// What is in the new store.
    pub imported: Imported,
    /// Shards of it.
    pub shards: u16,
    /// Time that it took, in nanoseconds.
    pub ns: u64,
}

/// An open file.
#[derive(Debug)]
pub(crate) struct Bytes(pub(crate) File);

impl BoltSource for Bytes {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        let mut bytes = vec![0; len];
        let read = self.0.read_exact_at(&mut bytes, offset);
        read.map(|()| bytes).map_err(|why| BoltError::Unreadable(why.to_string()))
    }
}

/// Reads all of a snapshot, or of a file `member/snap/db` that no etcd has open. The checksum of
/// a snapshot is compared.
///
/// # Errors
/// A sentence that names the file.
pub fn status(path: &Path) -> Result<FileStatus, String> {
    read(path, import::status)
}

/// The hash of a file's history up to a revision, or of all of it. As [`status`].
///
/// # Errors
/// A sentence that names the file.
pub fn hash_kv(path: &Path, at: Option<Revision>) -> Result<FileHash, String> {
    read(path, |file| import::hash_kv(file, at))
}

/// The hash of a file's history, the number of its keys, and its members. As [`status`].
///
/// # Errors
/// A sentence that names the file.
pub fn fingerprint(path: &Path) -> Result<(FileHash, u64, Members), String> {
    read(path, |file| {
        Ok((import::hash_kv(file, None)?, import::status(file)?.keys, file.members()?))
    })
}

/// The beginning of the checksum that a snapshot ends with. It tells apart snapshots of one
/// revision, whose leases or users may differ.
///
/// # Errors
/// The file cannot be read, or has another checksum than `expected`.
pub fn short_checksum(path: &Path, expected: Option<&str>) -> io::Result<String> {
    let (mut bytes, name) = ([0; 6], path.display());
    let read = File::open(path).and_then(|file| {
        file.read_exact_at(&mut bytes, file.metadata()?.len().saturating_sub(TRAILER_BYTES))
    });
    read.map_err(|why| io::Error::new(why.kind(), format!("cannot read {name}: {why}")))?;
    let found = bytes.map(|byte| format!("{byte:02x}")).concat();
    match expected.filter(|expected| *expected != found) {
        None => Ok(found),
        Some(expected) => Err(io::Error::other(format!(
            "{name} has the checksum {found}, and not {expected}, so it is of another move back: \
             copy the right snapshot to this machine; nothing was changed"
        ))),
    }
}

/// The last entry, the revision and the members of a file. As [`status`].
///
/// # Errors
/// A sentence that names the file.
pub fn saved_state(path: &Path) -> Result<SavedState, String> {
    read(path, |file| {
        let entry = (file.facts().term, RaftIndex(file.facts().consistent_index));
        Ok(SavedState {
            entry,
            revision: import::hash_kv(file, None)?.revision,
            members: file.members()?,
        })
    })
}

fn read<T>(
    path: &Path,
    read: impl FnOnce(&EtcdFile<Bytes>) -> Result<T, ImportError>,
) -> Result<T, String> {
    let mut untold = |_: OfflineEvent<'_>| {};
    let file =
        open_snapshot(path, Hash::IfThere, &mut ProgressReporter::new(u64::MAX, &mut untold))?;
    read(&file).map_err(|unfit| format!("{}: {unfit}", path.display()))
}

/// Makes a data directory at `location` of what `origin` holds. `bump` is added to the last
/// revision, and all history before it compacted. Progress is told about every `interval_ms`.
///
/// # Errors
/// A sentence. No member starts from what is there then.
pub fn import(
    origin: ImportSource<'_>,
    (location, member): (DataLocation<'_>, NewMember),
    bump: Option<u64>,
    interval_ms: u64,
    told: &mut dyn FnMut(OfflineEvent<'_>),
) -> Result<ImportReport, String> {
    let mut pace = ProgressReporter::new(interval_ms, told);
    let is_restore = matches!(origin, ImportSource::Snapshot { .. });
    let (path, file) = match origin {
        ImportSource::Snapshot { path, skips_hash } => {
            let hash = if skips_hash { Hash::Ignored } else { Hash::Needed };
            (path.to_owned(), open_snapshot(path, hash, &mut pace)?)
        }
        ImportSource::DataDir(_) if !member.founders.is_empty() => {
            return Err(
                "--initial-cluster names several members, and the stores of stopped etcds \
                        may differ: import one alone and add the others, or restore one snapshot \
                        on all"
                    .to_owned(),
            );
        }
        ImportSource::DataDir(dir) => open_data_dir(dir)?,
    };
    let birth = if is_restore { birth(&path, bump, &mut pace)? } else { 0 };

    let shards = member.shards;
    let mut data_dir = DataDir::make_unsealed(location, member)?;
    data_dir.identity.birth = birth;
    data_dir.warnings.iter().for_each(|note| pace.note(note));
    let forgets_peers = !is_restore && file.facts().has_peers;
    let mut filled = fill(&data_dir, file, bump, &mut pace).map(|(imported, _)| imported);
    if forgets_peers {
        pace.note(
            "the etcd was one of several members, and the new store is a cluster of one: start \
               it alone, and add the others with empty directories",
        );
        filled = filled.and_then(|imported| data_dir.mark_imported().map(|()| imported));
    }
    match filled.and_then(|imported| data_dir.seal().map(|()| imported)) {
        Ok(imported) => Ok(ImportReport { imported, shards, ns: pace.ns() }),
        Err(why) => Err(data_dir.discard(format!("{}: {why}", path.display()))),
    }
}

/// Writes the page files, durably, and looks at them as a start will. Also returns the digest of
/// their contents.
pub(crate) fn fill(
    data_dir: &DataDir,
    file: EtcdFile<Bytes>,
    bump: Option<u64>,

    pace: &mut ProgressReporter<'_>,
) -> Result<(Imported, u64), String> {
    let whose = recovery::whose(data_dir);
    let work = Import::new(file, &whose, memory_of_shard(whose.shards), bump);
    let work = work.map_err(|unfit| unfit.to_string())?;
    let shards = data_dir.shards();
    let work = shell::run(work, (None, (&shards, whose.shards)), pace)?;
    let imported = work.imported();
    let boot = recovery::recover(data_dir, shards, &whose, Layout::new(whose.shards, 1))?;
    let found = boot.oldest().state.revision;
    if found != imported.revision {
        return Err(format!(
            "the new page files were read back at revision {found} and not at {}: see to the \
             disk, then run this again",
            imported.revision
        ));
    }
    Ok((imported, work.digest()))
}

/// What each of so many shards may take during an import.
pub(crate) fn memory_of_shard(shards: u16) -> Memory {
    let memtable_bytes = offline_memtable_by_rule(memory::allowed_bytes()) / u64::from(shards);
    Memory { cache_bytes: IMPORT_CACHE_BYTES, memtable_bytes }
}

pub(super) fn open(path: &Path) -> Result<(File, u64), String> {
    if is_decoy(path) {
        return Err(format!(
            "{} is Ringbolt's placeholder for etcd's store and holds no data: make a snapshot of \
             the stopped member with `etcdutl snapshot save --data-dir DIR FILE`",
            path.display()
        ));
    }
    let failed = |why| format!("cannot open {}: {why}", path.display());
    let file = File::open(path).map_err(failed)?;
    let len = file.metadata().map_err(failed)?.len();
    Ok((file, len))
}

/// Whether a snapshot's checksum is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hash {
    Needed,
    IfThere,
    Ignored,
}

pub(super) fn open_snapshot(
    path: &Path,
    hash: Hash,
    pace: &mut ProgressReporter<'_>,
) -> Result<EtcdFile<Bytes>, String> {
    let wrong = |why: String| format!("{}: {why}", path.display());
    let (file, len) = open(path)?;
    let has_hash = len % SECTOR_BYTES == TRAILER_BYTES;
    let pages = if has_hash { len - TRAILER_BYTES } else { len };
    match (has_hash, hash) {
        (false, Hash::Needed) => {
            let why = "snapshot missing hash but --skip-hash-check=false: a file that was copied \
                       from a data directory has none; one from etcdctl snapshot save has, and is \
                       cut short";
            return Err(wrong(why.to_owned()));
        }
        (true, Hash::Needed | Hash::IfThere) => check_hash(&file, pages, pace).map_err(wrong)?,
        _ => {}
    }
    EtcdFile::open(Bytes(file), pages).map_err(|unfit| wrong(unfit.to_string()))
}

/// A number that members have in common if they were restored from one file in the same way.
fn birth(path: &Path, bump: Option<u64>, pace: &mut ProgressReporter<'_>) -> Result<u64, String> {
    let (file, len) = open(path)?;
    let mut hash = hash_of(&file, len, pace).map_err(|why| format!("{}: {why}", path.display()))?;
    hash.update(&bump.unwrap_or(0).to_le_bytes());
    Ok(u64::from_le_bytes(hash.finish().as_ref()[..8].try_into().expect("eight bytes")) | 1)
}

/// Hashes the first bytes of a file.
fn hash_of(file: &File, end: u64, pace: &mut ProgressReporter<'_>) -> io::Result<Context> {
    let (mut hash, mut bytes, mut at) = (Context::new(&SHA256), vec![0; IMPORT_HASH_BYTES], 0);
    while at < end {
        let len = usize::try_from(end - at).unwrap_or(usize::MAX).min(bytes.len());
        file.read_exact_at(&mut bytes[..len], at)?;
        hash.update(&bytes[..len]);
        at += len as u64;
        pace.tell(OfflineProgress { bytes: at, bytes_total: None });
    }
    Ok(hash)
}

/// Compares the checksum after the pages with that of the pages.
fn check_hash(file: &File, pages: u64, pace: &mut ProgressReporter<'_>) -> Result<(), String> {
    let failed = |why: io::Error| format!("it cannot be read: {why}");
    let hash = hash_of(file, pages, pace).map_err(failed)?;
    let mut expected = [0; TRAILER_BYTES as usize];
    file.read_exact_at(&mut expected, pages).map_err(failed)?;
    let found: [u8; TRAILER_BYTES as usize] = hash.finish().as_ref().try_into().expect("a SHA-256");
    if found == expected {
        return Ok(());
    }
    let hex = |sum: [u8; 32]| sum.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    Err(format!(
        "expected sha256 {}, got {}: the file is damaged or was changed; take another copy",
        hex(expected),
        hex(found)
    ))
}

/// Opens the file of a stopped etcd, and keeps one from starting on it.
fn open_data_dir(dir: &Path) -> Result<(PathBuf, EtcdFile<Bytes>), String> {
    let path = dir.join("member/snap/db");
    let wrong = |why: String| format!("{}: {why}", path.display());
    let (file, len) = open(&path)?;
    // The lock that an etcd holds while it runs.
    match file.try_lock_shared() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(format!(
                "an etcd runs on {}: stop it first, or take a snapshot of it with etcdctl snapshot \
                 save",
                dir.display()
            ));
        }
        Err(TryLockError::Error(why)) => return Err(wrong(format!("it cannot be locked: {why}"))),
    }
    let file = EtcdFile::open(Bytes(file), len).map_err(|unfit| wrong(unfit.to_string()))?;
    refuse_behind(dir, file.facts().consistent_index)?;
    Ok((path, file))
}

/// Refuses a store that lacks what etcd's log holds: acknowledged writes may be among it.
fn refuse_behind(dir: &Path, held: u64) -> Result<(), String> {
    let folder = dir.join("member/wal");
    let remedy = "start this etcd once more, wait until it answers, and stop it with SIGTERM; or \
                  take a snapshot with etcdctl snapshot save while it runs and restore that";
    let log = read_log(&[&folder], u64::MAX).map_err(|why| format!("{why}: {remedy}"))?;
    let EtcdLog { last, .. } = log.ok_or_else(|| {
        format!(
            "{} holds no log of etcd, so it is unknown whether member/snap/db is complete: take \
             a snapshot with etcdctl snapshot save and restore that",
            folder.display()
        )
    })?;
    if last > held {
        return Err(format!(
            "{} ends at entry {held} of etcd's log, which goes on up to entry {last}: what is \
             between them would be lost; {remedy}",
            dir.join("member/snap/db").display()
        ));
    }
    Ok(())
}
