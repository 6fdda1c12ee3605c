//! What a data directory holds, read before anything runs.

use std::path::PathBuf;

use crate::node::{Boot, Ownership, Refused};
use crate::runtime::storage::datadir::{DataDir, name_data_dir};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::segments::SegmentDir;
use crate::shard::wal::Layout;

/// Whose its files have to be.
pub(crate) fn whose(data_dir: &DataDir) -> Ownership {
    let identity = &data_dir.identity;
    Ownership {
        data_dir: identity.data_dir_id,
        store: identity.store_id(),
        cluster: identity.member.cluster_id,
        member: identity.member.member_id,
        shards: identity.member.shards,
        hash_seed: identity.key_hash_seed,
        is_used: data_dir.is_used(),
    }
}

/// Reads the log, and the superblocks of page files in `shards`.
pub(crate) fn recover(
    data_dir: &DataDir,
    shards: PathBuf,
    whose: &Ownership,
    layout: Layout,
) -> Result<Boot, String> {
    let (log, files) = (SegmentDir::new(data_dir.wal()), PageDir::new(shards));
    Boot::recover(&log, &files, whose, layout).map_err(|refused| refusal(data_dir, &refused))
}

/// Why a data directory is refused, in a sentence.
pub(crate) fn refusal(data_dir: &DataDir, refused: &Refused) -> String {
    let text = match refused {
        Refused::Log(corrupt) => {
            format!("the log in {} is refused: {corrupt}", data_dir.wal().display())
        }
        // A page file names itself.
        refused => format!("the data directory {} is refused: {refused}", data_dir.root.display()),
    };
    name_data_dir(&text, &data_dir.root)
}
