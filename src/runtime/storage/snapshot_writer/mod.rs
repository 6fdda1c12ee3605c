//! Thread that owns the scratch files of snapshots.
//!
//! Each snapshot has one file in the data directory, which has no name, so the kernel frees it when
//! the process ends.
//!
//! Invariants:
//! - The file is freed when its snapshot ends.
//! - A snapshot stops before it takes disk space that the log and checkpoints need.
//!
//! Tests: external_sort.rs, tests/server/crash.rs.

mod external_sort;
mod hasher;
mod reorder;
mod runs;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use crate::base::memory::{MemoryBudget, MemorySizes};
use crate::base::reject::Reject;
use crate::log;
use crate::node::{SaveAction, SaveOp, SaveReport, ToOrderer};
use crate::runtime::clock::pause;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::process::memory::allowed_bytes;
use crate::runtime::process::signals::lower_priority;
use crate::runtime::storage::file;

pub(crate) use external_sort::ExternalSort;
use external_sort::SortMemory;

/// Space on the disk that a scratch file leaves to the log and the checkpoints. It is looked at
/// after each run, so what is sorted in memory can always be saved.
const DISK_LEFT_BYTES_MIN: u64 = 128 << 20;
/// How long a snapshot waits for more space.
const SPACE_LOOKS: u32 = 20;
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The way to the keeper.
pub(crate) struct SnapshotWriter {
    work: Sender<(SaveOp, SortMemory)>,
    memory: Cell<SortMemory>,
}

impl SnapshotWriter {
    /// Starts the thread. It ends when the keeper is dropped.
    pub(crate) fn start(
        folder: PathBuf,
        sizes: MemorySizes,
        mailboxes: Arc<Mailboxes>,
    ) -> io::Result<SnapshotWriter> {
        let (sender, receiver) = channel();
        let work = move || keep(&folder, &receiver, &mailboxes);
        thread::Builder::new().name("ringbolt-save".to_owned()).spawn(work)?;
        Ok(SnapshotWriter { work: sender, memory: Cell::new(sort_memory(sizes)) })
    }

    /// Changes the memory of snapshots, also of those under way.
    pub(crate) fn resize(&self, sizes: MemorySizes) {
        self.memory.set(sort_memory(sizes));
    }

    /// Gives it something to do.
    pub(crate) fn begin(&self, op: SaveOp) {
        // The thread ends after this sender alone, or the process with it.
        let _ = self.work.send((op, self.memory.get()));
    }
}

fn sort_memory(sizes: MemorySizes) -> SortMemory {
    let window_bytes = sizes.buffers.snapshot_window_bytes(sizes.memtable_bytes);
    SortMemory { run_bytes: sizes.buffers.snapshot_run_bytes(), window_bytes }
}

fn keep(folder: &Path, work: &Receiver<(SaveOp, SortMemory)>, mailboxes: &Mailboxes) {
    lower_priority();
    let mut spools = BTreeMap::new();
    while let Ok((SaveOp { number, action }, memory)) = work.recv() {
        if let SaveAction::End = action {
            spools.remove(&number).map(ExternalSort::into_file).into_iter().for_each(file::let_go);
            continue;
        }
        let done = carry_out((folder, memory), &mut spools, number, action, mailboxes);
        let saved = done.map_err(|error| refusal(folder, &error));
        let has_failed = saved.is_err();
        mailboxes.report(ToOrderer::Saved(number, saved));
        if let Some(spool) = spools.get_mut(&number).filter(|_| !has_failed) {
            spool.work_ahead();
        }
    }
}

fn carry_out(
    (folder, memory): (&Path, SortMemory),
    spools: &mut BTreeMap<u64, ExternalSort>,
    number: u64,
    action: SaveAction,
    mailboxes: &Mailboxes,
) -> io::Result<SaveReport> {
    let spool = match spools.entry(number) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(free) => {
            let file = nameless(&folder.join("snapshot.scratch"))?;
            // The first run is written before space is looked at below.
            check_space(&file, mailboxes)?;
            free.insert(ExternalSort::new(file, memory))
        }
    };
    spool.resize(memory);
    let mut part = None;
    match action {
        SaveAction::Add(records, announced) => {
            for record in &records {
                if spool.add(record)? {
                    check_space(spool.file(), mailboxes)?;
                }
            }
            for value in announced {
                if spool.announce(value)? {
                    check_space(spool.file(), mailboxes)?;
                }
            }
        }
        SaveAction::Seal(contents) => spool.seal(contents.buckets())?,
        SaveAction::Part => part = spool.part()?,
        SaveAction::End => {}
    }
    Ok(SaveReport { part, demand: spool.demand() })
}

/// If space is short, the log that is held for other members goes first.
fn check_space(file: &File, mailboxes: &Mailboxes) -> io::Result<()> {
    for look in 0..SPACE_LOOKS {
        if free_bytes(file)? >= DISK_LEFT_BYTES_MIN {
            return Ok(());
        }
        if look == 0 {
            mailboxes.report(ToOrderer::SnapshotNeedsSpace);
        }
        pause(LOOK_EVERY);
    }
    Err(io::ErrorKind::StorageFull.into())
}

/// Sorts the records of a snapshot in a scratch file beside the file that it is to become.
pub(crate) fn sort_beside(path: &Path) -> io::Result<ExternalSort> {
    let scratch = path.with_added_extension(format!("{}.scratch", std::process::id()));
    let run_bytes = MemoryBudget::new(allowed_bytes()).snapshot_run_bytes();
    let memory = SortMemory { run_bytes, window_bytes: 0 };
    Ok(ExternalSort::new(nameless(&scratch)?, memory))
}

/// A file that has no name any more: it goes when it is closed, by whom or what ever.
pub(crate) fn nameless(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Bytes that the file's disk has left for this process.
pub(crate) fn free_bytes(file: &File) -> io::Result<u64> {
    // SAFETY: all zeros are a value of this struct of numbers; the call fills it and keeps nothing.
    #[expect(unsafe_code, reason = "std does not ask for free space")]
    let (result, found) = unsafe {
        let mut found: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(file.as_raw_fd(), &raw mut found), found)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

fn refusal(folder: &Path, error: &io::Error) -> Reject {
    log!(Error, "a snapshot ends: its scratch file in the data directory failed",
         "folder" => folder.display().to_string(), "error" => error.to_string());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Reject::SnapshotNoSpace,
        _ => Reject::SnapshotFailed,
    }
}
