//! What a takeover needs to know of a data directory. `migrate/` has its steps.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use prost::Message as _;

use super::log_folder::LOG_ID;
use super::{DECOY, DataDir, DataLocation, Folders, failed};
use crate::wire::peer::Digests;

/// Where etcd has its store, and we have the decoy.
pub const BOLT: &str = "member/snap/db";
/// The name of a folder in which etcd's files are kept.
pub const BEFORE: &str = "etcd-before";
/// Exists from the start of a live move, or from the fence, until the member serves.
pub const MOVE_FOLDER: &str = "member/ringbolt.move";
/// A whole data directory, in which a takeover makes the new store.
pub const NEW_FOLDER: &str = "member/ringbolt.new";
/// In the store: what members compare that take over later.
const DIGESTS: &str = "digests";

impl DataLocation<'_> {
    /// Whether etcd's store is in its place.
    pub fn has_etcd_store(self) -> Result<bool, String> {
        let folders = Folders::new(self);
        let has_bolt = folders.is_bolt(BOLT)?;
        if has_bolt { folders.refuse_unclear().map(|()| true) } else { Ok(false) }
    }

    /// Writes a file that is there whole or not at all. It keeps the owner of the one it replaces.
    pub fn replace_file(self, folder: &str, name: &str, bytes: &[u8]) -> Result<(), String> {
        Folders::new(self).write_atomically(folder, name, bytes)
    }

    /// Replaces a file in `member/snap/` by the decoy.
    pub fn place_decoy(self, name: &str) -> Result<(), String> {
        self.replace_file("member/snap", name, DECOY.as_bytes())
    }

    /// Finds what the start after the fence would refuse, and the fence does not move away. `user`
    /// is the one that runs the member. Reads only.
    pub fn refuse_start_after_fence(self, user: u32) -> Result<(), String> {
        let folders = Folders::new(self);
        let in_the_way = |path: &Path| {
            Err(format!("{} would keep Ringbolt from starting: move it away", path.display()))
        };
        for name in ["proxy", "ringbolt", "member/ringbolt"] {
            let path = self.root.join(name);
            if path.symlink_metadata().is_ok() && !folders.is_link(name) {
                return in_the_way(&path);
            }
        }
        if let Some(path) = self.wal_dir.map(|dir| dir.join(LOG_ID)).filter(|path| path.exists()) {
            return in_the_way(&path);
        }
        for name in ["member", "member/snap", "member/wal"] {
            let path = self.root.join(name);
            match fs::metadata(&path) {
                // A start closes these folders to other users.
                Ok(found) if found.mode() & 0o077 != 0 && ![0, found.uid()].contains(&user) => {
                    let path = path.display();
                    return Err(format!("{path} has another owner: run `chown {user} {path}`"));
                }
                Ok(found) if !found.is_dir() => return in_the_way(&path),
                Err(why) if path.is_symlink() => {
                    return Err(failed("follow the link", &path, &why));
                }
                _ => {}
            }
        }
        Ok(())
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

/// Notes that no move is under way: Ringbolt serves with a quorum, or etcd is left as it was.
pub fn end_move(root: &Path) {
    // If it stays, `utl move` reports a member that does not serve yet, and nothing else changes.
    let _ = fs::remove_dir_all(root.join(MOVE_FOLDER));
}
