//! Writes a snapshot of what can be read in the data directories of damaged members.

use std::path::Path;

use super::save::SnapshotFile;
use crate::base::members::histories_differ;
use crate::node::{Disks, Loss};
use crate::offline::salvage::{self, SalvageReport, SalvageSource};
use crate::offline::shell::{OfflineEvent, ProgressReporter};
use crate::offline::store::OfflineProgress;
use crate::runtime::storage::datadir::{DataDir, Servers};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery;
use crate::runtime::storage::segments::SegmentDir;

/// Saves the keys of the members at `roots` to a file. Progress is told about every `interval_ms`.
///
/// # Errors
/// A sentence. No file is left then.
pub fn salvage(
    roots: &[&Path],
    path: &str,
    interval_ms: u64,
    told: &mut dyn FnMut(OfflineEvent<'_>),
) -> Result<SalvageReport, String> {
    let mut pace = ProgressReporter::new(interval_ms, told);
    let dirs = open_all(roots, &mut pace)?;
    let disks = |dir: &DataDir| (SegmentDir::new(dir.wal()), PageDir::new(dir.shards()));
    let disks: Vec<_> = dirs.iter().map(disks).collect();
    let sources = dirs.iter().zip(&disks).map(|(dir, (log, files))| SalvageSource {
        name: dir.root.display().to_string(),
        disks: Disks { log, files },
        whose: recovery::whose(dir),
    });
    let (mut file, mut bytes) = (SnapshotFile::create(path)?, 0);
    let (contents, report) = salvage::salvage(&sources.collect::<Vec<_>>(), &mut |record| {
        bytes += record.kv().len() as u64;
        pace.tell(OfflineProgress { bytes, bytes_total: None });
        file.add(record)
    })?;
    report.notes.iter().for_each(|note| pace.note(note));
    let mut told = |bytes, all| pace.tell(OfflineProgress { bytes, bytes_total: Some(all) });
    file.finish(contents.buckets(), &mut told).map(|()| report)
}

/// Opens the directories that have had a store. They have to be of one cluster.
fn open_all(roots: &[&Path], pace: &mut ProgressReporter<'_>) -> Result<Vec<DataDir>, String> {
    let mut dirs = Vec::<DataDir>::new();
    for root in roots {
        let dir = DataDir::open_unchanged(root, Servers::KeptOut)?;
        let (name, marks) = (root.display(), dir.marks(0));
        if marks.lacks_store {
            pace.note(&format!("{name} is not used, because it has not copied a store yet"));
            continue;
        }
        if marks.loss != Loss::None {
            pace.note(&format!("{name} was being repaired, so it may lack acknowledged writes"));
        }
        if let Some(other) = dirs.iter().find(|other| !are_of_one_cluster(&dir, other)) {
            let other = other.root.display();
            return Err(format!("{name} and {other} are of different clusters: name only one"));
        }
        dirs.push(dir);
    }
    if dirs.is_empty() {
        return Err("no directory has a store: name another member's --data-dir".to_owned());
    }
    Ok(dirs)
}

fn are_of_one_cluster(one: &DataDir, other: &DataDir) -> bool {
    let history = |dir: &DataDir| dir.marks(0).roster.map_or(0, |roster| roster.history);
    let origin = |dir: &DataDir| (dir.identity.member.cluster_id, dir.identity.birth);
    // Single members with the same flags have the same IDs, and no history ID.
    let is_twin = one.identity.member.member_id == other.identity.member.member_id
        && one.identity.data_dir_id != other.identity.data_dir_id
        && (history(one) == 0 || history(other) == 0);
    origin(one) == origin(other) && !histories_differ(history(one), history(other)) && !is_twin
}
