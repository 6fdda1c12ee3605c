//! Writes a snapshot of a member that does not run.

use std::io;
use std::path::Path;

use crate::base::Revision;
use crate::base::members::{Member, Members};
use crate::base::record::Record;
use crate::node::{Bucket, Loss};
use crate::offline::shell::{OfflineEvent, ProgressReporter};
use crate::offline::snapshot::read_snapshot;
use crate::offline::store::OfflineProgress;
use crate::runtime::storage::datadir::{DataDir, is_decoy, name_data_dir};
use crate::runtime::storage::file::TempFile;
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery;
use crate::runtime::storage::snapshot_writer::{ExternalSort, sort_beside};
use crate::shard::wal::Layout;

/// Saves the store at `root`, with its log, to a file. Returns the revision. Progress is told about
/// every `interval_ms`.
///
/// # Errors
/// A sentence. No file is left then.
pub fn save(
    root: &Path,
    path: &str,
    interval_ms: u64,
    told: &mut dyn FnMut(OfflineEvent<'_>),
) -> Result<Revision, String> {
    let mut pace = ProgressReporter::new(interval_ms, told);
    let data_dir = DataDir::open_to_read(root)?;
    let marks = data_dir.marks(0);
    if marks.loss != Loss::None {
        pace.note("this member was being repaired, so it may lack acknowledged writes");
    }
    if marks.lacks_store {
        return Err(format!(
            "{} has no copy of the store yet: save another member",
            root.display()
        ));
    }
    let (whose, own) = (recovery::whose(&data_dir), &data_dir.identity.member);
    let boot =
        recovery::recover(&data_dir, data_dir.shards(), &whose, Layout::new(whose.shards, 1))?;
    let member = Member { peer_urls: own.peer_urls.clone(), ..Member::default() };
    let founders = Members::founding([(own.member_id, member)]);

    let (mut file, files, mut bytes) =
        (SnapshotFile::create(path)?, PageDir::new(data_dir.shards()), 0);
    let read = read_snapshot(boot, (&whose, founders), &files, &mut |records| {
        bytes += records.iter().map(|record| record.kv().len() as u64).sum::<u64>();
        pace.tell(OfflineProgress { bytes, bytes_total: None });
        records.iter().try_for_each(|record| file.add(record))
    });
    let (contents, revision) = read.map_err(|why| name_data_dir(&why, root))?;
    let mut told = |bytes, all| pace.tell(OfflineProgress { bytes, bytes_total: Some(all) });
    file.finish(contents.buckets(), &mut told).map(|()| revision)
}

/// A snapshot in the making, of records that come in any order. It has no name until it is whole.
pub struct SnapshotFile<'p> {
    path: &'p str,
    file: TempFile,
    sort: ExternalSort,
}

fn unsorted(path: &str, why: &io::Error) -> String {
    format!("cannot sort the records beside {path}: {why}")
}

impl<'p> SnapshotFile<'p> {
    /// Begins one. All errors are sentences.
    pub fn create(path: &'p str) -> Result<SnapshotFile<'p>, String> {
        if is_decoy(Path::new(path)) {
            return Err(format!("{path} is part of a data directory: name another file"));
        }
        let file = TempFile::create(path)?;
        let sort = sort_beside(Path::new(path)).map_err(|why| unsorted(path, &why))?;
        Ok(SnapshotFile { path, file, sort })
    }

    /// Takes a record.
    pub fn add(&mut self, record: &Record) -> Result<(), String> {
        self.sort.add(record).map(drop).map_err(|why| unsorted(self.path, &why))
    }

    /// Writes the file. `told` gets the bytes so far, and those of the whole file.
    pub fn finish(
        mut self,
        buckets: Vec<Bucket>,
        told: &mut dyn FnMut(u64, u64),
    ) -> Result<(), String> {
        self.sort.seal(buckets).map_err(|why| unsorted(self.path, &why))?;
        let mut bytes = 0;
        loop {
            let part = self.sort.part().map_err(|why| unsorted(self.path, &why))?;
            let part = part.expect("no value was announced");
            self.file.write(&part.bytes)?;
            if part.is_digest {
                return self.file.finish();
            }
            bytes += part.bytes.len() as u64;
            told(bytes, bytes + part.remaining);
        }
    }
}
