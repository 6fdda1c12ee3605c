//! What a data directory holds, read before anything runs.

use std::path::{Path, PathBuf};

use crate::node::{Boot, Ownership, Refused};
use crate::runtime::storage::datadir::DataDir;
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::segments::SegmentDir;
use crate::shard::wal::Layout;

/// Whose its files have to be.
pub(in crate::runtime) fn whose(data_dir: &DataDir) -> Ownership {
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
pub(in crate::runtime) fn recover(
    data_dir: &DataDir,
    shards: PathBuf,
    whose: &Ownership,
    layout: Layout,
) -> Result<Boot, String> {
    let (log, files) = (SegmentDir::new(data_dir.wal()), PageDir::new(shards));
    Boot::recover(&log, &files, whose, layout).map_err(|refused| refusal(data_dir, &refused))
}

/// Why a data directory is refused, in a sentence.
pub(in crate::runtime) fn refusal(data_dir: &DataDir, refused: &Refused) -> String {
    let text = match refused {
        Refused::Log(corrupt) => {
            format!("the log in {} is refused: {corrupt}", data_dir.wal().display())
        }
        // A page file names itself.
        refused => format!("the data directory {} is refused: {refused}", data_dir.root.display()),
    };
    name_data_dir(&text, &data_dir.root)
}

/// Fills the path into the commands that a message about damage advises.
pub(in crate::runtime) fn name_data_dir(text: &str, root: &Path) -> String {
    let path = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
    // Without a slash at its end, so that a suffix names a neighbour.
    let path = path.components().collect::<PathBuf>().display().to_string();
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    let word = if is_plain { path } else { format!("'{}'", path.replace('\'', r"'\''")) };
    // A path in the message may have the same letters, but not after a space.
    text.replace(" DATA_DIR", &format!(" {word}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advised_commands_can_be_pasted_into_a_shell() {
        let named = |root| name_data_dir("mv DATA_DIR DATA_DIR.damaged", Path::new(root));
        assert_eq!(named("/var/lib/etcd/"), "mv /var/lib/etcd /var/lib/etcd.damaged");
        assert_eq!(named("/a b'c"), r"mv '/a b'\''c' '/a b'\''c'.damaged");
    }
}
