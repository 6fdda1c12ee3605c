//! Writes a stopped member's store for another number of shards: finds it, drives the work over
//! page files old and new, and puts the new ones in their place.

use std::io;
use std::path::Path;

use crate::config::offline_memtable_by_rule;
use crate::node::Ownership;
use crate::offline::reshard::{Reshard, ReshardTotals};
use crate::offline::shell::{self, OfflineEvent, ProgressReporter};
use crate::offline::store::Memory;
use crate::runtime::process::memory;

use crate::runtime::storage::datadir::{DataDir, Staged, name_data_dir};
use crate::runtime::storage::recovery;
use crate::shard::wal::Layout;

/// Pages of each old shard in memory while a store is written for another number of shards: two of
/// the largest with the branches above them, and some that are read ahead.
const RESHARD_CACHE_BYTES: usize = 16 << 20;

/// What was done.
#[derive(Clone, Copy, Debug)]
pub struct ReshardReport {
    /// Shards before.
    pub before: u16,
    /// Keys, changes and their bytes.
    pub written: ReshardTotals,
    /// Bytes of the page files before and now.
    pub file_bytes: (u64, u64),
    /// Time that it took, in nanoseconds.
    pub ns: u64,
}

/// Writes the store at `root` for `shards` shards. Progress is told about every `interval_ms`.
/// `None`: it has so many.
///
/// # Errors
/// A sentence. The store is then either the old one or the new one.
pub fn reshard(
    root: &Path,
    shards: u16,
    interval_ms: u64,
    told: &mut dyn FnMut(OfflineEvent<'_>),
) -> Result<Option<ReshardReport>, String> {
    let mut pace = ProgressReporter::new(interval_ms, told);
    let mut data_dir = DataDir::open(root, || {
        Err(format!("{} holds no store: --data-dir names the server's", root.display()))
    })?;
    data_dir.warnings.iter().for_each(|note| pace.note(note));
    let whose = recovery::whose(&data_dir);
    if whose.shards == shards {
        return Ok(None);
    }

    let staged = data_dir.stage(shards)?;
    let written = match write(&data_dir, &whose, &staged, &mut pace) {
        Ok(written) => written,
        Err(why) => return Err(data_dir.unstage(staged, name_data_dir(&why, root))),
    };
    let bytes = |folder: &Path| bytes_in(folder).map_err(|why| unread(folder, &why));
    let file_bytes = (bytes(&data_dir.shards())?, bytes(&staged.path)?);
    let adopted = data_dir.adopt(staged);
    adopted.map_err(|why| format!("{why}; the next run or start finishes this or undoes it"))?;
    Ok(Some(ReshardReport { before: whose.shards, written, file_bytes, ns: pace.ns() }))
}

/// Writes the new page files, durably, and looks at them as a start will.
fn write(
    data_dir: &DataDir,
    whose: &Ownership,
    staged: &Staged,

    pace: &mut ProgressReporter<'_>,
) -> Result<ReshardTotals, String> {
    let boot = recovery::recover(data_dir, data_dir.shards(), whose, layout(whose.shards))?;
    let memtable_bytes =
        offline_memtable_by_rule(memory::allowed_bytes()) / u64::from(whose.shards);
    let memory = Memory { cache_bytes: RESHARD_CACHE_BYTES, memtable_bytes };
    let work = Reshard::new(boot, *whose, staged.shards, memory);
    let work = work.map_err(|failed| failed.to_string())?;
    let old = data_dir.shards();
    let folders = (Some((&*old, whose.shards)), (&*staged.path, staged.shards));
    let work = shell::run(work, folders, pace)?;
    let new = Ownership { shards: staged.shards, ..*whose };
    let boot = recovery::recover(data_dir, staged.path.clone(), &new, layout(new.shards))?;
    let applied = boot.oldest().state.applied.index;
    if applied != work.applied() {
        return Err(format!(
            "the new page files were read back as of entry {applied} of the log and not of entry \
             {}: see to the disk, then run this again",
            work.applied()
        ));
    }
    Ok(work.written())
}

fn layout(shards: u16) -> Layout {
    Layout::new(shards, 1)
}

fn bytes_in(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
        bytes += entry?.metadata()?.len();
    }
    Ok(bytes)
}

fn unread(folder: &Path, why: &io::Error) -> String {
    format!("cannot list {}: {why}", folder.display())
}
