//! Writes a snapshot of a member that does not run.

use std::io;
use std::path::Path;

use crate::base::Revision;
use crate::base::members::{Member, Members};
use crate::node::Loss;
use crate::node::offline::OfflineProgress;
use crate::node::offline_snapshot::read_snapshot;
use crate::runtime::offline::{OfflineEvent, ProgressReporter};
use crate::runtime::storage::datadir::{DataDir, is_decoy};
use crate::runtime::storage::file::TempFile;
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery;
use crate::runtime::storage::snapshot_writer::sort_beside;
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
    if is_decoy(Path::new(path)) {
        return Err(format!("{path} is part of a data directory: name another file"));
    }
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

    let mut file = TempFile::create(path)?;
    let failed = |why: io::Error| format!("cannot sort the records beside {path}: {why}");
    let (mut sort, mut bytes) = (sort_beside(Path::new(path)).map_err(failed)?, 0);
    let files = PageDir::new(data_dir.shards());
    let (contents, revision) = read_snapshot(boot, (&whose, founders), &files, &mut |records| {
        bytes += records.iter().map(|record| record.kv().len() as u64).sum::<u64>();
        pace.tell(OfflineProgress { bytes, bytes_total: None });
        records.iter().try_for_each(|record| sort.add(record).map(drop)).map_err(failed)
    })?;
    sort.seal(contents.buckets()).map_err(failed)?;
    bytes = 0;
    loop {
        let part = sort.part().map_err(failed)?;
        file.write(&part.bytes)?;
        if part.is_digest {
            return file.finish().map(|()| revision);
        }
        bytes += part.bytes.len() as u64;
        pace.tell(OfflineProgress { bytes, bytes_total: Some(bytes + part.remaining) });
    }
}
